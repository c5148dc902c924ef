// A producer, two workers and a reader of events, each at its own node. Prints what they have seen as JSON.
// Arguments: the number of jobs, four addresses, and optionally a process that is killed after a third of the jobs.
// EVENTS_MS limits the wait for events that may never come.
const { Queue, QueueEvents, Worker } = require('bullmq');

const [count, producer, firstWorker, secondWorker, reader, victim] = process.argv.slice(2);
const JOBS = Number(count);
const NAME = `{queue${process.pid}}`;
const CONCURRENCY = 4;
const PATIENCE_MS = 25000;

const runs = new Map();
const events = new Set();
const errors = [];
let completed = 0;

function options(address) {
  const [host, port] = address.split(':');
  return { connection: { host, port: Number(port), maxRetriesPerRequest: null } };
}

async function ready(client) {
  client.on('error', error => errors.push(error.message));
  await client.waitUntilReady();
  return client;
}

async function until(isDone, patience) {
  const end = Date.now() + patience;
  while (!isDone() && Date.now() < end) {
    await new Promise(resolve => setTimeout(resolve, 5));
  }
}

async function work(job) {
  const isFirstRun = !runs.has(job.id);
  runs.set(job.id, (runs.get(job.id) ?? 0) + 1);
  if (victim && isFirstRun && runs.size === Math.floor(JOBS / 3)) {
    process.kill(Number(victim), 'SIGKILL');
  }
}

async function main() {
  const queue = await ready(new Queue(NAME, options(producer)));
  const queueEvents = await ready(new QueueEvents(NAME, { ...options(reader), lastEventId: '0-0' }));
  queueEvents.on('completed', event => events.add(event.jobId));
  for (const address of [firstWorker, secondWorker]) {
    const worker = await ready(new Worker(NAME, work, { ...options(address), concurrency: CONCURRENCY }));
    worker.on('completed', () => completed++);
  }
  const start = Date.now();
  let added = 0;
  const produce = async () => {
    while (added++ < JOBS) {
      await queue.add('job', {});
    }
  };
  await Promise.all(Array.from({ length: CONCURRENCY }, produce));
  await until(() => completed >= JOBS, PATIENCE_MS);
  const perSecond = Math.round((completed * 1000) / (Date.now() - start));
  await until(() => events.size >= JOBS, Number(process.env.EVENTS_MS ?? PATIENCE_MS));
  const repeated = [...runs.values()].filter(times => times > 1).length;
  console.log(JSON.stringify({ run: runs.size, repeated, events: events.size, errors, perSecond }));
  process.exit(0);
}

main();

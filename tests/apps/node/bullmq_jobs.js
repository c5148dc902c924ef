// BullMQ: a producer, two workers and a reader of events, each at its own node.
const { FlowProducer, Queue, QueueEvents, Worker } = require('bullmq');
const { PATIENCE_MS, fail, range, report, run, until, url } = require('./common');

const QUEUE = 'mail';
const MAILS = 100;

const runs = [];

function options(client) {
  return { connection: { url: url(client) } };
}

async function ready(instance) {
  // Each job that is waited for adds listeners.
  instance.setMaxListeners(0).on('error', fail);
  await instance.waitUntilReady();
  return instance;
}

async function work(job) {
  runs.push(job.name);
  if (job.attemptsMade < (job.data.failures ?? 0)) {
    throw new Error('bounced');
  }
  if (job.name === 'digest') {
    return Object.values(await job.getChildrenValues()).reduce((sum, value) => sum + value);
  }
  await job.updateProgress(100);
  return job.data.size ?? job.attemptsMade;
}

run(async () => {
  const queue = await ready(new Queue(QUEUE, options(0)));
  const flows = await ready(new FlowProducer(options(0)));
  const events = await ready(new QueueEvents(QUEUE, { ...options(3), lastEventId: '0-0' }));
  const completed = [];
  events.on('completed', event => completed.push(event.jobId));
  const outcome = async job => (await job).waitUntilFinished(events, PATIENCE_MS).catch(error => error.message);

  const ranked = [3, 1, 2].map(priority => ({ name: `p${priority}`, data: {}, opts: { priority } }));
  const waiting = await queue.addBulk(ranked);
  const once = { deduplication: { id: 'welcome' }, priority: 4 };
  const twins = [await queue.add('welcome', {}, once), await queue.add('welcome', {}, once)];
  const workers = [await ready(new Worker(QUEUE, work, options(1)))];
  await Promise.all([...waiting, ...twins].map(outcome));
  report('priorities and deduplication', runs.splice(0), ['p1', 'p2', 'p3', 'welcome']);

  workers.push(await ready(new Worker(QUEUE, work, { ...options(2), concurrency: 4 })));
  const sizes = await Promise.all(range(MAILS).map(size => outcome(queue.add(`mail${size}`, { size }))));
  report('results', sizes, range(MAILS));
  report('runs, and jobs among them', [runs.length, new Set(runs).size], [MAILS, MAILS]);
  report('delayed job', await outcome(queue.add('reminder', { size: 7 }, { delay: 200 })), 7);
  const retried = { attempts: 3, backoff: { type: 'fixed', delay: 50 } };
  report('failures before a success', await outcome(queue.add('flaky', { failures: 2 }, retried)), 2);
  report('failed job', await outcome(queue.add('dead', { failures: 3 }, retried)), 'bounced');
  const children = [1, 2, 3].map(size => ({ name: 'part', queueName: QUEUE, data: { size } }));
  report('flow', await outcome((await flows.add({ name: 'digest', queueName: QUEUE, data: {}, children })).job), 6);

  const total = MAILS + 10;
  await until('every job has its event', () => completed.length >= total);
  await Promise.all(workers.map(worker => worker.close()));
  report('events, and jobs among them', [completed.length, new Set(completed).size], [total, total]);
  const counts = await queue.getJobCounts('completed', 'failed', 'active', 'delayed', 'prioritized');
  report('counts', counts, { completed: total, failed: 1, active: 0, delayed: 0, prioritized: 0 });
  report('cleaned', (await queue.clean(0, 50, 'completed')).length, 50);
});

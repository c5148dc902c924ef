// redis-semaphore: clients at all nodes compete for a mutex and a semaphore.
const Redis = require('ioredis');
const { Mutex, Semaphore } = require('redis-semaphore');
const { ADDRESSES, PATIENCE_MS, fail, range, report, run, until, url } = require('./common');

const ROUNDS = 25;
const PERMITS = 2;

// Lets each client do `work` under its lock for some rounds. Returns the highest number of simultaneous holders.
async function compete(clients, lockOf, work) {
  let holders = 0;
  let most = 0;
  await Promise.all(clients.map(async client => {
    for (let round = 0; round < ROUNDS; round++) {
      const lock = lockOf(client);
      await lock.acquire();
      most = Math.max(most, ++holders);
      await work(client);
      holders--;
      await lock.release();
    }
  }));
  return most;
}

run(async () => {
  const clients = range(ADDRESSES.length).map(client => new Redis(url(client)).on('error', fail));
  const patient = { acquireTimeout: PATIENCE_MS };

  // Without the mutex, this read and write would lose deposits.
  const deposit = async client => client.set('balance', Number(await client.get('balance')) + 1);
  report('holders of the mutex', await compete(clients, client => new Mutex(client, 'account', patient), deposit), 1);
  report('balance', Number(await clients[0].get('balance')), clients.length * ROUNDS);

  const once = { acquireAttemptsLimit: 1 };
  const permits = clients.map(client => new Semaphore(client, 'exports', PERMITS, once));
  const granted = await Promise.all(permits.map(permit => permit.tryAcquire()));
  report('permits granted at once', granted.filter(Boolean).length, PERMITS);
  await Promise.all(permits.map(permit => permit.release()));
  const permitOf = client => new Semaphore(client, 'exports', PERMITS, patient);
  const most = await compete(clients, permitOf, client => client.incr('exported'));
  report('the semaphore keeps its limit', most <= PERMITS, true);
  report('exports', Number(await clients[1].get('exported')), clients.length * ROUNDS);

  const holder = new Mutex(clients[0], 'report', { refreshInterval: 50 });
  await holder.acquire();
  const deadline = () => clients[1].pexpiretime('mutex:report');
  const first = await deadline();
  await until('the holder extends its lock', async () => (await deadline()) > first);
  report('a held mutex is acquired', await new Mutex(clients[2], 'report', once).tryAcquire(), false);
  await holder.release();

  const abandoned = new Mutex(clients[2], 'report', { lockTimeout: 300, refreshInterval: 0 });
  await abandoned.acquire();
  const successor = new Mutex(clients[3], 'report', { ...patient, lockTimeout: 600000 });
  await successor.acquire();
  await abandoned.release();
  report('the successor keeps an expired mutex', (await clients[0].get('mutex:report')) === successor.identifier, true);
});

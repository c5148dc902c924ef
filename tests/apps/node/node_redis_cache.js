// Client-side caching of node-redis: a client at each node caches values, and a client at each node changes them.
const { isDeepStrictEqual } = require('node:util');
const { BasicClientSideCache, createClient } = require('redis');
const { ADDRESSES, fail, range, report, run, until, url } = require('./common');

// Eight keys, so that racks of several nodes have some at every owner.
const PRICES = range(8).map(number => `price:${number}`);
const NUMBERS = range(ADDRESSES.length);

function open(client, options) {
  return createClient({ url: url(client), RESP: 3, ...options }).on('error', fail).connect();
}

async function openReader(number) {
  const cache = new BasicClientSideCache();
  return { cache, client: await open(number, { clientSideCache: cache }) };
}

// Waits until every reader gets the price from its cache alone, which only an invalidation can change.
async function expect(readers, what, price) {
  const view = ({ client }) => Promise.all([...PRICES.map(key => client.get(key)), client.mGet(PRICES)]);
  const prices = PRICES.map(() => price);
  for (const reader of readers) {
    await until(what, async () => {
      const misses = reader.cache.stats().missCount;
      return isDeepStrictEqual(await view(reader), [...prices, prices]) && reader.cache.stats().missCount === misses;
    });
  }
  report(what, await Promise.all(readers.map(({ client }) => client.get(PRICES[0]))), readers.map(() => price));
}

// A client in broadcast mode is told about all keys with a prefix, without reading them.
async function broadcast(writers) {
  const listeners = await Promise.all(NUMBERS.map(async number => {
    const client = await open(number, { emitInvalidate: true });
    const keys = new Set();
    client.on('invalidate', key => keys.add(String(key)));
    await client.clientTracking(false);
    await client.clientTracking(true, { BCAST: true, PREFIX: 'price:' });
    return keys;
  }));
  for (const [number, key] of PRICES.entries()) {
    await writers[number % writers.length].set(`stock:${number}`, '1');
    await writers[number % writers.length].set(key, '1');
  }
  await until('the broadcasts arrive', () => listeners.every(keys => PRICES.every(key => keys.has(key))));
  report('broadcast', listeners.map(keys => [...keys].sort()), listeners.map(() => PRICES));
}

run(async () => {
  const readers = await Promise.all(NUMBERS.map(openReader));
  const writers = await Promise.all(NUMBERS.map(number => open(number)));
  const forEachPrice = write => Promise.all(PRICES.map(write));
  await expect(readers, 'missing keys', null);
  for (const [number, writer] of writers.entries()) {
    await forEachPrice(key => writer.set(key, String(number)));
    await expect(readers, `SET of writer ${number}`, String(number));
  }
  await PRICES.reduce((transaction, key) => transaction.set(key, '10'), writers[0].multi()).exec();
  await expect(readers, 'transaction', '10');
  await forEachPrice(key => writers[1].eval("return redis.call('INCR', KEYS[1])", { keys: [key] }));
  await expect(readers, 'script', '11');
  await writers[2].del(PRICES);
  await expect(readers, 'DEL', null);
  await forEachPrice(key => readers[0].client.set(key, '12'));
  await expect(readers, "a reader's own write", '12');
  await forEachPrice(key => writers[3].pExpire(key, 200));
  await expect(readers, 'expiry', null);
  await writers[1].mSet(PRICES.map(key => [key, '13']));
  await expect(readers, 'MSET', '13');
  await writers[2].flushAll();
  await expect(readers, 'FLUSHALL', null);
  await broadcast(writers);
});

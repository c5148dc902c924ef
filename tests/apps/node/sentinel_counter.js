// Counts through Sentinel with the library that the key names. See ../failover.rs.
const { setTimeout: sleep } = require('node:timers/promises');
const { ADDRESSES, run } = require('./common');

const nodes = ADDRESSES.map((address) => address.split(':')).map(([host, port]) => ({ host, port: Number(port) }));
const note = (error) => console.log(`note: ${error.message}`);

const LIBRARIES = {
  'sentinel-ioredis': () => {
    const Redis = require('ioredis');
    const settings = { failoverDetector: true, socketTimeout: 5000, sentinelCommandTimeout: 2000 };
    return new Redis({ name: 'mymaster', sentinels: nodes, ...settings }).on('error', note);
  },
  'sentinel-node-redis': () => {
    const settings = () => ({ pingInterval: 1000, socket: { socketTimeout: 5000, connectTimeout: 5000 } });
    const client = require('redis').createSentinel({
      name: 'mymaster',
      sentinelRootNodes: nodes,
      nodeClientOptions: settings(),
      sentinelClientOptions: settings(),
    });
    return client.on('error', note).connect();
  },
};

run(async () => {
  const key = process.argv[2];
  const client = await LIBRARIES[key]();
  for (;;) {
    try {
      await client.get(key);
      console.log(String(await client.incr(key)));
    } catch (error) {
      console.log(`error: ${error.message}`);
    }
    await sleep(100);
  }
});

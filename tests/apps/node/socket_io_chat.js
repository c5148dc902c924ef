// Socket.IO with the Redis Streams adapter: a chat with a server at each node, and a user at each server.
const { once } = require('node:events');
const http = require('node:http');
const { createAdapter } = require('@socket.io/redis-streams-adapter');
const { createClient } = require('redis');
const { Server } = require('socket.io');
const { io: connect } = require('socket.io-client');
const { ADDRESSES, PATIENCE_MS, fail, range, report, run, until, url } = require('./common');

const MESSAGES = 25;
const NUMBERS = range(ADDRESSES.length);

async function startServer(number) {
  const redis = await createClient({ url: url(number) }).on('error', fail).connect();
  const listener = http.createServer();
  const io = new Server(listener, { adapter: createAdapter(redis), connectionStateRecovery: {} });
  io.on('connection', socket => {
    socket.data.user = number;
    socket.join(number % 2 ? 'odd' : 'even');
  });
  io.on('number', reply => reply(number));
  await once(listener.listen(0, '127.0.0.1'), 'listening');
  return { io, redis, url: `http://127.0.0.1:${listener.address().port}` };
}

async function startUser(server, number) {
  const socket = connect(server.url, { transports: ['websocket'], reconnection: false, forceNew: true });
  const user = { socket, inbox: [], greeters: new Set() };
  socket.on('hello', from => user.greeters.add(from));
  socket.on('chat', message => user.inbox.push(message));
  socket.on('poll', reply => reply(number));
  await once(socket, 'connect');
  return user;
}

run(async () => {
  const servers = await Promise.all(NUMBERS.map(startServer));
  const users = await Promise.all(servers.map(startUser));
  // The adapter reads the stream from its end, and has no event for the start of that read.
  await until('every server reads the stream', () => {
    servers.forEach((server, number) => server.io.emit('hello', number));
    return users.every(user => user.greeters.size === servers.length);
  });
  const subscribed = () => Promise.all(servers.map(server => server.io.of('/').adapter.serverCount()));
  await until('every server has subscribed', async () => (await subscribed()).every(count => count === servers.length));

  range(MESSAGES).forEach(index => servers.forEach((server, from) => server.io.emit('chat', { from, index })));
  await until('the messages arrive', () => users.every(user => user.inbox.length >= MESSAGES * servers.length));
  users.forEach((user, number) => {
    const inbox = user.inbox.splice(0);
    const bySender = NUMBERS.map(from => inbox.filter(message => message.from === from).map(message => message.index));
    report(`messages of user ${number}`, bySender, NUMBERS.map(() => range(MESSAGES)));
  });

  servers[0].io.to('odd').emit('chat', Buffer.from([0, 255]));
  servers[0].io.emit('chat', 'end');
  await until('the last message arrives', () => users.every(user => user.inbox.includes('end')));
  const lengths = users.map(user => user.inbox.splice(0).map(message => message.length));
  report('lengths after a binary message to a room', lengths, NUMBERS.map(number => (number % 2 ? [2, 3] : [3])));

  report('fetchSockets', (await servers[1].io.fetchSockets()).map(socket => socket.data.user).sort(), NUMBERS);
  report('serverSideEmit', (await servers[0].io.serverSideEmitWithAck('number')).sort(), NUMBERS.slice(1));
  report('acknowledgements', (await servers[2].io.timeout(PATIENCE_MS).emitWithAck('poll')).sort(), NUMBERS);

  // A user loses the connection, and recovers the missed messages at another server.
  const [traveler, witness] = users;
  traveler.socket.io.engine.close();
  await until('the session is saved', async () => (await servers[3].redis.keys('sio:session:*')).length === 1);
  range(3).forEach(index => servers[2].io.emit('chat', index));
  await until('the messages are in the stream', () => witness.inbox.length === 3);
  traveler.socket.io.uri = servers[3].url;
  await once(traveler.socket.connect(), 'connect');
  report('session is recovered', traveler.socket.recovered, true);
  await until('the missed messages arrive', () => traveler.inbox.length >= 3);
  report('missed messages', traveler.inbox, range(3));
});

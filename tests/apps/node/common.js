// The arguments of an application, and the helpers that all JavaScript applications use. See ../main.rs.
const assert = require('node:assert/strict');
const { setTimeout: sleep } = require('node:timers/promises');

const ADDRESSES = process.env.APP_ADDRESSES.split(' ');
const PATIENCE_MS = 30000;

// Returns the URL for the client with this number. Consecutive numbers get different nodes.
function url(client) {
  return `redis://${ADDRESSES[client % ADDRESSES.length]}/${process.env.APP_DATABASE}`;
}

// Prints one line of the result, and fails unless it has the expected value.
function report(what, actual, expected) {
  console.log(`${what}: ${JSON.stringify(actual)}`);
  assert.deepEqual(actual, expected, `${what}: expected ${JSON.stringify(expected)}`);
}

async function until(what, condition) {
  const deadline = Date.now() + PATIENCE_MS;
  while (!(await condition())) {
    assert.ok(Date.now() < deadline, `not within ${PATIENCE_MS} ms: ${what}`);
    await sleep(10);
  }
}

function range(count) {
  return Array.from({ length: count }, (_, number) => number);
}

function fail(error) {
  console.error(error);
  process.exit(1);
}

// Ends the process after `main`, because the libraries keep their connections and timers.
function run(main) {
  main().then(() => process.exit(0), fail);
}

module.exports = { ADDRESSES, PATIENCE_MS, fail, range, report, run, until, url };

// Chooses nodes in turn, and tells a program when to stop.
'use strict';

const { setTimeout: sleep } = require('node:timers/promises');

const CALL_TIMEOUT_MS = 5000;
const RETRY_BACKOFF_MS = 1000;
const ADDRESSES = (process.env.KUBEMQ_ADDRESSES ?? 'localhost:50000,localhost:50001,localhost:50002').split(',');

let connections = 0;

/** Returns the options for a client of the next node. */
function nextOptions(clientId) {
  const address = ADDRESSES[connections++ % ADDRESSES.length];
  console.error(`connecting to ${address}`);

  // Despite its name, `dialTimeout` is the deadline of each send.
  return { address, clientId, dialTimeout: CALL_TIMEOUT_MS };
}

/** Limits the wait for a call that the SDK makes without a deadline. */
function withTimeout(call) {
  return new Promise((resolve, reject) => {
    const timer = setTimeout(() => reject(new Error('the node does not respond')), CALL_TIMEOUT_MS);
    call.then(resolve, reject).finally(() => clearTimeout(timer));
  });
}

/** Calls `session` with a client of one node after another, until SIGINT or SIGTERM. */
async function runUntilStopped(Client, clientId, session) {
  const stop = new AbortController();
  process.on('SIGINT', () => stop.abort());
  process.on('SIGTERM', () => stop.abort());

  while (!stop.signal.aborted) {
    const client = new Client(nextOptions(clientId));
    await session(client, stop.signal).catch((error) => console.error(`session ended: ${error.message}`));

    client.close();
    await sleep(RETRY_BACKOFF_MS);
  }

  // A call to a frozen node would keep the process alive.
  process.exit();
}

module.exports = { RETRY_BACKOFF_MS, nextOptions, runUntilStopped, withTimeout };

// worker.js CHANNEL: handles each message of a queue, and then acknowledges it.
'use strict';

const { setTimeout: sleep } = require('node:timers/promises');
const { QueuesClient } = require('kubemq-js');
const { runUntilStopped, withTimeout } = require('./cluster.js');

// The visibility timeout must exceed the longest job.
const REQUEST = { channel: process.argv[2], waitTimeoutSeconds: 2, visibilitySeconds: 30 };
const QUEUE_IS_EMPTY = 'Error 138';

/** Your work goes here. It may run twice for one order. */
async function handle(order) {
  await sleep(100);
  console.log(`handled ${order}`);
}

async function handleAndSettle(delivery) {
  try {
    await handle(Buffer.from(delivery.message.body).toString());
  } catch (error) {
    console.error(`handler failed: ${error.message}`);
    return delivery.reject();
  }

  return delivery.ack();
}

/** Uses `transaction`, because `pull` and `subscribe` acknowledge a message before it is handled. */
async function workOnce(client) {
  let failure;
  let onDelivery;
  const delivered = new Promise((resolve) => (onDelivery = resolve));
  const ended = client.transaction(REQUEST, (error, delivery) => {
    if (delivery) onDelivery(delivery);
    if (error && !error.message.includes(QUEUE_IS_EMPTY)) failure = error;
  });

  const delivery = await withTimeout(Promise.race([delivered, ended]));
  if (delivery) await handleAndSettle(delivery);

  // `ack` only buffers its request. The broker ends the transaction after it has applied the ack.
  await withTimeout(ended);
  if (failure) throw failure;
}

runUntilStopped(QueuesClient, 'javascript-worker', async (client, stop) => {
  while (!stop.aborted) await workOnce(client);
});

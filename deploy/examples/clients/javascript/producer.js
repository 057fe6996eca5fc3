// producer.js CHANNEL: sends each line of its input as a queue message and as a stored event.
'use strict';

const { createInterface } = require('node:readline');
const { setTimeout: sleep } = require('node:timers/promises');
const { EventsStoreClient, QueuesClient } = require('kubemq-js');
const { RETRY_BACKOFF_MS, nextOptions } = require('./cluster.js');

const CHANNEL = process.argv[2];
const MAX_ATTEMPTS = 30;

let queues;
let events;

function useNextNode() {
  const options = nextOptions('javascript-producer');
  queues = new QueuesClient(options);
  events = new EventsStoreClient(options);
}

function close() {
  queues.close();
  events.close();
}

async function sendOnce(order) {
  // Every attempt has the same id, by which a duplicate is recognized.
  const message = { channel: CHANNEL, id: order, body: Buffer.from(order) };

  const queued = await queues.send(message);
  if (queued.isError) throw new Error(queued.error);

  const stored = await events.send(message);
  if (!stored.sent) throw new Error(stored.error);
}

async function send(order) {
  for (let attempt = 0; attempt < MAX_ATTEMPTS; attempt++) {
    try {
      return await sendOnce(order);
    } catch (error) {
      console.error(`send failed: ${error.message}`);
    }

    close();
    await sleep(RETRY_BACKOFF_MS);
    useNextNode();
  }

  throw new Error(`${order} may not be stored; check the cluster and send it again`);
}

async function main() {
  useNextNode();

  for await (const order of createInterface({ input: process.stdin })) {
    if (order === '') continue;

    await send(order);
    console.log(`sent ${order}`);
  }

  close();
}

main();

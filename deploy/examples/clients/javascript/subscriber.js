// subscriber.js CHANNEL FILE: handles stored events in order, and keeps the last handled sequence in FILE.
'use strict';

const fs = require('node:fs');
const { setTimeout: sleep } = require('node:timers/promises');
const { EventStoreType, EventsStoreClient } = require('kubemq-js');
const { runUntilStopped, withTimeout } = require('./cluster.js');

const CHANNEL = process.argv[2];
const CHECKPOINT = process.argv[3];
const PING_INTERVAL_MS = 1000;

/** Your work goes here. It may run twice for one order. */
async function handle(order) {
  await sleep(100);
  console.log(`handled ${order}`);
}

function loadCheckpoint() {
  return fs.existsSync(CHECKPOINT) ? JSON.parse(fs.readFileSync(CHECKPOINT, 'utf8')) : 0;
}

function saveCheckpoint(sequence) {
  fs.writeFileSync(`${CHECKPOINT}.new`, String(sequence));
  fs.renameSync(`${CHECKPOINT}.new`, CHECKPOINT);
}

async function subscribe(client, stop) {
  const request = {
    channel: CHANNEL,
    requestType: EventStoreType.StartAtSequence,
    requestTypeValue: loadCheckpoint() + 1,
  };

  // `subscribe` neither waits for a handler nor reconnects. Its internal `subscribeFn` returns the gRPC stream.
  const { stream } = await client.subscribeFn(request, () => {});

  // The SDK has no keepalive, so only a ping tells a frozen node from an idle channel.
  const watchdog = setInterval(() => {
    if (stop.aborted) stream.cancel();
    else withTimeout(client.ping()).catch(() => stream.cancel());
  }, PING_INTERVAL_MS);

  try {
    for await (const event of stream) {
      await handle(Buffer.from(event.getBody()).toString());
      saveCheckpoint(event.getSequence());

      if (stop.aborted) break;
    }
  } finally {
    clearInterval(watchdog);
    stream.cancel();
  }
}

runUntilStopped(EventsStoreClient, 'javascript-subscriber', subscribe);

// Publishes orders with confirms and consumes them with amqplib. It connects to the next node when its connection ends.
const { existsSync } = require('node:fs');
const { setTimeout: delay } = require('node:timers/promises');
const amqp = require('amqplib');

const URLS = process.env.AMQP_URLS.split(';');
const NAME = `${process.env.PREFIX}-orders`;
const BATCH_SIZE = 10;
const PUBLISH_INTERVAL_MS = 50;
const RECONNECT_BACKOFF_MS = 200;

let nextNumber = 0;

function log(error) {
  console.error(error.message);
}

async function declare(channel) {
  await channel.assertExchange(NAME, 'topic');
  await channel.assertQueue(NAME, { arguments: { 'x-queue-type': 'quorum' } });
  await channel.bindQueue(NAME, NAME, 'order.*');
}

async function consume(channel) {
  await channel.prefetch(BATCH_SIZE);
  await channel.consume(NAME, (message) => {
    if (message === null) throw new Error('the broker canceled the consumer');

    // Every tenth order is processed only on its second delivery.
    const number = Number(message.content);
    const isDone = number % 10 !== 0 || message.fields.redelivered;
    if (isDone) console.log(`done ${number}`);

    try {
      if (isDone) channel.ack(message);
      else channel.nack(message);
    } catch (closed) {
      log(closed);
    }
  });
}

async function publish(channel) {
  while (!existsSync(process.env.STOP_FILE)) {
    for (let count = 0; count < BATCH_SIZE; count++) {
      const number = nextNumber++;
      channel.publish(NAME, 'order.created', Buffer.from(`${number}`), { persistent: true }, (error) => {
        if (!error) console.log(`confirmed ${number}`);
      });
    }

    await channel.waitForConfirms();
    await delay(PUBLISH_INTERVAL_MS);
  }

  console.log('finished');
}

async function runConnection(url) {
  const connection = await amqp.connect(url);
  const closed = new Promise((resolve) => connection.on('close', resolve));
  connection.on('error', log);

  try {
    const consumer = (await connection.createChannel()).on('error', log);
    const publisher = (await connection.createConfirmChannel()).on('error', log);
    await declare(consumer);
    await consume(consumer);
    await publish(publisher);
    await closed;
  } finally {
    await Promise.race([closed, connection.close().catch(log)]);
  }
}

async function main() {
  for (let attempt = 0; ; attempt++) {
    await runConnection(URLS[attempt % URLS.length]).catch(log);
    await delay(RECONNECT_BACKOFF_MS);
  }
}

main();

// KafkaJS, which has only gzip built in.
const assert = require("node:assert/strict");
const { readFileSync } = require("node:fs");
const { CompressionTypes, Kafka, Partitioners, logLevel } = require("kafkajs");

const [bootstrap, topic] = process.argv.slice(2);
const groupId = `${topic}-group`;
const { KAFKA_USER: username, KAFKA_PASSWORD: password, KAFKA_CA: ca } = process.env;
const kafka = new Kafka({
  brokers: bootstrap.split(","),
  connectionTimeout: 30_000,
  logLevel: process.env.KAFKA_PRINT ? logLevel.NOTHING : logLevel.WARN,
  sasl: username && { mechanism: "plain", username, password },
  ssl: ca && { ca: [readFileSync(ca, "utf8")] },
});

async function produce(compression, count) {
  const producer = kafka.producer({ idempotent: true, createPartitioner: Partitioners.DefaultPartitioner });
  const values = Array.from({ length: count }, (_, number) => `${compression} ${number} of ${count}`);
  const messages = values.map((value) => ({ key: value, value, headers: { repeated: ["1", "2"] } }));
  await producer.connect();
  await producer.send({ topic, compression, messages });
  await producer.disconnect();
  return values;
}

async function consume(expected) {
  const consumer = kafka.consumer({ groupId, maxWaitTimeInMs: 100 });
  const received = [];
  await consumer.connect();
  await consumer.subscribe({ topic, fromBeginning: true });
  await new Promise((resolve, reject) => {
    const eachMessage = async ({ message }) => received.push(message) >= expected.length && resolve();
    consumer.run({ eachMessage }).catch(reject);
  });
  await consumer.disconnect();
  assert.deepEqual(received.map(({ value }) => String(value)).sort(), expected.sort());
  assert.deepEqual(received[0].headers.repeated.map(String), ["1", "2"]);
}

async function printRecords(count) {
  const readUncommitted = process.env.KAFKA_ISOLATION === "read_uncommitted";
  const consumer = kafka.consumer({ groupId: topic, maxWaitTimeInMs: 100, readUncommitted });
  const lines = [];
  await consumer.connect();
  await consumer.subscribe({ topic });
  await new Promise((resolve, reject) => {
    const eachMessage = async ({ message }) => lines.push(`${message.offset} ${message.value}`) >= count && resolve();
    consumer.run({ eachMessage }).catch(reject);
  });
  await consumer.disconnect();
  console.log(lines.join("\n"));
}

async function main() {
  if (process.env.KAFKA_PRINT) return printRecords(Number(process.env.KAFKA_PRINT));

  const admin = kafka.admin();
  await admin.connect();
  assert.ok(await admin.createTopics({ topics: [{ topic, numPartitions: 3 }], waitForLeaders: false }));
  await consume([...(await produce(CompressionTypes.None, 100)), ...(await produce(CompressionTypes.GZIP, 100))]);
  await consume(await produce(CompressionTypes.None, 1));
  const ends = await admin.fetchTopicOffsets(topic);
  assert.equal(ends.reduce((sum, { high }) => sum + Number(high), 0), 201);
  await admin.deleteGroups([groupId]);
  await admin.deleteTopics({ topics: [topic] });
  await admin.disconnect();
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});

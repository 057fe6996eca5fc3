// The sender and the workers of `tests/sdk/jobs`. The SDK cannot send tags, so the tenant is in the metadata.
'use strict';

const kubemq = require('kubemq-js');
const { bytes, check, sleep, text } = require('./world.js');

const QUEUE = 'hooks';
const WORKERS = 8;
const HEARTBEAT_MS = 1000;
const RETRY_MS = 200;
// The visibility timeout limits a job as `processingTimeout` would.
const POLL = { channel: QUEUE, waitTimeoutSeconds: 5, visibilitySeconds: 600 };

const thirdParty = (path) => fetch(process.env.THIRD_PARTY + path);

// All workers use their receipts at one node, and move to the next when that fails.
let receipts;

async function useReceipt(w, action, receipt) {
  const body = bytes(JSON.stringify({ receipt }));
  const query = { channel: 'kubemq.cluster.internal.requests', metadata: action, body, timeout: 5000 };

  for (;;) {
    receipts ??= w.client('QueriesClient');
    const client = receipts;
    const response = await client.send(query).catch(() => null);
    if (response?.executed) return;

    if (receipts === client) receipts = null;
    await sleep(RETRY_MS);
  }
}

async function runJob(w, held) {
  const { attributes, body, tags } = held.message;
  const receipt = tags.get('x-kubemq-receipt');

  const heartbeat = setInterval(() => useReceipt(w, 'extend', receipt), HEARTBEAT_MS);
  const call = thirdParty(`/call/${text(body)}/${attributes.receiveCount}`);
  const response = await call.finally(() => clearInterval(heartbeat));
  if (response.status === 429) return held.resendToChannel(`${QUEUE}..key.${response.headers.get('Retry-After')}s`);

  // The stream may be gone by now. If it is not, the second ack ends it.
  await useReceipt(w, 'ack', receipt);
  return held.ack();
}

/** Receives and runs one job. It fails if the poll is empty or the stream has failed. */
async function workOnce(w, client) {
  let onDelivery;
  const delivered = new Promise((resolve) => (onDelivery = resolve));
  const ended = client.transaction(POLL, (error, held) => (error || held) && onDelivery(held));

  const held = await Promise.race([delivered, ended]);
  check(held, 'no job');
  await runJob(w, held);
  await ended;
}

async function work(w) {
  for (;;) {
    const client = new kubemq.QueuesClient({ address: w.address(), clientId: 'js1' });
    try {
      for (;;) await workOnce(w, client);
    } catch {
      client.close();
      await sleep(RETRY_MS);
    }
  }
}

async function tenantJobs(w) {
  const jobs = (await (await thirdParty('/jobs')).text()).split(' ');
  const results = await w.queues().batch(jobs.map((job) => ({ channel: QUEUE, metadata: job.split('/')[0], body: bytes(job) })));
  check(results.length === jobs.length && !results.some((result) => result.isError), 'a job was rejected');

  await w.restartServer('sent');
  for (let worker = 0; worker < WORKERS; worker++) work(w);
  await w.restartServer('rolling');
}

module.exports = { tenant_jobs: tenantJobs };

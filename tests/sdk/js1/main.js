// Runs scenarios with the unmodified kubemq-js 1 SDK.
//
// Prints one JSON line per scenario. When a scenario needs the server to be restarted, the runner prints
// {"request":"kill"} or {"request":"stop"} and waits for a line on its standard input.
'use strict';

const readline = require('node:readline');
const jobs = require('./jobs.js');
const patterns = require('./patterns.js');
const queues = require('./queues.js');
const { World } = require('./world.js');

// Timeout for one scenario. Most finish at once; some wait for a delay.
const SCENARIO_TIMEOUT_MS = 1000 * (process.env.SCENARIO_TIMEOUT_SECONDS ?? 120);
const scenarios = { ...queues, ...patterns, ...jobs };

const input = readline.createInterface({ input: process.stdin });
const emit = (line) => process.stdout.write(JSON.stringify(line) + '\n');
const restartServer = (how) =>
  new Promise((resolve) => {
    input.once('line', resolve);
    emit({ request: how });
  });

// Uncaught errors from the SDK fail the scenario that is running.
let fail = () => {};
process.on('uncaughtException', (error) => fail(error));
process.on('unhandledRejection', (error) => fail(error));

// Returns the file and line of the scenario code that raised the error.
function where(error) {
  const line = String(error?.stack).split('\n').find((line) => /(queues|patterns|jobs)\.js:/.test(line)) ?? '';
  return line.slice(line.lastIndexOf('/') + 1).replace(/:\d+\)?$/, '');
}

async function runScenario(id, world) {
  if (!scenarios[id]) throw new Error('unknown scenario');
  let timer;
  const failed = new Promise((_, reject) => {
    fail = reject;
    timer = setTimeout(() => reject(new Error(`timed out after ${SCENARIO_TIMEOUT_MS} ms`)), SCENARIO_TIMEOUT_MS);
  });
  try {
    await Promise.race([scenarios[id](world), failed]);
  } finally {
    clearTimeout(timer);
    fail = () => {};
    world.close();
  }
}

async function main([addresses, ...ids]) {
  const nodes = addresses.split(',');
  let clients = 0;
  const address = () => nodes[clients++ % nodes.length];
  for (const id of ids) {
    const started = Date.now();
    try {
      await runScenario(id, new World(address, `js1.${id}`, restartServer));
      emit({ scenario: id, result: 'passed', detail: `${Date.now() - started} ms` });
    } catch (error) {
      emit({ scenario: id, result: 'failed', detail: `${where(error)}: ${error?.message ?? error}` });
    }
  }
  process.exit(0);
}

main(process.argv.slice(2));

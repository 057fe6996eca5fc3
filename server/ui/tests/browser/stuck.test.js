// The dashboard says why a queue does not move, and lets an operator act on it.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { startBroker, until } from "./broker.js";
import { button, inspect, link, open, see } from "./browser.js";

let broker;
let node;
before(async () => {
  broker = await startBroker({ names: ["a"] });
  [node] = broker.nodes;
});
after(() => broker?.stop());

test("a queue shows what its messages wait for, and is paused and resumed", async (t) => {
  await node.api("PUT", "rules/queues/orders", { spec: { orderBy: "tags.customer", backoff: { first: "1h" } } });
  const customers = ["ann", "ann", "bob", "bob", "eve"];
  await node.send(
    customers.map((customer) => ({ channel: "orders", body: `order of ${customer}`, tags: { customer } })),
  );
  const reject = await node.hold("orders");
  await reject();
  const release = await node.hold("orders");
  const page = await open(t, `${node.url}#/channels/queues/orders`);
  for (const text of ["next attempt", "behind #1", "worker", "behind #3", "Behind a key"]) await see(page, text);
  await button(page, "Pause").click();
  await button(page.getByRole("dialog"), "Pause").click();
  await see(page, "This queue is paused");
  await inspect(page, "stuck-queue");
  await button(page, "#3").click();
  await see(page, "at node a");
  await inspect(page, "stuck-message");
  await page.goto(`${node.url}#/`);
  await see(page, "Queue orders is paused");
  await inspect(page, "stuck-overview");
  await page.goto(`${node.url}#/channels/queues/orders`);
  await button(page, "Resume").click();
  await until("the resume", async () => !(await node.queue("orders")).paused);
  await release();
});

test("the keys of a queue are listed, and one is paused and resumed", async (t) => {
  await node.api("PUT", "rules/queues/hooks", { spec: { fairBy: "tags.tenant", maxInFlightPerKey: 1 } });
  const tagged = ["acme", "acme", "zeta"].map((tenant) => ({ channel: "hooks", body: "call", tags: { tenant } }));
  await node.send([...tagged, { channel: "hooks", body: "call" }]);
  const release = await node.hold("hooks");
  const page = await open(t, `${node.url}#/channels/queues/hooks`);
  await see(page, "at maxInFlightPerKey");

  await link(page, "Keys").click();
  await button(page, "Pause messages without a key").click();
  await button(page.getByRole("dialog"), "Pause").click();
  await see(page, "key paused");
  await inspect(page, "stuck-keys");
  const { paused, pausedKeys } = await node.queue("hooks");
  assert.deepEqual([paused, pausedKeys], [false, 1]);

  await button(page, "Resume messages without a key").click();
  await until("the resume", async () => (await node.queue("hooks")).pausedKeys === 0);
  await release();
});

test("the delayed messages that match a search are delivered now", async (t) => {
  await node.send(["wanted", "other"].map((body) => ({ channel: "reminders", body, policy: { delaySeconds: 3600 } })));
  const page = await open(t, `${node.url}#/channels/queues/reminders?show=delayed&text=wanted`);
  await see(page, "1 found");
  await inspect(page, "stuck-delayed");
  await button(page, "Deliver all matches now").click();
  await button(page, "Deliver 1 message").click();
  await see(page, "1 message released");
  const { ready, delayed } = await node.queue("reminders");
  assert.deepEqual([ready, delayed], [1, 1]);
});

test("a schedule is fired now", async (t) => {
  await node.api("PUT", "schedules/leap", {
    spec: { cron: "0 0 29 2 *", channel: "reports", message: { body: "run" } },
  });
  const page = await open(t, `${node.url}#/schedules/leap`);
  await button(page, "Fire now").click();
  await inspect(page, "stuck-fire");
  await button(page, "Fire").click();
  await see(page, "Sent leap@");
  assert.equal((await node.queue("reports")).ready, 1);
});

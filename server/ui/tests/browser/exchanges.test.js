// The dashboard shows exchanges with their bindings and unroutable messages, and the declarations of queues.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { startBroker } from "./broker.js";
import { button, inspect, link, open, PHONE, rows, see } from "./browser.js";

let broker;
before(async () => {
  broker = await startBroker({ names: ["a"], config: { amqp: { enable: true, port: 0 } } });
});
after(() => broker?.stop());

function publish(node, key) {
  const message = { properties: {}, routing_key: key, payload: "hello", payload_encoding: "string" };
  const url = `http://127.0.0.1:${node.ports.rest}/api/exchanges/%2F/events/publish`;
  const headers = { "content-type": "application/json" };
  return fetch(url, { method: "POST", headers, body: JSON.stringify(message) });
}

test("an exchange shows its unroutable messages, leads to its queues, and can be deleted", async (t) => {
  const [node] = broker.nodes;
  await node.api("POST", "topology", {
    virtualHost: "/",
    exchanges: [
      { name: "events", type: "topic" },
      { name: "regions", type: "headers", internal: true },
    ],
    queues: [{ name: "billing", arguments: { "x-max-priority": 10 }, defaults: { "x-max-length": 1000 } }],
    bindings: [
      { source: "events", destination: "billing", routingKey: "order.*" },
      { source: "events", destinationKind: "exchanges", destination: "regions", routingKey: "user.#" },
      { source: "regions", destination: "billing", arguments: { region: "eu" } },
    ],
  });
  for (const key of ["order.paid", "typo", "typo"]) await publish(node, key);

  const page = await open(t, `${node.url}#/exchanges`);
  await see(rows(page, "Exchanges"), "internal");
  await inspect(page, "exchanges");

  await link(page, "events").click();
  await see(page, "has dropped 2 messages");
  assert.equal(await rows(page, "Bindings from this exchange").count(), 2);
  await inspect(page, "exchange");

  await link(page, "billing").click();
  await link(page, "Declaration").click();
  await see(rows(page, "Arguments"), "imported policy");
  await see(rows(page, "Bindings from exchanges"), '{"region":"eu"}');
  await inspect(page, "queue-declaration");
  await page.setViewportSize(PHONE);
  await inspect(page, "queue-declaration-phone");

  await link(page, "events").click();
  await button(page, "Delete exchange").click();
  await page.getByRole("dialog").getByRole("textbox").fill("events");
  await button(page, "Delete").click();
  await see(page, "Deleted events.");
  const left = await node.api("GET", "exchanges");
  assert.deepEqual(
    left.items.map(({ name }) => name),
    ["regions"],
  );
});

// Finding messages and taking them along: causes, export and import, the live tail, time zones and a binding's page.
import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { after, before, test } from "node:test";
import { startBroker, until } from "./broker.js";
import { button, inspect, link, open, PHONE, rows, see } from "./browser.js";
import { order, times } from "./shop.js";

let broker;
let node;
const warehouse = createServer(async (request, response) => {
  // A probe has no body.
  const { order } = JSON.parse((await text(request)) || "{}");
  const message = order % 8 === 0 ? `customer c-${order} is blocked` : `order ${order} has an unknown postal code`;
  response.writeHead(422).end(JSON.stringify({ timestamp: Date.now(), message }));
});
before(async () => {
  await once(warehouse.listen(0, "127.0.0.1"), "listening");
  warehouse.unref();
  broker = await startBroker();
  [node] = broker.nodes;
});
after(() => broker?.stop());

async function inspectBoth(page, name) {
  const desktop = page.viewportSize();
  await inspect(page, name);
  await page.setViewportSize(PHONE);
  await inspect(page, `${name}-phone`);
  await page.setViewportSize(desktop);
}

test("a binding from YAML leads to its backlog, and to the causes of its dead letters", async (t) => {
  const page = await open(t, `${node.url}#/bindings`);
  await button(page, "New binding").click();
  await page.getByRole("textbox", { name: "Definition" }).fill(`bindings:
  - name: warehouse # pasted from a file
    source:
      kind: kubemq.queue
      properties: {channel: shipments}
    target:
      kind: http
      properties:
        url: http://127.0.0.1:${warehouse.address().port}/
`);
  await inspect(page, "finding-yaml");
  await button(page, "Save").click();
  await see(page, "Saved warehouse.");
  await node.send(times(8, (index) => ({ channel: "shipments", ...order(index) })));
  await until("the dead letters", async () => (await node.queue("warehouse.dead-letters")).ready === 8);
  await button(page, "Pause").click();
  await see(page, /^paused$/);
  await node.send(times(3, (index) => ({ channel: "shipments", ...order(index) })));
  assert.equal(await link(page, "3").getAttribute("href"), "#/channels/queues/shipments");
  await inspectBoth(page, "finding-binding");

  const { spec } = await node.api("GET", "bindings/warehouse");
  await button(page, "Edit").click();
  await button(page, "Save").click();
  await page.getByRole("dialog").waitFor({ state: "detached" });
  assert.deepEqual((await node.api("GET", "bindings/warehouse")).spec, spec);

  await link(page, "warehouse.dead-letters").click();
  await page.getByRole("button", { name: /^7 shipments 422 .*: order \* has an unknown postal code$/ }).waitFor();
  await see(rows(page, "Messages"), /^422 [\w ]+: order 48201 has an unknown postal code$/);
  await inspectBoth(page, "finding-causes");
  await page.getByRole("button", { name: /^1 shipments .*customer \* is blocked$/ }).click();
  await see(page, "1 found in 8 messages");
  await rows(page, "Messages").getByRole("button").click();
  await see(page, "All attempts fail");
  await inspect(page, "finding-reason");
});

test("a search is exported, and imported after Windows has saved the file", async (t) => {
  const wanted = ['{"name": "M\\u00fcller"}\r\n', Buffer.concat([Buffer.from("müller"), Buffer.alloc(9000, 0xff)])];
  const bodies = [...wanted, ...times(60, (index) => `Müller ${index}`), "other"];
  await node.send(bodies.map((body) => ({ channel: "people", body, tags: { region: "eu" } })));
  await node.api("PUT", "channels/queues/copy");
  const page = await open(t, `${node.url}#/channels/queues/people?text=MÜLLER`);
  await see(page, "50 found");
  await button(page, "Export").click();
  await inspect(page, "finding-export");
  const [saved] = await Promise.all([
    page.waitForEvent("download"),
    button(page.getByRole("dialog"), "Export").click(),
  ]);
  await see(page, "Exported 62 messages.");
  const lines = readFileSync(await saved.path(), "utf8");

  await page.goto(`${node.url}#/channels/queues/copy`);
  await button(page, "Import").click();
  async function submit(content) {
    const buffer = Buffer.from(`\ufeff${content.replaceAll("\n", "\r\n\r\n")}`, "utf16le");
    await page.getByLabel("File").setInputFiles({ name: "people.jsonl", mimeType: "text/plain", buffer });
    await button(page.getByRole("dialog"), "Import").click();
  }
  await submit(`${lines}{"bodyBase64": "?"}`);
  await see(page, /Line 125, bodyBase64: is not Base64.* Nothing was imported/);
  await inspectBoth(page, "finding-import");
  await node.api("PUT", "rules/queues/copy", { spec: { maxMessages: 60 } });
  await submit(lines);
  await see(page, "Lines 121 to 123: the queue is full. Stopped after 60 messages.");
  await node.api("DELETE", "rules/queues/copy");
  await button(page.getByRole("dialog"), "Import").click();
  await see(page, "Imported 2 messages.");
  const contents = (items) => items.map(({ channel, sequence, time, ...content }) => content);
  const { items } = await node.api("POST", "channels/queues/copy/export");
  assert.deepEqual(
    contents(items),
    contents(
      lines
        .trim()
        .split("\n")
        .map((line) => JSON.parse(line)),
    ),
  );
  assert.deepEqual([items[0].body, Buffer.from(items[1].bodyBase64, "base64")], wanted);
});

test("a live tail shows the events of another node, in the chosen time zone", async (t) => {
  const watched = broker.nodes[2];
  const publish = (kind, name, body) => node.api("POST", `channels/${kind}/${name}/messages`, { body });
  const page = await open(t, `${watched.url}#/channels`, { timezoneId: "Asia/Kolkata" });
  await button(page, "Live tail").click();
  await page.getByRole("textbox", { name: "Channel" }).fill("prices.*");
  await inspect(page, "finding-tail-dialog");
  await button(page, "Watch").click();
  await see(page, "Waiting for events");
  for (const name of ["eu", "us"]) await publish("events", `prices.${name}`, `{"espresso": "2.40", "in": "${name}"}`);
  await see(rows(page, "Events"), "prices.us");
  await inspectBoth(page, "finding-tail");
  await page
    .getByRole("button", { name: /:\d\d UTC\+5:30$/ })
    .last()
    .click();
  await see(page, "Event in prices.eu");
  await inspect(page, "finding-tail-event");
  await page.keyboard.press("Escape");
  await button(page, "UTC").click();
  await page
    .getByRole("button", { name: /:\d\d UTC$/ })
    .first()
    .waitFor();

  await publish("events_store", "history", "old");
  await page.goto(`${watched.url}#/channels/events_store/history`);
  await page.reload();
  await link(page, "Live tail").click();
  await see(page, "Waiting for events");
  await watched.kill();
  await see(page, "Not connected");
  await watched.start();
  await see(page, "Events from the interruption are missing.");
  await publish("events_store", "history", "new");
  await see(rows(page, "Events"), /:\d\d UTC$/);
  assert.equal(await rows(page, "Events").count(), 1);
  await inspect(page, "finding-tail-stored");
});

test("a binding with a warning is saved only after the warning was shown", async (t) => {
  const page = await open(t, `${node.url}#/bindings`);
  await button(page, "New binding").click();
  await page.getByRole("textbox", { name: "Definition" }).fill(`bindings:
  - name: pasted
    source: {kind: kubemq.events, properties: {channel: pasted}}
    target: {kind: echo}
channels: [{kind: queues, pattern: pasted, maxAge: 1d}]
`);
  await button(page, "Save").click();
  await see(page, /line 5\) has no effect/);
  await inspect(page, "finding-warning");

  await button(page, "Save anyway").click();
  await see(page, "Saved pasted.");
  await node.api("DELETE", "bindings/pasted");
});

test("a new binding waits for its target, and several of its messages are skipped at once", async (t) => {
  const missing = createServer((_, response) => response.writeHead(404).end());
  await once(missing.listen(0, "127.0.0.1"), "listening");
  missing.unref();
  const page = await open(t, `${node.url}#/bindings`);
  await button(page, "New binding").click();
  await page.getByLabel("Name").fill("parcels");
  const definition = page.getByRole("textbox", { name: "Definition" });
  const example = await definition.inputValue();
  await definition.fill(example.replace("8000", missing.address().port).replace("orders", "parcels"));
  await button(page, "Save").click();
  await see(page, "Saved parcels.");

  await node.send(times(3, (index) => ({ channel: "parcels", ...order(index) })));
  await see(page, "Retrying a message");
  await button(page, "Skip message").click();
  await page.getByLabel("Number of messages").fill("3");
  await page.getByRole("dialog").getByRole("button", { name: "Skip" }).click();
  await until("the dead letters", async () => (await node.queue("parcels.dead-letters")).ready === 3);
  await node.api("DELETE", "bindings/parcels");
});

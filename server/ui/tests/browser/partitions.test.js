// The dashboard shows a topic's partitions, and its Kafka groups with their members and lag.
import assert from "node:assert/strict";
import { once } from "node:events";
import { connect } from "node:net";
import { after, before, test } from "node:test";
import { freePorts, startBroker, until } from "./broker.js";
import { button, inspect, link, open, PHONE, rows, see } from "./browser.js";

let broker;
let port;
before(async () => {
  [port] = await freePorts(1);
  broker = await startBroker({ names: ["a"], config: { kafka: { enable: true, port } } });
});
after(() => broker?.stop());

// Kafka's types, in the versions that are not flexible.
const int = (size, value) => Buffer.from(value.toString(16).padStart(2 * size, "0"), "hex");
const string = (text) => Buffer.concat([int(2, text.length), Buffer.from(text)]);
const array = (...items) => Buffer.concat([int(4, items.length), ...items.flat()]);
const bytes = (...parts) => Buffer.concat([int(4, Buffer.concat(parts).length), ...parts]);

/** Sends one request, and returns the body of its response. */
async function call(key, version, ...fields) {
  const socket = connect(port, "127.0.0.1");
  socket.write(bytes(int(2, key), int(2, version), int(4, 1), string("billing-1"), ...fields));
  const [response] = await once(socket, "data");
  socket.destroy();
  return response.subarray(8);
}

/** Joins a group as its only member, takes both partitions, and commits an offset in the first. */
async function consume(group, offset) {
  const subscription = bytes(int(2, 0), array(string("orders")));
  const protocols = array([string("range"), subscription]);
  const joined = await call(11, 0, string(group), int(4, 600_000), string(""), string("consumer"), protocols);
  const leaderAt = 6 + string("range").length;
  const id = joined.subarray(leaderAt, leaderAt + 2 + joined.readInt16BE(leaderAt));
  const member = [string(group), joined.subarray(2, 6), id];
  const assignment = bytes(int(2, 0), array([string("orders"), array(int(4, 0), int(4, 1))]));
  await call(14, 0, ...member, array([id, assignment]));
  await call(8, 2, ...member, int(8, 0), array([string("orders"), array([int(4, 0), int(8, offset), string("")])]));
}

test("a topic shows its partitions, and the members and lag of the chosen group", async (t) => {
  const [node] = broker.nodes;
  await call(19, 2, array([string("orders"), int(4, 2), int(2, 1), array(), array()]), int(4, 30_000), int(1, 0));
  await node.cli("events_store", "send", "orders", "hello", "--messages", "9");
  await consume("billing", 2);
  await consume("shipping", 5);
  const page = await open(t, `${node.url}#/channels/events_store/orders?tab=partitions`);
  const cells = (table) => rows(page, table).first().getByRole("cell").allInnerTexts();
  await see(page, "Members of billing");
  assert.deepEqual(await cells("Kafka groups"), ["billing", "stable", "range", "1", "7"]);
  assert.deepEqual((await cells("Members")).toSpliced(2, 1), ["billing-1", "127.0.0.1", "0, 1"]);
  await link(page, "shipping").click();
  await see(page, "Members of shipping");
  assert.deepEqual((await cells("Partitions")).toSpliced(2, 1), ["0", "9", "0", "9", "5", "4"]);
  await inspect(page, "partitions");
});

test("a group is marked if its lag leaves out a partition with records", async (t) => {
  const [node] = broker.nodes;
  await node.cli("events_store", "send", "orders", "hello", "--tag", "kafka.partition=1");
  const page = await open(t, `${node.url}#/channels/events_store/orders?tab=partitions`);
  await see(rows(page, "Kafka groups").first(), "no offset in 1 partition");
  await inspect(page, "uncommitted");
});

test("links lead from a topic to the offsets in a partition, and back", async (t) => {
  const page = await open(t, `${broker.nodes[0].url}#/channels/events_store/orders?tab=offsets`);
  await link(rows(page, "Offsets").first(), "in 1 partition").click();
  await link(rows(page, "Partitions"), "0").click();
  await page.getByRole("heading", { name: "orders~0" }).waitFor();
  await link(page, "Messages").waitFor();
  assert.equal(await button(page, "Delete channel").count(), 0);
  await link(page, "Offsets").click();
  await button(page, "Reset billing").waitFor();
  await link(page, "Partitions").click();
  await link(page, "orders").click();
  await see(page, "Members of billing");
});

test("a group is reset in all partitions at once", async (t) => {
  const outsider = [string("reports"), int(4, 0xffffffff), string("")];
  await call(8, 2, ...outsider, int(8, 0), array([string("orders"), array([int(4, 0), int(8, 9), string("")])]));

  const page = await open(t, `${broker.nodes[0].url}#/channels/events_store/orders?tab=offsets`);
  await button(page, "Reset reports").click();
  const dialog = page.getByRole("dialog");
  await see(dialog, "This sets its offset in 2 partitions. Its lag goes from 0 to 10.");

  await dialog.getByRole("textbox").fill("reports");
  await button(dialog, "Reset").click();
  await link(page, "in 2 partitions").waitFor();
});

test("an open transaction is listed with its topic, and can be aborted", async (t) => {
  const id = string("team/app 1");
  const producer = (await call(22, 0, id, int(4, 600_000))).subarray(6, 16);
  await call(25, 0, id, producer, string("audit"));
  await call(
    28,
    0,
    id,
    string("audit"),
    producer,
    array([string("orders"), array([int(4, 0), int(8, 1), string("")])]),
  );

  const page = await open(t, `${broker.nodes[0].url}#/channels/events_store/orders?tab=partitions`);
  await see(rows(page, "Open transactions").first(), "audit");
  await inspect(page, "transactions");

  await button(page, "Abort team/app 1").click();
  const dialog = page.getByRole("dialog");
  await dialog.getByRole("textbox").fill("team/app 1");
  await button(dialog, "Abort").click();
  await page.getByRole("table", { name: "Open transactions" }).waitFor({ state: "detached" });
});

test("one screen lists Kafka and native groups by lag, and leads to their details", async (t) => {
  const [node] = broker.nodes;
  await node.cli("events_store", "send", "prices", "2.20");
  node.connect("shop-1", "events_store", "receive", "prices", "--group", "shop", "--start-first");
  await until("the native group", async () => (await node.api("GET", "groups?search=shop")).items[0].lag === 0);

  const page = await open(t, `${node.url}#/groups`);
  const groups = rows(page, "Consumer groups");
  await see(groups, "shop");
  assert.deepEqual(await groups.allInnerTexts(), [
    "reports\torders\tKafka\t0\t10",
    "billing no offset in 1 partition\torders\tKafka\t1\t7",
    "shipping no offset in 1 partition\torders\tKafka\t1\t4",
    "shop\tprices\tNative\t1\t0",
  ]);
  await inspect(page, "groups");

  await page.getByRole("searchbox").fill("ship");
  await link(page, "billing").waitFor({ state: "detached" });
  await link(page, "shipping").click();
  await see(page, "Members of shipping");
});

test("a record shows its partition, offset and key, and its body comes first", async (t) => {
  const [node] = broker.nodes;
  const page = await open(t, `${node.url}#/channels/events_store/orders?tab=tail`);
  await see(page, "Waiting for events");
  const tags = { "kafka.partition": "1", "kafka.key": "ann" };
  await node.api("POST", "channels/events_store/orders/messages", { body: "espresso", tags });

  const expectRecord = async (table) => {
    await see(rows(page, table), "espresso");
    const cells = await rows(page, table).first().getByRole("cell").allInnerTexts();
    assert.deepEqual(cells.slice(-5, -1), ["1", "1", "ann", "espresso"]);
  };
  await expectRecord("Events");
  await link(page, "Messages").click();
  await expectRecord("Messages");
  await inspect(page, "records");

  await button(page, "#11").click();
  assert.match(await page.getByRole("dialog").innerText(), /espresso\s+Partition\s+1\s+Offset\s+1\s+Key\s+ann/);
  await inspect(page, "record");

  await page.keyboard.press("Escape");
  await page.setViewportSize(PHONE);
  await page.reload();
  await see(page, "espresso");
  await inspect(page, "phone-records");
});

test("a mirror is marked, and offers no way to send until its cutover", async (t) => {
  const config = array([string("kubemq.mirror"), string("true")]);
  await call(19, 2, array([string("payments"), int(4, 2), int(2, 1), array(), config]), int(4, 30_000), int(1, 0));

  const page = await open(t, `${broker.nodes[0].url}#/channels?search=payments`);
  await see(rows(page, "Channels"), "mirror");
  await link(page, "payments").click();
  await see(page, "This topic is a mirror");
  assert.equal(await button(page, "Send a message").or(button(page, "Import")).count(), 0);
  await inspect(page, "mirror");

  const cutover = array([string("kubemq.mirror"), int(1, 0), string("false")]);
  await call(44, 0, array([int(1, 2), string("payments"), cutover]), int(1, 0));
  await button(page, "Send a message").waitFor();
});

test("a topic with more groups than its tab shows says so, resets any of them, and links to all", async (t) => {
  const [node] = broker.nodes;
  await node.cli("events_store", "send", "popular", "hello", "--messages", "9");
  const offsets = array([string("popular"), array([int(4, 0), int(8, 9), string("")])]);
  for (let number = 100; number <= 200; number++) {
    await call(8, 2, string(`team-${number}`), int(4, 0xffffffff), string(""), int(8, 0), offsets);
  }

  const page = await open(t, `${node.url}#/groups?search=team-200`);
  await link(page, "team-200").click();
  await see(page, "only the first 100 groups");
  assert.equal(await rows(page, "Kafka groups").count(), 101);

  await button(page, "Reset team-200").click();
  const dialog = page.getByRole("dialog");
  await dialog.getByLabel("Continue").selectOption("From a time");
  await dialog.getByLabel("Time", { exact: true }).fill("2026-02-30");
  await see(dialog, "This is not a valid time.");

  await dialog.getByLabel("Continue").selectOption("From an offset");
  await dialog.getByLabel("Offset", { exact: true }).fill("4");
  await see(dialog, "Its offset goes from 9 to 4.");
  await dialog.getByLabel("to confirm").fill("team-200");
  await inspect(page, "reset-offset");
  await button(dialog, "Reset").click();
  await see(rows(page, "Partitions").locator("[data-title=Committed]"), "4");

  await link(page, "See all groups").click();
  await see(rows(page, "Consumer groups").first(), "popular");
});

test("deleting a topic warns about its consumers", async (t) => {
  broker.nodes[0].connect("reader", "events_store", "receive", "orders", "--start-first");
  const page = await open(t, `${broker.nodes[0].url}#/channels/events_store/orders`);
  await button(page, "Delete channel").click();
  await see(page.getByRole("dialog"), "Stop Kafka consumers first");
});

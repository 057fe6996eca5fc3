// Actions hit what the user saw, a message survives the page, and figures are true, while the broker changes behind it.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, before, describe, test } from "node:test";
import { startBroker } from "./broker.js";
import { button, inspect, link, open, PHONE, rows, see } from "./browser.js";
import { times } from "./shop.js";

const PASSWORD = "the-password-of-this-test";

const dialog = (page, name) => page.getByRole("dialog", { name });
const confirm = (page, name) => page.getByLabel("to confirm").fill(name);

describe("messages", () => {
  let broker;
  let node;
  before(async () => {
    broker = await startBroker({ names: ["a"] });
    [node] = broker.nodes;
  });
  after(() => broker?.stop());

  const fill = (channel, ...bodies) => node.send(bodies.map((body) => ({ channel, body })));
  const browse = async (queue, search = {}) =>
    (await node.api("POST", `channels/queues/${queue}/browse`, search)).items;
  const bodies = async (queue) => (await browse(queue)).map(({ body }) => body);
  const post = (queue, message) => node.api("POST", `channels/queues/${queue}/messages`, message);

  /** Opens a queue with updates paused, so that the page learns of a change only from its own requests. */
  async function openPaused(t, queue) {
    const page = await open(t, `${node.url}#/channels/queues/${queue}`);
    await rows(page, "Messages").first().waitFor();
    await button(page, "Live: pause updates").click();
    return page;
  }

  test("a move leaves the messages that arrive before its target is typed", async (t) => {
    await fill("moving", "old");
    const page = await open(t, `${node.url}#/channels/queues/moving`);
    await button(page, "Move all").click();
    await button(page, "Move 1 message").waitFor();
    await fill("moving", "new");
    const secondPreview = page.waitForResponse((response) => response.request().postData()?.includes("moved"));
    await page.getByLabel("Target queue").fill("moved");
    await secondPreview;

    await button(page, "Move 1 message").click();
    await button(page, "Done").click();
    assert.deepEqual([await bodies("moved"), await bodies("moving")], [["old"], ["new"]]);
  });

  test("a deletion and a purge leave the messages that arrive before they are confirmed", async (t) => {
    await fill("drafts", ...times(10, () => "old"));
    const page = await open(t, `${node.url}#/channels/queues/drafts`);
    await button(page, "Delete all").click();
    await button(page, "Delete 10 messages").waitFor();
    await node.cli("queues", "receive", "drafts", "-m", "6");
    await fill("drafts", ...times(8, () => "new"));
    await confirm(page, "drafts");
    await button(page, "Delete 10 messages").click();
    await see(page, "4 messages deleted");
    await see(page, "missed 6 messages");
    await button(page, "Done").click();
    await see(page, "8 messages are waiting");

    await button(page, "Purge").click();
    await see(page, "8 waiting messages");
    await fill("drafts", "newest");
    await confirm(page, "drafts");
    await button(dialog(page, "Purge"), "Purge").click();
    await see(page, "Purged 8 messages");
    assert.deepEqual(await bodies("drafts"), ["newest"]);
  });

  test("no dialog reaches a queue that was created again", async (t) => {
    async function recreate(body) {
      await node.api("DELETE", "channels/queues/reused");
      await fill("reused", body, body, body);
    }
    async function expectRejection(body) {
      await see(page.getByRole("alert"), "deleted or created again");
      await inspect(page, "recreated");
      await button(page, "Cancel").click();
      await see(rows(page, "Messages"), body);
      assert.deepEqual(await bodies("reused"), [body, body, body]);
    }

    await fill("reused", "first");
    const page = await openPaused(t, "reused");
    await page.getByLabel("Select message 1").check();
    await recreate("second");
    await button(page, "Delete selected").click();
    await expectRejection("second");
    assert.ok(!(await page.getByLabel("Select message 1").isChecked()));

    for (const [opener, submit] of [
      ["Delete all", "Delete 3 messages"],
      ["Purge", "Purge"],
      ["Delete channel", "Delete"],
    ]) {
      await button(page, opener).click();
      await confirm(page, "reused");
      await button(page.getByRole("dialog"), submit).waitFor();
      await recreate(`after ${opener}`);
      await button(page.getByRole("dialog"), submit).click();
      await expectRejection(`after ${opener}`);
    }
  });

  test("a delayed message is found, copied with its limits, corrected and exported", async (t) => {
    const policy = { delaySeconds: 3600, expirationSeconds: 60, maxReceiveCount: 3, deadLetterQueue: "dead" };
    await post("reminders", { body: '{"to":"ann"}', policy });
    await fill("reminders", "one", "two");
    const page = await open(t, `${node.url}#/channels/queues/reminders`);
    await page.getByRole("searchbox").fill('"to": "ann" ');
    await button(page, "Search").click();
    await see(page, "No message matches");
    await inspect(page, "delayed-left-out");
    await button(page, "Search them").click();
    await link(page, "Details").click();
    await link(page, "Messages").click();
    await see(page, "1 found in 1 message");

    await button(page, "Open").click();
    await inspect(page, "delayed-drawer");
    await button(page, "Edit a copy").click();
    await button(page, "Send").click();
    await see(page, "2 found in 2 messages");
    const [original, copy] = await browse("reminders", { state: "delayed" });
    assert.deepEqual(copy.policy, original.policy);
    assert.ok(Date.parse(copy.dueAt) > Date.parse(original.dueAt) - 60_000);

    await button(page, "Open").first().click();
    await button(page, "Correct").click();
    await page.getByRole("textbox", { name: "Body" }).fill("corrected");
    await button(page, "Replace").click();
    await see(page, "1 found in 2 messages");
    assert.equal((await browse("reminders", { state: "delayed", text: "corrected" }))[0].dueAt, original.dueAt);

    await page.goto(`${node.url}#/channels/queues/reminders?show=newest`);
    await button(page, "Export").click();
    const [saved] = await Promise.all([
      page.waitForEvent("download"),
      button(dialog(page, "Export"), "Export").click(),
    ]);
    await see(page, "Exported 4 messages, 2 of them delayed.");
    const lines = readFileSync(await saved.path(), "utf8").split("\n");
    assert.deepEqual([JSON.parse(lines[0]).body, JSON.parse(lines[1]).body], ["one", "two"]);
  });

  test("a correction fails if its message is consumed first, and a large body can be copied", async (t) => {
    await fill("edits", "typo", "x".repeat(3 << 20));
    const page = await open(t, `${node.url}#/channels/queues/edits?message=1`);
    await button(page, "Correct").click();
    await inspect(page, "correct-waiting");
    await node.cli("queues", "receive", "edits");
    await button(page, "Replace").click();
    await see(page.getByRole("alert"), "has no message 1");
    await button(page, "Cancel").click();
    await see(page, "This message has left the channel");
    assert.equal(await dialog(page, "Message #1").locator("footer").count(), 0);
    await inspect(page, "consumed");
    await button(page, "Close").click();
    await see(page, "1 message. That is all.");

    await button(page, "#2").click();
    await button(page, "Edit a copy").click();
    await button(page, "Send").click();
    await see(page, "2 messages. That is all.");
    assert.equal((await browse("edits"))[1].size, 3 << 20);
  });

  test("a body keeps its bytes in another encoding", async (t) => {
    await node.api("PUT", "channels/queues/encoded");
    const page = await open(t, `${node.url}#/channels/queues/encoded`);
    await button(page, "Send a message").click();
    await page.getByText("More options").click();
    await page.getByLabel("Encoding").selectOption("Base64");
    await page.getByLabel("Body in Base64").fill("/w==");
    await page.getByLabel("Encoding").selectOption("Text");
    await see(page.getByRole("alert"), "cannot be edited as text");
    assert.equal(await page.getByLabel("Encoding").inputValue(), "base64");
    await page.getByLabel("Body in Base64").fill(btoa("a\r\nb"));
    await page.getByLabel("Encoding").selectOption("Text");
    await button(page, "Send").click();
    await see(page, "Sent message");
    assert.deepEqual(await bodies("encoded"), ["a\r\nb"]);
  });

  test("an import keeps numbers, and starts another file at its first line", async (t) => {
    await node.api("PUT", "rules/queues/loaded", { spec: { maxMessages: 6 } });
    await node.api("PUT", "channels/queues/loaded");
    const page = await open(t, `${node.url}#/channels/queues/loaded`);
    async function submit(name, text) {
      await page.getByLabel("File").setInputFiles({ name, mimeType: "text/plain", buffer: Buffer.from(text) });
      await button(dialog(page, "Import"), "Import").click();
    }

    await button(page, "Import").click();
    await submit("first.jsonl", '{"body": "first"}\n'.repeat(8));
    await see(page, "Lines 7 to 8: the queue is full. Stopped after 6 messages. To continue, import from line 7.");
    await node.api("DELETE", "rules/queues/loaded");
    const numbers = '{"body":"x","tags":{"v":1.10,"id":12345678901234567890}}\n';
    await submit("second.jsonl", `${numbers}{"body": "${"y".repeat(1 << 20)}"}\n${numbers.repeat(1100)}`);
    await see(page, "Imported 1,102 messages.");
    assert.deepEqual((await browse("loaded"))[6].tags, { v: "1.10", id: "12345678901234567890" });
  });

  test("the dead letters of a queue are counted and deleted apart from its other messages", async (t) => {
    await fill("mixed", "before");
    await node.deadLetter("work", "mixed", [{ body: "dead" }]);
    await fill("mixed", "after");
    const page = await open(t, `${node.url}#/dead-letters`);
    await see(rows(page, "Dead-letter queues"), "mixed");
    const cells = await rows(page, "Dead-letter queues").getByRole("cell").allInnerTexts();
    assert.deepEqual(cells.slice(0, 3), ["mixed", "1", "2"]);
    await inspect(page, "dead-letters-mixed");

    await link(page, "mixed").click();
    await see(page, "1 dead letter in this queue, beside 2 other messages");
    await button(page, "Delete all").click();
    await button(page, "Delete 1 message").waitFor();
    await node.deadLetter("work", "mixed", [{ body: "died later" }]);
    await confirm(page, "mixed");
    await inspect(page, "delete-dead-letters");
    await button(page, "Delete 1 message").click();
    await button(page, "Done").click();
    assert.deepEqual(await bodies("mixed"), ["before", "after", "died later"]);
  });

  test("deleting a message in flight is not reported as a success", async (t) => {
    await fill("held", "one");
    const page = await open(t, `${node.url}#/channels/queues/held?message=1`);
    await button(page, "Delete").click();
    await button(page, "Delete 1 message").waitFor();
    const release = await node.hold("held");
    await confirm(page, "held");
    await button(page, "Delete 1 message").click();
    await see(page, "nothing changed");
    await inspect(page, "nothing-changed");
    await button(page, "Done").click();

    await button(page, "#1").click();
    await see(page.getByRole("dialog"), "in flight");
    assert.equal(await button(page, "Correct").count(), 0);
    await button(page, "Delete").click();
    await see(page, "A consumer holds 1 selected message");
    await confirm(page, "held");
    assert.ok(await button(page, "Delete 0 messages").isDisabled());
    await release();
  });

  test("a record is found by its binary key, and shows its time and headers", async (t) => {
    for (const key of ["AP8=", "AP4="]) {
      const tags = { "kafka.key_b64": key, "kafka.timestamp_ms": "1790000000000", "kafka.h64.bin": "/g==" };
      await node.api("POST", "channels/events_store/records/messages", { body: "value", tags });
    }
    const page = await open(t, `${node.url}#/channels/events_store/records`, { timezoneId: "UTC" });
    await page.getByLabel("Kafka key").fill("0x00ff");
    await button(page, "Search").click();
    await see(page, "1 found in 2 messages");
    await inspect(page, "key-search");

    await button(page, "#1").click();
    assert.match(
      await page.getByRole("dialog").innerText(),
      /Record time\s+2026-09-21 14:13:20.*Headers\s+bin\s+0xfe/s,
    );
    await inspect(page, "record-headers");
    await page.setViewportSize(PHONE);
    await inspect(page, "record-headers-phone");
    await button(page, "Close").click();
    await inspect(page, "key-search-phone");
  });
});

test("users are offered only the actions on messages that their rights allow", async (t) => {
  const env = { AUTHENTICATION_ENABLE: "true", AUTHENTICATION_USERS: "true", AUTHENTICATION_ADMIN_PASSWORD: PASSWORD };
  const broker = await startBroker({ names: ["a"], env });
  t.after(() => broker.stop());
  const [node] = broker.nodes;
  node.token = `admin:${PASSWORD}`;
  await node.send(
    times(600, () => ({ channel: "shop.orders", body: "one" })),
    "admin",
  );
  await node.api("POST", "jobs", { action: "delete", channel: "shop.orders", rate: 1 });

  const ALL = [
    "Send a message",
    "Import",
    "Purge",
    "Delete channel",
    "Delete all",
    "Correct",
    "Edit a copy",
    "Cancel job",
  ];
  const page = await open(t, node.url);
  for (const [rights, expected] of [
    [["read"], []],
    [
      ["read", "send"],
      ["Send a message", "Import", "Edit a copy"],
    ],
    [["read", "write"], ALL],
  ]) {
    const name = rights.join("-");
    await node.api("PUT", `users/${name}`, {
      password: PASSWORD,
      spec: { grants: [{ kind: "queues", pattern: "shop.>", rights }] },
    });
    await page.goto(`${node.url}#/channels/queues/shop.orders?message=600`);
    await page.getByLabel("Name", { exact: true }).fill(name);
    await page.getByLabel("Password", { exact: true }).fill(PASSWORD);
    await button(page, "Sign in").click();
    await see(page, "Deliveries");
    await rows(page, "Messages").first().waitFor();
    const offered = await page.locator("button").allInnerTexts();

    await page.goto(`${node.url}#/jobs`);
    await see(page, "running");
    offered.push(...(await page.locator("button").allInnerTexts()));
    assert.deepEqual(
      ALL.filter((action) => offered.includes(action)),
      expected,
      name,
    );
    await page.getByRole("button", { name: "Sign out" }).click();
  }
});

// What an operator changes through the page really changes in the cluster.
import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { freePorts, until } from "./broker.js";
import { button, inspect, link, open, rows, see } from "./browser.js";
import { order, startShop, times } from "./shop.js";

describe("actions", () => {
  let shop;
  let node;
  before(async () => {
    shop = await startShop();
    node = shop.nodes[2];
  });
  after(() => shop?.stop());

  const waiting = async (name) => (await node.queue(name)).ready;
  const confirm = (page, name) => page.getByLabel("to confirm").fill(name);

  test("find a dead letter from the overview, and redrive it", async (t) => {
    const page = await open(t, node.url);
    await see(page, "Queue orders.dead holds 13 dead letters.");
    await link(page, "Inspect orders.dead").click();
    await page.getByRole("searchbox").fill('"order":48204');
    await button(page, "Search").click();
    await see(page, "1 found in 13 messages");
    await rows(page, "Messages").click();
    await link(page.getByRole("dialog"), "payments").waitFor();
    await see(page.getByRole("dialog"), '"grinder"');
    await button(page, "Redrive").click();
    await button(page, "Redrive 1 message").click();
    await see(page, "1 message redriven");
    await inspect(page, "job-done");
    await button(page, "Done").click();
    await see(page, "No message matches");

    assert.equal(await waiting("orders.dead"), 12);
    assert.equal(await shop.nodes[0].cli("queues", "receive", "payments", "--raw"), order(4).body);
    await link(page, "Audit trail").click();
    await rows(page, "Audit records").filter({ hasText: "orders.dead" }).filter({ hasText: "redrive" }).waitFor();
  });

  test("a corrected dead letter replaces the original, and a duplicate is not reported as sent", async (t) => {
    await node.api("PUT", "rules/queues/credits", { spec: { dedupBy: "tags.request", dedupWindow: "1h" } });
    const invoice = { body: "amount\r\n5,00\r\n", tags: { request: "r1" } };
    await node.deadLetter("credits", "credits.dead", [invoice]);
    const page = await open(t, `${node.url}#/dead-letters/credits.dead?message=1`);
    await button(page, "Correct").click();
    await page.getByRole("textbox", { name: "Body" }).fill("amount\n5.00\n");
    await inspect(page, "correct");
    await button(page, "Replace").click();
    await see(page, "and removed the dead letter");
    const [corrected] = (await node.api("POST", "channels/queues/credits/browse", {})).items;
    assert.deepEqual([corrected.body, corrected.tags], ["amount\r\n5.00\r\n", invoice.tags]);
    assert.equal(await waiting("credits.dead"), 0);

    await page.goto(`${node.url}#/channels/queues/credits?message=${corrected.sequence}`);
    await button(page, "Edit a copy").click();
    await page.getByRole("dialog", { name: "Send to credits" }).getByRole("button", { name: "Send" }).click();
    await see(page, "Nothing was stored");
  });

  test("redrive the matches of one cause and one tag, from a link", async (t) => {
    await node.deadLetter("refunds", "mixed.dead", times(6, order));
    await node.deadLetter("returns", "mixed.dead", times(3, order));
    const page = await open(t, `${node.url}#/dead-letters/mixed.dead`);
    await page.getByRole("button", { name: /^6 refunds/ }).click();
    await button(page, "Condition").click();
    await page.getByLabel("Tag name").fill("region");
    await page.getByLabel("Value").fill("eu");
    await button(page, "Add").click();
    await page.reload();
    await see(page, "4 found in 9 messages");
    await inspect(page, "filtered");
    await button(page, "Redrive all matches").click();
    await button(page, "Redrive 4 messages").click();
    await button(page, "Done").click();
    assert.deepEqual([await waiting("refunds"), await waiting("returns"), await waiting("mixed.dead")], [4, 0, 5]);
  });

  test("a deletion needs the name, and leaves what arrived after its count", async (t) => {
    await node.send(times(5, (index) => ({ channel: "drafts", ...order(index) })));
    const page = await open(t, `${node.url}#/channels/queues/drafts`);
    await button(page, "Delete all").click();
    await button(page, "Delete 5 messages").waitFor();
    await confirm(page, "draft");
    assert.ok(await button(page, "Delete 5 messages").isDisabled());
    await node.send([{ channel: "drafts", body: "arrived later" }]);
    await confirm(page, "drafts");
    await button(page, "Delete 5 messages").click();
    await button(page, "Done").click();
    await see(page, "arrived later");
    assert.equal(await waiting("drafts"), 1);
  });

  test("move selected messages; cancel a slow job", async (t) => {
    await node.send(times(500, (index) => ({ channel: "imports", ...order(index) })));
    const page = await open(t, `${node.url}#/channels/queues/imports`);
    await button(page, "Show more").click();
    await page.getByLabel("Select message 2", { exact: true }).check();
    await page.getByLabel("Select message 77").check();
    await button(page, "Move selected").click();
    await page.getByLabel("Target queue").fill("imports.held");
    await button(page, "Move 2 messages").click();
    await button(page, "Done").click();
    assert.equal(
      await node.cli("queues", "receive", "imports.held", "--raw", "-m", "2"),
      order(1).body + order(76).body,
    );

    await button(page, "Move all").click();
    await page.getByLabel("Target queue").fill("imports.held");
    await page.getByText("More options").click();
    await page.getByLabel("Max messages per second").fill("1");
    await button(page, "Move 498 messages").click();
    await button(page, "Continue in the background").click();
    await link(page, "Jobs").click();
    await see(page, "running");
    await inspect(page, "jobs-running");
    await button(page, "Cancel job").click();
    await see(page, "canceled");
    assert.equal((await waiting("imports")) + (await waiting("imports.held")), 498);
  });

  test("create a queue, send to it, purge it and delete it", async (t) => {
    const page = await open(t, `${node.url}#/channels`);
    await button(page, "New channel").click();
    await page.getByRole("dialog").getByLabel("Name").fill("no spaces");
    await button(page, "Create").click();
    await page.getByRole("dialog").getByRole("alert").waitFor();
    await inspect(page, "rejected");
    await page.getByRole("dialog").getByLabel("Name").fill("scratch");
    await button(page, "Create").click();
    await see(page, "No messages");

    for (const [body, delay] of [
      ["now", ""],
      ["in an hour", "3600"],
    ]) {
      await button(page, "Send a message").click();
      await page.getByLabel("Body", { exact: true }).fill(body);
      await page.getByLabel("Tags", { exact: true }).fill("query=a=b");
      await page.getByText("More options").click();
      await page.getByLabel("Delay in seconds").fill(delay);
      await button(page, "Send").click();
      await page.getByRole("dialog").waitFor({ state: "detached" });
    }
    assert.deepEqual((await node.api("GET", "channels/queues/scratch/messages/1")).tags, { query: "a=b" });
    await page.getByLabel("Show").selectOption("Delayed messages");
    await rows(page, "Messages").filter({ hasText: "in an hour" }).click();
    await see(page.getByRole("dialog"), "Due");
    await button(page, "Close").click();

    await button(page, "Purge").click();
    await see(page, "1 waiting message");
    await confirm(page, "scratch");
    await button(page.getByRole("dialog"), "Purge").click();
    await see(page, "Purged 1 message from scratch.");
    await button(page, "Delete channel").click();
    await confirm(page, "scratch");
    await button(page, "Delete").click();
    await see(page, "Deleted scratch with 1 message.");
    await assert.rejects(node.queue("scratch"), /404/);
  });

  test("reset a consumer group, and delete its offset", async (t) => {
    const page = await open(t, `${node.url}#/channels/events_store/orders.history?tab=offsets`);
    await button(page, "Reset analytics").click();
    await page.getByLabel("Continue").selectOption("From a sequence");
    await page.getByLabel("Sequence", { exact: true }).fill("141");
    await see(page, /lag goes from \d+ to 10\./);
    await confirm(page, "analytics");
    await button(page, "Reset").click();
    await see(page, "Its lag is 10, and was");
    assert.equal((await node.api("GET", "channels/events_store/orders.history/backlog?group=analytics")).backlog, 10);
    await button(page, "Delete analytics").click();
    await confirm(page, "analytics");
    await button(page, "Delete").click();
    await button(page, "Reset analytics").waitFor({ state: "detached" });
  });

  test("create, pause, try, edit and delete a binding", async (t) => {
    const [port] = await freePorts(1);
    const spec = (channel) => ({
      source: { kind: "http", properties: { listen: `127.0.0.1:${port}`, methods: "post", path: "/hook" } },
      target: { kind: "kubemq.queue", properties: { channel } },
    });
    const page = await open(t, `${node.url}#/bindings`);
    const definition = page.getByRole("textbox", { name: "Definition" });
    await button(page, "New binding").click();
    await page.getByLabel("Name").fill("hook");
    await definition.fill(JSON.stringify({ ...spec("hooks"), target: { kind: "kubemq.quue" } }));
    await button(page, "Check without saving").click();
    await see(page.getByRole("alert"), "kubemq.quue");
    await definition.fill(JSON.stringify(spec("hooks")));
    await button(page, "Save").click();
    await until(
      "the binding to listen",
      async () => (await fetch(`http://127.0.0.1:${port}/hook`, { method: "POST", body: "hi" })).ok,
    );
    assert.equal(await waiting("hooks"), 1);

    await button(page, "Pause").click();
    await see(page, /^paused$/);
    await button(page, "Resume").click();
    await button(page, "Pause").waitFor();

    await button(page, "Edit").click();
    await definition.fill(JSON.stringify(spec("mine")));
    await node.api("PUT", "bindings/hook", { spec: spec("theirs") });
    await see(page, "channel: theirs");
    await button(page, "Save").click();
    await page.getByRole("dialog").getByRole("alert").waitFor();
    await button(page, "Cancel").click();
    await button(page, "Edit").click();
    await definition.fill(JSON.stringify(spec("mine")));
    await button(page, "Save").click();
    await page.getByRole("dialog").waitFor({ state: "detached" });
    assert.equal((await node.api("GET", "bindings/hook")).spec.target.properties.channel, "mine");

    await button(page, "Delete").click();
    await confirm(page, "hook");
    await button(page.getByRole("dialog"), "Delete").click();
    await link(page, "billing").click();
    await assert.rejects(node.api("GET", "bindings/hook"), /404/);
    await button(page, "Send a test request").click();
    await button(page, "Execute").click();
    await see(page.getByRole("dialog"), /^Response$/);
  });

  test("a transform is tried on a sample, and nothing is sent", async (t) => {
    const spec = {
      source: { kind: "kubemq.queue", properties: { channel: "carts" } },
      target: { kind: "kubemq.queue", properties: { channel: "cart-lines" } },
      transform: ".body = .body.lines[]",
    };
    await node.api("PUT", "bindings/splitter", { spec });
    const page = await open(t, `${node.url}#/bindings/splitter`);
    await see(page, /^Dropped$/);
    await button(page, "Try a transform").click();
    const dialog = page.getByRole("dialog");
    await dialog.getByLabel("Body", { exact: true }).fill('{"lines": [1, {"price": 12345678901234567890.10}]}');
    await button(dialog, "Run").click();
    await see(dialog, /^Output 2 of 2$/);
    await see(dialog, /^12345678901234567890.10$/);
    for (const [program, shown] of [
      ["empty", /would be dropped/],
      ['error("no lines")', /failed: no lines/],
      [".body | lenght", /column 9 of the program/],
    ]) {
      await dialog.getByLabel("Program").fill(program);
      await button(dialog, "Run").click();
      await see(dialog, shown);
    }
    assert.equal((await node.api("GET", "bindings/splitter")).status.requests, 0);
  });

  test("a form shows only the last outcome, and only until its fields are edited", async (t) => {
    const page = await open(t, `${node.url}#/bindings`);
    const alerts = page.getByRole("dialog").getByRole("alert");
    const definition = page.getByRole("textbox", { name: "Definition" });
    await button(page, "New binding").click();
    await page.getByLabel("Name").fill("checked");
    const valid = await definition.inputValue();
    for (const name of ["Check without saving", "Save"]) {
      await definition.fill(valid.replace("kubemq.queue", "kubemq.quue"));
      await button(page, name).click();
      await see(alerts, "kubemq.quue");
      await definition.fill(valid);
      await alerts.waitFor({ state: "detached" });
    }
    await button(page, "Check without saving").click();
    await see(page, "The definition is valid");
    await page.getByLabel("Name").fill("unchecked");
    await page.getByText("The definition is valid").waitFor({ state: "detached" });
  });

  test("a new binding does not replace one of the same name", async (t) => {
    const spec = {
      source: { kind: "kubemq.queue", properties: { channel: "in" } },
      target: { kind: "kubemq.queue", properties: { channel: "out" } },
    };
    await node.api("PUT", "bindings/taken", { spec });
    const page = await open(t, `${node.url}#/bindings`);
    await button(page, "New binding").click();
    await page.getByLabel("Name").fill("taken");
    await page.getByRole("textbox", { name: "Definition" }).fill(JSON.stringify(spec).replace('"out"', '"other"'));
    await button(page, "Save").click();
    await page.getByRole("dialog").getByRole("alert").waitFor();
    assert.equal((await node.api("GET", "bindings/taken")).spec.target.properties.channel, "out");
  });

  test("a dead letter is redriven with the keyboard alone", async (t) => {
    await node.deadLetter("typed", "typed.dead", times(2, order));
    const page = await open(t, node.url);
    const hasFocus = (locator) => locator.evaluate((element) => element === document.activeElement);
    async function activate(locator, key = "Enter") {
      await locator.waitFor();
      for (let presses = 0; !(await hasFocus(locator)); presses++) {
        assert.ok(presses < 80, `Tab does not reach ${locator}`);
        await page.keyboard.press("Tab");
      }
      assert.notEqual(await locator.evaluate((element) => getComputedStyle(element).outlineStyle), "none");
      await page.keyboard.press(key);
    }
    await activate(button(page, "Skip to content"));
    assert.ok(await hasFocus(page.getByRole("main")));
    await page.keyboard.press("/");
    await until("the search box to get the focus", () => hasFocus(page.getByRole("searchbox")));
    await page.keyboard.type("typed.d");
    await link(page, "orders").waitFor({ state: "detached" });
    await activate(link(page, "typed.dead"));
    await activate(button(page, "#1"));
    await activate(button(page, "Next message"));
    await see(page, "Message #2");
    await page.keyboard.press("Escape");
    await until("the focus to return", () => hasFocus(button(page, "#1")));
    await activate(page.getByLabel("Select message 2"), "Space");
    await activate(button(page, "Redrive selected"));
    await activate(button(page, "Redrive 1 message"));
    await activate(button(page, "Done"));
    assert.equal(await node.cli("queues", "receive", "typed", "--raw"), order(1).body);
  });
});

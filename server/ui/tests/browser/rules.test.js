// Channel rules, schedules and delayed messages: what the page shows is in force, and its changes reach the cluster.
import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { startProxy } from "../../scripts/proxy.js";
import { startBroker, until } from "./broker.js";
import { button, DESKTOP, inspect, link, open, PHONE, rows, see } from "./browser.js";

const MARKUP = `"'><img class=injected src=x onerror=alert(1)>`;
/** A pattern cannot contain whitespace, or `>` inside a segment. */
const PATTERN = `<img/class=injected/src=x/onerror=alert(2)/?a=%2F&b#${"W".repeat(120)}`;

const config = {
  channels: [{ kind: "queues", pattern: "mail.*", maxReceiveCount: 7, backoff: { first: "1h" } }],
  schedules: [{ name: "yearly", cron: "0 0 1 1 *", channel: "reports", message: { body: "from the file" } }],
};

describe("rules and schedules", () => {
  let broker;
  let node;
  before(async () => {
    broker = await startBroker({ config });
    node = broker.nodes[1];
    // Rules can be stored only once the leader has seen that all nodes support them.
    await until("rules to be supported", () => putRule("reindex", { delayKey: "tags.document" }));
    await node.api("PUT", "channels/queues/reindex");
  });
  after(() => broker?.stop());

  const rulePath = (pattern, kind = "queues") => `rules/${kind}/${encodeURIComponent(pattern)}`;
  const putRule = (pattern, spec) => node.api("PUT", rulePath(pattern), { spec });
  const dialog = (page) => page.getByRole("dialog");
  const field = (page, label) => dialog(page).getByLabel(label, { exact: true });
  const rejection = (page, text) => see(dialog(page).getByRole("alert"), text);

  async function fill(page, values) {
    for (const [label, value] of Object.entries(values)) await field(page, label).fill(value);
  }

  async function save(page) {
    await button(page, "Save").click();
    await dialog(page).waitFor({ state: "detached" });
  }

  async function confirmDeletion(page, name) {
    await page.getByLabel("to confirm").fill(name);
    await button(dialog(page), "Delete").click();
  }

  test("a rule is created, edited and deleted, and a rejection keeps what was typed", async (t) => {
    const page = await open(t, `${node.url}#/rules`);
    await button(page, "New rule").click();
    await fill(page, { Pattern: "orders.>", maxReceiveCount: "5", "backoff.first": "2s", orderBy: "customer" });
    await button(page, "Save").click();
    await rejection(page, "does not name a tag");
    const alert = await dialog(page).getByRole("alert").boundingBox();
    assert.ok(alert.y + alert.height <= DESKTOP.height, "the error is in view");
    assert.equal(await field(page, "backoff.first").inputValue(), "2s");
    await fill(page, { orderBy: "tags.customer" });
    await save(page);
    const spec = { maxReceiveCount: 5, backoff: { first: "2s" }, orderBy: "tags.customer" };
    assert.deepEqual((await node.api("GET", rulePath("orders.>"))).spec, spec);

    await button(page, "Edit").click();
    await fill(page, { "backoff.first": "", maxMessages: "100" });
    await field(page, "overflow").selectOption("drop_oldest");
    await save(page);
    assert.deepEqual((await node.api("GET", rulePath("orders.>"))).spec, {
      maxReceiveCount: 5,
      orderBy: "tags.customer",
      maxMessages: 100,
      overflow: "drop_oldest",
    });

    await see(page, '"drop_oldest"');
    await button(page, "Delete").click();
    await confirmDeletion(page, "orders.>");
    await link(page, "mail.*").waitFor();
    await assert.rejects(node.api("GET", rulePath("orders.>")), /404/);
  });

  test("a concurrent change of a rule is neither overwritten nor deleted", async (t) => {
    await putRule("shared", { maxAge: "1h" });
    const page = await open(t, `${node.url}#/rules/queues/shared`);
    await button(page, "Edit").click();
    await fill(page, { maxAge: "2h" });
    await putRule("shared", { maxAge: "3h" });
    await see(page, '"3h"');
    await button(page, "Save").click();
    await rejection(page, "changed in the meantime");
    assert.equal(await field(page, "maxAge").inputValue(), "2h");
    await button(page, "Cancel").click();

    await button(page, "Delete").click();
    await putRule("shared", { maxAge: "4h" });
    await see(page, '"4h"');
    await confirmDeletion(page, "shared");
    await rejection(page, "changed in the meantime");
    await button(page, "Cancel").click();

    await link(page.getByRole("main"), "Rules").click();
    await button(page, "New rule").click();
    await fill(page, { Pattern: "shared", maxAge: "5h" });
    await button(page, "Save").click();
    await rejection(page, "already exists");
    assert.deepEqual((await node.api("GET", rulePath("shared"))).spec, { maxAge: "4h" });
  });

  test("a filter for events is created with the keyboard alone", async (t) => {
    const filters = { "eu.*": { "tags.region": ["de", "fr"] } };
    const page = await open(t, `${node.url}#/rules?kind=events`);
    await see(page, "No rules of this kind");
    await button(page, "New rule").press("Enter");
    await dialog(page).waitFor();
    await page.keyboard.type("prices");
    for (const key of ["Tab", "Tab"]) await page.keyboard.press(key);
    await page.keyboard.type(JSON.stringify(filters));
    for (const key of ["Tab", "Tab", "Tab", "Enter"]) await page.keyboard.press(key);
    await page.getByRole("heading", { name: "prices" }).waitFor();
    assert.deepEqual((await node.api("GET", rulePath("prices", "events"))).spec, { filters });
  });

  test("a channel shows the rule behind each setting, and a rule from a file is read-only", async (t) => {
    await node.api("PUT", "channels/queues/mail.eu");
    const page = await open(t, `${node.url}#/channels/queues/mail.eu?tab=details`);
    const setting = (name) => rows(page, "Settings").filter({ hasText: name });
    await link(setting("maxReceiveCount"), "rule mail.*").waitFor();
    await see(page, "Backing off");

    await button(page, "New rule").click();
    assert.equal(await field(page, "Pattern").inputValue(), "mail.eu");
    await fill(page, { maxReceiveCount: "2" });
    await save(page);
    await button(page, "Edit").waitFor();
    await page.goBack();
    await link(setting("maxReceiveCount"), "rule mail.eu").waitFor();

    await link(setting("backoff"), "rule mail.*").click();
    await see(page, "is from a configuration file");
    assert.equal(await page.getByRole("button", { name: /Edit|Delete/ }).count(), 0);
  });

  test("a delayed message is canceled by its key", async (t) => {
    const key = "a/b c?#%";
    const message = { body: "edit", tags: { document: key }, policy: { delaySeconds: 3600 } };
    await node.api("POST", "channels/queues/reindex/messages", message);
    const page = await open(t, `${node.url}#/channels/queues/reindex`);
    await button(page, "Cancel a delayed message").click();
    for (const [wrong, error] of [
      ["unknown", "No delayed message has this key"],
      ["..", "No delayed message has this key"],
    ]) {
      await fill(page, { Key: wrong });
      await button(page, "Cancel the message").click();
      await rejection(page, error);
    }
    assert.equal((await node.queue("reindex")).delayed, 1);
    await fill(page, { Key: key });
    await button(page, "Cancel the message").click();
    await see(page, "Canceled the delayed message");
    assert.equal((await node.queue("reindex")).delayed, 0);
  });

  test("a schedule is created, paused, resumed, edited and deleted", async (t) => {
    const stored = () => node.api("GET", "schedules/nightly");
    const page = await open(t, `${node.url}#/schedules`);
    await button(page, "New schedule").click();
    await fill(page, { Name: "nightly", "Cron expression": "30 2 * *", Channel: "reports", Body: "sales" });
    await button(page, "Save").click();
    await rejection(page, "must have 5 fields");
    await fill(page, { "Cron expression": "30 2 * * *", "Time zone": "Europe/Berlin", Tags: "region=eu" });
    await button(page, "Check without saving").click();
    await see(page, "The next tick is at");
    await assert.rejects(stored(), /404/);
    await save(page);
    await page.locator(`time[datetime="${(await stored()).status.nextTick}"]`).waitFor();

    await link(page.getByRole("main"), "Schedules").click();
    await button(rows(page, "Schedules"), "Pause nightly").click();
    await button(page, "Resume nightly").waitFor();
    assert.equal((await stored()).status.state, "paused");
    await button(page, "Resume nightly").click();
    await button(page, "Pause nightly").waitFor();
    assert.equal((await stored()).status.state, "active");

    await link(page, "nightly").click();
    await button(page, "Edit").click();
    await fill(page, { "Cron expression": "0 3 * * *" });
    await save(page);
    const { cron, zone, message } = (await stored()).spec;
    assert.deepEqual(
      [cron, zone, message.body, message.tags],
      ["0 3 * * *", "Europe/Berlin", "sales", { region: "eu" }],
    );

    await see(page, "0 3 * * *");
    await button(page, "Delete").click();
    await confirmDeletion(page, "nightly");
    await link(page, "yearly").click();
    await assert.rejects(stored(), /404/);
    await see(page, "is from a configuration file");
    await button(page, "Pause yearly").waitFor();
    assert.equal(await page.getByRole("button", { name: /Edit|Delete/ }).count(), 0);
  });

  test("a viewer gets no controls that change anything", async (t) => {
    const proxy = await startProxy({ target: node.url, headers: { "x-forwarded-for": "192.0.2.7" } });
    t.after(proxy.stop);
    const page = await open(t, proxy.url);
    const views = {
      rules: "File (read-only)",
      "rules/queues/reindex": '"tags.document"',
      schedules: "0 0 1 1 *",
      "schedules/yearly": "needs the Read permission",
      "channels/queues/reindex?tab=details": "rule reindex",
    };
    for (const [route, text] of Object.entries(views)) {
      await page.goto(`${proxy.url}#/${route}`);
      await see(page.getByRole("main"), text);
      const controls = page.getByRole("main").getByRole("button", { name: /New|Edit|Delete|Pause|Resume|Cancel/ });
      assert.equal(await controls.count(), 0, route);
    }
  });

  for (const [size, viewport] of Object.entries({ desktop: DESKTOP, phone: PHONE })) {
    test(`every screen is accessible, fits the window and shows markup as text: ${size}`, async (t) => {
      await putRule(PATTERN, { delayKey: `tags.${MARKUP}` });
      await node.api("PUT", `channels/queues/${encodeURIComponent(PATTERN)}`);
      const message = { body: MARKUP, metadata: MARKUP, tags: { [MARKUP]: MARKUP } };
      await node.api("PUT", "schedules/markup", { spec: { cron: "@yearly", channel: PATTERN, message } });
      const channel = `channels/queues/${encodeURIComponent(PATTERN)}?tab=details`;
      const views = [
        ["rules", "rules", MARKUP],
        ["new-rule", "rules", "backoff.first", "New rule"],
        ["rule", rulePath(PATTERN), "onerror=alert(1)"],
        ["schedules", "schedules", "@yearly"],
        ["new-schedule", "schedules", "Cron expression", "New schedule"],
        ["schedule", "schedules/markup", MARKUP],
        ["settings", channel, MARKUP],
        ["cancel", channel, "The exact value", "Cancel a delayed message"],
      ];
      const page = await open(t, node.url, { viewport });
      for (const [name, route, text, opener] of views) {
        await page.keyboard.press("Escape");
        await page.goto(`${node.url}#/${route}`);
        if (opener) await button(page, opener).click();
        await see(page.getByRole("main"), text);
        assert.equal(await page.locator(".injected").count(), 0);
        await inspect(page, `${size}-${name}`);
      }
    });
  }
});

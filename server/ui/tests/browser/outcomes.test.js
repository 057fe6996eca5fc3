// An action hits what its user saw, and the page says what really happened, also when the broker changes meanwhile.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:http";
import { after, before, test } from "node:test";
import { promisify } from "node:util";
import { startBroker, until } from "./broker.js";
import { button, inspect, link, open, rows, see } from "./browser.js";
import { times } from "./shop.js";

const PASSWORD = "the-password-of-this-test";

let broker;
let node;
before(async () => {
  const env = { AUTHENTICATION_ENABLE: "true", AUTHENTICATION_USERS: "true", AUTHENTICATION_ADMIN_PASSWORD: PASSWORD };
  broker = await startBroker({ names: ["a"], env });
  [node] = broker.nodes;
  node.token = `admin:${PASSWORD}`;
});
after(() => broker?.stop());

const field = (scope, label) => scope.getByLabel(label, { exact: true });

async function signIn(page, name) {
  await field(page, "Name").fill(name);
  await field(page, "Password").fill(PASSWORD);
  await button(page, "Sign in").click();
  await button(page, "Sign out").waitFor();
}

async function openAs(t, name, route) {
  const page = await open(t, `${node.url}#/${route}`);
  await signIn(page, name);
  return page;
}

const putUser = (name, ...grants) => node.api("PUT", `users/${name}`, { spec: { grants }, password: PASSWORD });

test("a user with a prefix gets commands that work, and no menu that is for admins", async (t) => {
  await putUser("shop", { kind: "queues", pattern: "shop.>", rights: ["read", "send"] });
  const page = await openAs(t, "shop", "");
  await see(page, "queues send shop.orders");
  assert.equal(await page.getByRole("link", { name: /Clients|Users|Audit trail|Configuration/ }).count(), 0);
  await inspect(page, "first-message-password");
  const [, curl] = await page.locator(".command pre").allTextContents();

  await button(page, "Send one from here").click();
  await promisify(execFile)("sh", ["-c", curl], { env: { PATH: process.env.PATH, PASSWORD } });
  await see(page, "Longest waits");
  await button(page, "Send").click();
  await until("both messages", async () => (await node.queue("shop.orders")).ready === 2);
});

test("only the message that the dialog shows is skipped, and a retry that succeeds is reported", async (t) => {
  const calls = [];
  const service = createServer(({ method }, response) => (method === "POST" ? calls.push(response) : response.end()));
  await once(service.listen(0, "127.0.0.1"), "listening");
  t.after(() => service.close().closeAllConnections());
  const answer = async (status) => (await until("a call", () => calls.shift())).writeHead(status).end();

  const properties = { url: `http://127.0.0.1:${service.address().port}/shipments`, timeout_seconds: 600 };
  const source = { kind: "kubemq.queue", properties: { channel: "shipments" } };
  const spec = { source, target: { kind: "http", properties }, on_error: "block", order: "strict" };
  await node.api("PUT", "bindings/shipping", { spec });
  await node.send(
    ["ann", "bob", "cat"].map((name) => ({ channel: "shipments", messageId: name, body: `parcel for ${name}` })),
    "admin",
  );
  await answer(400);

  const page = await openAs(t, "admin", "bindings/shipping");
  const dialog = page.getByRole("dialog");
  const binding = async () => (await node.api("GET", "bindings/shipping")).status;
  await button(page, "Skip message").click();
  await see(dialog, "parcel for ann");
  await answer(200);
  await answer(400);
  await until("the retry of the next message", () => calls.length > 0);
  await button(dialog, "Skip").click();
  await see(dialog, "nothing was skipped");
  await see(dialog, "parcel for bob");
  await inspect(page, "skip-other-message");

  await button(dialog, "Skip").click();
  await until("the mark", async () => !(await binding()).blocked);
  await answer(200);
  await see(dialog, "Message bob was not skipped: the target has now accepted it.");
  await button(dialog, "Cancel").click();

  await answer(400);
  await until("the retry", () => calls.length > 0);
  await button(page, "Skip message").click();
  await see(dialog, "parcel for cat");
  await button(dialog, "Skip").click();
  await until("the mark", async () => !(await binding()).blocked);
  await answer(400);
  await see(page, "Skipped message cat.");
  await see(page.locator(".stats"), /Delivered2.*Dead letters1/);

  await button(page, "Edit").click();
  await button(dialog, "Save").click();
  await see(page, "Saved shipping.");
  await see(page.locator(".stats"), /Dead letters1/);
  await inspect(page, "binding-figures");
});

test("the outcome of a change is shown after its dialog was closed", async (t) => {
  await putUser("late");
  const page = await openAs(t, "admin", "users");
  const held = [];
  await page.route("**/api/v1/users/late", (route) =>
    route.request().method() === "PUT" ? held.push(route) : route.continue(),
  );

  for (const [meanwhile, outcome] of [
    [() => putUser("late", { kind: "queues", pattern: "late", rights: ["read"] }), "changed in the meantime"],
    [() => see(rows(page, "Users"), "late read"), "password of late"],
  ]) {
    await button(page, "Password of late").click();
    const password = await field(page, "Password").inputValue();
    await button(page, "Save").click();
    await button(page, "Cancel").click();
    await see(page.locator(".outcomes"), "may still take effect");
    const request = await until("the request", () => held.shift());
    await meanwhile();
    await request.continue();
    await see(page.locator(".outcomes"), outcome);
    assert.equal((await page.locator(".outcomes").innerText()).includes(password), outcome.includes("password"));
    await inspect(page, "outcome");
    await button(page, "Dismiss").click();
    await see(rows(page, "Users"), "late read");
  }
});

test("an edit conflict is resolved without retyping, a warning is shown, and the trail has the change", async (t) => {
  const putRule = (name, spec) => node.api("PUT", `rules/queues/${name}`, { spec });
  await putRule("work", { maxReceiveCount: 3, deadLetterQueue: "work.dead" });
  await putRule("work.dead", { maxMessages: 1 });
  const page = await openAs(t, "admin", "rules/queues/work.dead");
  await button(page, "Edit").click();
  await field(page, "maxReceiveCount").fill("7");
  await putRule("work.dead", { maxMessages: 2 });
  await button(page, "Save").click();
  await see(page, "maxMessages: 2");
  await inspect(page, "conflict");

  await button(page, "Replace it with my entries").click();
  await see(page, "Saved the rule work.dead, with 1 warning.");
  await see(page.locator(".notice"), "maxReceiveCount");
  await inspect(page, "rule-warning");
  await link(page, "Audit trail").click();
  await see(page, "maxMessages: 2 → 1 · maxReceiveCount: not set → 7");
  await inspect(page, "audit-changes");
});

test("an error names its field, also a folded one", async (t) => {
  const page = await openAs(t, "admin", "users");
  await button(page, "New user").click();
  await field(page, "Name").fill("..");
  await button(page, "Add a grant").click();
  await field(page, "Pattern").fill("a b");
  await button(page, "Save").click();
  await see(page, "A name cannot be");
  await field(page, "Name").fill("ann");
  await button(page, "Save").click();
  await see(page.getByRole("alert"), "Grant 1:");

  await page.goto(`${node.url}#/channels/queues/shop.orders`);
  await button(page, "Send a message").click();
  const number = page.locator("details input[type=number]").first();
  await page.getByText("More options").click();
  await number.fill("-1");
  await page.getByText("More options").click();
  await button(page, "Send").click();
  await number.and(page.locator(":focus")).waitFor();
});

test("Back returns to the page of a list, a tab keeps the search, and a pause ends with the session", async (t) => {
  await node.send(
    times(60, (index) => ({ channel: `many.${100 + index}`, body: "a" })),
    "admin",
  );
  const page = await openAs(t, "admin", "channels?search=many&sort=name");
  await button(page, "Next page").click();
  await link(page, "many.155").click();
  await see(page, "Purge");
  await page.goBack();
  await see(page, "51–60 of 60");

  await page.goto(`${node.url}#/channels/queues/many.100?text=needle`);
  await link(page, "Details").click();
  await link(page, "Messages").click();
  assert.equal(await page.getByRole("searchbox").first().inputValue(), "needle");

  await button(page, "Live: pause updates").click();
  await button(page, "Sign out").click();
  await signIn(page, "admin");
  await button(page, "Live: pause updates").waitFor();
});

test("a search of the trail follows empty pages, and a denial ends when the right returns", async (t) => {
  const page = await openAs(t, "admin", "");
  const { next } = await node.api("GET", "audit?limit=1");
  const empty = { items: [], next, stale: false, missing: [] };
  await page.route(/audit\?(?!.*cursor)/, (route) => route.fulfill({ json: empty }));
  await page.goto(`${node.url}#/audit?search=users/shop`);
  await see(rows(page, "Audit records"), "user.create");

  await putUser("guest");
  const guest = await openAs(t, "guest", "channels/queues/shop.orders");
  await see(guest, "You have no right on this channel");
  await putUser("guest", { kind: "queues", pattern: "shop.>", rights: ["read"] });
  await see(guest, "Waiting");
});

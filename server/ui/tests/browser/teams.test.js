// Users, their rights, and quotas.
import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { startBroker, until } from "./broker.js";
import { button, DESKTOP, inspect, link, open, PHONE, rows, see } from "./browser.js";

const PASSWORD = "the-password-of-this-test";

const field = (scope, label) => scope.getByLabel(label, { exact: true });

async function signIn(page, name, password = PASSWORD) {
  await field(page, "Name").fill(name);
  await field(page, "Password").fill(password);
  await button(page, "Sign in").click();
}

async function submit(page, label) {
  await button(page.getByRole("dialog"), label).click();
  await page.getByRole("dialog").waitFor({ state: "detached" });
}

async function remove(page, name) {
  await button(page, `Delete ${name}`).click();
  await page.getByLabel("to confirm").fill(name);
  await submit(page, "Delete");
}

async function inspectBothSizes(page, name) {
  await page.setViewportSize(PHONE);
  await inspect(page, `phone-${name}`);
  await page.setViewportSize(DESKTOP);
  await inspect(page, name);
}

describe("teams", () => {
  let broker;
  let node;
  before(async () => {
    const env = {
      AUTHENTICATION_ENABLE: "true",
      AUTHENTICATION_USERS: "true",
      AUTHENTICATION_ADMIN_PASSWORD: PASSWORD,
    };
    broker = await startBroker({ names: ["a"], env, config: { api: { admins: ["group:operators"] } } });
    [node] = broker.nodes;
    node.token = `admin:${PASSWORD}`;
    await node.send([{ channel: "shop.orders", body: "one" }], "admin");
  });
  after(() => broker?.stop());

  test("a new user may send but not purge, and is signed out when deleted", async (t) => {
    const page = await open(t, `${node.url}#/users`);
    await signIn(page, "admin", "not-the-right-password");
    await see(page, "did not accept this name and password");
    await inspect(page, "password-sign-in");
    await signIn(page, "admin");

    await button(page, "New user").click();
    await field(page, "Name").fill("checkout");
    await field(page, "Groups").fill("shop, eu");
    const password = await field(page, "Password").inputValue();
    for (const pattern of ["billing.>", "shop.>"]) {
      await button(page, "Add a grant").click();
      await field(page, "Pattern").last().fill(pattern);
    }
    await inspectBothSizes(page, "new-user");
    await submit(page, "Save");
    await see(rows(page, "Users"), "billing.>");
    await inspectBothSizes(page, "users");

    await button(page, "Edit checkout").click();
    await button(page, "Remove grant 1").click();
    await field(page, "Rights").selectOption("Send");
    await submit(page, "Save");
    const grants = [{ kind: "queues", pattern: "shop.>", rights: ["send"] }];
    assert.deepEqual((await node.api("GET", "users/checkout")).spec, { groups: ["shop", "eu"], grants });

    const own = await open(t, `${node.url}#/channels/queues/shop.orders`);
    await signIn(own, "checkout", password);
    await button(own, "Send a message").click();
    await field(own, "Body").fill("two");
    await button(own.getByRole("dialog"), "Send").click();
    await until("the message", async () => (await node.queue("shop.orders")).ready === 2);
    assert.equal(await own.getByText("Purge", { exact: true }).count(), 0);

    await remove(page, "checkout");
    await see(own, "Your password is no longer accepted");
  });

  test("a group gets grants, and a password is rotated and retired", async (t) => {
    await node.api("PUT", "users/replica", { spec: { groups: ["store"] }, password: PASSWORD });
    const page = await open(t, `${node.url}#/users?search=store`);
    await signIn(page, "admin");

    await button(page, "New group").click();
    await field(page, "Name").fill("store");
    await button(page, "Add a grant").click();
    await field(page, "Pattern").fill("store.>");
    await submit(page, "Save");
    await see(rows(page, "Grants of groups"), "store.>");

    await button(page, "Password of replica").click();
    await field(page, "The old one").selectOption("keep");
    await inspectBothSizes(page, "rotate-password");
    await submit(page, "Save");
    await see(rows(page, "Users"), "two passwords");
    await inspectBothSizes(page, "user-groups");

    await button(page, "Retire the previous password of replica").click();
    await see(page, "No connected client uses it.");
    await submit(page, "Retire");
    assert.equal((await node.api("GET", "users/replica")).hasPreviousPassword, false);
  });

  test("an admin stays signed in after changing their own password", async (t) => {
    await node.api("PUT", "users/operator", { spec: { groups: ["operators"] }, password: PASSWORD });
    const page = await open(t, `${node.url}#/users`);
    await signIn(page, "operator");

    await button(page, "Password of operator").click();
    await submit(page, "Save");
    await see(page, "Changed the password of operator.");
    await page.reload();
    await see(rows(page, "Users"), "operators");

    await button(page, "Sign out").click();
    await signIn(page, "operator");
    await see(page, "did not accept");
  });

  test("a quota is created, found from the overview, changed and deleted", async (t) => {
    const page = await open(t, `${node.url}#/quotas`);
    await signIn(page, "admin");

    await button(page, "New quota").click();
    const form = {
      Name: "shop",
      channels: "shop.>, cart.*",
      maxBytes: "lots",
      maxChannels: "1",
      clients: "group:shop",
      maxSendRate: "1000",
    };
    for (const [label, text] of Object.entries(form)) await field(page, label).fill(text);
    await button(page, "Save").click();
    await see(page.getByRole("alert"), "lots");
    await inspectBothSizes(page, "new-quota");
    await field(page, "maxBytes").fill("4GiB");
    await submit(page, "Save");

    await page.goto(`${node.url}#/`);
    await link(page, "Open quota shop").click();
    await see(rows(page, "Quotas"), "1 of 1 100%");
    await see(rows(page, "Quotas"), "1,000 messages/s");
    await inspectBothSizes(page, "quotas");

    await button(page, "Edit shop").click();
    await field(page, "maxChannels").fill("");
    await submit(page, "Save");
    const { limits } = await node.api("GET", "quotas/shop");
    assert.deepEqual([limits.maxBytes, limits.maxChannels], [4 * 2 ** 30, null]);

    await page.getByText("1 of 1").waitFor({ state: "detached" });
    await remove(page, "shop");
    await see(page, "No quotas");
  });
});

test("disconnecting a client returns its messages", async (t) => {
  const { nodes, stop } = await startBroker({ names: ["a"] });
  t.after(stop);
  const [node] = nodes;
  await node.send([{ channel: "orders", body: "one" }]);
  await node.hold("orders");

  const page = await open(t, `${node.url}#/clients`);
  await button(page, "Disconnect worker").click();
  await inspect(page, "disconnect");
  await submit(page, "Disconnect");

  await see(page, "Closed 1 connection of worker.");
  await until("the message to return", async () => (await node.queue("orders")).ready === 1);
});

test("the overview, the quota and the clients name who is throttled", async (t) => {
  const { nodes, stop } = await startBroker({ names: ["a"] });
  t.after(stop);
  const [node] = nodes;
  await node.cli("quotas", "set", "shop", "clients=checkout", "maxSendRate=1");
  await node.send(Array.from({ length: 500 }, () => ({ channel: "imports", body: "row" })));
  // This send waits until the broker stops.
  node.send([{ channel: "orders", body: "one" }]).catch(() => {});

  const page = await open(t, `${node.url}#/`);
  await see(page, "The maxSendRate of the quota shop throttles checkout.");
  await link(page, "Open quota shop").click();
  await see(rows(page, "Quotas"), "Delayed checkout on");
  await inspectBothSizes(page, "throttled-quota");

  await page.goto(`${node.url}#/clients`);
  await see(rows(page, "Clients"), "Delayed by the quota shop (maxSendRate)");
  await inspectBothSizes(page, "throttled-clients");
});

// Removing everything under a prefix.
import assert from "node:assert/strict";
import { test } from "node:test";
import { startBroker } from "./broker.js";
import { button, DESKTOP, inspect, open, PHONE, rows, see } from "./browser.js";

test("removing a team deletes only what its preview showed", async (t) => {
  const broker = await startBroker({ names: ["a"] });
  t.after(() => broker.stop());
  const [node] = broker.nodes;
  await node.send(["shop.orders", "shopping.carts"].map((channel) => ({ channel, body: "one" })));
  const grants = ["shop.>", "shopping.>"].map((pattern) => ({ kind: "queues", pattern, rights: ["read"] }));
  await node.api("PUT", "users/orders", { spec: { grants }, password: "the-password-of-this-test" });

  const page = await open(t, `${node.url}#/channels`);
  const dialog = page.getByRole("dialog");
  async function confirm() {
    await page.getByLabel("to confirm").fill("shop.");
    await button(dialog, "Remove").click();
  }

  await button(page, "Remove a team").click();
  await dialog.getByLabel("Prefix").fill("shop");
  await button(dialog, "Preview").click();
  await see(dialog, "1 channel with 1 message, and 1 definition");
  await see(rows(page, "Definitions of the team"), "queues shop.>");
  await page.setViewportSize(PHONE);
  await inspect(page, "phone-remove-team");
  await page.setViewportSize(DESKTOP);
  await inspect(page, "remove-team");

  await node.send([{ channel: "shop.unseen", body: "two" }]);
  await confirm();
  await see(dialog, "changed since the preview");

  await button(dialog, "New preview").click();
  await button(dialog, "Preview").click();
  await see(rows(page, "Channels of the team"), "shop.unseen");
  await confirm();
  await see(page, "Removed 2 channels with 2 messages");

  const { items } = await node.api("GET", "channels");
  assert.deepEqual(
    items.map(({ name }) => name),
    ["shopping.carts"],
  );
});

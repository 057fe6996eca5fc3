// Every screen and dialog passes axe and fits the window, in both themes, on a phone and with large text.
import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { startBroker } from "./broker.js";
import { button, DESKTOP, inspect, link, open, PHONE, see } from "./browser.js";
import { startShop } from "./shop.js";

describe("screens", () => {
  let shop;
  before(async () => {
    shop = await startShop();
    await shop.nodes[0].api("POST", "jobs", {
      action: "move",
      channel: "emails.receipts",
      to: "emails.archive",
      limit: 200,
    });
  });
  after(() => shop?.stop());

  /** Each has a name, a route, a text that shows that its data has arrived, and optionally a button to click first. */
  const VIEWS = [
    ["overview", "", "Longest waits"],
    ["channels", "channels", "emails.receipts"],
    ["queue", "channels/queues/emails.receipts", "There are more."],
    ["send", "channels/queues/emails.receipts", "One name=value per line.", "Send a message"],
    ["purge", "channels/queues/emails.receipts", "waiting messages", "Purge"],
    ["consumers", "channels/queues/orders?tab=clients", "fulfillment-2"],
    ["details", "channels/queues/orders?tab=details", "maxReceiveCount"],
    ["offsets", "channels/events_store/orders.history?tab=offsets", "analytics"],
    ["partitions", "channels/events_store/orders.history?tab=partitions", "No Kafka groups"],
    ["reset", "channels/events_store/orders.history?tab=offsets", "events again", "Reset analytics"],
    ["groups", "groups", "orders.history"],
    ["events", "channels/events/prices", "storefront"],
    ["dead-letters", "dead-letters", "orders.dead"],
    ["dead-letter-queue", "dead-letters/orders.dead", "Most common causes"],
    ["redrive", "dead-letters/orders.dead", "Redrive 13 messages", "Redrive all"],
    ["message", "dead-letters/orders.dead?message=11", "x-binding"],
    ["jobs", "jobs", "200 messages moved"],
    ["bindings", "bindings", "warehouse"],
    ["binding", "bindings/warehouse", "is from a file"],
    ["new-binding", "bindings", "Check without saving", "New binding"],
    ["cluster", "cluster", "The cluster can lose 1 node"],
    ["clients", "clients", "fulfillment-1"],
    ["audit", "audit", "queues/emails.receipts"],
    ["config", "config?show=changed", "cluster.peers"],
    ["unknown-channel", "channels/queues/unknown", "Not found"],
  ];

  const LOOKS = {
    light: { colorScheme: "light", viewport: DESKTOP },
    dark: { colorScheme: "dark", viewport: DESKTOP },
    phone: { colorScheme: "light", viewport: PHONE, hasTouch: true },
    "large-text": { colorScheme: "light", viewport: { width: 1920, height: 1080 }, fontSize: 32 },
  };

  for (const [look, options] of Object.entries(LOOKS)) {
    test(`every screen: ${look}`, async (t) => {
      const { url } = shop.nodes[1];
      const page = await open(t, url, options);
      for (const [name, route, text, opener] of VIEWS) {
        await t.test(name, async () => {
          await page.keyboard.press("Escape");
          await page.goto(`${url}#/${route}`);
          if (opener) await button(page, opener).click();
          await see(page.getByRole("main"), text);
          await inspect(page, `${look}-${name}`);
        });
      }
    });
  }

  test("the rates and the chart follow the traffic, until updates are paused", async (t) => {
    const page = await open(t, `${shop.nodes[2].url}#/channels/queues/orders`);
    await page.getByRole("img", { name: /Sent: at most [1-9].*Delivered: at most [1-9]/ }).waitFor();
    await page.clock.install();
    await button(page, "Live: pause updates").click();
    await button(page, "Paused: resume updates").waitFor();
    await page.clock.runFor(1000);
    const requests = [];
    page.on("request", (request) => requests.push(request.url()));
    await page.clock.runFor(30_000);
    assert.deepEqual(requests, []);
    await Promise.all([
      page.waitForRequest(/channels\/queues\/orders$/),
      button(page, "Paused: resume updates").click(),
    ]);
  });

  test("the theme follows the system until the user chooses one", async (t) => {
    const page = await open(t, shop.nodes[0].url, { colorScheme: "dark" });
    const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
    await button(page, "Switch to the light theme").waitFor();
    const dark = await background();
    await button(page, "Switch to the light theme").click();
    await page.reload();
    await button(page, "Switch to the dark theme").waitFor();
    assert.notEqual(await background(), dark);
  });

  test("on a phone the menu opens, and closes after a choice", async (t) => {
    const page = await open(t, shop.nodes[0].url, LOOKS.phone);
    await button(page, "Menu").click();
    await inspect(page, "phone-menu");
    await link(page, "Cluster").click();
    await see(page, "The cluster can lose 1 node");
    assert.equal(await link(page, "Jobs").count(), 0);
  });

  test("an empty broker shows commands that work, and can send its first message", async (t) => {
    const broker = await startBroker({ names: ["solo"] });
    t.after(broker.stop);
    const [node] = broker.nodes;
    const page = await open(t, node.url);
    const empty = {
      "dead-letters": "No dead letters",
      jobs: "No jobs yet",
      bindings: "No bindings",
      cluster: "standalone node",
      "": "Send a first message",
    };
    for (const [route, text] of Object.entries(empty)) {
      await page.goto(`${node.url}#/${route}`);
      await see(page, text);
      await inspect(page, `empty-${route || "overview"}`);
    }
    const [send, , receive] = await page.locator(".command pre").allTextContents();
    await button(page, "Send one from here").click();
    await button(page, "Send").click();
    await link(page, "orders").waitFor();
    await node.cli(...send.split(" ").slice(1));
    assert.equal((await node.queue("orders")).ready, 2);
    assert.match(await node.cli(...receive.split(" ").slice(1)), /hello/);
  });
});

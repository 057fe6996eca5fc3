// Whatever clients put into names and messages is shown as text, at any size.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, before, describe, test } from "node:test";
import { startBroker } from "./broker.js";
import { button, DESKTOP, inspect, link, open, PHONE, rows, see } from "./browser.js";
import { times } from "./shop.js";

describe("content", () => {
  let broker;
  let node;
  before(async () => {
    broker = await startBroker({ config: { store: { maxQueues: 200_000 } } });
    node = broker.nodes[0];
  });
  after(() => broker?.stop());

  const MARKUP = `"'><img class=injected src=x onerror=alert(1)><script class=injected>alert(2)</script>`;
  /** A name cannot contain whitespace or `>`. */
  const NAME = `<img/class=injected/src=x/onerror=alert(3)/./?a=%2F&b#\u202e${"W".repeat(120)}`;

  test("markup in bodies, tags and names stays text, and long words do not widen the page", async (t) => {
    const deadLetters = `${NAME}.dead`;
    const message = {
      messageId: MARKUP,
      metadata: MARKUP,
      tags: { [MARKUP]: MARKUP, ["k".repeat(200)]: "v".repeat(500) },
    };
    await node.deadLetter(NAME, deadLetters, [
      { ...message, body: MARKUP },
      { ...message, body: JSON.stringify({ [MARKUP]: MARKUP, link: "javascript:alert(4)" }) },
    ]);
    node.connect(NAME, "events", "receive", NAME);
    for (const [size, viewport] of Object.entries({ desktop: DESKTOP, phone: PHONE })) {
      const page = await open(t, node.url, { viewport });
      async function check(name, text) {
        await see(page.getByRole("main"), text);
        assert.equal(await page.locator(".injected, [href^=javascript]").count(), 0);
        await inspect(page, `markup-${size}-${name}`);
      }
      await check("overview", `Queue ${deadLetters.replace("\u202e", "\ufffd")} holds 2 dead letters.`);
      await link(page, `Inspect ${deadLetters}`).click();
      await check("list", MARKUP);
      await button(page, "#1").click();
      await check("text", "Deliveries");
      assert.equal(await page.locator("dialog pre").textContent(), MARKUP);
      await button(page, "Next message").click();
      await check("json", "javascript:alert(4)");
      await link(page.getByRole("dialog"), NAME).click();
      await check("origin", "No message is waiting.");
      assert.equal(await page.getByRole("heading", { level: 1 }).textContent(), NAME);
      for (const route of ["channels", "clients", "audit"]) {
        await page.goto(`${node.url}#/${route}`);
        await check(route, NAME);
      }
    }
  });

  test("a binary body is shown as hex, and a large one downloads unchanged", async (t) => {
    const body = Buffer.from(times(1_000_000, (index) => 255 - (index % 251)));
    await node.send([{ channel: "photos", body }]);
    const page = await open(t, `${node.url}#/channels/queues/photos?message=1`);
    await see(page, "These are the first 128 KiB of 976.6 KiB.");
    assert.match(await page.locator("dialog pre").textContent(), /^00000000 {2}ff fe fd/);
    const [download] = await Promise.all([page.waitForEvent("download"), button(page, "Download the body").click()]);
    assert.ok(readFileSync(await download.path()).equals(body));
  });

  test("a search goes on past the limit of one call", async (t) => {
    for (let batch = 0; batch < 60; batch++) await node.send(times(1000, () => ({ channel: "haystack", body: "hay" })));
    await node.send([{ channel: "haystack", body: "needle" }]);
    const page = await open(t, `${node.url}#/channels/queues/haystack?text=needle`);
    await see(page, "1 found in 60,001 messages. That is all.");
  });

  test("100,000 channels are listed a page at a time, and can be searched", async (t) => {
    const name = (index) => `tenant.${String(index).padStart(6, "0")}`;
    for (let start = 0; start < 100_000; start += 1000) {
      await node.send(times(1000, (index) => ({ channel: name(start + index), body: "x" })));
    }
    const page = await open(t, node.url);
    await page.getByRole("link", { name: /^All channels \(100,0\d\d\)$/ }).click();
    await page.getByRole("searchbox").fill("tenant.");
    await page.getByLabel("Order").selectOption("By name");
    await see(page, "1–50 of 100,000");
    await button(page, "Next page").click();
    await link(page, name(99)).waitFor();
    assert.equal(await rows(page, "Channels").count(), 50);
    await inspect(page, "many-channels");
    await page.getByRole("searchbox").fill(name(99_999));
    await link(page, name(99_999)).click();
    await see(page, "1 message is waiting, and no consumer is connected.");
  });
});

// Offloaded events and scheduled backups.
import { randomBytes } from "node:crypto";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { startBroker } from "./broker.js";
import { button, inspect, open, see } from "./browser.js";

test("a rule offloads a channel, and the overview shows the bucket's state", async (t) => {
  const bucket = mkdtempSync(join(tmpdir(), "kubemq-bucket-"));
  const config = { bucket: { url: `file://${bucket}` }, backup: { interval: "3s" } };
  const { nodes, stop } = await startBroker({ names: ["a"], config });
  t.after(() => stop().then(() => rmSync(bucket, { recursive: true })));
  const [node] = nodes;
  for (let sent = 0; sent < 12; sent++) {
    await node.api("POST", "channels/events_store/history/messages", { body: randomBytes(128 << 10).toString("hex") });
  }

  const page = await open(t, `${node.url}#/rules?kind=events_store`);
  await button(page, "New rule").click();
  await page.getByLabel("Pattern").fill("history");
  await page.getByLabel("offloadAfter").fill("1s");
  await button(page, "Save").click();
  await see(page, "Saved the rule");

  await page.goto(`${node.url}#/channels/events_store/history?tab=details`);
  await see(page.locator(".stats"), /Offloaded[\d.]+ MiB/);
  await page.goto(`${node.url}#/channels`);
  await see(page.getByRole("table"), "Offloaded");
  await inspect(page, "offloaded-channels");
  await page.goto(`${node.url}#/`);
  await see(page.locator(".stats"), /Offloaded[\d.]+ MiB/);
  await see(page, /Last backup: \d+ s ago/);
  await button(page, "Back up now").click();
  await see(page, /Saved backup \d{8}-/);

  rmSync(join(bucket, "owner.json"));
  await see(page, "Scheduled backups are failing");
  await inspect(page, "bucket-overview");
});

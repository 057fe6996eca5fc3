// Retakes the manual's picture of the overview, from three nodes that have had some minutes of traffic.
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { open, see } from "../tests/browser/browser.js";
import { startShop } from "../tests/browser/shop.js";
import { root } from "./bundle.js";

const TRAFFIC_MS = 240_000;

const shop = await startShop();
await sleep(TRAFFIC_MS);
const cleanups = [shop.stop];
const owner = { name: "screenshot", after: (cleanup) => cleanups.unshift(cleanup) };
const page = await open(owner, shop.nodes[0].url, { deviceScaleFactor: 1.5, viewport: { width: 1280, height: 840 } });
await see(page, "Longest waits");
// The table's rates appear with its second response.
await page.waitForResponse(/channels\?/);
await sleep(1000);
await page.screenshot({ path: join(root, "../../deploy/manual/dashboard.png") });
for (const cleanup of cleanups) await cleanup();

// Headless Chromium, and the checks that apply to every page.
import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { basename, delimiter, join } from "node:path";
import axe from "axe-core";
import { chromium } from "playwright-core";
import { root } from "../../scripts/bundle.js";
import { WAIT_TIMEOUT_MS } from "./broker.js";

export const DESKTOP = { width: 1360, height: 900 };
export const PHONE = { width: 375, height: 740 };

function launch(fontSize) {
  const installed = process.env.PATH.split(delimiter)
    .map((directory) => join(directory, "chromium"))
    .find(existsSync);
  const executablePath = process.env.CHROMIUM ?? installed;
  assert.ok(executablePath, "Chromium is missing: install it, or set CHROMIUM to its path");
  // Chromium's own services must not look up any host.
  const args = ["--disable-gpu", "--disable-quic", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"];
  if (fontSize) args.push(`--blink-settings=defaultFontSize=${fontSize}`);
  return chromium.launch({ executablePath, args });
}

/** Replaces a file that is embedded in the server with the one in dist, which saves rebuilding the server. */
const serveDist = (route) => route.fulfill({ path: join(root, "dist", basename(route.request().url())) });

/** Opens `url` in a new browser. The test fails on a script error, a violation of the CSP or an `alert`. */
export async function open(t, url, { fontSize, ...options } = {}) {
  const browser = await launch(fontSize);
  const context = await browser.newContext({ viewport: DESKTOP, ...options });
  context.setDefaultTimeout(Number(process.env.BROWSER_TIMEOUT_MS ?? WAIT_TIMEOUT_MS));
  if (process.env.SERVE_DIST) await context.route("**/app.{js,css}", serveDist);
  const page = await context.newPage();
  const faults = [];
  page.on("pageerror", (error) => faults.push(error.stack));
  page.on("dialog", (dialog) => {
    faults.push(`the page opened a dialog: ${dialog.message()}`);
    dialog.dismiss();
  });
  page.on("console", (message) => {
    // The browser logs every failed request, and many tests cause them on purpose.
    if (message.type() === "error" && !message.text().startsWith("Failed to load resource"))
      faults.push(message.text());
  });
  t.after(async () => {
    await screenshot(page, `end-${t.name.replace(/\W+/g, "-")}`);
    await browser.close();
    assert.deepEqual(faults, []);
  });
  await page.goto(url);
  return page;
}

/** Saves a picture if SCREENSHOTS names a directory. */
export async function screenshot(page, name) {
  if (!process.env.SCREENSHOTS) return;
  const fullPage = (await page.locator("dialog").count()) === 0;
  await page.screenshot({ path: join(process.env.SCREENSHOTS, `${name}.png`), fullPage, caret: "initial" });
}

/** Waits until `text` is visible in a page or in a part of it. */
export const see = (scope, text) => scope.getByText(text).filter({ visible: true }).first().waitFor();

export const button = (scope, name) => scope.getByRole("button", { name, exact: true });
export const link = (scope, name) => scope.getByRole("link", { name, exact: true });
export const rows = (page, table) => page.getByRole("table", { name: table }).locator("tbody tr");

/** Checks that the page is accessible and fits the window, and saves a picture of it. */
export async function inspect(page, name) {
  await page.locator(".loading").first().waitFor({ state: "detached" });
  await screenshot(page, name);
  // The CSP does not apply to what the debugging protocol evaluates.
  if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(axe.source);
  const { violations } = await page.evaluate(() => window.axe.run({ preload: false, resultTypes: ["violations"] }));
  const found = violations.map(({ id, nodes }) => `${id}: ${nodes[0].html.slice(0, 200)}: ${nodes[0].failureSummary}`);
  assert.deepEqual(found, [], name);
  const overflows = await page.evaluate(() =>
    [document.documentElement, ...document.querySelectorAll(".card, .dialog-body")]
      .filter((element) => element.scrollWidth > element.clientWidth + 1)
      .map((element) => `${element.tagName} ${element.className}`),
  );
  assert.deepEqual(overflows, [], `${name} is wider than the window`);
}

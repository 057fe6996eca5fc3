// Staying signed in with the provider's refresh token.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { after, before, test } from "node:test";
import { OAuth2Server } from "oauth2-mock-server";
import { startBroker } from "./broker.js";
import { button, open, see } from "./browser.js";

const MINUTE_MS = 60_000;
/** The provider's tokens last an hour. */
const RENEWAL_DUE_MS = 50 * MINUTE_MS;
const EXPIRED_MS = 70 * MINUTE_MS;

const provider = new OAuth2Server();
/** How far the clocks of the page and the provider are ahead. */
let clockOffset = 0;
let broker;

before(async () => {
  await provider.issuer.keys.generate("RS256");
  await provider.start(0, "127.0.0.1");
  provider.issuer.url = `http://127.0.0.1:${provider.address().port}`;
  provider.service.on("beforeTokenSigning", ({ payload }) => {
    Object.assign(payload, { sub: "ada", jti: randomUUID(), exp: payload.exp + clockOffset / 1000 });
  });

  const oidc = { issuer: provider.issuer.url, clientId: "dashboard" };
  broker = await startBroker({ names: ["solo"], config: { api: { admins: ["ada"], oidc } } });
  await broker.nodes[0].send([{ channel: "orders", body: "espresso" }]);
});

after(async () => {
  await broker?.stop();
  await provider.stop();
});

const tokenResponse = (page) => page.waitForResponse(`${provider.issuer.url}/token`);

const requestWith = (page, token) =>
  page.waitForResponse((response) => response.ok() && response.request().headers().authorization === `Bearer ${token}`);

async function signIn(t) {
  clockOffset = 0;
  const page = await open(t, `${broker.nodes[0].url}#/channels/queues/orders`);
  await button(page, "Sign in").click();
  await button(page, "Sign in with single sign-on").click();
  await button(page, "Sign out").waitFor();
  return page;
}

/** Moves the clocks ahead, and returns the provider's response to the renewal that follows. */
async function renewAfter(page, milliseconds) {
  const response = tokenResponse(page);
  clockOffset += milliseconds;
  await page.clock.setSystemTime(Date.now() + clockOffset);
  return response;
}

function failNextRenewal(statusCode, error) {
  provider.service.once("beforeResponse", (response) => Object.assign(response, { statusCode, body: { error } }));
}

test("the token is renewed before it expires, and an open form keeps its text", async (t) => {
  const page = await signIn(t);
  await button(page, "Send a message").click();
  await page.getByLabel("Body", { exact: true }).fill("half written");

  const tokens = await (await renewAfter(page, RENEWAL_DUE_MS)).json();
  await requestWith(page, tokens.id_token);

  await button(page, "Send").click();
  await see(page.getByRole("table"), "half written");
});

test("after a reload and a long sleep, the newest refresh token is used, and only once", async (t) => {
  const page = await signIn(t);
  const first = await (await renewAfter(page, EXPIRED_MS)).json();
  await requestWith(page, first.id_token);
  await page.reload();
  await see(page, "espresso");

  const used = [];
  page.on("request", (request) => {
    if (request.url().endsWith("/token")) used.push(request.postDataJSON().refresh_token);
  });
  const second = await (await renewAfter(page, 2 * EXPIRED_MS)).json();
  await requestWith(page, second.id_token);
  assert.deepEqual(used, [first.refresh_token]);

  await button(page, "Sign out").click();
  assert.equal(await page.evaluate(() => sessionStorage.length), 0);
});

test("a renewal is repeated after an outage of the provider", async (t) => {
  const page = await signIn(t);
  failNextRenewal(503, "temporarily_unavailable");
  const success = page.waitForResponse((response) => response.url().endsWith("/token") && response.ok());
  assert.equal((await renewAfter(page, RENEWAL_DUE_MS)).status(), 503);

  const tokens = await (await success).json();
  await requestWith(page, tokens.id_token);
});

test("a revoked refresh token is discarded", async (t) => {
  const page = await signIn(t);
  const token = await page.evaluate(() => sessionStorage.getItem("kubemq.token /"));
  failNextRenewal(400, "invalid_grant");
  await renewAfter(page, EXPIRED_MS);

  await page.waitForFunction(() => !("kubemq.renewal /" in sessionStorage));
  await requestWith(page, token);
});

// Signing in, what each caller may do, and running behind a proxy.
import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { OAuth2Server } from "oauth2-mock-server";
import { startProxy } from "../../scripts/proxy.js";
import { startBroker } from "./broker.js";
import { button, inspect, link, open, see } from "./browser.js";

async function behindProxy(t, node, options) {
  const proxy = await startProxy({ target: node.url, prefix: "/tools/broker", ...options });
  t.after(proxy.stop);
  return proxy.url;
}

describe("without authentication", () => {
  let broker;
  before(async () => {
    broker = await startBroker();
    await broker.nodes[0].send([{ channel: "orders", body: "confidential" }]);
  });
  after(() => broker?.stop());

  test("it works under a proxy's path, and requests nothing outside it", async (t) => {
    const url = await behindProxy(t, broker.nodes[1]);
    const page = await open(t, "about:blank");
    const requests = [];
    page.on("request", (request) => requests.push(request.url()));
    await page.goto(`${url}#/channels/queues/orders`);
    await see(page, "confidential");
    await button(page, "Send a message").click();
    await page.getByLabel("Body", { exact: true }).fill("through the proxy");
    await button(page, "Send").click();
    await see(page.getByRole("table"), "through the proxy");
    assert.deepEqual(
      requests.filter((request) => !request.startsWith(url)),
      [],
    );
  });

  test("a remote caller may only view, and is told which setting changes that", async (t) => {
    const url = await behindProxy(t, broker.nodes[1], { headers: { "x-forwarded-for": "192.0.2.7" } });
    const page = await open(t, `${url}#/channels/queues/orders`);
    await see(page, "api.open");
    await see(page, "You may not read these messages");
    assert.equal(await page.getByRole("button", { name: /Send|Purge|Delete/ }).count(), 0);
    await inspect(page, "view-only");
    for (const [route, screen] of Object.entries({
      clients: "Clients",
      audit: "Audit trail",
      config: "Configuration",
    })) {
      assert.equal(await link(page.getByRole("banner"), screen).count(), 0);
      await page.goto(`${url}#/${route}`);
      await page.getByRole("heading", { name: screen }).waitFor();
      await see(page, "You do not have access");
    }
    await inspect(page, "denied");
  });
});

describe("with authentication", () => {
  const provider = new OAuth2Server();
  let broker;
  let node;
  before(async () => {
    await provider.issuer.keys.generate("RS256");
    await provider.start(0, "127.0.0.1");
    provider.issuer.url = `http://127.0.0.1:${provider.address().port}`;
    provider.service.on("beforeTokenSigning", ({ payload }) =>
      Object.assign(payload, { email: "ada@shop.example", roles: ["ops"] }),
    );
    const policy = [
      { ClientID: "support", Channel: "orders", Queues: true, Read: true },
      { ClientID: "triage", Channel: "payroll.dead", Queues: true, Read: true, Write: true },
    ];
    broker = await startBroker({
      config: {
        authentication: {
          enable: true,
          jwtConfig: { signatureType: "HS256", key: "a signing key that only these tests use" },
        },
        authorization: { enable: true, policyData: JSON.stringify(policy) },
        api: {
          admins: ["root", "group:ops"],
          oidc: { issuer: provider.issuer.url, clientId: "dashboard", nameClaim: "email", groupsClaim: "roles" },
        },
      },
    });
    node = broker.nodes[0];
    node.token = await tokenOf("root");
    for (const queue of ["orders", "payroll"])
      await node.api("POST", `channels/queues/${queue}/messages`, { body: `in ${queue}` });
  });
  after(async () => {
    await broker?.stop();
    await provider.stop();
  });

  const tokenOf = async (name) => (await node.cli("token", "create", name)).trim();

  async function signIn(page, token) {
    await page.getByLabel("Token").fill(token);
    await button(page, "Sign in with the token").click();
  }

  test("a token signs in for this tab, and shows only what the policy allows", async (t) => {
    const page = await open(t, `${node.url}#/channels`);
    await signIn(page, "not.a.token");
    await see(page, "did not accept this token");
    await inspect(page, "sign-in");
    await signIn(page, await tokenOf("support"));
    await link(page, "orders").waitFor();
    assert.equal(await link(page, "payroll").count(), 0);
    await link(page, "orders").click();
    await page.reload();
    await see(page, "in orders");
    assert.equal(await page.getByRole("button", { name: /Send|Purge|Delete|Move/ }).count(), 0);
    await page.goto(`${node.url}#/channels/queues/payroll`);
    await see(page, "You do not have access");

    assert.deepEqual(await page.context().storageState(), { cookies: [], origins: [] });
    await button(page, "Sign out").click();
    await page.getByLabel("Token").waitFor();
    assert.equal(await page.evaluate(() => sessionStorage.length), 0);
  });

  test("what a missing permission hides is not reported as absent", async (t) => {
    const page = await open(t, node.url);
    await signIn(page, await tokenOf("triage"));
    await see(page, "There are no channels that you may see");
    await node.api("PUT", "rules/queues/late", { spec: { onExpiry: "dead_letter", deadLetterQueue: "payroll.dead" } });
    await node.api("POST", "channels/queues/late/messages", { body: "late", policy: { expirationSeconds: 1 } });
    await link(page, "Inspect payroll.dead").click();
    await button(page, "Redrive all").click();
    await see(page.getByRole("dialog"), "an origin that you may write to");
  });

  test("single sign-on returns to the link that was opened, also under a proxy's path", async (t) => {
    const url = `${await behindProxy(t, node)}#/channels/queues/payroll`;
    const page = await open(t, url);
    await button(page, "Sign in with single sign-on").click();
    await see(page, "in payroll");
    await see(page.getByRole("banner"), "ada@shop.example");
    assert.equal(page.url(), url);
    await link(page, "Audit trail").click();
    await see(page.getByRole("table"), "ada@shop.example");
  });

  test("where anonymous callers may view, an admin can still sign in", async (t) => {
    const oidc = { issuer: provider.issuer.url, clientId: "dashboard", nameClaim: "email", groupsClaim: "roles" };
    const unprotected = await startBroker({ names: ["solo"], config: { api: { admins: ["group:ops"], oidc } } });
    t.after(unprotected.stop);
    const url = await behindProxy(t, unprotected.nodes[0], { headers: { "x-forwarded-for": "192.0.2.7" } });
    const page = await open(t, `${url}#/config`);
    await see(page, "You do not have access");
    await button(page, "Sign in").click();
    await button(page, "Continue without signing in").click();
    await button(page, "Sign in").click();
    await button(page, "Sign in with single sign-on").click();
    await see(page.getByRole("table"), "api.oidc.issuer");
    await button(page, "Sign out").click();
    await see(page, "You do not have access");
  });

  test("an expired token leads back to the sign-in form", async (t) => {
    // The broker allows a minute of clock skew, so this token is accepted for another 15 seconds.
    const token = await provider.issuer.buildToken({
      expiresIn: -45,
      scopesOrTransform: (_header, payload) => Object.assign(payload, { aud: "dashboard", email: "bob@shop.example" }),
    });
    const page = await open(t, "about:blank");
    await page.addInitScript((value) => sessionStorage.setItem("kubemq.token /", value), token);
    await page.goto(node.url);
    await see(page, "Your token has expired");
  });

  test("a rejection by the provider, or a response to another attempt, signs nobody in", async (t) => {
    const page = await open(t, await behindProxy(t, node));
    const changes = [
      [{ error: "access_denied", error_description: "Not a member" }, "Single sign-on failed: Not a member"],
      [{ state: "of another attempt" }, /Single sign-on failed: .*state/],
    ];
    for (const [parameters, message] of changes) {
      provider.service.once("beforeAuthorizeRedirect", ({ url }) => {
        for (const [name, value] of Object.entries(parameters)) url.searchParams.set(name, value);
      });
      await button(page, "Sign in with single sign-on").click();
      await see(page, message);
      assert.equal(await page.evaluate(() => sessionStorage.length), 0);
    }
  });
});

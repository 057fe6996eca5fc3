// An open page tells the truth while nodes die, and recovers without a reload.
import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { startBroker, until } from "./broker.js";
import { button, inspect, link, open, rows, see } from "./browser.js";
import { order, times } from "./shop.js";

describe("failover", () => {
  let broker;
  before(async () => {
    broker = await startBroker();
  });
  after(() => broker?.stop());

  /** Waits for a healthy cluster, and returns its leader and then its followers. */
  async function roles() {
    await Promise.all(broker.nodes.map((node) => node.start()));
    return until("a healthy cluster", async () => {
      const { leader, toleratedFailures } = await broker.nodes[0].api("GET", "cluster");
      return (
        toleratedFailures === 1 && leader && broker.nodes.toSorted((a, b) => (b.name === leader) - (a.name === leader))
      );
    });
  }

  test("a redrive that is being watched finishes with exact counts although the leader dies", async (t) => {
    const [leader, follower] = await roles();
    await follower.deadLetter("orders", "orders.dead", times(200, order));
    broker.keepSending(follower, () => [{ channel: "ticks", body: "tick" }]);
    const page = await open(t, `${follower.url}#/dead-letters/orders.dead`);
    await button(page, "Redrive all").click();
    await page.getByText("More options").click();
    await page.getByLabel("Max messages per second").fill("20");
    await button(page, "Redrive 200 messages").click();
    await see(page, /^[1-9]\d? messages redriven/);
    await leader.kill();
    await see(page, /^200 messages redriven$/);
    await button(page, "Done").click();
    assert.deepEqual([(await follower.queue("orders")).ready, (await follower.queue("orders.dead")).ready], [200, 0]);

    await page.getByRole("link", { name: /^Overview/ }).click();
    await see(page, `Node ${leader.name} is not healthy`);
    await link(page, `Open cluster ${leader.name}`).click();
    await see(page, "The cluster cannot lose another node");
    await inspect(page, "node-down");
    await leader.start();
    await see(page, "The cluster can lose 1 node");
  });

  test("a deletion that is confirmed after the leader died takes only what was counted", async (t) => {
    const [leader, follower] = await roles();
    await follower.send(times(3, () => ({ channel: "drafts", body: "old" })));
    const page = await open(t, `${follower.url}#/channels/queues/drafts`);
    await button(page, "Delete all").click();
    await button(page, "Delete 3 messages").waitFor();
    await leader.kill();
    await follower.send([{ channel: "drafts", body: "new" }]);

    await page.getByLabel("to confirm").fill("drafts");
    await button(page, "Delete 3 messages").click();
    await see(page, "3 messages deleted");
    await button(page, "Done").click();
    await button(page, "#4").click();
    await button(page, "Correct").click();
    await button(page, "Replace").click();
    await button(page, "#5").waitFor();
    assert.equal((await follower.queue("drafts")).ready, 1);
  });

  test("without a majority the data is marked as outdated, and without the node as unknown", async (t) => {
    const [leader, follower, other] = await roles();
    await follower.send([{ channel: "kept", body: "kept" }]);
    const page = await open(t, follower.url);
    await see(page, "Longest waits");
    await Promise.all([leader.kill(), other.kill()]);
    await see(page, "The cluster has no leader");
    await see(page, "may be outdated");
    await inspect(page, "no-leader");

    await follower.kill();
    await see(page, "The state of the broker is unknown");
    await see(page, /The broker is unreachable\. This is the state at \d\d:\d\d:\d\d UTC\S*\./);
    await inspect(page, "offline");
    await link(page, "Channels").click();
    await see(page, "This could not be loaded");
    await inspect(page, "failed");

    await Promise.all(broker.nodes.map((node) => node.start()));
    await link(page, "kept").waitFor();
    await button(page, "Live: pause updates").waitFor();
  });

  test("leadership is transferred, and a node is removed, from the page", async (t) => {
    const [leader, follower, other] = await roles();
    const page = await open(t, `${leader.url}#/cluster`);
    await button(page, `Make leader: ${follower.name}`).click();
    await button(page, "Transfer leadership").click();
    await rows(page, "Nodes")
      .filter({ hasText: `${follower.name} leader` })
      .waitFor();
    assert.equal((await roles())[0], follower);

    await button(page, `Remove ${other.name}`).click();
    await page.getByLabel("to confirm").fill(other.name);
    await button(page, "Remove").click();
    await see(page, "2 of 2 nodes healthy");
    assert.equal((await follower.api("GET", "cluster")).members.length, 2);
  });
});

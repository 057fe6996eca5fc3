import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { fieldsOf, RULE_KINDS, ruleForm, specOf } from "../../src/lib/rules";
import { backlogOf, diagnose } from "../../src/screens/channel/diagnose";

test("the form has a field for every setting of the broker, or saving a rule would drop that setting", () => {
  const source = readFileSync("../policy/src/rules/settings.rs", "utf8");
  const table = source.match(/pub const SETTINGS\b.*?\n\];/s)?.[0] ?? "";
  const inBroker = [...table.matchAll(/\("(\w+)",/g)].map(([, name]) => name);
  const inForm = RULE_KINDS.flatMap(fieldsOf).map(({ name }) => name.split(".")[0]);
  assert.deepEqual(new Set(inForm), new Set(inBroker));
});

test("a rule that is saved without an edit stays the same", () => {
  const queues = { maxReceiveCount: 5, backoff: { first: "1s", factor: 1.5 }, overflow: "reject", maxBytes: "1GiB" };
  assert.deepEqual(specOf("queues", ruleForm(queues)), queues);
  const events = { filters: { "eu.*": { "tags.region": ["de", "fr"], "tags.test": { exists: false } } } };
  assert.deepEqual(specOf("events", ruleForm(events)), events);
});

test("a backoff with only defaults survives an edit", () => {
  assert.deepEqual(specOf("queues", ruleForm({ backoff: {} })), { backoff: { first: "1s" } });
});

test("empty fields and those of another kind are left out", () => {
  const form = { maxAge: " 1h ", dedupBy: " ", orderBy: "tags.customer", "backoff.max": "", filters: "{" };
  assert.deepEqual(specOf("queues", form), { maxAge: "1h", orderBy: "tags.customer" });
  assert.throws(() => specOf("events_store", form), /`filters` is not valid JSON/);
});

test("text that is not exactly a number reaches the broker as it was typed", () => {
  for (const maxMessages of ["many", "0x10", "1e3", "NaN", "Infinity", "9223372036854775807"])
    assert.deepEqual(specOf("queues", { maxMessages }), { maxMessages });
});

test("a queue whose messages all back off is not reported as empty", () => {
  const { text } = diagnose({ ready: 0, inFlight: 0, backingOff: 2, consumers: 1 });
  assert.equal(text, "2 messages are backing off after a failed delivery.");
});

test("without is a list in the rule and a line in the form", () => {
  const spec = { processingTimeout: "5m", without: ["maxAge", "backoff"] };
  assert.deepEqual(ruleForm(spec), { processingTimeout: "5m", without: "maxAge, backoff" });
  assert.deepEqual(specOf("queues", ruleForm(spec)), spec);
});

test("a queue that is paused or blocked by its keys is not called empty", () => {
  const queue = { ready: 0, inFlight: 1, behindKey: 2, consumers: 1 };
  assert.match(diagnose(queue).text, /^2 messages wait for an earlier one/);
  assert.match(diagnose({ ...queue, paused: true }).text, /is paused/);
});

test("limits are saved as numbers, and rates as text", () => {
  const spec = { fairBy: "tags.tenant", maxInFlightPerKey: 3, maxDeliveryRate: "20/s", lease: "60s" };
  assert.deepEqual(specOf("queues", ruleForm(spec)), spec);
});

test("a queue that is only limited or postponed gets no warning", () => {
  const queue = { ready: 0, inFlight: 3, limited: 7, consumers: 1 };
  const idle = { sent: 5, delivered: 0 };
  assert.equal(backlogOf(queue), 10);
  assert.match(diagnose(queue, idle).text, /holds back 7 messages/);
  assert.match(diagnose({ ...queue, waitUntil: "2030-01-31T09:00:00Z" }, idle).text, /postponed this queue until 2030/);
  assert.equal(diagnose({ ...queue, ready: 1, hasRate: true }, idle).tone, "info");
});

test("a limited queue without consumers still gets a warning", () => {
  const queue = { ready: 3, inFlight: 0, limited: 7, consumers: 0, hasRate: true };
  assert.deepEqual(diagnose(queue), { tone: "warning", text: "3 messages are waiting, and no consumer is connected." });
});

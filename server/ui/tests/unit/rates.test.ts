import assert from "node:assert/strict";
import { test } from "node:test";
import { addReading, pointOf } from "../../src/lib/rates";
import { diagnose } from "../../src/screens/channel/diagnose";

function sentRate(...polls: [time: number, sent: number, missing?: string][]) {
  const readings = polls.map(([time, sent, missing = ""]) => ({ time, sent, delivered: 0, backlog: 0, missing }));
  return pointOf(readings.reduce(addReading, []))?.sent;
}

test("a rate is the average of the last ten seconds", () => {
  assert.equal(sentRate([0, 500]), undefined);
  assert.equal(sentRate([0, 0], [5, 1000], [10, 1050], [15, 1100]), 10);
  assert.equal(sentRate([0, 0], [100, 200]), 2);
});

test("a counter that restarts, or a node that returns, causes no spike", () => {
  assert.equal(sentRate([0, 900], [2, 10]), undefined);
  assert.equal(sentRate([0, 10, "b"], [2, 9000]), undefined);
  assert.equal(sentRate([0, 10, "b"], [2, 9000], [4, 9010]), 5);
});

test("the diagnosis tells too much coming from too little going", () => {
  const queue = { ready: 600, inFlight: 0, consumers: 1 };
  assert.match(diagnose({ ...queue, consumers: 0 }).text, /no consumer/);
  assert.match(diagnose({ ...queue, consumers: 0 }, { sent: 1, delivered: 20 }).text, /no consumer/);
  assert.match(diagnose(queue, { sent: 5, delivered: 0 }).text, /settled none/);
  assert.match(diagnose(queue, { sent: 30, delivered: 10 }).text, /grows by 20 per second/);
  assert.match(diagnose(queue, { sent: 30, delivered: 29 }).text, /keeping pace/);
  assert.match(diagnose(queue, { sent: 5, delivered: 10 }).text, /empty in 2 min/);
});

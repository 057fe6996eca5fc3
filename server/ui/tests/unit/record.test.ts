import assert from "node:assert/strict";
import { test } from "node:test";
import { keyOf } from "../../src/lib/record";

test("text, empty, binary, malformed and missing keys are told apart", () => {
  assert.equal(keyOf({ tags: { "kafka.key": "ann" } }), "ann");
  assert.equal(keyOf({ tags: { "kafka.key": "" } }), '""');
  assert.equal(keyOf({ tags: { "kafka.key_b64": "AP8=" } }), "0x00ff");
  assert.equal(keyOf({ tags: { "kafka.key_b64": "?" } }), undefined);
  assert.equal(keyOf({ tags: {} }), undefined);
});

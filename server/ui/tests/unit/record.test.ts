import assert from "node:assert/strict";
import { test } from "node:test";
import { withPartition } from "../../src/lib/record";

test("a copy stays in its partition, unless its key or its partition is edited", () => {
  const tags = { "kafka.key": "ann" };
  const record = { sequence: 9, partition: 2, offset: 0, tags };
  assert.deepEqual(withPartition(tags, record), { ...tags, "kafka.partition": "2" });
  assert.deepEqual(withPartition({ ...tags, "kafka.partition": "1" }, record), { ...tags, "kafka.partition": "1" });

  const placed = { ...record, tags: { ...tags, "kafka.partition": "2" } };
  assert.deepEqual(withPartition({ ...placed.tags, "kafka.key": "bob" }, placed), { "kafka.key": "bob" });
  assert.deepEqual(withPartition({}, { sequence: 1, partition: 0, offset: 0, tags: {} }), {});
});

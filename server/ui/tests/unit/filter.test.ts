import assert from "node:assert/strict";
import { test } from "node:test";
import { parseFilter, parsePosition } from "../../src/lib/filter";

test("a damaged filter is not taken for an empty one, which would widen a deletion", () => {
  assert.deepEqual(parseFilter(null), {});
  for (const damaged of ['{"origin":"ord', "[]", "null", "7"]) assert.equal(parseFilter(damaged), undefined);
});

test("a position is a sequence or a time", () => {
  assert.equal(parsePosition(" 12 "), 12);
  assert.equal(parsePosition("2026-03-01 14:30+02:00"), "2026-03-01T12:30:00.000Z");
  assert.equal(parsePosition("2026-03-01"), new Date(2026, 2, 1).toISOString());
  for (const invalid of ["", "-1", "May 1", "2026-13-01", "2026-02-30 10:00"])
    assert.equal(parsePosition(invalid), undefined);
});

import assert from "node:assert/strict";
import { test } from "node:test";
import { bytesOf, hexDump, jsonTokens } from "../../src/lib/body";

const indent = (text: string) =>
  jsonTokens(text)
    ?.map((token) => token.text)
    .join("");

test("indenting JSON keeps large numbers, escapes and repeated keys as they were sent", () => {
  const sent = String.raw`{"id":12345678901234567890,"id":1.0,"s":"a\"{,\u00e9\\","e":[ ],"o":{"n":null}}`;
  const expected = String.raw`{
  "id": 12345678901234567890,
  "id": 1.0,
  "s": "a\"{,\u00e9\\",
  "e": [],
  "o": {
    "n": null
  }
}`;
  assert.equal(indent(sent), expected);
});

test("text that is not JSON has no tokens", () => {
  assert.equal(jsonTokens('{"cut": '), undefined);
});

test("deep nesting does not blow up the output", () => {
  const nested = "[".repeat(2000) + "]".repeat(2000);
  assert.ok((indent(nested)?.length ?? Infinity) < 60 * nested.length);
});

test("a binary body is dumped byte for byte", () => {
  assert.equal(hexDump(bytesOf({ bodyBase64: "AP9B" })), `00000000  ${"00 ff 41".padEnd(48)}  |..A|`);
});

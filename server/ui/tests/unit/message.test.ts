import assert from "node:assert/strict";
import { test } from "node:test";
import { messageForm, messageOf, readableTag, withEncoding } from "../../src/lib/message";

test("a message that is saved without an edit stays the same", () => {
  const message = {
    bodyBase64: "AP8=",
    metadata: "report",
    tags: { note: "two\nlines" },
    policy: { delaySeconds: 0, expirationSeconds: 3600, maxReceiveCount: 3, deadLetterQueue: "dead" },
  };
  assert.deepEqual(messageOf(messageForm(message), message, true), { id: undefined, ...message });
});

test("another encoding shows the same bytes", () => {
  const body = "\ufeffé\r\nb";
  const base64 = withEncoding({ ...messageForm({ body }), body: body.replace("\r", "") }, "base64");
  assert.equal(messageOf(base64, {}, false).bodyBase64, Buffer.from(body).toString("base64"));

  const text = withEncoding(messageForm({ bodyBase64: base64.body }), "text");
  assert.equal(messageOf({ ...text, body: text.body.replace("\r", "") }, {}, false).body, body);
  for (const bodyBase64 of ["AP8=", "?"])
    assert.throws(() => withEncoding(messageForm({ bodyBase64 }), "text"), /UTF-8/);
});

test("a policy is sent only to a queue, and only if a field of it is set", () => {
  const form = { ...messageForm({}), body: "tick" };
  assert.equal(messageOf(form, {}, true).policy, undefined);
  assert.equal(messageOf({ ...form, delay: "5" }, {}, true).policy?.delaySeconds, 5);
  assert.equal(messageOf({ ...form, delay: "5" }, {}, false).policy, undefined);
});

test("a tag is a name and a value on one line", () => {
  const tagsOf = (tags: string) => messageOf({ ...messageForm({}), tags }, {}, true).tags;
  assert.deepEqual(tagsOf("region=eu\n\nquery=a=b"), { region: "eu", query: "a=b" });
  assert.throws(() => tagsOf("region"), /name=value/);
});

test("an edited body keeps its line endings", () => {
  const rows = [
    ["a\r\nb\r\n", "a\nB\nc\n", "a\r\nB\r\nc\r\n"],
    ["a\r\nb\nc\rd", "A\nb\nc\nD", "A\r\nb\nc\rD"],
    ["a\nb\r\nc\r\nd\r\ne\n", "a\nb\nnew\nc\nd\ne\n", "a\nb\r\nnew\r\nc\r\nd\r\ne\n"],
    ["a\r\nb\nc\rd", "a\nc\nd", "a\r\nc\rd"],
    ["a", "a\nb", "a\nb"],
  ];
  for (const [body = "", edited = "", expected] of rows) {
    assert.equal(messageOf({ ...messageForm({ body }), body: edited }, { body }, true).body, expected);
  }
});

test("editing one tag changes no other", () => {
  const others = { trace: "Error\n at line=4\n", key: "\0\0\0\r", "a=b": "c", " a": "", '"q"': '"r"', etag: '"x"' };
  const template = { tags: { ...others, version: "1" } };
  const form = messageForm(template);
  // A text area turns a carriage return into a line feed.
  const tags = form.tags.replaceAll("\r", "\n").replace("version=1", "version=2");
  assert.deepEqual(messageOf({ ...form, tags }, template, false).tags, { ...others, version: "2" });
});

test("a tag is shown with escapes unless it is text", () => {
  assert.equal(readableTag("\0\0\0\r"), '"\\u0000\\u0000\\u0000\\r"');
  assert.equal(readableTag("Error\r\n\tat é"), "Error\r\n\tat é");
});

import assert from "node:assert/strict";
import { test } from "node:test";
import { nameIn, toYaml } from "../../src/lib/yaml";

test("a value that YAML would misread is quoted", () => {
  const connections = [
    { url: "http://a:80/b", n: 5 },
    { text: "a: b #c\n", none: "null", empty: "", any: "*" },
  ];
  assert.equal(
    toYaml({ connections }),
    'connections:\n  - url: http://a:80/b\n    n: 5\n  - text: "a: b #c\\n"\n    none: "null"\n    empty: ""\n    any: "*"\n',
  );
});

test("the name of a binding is not that of its source", () => {
  assert.equal(nameIn("bindings:\n  - source:\n      name: inner\n    name: 'outer'\n"), "outer");
  assert.equal(nameIn("source:\n  name: inner\n"), undefined);
});

test("a program of several lines keeps its lines, unless a block would change it", () => {
  assert.equal(toYaml({ transform: '# why\n  .a = "b"\n' }), 'transform: |\n  # why\n    .a = "b"\n');
  assert.equal(toYaml({ all: [{ sql: "a\nb" }] }), "all:\n  - sql: |-\n      a\n      b\n");
  for (const text of [" a\nb", "a\nb\n\n", "a\r\nb", "a\nb "]) {
    assert.equal(toYaml({ text }), `text: ${JSON.stringify(text)}\n`);
  }
});

test("control characters are escaped", () => {
  assert.equal(toYaml({ text: "\u007f\u0085\u2028" }), 'text: "\\u007f\\u0085\\u2028"\n');
});

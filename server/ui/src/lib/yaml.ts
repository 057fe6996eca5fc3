// Writes a definition as YAML. The broker does the reading, and takes every value as the text that is written.

const PLAIN = /^[\w/][\w./@+=-]*(?:[: ][\w./@+=-]+)*$/;

const isNested = (value: unknown): value is object =>
  typeof value === "object" && value !== null && Object.keys(value).length > 0;

function scalar(value: unknown): string {
  if (typeof value === "string" && PLAIN.test(value) && !/^null$/i.test(value)) return value;
  // JSON leaves these as they are, but YAML rejects them or reads them as line breaks.
  const escaped = (character: string) => `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`;
  return JSON.stringify(value).replace(/[\p{Cc}\p{Zl}\p{Zp}]/gu, escaped);
}

/** Whether a text has several lines, and a literal block gives it back exactly. */
const fitsBlock = (text: string) => /^\S.*\n.*\S\n?$/s.test(text) && !/[^\P{C}\n]|[\p{Zl}\p{Zp}]/u.test(text);

function entryLines(key: string, item: unknown): string[] {
  const indented = (lines: string[]) => lines.map((line) => `  ${line}`);
  if (isNested(item)) return [`${scalar(key)}:`, ...indented(linesOf(item))];
  if (typeof item !== "string" || !fitsBlock(item)) return [`${scalar(key)}: ${scalar(item)}`];
  return [`${scalar(key)}: ${item.endsWith("\n") ? "|" : "|-"}`, ...indented(item.trimEnd().split("\n"))];
}

function linesOf(value: object): string[] {
  if (Array.isArray(value)) {
    return value.flatMap((item) =>
      (isNested(item) ? linesOf(item) : [scalar(item)]).map((line, index) => (index === 0 ? "- " : "  ") + line),
    );
  }
  return Object.entries(value).flatMap(([key, item]) => entryLines(key, item));
}

export const toYaml = (definition: object) => `${linesOf(definition).join("\n")}\n`;

/** Returns the `name` that stands beside `source`, which is that of the binding. */
export function nameIn(yaml: string): string | undefined {
  const names = [...yaml.matchAll(/^([ -]*)name: *["']?([\w.-]+)/gm)];
  const depth = /^([ -]*)sources?:/m.exec(yaml)?.[1]?.length;
  return names.find((match) => match[1]?.length === depth)?.[2];
}

// Prepares message bodies for display.
import type { Message } from "../api/types";

/** Deeper levels are not indented further, or the output would grow with the square of the input. */
const MAX_INDENT = 24;
/** Far more arguments in one call would overflow the stack. */
const MAX_ARGUMENTS = 8192;

export function bytesOf({ body, bodyBase64 }: Pick<Message, "body" | "bodyBase64">): Uint8Array<ArrayBuffer> {
  if (bodyBase64 == null) return new TextEncoder().encode(body ?? "");
  const binary = atob(bodyBase64);
  return new Uint8Array(binary.length).map((_, index) => binary.charCodeAt(index));
}

export function base64Of(data: Uint8Array): string {
  const pieces = [];
  for (let start = 0; start < data.length; start += MAX_ARGUMENTS) {
    pieces.push(String.fromCharCode(...data.subarray(start, start + MAX_ARGUMENTS)));
  }
  return btoa(pieces.join(""));
}

export interface Token {
  kind: "key" | "string" | "literal" | "plain";
  text: string;
}

/** Indents JSON without converting its values, so that large numbers, escapes and repeated keys stay as sent. */
export function jsonTokens(text: string): Token[] | undefined {
  try {
    JSON.parse(text);
  } catch {
    return undefined;
  }
  const words = text.match(/"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:]+/g) ?? [];
  let depth = 0;
  const lineBreak = () => `\n${"  ".repeat(Math.min(depth, MAX_INDENT))}`;
  return words.map((word, index): Token => {
    if (word === "{" || word === "[") {
      depth += 1;
      return { kind: "plain", text: word + lineBreak() };
    }
    if (word === "}" || word === "]") {
      depth -= 1;
      return { kind: "plain", text: lineBreak() + word };
    }
    if (word === ",") return { kind: "plain", text: word + lineBreak() };
    if (word === ":") return { kind: "plain", text: ": " };
    if (word.startsWith('"')) return { kind: words[index + 1] === ":" ? "key" : "string", text: word };
    return { kind: "literal", text: word.replace(/\s/g, "") };
  });
}

/** Formats bytes as `hexdump -C` does. */
export function hexDump(data: Uint8Array): string {
  const lines = [];
  for (let start = 0; start < data.length; start += 16) {
    const row = [...data.subarray(start, start + 16)];
    const hex = row.map((byte, index) => (index === 8 ? " " : "") + byte.toString(16).padStart(2, "0")).join(" ");
    const text = row.map((byte) => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : ".")).join("");
    lines.push(`${start.toString(16).padStart(8, "0")}  ${hex.padEnd(48)}  |${text}|`);
  }
  return lines.join("\n");
}

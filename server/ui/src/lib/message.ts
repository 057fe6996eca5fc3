// Converts between a message to send and the fields of its form.
import type { Message, NewMessage } from "../api/types";
import { base64Of, bytesOf } from "./body";
import { secondsSince } from "./clock";
import { restoreLineEndings } from "./lineEndings";

export interface MessageForm {
  body: string;
  /** The text before it was edited, whose line endings the body gets back. */
  original: string;
  /** `text` or `base64`. */
  encoding: string;
  tags: string;
  metadata: string;
  id: string;
  delay: string;
  expiration: string;
  maxReceives: string;
  deadLetterQueue: string;
}

/** The message that a form starts from. Its id is never reused. */
export type Template = Omit<NewMessage, "id">;

/** A tag whose name and value are JSON strings. */
const QUOTED_TAG = /^("(?:[^"\\]|\\.)*")=(".*")$/s;

/** Quotes a tag that would not be read back as it is, such as one with a line break. */
function tagLine([name, value]: [string, string]): string {
  const isPlain = /^[^="][^=]*$/.test(name) && name === name.trim() && !/\p{Cc}/u.test(name + value);
  return isPlain ? `${name}=${value}` : `${JSON.stringify(name)}=${JSON.stringify(value)}`;
}

const tagsText = (tags: Record<string, string> = {}) => Object.entries(tags).map(tagLine).join("\n");

/** Escapes a tag's value if it is not text. Kafka's integer keys, for example, consist of control characters. */
export const readableTag = (value: string) => (/[^\P{Cc}\t\n\r]/u.test(value) ? JSON.stringify(value) : value);

function parseTag(line: string): [string, string] {
  const [, name, value] = QUOTED_TAG.exec(line.trim()) ?? [];
  if (name && value) {
    try {
      return [JSON.parse(name), JSON.parse(value)];
    } catch {
      throw new Error(`The tag ${name} is in quotes, so its name and its value must be JSON strings.`);
    }
  }
  const equals = line.indexOf("=");
  if (equals < 1) throw new Error(`Write the tag “${line}” as name=value.`);
  return [line.slice(0, equals).trim(), line.slice(equals + 1)];
}

export function parseTags(text: string): Record<string, string> {
  const lines = text.split("\n").filter((line) => line.trim());
  return Object.fromEntries(lines.map(parseTag));
}

export function messageForm({ body, bodyBase64, tags, metadata, policy }: Template): MessageForm {
  return {
    body: bodyBase64 ?? body ?? "",
    original: body ?? "",
    encoding: bodyBase64 == null ? "text" : "base64",
    tags: tagsText(tags),
    metadata: metadata ?? "",
    id: "",
    delay: String(policy?.delaySeconds || ""),
    expiration: String(policy?.expirationSeconds || ""),
    maxReceives: String(policy?.maxReceiveCount || ""),
    deadLetterQueue: policy?.deadLetterQueue ?? "",
  };
}

const contentOf = ({ body, original, encoding }: MessageForm) =>
  encoding === "text" ? { body: restoreLineEndings(body, original) } : { bodyBase64: body };

/** Returns the form with the same bytes in another encoding. Throws if they have no such form. */
export function withEncoding(form: MessageForm, encoding: string): MessageForm {
  try {
    const data = bytesOf(contentOf(form));
    if (encoding !== "text") return { ...form, encoding, body: base64Of(data) };

    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(data);
    return { ...form, encoding, body: text, original: text };
  } catch {
    throw new Error("The body is not Base64 of text in UTF-8, so it cannot be edited as text.");
  }
}

/** Returns what sends a message again: with its limits, and with what is left of its delay. */
export function copyOf({ body, bodyBase64, metadata, tags, policy, partitionHints, dueAt }: Message): Template {
  const delaySeconds = dueAt ? Math.max(Math.ceil(-secondsSince(dueAt)), 0) : 0;
  return { body, bodyBase64, metadata, tags, partitionHints, policy: { ...policy, delaySeconds } };
}

export function messageOf(form: MessageForm, template: Template, isQueue: boolean): NewMessage {
  const policy = {
    delaySeconds: Number(form.delay),
    expirationSeconds: Number(form.expiration),
    maxReceiveCount: Number(form.maxReceives),
    deadLetterQueue: form.deadLetterQueue.trim(),
  };
  return {
    id: form.id || undefined,
    metadata: restoreLineEndings(form.metadata, template.metadata ?? ""),
    tags: form.tags === tagsText(template.tags) ? template.tags : parseTags(form.tags),
    ...contentOf(form),
    ...(template.partitionHints && { partitionHints: template.partitionHints }),
    policy: isQueue && Object.values(policy).some(Boolean) ? policy : undefined,
  };
}

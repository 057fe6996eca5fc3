// Reads a stored event as a Kafka record.
import type { Message } from "../api/types";
import { bytesOf } from "./body";
import { readableTag } from "./message";

/** Returns the key, in hexadecimal if it is binary. An empty key is quoted, to tell it from none. */
export function keyOf({ tags }: Pick<Message, "tags">): string | undefined {
  const text = tags["kafka.key"];
  if (text !== undefined) return readableTag(text) || '""';

  const bodyBase64 = tags["kafka.key_b64"];
  if (bodyBase64 === undefined) return undefined;
  try {
    return `0x${Array.from(bytesOf({ bodyBase64 }), (byte) => byte.toString(16).padStart(2, "0")).join("")}`;
  } catch {
    // A native sender can put anything into this tag.
    return undefined;
  }
}

export const isTombstone = ({ tags, size }: Message) => size === 0 && tags["kafka.tombstone"] === "true";

/** Every stored event has an offset, but it is only noise in a channel that shows no sign of Kafka. */
export function isKafkaRecord({ sequence, offset, tags }: Message): boolean {
  if (offset == null) return false;
  return offset + 1 !== sequence || Object.keys(tags).some((name) => name.startsWith("kafka."));
}

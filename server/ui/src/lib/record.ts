// Reads a stored event as a Kafka record.
import type { Message } from "../api/types";

type Tags = Message["tags"];

const PARTITION_TAG = "kafka.partition";
const KEY_TAGS = ["kafka.key", "kafka.key_b64"];

/**
 * Returns the tags of a record's copy. Producers hash keys in different ways, so a copy with the same key names the
 * partition of its original. One with another key goes where that key leads, unless the user chose a partition.
 */
export function withPartition(tags: Tags, original: Message): Tags {
  if (!isKafkaRecord(original) || tags[PARTITION_TAG] !== original.tags[PARTITION_TAG]) return tags;

  const { [PARTITION_TAG]: _, ...others } = tags;
  const hasSameKey = KEY_TAGS.every((name) => tags[name] === original.tags[name]);
  return hasSameKey ? { ...tags, [PARTITION_TAG]: String(original.partition) } : others;
}

export const isTombstone = ({ tags, size }: Message) => size === 0 && tags["kafka.tombstone"] === "true";

/** Every stored event has an offset, but it is only noise in a channel that shows no sign of Kafka. */
export function isKafkaRecord({ sequence, offset, tags }: Message): boolean {
  if (offset == null) return false;
  return offset + 1 !== sequence || Object.keys(tags).some((name) => name.startsWith("kafka."));
}

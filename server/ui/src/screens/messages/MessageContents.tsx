import type { Message } from "../../api/types";
import { Age, Facts } from "../../components/Text";
import { bytes, count, dateTime } from "../../lib/format";
import { readableTag } from "../../lib/message";
import { isKafkaRecord } from "../../lib/record";
import { channelLink } from "../../lib/router";
import { Body } from "./Body";
import { MessageStatus } from "./MessageStatus";

export function MessageContents({ message, isQueue }: { message: Message; isQueue: boolean }) {
  const { origin, reason, summary, attempts, source, record, policy } = message;
  const isRecord = isKafkaRecord(message);
  const when = (time?: string | null) =>
    time && (
      <>
        {dateTime(time)}{" "}
        <span class="muted">
          (<Age time={time} />)
        </span>
      </>
    );
  return (
    <>
      <Body message={message} />
      <Facts
        facts={[
          ["Partition", isRecord && message.partition],
          ["Offset", isRecord && message.offset],
          ["Key", record?.key && <span class="mono">{record.key}</span>],
          ["Record time", when(record?.time)],
          ["Origin", origin && <a href={channelLink({ kind: "queues", name: origin })}>{origin}</a>],
          ["Source", !origin && source && [source.kind, source.channel].filter(Boolean).join("/")],
          ["Binding", source?.binding],
          ["Reason", reason && <b>{summary || reason}</b>],
          ["In full", summary && summary !== reason ? reason : null],
          ["Attempts", attempts != null && count(attempts)],
          [
            "Status",
            message.status && (
              <span>
                <MessageStatus message={message} />
              </span>
            ),
          ],
          [
            "Held by",
            message.holder &&
              `${message.holder.clientId} (${message.holder.address ?? "a binding"}) at node ${message.holder.node}`,
          ],
          ["Id", <span class="mono">{message.id}</span>],
          [isQueue || message.sequence != null ? "Stored" : "Received", when(message.time)],
          ["Due", when(message.dueAt)],
          ["Expires", when(message.expiresAt)],
          ["Sender", message.clientId || null],
          ["Deliveries", isQueue && count(message.receiveCount)],
          ["Max deliveries", policy?.maxReceiveCount ? count(policy.maxReceiveCount) : null],
          ["Dead-letter queue", policy?.deadLetterQueue || null],
          ["Size", bytes(message.size)],
          ["Metadata", message.metadata || null],
        ]}
      />
      <Tags message={message} />
    </>
  );
}

/** A Kafka record shows its headers, and keeps the tags that store it folded away. */
function Tags({ message: { tags, record } }: { message: Message }) {
  const stored = <Facts facts={Object.entries(tags).map(([name, value]) => [name, readableTag(value)])} />;
  if (Object.keys(tags).length === 0) return null;

  return (
    <section class="stack tight">
      {(!record || record.headers.length > 0) && <h3>{record ? "Headers" : "Tags"}</h3>}
      {record ? (
        <>
          <Facts facts={record.headers.map(({ name, value }) => [name, value ?? <span class="faint">null</span>])} />
          <details>
            <summary>Stored as tags</summary>
            {stored}
          </details>
        </>
      ) : (
        stored
      )}
    </section>
  );
}

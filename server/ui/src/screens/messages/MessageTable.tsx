import type { Message } from "../../api/types";
import { type Column, Table } from "../../components/Table";
import { Age, None } from "../../components/Text";
import { bytes } from "../../lib/format";
import { isKafkaRecord, isTombstone } from "../../lib/record";
import { MessageStatus } from "./MessageStatus";

const PREVIEW_CHARACTERS = 200;

interface Props {
  messages: Message[];
  /** The selected sequences. Without it, messages cannot be selected. */
  selected?: number[];
  onSelect: (sequences: number[]) => void;
  onOpen: (message: Message) => void;
}

export function Preview({ message }: { message: Message }) {
  if (isTombstone(message)) return <span class="faint">Tombstone</span>;

  const { body, bodyBase64, metadata } = message;
  const text = body || (bodyBase64 ? "" : metadata);
  if (!text) return <span class="faint">{bodyBase64 ? "Binary data" : "Empty"}</span>;
  return <span class="preview mono">{text.slice(0, PREVIEW_CHARACTERS)}</span>;
}

function Key({ message }: { message: Message }) {
  const key = message.record?.key;
  return key ? <span class="clipped mono">{key.slice(0, PREVIEW_CHARACTERS)}</span> : <None />;
}

/** The columns of Kafka records, as far as the rows have any. */
export function recordColumns<T>(rows: T[], messageOf: (row: T) => Message): (Column<T> | false)[] {
  const hasRecords = rows.map(messageOf).some(isKafkaRecord);
  const hasKeys = rows.map(messageOf).some(({ record }) => record?.key);

  return [
    hasRecords && { title: "Partition", type: "number", cell: (row) => messageOf(row).partition ?? <None /> },
    hasRecords && { title: "Offset", type: "number", cell: (row) => messageOf(row).offset ?? <None /> },
    hasKeys && { title: "Key", cell: (row) => <Key message={messageOf(row)} /> },
  ];
}

export function MessageTable({ messages, selected, onSelect, onOpen }: Props) {
  const sequences = messages.flatMap(({ sequence }) => sequence ?? []);
  const hasOrigins = messages.some(({ origin, reason }) => origin || reason);
  const isDelayed = sequences.length === 0;
  const hasStatuses = messages.some(({ status }) => status && status !== "ready" && status !== "delayed");
  const chosen = new Set(selected);
  const toggle = (sequence: number) => onSelect(sequences.filter((one) => chosen.has(one) !== (one === sequence)));
  const isAll = chosen.size === sequences.length;
  return (
    <Table
      label="Messages"
      rows={messages}
      rowKey={({ sequence }, index) => sequence ?? index}
      columns={[
        selected !== undefined && {
          title: "Selected",
          type: "check",
          header: (
            <label>
              <span class="unseen">Select all listed messages</span>
              <input
                type="checkbox"
                checked={isAll}
                indeterminate={chosen.size > 0 && !isAll}
                onChange={() => onSelect(isAll ? [] : sequences)}
              />
            </label>
          ),
          cell: ({ sequence }) =>
            sequence != null && (
              <label>
                <span class="unseen">Select message {sequence}</span>
                <input type="checkbox" checked={chosen.has(sequence)} onChange={() => toggle(sequence)} />
              </label>
            ),
        },
        {
          title: "Message",
          cell: (message) => (
            <button type="button" class="opener" onClick={() => onOpen(message)}>
              {message.sequence == null ? "Open" : `#${message.sequence}`}
            </button>
          ),
        },
        { title: isDelayed ? "Due" : "Stored", cell: ({ dueAt, time }) => <Age time={isDelayed ? dueAt : time} /> },
        hasStatuses && { title: "Status", minor: true, cell: (message) => <MessageStatus message={message} /> },
        hasOrigins && {
          title: "Origin",
          cell: ({ origin }) => (origin ? <span class="clipped">{origin}</span> : <None />),
        },
        hasOrigins && {
          title: "Reason",
          type: "text",
          cell: ({ summary }) =>
            summary ? (
              <span class="preview reason" title={summary}>
                {summary.slice(0, PREVIEW_CHARACTERS)}
              </span>
            ) : (
              <None />
            ),
        },
        ...recordColumns(messages, (message) => message),
        { title: "Body", type: "text", cell: (message) => <Preview message={message} /> },
        { title: "Size", type: "number", minor: true, cell: ({ size }) => bytes(size) },
      ]}
    />
  );
}

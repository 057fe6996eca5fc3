// Sends the messages of an exported file to a channel, once the broker has checked all of them.
import { useId, useState } from "preact/hooks";
import { asError, send, statusOf } from "../../api/client";
import { api } from "../../api/routes";
import type { ChannelId, FilePartResult } from "../../api/types";
import { FormDialog } from "../../components/Dialog";
import { Field } from "../../components/Fields";
import { toast } from "../../components/Toast";
import { plural, sentence } from "../../lib/format";
import { useLifetime } from "../../lib/lifetime";

/** The broker chooses the size of the other parts. */
const FIRST_PART_BYTES = 256 * 1024;

/** Sends a file to the broker, which reads it, and yields what became of each part. */
async function* upload(channel: ChannelId, file: Blob, fromLine: number, dryRun: boolean) {
  let start = 0;
  let size = FIRST_PART_BYTES;
  let cursor: string | undefined;

  for (;;) {
    const bytes = await file.slice(start, start + size).arrayBuffer();
    const query = { isLast: start + size >= file.size, cursor, fromLine, dryRun };
    const result: FilePartResult = await send(api.importFilePart(channel, bytes, query));
    yield result;

    if (!result.next) return;
    start += result.next.consumed;
    size = result.next.bytes;
    cursor = result.next.cursor;
  }
}

function describeRejections({ rejected, acceptedAfter }: FilePartResult): string {
  const range = (first: number, last: number) => (first === last ? `Line ${first}` : `Lines ${first} to ${last}`);
  const sentences = rejected.map(({ first, last, error }) => `${range(first, last)}: ${error}.`);

  if (acceptedAfter > 0) {
    const accepted = plural(acceptedAfter, "later message");
    sentences.push(`The broker accepted ${accepted}, which a continued import sends again.`);
  }
  return sentences.join(" ");
}

/** How far an import has come. */
interface Total {
  stored: number;
  duplicates: number;
  /** The line with which it continues. */
  line: number;
}

function describeStop(error: Error, { stored, line }: Total): string {
  const isUnknown = [0, 500, 504].includes(statusOf(error) ?? -1);
  const doubt = isUnknown ? ` Up to 1,000 messages from line ${line} on may have been stored.` : "";
  return `${sentence(error.message)}${doubt} Stopped after ${plural(stored, "message")}. To continue, import from line ${line}.`;
}

interface Props {
  channel: ChannelId;
  onImported: () => void;
  onClose: () => void;
}

export function ImportDialog({ channel, onImported, onClose }: Props) {
  const id = useId();
  const [file, setFile] = useState<File>();
  const [firstLine, setFirstLine] = useState("");
  const [progress, setProgress] = useState("");
  const signal = useLifetime();
  const fromLine = Number(firstLine) || 1;

  function choose(chosen?: File) {
    setFile(chosen);
    // The line at which an import stopped belongs to its file.
    if (file) setFirstLine("");
  }

  async function check(chosen: File) {
    let checked = 0;
    for await (const { messages } of upload(channel, chosen, fromLine, true)) {
      if (signal.aborted) throw new Error("The import was canceled.");
      checked += messages;
      setProgress(`Checked ${plural(checked, "message")}`);
    }
    if (checked === 0) throw new Error("The file has no messages.");
  }

  async function store(chosen: File, total: Total) {
    for await (const result of upload(channel, chosen, fromLine, false)) {
      total.stored += result.stored;
      total.duplicates += result.duplicates;
      total.line = Math.max(result.resumeLine, total.line);
      setProgress(`Imported ${plural(total.stored, "message")}`);

      if (result.rejected.length > 0) throw new Error(describeRejections(result));
      if (signal.aborted && result.next) throw new Error("The import was canceled.");
    }

    const duplicates = total.duplicates > 0 ? `, and skipped ${plural(total.duplicates, "duplicate")}` : "";
    toast(`Imported ${plural(total.stored, "message")}${duplicates}.`);
  }

  async function run() {
    if (!file) return;
    const total = { stored: 0, duplicates: 0, line: fromLine };
    try {
      await check(file).catch((thrown) => {
        throw new Error(`${sentence(asError(thrown).message)} Nothing was imported.`);
      });
      await store(file, total).catch((thrown) => {
        setFirstLine(String(total.line));
        throw new Error(describeStop(asError(thrown), total));
      });
    } finally {
      setProgress("");
      if (total.stored > 0) onImported();
    }
  }

  return (
    <FormDialog title="Import messages" submitLabel="Import" disabled={!file} onSubmit={run} onClose={onClose}>
      <p>
        Each line of an exported file is sent to <bdi>{channel.name}</bdi> as a new message with its old id, so its
        consumers receive it. The file is checked first.
      </p>
      <div class="field">
        <label for={id}>File</label>
        <input id={id} type="file" onChange={(event) => choose(event.currentTarget.files?.[0])} />
      </div>
      <Field label="Start at line" type="number" placeholder="1" value={firstLine} onInput={setFirstLine} />
      <p class="muted" role="status">
        {progress}
      </p>
    </FormDialog>
  );
}

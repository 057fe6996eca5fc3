// Saves the matches of a search as JSON lines.
import { useState } from "preact/hooks";
import { send } from "../../api/client";
import { api } from "../../api/routes";
import type { Browse, ChannelId, ExportPage } from "../../api/types";
import { FormDialog } from "../../components/Dialog";
import { Field } from "../../components/Fields";
import { toast } from "../../components/Toast";
import { download } from "../../lib/download";
import { bytes, count, plural } from "../../lib/format";
import { useLifetime } from "../../lib/lifetime";

const MAX_PAGE_MESSAGES = 1000;
/** The browser holds the whole file until it is saved. */
const MAX_FILE_BYTES = 512 * 1024 * 1024;

/** Yields the pages of an export, and then those of the delayed messages that it left out. */
async function* pagesOf(channel: ChannelId, search: Browse, max: number, signal: AbortSignal) {
  let left = max;
  let request: Browse | undefined = search;

  while (request && left > 0) {
    const limit = Math.min(left, MAX_PAGE_MESSAGES);
    const page: ExportPage = await send(api.exportMessages(channel, { ...request, limit }), signal);
    left -= page.items.length;
    yield { ...page, isReversed: request.reverse };

    if (page.next) request = { ...request, cursor: page.next };
    else request = page.delayed ? { filter: search.filter, text: search.text, state: "delayed" } : undefined;
  }
}

interface Props {
  channel: ChannelId;
  search: Browse;
  onClose: () => void;
}

export function ExportDialog({ channel, search, onClose }: Props) {
  const [limit, setLimit] = useState("");
  const [progress, setProgress] = useState("");
  const signal = useLifetime();

  async function save() {
    const parts: Blob[] = [];
    const total = { messages: 0, delayed: 0, bytes: 0, unreadable: 0, withheld: 0, isStale: false };

    for await (const page of pagesOf(channel, search, Number(limit) || Number.POSITIVE_INFINITY, signal)) {
      // An import stores the lines in their order, so the oldest message comes first.
      const lines = page.items.map((message) => `${JSON.stringify(message)}\n`);
      const part = new Blob(page.isReversed ? lines.toReversed() : lines);
      if (page.isReversed) parts.unshift(part);
      else parts.push(part);

      total.messages += lines.length;
      total.delayed += page.items.filter((message) => message.dueAt).length;
      total.bytes += part.size;
      total.unreadable += page.unreadable;
      total.withheld += page.withheld ?? 0;
      total.isStale ||= page.stale;
      if (total.bytes > MAX_FILE_BYTES) {
        const advice = `Narrow the search, or use \`kubemq ${channel.kind} export\``;
        throw new Error(`The file would exceed ${bytes(MAX_FILE_BYTES)}, so nothing was saved. ${advice}`);
      }
      setProgress(`${plural(total.messages, "message")} so far (${bytes(total.bytes)})`);
    }
    if (total.messages === 0) throw new Error("No message matches, so nothing was saved.");

    download(parts, `${channel.name.replace(/[^\p{L}\p{N}._-]+/gu, "-")}.jsonl`);
    const delayed = total.delayed > 0 ? `, ${count(total.delayed)} of them delayed` : "";
    const unreadable = total.unreadable > 0 ? ` ${plural(total.unreadable, "message")} could not be read.` : "";
    const withheld =
      total.withheld > 0 ? ` An open transaction holds back ${plural(total.withheld, "more event")}.` : "";
    const stale = total.isStale ? " The node had no leader, so the file may be outdated." : "";
    toast(`Exported ${plural(total.messages, "message")}${delayed}.${unreadable}${withheld}${stale}`);
  }

  return (
    <FormDialog title="Export messages" submitLabel="Export" onSubmit={save} onClose={onClose}>
      <p>
        The file gets every {search.state === "delayed" && "delayed "}message that matches the search, not only those
        that are listed: whole, one on each line, and the oldest first.
        {channel.kind === "queues" && search.state !== "delayed" && " Delayed messages come last."} They stay in the
        channel.
      </p>
      <Field label="Max messages" type="number" placeholder="All" value={limit} onInput={setLimit} />
      <p class="muted" role="status">
        {progress}
      </p>
    </FormDialog>
  );
}

// Saves the matches of a search as JSON lines.
import { useState } from "preact/hooks";
import { send } from "../../api/client";
import { api } from "../../api/routes";
import type { Browse, ChannelId, ExportPage } from "../../api/types";
import { FormDialog } from "../../components/Dialog";
import { Field } from "../../components/Fields";
import { toast } from "../../components/Toast";
import { download } from "../../lib/download";
import { bytes, plural } from "../../lib/format";
import { useLifetime } from "../../lib/lifetime";

const MAX_PAGE_MESSAGES = 1000;
/** The browser holds the whole file until it is saved. */
const MAX_FILE_BYTES = 512 * 1024 * 1024;

export function ExportDialog({
  channel,
  search,
  onClose,
}: {
  channel: ChannelId;
  search: Browse;
  onClose: () => void;
}) {
  const [limit, setLimit] = useState("");
  const [progress, setProgress] = useState("");
  const signal = useLifetime();
  async function save() {
    const max = Number(limit) || Number.POSITIVE_INFINITY;
    const parts: Blob[] = [];
    const total = { messages: 0, bytes: 0, unreadable: 0, withheld: 0, isStale: false };
    let cursor: string | null | undefined;
    do {
      const request = { ...search, cursor, limit: Math.min(max - total.messages, MAX_PAGE_MESSAGES) };
      const page: ExportPage = await send(api.exportMessages(channel, request), signal);
      const part = new Blob(page.items.map((message) => `${JSON.stringify(message)}\n`));
      parts.push(part);
      total.messages += page.items.length;
      total.bytes += part.size;
      total.unreadable += page.unreadable;
      total.withheld += page.withheld ?? 0;
      total.isStale ||= page.stale;
      if (total.bytes > MAX_FILE_BYTES) {
        const advice = `Narrow the search, or use \`kubemq ${channel.kind} export\``;
        throw new Error(`The file would exceed ${bytes(MAX_FILE_BYTES)}, so nothing was saved. ${advice}`);
      }
      setProgress(`${plural(total.messages, "message")} so far (${bytes(total.bytes)})`);
      cursor = page.next;
    } while (cursor && total.messages < max);
    download(parts, `${channel.name.replace(/[^\p{L}\p{N}._-]+/gu, "-")}.jsonl`);
    const unreadable = total.unreadable > 0 ? ` ${plural(total.unreadable, "message")} could not be read.` : "";
    const withheld =
      total.withheld > 0 ? ` An open transaction holds back ${plural(total.withheld, "more event")}.` : "";
    const stale = total.isStale ? " The node had no leader, so the file may be outdated." : "";
    toast(`Exported ${plural(total.messages, "message")}.${unreadable}${withheld}${stale}`);
  }
  return (
    <FormDialog title="Export messages" submitLabel="Export" onSubmit={save} onClose={onClose}>
      <p>
        The file gets every message that matches the search, not only those that are listed, whole and one on each line.
        They stay in the channel.
      </p>
      <Field label="Max messages" type="number" placeholder="All" value={limit} onInput={setLimit} />
      <p class="muted" role="status">
        {progress}
      </p>
    </FormDialog>
  );
}

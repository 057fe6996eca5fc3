import { useMemo, useState } from "preact/hooks";
import type { Message } from "../../api/types";
import { Button } from "../../components/Button";
import { CopyButton, Json } from "../../components/Code";
import { Segments } from "../../components/Fields";
import { bytesOf, hexDump, jsonTokens } from "../../lib/body";
import { download } from "../../lib/download";
import { bytes } from "../../lib/format";
import { isTombstone } from "../../lib/record";

/** More than this makes the page slow. The download has the rest. */
const MAX_SHOWN_BYTES = 128 * 1024;

export function Body({ message }: { message: Message }) {
  const { body, bodyBase64, size, truncated } = message;
  const data = useMemo(() => bytesOf({ body, bodyBase64 }), [body, bodyBase64]);
  const shown = useMemo(() => data.subarray(0, MAX_SHOWN_BYTES), [data]);
  const text = useMemo(() => new TextDecoder().decode(shown), [shown]);
  const isJson = useMemo(() => shown.length === size && jsonTokens(text) !== undefined, [shown, size, text]);
  const views = isJson ? ["JSON", "Text", "Hex"] : bodyBase64 ? ["Hex", "Text"] : ["Text", "Hex"];
  const [chosen, setChosen] = useState<string>();
  const view = views.find((one) => one === chosen) ?? views[0] ?? "Text";
  if (isTombstone(message)) return <p class="muted">This record is a tombstone: its value is null.</p>;
  if (size === 0) return <p class="muted">The body is empty.</p>;
  return (
    <section class="stack tight">
      <div class="row">
        <h3>Body</h3>
        <Segments label="View" value={view} options={views.map((one) => [one, one])} onChange={setChosen} />
        {!truncated && body != null && <CopyButton text={body} what="body" />}
        {!truncated && (
          <Button
            variant="quiet"
            icon="download"
            label="Download the body"
            onClick={() => download([data], `message-${message.sequence ?? (message.dueAt ? "delayed" : "event")}.bin`)}
          />
        )}
      </div>
      {/* biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard must be able to scroll it */}
      <div class="message-body" tabIndex={0}>
        {view === "JSON" ? (
          <Json text={text} />
        ) : (
          <pre class={view === "Hex" ? "code hex" : "code"}>{view === "Hex" ? hexDump(shown) : text}</pre>
        )}
      </div>
      {shown.length < size && (
        <p class="muted">
          These are the first {bytes(shown.length)} of {bytes(size)}.
        </p>
      )}
    </section>
  );
}

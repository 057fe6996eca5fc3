import type { Filter, Message } from "../../api/types";
import { Card } from "../../components/Screen";
import { count, plural } from "../../lib/format";
import { setFilter } from "./SearchBar";

const MAX_CAUSES = 5;

/** Groups the listed dead letters by origin and reason. Choosing a group narrows the search to it. */
export function Causes({ messages, filter }: { messages: Message[]; filter: Filter }) {
  const groups = new Map<string, Pick<Message, "origin" | "reason"> & { size: number }>();
  for (const { origin, reason } of messages) {
    const key = JSON.stringify([origin, reason]);
    groups.set(key, { origin, reason, size: (groups.get(key)?.size ?? 0) + 1 });
  }
  if (groups.size < 2) return null;
  const largest = [...groups].sort(([, a], [, b]) => b.size - a.size).slice(0, MAX_CAUSES);
  const unset = { exists: false };
  return (
    <Card
      title="Most common causes"
      actions={<span class="muted">in the {plural(messages.length, "message")} listed</span>}
    >
      <div class="causes">
        {largest.map(([key, { origin, reason, size }]) => (
          <button
            key={key}
            type="button"
            onClick={() => setFilter({ ...filter, origin: origin ?? unset, reason: reason ?? unset })}
          >
            <b>{count(size)}</b>
            <progress value={size} max={messages.length} aria-hidden="true" />
            <bdi>{origin ?? "No origin"}</bdi>
            <span class="muted">{reason ?? "No reason recorded"}</span>
          </button>
        ))}
      </div>
    </Card>
  );
}

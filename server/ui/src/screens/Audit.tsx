import { POLL_INTERVAL_MS, usePages } from "../api/resource";
import { api } from "../api/routes";
import type { AuditRecord } from "../api/types";
import { Button } from "../components/Button";
import { SearchBox } from "../components/Fields";
import { Screen } from "../components/Screen";
import { Empty, Loaded } from "../components/States";
import { PagedTable } from "../components/Table";
import { useDebounced } from "../lib/debounce";
import { dateTime } from "../lib/format";
import { setParameters, useRoute } from "../lib/router";

const textOf = (value: unknown) => (typeof value === "string" ? value : JSON.stringify(value));

/** A change has the old and the new value, unless those are secret. */
function describeChange([field, change]: [string, string | { from: unknown; to: unknown }]): string {
  if (typeof change === "string") return `${field} ${change}`;
  return `${field}: ${textOf(change.from ?? "not set")} → ${textOf(change.to ?? "not set")}`;
}

function detailsOf({ details }: AuditRecord): string {
  if (details.changes) return Object.entries(details.changes).map(describeChange).join(" · ");

  return Object.entries(details)
    .map(([name, value]) => [name, textOf(value)])
    .filter(([, text]) => text !== "null" && text !== "{}" && text !== "")
    .map(([name, text]) => `${name}: ${text}`)
    .join(" · ");
}

export function AuditScreen() {
  const typed = useRoute().query.get("search") ?? "";
  const search = useDebounced(typed.trim());
  // A search may read the whole trail, so it is not repeated.
  const pages = usePages(api.audit(search), search ? 0 : POLL_INTERVAL_MS);
  return (
    <Screen title="Audit trail" summary="Who changed something or read message bodies, the newest first.">
      <div class="toolbar">
        <SearchBox
          label="Search by actor, action or target"
          value={typed}
          onInput={(value) => setParameters({ search: value })}
        />
        {search && <Button onClick={pages.reload}>Search again</Button>}
      </div>
      <Loaded resource={search && pages.loading ? { ...pages, data: undefined } : pages}>
        {() => (
          <PagedTable
            label="Audit records"
            pages={pages}
            rowKey={(record) => record.sequence}
            empty={<Empty icon="audit" title={search ? "No record matches" : "Nothing has been recorded yet"} />}
            columns={[
              { title: "Action", type: "name", cell: (record) => record.action },
              {
                title: "Target",
                type: "text",
                cell: (record) => (
                  <>
                    <bdi>{record.target}</bdi>
                    <small>{detailsOf(record)}</small>
                  </>
                ),
              },
              {
                title: "Actor",
                cell: ({ actor, address }) => (
                  <>
                    <span class="clipped">{actor || "Anonymous"}</span>
                    <small>{address}</small>
                  </>
                ),
              },
              { title: "Time", type: "number", cell: ({ time }) => <time dateTime={time}>{dateTime(time)}</time> },
            ]}
          />
        )}
      </Loaded>
    </Screen>
  );
}

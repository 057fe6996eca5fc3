import { SLOW_POLL_INTERVAL_MS, useResource } from "../api/resource";
import { api } from "../api/routes";
import type { Setting } from "../api/types";
import { SearchBox, Segments } from "../components/Fields";
import { Screen } from "../components/Screen";
import { Empty, Loaded } from "../components/States";
import { Table } from "../components/Table";
import { None } from "../components/Text";
import { setParameters, useRoute } from "../lib/router";

export function ConfigScreen() {
  const { query } = useRoute();
  const [search, show] = [query.get("search") ?? "", query.get("show") ?? ""];
  const resource = useResource(api.config(), SLOW_POLL_INTERVAL_MS);
  const matches = ({ key, value, origin }: Setting) =>
    `${key} ${value}`.toLowerCase().includes(search.trim().toLowerCase()) &&
    (show !== "changed" || origin !== "default");
  return (
    <Screen
      title="Configuration"
      summary="The effective settings of the node that serves this page. Secrets are masked."
    >
      <div class="toolbar">
        <SearchBox
          label="Search by key or value"
          value={search}
          onInput={(value) => setParameters({ search: value })}
        />
        <Segments
          label="Show"
          value={show}
          onChange={(value) => setParameters({ show: value })}
          options={[
            ["", "All"],
            ["changed", "Not default"],
          ]}
        />
      </div>
      <Loaded resource={resource}>
        {({ items }) => (
          <div class="card">
            {items.some(matches) ? (
              <Table
                label="Settings"
                rows={items.filter(matches)}
                rowKey={(setting) => setting.key}
                columns={[
                  { title: "Key", type: "name", cell: (setting) => setting.key },
                  {
                    title: "Value",
                    type: "text",
                    cell: ({ value }) => (value ? <span class="mono">{value}</span> : <None />),
                  },
                  {
                    title: "Set by",
                    type: "text",
                    cell: ({ origin }) => <span class={origin === "default" ? "faint" : undefined}>{origin}</span>,
                  },
                ]}
              />
            ) : (
              <Empty icon="search" title="No setting matches" />
            )}
          </div>
        )}
      </Loaded>
    </Screen>
  );
}

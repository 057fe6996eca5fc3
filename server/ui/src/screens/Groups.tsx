// The consumer groups of all channels of stored events, with their lag.
import { usePages } from "../api/resource";
import { api } from "../api/routes";
import type { Group } from "../api/types";
import { SearchBox, Select } from "../components/Fields";
import { Screen } from "../components/Screen";
import { Empty, Loaded } from "../components/States";
import { type Column, PagedTable } from "../components/Table";
import { Badge, Figure } from "../components/Text";
import { useDebounced } from "../lib/debounce";
import { plural } from "../lib/format";
import { channelLink, setParameters, useRoute } from "../lib/router";

const ORDERS: [string, string][] = [
  ["lag", "Largest lag first"],
  ["name", "By name"],
];

const COLUMNS: Column<Group>[] = [
  { title: "Group", type: "name", cell: (group) => <Name group={group} /> },
  {
    title: "Channel",
    type: "text",
    cell: ({ channel }) => (
      <a href={channelLink({ kind: "events_store", name: channel })}>
        <bdi>{channel}</bdi>
      </a>
    ),
  },
  { title: "Protocol", cell: ({ kafka }) => (kafka ? "Kafka" : "Native") },
  { title: "Members", type: "number", cell: ({ members }) => <Figure value={members} /> },
  { title: "Lag", type: "number", cell: ({ lag }) => <Figure value={lag} /> },
];

function Name({ group: { name, channel, kafka, uncommittedPartitions } }: { group: Group }) {
  const details = kafka ? { tab: "partitions", group: name } : { tab: "offsets", subscriber: name };

  return (
    <>
      <a href={channelLink({ kind: "events_store", name: channel }, details)}>
        <bdi>{name}</bdi>
      </a>{" "}
      {uncommittedPartitions > 0 && (
        <Badge tone="warning">no offset in {plural(uncommittedPartitions, "partition")}</Badge>
      )}
    </>
  );
}

export function GroupsScreen() {
  const { query } = useRoute();
  const typed = query.get("search") ?? "";
  const sort = query.get("sort") ?? "lag";
  const search = useDebounced(typed.trim());
  const pages = usePages(api.groups(search, sort));

  const empty = search ? (
    <Empty icon="search" title="No group matches">
      You see only the groups of channels that you may read or write.
    </Empty>
  ) : (
    <Empty icon="groups" title="No consumer groups">
      A group appears here once it reads stored events, through Kafka or a KubeMQ SDK.
    </Empty>
  );

  return (
    <Screen title="Consumer groups">
      <div class="toolbar">
        <SearchBox label="Search by group or channel" value={typed} onInput={(search) => setParameters({ search })} />
        <Select compact label="Order" value={sort} options={ORDERS} onChange={(sort) => setParameters({ sort })} />
      </div>
      <Loaded resource={pages}>
        {() => (
          <PagedTable
            label="Consumer groups"
            pages={pages}
            columns={COLUMNS}
            rowKey={({ channel, name }) => `${channel} ${name}`}
            empty={empty}
          />
        )}
      </Loaded>
    </Screen>
  );
}

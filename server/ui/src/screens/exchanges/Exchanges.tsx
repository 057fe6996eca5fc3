// The exchanges of AMQP clients, with their published and unroutable messages.
import { usePages } from "../../api/resource";
import { api } from "../../api/routes";
import type { Exchange } from "../../api/types";
import { SearchBox } from "../../components/Fields";
import { Screen } from "../../components/Screen";
import { Empty, Loaded } from "../../components/States";
import { type Column, PagedTable } from "../../components/Table";
import { Badge, Figure } from "../../components/Text";
import { useDebounced } from "../../lib/debounce";
import { channelLink, setParameters, useRoute } from "../../lib/router";

export function ExchangeFlags({ exchange }: { exchange: Exchange }) {
  return (
    <>
      {exchange.builtIn && <Badge>built in</Badge>}
      {exchange.autoDelete && <Badge tone="info">auto-delete</Badge>}
      {exchange.internal && <Badge tone="info">internal</Badge>}
    </>
  );
}

const COLUMNS: Column<Exchange>[] = [
  {
    title: "Name",
    type: "name",
    cell: (exchange) => (
      <>
        <a href={channelLink({ kind: "exchanges", name: exchange.name })}>
          <bdi>{exchange.name}</bdi>
        </a>{" "}
        <ExchangeFlags exchange={exchange} />
      </>
    ),
  },
  { title: "Type", cell: ({ type }) => <span class="muted">{type}</span> },
  { title: "Bindings", type: "number", cell: ({ bindingCount }) => <Figure value={bindingCount} /> },
  { title: "Published", type: "number", cell: ({ published }) => <Figure value={published} /> },
  { title: "Unroutable", type: "number", cell: ({ unroutable }) => <Figure value={unroutable} /> },
];

export function ExchangesScreen() {
  const { query } = useRoute();
  const typed = query.get("search") ?? "";
  const search = useDebounced(typed.trim());
  const pages = usePages(api.exchanges(search));

  const empty = search ? (
    <Empty icon="search" title="No exchange matches">
      You see only the exchanges on which you have a right.
    </Empty>
  ) : (
    <Empty icon="exchanges" title="No exchanges">
      An exchange appears here once one of RabbitMQ's clients declares it. They connect while <code>amqp.enable</code>{" "}
      is on.
    </Empty>
  );

  return (
    <Screen title="Exchanges" summary="Messages are counted since the nodes started.">
      <div class="toolbar">
        <SearchBox label="Search by name" value={typed} onInput={(search) => setParameters({ search })} />
      </div>
      <Loaded resource={pages}>
        {() => (
          <PagedTable label="Exchanges" pages={pages} columns={COLUMNS} rowKey={({ name }) => name} empty={empty} />
        )}
      </Loaded>
    </Screen>
  );
}

import { usePages } from "../api/resource";
import { api } from "../api/routes";
import type { Client } from "../api/types";
import { SearchBox } from "../components/Fields";
import { Screen } from "../components/Screen";
import { Empty, Loaded } from "../components/States";
import { PagedTable } from "../components/Table";
import { Figure, None } from "../components/Text";
import { useDebounced } from "../lib/debounce";
import { count } from "../lib/format";
import { channelLink, setParameters, useRoute } from "../lib/router";

const MAX_CHANNELS_SHOWN = 5;

function ChannelLinks({ channels }: { channels: Client["channels"] }) {
  if (channels.length === 0) return <None />;
  return (
    <div class="links">
      {channels.slice(0, MAX_CHANNELS_SHOWN).map((channel) => (
        <a key={channelLink(channel)} href={channelLink(channel)}>
          {channel.name}
        </a>
      ))}
      {channels.length > MAX_CHANNELS_SHOWN && (
        <span class="muted">and {count(channels.length - MAX_CHANNELS_SHOWN)} more</span>
      )}
    </div>
  );
}

export function ClientsScreen() {
  const typed = useRoute().query.get("search") ?? "";
  const search = useDebounced(typed.trim());
  const pages = usePages(api.clients(search));
  return (
    <Screen title="Clients" summary="Who is connected to any node right now.">
      <div class="toolbar">
        <SearchBox
          label="Search by id, address or channel"
          value={typed}
          onInput={(value) => setParameters({ search: value })}
        />
      </div>
      <Loaded resource={pages}>
        {() => (
          <PagedTable
            label="Clients"
            pages={pages}
            rowKey={(_client, index) => index}
            empty={<Empty icon="clients" title={search ? "No client matches" : "No client is connected"} />}
            columns={[
              {
                title: "Client",
                type: "name",
                cell: ({ clientId, address }) => (
                  <>
                    <bdi>{clientId}</bdi>
                    <small>{address || "Inside the broker"}</small>
                  </>
                ),
              },
              {
                title: "Sends to",
                type: "text",
                cell: ({ channels }) => <ChannelLinks channels={channels.filter((channel) => channel.sends)} />,
              },
              {
                title: "Receives from",
                type: "text",
                cell: ({ channels }) => <ChannelLinks channels={channels.filter((channel) => channel.receives)} />,
              },
              { title: "Node", cell: (client) => client.node },
              { title: "In flight", type: "number", cell: (client) => <Figure value={client.inFlight} /> },
            ]}
          />
        )}
      </Loaded>
    </Screen>
  );
}

import { useState } from "preact/hooks";
import { send } from "../api/client";
import { usePages } from "../api/resource";
import { api } from "../api/routes";
import type { Client } from "../api/types";
import { Button } from "../components/Button";
import { FormDialog } from "../components/Dialog";
import { SearchBox } from "../components/Fields";
import { Screen } from "../components/Screen";
import { Empty, Loaded } from "../components/States";
import { PagedTable } from "../components/Table";
import { Badge, Figure, None } from "../components/Text";
import { toast } from "../components/Toast";
import { useDebounced } from "../lib/debounce";
import { count, plural } from "../lib/format";
import { channelLink, setParameters, useRoute } from "../lib/router";
import { Throttled } from "./quotas/Throttled";

const MAX_CHANNELS_SHOWN = 5;

function ChannelLinks({ channels }: { channels: Client["channels"] }) {
  if (channels.length === 0) return <None />;
  return (
    <div class="links">
      {channels.slice(0, MAX_CHANNELS_SHOWN).map((channel) =>
        /[*>]/.test(channel.name) ? (
          <bdi key={channelLink(channel)}>{channel.name}</bdi>
        ) : (
          <a key={channelLink(channel)} href={channelLink(channel)}>
            {channel.name}
          </a>
        ),
      )}
      {channels.length > MAX_CHANNELS_SHOWN && (
        <span class="muted">and {count(channels.length - MAX_CHANNELS_SHOWN)} more</span>
      )}
    </div>
  );
}

function DisconnectDialog({ clientId, onClose }: { clientId: string; onClose: () => void }) {
  async function disconnect() {
    const { connections, unreachableNodes } = await send(api.disconnectClient(clientId));
    const closed = `Closed ${plural(connections, "connection")} of ${clientId}.`;

    if (unreachableNodes.length > 0) {
      throw new Error(`${closed} It may still be connected to ${unreachableNodes.join(", ")}, which did not respond.`);
    }
    if (connections === 0) throw new Error(`Nothing was done: ${clientId} is no longer connected.`);
    toast(closed);
  }

  return (
    <FormDialog title={`Disconnect ${clientId}`} submitLabel="Disconnect" onSubmit={disconnect} onClose={onClose}>
      <p>
        Its connections to all nodes end, and the messages that it holds return to their queues. It can connect again,
        unless you also take away its rights.
      </p>
    </FormDialog>
  );
}

export function ClientsScreen() {
  const typed = useRoute().query.get("search") ?? "";
  const search = useDebounced(typed.trim());
  const pages = usePages(api.clients(search));
  const [chosen, setChosen] = useState<string>();

  // A client inside the broker has no connection.
  const actions = ({ clientId, address }: Client) =>
    address &&
    clientId && (
      <Button label={`Disconnect ${clientId}`} onClick={() => setChosen(clientId)}>
        Disconnect
      </Button>
    );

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
                cell: ({ clientId, address, usesPreviousPassword }) => (
                  <>
                    <bdi>{clientId}</bdi> {usesPreviousPassword && <Badge tone="warning">previous password</Badge>}
                    <small>{address || "Inside the broker"}</small>
                  </>
                ),
              },
              {
                title: "Sends to",
                type: "text",
                cell: ({ channels, throttled }) => (
                  <>
                    <ChannelLinks channels={channels.filter((channel) => channel.sends)} />
                    <Throttled all={throttled} describe={({ quota, limit }) => `by the quota ${quota} (${limit})`} />
                  </>
                ),
              },
              {
                title: "Receives from",
                type: "text",
                cell: ({ channels }) => <ChannelLinks channels={channels.filter((channel) => channel.receives)} />,
              },
              { title: "Node", cell: (client) => client.node },
              { title: "In flight", type: "number", cell: (client) => <Figure value={client.inFlight} /> },
              { title: "Actions", type: "actions", cell: actions },
            ]}
          />
        )}
      </Loaded>
      {chosen && <DisconnectDialog clientId={chosen} onClose={() => setChosen(undefined)} />}
    </Screen>
  );
}

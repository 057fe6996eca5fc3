import { useState } from "preact/hooks";
import { send } from "../api/client";
import { usePages } from "../api/resource";
import { api } from "../api/routes";
import type { ChannelKind } from "../api/types";
import { useSession } from "../auth/session";
import { Button } from "../components/Button";
import { FormDialog } from "../components/Dialog";
import { Field, SearchBox, Segments, Select } from "../components/Fields";
import { Screen } from "../components/Screen";
import { Empty, Loaded } from "../components/States";
import { PagedTable } from "../components/Table";
import { useDebounced } from "../lib/debounce";
import { ALL_KINDS, asKind, KINDS } from "../lib/kinds";
import { channelLink, navigate, setParameters, useRoute } from "../lib/router";
import { channelKey, useChannelColumns } from "./channelColumns";
import { FirstMessage } from "./FirstMessage";
import { TailDialog } from "./messages/Tail";
import { RemoveTeamDialog } from "./RemoveTeam";

/** Exchanges have a screen of their own. */
const MESSAGE_KINDS = ALL_KINDS.filter((kind) => kind !== "exchanges");

const ORDERS: [string, string][] = [
  ["oldest", "Longest wait first"],
  ["messages", "Most messages first"],
  ["bytes", "Largest first"],
  ["name", "By name"],
];

export function ChannelsScreen() {
  const { query } = useRoute();
  const { viewOnly, admin } = useSession();
  const [isCreating, setCreating] = useState(false);
  const [isRemovingTeam, setRemovingTeam] = useState(false);
  const [isChoosingTail, setChoosingTail] = useState(false);
  const [kind, typed, sort] = [asKind(query.get("kind")), query.get("search") ?? "", query.get("sort") ?? "oldest"];
  const search = useDebounced(typed.trim());
  const pages = usePages(api.channels({ kind, search, sort }));
  const columns = useChannelColumns(pages, kind === undefined);
  const isEmptyBroker = !kind && !search && !pages.loading && !pages.previous && pages.data?.items.length === 0;
  const actions = (
    <>
      <Button onClick={() => setChoosingTail(true)}>Live tail</Button>
      {admin && <Button onClick={() => setRemovingTeam(true)}>Remove a team</Button>}
      <Button icon="plus" onClick={() => setCreating(true)}>
        New channel
      </Button>
    </>
  );
  return (
    <Screen title="Channels" actions={!viewOnly && actions}>
      {isChoosingTail && <TailDialog onClose={() => setChoosingTail(false)} />}
      <div class="toolbar">
        <SearchBox label="Search by name" value={typed} onInput={(value) => setParameters({ search: value })} />
        <Segments
          label="Kind"
          value={kind ?? ""}
          options={[["", "All"], ...MESSAGE_KINDS.map((one): [string, string] => [one, KINDS[one].many])]}
          onChange={(value) => setParameters({ kind: value })}
        />
        <Select
          compact
          label="Order"
          value={sort}
          options={ORDERS}
          onChange={(value) => setParameters({ sort: value })}
        />
      </div>
      <Loaded resource={pages}>
        {() =>
          !isEmptyBroker && (
            <PagedTable
              label="Channels"
              pages={pages}
              columns={columns}
              rowKey={channelKey}
              empty={
                <Empty icon="search" title="No channel matches">
                  Try another name or kind. You see only the channels that you may read or write.
                </Empty>
              }
            />
          )
        }
      </Loaded>
      <FirstMessage isShown={isEmptyBroker} />
      {isRemovingTeam && <RemoveTeamDialog onClose={() => setRemovingTeam(false)} />}
      {isCreating && <CreateDialog onClose={() => setCreating(false)} />}
    </Screen>
  );
}

function CreateDialog({ onClose }: { onClose: () => void }) {
  const [name, setName] = useState("");
  const [kind, setKind] = useState<ChannelKind>("queues");
  async function create() {
    const channel = { kind, name: name.trim() };
    await send(api.createChannel(channel));
    navigate(channelLink(channel));
  }
  const stored = ALL_KINDS.filter((one) => KINDS[one].isStored);
  return (
    <FormDialog title="New channel" submitLabel="Create" onSubmit={create} onClose={onClose}>
      <Field
        label="Name"
        required
        value={name}
        onInput={setName}
        hint="No whitespace, * or >. A channel that you create is kept while it is idle."
      />
      <Select label="Kind" value={kind} onChange={setKind} options={stored.map((one) => [one, KINDS[one].one])} />
    </FormDialog>
  );
}

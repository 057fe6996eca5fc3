import { useState } from "preact/hooks";
import { send } from "../../api/client";
import { usePages } from "../../api/resource";
import { api } from "../../api/routes";
import type { ChannelDetails, Subscriber } from "../../api/types";
import { Button } from "../../components/Button";
import { FormDialog } from "../../components/Dialog";
import { SearchBox } from "../../components/Fields";
import { Empty, Loaded } from "../../components/States";
import { PagedTable } from "../../components/Table";
import { Badge, Figure } from "../../components/Text";
import { toast } from "../../components/Toast";
import { useDebounced } from "../../lib/debounce";
import { plural } from "../../lib/format";
import { channelLink, setParameters, useRoute } from "../../lib/router";
import { ResetDialog } from "./ResetDialog";

export function Subscribers({ channel }: { channel: ChannelDetails }) {
  const typed = useRoute().query.get("subscriber") ?? "";
  const search = useDebounced(typed.trim());
  const pages = usePages(api.subscribers(channel, search));
  const [resetting, setResetting] = useState<Subscriber>();
  const [deleting, setDeleting] = useState<Subscriber>();
  const actions = (subscriber: Subscriber) => (
    <>
      <Button label={`Reset ${subscriber.name}`} onClick={() => setResetting(subscriber)}>
        Reset
      </Button>
      <Button label={`Delete ${subscriber.name}`} onClick={() => setDeleting(subscriber)}>
        Delete
      </Button>
    </>
  );

  const offset = ({ name, sequence, partitions }: Subscriber) =>
    partitions ? (
      <a href={channelLink(channel, { tab: "partitions", group: name })}>in {plural(partitions, "partition")}</a>
    ) : (
      sequence
    );

  return (
    <>
      <div class="toolbar">
        <SearchBox label="Search by name" value={typed} onInput={(subscriber) => setParameters({ subscriber })} />
      </div>
      <Loaded resource={pages}>
        {() => (
          <PagedTable
            label="Offsets"
            pages={pages}
            rowKey={({ type, name }) => `${type}/${name}`}
            empty={
              <Empty title={search ? "No subscriber matches" : "No saved offsets"}>
                A subscriber or consumer group appears here once it has received an event.
              </Empty>
            }
            columns={[
              {
                title: "Subscriber",
                type: "name",
                cell: ({ name, type }) => (
                  <>
                    <bdi>{name}</bdi> <Badge>{type}</Badge>
                  </>
                ),
              },
              { title: "Lag", type: "number", cell: ({ lag }) => <Figure value={lag} /> },
              { title: "Offset", type: "number", cell: offset },
              { title: "Connected", type: "number", cell: ({ members }) => <Figure value={members} /> },
              channel.canRead && channel.canWrite && { title: "Actions", type: "actions", cell: actions },
            ]}
          />
        )}
      </Loaded>
      {resetting && (
        <ResetDialog
          channel={channel}
          subscriber={resetting}
          isPartitioned={Boolean(resetting.partitions)}
          onClose={() => setResetting(undefined)}
        />
      )}
      {deleting && <ForgetDialog channel={channel} subscriber={deleting} onClose={() => setDeleting(undefined)} />}
    </>
  );
}

interface DialogProps {
  channel: ChannelDetails;
  subscriber: Subscriber;
  onClose: () => void;
}

function ForgetDialog({ subscriber, onClose, ...props }: DialogProps) {
  const [channel] = useState(props.channel);

  async function remove() {
    await send(api.deleteSubscriber(channel, subscriber));
    toast(`Deleted the offset of ${subscriber.name}.`);
  }
  return (
    <FormDialog
      title="Delete the offset"
      submitLabel="Delete"
      confirmName={subscriber.name}
      onSubmit={remove}
      onClose={onClose}
    >
      <p>
        It has a lag of <b>{plural(subscriber.lag, "event")}</b>. Without an offset, its next subscription starts at the
        position that it requests. No event is deleted.
      </p>
    </FormDialog>
  );
}

import { useState } from "preact/hooks";
import { send } from "../../api/client";
import { usePages, useResource } from "../../api/resource";
import { api } from "../../api/routes";
import type { ChannelDetails, ResetResult, Subscriber } from "../../api/types";
import { Button } from "../../components/Button";
import { FormDialog } from "../../components/Dialog";
import { Field, Select } from "../../components/Fields";
import { Empty, ErrorNotice, Loaded, Notice } from "../../components/States";
import { PagedTable } from "../../components/Table";
import { Badge, Figure } from "../../components/Text";
import { toast } from "../../components/Toast";
import { useDebounced } from "../../lib/debounce";
import { parsePosition, positionHint, timeHint } from "../../lib/filter";
import { count, plural } from "../../lib/format";
import { channelLink } from "../../lib/router";

export function Subscribers({ channel }: { channel: ChannelDetails }) {
  const pages = usePages(api.subscribers(channel));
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
      <Loaded resource={pages}>
        {() => (
          <PagedTable
            label="Offsets"
            pages={pages}
            rowKey={({ type, name }) => `${type}/${name}`}
            empty={
              <Empty title="No saved offsets">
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
      {resetting && <ResetDialog channel={channel} subscriber={resetting} onClose={() => setResetting(undefined)} />}
      {deleting && <ForgetDialog channel={channel} subscriber={deleting} onClose={() => setDeleting(undefined)} />}
    </>
  );
}

interface DialogProps {
  channel: ChannelDetails;
  subscriber: Subscriber;
  onClose: () => void;
}

function effectOf({ before, after }: ResetResult): string {
  const lag = `Its lag goes from ${count(before.lag)} to ${count(after.lag)}.`;
  if (after.partitions) return `This sets its offset in ${plural(after.partitions, "partition")}. ${lag}`;
  if (after.lag === before.lag) return "This does not change what it receives next.";

  const events = plural(Math.abs(after.lag - before.lag), "event");
  const effect = after.lag > before.lag ? `It receives ${events} again.` : `It skips ${events}.`;

  return `${effect} ${lag}`;
}

function ResetDialog({ channel, subscriber, onClose }: DialogProps) {
  const [choice, setChoice] = useState("first");
  const [position, setPosition] = useState("");
  const settled = useDebounced(position);
  const to = choice === "position" ? parsePosition(settled) : choice;
  const preview = useResource(to === undefined ? undefined : api.resetSubscriber(channel, subscriber, to, true), 0);
  const result = preview.loading || settled !== position ? undefined : preview.data;
  async function reset() {
    if (to === undefined) return;
    const { after } = await send(api.resetSubscriber(channel, subscriber, to, false));
    toast(`Reset ${subscriber.name}. Its lag is ${count(after.lag)}.`);
  }
  return (
    <FormDialog
      title={`Reset ${subscriber.name}`}
      submitLabel="Reset"
      confirmName={subscriber.name}
      disabled={!result}
      onSubmit={reset}
      onClose={onClose}
    >
      <Select
        label="Continue"
        value={choice}
        onChange={setChoice}
        options={[
          ["first", "From the oldest event"],
          ["last", "With new events only"],
          ["position", subscriber.partitions ? "From a time" : "From a sequence or time"],
        ]}
      />
      {choice === "position" && (
        <Field
          label={subscriber.partitions ? "Time" : "Sequence or time"}
          value={position}
          onInput={setPosition}
          hint={subscriber.partitions ? timeHint() : positionHint()}
        />
      )}
      {result && <Notice tone="info">{effectOf(result)} Its open subscriptions end and resume there.</Notice>}
      <ErrorNotice error={preview.error} isChange={false} />
    </FormDialog>
  );
}

function ForgetDialog({ channel, subscriber, onClose }: DialogProps) {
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

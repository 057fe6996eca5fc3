// The live tail of a channel of events, stored or not.
import { useState } from "preact/hooks";
import { paused } from "../../api/resource";
import { api } from "../../api/routes";
import type { ChannelId, TailEvent } from "../../api/types";
import { Button } from "../../components/Button";
import { Dialog, FormDialog } from "../../components/Dialog";
import { Field, SearchBox, Select } from "../../components/Fields";
import { Screen } from "../../components/Screen";
import { Empty, ErrorNotice } from "../../components/States";
import { Table } from "../../components/Table";
import { Badge } from "../../components/Text";
import { useDebounced } from "../../lib/debounce";
import { bytes, plural, timeOfDay } from "../../lib/format";
import { KINDS } from "../../lib/kinds";
import { link, navigate, setParameters, useRoute } from "../../lib/router";
import { useStore } from "../../lib/store";
import { MAX_TAIL_EVENTS, useTail } from "./liveEvents";
import { MessageContents } from "./MessageContents";
import { Preview, recordColumns } from "./MessageTable";

/** The tail of any name or pattern, including a channel that nothing has used yet. */
export function TailScreen({ id }: { id: ChannelId }) {
  const parent = { title: "Channels", href: link(["channels"]) };
  return (
    <Screen title={id.name} parent={parent} badges={<Badge>{KINDS[id.kind].one}</Badge>} summary="Live tail">
      <Tail channel={id} />
    </Screen>
  );
}

export function TailDialog({ onClose }: { onClose: () => void }) {
  const [kind, setKind] = useState("events");
  const [name, setName] = useState("");
  const watch = async () => navigate(link(["tail", kind, name.trim()]));
  return (
    <FormDialog title="Live tail" submitLabel="Watch" onSubmit={watch} onClose={onClose}>
      <Field
        label="Channel"
        required
        value={name}
        onInput={setName}
        hint={kind === "events" && "It may have wildcards, such as orders.* or orders.>"}
      />
      <Select
        label="Kind"
        value={kind}
        onChange={setKind}
        options={[
          ["events", KINDS.events.many],
          ["events_store", KINDS.events_store.many],
        ]}
      />
    </FormDialog>
  );
}

export function Tail({ channel }: { channel: ChannelId }) {
  const typed = useRoute().query.get("text") ?? "";
  const text = useDebounced(typed);
  const [isStopped, setStopped] = useState(false);
  const isPaused = useStore(paused);
  return (
    <>
      <div class="toolbar">
        <SearchBox label="Only events with this text" value={typed} onInput={(text) => setParameters({ text })} />
        <Button onClick={() => setStopped(!isStopped)}>{isStopped ? "Continue" : "Stop"}</Button>
      </div>
      <Events key={text} channel={channel} text={text} isRunning={!isStopped && !isPaused} />
    </>
  );
}

function Events({ channel, text, isRunning }: { channel: ChannelId; text: string; isRunning: boolean }) {
  const { events, skipped, isConnected, hasGap, error } = useTail(api.tail(channel, text || undefined), isRunning);
  const [opened, setOpened] = useState<TailEvent>();
  const state = !isRunning ? "Stopped" : isConnected ? "Watching" : "Not connected";
  const notes = [
    `${state}, newest first.`,
    events.length === MAX_TAIL_EVENTS && `Only the last ${MAX_TAIL_EVENTS} are kept.`,
    skipped > 0 && `Skipped ${plural(skipped, "event")} that came too fast to show.`,
    hasGap && isConnected && "Events from the interruption are missing.",
  ];
  return (
    <>
      <ErrorNotice error={error} isChange={false} />
      <div class="card messages">
        <header>
          <span class="muted">{notes.filter(Boolean).join(" ")}</span>
        </header>
        {events.length === 0 ? (
          <Empty title={isConnected ? "Waiting for events" : "No events"}>
            New events appear here. Every subscriber still gets its own, and no offset moves.
            {channel.kind === "events" && " The tail counts as one more subscriber."}
          </Empty>
        ) : (
          <Table
            label="Events"
            rows={events}
            rowKey={({ number }) => number}
            columns={[
              {
                title: "Time",
                cell: (event) => (
                  <button type="button" class="opener" onClick={() => setOpened(event)}>
                    {timeOfDay(event.message.time)}
                  </button>
                ),
              },
              /[*>]/.test(channel.name) && {
                title: "Channel",
                cell: (event) => <span class="clipped">{event.channel}</span>,
              },
              ...recordColumns(events, ({ message }) => message),
              { title: "Body", type: "text", cell: ({ message }) => <Preview message={message} /> },
              { title: "Size", type: "number", minor: true, cell: ({ message }) => bytes(message.size) },
            ]}
          />
        )}
      </div>
      {opened && (
        <Dialog title={`Event in ${opened.channel}`} shape="drawer" onClose={() => setOpened(undefined)}>
          {/* biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard must be able to scroll it */}
          <div class="dialog-body" tabIndex={0}>
            <MessageContents message={opened.message} isQueue={false} />
          </div>
        </Dialog>
      )}
    </>
  );
}

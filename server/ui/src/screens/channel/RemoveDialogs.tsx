// The dialogs that remove all messages of a channel. Their counts follow the channel while they are open.
import { send } from "../../api/client";
import { api } from "../../api/routes";
import type { Channel } from "../../api/types";
import { FormDialog } from "../../components/Dialog";
import { Notice } from "../../components/States";
import { toast } from "../../components/Toast";
import { count, plural } from "../../lib/format";
import { link, navigate } from "../../lib/router";
import { backlogOf } from "./diagnose";

interface Props {
  channel: Channel;
  onClose: () => void;
}

export function PurgeDialog({ channel, onPurged, onClose }: Props & { onPurged: () => void }) {
  const backingOff = channel.backingOff ?? 0;
  async function purge() {
    const purged = await send(api.purge(channel));
    toast(`Purged ${plural(purged.count, "message")} from ${channel.name}.`);
    onPurged();
  }
  return (
    <FormDialog
      title="Purge the queue"
      submitLabel="Purge"
      confirmName={channel.name}
      onSubmit={purge}
      onClose={onClose}
    >
      <p>
        This deletes <b>{plural(backlogOf(channel) - channel.inFlight, "waiting message")}</b>
        {backingOff > 0 && `, including ${count(backingOff)} in backoff,`} and cannot be undone. Messages that are in
        flight or delayed stay.
      </p>
    </FormDialog>
  );
}

export function DeleteDialog({ channel, onClose }: Props) {
  async function remove() {
    await send(api.deleteChannel(channel));
    toast(`Deleted ${channel.name}.`);
    navigate(link(["channels"]));
  }
  const messages = plural(backlogOf(channel) + channel.delayed, "message");
  return (
    <FormDialog
      title="Delete the channel"
      submitLabel="Delete"
      confirmName={channel.name}
      onSubmit={remove}
      onClose={onClose}
    >
      <p>
        This deletes the channel with its <b>{messages}</b>
        {channel.kind === "events_store" && " and all saved offsets"}. It cannot be undone.
      </p>
      {channel.kind === "events_store" && channel.consumers > 0 && (
        <Notice tone="warning">
          Subscribers are connected. Stop Kafka consumers first, or they keep their positions and skip records of a new
          topic with this name.
        </Notice>
      )}
    </FormDialog>
  );
}

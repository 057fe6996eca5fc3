// The dialogs that remove all messages of a channel.
import { send } from "../../api/client";
import { api } from "../../api/routes";
import type { ChannelDetails } from "../../api/types";
import { FormDialog } from "../../components/Dialog";
import { Notice } from "../../components/States";
import { toast } from "../../components/Toast";
import { count, plural } from "../../lib/format";
import { link, navigate } from "../../lib/router";
import { backlogOf } from "./diagnose";

interface Props {
  /** The channel as it was when the dialog was opened. */
  channel: ChannelDetails;
  /** Called after each attempt, so that the screen shows what the channel holds now. */
  onChanged: () => void;
  onClose: () => void;
}

export function PurgeDialog({ channel, onChanged, onClose }: Props) {
  const backingOff = channel.backingOff ?? 0;
  async function purge() {
    const purged = await send(api.purge(channel)).finally(onChanged);
    toast(`Purged ${plural(purged.count, "message")} from ${channel.name}.`);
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
        flight or delayed stay, and so do those that arrive from now on.
      </p>
    </FormDialog>
  );
}

/** No message can outlive its channel, so the count follows the `current` figures. */
export function DeleteDialog({ channel, current = channel, onChanged, onClose }: Props & { current?: ChannelDetails }) {
  async function remove() {
    const deleted = await send(api.deleteChannel(channel)).finally(onChanged);
    toast(`Deleted ${channel.name} with ${plural(deleted.count, "message")}.`);
    navigate(link(["channels"]));
  }
  const messages = plural(backlogOf(current) + current.delayed, "message");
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
        {channel.kind === "events_store" && " and all saved offsets"}, and whatever arrives until you confirm. It cannot
        be undone.
      </p>
      {channel.kind === "events_store" && current.consumers > 0 && (
        <Notice tone="warning">
          Subscribers are connected. Stop Kafka consumers first, or they keep their positions and skip records of a new
          topic with this name.
        </Notice>
      )}
    </FormDialog>
  );
}

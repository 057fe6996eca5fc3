import { useState } from "preact/hooks";
import { send } from "../../api/client";
import { api } from "../../api/routes";
import type { ChannelId, Message } from "../../api/types";
import { FormDialog } from "../../components/Dialog";
import { toast } from "../../components/Toast";
import { copyOf, messageForm, messageOf, type Template } from "../../lib/message";
import { withPartition } from "../../lib/record";
import { MessageFields } from "../messages/MessageFields";

interface Props {
  channel: ChannelId;
  /** What the form of a new message starts with. */
  template?: Template;
  /** The message of which a copy is sent. */
  original?: Message;
  onSent?: () => void;
  onClose: () => void;
}

export function SendDialog({ channel, template: suggested = {}, original, onSent, onClose }: Props) {
  const [template] = useState(original ? copyOf(original) : suggested);
  const [form, setForm] = useState(messageForm(template));
  const isQueue = channel.kind === "queues";

  async function submit() {
    const message = messageOf(form, template, isQueue);
    const tags = original ? withPartition(message.tags ?? {}, original) : message.tags;
    const { id, duplicate } = await send(api.sendMessage(channel, { ...message, tags }));
    if (duplicate) {
      throw new Error(`Nothing was stored: the dedupBy rule of ${channel.name} remembers a message with the same key.`);
    }

    toast(`Sent message ${id} to ${channel.name}.`);
    onSent?.();
  }

  return (
    <FormDialog title={`Send to ${channel.name}`} shape="wide" submitLabel="Send" onSubmit={submit} onClose={onClose}>
      {original && isQueue && (
        <p class="muted">The original stays. Its delay and its limits are copied, and are under More options.</p>
      )}
      <MessageFields form={form} onChange={setForm} isQueue={isQueue} hasId bodyRows={8} />
    </FormDialog>
  );
}

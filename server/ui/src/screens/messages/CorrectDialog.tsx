import { useState } from "preact/hooks";
import { send } from "../../api/client";
import { api } from "../../api/routes";
import type { Message, SeenChannel } from "../../api/types";
import { FormDialog } from "../../components/Dialog";
import { Field } from "../../components/Fields";
import { toast } from "../../components/Toast";
import { messageForm, messageOf } from "../../lib/message";
import { MessageFields } from "./MessageFields";

/** A binding records its dead letter in these tags, which a correction cannot change. */
const RECORD_TAGS = ["x-error", "x-attempts", "x-source", "x-source-kind", "x-binding"];

function editable(message: Message): Message {
  if (!message.source?.binding) return message;

  const tags = Object.entries(message.tags).filter(([name]) => !RECORD_TAGS.includes(name));
  return { ...message, tags: Object.fromEntries(tags) };
}

function effectOn({ reason, delayedId }: Message): string {
  if (reason != null) return "replaces the dead letter in one step. It keeps its id and its policy.";
  if (delayedId) return "replaces this one in one step. It keeps its id, its policy and its due time.";
  return "replaces this one in one step, at the end of the queue. It keeps its id, its policy and its expiration, and stays ahead of the later messages of its key.";
}

interface Props {
  channel: SeenChannel;
  message: Message;
  onCorrected: () => void;
  onClose: () => void;
}

export function CorrectDialog({ channel, message, onCorrected, onClose }: Props) {
  const template = editable(message);
  const [form, setForm] = useState(messageForm(template));
  const [to, setTo] = useState("");
  const isDeadLetter = message.reason != null;
  const binding = message.source?.binding;

  async function submit() {
    const { metadata, tags, body, bodyBase64 } = messageOf(form, template, false);
    const correction = { to: to.trim() || undefined, metadata, tags, body, bodyBase64 };
    const { id, queue } = await send(api.correct(channel, message, correction));

    toast(
      `Stored the corrected message ${id} in ${queue}, and removed the ${isDeadLetter ? "dead letter" : "original"}.`,
    );
    onCorrected();
  }

  return (
    <FormDialog
      title={message.sequence ? `Correct #${message.sequence}` : "Correct the delayed message"}
      shape="wide"
      submitLabel="Replace"
      onSubmit={submit}
      onClose={onClose}
    >
      <p class="muted">The corrected message {effectOn(message)}</p>
      {isDeadLetter && (
        <Field
          label="Target queue"
          placeholder={message.origin ?? (binding ? `The binding ${binding}` : "")}
          value={to}
          onInput={setTo}
        />
      )}
      <MessageFields form={form} onChange={setForm} isQueue={false} bodyRows={8} />
    </FormDialog>
  );
}

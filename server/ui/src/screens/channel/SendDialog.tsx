import { useState } from "preact/hooks";
import { send } from "../../api/client";
import { api } from "../../api/routes";
import type { ChannelId, NewMessage } from "../../api/types";
import { FormDialog } from "../../components/Dialog";
import { Field, MoreOptions, Select } from "../../components/Fields";
import { toast } from "../../components/Toast";

interface Props {
  channel: ChannelId;
  /** The message to start from. */
  template?: Pick<NewMessage, "body" | "bodyBase64" | "metadata" | "tags">;
  onSent?: () => void;
  onClose: () => void;
}

const tagsText = (tags: Record<string, string> = {}) =>
  Object.entries(tags)
    .map(([name, value]) => `${name}=${value}`)
    .join("\n");

function parseTags(text: string): Record<string, string> {
  const lines = text.split("\n").filter((line) => line.trim());
  return Object.fromEntries(
    lines.map((line) => {
      const equals = line.indexOf("=");
      if (equals < 1) throw new Error(`Write the tag “${line}” as name=value.`);
      return [line.slice(0, equals).trim(), line.slice(equals + 1)];
    }),
  );
}

export function SendDialog({ channel, template = {}, onSent, onClose }: Props) {
  const [form, setForm] = useState({
    body: template.bodyBase64 ?? template.body ?? "",
    encoding: template.bodyBase64 == null ? "text" : "base64",
    tags: tagsText(template.tags),
    metadata: template.metadata ?? "",
    id: "",
    delay: "",
    expiration: "",
    maxReceives: "",
    deadLetterQueue: "",
  });
  const setter = (name: keyof typeof form) => (value: string) => setForm((old) => ({ ...old, [name]: value }));
  const bind = (name: keyof typeof form) => ({ value: form[name], onInput: setter(name) });
  const isQueue = channel.kind === "queues";

  async function submit() {
    const policy = {
      delaySeconds: Number(form.delay),
      expirationSeconds: Number(form.expiration),
      maxReceiveCount: Number(form.maxReceives),
      deadLetterQueue: form.deadLetterQueue.trim(),
    };
    const message: NewMessage = {
      id: form.id || undefined,
      metadata: form.metadata,
      // Unedited tags are passed on as they are, because a value may contain a line break.
      tags: form.tags === tagsText(template.tags) ? template.tags : parseTags(form.tags),
      [form.encoding === "text" ? "body" : "bodyBase64"]: form.body,
      policy: isQueue ? policy : undefined,
    };
    const { id } = await send(api.sendMessage(channel, message));
    toast(`Sent message ${id} to ${channel.name}.`);
    onSent?.();
  }

  return (
    <FormDialog title={`Send to ${channel.name}`} shape="wide" submitLabel="Send" onSubmit={submit} onClose={onClose}>
      <Field label={form.encoding === "text" ? "Body" : "Body in Base64"} rows={8} {...bind("body")} />
      <Field label="Tags" rows={2} hint="One name=value per line." {...bind("tags")} />
      <MoreOptions>
        <Select
          label="Encoding"
          value={form.encoding}
          onChange={setter("encoding")}
          options={[
            ["text", "Text"],
            ["base64", "Base64"],
          ]}
        />
        <Field label="Message id" placeholder="Generated" {...bind("id")} />
        <Field label="Metadata" {...bind("metadata")} />
        {isQueue && (
          <>
            <Field label="Delay in seconds" type="number" placeholder="None" {...bind("delay")} />
            <Field label="Time to live in seconds" type="number" placeholder="Unlimited" {...bind("expiration")} />
            <Field label="Max deliveries" type="number" placeholder="The broker's limit" {...bind("maxReceives")} />
            <Field label="Dead-letter queue" placeholder="None" {...bind("deadLetterQueue")} />
          </>
        )}
      </MoreOptions>
    </FormDialog>
  );
}

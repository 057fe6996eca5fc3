import { useState } from "preact/hooks";
import { send } from "../../api/client";
import { api } from "../../api/routes";
import type { ChannelId } from "../../api/types";
import { FormDialog } from "../../components/Dialog";
import { Field } from "../../components/Fields";
import { toast } from "../../components/Toast";

interface Props {
  channel: ChannelId;
  /** The queue's `delayKey` setting, such as `tags.document`. */
  delayKey: string;
  onCanceled: () => void;
  onClose: () => void;
}

export function CancelDialog({ channel, delayKey, onCanceled, onClose }: Props) {
  const [key, setKey] = useState("");
  async function cancel() {
    // The browser resolves these path segments even if they are encoded, so the DELETE would go to another route.
    if (key === "." || key === "..")
      throw new Error(`The key “${key}” cannot be part of a URL. Cancel it with an SDK.`);
    const { cancelled } = await send(api.cancelDelayed(channel, key));
    if (!cancelled) throw new Error("No delayed message has this key. The message may already be due.");
    toast(`Canceled the delayed message with the key ${key}.`);
    onCanceled();
  }
  return (
    <FormDialog title="Cancel a delayed message" submitLabel="Cancel the message" onSubmit={cancel} onClose={onClose}>
      <Field
        label="Key"
        required
        value={key}
        onInput={setKey}
        hint={
          <>
            The exact value of the message's <code>{delayKey.replace(/^tags\./, "")}</code> tag.
          </>
        }
      />
      <p>The message is deleted and never delivered. This cannot be undone.</p>
    </FormDialog>
  );
}

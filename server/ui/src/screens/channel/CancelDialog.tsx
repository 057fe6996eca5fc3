import { useState } from "preact/hooks";
import { send } from "../../api/client";
import { api } from "../../api/routes";
import type { SeenChannel } from "../../api/types";
import { FormDialog } from "../../components/Dialog";
import { Field } from "../../components/Fields";
import { toast } from "../../components/Toast";

interface Props {
  channel: SeenChannel;
  /** The queue's `delayKey` setting, such as `tags.document`. */
  delayKey: string;
  /** Called after each attempt, so that the screen shows what the queue holds now. */
  onChanged: () => void;
  onClose: () => void;
}

export function CancelDialog({ channel, delayKey, onChanged, onClose }: Props) {
  const [key, setKey] = useState("");
  async function cancel() {
    const { cancelled } = await send(api.cancelDelayed(channel, key)).finally(onChanged);
    if (!cancelled) throw new Error("No delayed message has this key. The message may already be due.");
    toast(`Canceled the delayed message with the key ${key}.`);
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
            The exact value of the message's <code>{delayKey.replace(/^tags\./, "")}</code>
            {delayKey === "metadata" ? "." : " tag."}
          </>
        }
      />
      <p>The message is deleted and never delivered. This cannot be undone.</p>
    </FormDialog>
  );
}

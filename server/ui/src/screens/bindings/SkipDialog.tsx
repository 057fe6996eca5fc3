import { useState } from "preact/hooks";
import { send, statusOf } from "../../api/client";
import { useResource } from "../../api/resource";
import { api } from "../../api/routes";
import type { SkippedMessage } from "../../api/types";
import { Json } from "../../components/Code";
import { FormDialog } from "../../components/Dialog";
import { Field } from "../../components/Fields";
import { ErrorNotice, Loading, Notice } from "../../components/States";
import { Facts, Prose } from "../../components/Text";
import { toast } from "../../components/Toast";
import { bytes, count } from "../../lib/format";

/** What to say of a message that has not become a dead letter. */
const OTHER_OUTCOMES = {
  delivered: "was not skipped: the target has now accepted it.",
  canceled: "was not skipped: the binding or its queue was paused or stopped first.",
  pending: "is not skipped yet. It becomes a dead letter if its current or next attempt fails.",
};

/** Shows the message that blocks a binding, and skips only that one first. */
export function SkipDialog({ name, onClose }: { name: string; onClose: () => void }) {
  const preview = useResource(api.previewSkip(name), 0);
  const [typed, setTyped] = useState("1");
  const [outcome, setOutcome] = useState<string>();
  const message = preview.error ? undefined : preview.data;

  async function skip() {
    if (!message?.token) return;
    const max = Number(typed);
    const result = await send(api.skipBindingMessage(name, message.token, max)).catch((error) => {
      if (statusOf(error) === 409) preview.reload();
      throw error;
    });

    const { messageId, outcome = "pending" } = result;
    if (outcome === "skipped") {
      toast(`Skipped message ${messageId}.${max > 1 ? ` Up to ${count(max - 1)} more follow if they fail too.` : ""}`);
      onClose();
    } else {
      const text = `Message ${messageId} ${OTHER_OUTCOMES[outcome]}`;
      toast(text);
      setOutcome(text);
    }
  }

  return (
    <FormDialog
      title="Skip the blocking message"
      shape="wide"
      submitLabel="Skip"
      staysOpen
      disabled={!message || outcome !== undefined}
      onSubmit={skip}
      onClose={onClose}
    >
      {preview.loading && <Loading />}
      <ErrorNotice error={preview.error} isChange={false} />
      {message && (
        <>
          <Blocker message={message} />
          <p>The message moves to the dead-letter queue, from where you can redrive it.</p>
          <Field
            label="Number of messages"
            type="number"
            required
            value={typed}
            onInput={setTyped}
            hint="Further messages are skipped only if they fail too, and only until the target accepts one."
          />
        </>
      )}
      {outcome && <Notice tone="warning">{outcome}</Notice>}
    </FormDialog>
  );
}

function Blocker({ message: { messageId, error, size = 0, preview } }: { message: SkippedMessage }) {
  const isCut = preview != null && new Blob([preview]).size < size;
  return (
    <>
      <Facts
        facts={[
          ["Message id", <bdi>{messageId}</bdi>],
          ["Error", <Prose text={error} />],
          ["Size", isCut ? `${bytes(size)}, of which this is the start` : bytes(size)],
        ]}
      />
      {preview && <Json text={preview} />}
    </>
  );
}

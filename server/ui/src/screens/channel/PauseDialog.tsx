import { send } from "../../api/client";
import { api } from "../../api/routes";
import type { ChannelId } from "../../api/types";
import { FormDialog } from "../../components/Dialog";
import { toast } from "../../components/Toast";

interface Props {
  queue: ChannelId;
  /** Pauses only this key. The empty one stands for the messages without a key. */
  queueKey?: string;
  onClose: () => void;
}

export function PauseDialog({ queue, queueKey, onClose }: Props) {
  const subject = queueKey == null ? "queue" : "key";

  async function pause() {
    await send(queueKey == null ? api.controlQueue(queue, "pause") : api.controlKey(queue, queueKey, "pause"));
    toast(queueKey == null ? `Paused ${queue.name}.` : `Paused a key of ${queue.name}.`);
  }
  return (
    <FormDialog title={`Pause the ${subject}`} submitLabel="Pause" onSubmit={pause} onClose={onClose}>
      <p>
        Consumers and bindings get no more messages {queueKey === "" && "without a key "}
        {queueKey && (
          <>
            with the key <bdi class="mono">{queueKey}</bdi>{" "}
          </>
        )}
        until you resume the {subject}. Sends go on, messages in flight can still be settled, and waiting messages can
        still expire.
      </p>
    </FormDialog>
  );
}

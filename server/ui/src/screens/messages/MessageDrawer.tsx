import { useState } from "preact/hooks";
import { statusOf } from "../../api/client";
import { POLL_INTERVAL_MS, useResource } from "../../api/resource";
import { api } from "../../api/routes";
import type { ChannelDetails, JobAction, Message, MessageId } from "../../api/types";
import { Button } from "../../components/Button";
import { Dialog } from "../../components/Dialog";
import { ErrorNotice, Failure, Loading, Notice } from "../../components/States";
import { bytes } from "../../lib/format";
import { SendDialog } from "../channel/SendDialog";
import { CorrectDialog } from "./CorrectDialog";
import { JobButtons } from "./JobDialog";
import { MessageContents } from "./MessageContents";

/** A larger message is loaded only once. */
const MAX_POLLED_BYTES = 128 * 1024;
/** A text area with more makes the page hang. */
const MAX_EDITED_BYTES = 4 * 1024 * 1024;

interface Props {
  /** Its `asOf` is that of the list. */
  channel: ChannelDetails;
  id: MessageId;
  /** The message as the list has it, with at most the start of its body. */
  listed?: Message;
  previous?: Message;
  next?: Message;
  /** Opens another message, or none. */
  onOpen: (message?: Message) => void;
  onJob: (action: JobAction, sequence: number) => void;
  /** Called when a copy was sent or the message was corrected. */
  onChanged: () => void;
}

/** Follows a message. Once it has left its channel, `message` is the last that was seen of it. */
function useMessage({ channel, id, listed }: Props) {
  const call = api.message(channel, id);
  const [last, setLast] = useState<{ path: string; message: Message }>();
  const known = last?.path === call.path ? last.message : listed;
  const isPolled = channel.kind === "queues" && (known?.size ?? 0) <= MAX_POLLED_BYTES;
  const resource = useResource(call, isPolled ? POLL_INTERVAL_MS : 0);
  if (resource.data && resource.data !== last?.message) setLast({ path: call.path, message: resource.data });

  const status = statusOf(resource.error);
  return { ...resource, message: known, hasLeft: status === 404 || status === 409 };
}

export function MessageDrawer(props: Props) {
  const { channel, id, previous, next, onOpen, onJob, onChanged } = props;
  const { message, hasLeft, error, reload } = useMessage(props);
  // A form keeps what it was opened for, whatever happens to the message or its channel.
  const [edit, setEdit] = useState<{ isCopy: boolean; message: Message; channel: ChannelDetails }>();
  const endEdit = () => setEdit(undefined);
  function changed() {
    onOpen();
    onChanged();
  }

  const tools = (
    <>
      <Button
        variant="quiet"
        icon="left"
        label="Previous message"
        disabled={!previous}
        onClick={() => onOpen(previous)}
      />
      <Button variant="quiet" icon="right" label="Next message" disabled={!next} onClick={() => onOpen(next)} />
    </>
  );
  return (
    <>
      <Dialog
        title={id.sequence ? `Message #${id.sequence}` : "Delayed message"}
        shape="drawer"
        tools={tools}
        onClose={() => (hasLeft ? changed() : onOpen())}
      >
        {/* biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard must be able to scroll it */}
        <div class="dialog-body" tabIndex={0}>
          {!message && (error ? <Failure error={error} retry={reload} /> : <Loading />)}
          {message && hasLeft && (
            <Notice tone="info">
              {id.sequence
                ? "This message has left the channel, or has returned to its end"
                : "This message is no longer delayed"}
              . Here is how it was.
            </Notice>
          )}
          {message && !hasLeft && <ErrorNotice error={error} isChange={false} />}
          {message && (
            <MessageContents
              message={hasLeft ? { ...message, status: null, holder: null } : message}
              isQueue={channel.kind === "queues"}
            />
          )}
        </div>
        {message && !hasLeft && (
          <Actions
            channel={channel}
            message={message}
            onEdit={(isCopy) => setEdit({ isCopy, message, channel })}
            onJob={onJob}
          />
        )}
      </Dialog>
      {edit?.isCopy && <SendDialog channel={channel} original={edit.message} onSent={changed} onClose={endEdit} />}
      {edit && !edit.isCopy && (
        <CorrectDialog channel={edit.channel} message={edit.message} onCorrected={changed} onClose={endEdit} />
      )}
    </>
  );
}

interface ActionsProps extends Pick<Props, "channel" | "onJob"> {
  message: Message;
  onEdit: (isCopy: boolean) => void;
}

function Actions({ channel, message, onEdit, onJob }: ActionsProps) {
  const { sequence } = message;
  const canChange = channel.canWrite && channel.kind === "queues";
  const canCopy = channel.canSend && !channel.mirror && message.reason == null;
  const fitsForm = message.size <= MAX_EDITED_BYTES;
  if (!canChange && !canCopy) return null;

  return (
    <footer>
      <div class="row">
        {!fitsForm && <span class="muted">Edit a body of over {bytes(MAX_EDITED_BYTES)} on the command line.</span>}
        {fitsForm && canChange && message.status !== "in_flight" && (
          <Button disabled={message.truncated} onClick={() => onEdit(false)}>
            Correct
          </Button>
        )}
        {fitsForm && canCopy && (
          <Button disabled={message.truncated} onClick={() => onEdit(true)}>
            Edit a copy
          </Button>
        )}
      </div>
      {canChange && sequence != null && (
        <JobButtons
          canRedrive={Boolean(message.origin ?? message.source?.binding)}
          onChoose={(action) => onJob(action, sequence)}
        />
      )}
    </footer>
  );
}

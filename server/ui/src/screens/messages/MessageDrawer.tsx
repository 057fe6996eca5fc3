import { useState } from "preact/hooks";
import { statusOf } from "../../api/client";
import { useResource } from "../../api/resource";
import { api } from "../../api/routes";
import type { ChannelDetails, JobAction, Message } from "../../api/types";
import { Button } from "../../components/Button";
import { Dialog } from "../../components/Dialog";
import { ErrorNotice, Failure, Loading, Notice } from "../../components/States";
import { Age, Facts } from "../../components/Text";
import { bytes, count, dateTime } from "../../lib/format";
import { readableTag } from "../../lib/message";
import { isKafkaRecord, keyOf } from "../../lib/record";
import { channelLink } from "../../lib/router";
import { SendDialog } from "../channel/SendDialog";
import { Body } from "./Body";
import { CorrectDialog } from "./CorrectDialog";
import { JobButtons } from "./JobDialog";
import { MessageStatus } from "./MessageStatus";

interface Props {
  channel: ChannelDetails;
  sequence?: number;
  /** The message as the list has it, with at most the start of its body. */
  listed?: Message;
  previous?: Message;
  next?: Message;
  /** Opens another message, or none. */
  onOpen: (message?: Message) => void;
  onJob: (action: JobAction, sequence: number) => void;
  onCorrected: () => void;
}

export function MessageDrawer({ channel, sequence, listed, previous, next, onOpen, onJob, onCorrected }: Props) {
  const needsLoading = sequence !== undefined && (!listed || listed.truncated);
  const whole = useResource(needsLoading ? api.message(channel, sequence) : undefined, 0);
  const message = whole.data ?? listed;
  const [isEditing, setEditing] = useState(false);
  const isDeadLetter = sequence !== undefined && message?.reason != null;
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
        title={sequence ? `Message #${sequence}` : "Delayed message"}
        shape="drawer"
        tools={tools}
        onClose={() => onOpen()}
      >
        {/* biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard must be able to scroll it */}
        <div class="dialog-body" tabIndex={0}>
          {!message && (whole.error ? <Failure error={whole.error} retry={whole.reload} /> : <Loading />)}
          {message &&
            (statusOf(whole.error) === 404 ? (
              <Notice tone="info">This message has left the channel since the list was loaded.</Notice>
            ) : (
              <ErrorNotice error={whole.error} isChange={false} />
            ))}
          {message && <MessageContents message={message} isQueue={channel.kind === "queues"} />}
        </div>
        {message && (isDeadLetter ? channel.canWrite : channel.canSend && !channel.mirror) && (
          <footer>
            <Button disabled={message.truncated} onClick={() => setEditing(true)}>
              {isDeadLetter ? "Correct" : "Edit a copy"}
            </Button>
            {channel.canWrite && channel.kind === "queues" && sequence && (
              <JobButtons
                canRedrive={Boolean(message.origin ?? message.source?.binding)}
                onChoose={(action) => onJob(action, sequence)}
              />
            )}
          </footer>
        )}
      </Dialog>
      {isEditing && message && !isDeadLetter && (
        <SendDialog channel={channel} template={message} onClose={() => setEditing(false)} />
      )}
      {isEditing && message && isDeadLetter && (
        <CorrectDialog
          channel={channel}
          sequence={sequence}
          letter={message}
          onCorrected={onCorrected}
          onClose={() => setEditing(false)}
        />
      )}
    </>
  );
}

export function MessageContents({ message, isQueue }: { message: Message; isQueue: boolean }) {
  const { origin, reason, summary, attempts, source } = message;
  const tags = Object.entries(message.tags);
  const isRecord = isKafkaRecord(message);
  const key = keyOf(message);
  const when = (time?: string | null) =>
    time && (
      <>
        {dateTime(time)}{" "}
        <span class="muted">
          (<Age time={time} />)
        </span>
      </>
    );
  return (
    <>
      <Body message={message} />
      <Facts
        facts={[
          ["Partition", isRecord && message.partition],
          ["Offset", isRecord && message.offset],
          ["Key", key && <span class="mono">{key}</span>],
          ["Origin", origin && <a href={channelLink({ kind: "queues", name: origin })}>{origin}</a>],
          ["Source", !origin && source && [source.kind, source.channel].filter(Boolean).join("/")],
          ["Binding", source?.binding],
          ["Reason", reason && <b>{summary || reason}</b>],
          ["In full", summary && summary !== reason ? reason : null],
          ["Attempts", attempts != null && count(attempts)],
          [
            "Status",
            message.status && (
              <span>
                <MessageStatus message={message} />
              </span>
            ),
          ],
          [
            "Held by",
            message.holder &&
              `${message.holder.clientId} (${message.holder.address ?? "a binding"}) at node ${message.holder.node}`,
          ],
          ["Id", <span class="mono">{message.id}</span>],
          [isQueue || message.sequence != null ? "Stored" : "Received", when(message.time)],
          ["Due", when(message.dueAt)],
          ["Expires", when(message.expiresAt)],
          ["Sender", message.clientId || null],
          ["Deliveries", isQueue && count(message.receiveCount)],
          ["Size", bytes(message.size)],
          ["Metadata", message.metadata || null],
        ]}
      />
      {tags.length > 0 && (
        <section class="stack tight">
          <h3>Tags</h3>
          <Facts facts={tags.map(([name, value]) => [name, readableTag(value)])} />
        </section>
      )}
    </>
  );
}

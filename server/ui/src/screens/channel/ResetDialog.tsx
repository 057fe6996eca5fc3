import { useState } from "preact/hooks";
import { send } from "../../api/client";
import { useResource } from "../../api/resource";
import { api } from "../../api/routes";
import type { ResetResult, ResetTarget, SeenChannel, SubscriberId } from "../../api/types";
import { FormDialog } from "../../components/Dialog";
import { Field, Select } from "../../components/Fields";
import { ErrorNotice, Notice } from "../../components/States";
import { toast } from "../../components/Toast";
import { useDebounced } from "../../lib/debounce";
import { parsePosition, timeHint } from "../../lib/filter";
import { count, plural } from "../../lib/format";

const CHOICES = {
  first: "From the oldest event",
  last: "With new events only",
  time: "From a time",
  offset: "From an offset",
  sequence: "From a sequence",
};
type Choice = keyof typeof CHOICES;

function fieldOf(choice: Choice): { label: string; hint: string } | undefined {
  if (choice === "time") return { label: "Time", hint: timeHint() };
  if (choice === "offset") return { label: "Offset", hint: "The number that the table will show as its offset." };
  if (choice === "sequence") return { label: "Sequence", hint: "The sequence of the next event that it receives." };
  return undefined;
}

function targetOf(choice: Choice, text: string): ResetTarget | undefined {
  if (choice === "first" || choice === "last") return choice;

  const position = parsePosition(text);
  if (typeof position === "string") return choice === "time" ? position : undefined;
  if (position === undefined || choice === "time") return undefined;
  // An offset is the sequence of the last event that counts as received, and Kafka's offset of the next one.
  return choice === "offset" ? position + 1 : position;
}

function effectOf({ before, after }: ResetResult): string {
  const lag = `Its lag goes from ${count(before.lag)} to ${count(after.lag)}.`;
  if (after.partitions) return `This sets its offset in ${plural(after.partitions, "partition")}. ${lag}`;
  if (after.lag === before.lag) return "This does not change what it receives next.";

  const events = plural(Math.abs(after.lag - before.lag), "event");
  const effect = after.lag > before.lag ? `It receives ${events} again.` : `It skips ${events}.`;

  return `${effect} Its offset goes from ${before.sequence} to ${after.sequence}. ${lag}`;
}

interface Props {
  channel: SeenChannel;
  subscriber: SubscriberId;
  /** Whether it has an offset in each partition, so that no single number fits. */
  isPartitioned: boolean;
  onClose: () => void;
}

export function ResetDialog({ subscriber, isPartitioned, onClose, ...props }: Props) {
  const [channel] = useState(props.channel);
  const [choice, setChoice] = useState<Choice>("first");
  const [typed, setTyped] = useState("");
  const settled = useDebounced(typed);
  const to = targetOf(choice, settled);
  const preview = useResource(to === undefined ? undefined : api.resetSubscriber(channel, subscriber, to, true));
  const isCurrent = settled === typed;
  const result = isCurrent && !preview.loading && !preview.error ? preview.data : undefined;

  async function reset() {
    if (to === undefined || !result) return;

    // Events that arrived after the preview are not skipped.
    const shown = to === "last" && !isPartitioned ? result.after.sequence + 1 : to;
    const { before, after } = await send(api.resetSubscriber(channel, subscriber, shown, false));
    toast(`Reset ${subscriber.name}. Its lag is ${count(after.lag)}, and was ${count(before.lag)}.`);
  }

  const field = fieldOf(choice);
  const choices = Object.entries(CHOICES) as [Choice, string][];
  return (
    <FormDialog
      title={`Reset ${subscriber.name}`}
      submitLabel="Reset"
      confirmName={subscriber.name}
      disabled={!result}
      onSubmit={reset}
      onClose={onClose}
    >
      <Select
        label="Continue"
        value={choice}
        onChange={setChoice}
        options={choices.filter(([one]) => !isPartitioned || (one !== "offset" && one !== "sequence"))}
      />
      {field && <Field {...field} value={typed} onInput={setTyped} />}
      {isCurrent && typed.trim() && to === undefined && <Notice tone="warning">This is not a valid {choice}.</Notice>}
      {result && (
        <Notice tone="info" isQuiet>
          {effectOf(result)} Its open subscriptions end and resume there.
        </Notice>
      )}
      {isCurrent && <ErrorNotice error={preview.error} isChange={false} />}
    </FormDialog>
  );
}

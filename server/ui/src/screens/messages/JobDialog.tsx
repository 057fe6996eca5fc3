// Starts a job: first its count, then its progress.

import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { send, statusOf } from "../../api/client";
import { refreshAll, useResource } from "../../api/resource";
import { api } from "../../api/routes";
import type { Job, JobAction, JobPreview, NewJob } from "../../api/types";
import { Button } from "../../components/Button";
import { Dialog, FormDialog } from "../../components/Dialog";
import { Field, MoreOptions } from "../../components/Fields";
import { Outcome } from "../../components/Outcomes";
import { ErrorNotice, Notice } from "../../components/States";
import { useDebounced } from "../../lib/debounce";
import { count, plural } from "../../lib/format";
import { link } from "../../lib/router";
import { CancelButton, conditionsOf, isActive, JobProgress, VERBS } from "../JobProgress";

const PROGRESS_INTERVAL_MS = 500;

export function JobButtons(props: { scope?: string; canRedrive: boolean; onChoose: (action: JobAction) => void }) {
  const title = (action: JobAction) => [VERBS[action].present, props.scope].filter(Boolean).join(" ");
  return (
    <div class="row">
      <Button onClick={() => props.onChoose("delete")}>{title("delete")}</Button>
      <Button onClick={() => props.onChoose("move")}>{title("move")}</Button>
      {props.canRedrive && (
        <Button variant="primary" icon="redrive" onClick={() => props.onChoose("redrive")}>
          {title("redrive")}
        </Button>
      )}
    </div>
  );
}

export function DelayedJobButtons({ scope, onChoose }: { scope: string; onChoose: (action: JobAction) => void }) {
  return (
    <div class="row">
      <Button onClick={() => onChoose("delete")}>Delete {scope}</Button>
      <Button icon="send" onClick={() => onChoose("deliver")}>
        Deliver {scope} now
      </Button>
    </div>
  );
}

interface Props {
  /** The action and the messages. The dialog adds the target and the limits. */
  scope: NewJob;
  /** Called when the job has ended or was rejected, or when the user stops watching it. */
  onChanged: () => void;
  onClose: () => void;
}

interface Started {
  job: Job;
  /** The least number of messages that the preview promised. */
  expected: number;
}

export function JobDialog({ scope, onChanged, onClose }: Props) {
  const [started, setStarted] = useState<Started>();
  if (started) return <Watch started={started} onChanged={onChanged} onClose={onClose} />;
  return <Confirm scope={scope} onStarted={setStarted} onChanged={onChanged} onClose={onClose} />;
}

function Summary({ scope, preview }: { scope: NewJob; preview: JobPreview }) {
  const conditions = conditionsOf(scope);
  return (
    <p>
      <b class="large">
        {preview.exact ? "" : "At least "}
        {plural(preview.count, "message")}
      </b>
      <span class="muted">
        of {count(preview.total)} {scope.state === "delayed" && "delayed "}in <bdi>{scope.channel}</bdi>
        {conditions && `, where ${conditions}`}
      </span>
    </p>
  );
}

const EFFECTS: Record<JobAction, string> = {
  redrive: "Each message returns to its origin unless you set a target, and its delivery count starts over.",
  move: "Each message moves to the end of the target queue.",
  delete: "The messages are deleted. This cannot be undone.",
  deliver: "Each message joins the end of the queue now, instead of when it is due.",
};

/** A move cannot be checked before it has a target, but it matches the same messages as a deletion. */
function previewOf(scope: NewJob, target: string) {
  if (target) return api.previewJob({ ...scope, to: target });

  return api.previewJob({ ...scope, action: scope.action === "move" ? "delete" : scope.action });
}

function Confirm({ scope, onStarted, onChanged, onClose }: Props & { onStarted: (started: Started) => void }) {
  const { action } = scope;
  const [to, setTo] = useState("");
  const [limit, setLimit] = useState("");
  const [rate, setRate] = useState("");
  const target = useDebounced(to.trim());
  // A new target needs a new preview, which must cover the same messages as the first.
  const asOf = useRef(scope.asOf);
  const call = useMemo(() => previewOf({ ...scope, asOf: asOf.current }, target), [scope, target]);
  const preview = useResource(call, 0);
  const matches = preview.data;
  asOf.current ??= matches?.asOf;
  const inFlight = matches?.inFlight ?? 0;
  const reachable = Math.max((matches?.count ?? 0) - inFlight, 0);
  const expected = Math.min(reachable, Number(limit) || reachable);
  const affected = matches?.exact ? plural(expected, "message") : "the matches";

  const isReplaced = statusOf(preview.error) === 409;
  // biome-ignore lint/correctness/useExhaustiveDependencies: runs once, when the queue turns out to be another one
  useEffect(() => {
    if (isReplaced) onChanged();
  }, [isReplaced]);

  async function start() {
    const options = { to: to.trim() || undefined, limit: Number(limit) || undefined, rate: Number(rate) || undefined };
    try {
      onStarted({ job: await send(api.startJob({ ...scope, ...options, asOf: asOf.current })), expected });
      return new Outcome("ok", "The job has started. Jobs shows its progress.");
    } catch (thrown) {
      onChanged();
      throw thrown;
    }
  }

  return (
    <FormDialog
      title={`${VERBS[action].present} messages`}
      submitLabel={matches ? `${VERBS[action].present} ${affected}` : VERBS[action].present}
      confirmName={action === "delete" ? scope.channel : undefined}
      disabled={!matches || (matches.exact && reachable === 0)}
      staysOpen
      onSubmit={start}
      onClose={onClose}
    >
      <div role="status">
        {matches ? <Summary scope={scope} preview={matches} /> : !preview.error && <p class="large muted">Counting…</p>}
      </div>
      <ErrorNotice error={preview.error} isChange={false} />
      {action === "redrive" && !target && matches?.exact && matches.count === 0 && matches.total > 0 && (
        <Notice tone="info">
          Only messages with an origin that you may write to are counted. For others, set a target queue under More
          options.
        </Notice>
      )}
      {inFlight > 0 && (
        <Notice tone="warning">
          A consumer holds {plural(inFlight, "selected message")}, which the job would skip. Pause the queue, and try
          again when the consumer has returned {inFlight === 1 ? "it" : "them"}.
        </Notice>
      )}
      <p>
        {EFFECTS[action]} Messages that {scope.state !== "delayed" && "are in flight or "}arrive from now on are left
        alone.
      </p>
      {action === "move" && <Field label="Target queue" required value={to} onInput={setTo} />}
      <MoreOptions>
        {action === "redrive" && (
          <Field label="Target queue" placeholder="Each message's origin" value={to} onInput={setTo} />
        )}
        <Field label="Max messages" type="number" placeholder="All" value={limit} onInput={setLimit} />
        <Field label="Max messages per second" type="number" placeholder="Unlimited" value={rate} onInput={setRate} />
      </MoreOptions>
    </FormDialog>
  );
}

function Watch({ started, onChanged, onClose }: Omit<Props, "scope"> & { started: Started }) {
  const [job, setJob] = useState(started.job);
  const missed = job.state === "done" ? started.expected - job.done - job.skipped : 0;
  const isRunning = isActive(job);
  const progress = useResource(isRunning ? api.job(job.id) : undefined, PROGRESS_INTERVAL_MS);
  if (progress.data && progress.data !== job) setJob(progress.data);
  // biome-ignore lint/correctness/useExhaustiveDependencies: runs once, when the job ends
  useEffect(() => {
    if (isRunning) return;
    onChanged();
    refreshAll();
  }, [isRunning]);
  function close() {
    if (isRunning) onChanged();
    onClose();
  }
  return (
    <Dialog title={`${VERBS[job.spec.action].present} messages`} onClose={close}>
      <div class="dialog-body">
        <div role="status">
          <JobProgress job={job} />
        </div>
        {missed > 0 && (
          <Notice tone="warning">
            The job missed {plural(missed, "message")} that a consumer took meanwhile, and may have returned to the end
            of the queue. To reach such messages, pause the queue and repeat the job.
          </Notice>
        )}
        <ErrorNotice error={progress.error} isChange={false} />
        {isRunning && (
          <p class="muted">
            The job continues if you close this. <a href={link(["jobs"])}>Jobs</a> shows its progress.
          </p>
        )}
      </div>
      <footer>
        {job.canCancel && <CancelButton job={job} />}
        <Button variant="primary" onClick={close}>
          {isRunning ? "Continue in the background" : "Done"}
        </Button>
      </footer>
    </Dialog>
  );
}

// What the list of jobs and the dialog that starts one have in common.
import { useAction } from "../api/action";
import { send } from "../api/client";
import { api } from "../api/routes";
import type { Job, JobAction, NewJob } from "../api/types";
import { Button } from "../components/Button";
import { ErrorNotice } from "../components/States";
import { Badge, Prose, type Tone } from "../components/Text";
import { describeCondition } from "../lib/filter";
import { count, plural, sentence } from "../lib/format";

export const VERBS: Record<JobAction, { present: string; past: string }> = {
  redrive: { present: "Redrive", past: "redriven" },
  move: { present: "Move", past: "moved" },
  delete: { present: "Delete", past: "deleted" },
  deliver: { present: "Deliver", past: "released" },
};

const TONES: Record<Job["state"], Tone | undefined> = {
  running: "info",
  waiting: "warning",
  done: "ok",
  canceled: undefined,
  failed: "error",
};

export const isActive = ({ state }: Job) => state === "running" || state === "waiting";

export function conditionsOf({ filter = {}, text }: NewJob): string {
  const conditions = Object.entries(filter).map(([key, condition]) => describeCondition(key, condition));
  return [...(text ? [`the text contains “${text}”`] : []), ...conditions].join(" and ");
}

export function JobProgress({ job }: { job: Job }) {
  const total = Math.max(job.total, 1);
  const didNothing = job.state === "done" && job.done === 0;
  const tone = didNothing || (job.state === "done" && job.skipped > 0) ? "warning" : TONES[job.state];
  return (
    <div class="stack tight">
      <div class="row">
        <Badge tone={tone}>{didNothing ? "nothing changed" : job.state}</Badge>
        <span>
          {plural(job.done, "message")} {VERBS[job.spec.action].past}
          {job.skipped > 0 &&
            `, ${count(job.skipped)} skipped (${job.spec.state === "delayed" ? "already due" : "in flight or without a target"})`}
        </span>
      </div>
      <progress
        class={tone}
        aria-label="Messages scanned"
        max={total}
        value={job.state === "done" ? total : job.scanned}
      />
      {job.error && (
        <p class="muted">
          <Prose text={sentence(job.error)} />
        </p>
      )}
    </div>
  );
}

export function CancelButton({ job }: { job: Job }) {
  const action = useAction();
  return (
    <>
      <ErrorNotice error={action.error} />
      <Button disabled={action.busy} onClick={() => action.run(() => send(api.cancelJob(job.id)))}>
        Cancel job
      </Button>
    </>
  );
}

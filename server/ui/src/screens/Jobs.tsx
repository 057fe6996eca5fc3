import { usePages } from "../api/resource";
import { api } from "../api/routes";
import type { Job } from "../api/types";
import { Screen } from "../components/Screen";
import { Empty, Loaded } from "../components/States";
import { PagedTable } from "../components/Table";
import { Age, None } from "../components/Text";
import { count, duration, plural } from "../lib/format";
import { channelLink, link } from "../lib/router";
import { CancelButton, conditionsOf, JobProgress, VERBS } from "./JobProgress";

function Description({ job: { spec } }: { job: Job }) {
  const queue = (name: string) => <a href={channelLink({ kind: "queues", name })}>{name}</a>;
  const conditions = conditionsOf(spec);
  const details = [
    spec.sequences
      ? `${plural(spec.sequences.length, "selected message")}`
      : conditions
        ? `Where ${conditions}`
        : "All messages",
    spec.limit && `at most ${count(spec.limit)}`,
    spec.rate && `${count(spec.rate)} per second`,
  ];
  return (
    <>
      <p>
        {VERBS[spec.action].present} {spec.state === "delayed" && "delayed messages "}from {queue(spec.channel)}
        {spec.to && <> to {queue(spec.to)}</>}
      </p>
      <small>{details.filter(Boolean).join(", ")}</small>
    </>
  );
}

export function JobsScreen() {
  const pages = usePages(api.jobs());
  return (
    <Screen
      title="Jobs"
      summary="Redrives, moves and deletions. A job survives a failover, and canceling it undoes nothing."
    >
      <Loaded resource={pages}>
        {({ items }) => (
          <PagedTable
            label="Jobs"
            pages={pages}
            rowKey={(job) => job.id}
            empty={
              <Empty icon="jobs" title="No jobs yet">
                Start one from the messages of a queue, or from the <a href={link(["dead-letters"])}>dead letters</a>.
              </Empty>
            }
            columns={[
              { title: "Job", type: "name", cell: (job) => <Description job={job} /> },
              { title: "Progress", type: "text", cell: (job) => <JobProgress job={job} /> },
              { title: "Started", cell: (job) => <Age time={job.createdAt} /> },
              { title: "By", cell: (job) => (job.creator ? <span class="clipped">{job.creator}</span> : <None />) },
              {
                title: "Took",
                type: "number",
                minor: true,
                cell: ({ createdAt, finishedAt }) =>
                  finishedAt ? duration(Math.ceil((Date.parse(finishedAt) - Date.parse(createdAt)) / 1000)) : <None />,
              },
              items.some((job) => job.canCancel) && {
                title: "Actions",
                type: "actions",
                cell: (job) => job.canCancel && <CancelButton job={job} />,
              },
            ]}
          />
        )}
      </Loaded>
    </Screen>
  );
}

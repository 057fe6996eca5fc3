import { useState } from "preact/hooks";
import { type Action, useAction } from "../../api/action";
import { send } from "../../api/client";
import { usePages } from "../../api/resource";
import { api } from "../../api/routes";
import type { Schedule, ScheduleSpec } from "../../api/types";
import { useSession } from "../../auth/session";
import { Button } from "../../components/Button";
import { Screen } from "../../components/Screen";
import { Empty, ErrorNotice, Loaded } from "../../components/States";
import { PagedTable } from "../../components/Table";
import { Age } from "../../components/Text";
import { toast } from "../../components/Toast";
import { channelLink, link } from "../../lib/router";
import { StateBadge, sourceText } from "../Definition";
import { ScheduleDialog } from "./ScheduleDialog";

export function TargetLink({ spec: { kind = "queues", channel } }: { spec: ScheduleSpec }) {
  return <a href={channelLink({ kind, name: channel })}>{channel}</a>;
}

/** Missing for a schedule whose definition says `paused`, because `resume` does not override that. */
export function PauseButton({ schedule: { name, spec, status }, action }: { schedule: Schedule; action: Action }) {
  if (spec.paused) return null;
  const isPaused = status.state === "paused";
  const title = isPaused ? "Resume" : "Pause";
  async function toggle() {
    await send(api.controlSchedule(name, isPaused ? "resume" : "pause"));
    toast(`${title}d ${name}.`);
  }
  return (
    <Button label={`${title} ${name}`} disabled={action.busy} onClick={() => action.run(toggle)}>
      {title}
    </Button>
  );
}

export function SchedulesScreen() {
  const pages = usePages(api.schedules());
  const { admin } = useSession();
  const action = useAction();
  const [isCreating, setCreating] = useState(false);
  const create = (
    <Button icon="plus" onClick={() => setCreating(true)}>
      New schedule
    </Button>
  );
  return (
    <Screen title="Schedules" summary="Messages that the broker sends at set times." actions={admin && create}>
      <ErrorNotice error={action.error} />
      <Loaded resource={pages}>
        {() => (
          <PagedTable
            label="Schedules"
            pages={pages}
            rowKey={(schedule) => schedule.name}
            empty={
              <Empty icon="schedules" title="No schedules">
                A schedule sends a message to a queue, or stores an event, at the times of a cron expression.
              </Empty>
            }
            columns={[
              {
                title: "Name",
                type: "name",
                cell: ({ name, status }) => (
                  <>
                    <a href={link(["schedules", name])}>{name}</a>
                    {status.error && <small class="preview">{status.error}</small>}
                  </>
                ),
              },
              { title: "State", cell: ({ status }) => <StateBadge status={status} /> },
              {
                title: "Cron",
                type: "text",
                cell: ({ spec }) => (
                  <>
                    <code>{spec.cron}</code>
                    <small>{spec.zone ?? "UTC"}</small>
                  </>
                ),
              },
              { title: "Channel", type: "text", minor: true, cell: ({ spec }) => <TargetLink spec={spec} /> },
              { title: "Source", minor: true, cell: sourceText },
              { title: "Last tick", cell: ({ status }) => <Age time={status.lastTick} /> },
              { title: "Next tick", cell: ({ status }) => <Age time={status.nextTick} /> },
              admin && {
                title: "Actions",
                type: "actions",
                cell: (schedule) => <PauseButton schedule={schedule} action={action} />,
              },
            ]}
          />
        )}
      </Loaded>
      {isCreating && <ScheduleDialog onClose={() => setCreating(false)} />}
    </Screen>
  );
}

import { useState } from "preact/hooks";
import { useAction } from "../../api/action";
import { send } from "../../api/client";
import { useResource } from "../../api/resource";
import { api } from "../../api/routes";
import type { NewMessage, Schedule } from "../../api/types";
import { useSession } from "../../auth/session";
import { Button } from "../../components/Button";
import { Json } from "../../components/Code";
import { FormDialog } from "../../components/Dialog";
import { Card, Screen } from "../../components/Screen";
import { ErrorNotice, Loaded, Notice } from "../../components/States";
import { Age, Facts, None } from "../../components/Text";
import { toast } from "../../components/Toast";
import { count, dateTime, duration } from "../../lib/format";
import { KINDS } from "../../lib/kinds";
import { link, navigate } from "../../lib/router";
import { DefinitionButtons, DefinitionNotices, StateBadge } from "../Definition";
import { ScheduleDialog } from "./ScheduleDialog";
import { PauseButton, TargetLink } from "./Schedules";

export function ScheduleScreen({ name }: { name: string }) {
  const resource = useResource(api.schedule(name));
  const { admin } = useSession();
  const pause = useAction();
  // A dialog keeps the revision that it was opened with, so that the broker rejects it after a concurrent change.
  const [dialog, setDialog] = useState<{ action: "edit" | "delete" | "fire"; schedule: Schedule }>();
  const schedule = resource.data;
  const close = () => setDialog(undefined);
  const actions = admin && schedule && (
    <>
      <Button icon="send" onClick={() => setDialog({ action: "fire", schedule })}>
        Fire now
      </Button>
      <PauseButton schedule={schedule} action={pause} />
      <DefinitionButtons definition={schedule} onChoose={(action) => setDialog({ action, schedule })} />
    </>
  );
  return (
    <Screen
      title={name}
      parent={{ title: "Schedules", href: link(["schedules"]) }}
      badges={schedule && <StateBadge status={schedule.status} />}
      actions={actions}
    >
      <ErrorNotice error={pause.error} />
      <Loaded resource={resource}>{(data) => <Contents schedule={data} />}</Loaded>
      {dialog?.action === "edit" && <ScheduleDialog schedule={dialog.schedule} onClose={close} />}
      {dialog?.action === "fire" && <FireDialog schedule={dialog.schedule} onClose={close} />}
      {dialog?.action === "delete" && <DeleteDialog schedule={dialog.schedule} onClose={close} />}
    </Screen>
  );
}

function Tick({ time }: { time?: string | null }) {
  if (!time) return <None />;
  return (
    <>
      {dateTime(time)}{" "}
      <span class="muted">
        (<Age time={time} />)
      </span>
    </>
  );
}

function Contents({ schedule }: { schedule: Schedule }) {
  const { spec, status } = schedule;
  return (
    <>
      <DefinitionNotices definition={schedule} noun="schedule" />
      {spec.paused && (
        <Notice tone="info">
          The definition says <code>paused: true</code>. To resume the schedule, change its definition.
        </Notice>
      )}
      <div class="columns">
        <Card title="Ticks">
          <div class="card-body stack tight">
            <Facts
              facts={[
                ["Cron", <code>{spec.cron}</code>],
                ["Time zone", spec.zone ?? "UTC"],
                [KINDS[spec.kind ?? "queues"].one, <TargetLink spec={spec} />],
                ["Last tick", <Tick time={status.lastTick} />],
                ["Next tick", <Tick time={status.nextTick} />],
              ]}
            />
          </div>
        </Card>
        <Card title="Message">
          <div class="card-body stack tight">
            <ScheduledMessage message={spec.message ?? {}} />
          </div>
        </Card>
      </div>
    </>
  );
}

function ScheduledMessage({ message: { body, bodyBase64, metadata, tags = {}, policy } }: { message: NewMessage }) {
  const text = bodyBase64 ?? body;
  // A valid message has a body or metadata, so the broker has withheld this one.
  if (!text && !metadata) return <p class="muted">Seeing the message needs the Read permission on its channel.</p>;
  const { delaySeconds, expirationSeconds, maxReceiveCount, deadLetterQueue } = policy ?? {};
  return (
    <>
      {text && <Json text={text} />}
      <Facts
        facts={[
          ["Encoding", bodyBase64 ? "Base64" : null],
          ["Metadata", metadata || null],
          ...Object.entries(tags).map(([name, value]): [string, string] => [`Tag ${name}`, value]),
          ["Delay", delaySeconds ? duration(delaySeconds) : null],
          ["Time to live", expirationSeconds ? duration(expirationSeconds) : null],
          ["Max deliveries", maxReceiveCount ? count(maxReceiveCount) : null],
          ["Dead-letter queue", deadLetterQueue || null],
        ]}
      />
    </>
  );
}

function FireDialog({ schedule: { name, spec }, onClose }: { schedule: Schedule; onClose: () => void }) {
  async function fire() {
    const { id, duplicate } = await send(api.fireSchedule(name));
    toast(duplicate ? "Nothing was stored: the channel's rule took the message for a duplicate." : `Sent ${id}.`);
  }
  return (
    <FormDialog title="Fire the schedule now" submitLabel="Fire" onSubmit={fire} onClose={onClose}>
      <p>
        This sends the schedule's message to <b>{spec.channel}</b> once. Its ticks come as they would have.
      </p>
    </FormDialog>
  );
}

function DeleteDialog({ schedule, onClose }: { schedule: Schedule; onClose: () => void }) {
  const { name, shadowed } = schedule;
  async function remove() {
    await send(api.deleteSchedule(schedule));
    toast(`Deleted the ${shadowed ? "ignored definition of the " : ""}schedule ${name}.`);
    navigate(link(["schedules"]));
  }
  return (
    <FormDialog
      title={shadowed ? "Delete the ignored definition" : "Delete the schedule"}
      submitLabel="Delete"
      confirmName={name}
      onSubmit={remove}
      onClose={onClose}
    >
      <p>
        {shadowed
          ? "This deletes the definition from the API. The schedule from the file stays in force."
          : "The schedule stops and its definition is deleted. The messages that it has sent stay."}
      </p>
    </FormDialog>
  );
}

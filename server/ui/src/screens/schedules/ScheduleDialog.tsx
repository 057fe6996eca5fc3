import { useState } from "preact/hooks";
import { send } from "../../api/client";
import { api } from "../../api/routes";
import type { ChannelKind, Schedule, ScheduleSpec } from "../../api/types";
import type { Revision } from "../../components/Conflict";
import { FormDialog } from "../../components/Dialog";
import { Field, Select } from "../../components/Fields";
import { Notice } from "../../components/States";
import { Prose } from "../../components/Text";
import { toast } from "../../components/Toast";
import { dateTime, sentence } from "../../lib/format";
import { ALL_KINDS, KINDS } from "../../lib/kinds";
import { messageForm, messageOf } from "../../lib/message";
import { link, navigate } from "../../lib/router";
import { MessageFields } from "../messages/MessageFields";

const STORED_KINDS = ALL_KINDS.filter((kind) => KINDS[kind].isStored);

/** Edits `schedule`, or creates one. */
export function ScheduleDialog({ schedule, onClose }: { schedule?: Schedule; onClose: () => void }) {
  const template = schedule?.spec.message ?? {};
  const [form, setForm] = useState({
    name: schedule?.name ?? "",
    cron: schedule?.spec.cron ?? "",
    zone: schedule?.spec.zone ?? "",
    channel: schedule?.spec.channel ?? "",
  });
  const [kind, setKind] = useState<ChannelKind>(schedule?.spec.kind ?? "queues");
  const [paused, setPaused] = useState(schedule?.spec.paused ?? false);
  const [message, setMessage] = useState(messageForm(template));
  const bind = (field: keyof typeof form) => ({
    value: form[field],
    onInput: (value: string) => setForm((old) => ({ ...old, [field]: value })),
  });
  const name = form.name.trim();

  function submit(revision: Revision, dryRun: boolean) {
    const spec: ScheduleSpec = {
      cron: form.cron.trim(),
      zone: form.zone.trim() || undefined,
      kind,
      channel: form.channel.trim(),
      message: messageOf(message, template, kind === "queues"),
      paused,
    };
    return send(api.saveSchedule(name, spec, revision, dryRun));
  }
  async function validate(revision: Revision) {
    const { nextTick, warning } = (await submit(revision, true)).status;
    return (
      <Notice tone={warning ? "warning" : "ok"}>
        The definition is valid.
        {nextTick && ` The next tick is at ${dateTime(nextTick)}.`}
        {warning && <Prose text={` ${sentence(warning)}`} />}
      </Notice>
    );
  }
  async function save(revision: Revision) {
    const { warning } = (await submit(revision, false)).status;
    toast(`Saved the schedule ${name}${warning ? ", with a warning" : ""}.`);
    navigate(link(["schedules", name]));
  }

  return (
    <FormDialog
      title={schedule ? `Edit ${name}` : "New schedule"}
      shape="wide"
      submitLabel="Save"
      disabled={!name}
      edits={schedule && { revision: schedule.revision, current: api.schedule(schedule.name) }}
      onSubmit={save}
      onCheck={validate}
      onClose={onClose}
    >
      {!schedule && <Field label="Name" required {...bind("name")} />}
      <Field
        label="Cron expression"
        required
        hint={<Prose text="Minute, hour, day, month and day of the week, such as `30 2 * * MON-FRI`; or `@hourly`." />}
        {...bind("cron")}
      />
      <div class="field-grid">
        <Field label="Time zone" placeholder="UTC" hint={<Prose text="Such as `Europe/Berlin`." />} {...bind("zone")} />
        <Select
          label="Kind"
          value={kind}
          onChange={setKind}
          options={STORED_KINDS.map((one) => [one, KINDS[one].one])}
        />
        <Field label="Channel" required {...bind("channel")} />
        {schedule?.spec.paused && (
          <Select
            label="Paused by its definition"
            value={paused ? "yes" : "no"}
            onChange={(value) => setPaused(value === "yes")}
            options={[
              ["yes", "Yes"],
              ["no", "No"],
            ]}
          />
        )}
      </div>
      <MessageFields form={message} onChange={setMessage} isQueue={kind === "queues"} bodyRows={3} />
    </FormDialog>
  );
}

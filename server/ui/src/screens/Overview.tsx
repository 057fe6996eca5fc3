import { useAction } from "../api/action";
import { send } from "../api/client";
import { type Resource, SLOW_POLL_INTERVAL_MS, useResource } from "../api/resource";
import { api } from "../api/routes";
import type { Backups, Finding, Overview } from "../api/types";
import { useSession } from "../auth/session";
import { Button } from "../components/Button";
import { Icon } from "../components/Icon";
import { Card, Screen, Stats, Verdict } from "../components/Screen";
import { ErrorNotice, Loaded } from "../components/States";
import { Table } from "../components/Table";
import { Age, Prose } from "../components/Text";
import { toast } from "../components/Toast";
import { Traffic } from "../components/Traffic";
import { bytes, count, plural } from "../lib/format";
import { countProblems } from "../lib/problems";
import { useSeries } from "../lib/rates";
import { channelLink, link } from "../lib/router";
import { backlogOf } from "./channel/diagnose";
import { channelKey, useChannelColumns } from "./channelColumns";
import { FirstMessage } from "./FirstMessage";

const BACKUP_POLL_INTERVAL_MS = 500;

/** Requests a backup, and waits until the leader has saved it. */
async function backUpNow() {
  let request = await send(api.requestBackup());

  while (!request.backup) {
    if (request.error) throw new Error(`The backup failed: ${request.error}`);
    await new Promise((resolve) => setTimeout(resolve, BACKUP_POLL_INTERVAL_MS));
    request = await send(api.backupRequest(request.number));
  }
  toast(`Saved backup ${request.backup.id}.`);
}

export function OverviewScreen({ overview }: { overview: Resource<Overview> }) {
  const { admin } = useSession();
  const backup = useAction();
  const actions = admin && overview.data?.hasBucket && (
    <Button disabled={backup.busy} onClick={() => backup.run(backUpNow)}>
      {backup.busy ? "Backing up…" : "Back up now"}
    </Button>
  );

  return (
    <Screen title="Overview" actions={actions}>
      <ErrorNotice error={backup.error} />
      <Loaded resource={overview}>
        {(data) => (
          <>
            {overview.error ? (
              <Verdict
                tone="error"
                title="The state of the broker is unknown"
                detail="This node has stopped responding. In a cluster, every other node has this dashboard too."
              />
            ) : (
              <Health overview={data} />
            )}
            <FirstMessage isShown={data.totals.channels === 0} />
            {data.totals.channels > 0 && <Activity overview={data} />}
          </>
        )}
      </Loaded>
    </Screen>
  );
}

function remedyOf({ code, subject, kind }: Finding): [title: string, href: string] {
  const within = (list: string) => link(subject ? [list, subject] : [list]);
  if (code === "dead_letters") return ["Inspect", within("dead-letters")];
  if (code === "binding_waiting" || code === "unauthenticated_source") {
    return [subject ? "Open binding" : "Open bindings", within("bindings")];
  }
  if (code === "messages_dropped" && subject && !kind) return ["Open binding", within("bindings")];
  if (code === "schedule_warning" || code === "schedule_waiting")
    return [subject ? "Open schedule" : "Open schedules", within("schedules")];
  if (code === "quota_nearly_full" || code === "clients_throttled")
    return [subject ? "Open quota" : "Open quotas", link(["quotas"])];
  if (code === "backup_failing" || code === "backup_late")
    return ["Open backup settings", link(["config"], { search: "backup." })];
  if (["bucket_failing", "bucket_not_owned", "backup_incomplete", "objects_missing"].includes(code))
    return ["Open bucket settings", link(["config"], { search: "bucket." })];
  if (code === "expires_before_offload") return ["Open rules", link(["rules"], { kind: "events_store" })];
  if (code === "job_waiting") return ["Open jobs", link(["jobs"])];
  if (code === "transaction_blocking" && kind && subject)
    return ["Open transactions", channelLink({ kind, name: subject }, { tab: "partitions" })];
  if (kind && subject) return [kind === "queues" ? "Open queue" : "Open channel", channelLink({ kind, name: subject })];
  if (kind) return ["Open channels", link(["channels"], { kind })];
  if (code === "sends_rejected") return ["Open channels", link(["channels"])];
  return ["Open cluster", link(["cluster"])];
}

function LastBackup({ backups: { last, running, inherited } }: { backups: Backups }) {
  if (!last) return <>{running ? "A backup is running." : "No whole backup yet."}</>;

  return (
    <>
      Last backup: <Age time={last.savedAt} />, {bytes(last.bytes)}.{running && " The next one is running."}
      {inherited ? ` The bucket also keeps ${plural(inherited, "inherited backup")}.` : null}
    </>
  );
}

function Health({ overview: { problems, nodes, leader, backups } }: { overview: Overview }) {
  const { admin } = useSession();
  const cluster = nodes === 1 ? "One node." : `${nodes} nodes, ${leader ? `led by ${leader}` : "without a leader"}.`;
  const detail = (
    <>
      {cluster} {backups && <LastBackup backups={backups} />}
    </>
  );
  const worst = problems[0];
  if (!worst) return <Verdict tone="ok" title="Nothing needs attention" detail={detail} />;
  const total = countProblems(problems);
  const title = `${plural(total, "thing")} ${total === 1 ? "needs" : "need"} attention`;
  return (
    <Verdict tone={worst.severity} title={title} detail={detail}>
      <ul class="findings">
        {problems.map((finding, index) => {
          const [action, href] = remedyOf(finding);
          return (
            <li key={`${finding.code} ${finding.subject} ${index}`} class={finding.severity}>
              <Icon name={finding.severity} />
              <p>
                <span class="unseen">{finding.severity}: </span>
                <b>
                  <Prose text={finding.summary} />
                </b>{" "}
                <span class="muted">
                  <Prose text={finding.advice} />
                </span>
              </p>
              {(admin || !href.startsWith(link(["config"]))) && (
                <a class="button" href={href} aria-label={finding.subject ? `${action} ${finding.subject}` : undefined}>
                  {action}
                </a>
              )}
            </li>
          );
        })}
      </ul>
    </Verdict>
  );
}

function Activity({ overview: { totals, history, now, missing } }: { overview: Overview }) {
  const points = useSeries(history, {
    time: Date.parse(now) / 1000,
    sent: totals.sent,
    delivered: totals.delivered,
    backlog: backlogOf(totals),
    missing: missing.join(),
  });
  const { storedBytes } = totals;
  return (
    <>
      <Stats
        stats={[
          {
            label: "Waiting",
            value: count(totals.ready),
            href: link(["channels"], { kind: "queues", sort: "messages" }),
          },
          { label: "In flight", value: count(totals.inFlight) },
          ...(totals.limited ? [{ label: "Limited", value: count(totals.limited) }] : []),
          ...(totals.behindKey ? [{ label: "Behind a key", value: count(totals.behindKey) }] : []),
          ...(totals.backingOff ? [{ label: "Backing off", value: count(totals.backingOff) }] : []),
          { label: "Delayed", value: count(totals.delayed) },
          {
            label: "Dead letters",
            value: count(totals.deadLetters),
            href: link(["dead-letters"]),
            tone: totals.deadLetters > 0 ? "warning" : undefined,
          },
          { label: "Consumers", value: count(totals.consumers) },
          { label: "Stored", value: bytes(totals.bytes), href: link(["channels"], { sort: "bytes" }) },
          ...(storedBytes === totals.bytes ? [] : [{ label: "On disk", value: bytes(storedBytes) }]),
          ...(totals.offloadedBytes ? [{ label: "Offloaded", value: bytes(totals.offloadedBytes) }] : []),
        ]}
      />
      <Traffic points={points} hasBacklog />
      <LongestWaits channels={totals.channels} />
    </>
  );
}

function LongestWaits({ channels }: { channels: number }) {
  const queues = useResource(api.channels({ kind: "queues", sort: "oldest", limit: 5 }), SLOW_POLL_INTERVAL_MS);
  const columns = useChannelColumns(queues, false);
  const waiting = queues.data?.items.filter((queue) => queue.oldestAt) ?? [];
  if (waiting.length === 0) return null;
  return (
    <Card title="Longest waits" actions={<a href={link(["channels"])}>All channels ({count(channels)})</a>}>
      <Table label="Longest waits" columns={columns} rows={waiting} rowKey={channelKey} />
    </Card>
  );
}

import { useState } from "preact/hooks";
import { useAction } from "../../api/action";
import { send } from "../../api/client";
import { useResource } from "../../api/resource";
import { api } from "../../api/routes";
import type { ChannelDetails, ChannelId } from "../../api/types";
import { useSession } from "../../auth/session";
import { Button } from "../../components/Button";
import { Screen, type Stat, Stats, Tabs } from "../../components/Screen";
import { ErrorNotice, Loaded, Notice } from "../../components/States";
import { Age, Badge } from "../../components/Text";
import { Traffic } from "../../components/Traffic";
import { bytes, capitalize, count, plural } from "../../lib/format";
import { KINDS } from "../../lib/kinds";
import { useSeries } from "../../lib/rates";
import { link, linkWith, useRoute } from "../../lib/router";
import { Declaration } from "../exchanges/Topology";
import { Messages } from "../messages/Messages";
import { Tail } from "../messages/Tail";
import { CancelDialog } from "./CancelDialog";
import { Consumers, Details } from "./Details";
import { backlogOf, diagnose } from "./diagnose";
import { Keys } from "./Keys";
import { Partitions } from "./Partitions";
import { PauseDialog } from "./PauseDialog";
import { DeleteDialog, PurgeDialog } from "./RemoveDialogs";
import { SendDialog } from "./SendDialog";
import { Subscribers } from "./Subscribers";

export function ChannelScreen({ id }: { id: ChannelId }) {
  const resource = useResource(api.channel(id));
  const [dialog, setDialog] = useState<"send" | "cancel" | "pause" | "purge" | "delete">();
  // Counts this screen's own changes, after which the list of messages is loaded again.
  const [changes, setChanges] = useState(0);
  const resume = useAction();
  const channel = resource.data;
  // An open dialog keeps the channel that it was opened for, even if another one takes its name.
  const [seen, setSeen] = useState(channel);
  if (!dialog && seen !== channel) setSeen(channel);
  const close = () => setDialog(undefined);
  const changed = () => setChanges((old) => old + 1);
  const delayKey = seen?.settings.find((setting) => setting.name === "delayKey")?.value;
  const sendButton = channel?.canSend && !channel.mirror && KINDS[id.kind].canSend && (
    <Button icon="send" onClick={() => setDialog("send")}>
      Send a message
    </Button>
  );
  const writeButtons = channel?.canWrite && (
    <>
      {delayKey && <Button onClick={() => setDialog("cancel")}>Cancel a delayed message</Button>}
      {id.kind === "queues" && !channel.paused && <Button onClick={() => setDialog("pause")}>Pause</Button>}
      {(channel.paused || channel.waitUntil) && (
        <Button
          variant="primary"
          disabled={resume.busy}
          onClick={() => resume.run(() => send(api.controlQueue(id, "resume")))}
        >
          Resume
        </Button>
      )}
      {id.kind === "queues" && <Button onClick={() => setDialog("purge")}>Purge</Button>}
      {KINDS[id.kind].isStored && !channel.partitionOf && (
        <Button onClick={() => setDialog("delete")}>Delete channel</Button>
      )}
    </>
  );
  return (
    <Screen
      title={id.name}
      parent={{ title: "Channels", href: link(["channels"]) }}
      badges={
        <>
          <Badge>{KINDS[id.kind].one}</Badge>
          {channel?.paused && <Badge tone="warning">paused</Badge>}
          {channel?.pausedKeys ? <Badge tone="warning">{plural(channel.pausedKeys, "paused key")}</Badge> : null}
          {channel?.declaration?.exclusive && <Badge tone="info">exclusive</Badge>}
          {channel?.declaration?.autoDelete && <Badge tone="info">auto-delete</Badge>}
          {channel?.mirror && <Badge tone="info">mirror</Badge>}
          {channel?.compactedBy && <Badge tone="info">compacted by {channel.compactedBy}</Badge>}
        </>
      }
      actions={
        <>
          {sendButton}
          {writeButtons}
        </>
      }
    >
      <ErrorNotice error={resume.error} />
      <Loaded resource={resource}>
        {(data) => (
          <>
            <Activity channel={data} />
            <Sections channel={data} changes={changes} />
          </>
        )}
      </Loaded>
      {dialog === "send" && <SendDialog channel={id} onSent={changed} onClose={close} />}
      {dialog === "cancel" && seen && delayKey && (
        <CancelDialog channel={seen} delayKey={delayKey} onChanged={changed} onClose={close} />
      )}
      {dialog === "pause" && <PauseDialog queue={id} onClose={close} />}
      {dialog === "purge" && seen && <PurgeDialog channel={seen} onChanged={changed} onClose={close} />}
      {dialog === "delete" && seen && (
        <DeleteDialog channel={seen} current={channel} onChanged={changed} onClose={close} />
      )}
    </Screen>
  );
}

const hasSetting = (channel: ChannelDetails, ...names: string[]) =>
  channel.settings.some((setting) => names.includes(setting.name));

const RATES = ["maxDeliveryRate", "maxDeliveryRatePerKey"];

function statsOf(channel: ChannelDetails): Stat[] {
  const receivers = { label: `${capitalize(KINDS[channel.kind].receiver)}s`, value: count(channel.consumers) };
  const oldest = { label: "Oldest", value: <Age time={channel.oldestAt} bare /> };
  const size = { label: "Size", value: bytes(channel.bytes) };
  if (channel.kind === "events_store") {
    const stored = { label: "On disk", value: bytes(channel.storedBytes) };
    const offloaded = channel.offloadedBytes ? [{ label: "Offloaded", value: bytes(channel.offloadedBytes) }] : [];
    return [{ label: "Events", value: count(channel.ready) }, oldest, receivers, size, stored, ...offloaded];
  }
  if (channel.kind !== "queues") {
    const { sent, delivered } = channel.totals;
    return [{ label: "Sent", value: count(sent) }, { label: "Delivered", value: count(delivered) }, receivers];
  }
  const backingOff = channel.backingOff ?? 0;
  const showsBackoff = backingOff > 0 || hasSetting(channel, "backoff");
  const behindKey = channel.behindKey ?? 0;
  const showsKeys = behindKey > 0 || hasSetting(channel, "orderBy");
  const limited = channel.limited ?? 0;
  const showsLimits = limited > 0 || hasSetting(channel, "maxInFlight", "maxInFlightPerKey", ...RATES);
  return [
    { label: "Waiting", value: count(channel.ready) },
    { label: "In flight", value: count(channel.inFlight) },
    ...(showsLimits ? [{ label: "Limited", value: count(limited) }] : []),
    ...(showsKeys ? [{ label: "Behind a key", value: count(behindKey) }] : []),
    ...(showsBackoff ? [{ label: "Backing off", value: count(backingOff) }] : []),
    { label: "Delayed", value: count(channel.delayed) },
    oldest,
    receivers,
    size,
  ];
}

function Activity({ channel }: { channel: ChannelDetails }) {
  const points = useSeries(channel.history, {
    time: Date.parse(channel.now) / 1000,
    sent: channel.totals.sent,
    delivered: channel.totals.delivered,
    backlog: backlogOf(channel),
    missing: channel.missing.join(),
  });
  const isQueue = channel.kind === "queues";
  const diagnosis = isQueue && diagnose({ ...channel, hasRate: hasSetting(channel, ...RATES) }, points.at(-1));
  return (
    <>
      {diagnosis && (
        <Notice tone={diagnosis.tone} isQuiet>
          {diagnosis.text}
        </Notice>
      )}
      {channel.mirror && (
        <Notice tone="info" isQuiet>
          This topic is a mirror. Until the cutover, it accepts only the records that a binding copies from its source.
        </Notice>
      )}
      <Stats stats={statsOf(channel)} />
      <Traffic points={points} hasBacklog={isQueue} />
    </>
  );
}

function Sections({ channel, changes }: { channel: ChannelDetails; changes: number }) {
  const { query } = useRoute();
  const { admin } = useSession();
  const hasKeys = hasSetting(channel, "fairBy", "orderBy") || Boolean(channel.pausedKeys);
  const sections = [
    ...(KINDS[channel.kind].isStored ? ["messages"] : []),
    ...(hasKeys && channel.canRead ? ["keys"] : []),
    ...(channel.kind === "events_store" ? ["offsets", "partitions"] : []),
    ...(channel.declaration || channel.exchangeBindings?.length ? ["declaration"] : []),
    ...(admin ? ["clients"] : []),
    "details",
    ...(channel.canRead && (channel.kind === "events" || channel.kind === "events_store") ? ["tail"] : []),
  ];
  const current = sections.find((section) => section === query.get("tab")) ?? sections[0];
  const tabs = sections.map((tab) => ({
    title: tab === "tail" ? "Live tail" : capitalize(tab),
    href: linkWith({ tab, message: null }),
    isCurrent: tab === current,
  }));
  return (
    <>
      <Tabs label="Channel" tabs={tabs} />
      {current === "messages" && <Messages channel={channel} changes={changes} />}
      {current === "keys" && <Keys channel={channel} />}
      {current === "tail" && <Tail channel={channel} />}
      {current === "offsets" && <Subscribers channel={channel} />}
      {current === "partitions" && <Partitions channel={channel} />}
      {current === "declaration" && <Declaration channel={channel} />}
      {current === "clients" && <Consumers channel={channel} />}
      {current === "details" && <Details channel={channel} />}
    </>
  );
}

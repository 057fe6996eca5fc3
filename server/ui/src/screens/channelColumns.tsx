import type { Resource } from "../api/resource";
import type { Channel, Page } from "../api/types";
import type { Column } from "../components/Table";
import { Age, Badge, Figure } from "../components/Text";
import { bytes, compact, plural, rate } from "../lib/format";
import { KINDS } from "../lib/kinds";
import { type Reading, useRates } from "../lib/rates";
import { channelLink } from "../lib/router";

export const channelKey = ({ kind, name }: Channel) => `${kind}/${name}`;

/** The columns of a table of channels, with rates measured between the polls of `list`. */
export function useChannelColumns(list: Resource<Page<Channel>>, showsKind: boolean): (Column<Channel> | false)[] {
  const { data, updatedAt = 0 } = list;
  const readingOf = ({ totals }: Channel): Reading => ({
    time: updatedAt / 1000,
    sent: totals.sent,
    delivered: totals.delivered,
    backlog: 0,
    missing: data?.missing.join() ?? "",
  });
  const ratesOf = useRates(new Map(data?.items.map((channel) => [channelKey(channel), readingOf(channel)])));
  const isQueue = (channel: Channel) => channel.kind === "queues";
  const ifStored = (channel: Channel, value: number) => (KINDS[channel.kind].isStored ? value : undefined);
  return [
    {
      title: "Name",
      type: "name",
      cell: (channel) => (
        <>
          <a href={channelLink(channel)}>{channel.name}</a>{" "}
          {channel.deadLetterCount ? (
            <Badge tone="warning">{plural(channel.deadLetterCount, "dead letter")}</Badge>
          ) : (
            isQueue(channel) && channel.ready > 0 && channel.consumers === 0 && <Badge>no consumer</Badge>
          )}
          {channel.paused && <Badge tone="warning">paused</Badge>}
          {channel.mirror && <Badge tone="info">mirror</Badge>}
          {channel.limited ? <Badge tone="info">{compact(channel.limited)} limited</Badge> : null}
          {channel.behindKey ? <Badge tone="info">{compact(channel.behindKey)} behind a key</Badge> : null}
          {channel.backingOff ? <Badge tone="info">{compact(channel.backingOff)} backing off</Badge> : null}
        </>
      ),
    },
    showsKind && { title: "Kind", cell: (channel) => <span class="muted">{KINDS[channel.kind].one}</span> },
    { title: "Messages", type: "number", cell: (channel) => <Figure value={ifStored(channel, channel.ready)} /> },
    { title: "Oldest", type: "number", cell: (channel) => <Age time={channel.oldestAt} bare /> },
    {
      title: "In flight",
      type: "number",
      minor: true,
      cell: (channel) => <Figure value={isQueue(channel) ? channel.inFlight : undefined} />,
    },
    {
      title: "In/s",
      type: "number",
      minor: true,
      cell: (channel) => <Figure value={ratesOf(channelKey(channel))?.sent} format={rate} />,
    },
    {
      title: "Out/s",
      type: "number",
      minor: true,
      cell: (channel) => <Figure value={ratesOf(channelKey(channel))?.delivered} format={rate} />,
    },
    { title: "Consumers", type: "number", cell: (channel) => <Figure value={channel.consumers} /> },
    {
      title: "Size",
      type: "number",
      minor: true,
      cell: (channel) => <Figure value={ifStored(channel, channel.bytes)} format={bytes} />,
    },
    data?.items.some((channel) => channel.storedBytes !== channel.bytes) === true && {
      title: "On disk",
      type: "number",
      minor: true,
      cell: (channel) => <Figure value={ifStored(channel, channel.storedBytes)} format={bytes} />,
    },
    data?.items.some((channel) => channel.offloadedBytes) === true && {
      title: "Offloaded",
      type: "number",
      minor: true,
      cell: (channel) => (
        <Figure value={channel.kind === "events_store" ? channel.offloadedBytes : undefined} format={bytes} />
      ),
    },
  ];
}

import { statusOf } from "../../api/client";
import { useResource } from "../../api/resource";
import { api } from "../../api/routes";
import type { ChannelId, KafkaGroup, Topic } from "../../api/types";
import { Card } from "../../components/Screen";
import { Empty, Loaded, Notice } from "../../components/States";
import { Table } from "../../components/Table";
import { Badge, Figure } from "../../components/Text";
import { bytes, plural } from "../../lib/format";
import { channelLink, link, useRoute } from "../../lib/router";
import { Transactions } from "./Transactions";

/** How many groups the API returns with a topic. */
const MAX_GROUPS = 100;

/** The channel as Kafka clients see it. Choosing a group adds its members, and its offset in each partition. */
export function Partitions({ channel }: { channel: ChannelId }) {
  const resource = useResource(api.partitions(channel));
  const { query } = useRoute();
  const parent = /^(.+)~\d+$/.exec(channel.name)?.[1];
  if (parent && statusOf(resource.error) === 404) {
    return (
      <Empty title="This channel is one partition">
        Its groups are shown with the topic{" "}
        <a href={channelLink({ kind: channel.kind, name: parent }, { tab: "partitions" })}>{parent}</a>.
      </Empty>
    );
  }
  return (
    <Loaded resource={resource}>
      {(topic) => {
        const chosen = query.get("group");
        const group = chosen ? topic.groups.find(({ name }) => name === chosen) : topic.groups[0];
        return (
          <>
            <Transactions topic={channel.name} />
            {topic.groups.length >= MAX_GROUPS && (
              <Notice tone="info">
                This tab shows only the first {MAX_GROUPS} groups.{" "}
                <a href={link(["groups"], { search: channel.name })}>See all groups</a> with their lag.
              </Notice>
            )}
            <Groups channel={channel} topic={topic} />
            {group && group.members.length > 0 && <Members group={group} />}
            <Extents channel={channel} topic={topic} group={group} />
          </>
        );
      }}
    </Loaded>
  );
}

/** Counts the partitions that have records but no offset of the group. Its lag leaves them out. */
function countUncommitted({ partitions }: Topic, { offsets }: KafkaGroup): number {
  const committed = new Set(offsets.map(({ partition }) => partition));
  return partitions.filter((it) => it.records && !committed.has(it.partition)).length;
}

function Groups({ channel, topic }: { channel: ChannelId; topic: Topic }) {
  const { groups } = topic;
  if (groups.length === 0)
    return <Empty title="No Kafka groups">A group appears here once a Kafka consumer joins it or commits.</Empty>;
  return (
    <Card title="Kafka groups">
      <Table
        label="Kafka groups"
        rows={groups}
        rowKey={({ name }) => name}
        columns={[
          {
            title: "Group",
            type: "name",
            cell: (group) => {
              const uncommitted = countUncommitted(topic, group);
              return (
                <>
                  <a href={channelLink(channel, { tab: "partitions", group: group.name })}>
                    <bdi>{group.name}</bdi>
                  </a>{" "}
                  {uncommitted > 0 && <Badge tone="warning">no offset in {plural(uncommitted, "partition")}</Badge>}
                </>
              );
            },
          },
          { title: "State", cell: ({ state }) => <State state={state} /> },
          { title: "Assignor", minor: true, cell: ({ assignor }) => assignor },
          { title: "Members", type: "number", cell: ({ members }) => <Figure value={members.length} /> },
          { title: "Lag", type: "number", cell: (it) => <Figure value={it.offsets.length > 0 ? it.lag : null} /> },
        ]}
      />
    </Card>
  );
}

function State({ state }: { state: string }) {
  return state.endsWith("Rebalance") ? <Badge tone="warning">rebalancing</Badge> : <Badge>{state.toLowerCase()}</Badge>;
}

function Members({ group }: { group: KafkaGroup }) {
  return (
    <Card title={`Members of ${group.name}`}>
      <Table
        label="Members"
        rows={group.members}
        rowKey={({ id }) => id}
        columns={[
          { title: "Client", type: "name", cell: ({ clientId }) => <bdi>{clientId}</bdi> },
          { title: "Address", cell: ({ host }) => host },
          { title: "Member", minor: true, cell: ({ id, instanceId }) => <bdi>{instanceId ?? id}</bdi> },
          { title: "Partitions", type: "text", cell: ({ partitions }) => partitions.join(", ") || "none" },
        ]}
      />
    </Card>
  );
}

function Extents({ channel, topic, group }: { channel: ChannelId; topic: Topic; group?: KafkaGroup }) {
  // Only with several partitions does each have a channel of its own.
  const nameOf = (partition: number) =>
    topic.partitions.length > 1 ? (
      <a href={channelLink({ kind: channel.kind, name: `${channel.name}~${partition}` })}>{partition}</a>
    ) : (
      partition
    );
  const offsets = new Map(group?.offsets.map((offset) => [offset.partition, offset]));
  return (
    <Card title={group ? `Partitions, with the offsets of ${group.name}` : "Partitions"}>
      <Table
        label="Partitions"
        rows={topic.partitions}
        rowKey={({ partition }) => partition}
        columns={[
          { title: "Partition", type: "name", cell: ({ partition }) => nameOf(partition) },
          { title: "Records", type: "number", cell: (it) => <Figure value={it.records} /> },
          { title: "Size", type: "number", minor: true, cell: (it) => bytes(it.bytes) },
          { title: "First offset", type: "number", minor: true, cell: ({ startOffset }) => startOffset },
          { title: "Next offset", type: "number", cell: ({ endOffset }) => endOffset },
          !!group && { title: "Committed", type: "number", cell: (it) => offsets.get(it.partition)?.offset ?? "none" },
          !!group && { title: "Lag", type: "number", cell: (it) => <Figure value={offsets.get(it.partition)?.lag} /> },
        ]}
      />
    </Card>
  );
}

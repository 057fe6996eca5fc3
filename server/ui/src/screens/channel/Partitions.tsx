import { useState } from "preact/hooks";
import { useResource } from "../../api/resource";
import { api } from "../../api/routes";
import type { ChannelDetails, KafkaGroup, Topic } from "../../api/types";
import { Button } from "../../components/Button";
import { Card } from "../../components/Screen";
import { Empty, Loaded, Notice } from "../../components/States";
import { Table } from "../../components/Table";
import { Badge, Figure } from "../../components/Text";
import { bytes, plural } from "../../lib/format";
import { channelLink, link, linkWith, useRoute } from "../../lib/router";
import { ResetDialog } from "./ResetDialog";
import { Transactions } from "./Transactions";

/** How many groups the API returns with a topic. */
const MAX_GROUPS = 100;

/** The channel as Kafka clients see it. Choosing a group adds its members, and its offset in each partition. */
export function Partitions({ channel }: { channel: ChannelDetails }) {
  const chosen = useRoute().query.get("group");
  const { kind, partitionOf } = channel;
  const resource = useResource(partitionOf ? undefined : api.partitions(channel, chosen));
  if (partitionOf) {
    return (
      <Empty title="This channel is one partition">
        Its groups are shown with the topic{" "}
        <a href={channelLink({ kind, name: partitionOf }, { tab: "partitions" })}>{partitionOf}</a>.
      </Empty>
    );
  }
  return (
    <Loaded resource={resource}>
      {(topic) => {
        const group = chosen ? topic.groups.find(({ name }) => name === chosen) : topic.groups[0];
        return (
          <>
            <Transactions topic={channel.name} />
            {topic.groups.length >= MAX_GROUPS && (
              <Notice tone="info">
                This tab lists only the first {MAX_GROUPS} groups.{" "}
                <a href={link(["groups"], { search: channel.name })}>See all groups</a> with their lag.
              </Notice>
            )}
            {chosen && !group && !resource.loading && (
              <Notice tone="warning">
                The group <bdi>{chosen}</bdi> has neither members nor offsets in this topic.
              </Notice>
            )}
            {group && group.members.length > 0 && <Members group={group} />}
            <Extents channel={channel} topic={topic} group={group} />
            <Groups topic={topic} />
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

function Groups({ topic }: { topic: Topic }) {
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
                  <a
                    href={linkWith({ group: group.name })}
                    onClick={() => document.querySelector(".tabs")?.scrollIntoView({ block: "nearest" })}
                  >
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

function Extents({ channel, topic, group }: { channel: ChannelDetails; topic: Topic; group?: KafkaGroup }) {
  const [resetting, setResetting] = useState<string>();
  // Only with several partitions does each have a channel of its own.
  const nameOf = (partition: number) =>
    topic.partitions.length > 1 ? (
      <a href={channelLink({ kind: channel.kind, name: `${channel.name}~${partition}` })}>{partition}</a>
    ) : (
      partition
    );
  const offsets = new Map(group?.offsets.map((offset) => [offset.partition, offset]));
  const reset =
    group &&
    offsets.size > 0 &&
    channel.canRead &&
    channel.canWrite &&
    (group.members.length > 0 ? (
      <span class="muted">To reset the group, stop its members.</span>
    ) : (
      <Button label={`Reset ${group.name}`} onClick={() => setResetting(group.name)}>
        Reset
      </Button>
    ));
  return (
    <Card title={group ? `Partitions, with the offsets of ${group.name}` : "Partitions"} actions={reset}>
      {resetting && (
        <ResetDialog
          channel={channel}
          subscriber={{ type: "group", name: resetting }}
          isPartitioned={topic.partitions.length > 1}
          onClose={() => setResetting(undefined)}
        />
      )}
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

import { useState } from "preact/hooks";
import type { ChannelDetails, ChannelSetting } from "../../api/types";
import { useSession } from "../../auth/session";
import { Button } from "../../components/Button";
import { Card } from "../../components/Screen";
import { Empty } from "../../components/States";
import { Table } from "../../components/Table";
import { Facts, Figure } from "../../components/Text";
import { bytes, count } from "../../lib/format";
import { KINDS } from "../../lib/kinds";
import { link, ruleLink } from "../../lib/router";
import { RULE_KINDS } from "../../lib/rules";
import { RuleDialog } from "../rules/RuleDialog";

export function Consumers({ channel }: { channel: ChannelDetails }) {
  return (
    <div class="card">
      {channel.clients.length === 0 ? (
        <Empty icon="clients" title={`No ${KINDS[channel.kind].receiver} is connected`} />
      ) : (
        <Table
          label="Clients"
          rows={channel.clients}
          rowKey={(_client, index) => index}
          columns={[
            {
              title: "Client",
              type: "name",
              cell: ({ clientId }) => <a href={link(["clients"], { search: clientId })}>{clientId}</a>,
            },
            { title: "Node", cell: (client) => client.node },
            channel.kind === "queues" && {
              title: "In flight",
              type: "number",
              cell: (client) => <Figure value={client.inFlight} />,
            },
          ]}
        />
      )}
    </div>
  );
}

export function Details({ channel }: { channel: ChannelDetails }) {
  const { totals, firstSequence, lastSequence, settings, kind } = channel;
  const isQueue = kind === "queues";
  return (
    <div class="columns">
      <Card title="Totals">
        <div class="card-body">
          <Facts
            facts={[
              ["Sent", count(totals.sent)],
              [isQueue ? "Settled" : "Delivered", count(totals.delivered)],
              ["Redelivered", isQueue && count(totals.redelivered)],
              ["Dead-lettered", isQueue && count(totals.deadLettered)],
              [isQueue ? "Expired" : "Removed by retention", KINDS[kind].isStored && count(totals.expired)],
              [
                "Removed by compaction",
                Boolean(channel.compactedBy || totals.compacted) && count(totals.compacted ?? 0),
              ],
              ["Not compressed yet", kind === "events_store" && bytes(channel.unpackedBytes)],
              ["Missed by slow subscribers", kind === "events" && count(totals.dropped)],
              ["Sequences", firstSequence != null && `${firstSequence} to ${lastSequence}`],
            ]}
          />
        </div>
      </Card>
      {(settings.length > 0 || RULE_KINDS.includes(kind)) && <Settings channel={channel} />}
    </div>
  );
}

/** The settings in force, each with the rule or the configuration key that it comes from. */
function Settings({ channel: { kind, name, settings } }: { channel: ChannelDetails }) {
  const { admin } = useSession();
  const [isAdding, setAdding] = useState(false);
  const canAdd = admin && RULE_KINDS.includes(kind) && !settings.some((setting) => setting.pattern === name);
  const add = (
    <Button icon="plus" onClick={() => setAdding(true)}>
      New rule
    </Button>
  );
  const originOf = ({ pattern, rule }: ChannelSetting) =>
    pattern ? <a href={ruleLink({ kind, pattern })}>rule {pattern}</a> : <code>{rule}</code>;
  return (
    <Card title="Settings" actions={canAdd && add}>
      {settings.length === 0 ? (
        <p class="card-body muted">No rule applies to this channel.</p>
      ) : (
        <Table
          label="Settings"
          rows={settings}
          rowKey={(setting) => `${setting.name} ${setting.rule}`}
          columns={[
            { title: "Setting", type: "name", cell: (setting) => setting.name },
            { title: "Value", type: "text", cell: (setting) => setting.value },
            { title: "Set by", type: "text", cell: originOf },
          ]}
        />
      )}
      {isAdding && <RuleDialog initial={{ kind, pattern: name }} onClose={() => setAdding(false)} />}
    </Card>
  );
}

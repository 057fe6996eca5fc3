// The arguments and the bindings that the pages of exchanges and of queues share.
import type { ChannelDetails, ChannelId, Exchange, ExchangeBinding } from "../../api/types";
import { Card } from "../../components/Screen";
import { Table } from "../../components/Table";
import { Badge, None } from "../../components/Text";
import { channelLink } from "../../lib/router";

type Declared = Pick<Exchange, "arguments" | "defaults">;

export function Arguments({ declared }: { declared: Declared }) {
  const rowsOf = (values: Declared["arguments"], origin: string) =>
    Object.entries(values).map(([name, value]) => ({ name, value: JSON.stringify(value), origin }));
  const rows = [...rowsOf(declared.arguments, "declaration"), ...rowsOf(declared.defaults, "imported policy")];
  if (rows.length === 0) return null;

  return (
    <Card title="Arguments">
      <Table
        label="Arguments"
        rows={rows}
        rowKey={({ name, origin }) => `${name} ${origin}`}
        columns={[
          { title: "Argument", type: "name", cell: ({ name }) => name },
          { title: "Value", type: "text", cell: ({ value }) => <code>{value}</code> },
          { title: "From", cell: ({ origin }) => <span class="muted">{origin}</span> },
        ]}
      />
    </Card>
  );
}

const End = (channel: ChannelId) => (
  <a href={channelLink(channel)}>
    <bdi>{channel.name}</bdi>
  </a>
);

interface BindingsProps {
  title: string;
  bindings: ExchangeBinding[];
  /** The end that differs between the rows. */
  shows: "source" | "destination";
  empty: string;
}

export function ExchangeBindings({ title, bindings, shows, empty }: BindingsProps) {
  const destination = (binding: ExchangeBinding) => (
    <>
      <End kind={binding.destinationKind} name={binding.destination} />{" "}
      {binding.destinationKind === "exchanges" && <Badge>exchange</Badge>}
    </>
  );
  const headers = (binding: ExchangeBinding) =>
    Object.keys(binding.arguments).length > 0 ? <code>{JSON.stringify(binding.arguments)}</code> : <None />;

  return (
    <Card title={title}>
      {bindings.length === 0 ? (
        <p class="card-body muted">{empty}</p>
      ) : (
        <Table
          label={title}
          rows={bindings}
          rowKey={(_binding, index) => index}
          columns={[
            shows === "source"
              ? { title: "From", type: "name", cell: ({ source }) => <End kind="exchanges" name={source} /> }
              : { title: "To", type: "name", cell: destination },
            {
              title: "Routing key",
              type: "text",
              cell: ({ routingKey }) => (routingKey ? <code>{routingKey}</code> : <None />),
            },
            { title: "Arguments", type: "text", cell: headers },
          ]}
        />
      )}
    </Card>
  );
}

export function Declaration({ channel: { declaration, exchangeBindings = [] } }: { channel: ChannelDetails }) {
  return (
    <>
      {declaration && <Arguments declared={declaration} />}
      <ExchangeBindings
        title="Bindings from exchanges"
        bindings={exchangeBindings}
        shows="source"
        empty="No exchange that you may see is bound to this queue. The default exchange reaches it by its name."
      />
    </>
  );
}

import { useState } from "preact/hooks";
import { send } from "../../api/client";
import { useResource } from "../../api/resource";
import { api } from "../../api/routes";
import type { ExchangeDetails } from "../../api/types";
import { Button } from "../../components/Button";
import { FormDialog } from "../../components/Dialog";
import { Screen, Stats } from "../../components/Screen";
import { Loaded, Notice } from "../../components/States";
import { Badge, Figure } from "../../components/Text";
import { toast } from "../../components/Toast";
import { count, plural } from "../../lib/format";
import { link, navigate } from "../../lib/router";
import { ExchangeFlags } from "./Exchanges";
import { Arguments, ExchangeBindings } from "./Topology";

export function ExchangeScreen({ name }: { name: string }) {
  const resource = useResource(api.exchange(name));
  const [isDeleting, setDeleting] = useState(false);
  const exchange = resource.data;

  async function remove() {
    await send(api.deleteExchange(name));
    toast(`Deleted ${name}.`);
    navigate(link(["exchanges"]));
  }

  return (
    <Screen
      title={name}
      parent={{ title: "Exchanges", href: link(["exchanges"]) }}
      badges={
        exchange && (
          <>
            <Badge>{exchange.type}</Badge>
            <ExchangeFlags exchange={exchange} />
          </>
        )
      }
      actions={exchange?.canDelete && <Button onClick={() => setDeleting(true)}>Delete exchange</Button>}
    >
      <Loaded resource={resource}>{(data) => <Routing exchange={data} />}</Loaded>
      {isDeleting && exchange && (
        <FormDialog
          title="Delete the exchange"
          submitLabel="Delete"
          confirmName={name}
          onSubmit={remove}
          onClose={() => setDeleting(false)}
        >
          <p>
            This deletes the exchange with its <b>{plural(exchange.bindingCount, "binding")}</b>. Its queues keep their
            messages. Publishing to it fails until a client declares it again.
          </p>
        </FormDialog>
      )}
    </Screen>
  );
}

function Routing({ exchange }: { exchange: ExchangeDetails }) {
  const outgoing = exchange.bindings.filter(({ source }) => source === exchange.name);
  const incoming = exchange.bindings.filter(({ source }) => source !== exchange.name);
  const hidden = exchange.bindingCount - outgoing.length;
  const isDefault = exchange.published == null;

  return (
    <>
      {exchange.unroutable > 0 && (
        <Notice tone="warning" isQuiet>
          This exchange has dropped {plural(exchange.unroutable, "message")} that reached no queue, since the nodes
          started. The log names routing keys.
        </Notice>
      )}
      <Stats
        stats={[
          { label: "Bindings", value: count(exchange.bindingCount) },
          { label: "Published", value: <Figure value={exchange.published} /> },
          { label: "Unroutable", value: count(exchange.unroutable) },
        ]}
      />
      <ExchangeBindings
        title="Bindings from this exchange"
        bindings={outgoing}
        shows="destination"
        empty={isDefault ? "It sends each message to the queue that the routing key names." : "There are none to show."}
      />
      {hidden > 0 && (
        <p class="muted">
          Not shown: {plural(hidden, "binding")} beyond the first 1,000, or to channels that you may not see.
        </p>
      )}
      {incoming.length > 0 && (
        <ExchangeBindings title="Bindings to this exchange" bindings={incoming} shows="source" empty="" />
      )}
      <Arguments declared={exchange} />
    </>
  );
}

import { useState } from "preact/hooks";
import { usePages } from "../../api/resource";
import { api } from "../../api/routes";
import type { Binding } from "../../api/types";
import { useSession } from "../../auth/session";
import { Button } from "../../components/Button";
import { Screen } from "../../components/Screen";
import { Empty, Loaded } from "../../components/States";
import { PagedTable } from "../../components/Table";
import { Badge, Figure, None, type Tone } from "../../components/Text";
import { count } from "../../lib/format";
import { link } from "../../lib/router";
import { EditDialog } from "./EditDialog";

const TONES: Record<string, Tone> = {
  running: "ok",
  starting: "info",
  waiting: "warning",
  failing: "error",
  invalid: "error",
};

export const COUNTERS_NOTE =
  "Deliveries and errors count from the binding's last start. Its dead letters are those that wait now.";

export const deadLetterCount = ({ deadLetters, deadLettersPartial }: Binding["status"]) =>
  `${deadLettersPartial ? "≥ " : ""}${count(deadLetters)}`;

export function BindingState({ binding: { status } }: { binding: Binding }) {
  return <Badge tone={TONES[status.state]}>{status.state}</Badge>;
}

export function BindingsScreen() {
  const pages = usePages(api.bindings());
  const { admin } = useSession();
  const [isCreating, setCreating] = useState(false);
  const create = (
    <Button icon="plus" onClick={() => setCreating(true)}>
      New binding
    </Button>
  );
  return (
    <Screen
      title="Bindings"
      summary={`Connectors that run inside the broker. ${COUNTERS_NOTE}`}
      actions={admin && create}
    >
      <Loaded resource={pages}>
        {() => (
          <PagedTable
            label="Bindings"
            pages={pages}
            rowKey={(binding) => binding.name}
            empty={
              <Empty icon="bindings" title="No bindings">
                A binding moves messages between a channel and a database, an HTTP service or another broker.{" "}
                <code>kubemq bindings kinds</code> lists what this broker can connect to.
              </Empty>
            }
            columns={[
              {
                title: "Name",
                type: "name",
                cell: ({ name, status }) => (
                  <>
                    <a href={link(["bindings", name])}>{name}</a>
                    {status.error && <small class="preview">{status.error}</small>}
                  </>
                ),
              },
              { title: "State", cell: (binding) => <BindingState binding={binding} /> },
              { title: "Route", minor: true, cell: ({ status }) => `${status.sourceKind} → ${status.targetKind}` },
              {
                title: "Runs on",
                cell: ({ status }) =>
                  status.nodes.length > 0 ? <span class="clipped">{status.nodes.join(", ")}</span> : <None />,
              },
              { title: "Delivered", type: "number", cell: ({ status }) => <Figure value={status.delivered} /> },
              { title: "Errors", type: "number", cell: ({ status }) => <Figure value={status.errors} /> },
              {
                title: "Dead letters",
                type: "number",
                minor: true,
                cell: ({ status }) => <Figure value={status.deadLetters} format={() => deadLetterCount(status)} />,
              },
            ]}
          />
        )}
      </Loaded>
      {isCreating && <EditDialog onClose={() => setCreating(false)} />}
    </Screen>
  );
}

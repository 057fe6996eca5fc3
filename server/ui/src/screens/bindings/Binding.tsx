import { useState } from "preact/hooks";
import { useAction } from "../../api/action";
import { send } from "../../api/client";
import { useResource } from "../../api/resource";
import { api } from "../../api/routes";
import type { Binding } from "../../api/types";
import { useSession } from "../../auth/session";
import { Button } from "../../components/Button";
import { CopyButton } from "../../components/Code";
import { FormDialog } from "../../components/Dialog";
import { Field } from "../../components/Fields";
import { Card, Screen, Stats } from "../../components/Screen";
import { ErrorNotice, Loaded, Notice } from "../../components/States";
import { Prose } from "../../components/Text";
import { toast } from "../../components/Toast";
import { count, sentence } from "../../lib/format";
import { link, navigate } from "../../lib/router";
import { toYaml } from "../../lib/yaml";
import { BindingChannels, backlogOf, hrefOf } from "./BindingChannels";
import { BindingState } from "./Bindings";
import { EditDialog } from "./EditDialog";
import { TransformDialog } from "./TransformDialog";
import { TryDialog } from "./TryDialog";

export function BindingScreen({ name }: { name: string }) {
  const resource = useResource(api.binding(name));
  const { admin, viewOnly } = useSession();
  const [dialog, setDialog] = useState<"edit" | "skip" | "try" | "transform" | "delete">();
  const action = useAction();
  const binding = resource.data;
  const status = binding?.status;
  const close = () => setDialog(undefined);
  const toggle = status?.state === "paused" ? "resume" : "pause";
  const actions = binding && !viewOnly && (
    <>
      <Button disabled={action.busy} onClick={() => action.run(() => send(api.controlBinding(name, toggle)))}>
        {toggle === "pause" ? "Pause" : "Resume"}
      </Button>
      {(status?.state === "waiting" || status?.state === "failing") && (
        <Button onClick={() => setDialog("skip")}>Skip message</Button>
      )}
      <Button onClick={() => setDialog("try")}>Send a test request</Button>
      <Button onClick={() => setDialog("transform")}>Try a transform</Button>
      {admin && binding.source === "api" && (
        <>
          <Button onClick={() => setDialog("edit")}>Edit</Button>
          <Button onClick={() => setDialog("delete")}>Delete</Button>
        </>
      )}
    </>
  );
  return (
    <Screen
      title={name}
      parent={{ title: "Bindings", href: link(["bindings"]) }}
      badges={binding && <BindingState binding={binding} />}
      summary={status && `${status.sourceKind} → ${status.targetKind}, on ${status.nodes.join(", ") || "no node"}`}
      actions={actions}
    >
      <ErrorNotice error={action.error} />
      <Loaded resource={resource}>{(data) => <Contents binding={data} />}</Loaded>
      {dialog === "edit" && binding && <EditDialog binding={binding} onClose={close} />}
      {dialog === "skip" && <SkipDialog name={name} onClose={close} />}
      {dialog === "try" && <TryDialog name={name} onClose={close} />}
      {dialog === "transform" && binding && <TransformDialog binding={binding} onClose={close} />}
      {dialog === "delete" && binding && <DeleteDialog binding={binding} onClose={close} />}
    </Screen>
  );
}

function Contents({ binding: { name, status, spec, source, shadowed } }: { binding: Binding }) {
  const definition = toYaml(spec);
  const channels = useResource(api.bindingChannels(name)).data?.items ?? [];
  const deadLetters = hrefOf(channels.find(({ role }) => role === "dead_letters")) ?? link(["dead-letters"]);
  return (
    <>
      {status.error && (
        <Notice tone="warning">
          <Prose text={sentence(status.error)} />
        </Notice>
      )}
      {shadowed && (
        <Notice tone="info">A definition from the API has this name too. It is ignored, because the file wins.</Notice>
      )}
      <Stats
        stats={[
          status.lag == null ? backlogOf(channels) : { label: "Lag", value: count(status.lag) },
          { label: "Messages", value: count(status.requests) },
          ...(spec.transform ? [{ label: "Dropped", value: count(status.dropped ?? 0) }] : []),
          { label: "In flight", value: count(status.inFlight) },
          { label: "Errors", value: count(status.errors) },
          { label: "Dead letters", value: count(status.deadLetters), href: deadLetters },
        ]}
      />
      <BindingChannels channels={channels} />
      <Card title="Definition" actions={<CopyButton text={definition} what="definition" />}>
        <div class="card-body stack tight">
          {source === "file" && (
            <p class="muted">This binding is from a file, so change it there. Secrets are masked.</p>
          )}
          <pre class="code">{definition}</pre>
        </div>
      </Card>
    </>
  );
}

function SkipDialog({ name, onClose }: { name: string; onClose: () => void }) {
  const [typed, setTyped] = useState("1");
  async function skip() {
    const max = Number(typed);
    await send(api.skipBindingMessage(name, max));
    toast(max === 1 ? "The message becomes a dead letter." : `Up to ${count(max)} messages become dead letters.`);
    onClose();
  }
  return (
    <FormDialog title="Skip the blocking message" submitLabel="Skip" onSubmit={skip} onClose={onClose}>
      <p>The message moves to the dead-letter queue, from where you can redrive it.</p>
      <Field
        label="Number of messages"
        type="number"
        required
        value={typed}
        onInput={setTyped}
        hint="Further messages are skipped only if they fail too, and only until the target accepts one."
      />
    </FormDialog>
  );
}

function DeleteDialog({ binding, onClose }: { binding: Binding; onClose: () => void }) {
  async function remove() {
    await send(api.deleteBinding(binding));
    toast(`Deleted ${binding.name}.`);
    navigate(link(["bindings"]));
  }
  return (
    <FormDialog
      title="Delete the binding"
      submitLabel="Delete"
      confirmName={binding.name}
      onSubmit={remove}
      onClose={onClose}
    >
      <p>The binding stops on every node and its definition is deleted. Its channels and their messages stay.</p>
    </FormDialog>
  );
}

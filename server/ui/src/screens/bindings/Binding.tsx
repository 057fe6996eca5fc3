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
import { Card, Screen, Stats } from "../../components/Screen";
import { ErrorNotice, Loaded, Notice } from "../../components/States";
import { Prose } from "../../components/Text";
import { toast } from "../../components/Toast";
import { count, sentence } from "../../lib/format";
import { link, navigate } from "../../lib/router";
import { toYaml } from "../../lib/yaml";
import { BindingChannels, backlogOf, hrefOf } from "./BindingChannels";
import { BindingState, COUNTERS_NOTE, deadLetterCount } from "./Bindings";
import { EditDialog } from "./EditDialog";
import { SkipDialog } from "./SkipDialog";
import { TransformDialog } from "./TransformDialog";
import { TryDialog } from "./TryDialog";

export function BindingScreen({ name }: { name: string }) {
  const resource = useResource(api.binding(name));
  const { admin } = useSession();
  const [dialog, setDialog] = useState<"edit" | "skip" | "try" | "transform" | "delete">();
  const action = useAction();
  const binding = resource.data;
  const status = binding?.status;
  const close = () => setDialog(undefined);
  const toggle = status?.state === "paused" ? "resume" : "pause";
  const canTry = status && status.nodes.length > 0 && status.state !== "paused" && !binding?.spec.keep_offsets;
  const actions = binding?.canControl && (
    <>
      <Button disabled={action.busy} onClick={() => action.run(() => send(api.controlBinding(name, toggle)))}>
        {toggle === "pause" ? "Pause" : "Resume"}
      </Button>
      {status?.blocked && <Button onClick={() => setDialog("skip")}>Skip message</Button>}
      {canTry && <Button onClick={() => setDialog("try")}>Send a test request</Button>}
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
          { label: "Delivered", value: count(status.delivered ?? 0) },
          ...(spec.transform ? [{ label: "Dropped", value: count(status.dropped ?? 0) }] : []),
          { label: "In flight", value: count(status.inFlight) },
          { label: "Errors", value: count(status.errors) },
          { label: "Dead letters", value: deadLetterCount(status), href: deadLetters },
        ]}
      />
      <small>{COUNTERS_NOTE}</small>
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

function DeleteDialog({ binding: shown, onClose }: { binding: Binding; onClose: () => void }) {
  // The broker rejects the revision that the dialog was opened with after a concurrent change.
  const [binding] = useState(shown);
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

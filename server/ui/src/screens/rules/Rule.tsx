import { useState } from "preact/hooks";
import { send } from "../../api/client";
import { useResource } from "../../api/resource";
import { api } from "../../api/routes";
import type { Rule, RuleId } from "../../api/types";
import { useSession } from "../../auth/session";
import { CopyButton, Json } from "../../components/Code";
import { FormDialog } from "../../components/Dialog";
import { Card, Screen } from "../../components/Screen";
import { Loaded } from "../../components/States";
import { Badge } from "../../components/Text";
import { toast } from "../../components/Toast";
import { KINDS } from "../../lib/kinds";
import { link, navigate } from "../../lib/router";
import { DefinitionButtons, DefinitionNotices, StateBadge } from "../Definition";
import { RuleDialog } from "./RuleDialog";

export function RuleScreen({ id }: { id: RuleId }) {
  const resource = useResource(api.rule(id));
  const { admin } = useSession();
  // A dialog keeps the revision that it was opened with, so that the broker rejects it after a concurrent change.
  const [dialog, setDialog] = useState<{ action: "edit" | "delete"; rule: Rule }>();
  const rule = resource.data;
  const close = () => setDialog(undefined);
  return (
    <Screen
      title={id.pattern}
      parent={{ title: "Rules", href: link(["rules"]) }}
      badges={
        <>
          <Badge>{KINDS[id.kind].one}</Badge>
          {rule && <StateBadge status={rule.status} />}
        </>
      }
      actions={
        admin && rule && <DefinitionButtons definition={rule} onChoose={(action) => setDialog({ action, rule })} />
      }
    >
      <Loaded resource={resource}>{(data) => <Contents rule={data} />}</Loaded>
      {dialog?.action === "edit" && <RuleDialog initial={dialog.rule} onClose={close} />}
      {dialog?.action === "delete" && <DeleteDialog rule={dialog.rule} onClose={close} />}
    </Screen>
  );
}

function Contents({ rule }: { rule: Rule }) {
  const settings = JSON.stringify(rule.spec, null, 2);
  return (
    <>
      <DefinitionNotices definition={rule} noun="rule" />
      <Card title="Settings" actions={<CopyButton text={settings} what="settings" />}>
        <div class="card-body">
          <Json text={settings} />
        </div>
      </Card>
    </>
  );
}

function DeleteDialog({ rule, onClose }: { rule: Rule; onClose: () => void }) {
  async function remove() {
    await send(api.deleteRule(rule));
    toast(`Deleted the ${rule.shadowed ? "ignored definition of the " : ""}rule ${rule.pattern}.`);
    navigate(link(["rules"]));
  }
  return (
    <FormDialog
      title={rule.shadowed ? "Delete the ignored definition" : "Delete the rule"}
      submitLabel="Delete"
      confirmName={rule.pattern}
      onSubmit={remove}
      onClose={onClose}
    >
      <p>
        {rule.shadowed
          ? "This deletes the definition from the API. The rule from the file stays in force."
          : "Its channels fall back to less specific rules and the broker's configuration, whose retention may be shorter. Stored messages keep their keys and priorities."}
      </p>
    </FormDialog>
  );
}

import { useState } from "preact/hooks";
import { send } from "../../api/client";
import { api } from "../../api/routes";
import type { Binding, NewBinding } from "../../api/types";
import type { Revision } from "../../components/Conflict";
import { FormDialog } from "../../components/Dialog";
import { Field } from "../../components/Fields";
import { Outcome } from "../../components/Outcomes";
import { Notice } from "../../components/States";
import { toast } from "../../components/Toast";
import { link, navigate } from "../../lib/router";
import { nameIn, toYaml } from "../../lib/yaml";

const EXAMPLE = {
  source: { kind: "kubemq.queue", properties: { channel: "orders" } },
  target: { kind: "http", properties: { url: "http://127.0.0.1:8000" } },
};

/** JSON is sent as it is, so that its numbers and flags keep their types. */
function definitionOf(text: string): NewBinding {
  try {
    return { spec: JSON.parse(text) };
  } catch {
    return { yaml: text };
  }
}

/** Edits `binding`, or creates one. */
export function EditDialog({ binding, onClose }: { binding?: Binding; onClose: () => void }) {
  const [name, setName] = useState(binding?.name ?? "");
  const [text, setText] = useState(toYaml(binding?.spec ?? EXAMPLE));
  const [warning, setWarning] = useState("");
  const submit = (revision: Revision, dryRun: boolean) =>
    send(api.saveBinding(name.trim(), definitionOf(text), revision, dryRun));
  function type(typed: string) {
    setText(typed);
    setWarning("");
    if (!binding && name === (nameIn(text) ?? "")) setName(nameIn(typed) ?? "");
  }
  async function validate(revision: Revision) {
    const { status } = (await submit(revision, true)) as Binding;
    return <Notice tone={status.error ? "warning" : "ok"}>The definition is valid. {status.error}</Notice>;
  }
  async function save(revision: Revision) {
    // Only a dry run returns the warnings.
    if (!warning) {
      const { status } = (await submit(revision, true)) as Binding;
      if (status.error) {
        setWarning(status.error);
        return new Outcome("warning", `Not saved: ${status.error}`);
      }
    }

    await submit(revision, false);
    toast(`Saved ${name.trim()}.`);
    onClose();
    navigate(link(["bindings", name.trim()]));
    return undefined;
  }
  return (
    <FormDialog
      title={binding ? `Edit ${name}` : "New binding"}
      shape="wide"
      submitLabel={warning ? "Save anyway" : "Save"}
      staysOpen
      disabled={!name.trim()}
      edits={binding && { revision: binding.revision, current: api.binding(binding.name) }}
      onSubmit={save}
      onCheck={validate}
      onClose={onClose}
    >
      {warning && <Notice tone="warning">Not saved yet: {warning}</Notice>}
      {!binding && <Field label="Name" required value={name} onInput={setName} />}
      <Field
        label="Definition"
        rows={16}
        value={text}
        onInput={type}
        hint={
          <>
            YAML or JSON, as in a bindings file. Write a secret as <code>secret:NAME</code>, which names a file in{" "}
            <code>connectors.secretsDir</code>.
          </>
        }
      />
    </FormDialog>
  );
}

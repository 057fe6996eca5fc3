import { useState } from "preact/hooks";
import { useAction } from "../../api/action";
import { asError, send } from "../../api/client";
import { api } from "../../api/routes";
import type { Binding } from "../../api/types";
import { Button } from "../../components/Button";
import { FormDialog } from "../../components/Dialog";
import { Field } from "../../components/Fields";
import { ErrorNotice, Notice } from "../../components/States";
import { toast } from "../../components/Toast";
import { link, navigate } from "../../lib/router";

const EXAMPLE = {
  source: { kind: "http", properties: { listen: "127.0.0.1:8083", methods: "post", path: "/orders" } },
  target: { kind: "kubemq.queue", properties: { channel: "orders" } },
};

export function parseJson(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch (thrown) {
    throw new Error(`This is not valid JSON: ${asError(thrown).message}`);
  }
}

/** Edits `binding`, or creates one. */
export function EditDialog({ binding, onClose }: { binding?: Binding; onClose: () => void }) {
  // The revision that the edit started from, so that the broker rejects it if another edit was saved meanwhile.
  const [revision] = useState(binding?.revision);
  const [name, setName] = useState(binding?.name ?? "");
  const [text, setText] = useState(JSON.stringify(binding?.spec ?? EXAMPLE, null, 2));
  const [validText, setValidText] = useState<string>();
  const check = useAction();
  const submit = (dryRun: boolean) => send(api.saveBinding(name.trim(), parseJson(text), revision, dryRun));
  async function validate() {
    await submit(true);
    setValidText(text);
  }
  async function save() {
    await submit(false);
    toast(`Saved ${name.trim()}.`);
    navigate(link(["bindings", name.trim()]));
  }
  return (
    <FormDialog
      title={binding ? `Edit ${name}` : "New binding"}
      shape="wide"
      submitLabel="Save"
      onSubmit={save}
      onClose={onClose}
    >
      {!binding && <Field label="Name" required value={name} onInput={setName} />}
      <Field
        label="Definition"
        rows={16}
        value={text}
        onInput={setText}
        hint={
          <>
            JSON with the same keys as in a bindings file. Write a secret as <code>secret:NAME</code>, which names a
            file in <code>connectors.secretsDir</code>.
          </>
        }
      />
      <div>
        <Button disabled={check.busy || !name.trim()} onClick={() => check.run(validate)}>
          Check without saving
        </Button>
      </div>
      {validText === text && !check.error && <Notice tone="ok">The definition is valid.</Notice>}
      <ErrorNotice error={check.error} isChange={false} />
    </FormDialog>
  );
}

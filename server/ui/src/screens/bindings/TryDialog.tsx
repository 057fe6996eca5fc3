import { useState } from "preact/hooks";
import { send } from "../../api/client";
import { api } from "../../api/routes";
import { Json } from "../../components/Code";
import { FormDialog } from "../../components/Dialog";
import { Field } from "../../components/Fields";
import { Outcome } from "../../components/Outcomes";
import { Notice } from "../../components/States";
import { parseTags } from "../../lib/message";

export function TryDialog({ name, onClose }: { name: string; onClose: () => void }) {
  const [data, setData] = useState("");
  const [metadata, setMetadata] = useState("");
  const [response, setResponse] = useState<string>();

  async function execute() {
    setResponse(undefined);
    const text = JSON.stringify(await send(api.tryBinding(name, parseTags(metadata), data)));
    setResponse(text);

    return new Outcome("info", `The response was ${text}`);
  }

  return (
    <FormDialog
      title="Send a test request"
      shape="wide"
      submitLabel="Execute"
      staysOpen
      onSubmit={execute}
      onClose={onClose}
    >
      <Notice tone="warning">This is not a dry run: the target really executes the request.</Notice>
      <Field label="Data" rows={5} hint="The target gets exactly this text." value={data} onInput={setData} />
      <Field
        label="Metadata"
        rows={2}
        hint="One name=value per line, such as method=get."
        value={metadata}
        onInput={setMetadata}
      />
      {response && (
        <section class="stack tight" aria-live="polite">
          <h3>Response</h3>
          <Json text={response} />
        </section>
      )}
    </FormDialog>
  );
}

import { useState } from "preact/hooks";
import { send } from "../../api/client";
import { api } from "../../api/routes";
import type { Quota } from "../../api/types";
import type { Revision } from "../../components/Conflict";
import { FormDialog } from "../../components/Dialog";
import { Field } from "../../components/Fields";
import { Prose } from "../../components/Text";
import { toast } from "../../components/Toast";
import { commaSeparated } from "../../lib/format";

/** The hint of each setting, by group. Only the broker validates the values. */
const GROUPS = {
  "Channels, together": {
    channels: "Patterns, such as `shop.>, cart.*`.",
    maxBytes: "A size, such as `4GiB`.",
    maxChannels: "Partitions count too.",
  },
  "Each client, on each node": {
    clients: "Client ids, `group:NAME` or `*`, separated by commas.",
    maxConnections: "Open connections.",
    maxSendRate: "Messages per second.",
    maxSendByteRate: "A size per second, such as `10MiB`.",
  },
};
const LISTS = ["channels", "clients"];

export const fieldText = (value: unknown) => (Array.isArray(value) ? value.join(", ") : String(value ?? ""));

/** Edits a quota, or creates one. */
export function QuotaDialog({ quota, onClose }: { quota?: Quota; onClose: () => void }) {
  const [name, setName] = useState(quota?.name ?? "");
  const [edits, setEdits] = useState<Record<string, string>>({});

  async function save(revision: Revision) {
    const spec = { ...quota?.spec };
    for (const [setting, text] of Object.entries(edits)) {
      if (text.trim()) spec[setting] = LISTS.includes(setting) ? commaSeparated(text) : text.trim();
      else delete spec[setting];
    }

    await send(api.saveQuota(name.trim(), spec, revision));
    toast(`Saved the quota ${name.trim()}.`);
  }

  return (
    <FormDialog
      title={quota ? `Edit ${name}` : "New quota"}
      shape="wide"
      submitLabel="Save"
      disabled={!name.trim()}
      edits={quota && { revision: quota.revision, current: api.quota(quota.name) }}
      onSubmit={save}
      onClose={onClose}
    >
      {!quota && <Field label="Name" required value={name} onInput={setName} />}
      <p class="muted">An empty field sets no limit. A quota never deletes messages, even if it is below the usage.</p>
      {Object.entries(GROUPS).map(([group, hints]) => (
        <fieldset key={group} class="field-group">
          <legend>{group}</legend>
          <div class="field-grid">
            {Object.entries(hints).map(([setting, hint]) => (
              <Field
                key={setting}
                label={setting}
                hint={<Prose text={hint} />}
                value={edits[setting] ?? fieldText(quota?.spec[setting])}
                onInput={(text) => setEdits((old) => ({ ...old, [setting]: text }))}
              />
            ))}
          </div>
        </fieldset>
      ))}
    </FormDialog>
  );
}

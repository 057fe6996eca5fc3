import { useState } from "preact/hooks";
import { send } from "../../api/client";
import { api } from "../../api/routes";
import type { Rule, RuleId } from "../../api/types";
import type { Revision } from "../../components/Conflict";
import { FormDialog } from "../../components/Dialog";
import { Field, Select } from "../../components/Fields";
import { Prose } from "../../components/Text";
import { toast } from "../../components/Toast";
import { plural } from "../../lib/format";
import { KINDS } from "../../lib/kinds";
import { navigate, ruleLink } from "../../lib/router";
import { fieldsOf, RULE_KINDS, ruleForm, type SettingField, specOf } from "../../lib/rules";

interface Props {
  /** The rule to edit, or only the kind and pattern that a new rule starts with. */
  initial: Rule | RuleId;
  onClose: () => void;
}

export function RuleDialog({ initial, onClose }: Props) {
  const edited = "spec" in initial ? initial : undefined;
  const [kind, setKind] = useState(initial.kind);
  const [pattern, setPattern] = useState(initial.pattern);
  const [form, setForm] = useState(ruleForm(edited?.spec ?? {}));
  const fields = fieldsOf(kind);
  const groups = [...new Set(fields.map((field) => field.group))];
  async function save(revision: Revision) {
    const id = { kind, pattern: pattern.trim() };
    const { warnings = [] } = (await send(api.saveRule(id, specOf(kind, form), revision))).status;
    toast(`Saved the rule ${id.pattern}${warnings.length > 0 ? `, with ${plural(warnings.length, "warning")}` : ""}.`);
    navigate(ruleLink(id));
  }
  return (
    <FormDialog
      title={edited ? `Edit ${pattern}` : "New rule"}
      shape="wide"
      submitLabel="Save"
      disabled={!pattern.trim()}
      edits={edited && { revision: edited.revision, current: api.rule(edited) }}
      onSubmit={save}
      onClose={onClose}
    >
      {!edited && (
        <>
          <Field
            label="Pattern"
            required
            value={pattern}
            onInput={setPattern}
            hint={<Prose text="A channel's name. `*` matches one dot-separated part, and a final `>` all the rest." />}
          />
          <Select
            label="Kind"
            value={kind}
            onChange={setKind}
            options={RULE_KINDS.map((one) => [one, KINDS[one].one])}
          />
        </>
      )}
      <p class="muted">
        An empty field leaves the setting to less specific rules and the broker's configuration. Lowering a bound can
        delete stored messages.
      </p>
      {groups.map((group) => (
        <fieldset key={group} class="field-group">
          <legend>{group}</legend>
          <div class="field-grid">
            {fields
              .filter((field) => field.group === group)
              .map((field) => (
                <SettingInput
                  key={field.name}
                  field={field}
                  value={form[field.name] ?? ""}
                  onInput={(value) => setForm((old) => ({ ...old, [field.name]: value }))}
                />
              ))}
          </div>
        </fieldset>
      ))}
    </FormDialog>
  );
}

function SettingInput(props: { field: SettingField; value: string; onInput: (value: string) => void }) {
  const { field, value, onInput } = props;
  const { name, choices, type, hint } = field;
  if (choices) {
    const options = ["", ...choices].map((choice): [string, string] => [choice, choice || "Not set"]);
    return <Select label={name} value={value.trim()} options={options} onChange={onInput} />;
  }
  const rows = type === "json" ? 8 : undefined;
  return <Field label={name} rows={rows} hint={hint && <Prose text={hint} />} value={value} onInput={onInput} />;
}

import { useState } from "preact/hooks";
import { send } from "../../api/client";
import { api } from "../../api/routes";
import type { User, UserGrant } from "../../api/types";
import { Button } from "../../components/Button";
import { FormDialog } from "../../components/Dialog";
import { Field, Select } from "../../components/Fields";
import { Prose } from "../../components/Text";
import { toast } from "../../components/Toast";
import { commaSeparated } from "../../lib/format";
import { ALL_KINDS, KINDS } from "../../lib/kinds";
import { PasswordField, randomPassword } from "./Password";

const NEW_GRANT: UserGrant = { kind: "queues", pattern: "", rights: ["read", "send"] };

const RIGHTS: [rights: string, title: string][] = [
  ["read", "Read"],
  ["send", "Send"],
  ["write", "Write"],
  ["read,send", "Read and send"],
  ["read,write", "Read and write"],
];

/** Returns the entry of `RIGHTS` with the same effect. `write` includes `send`. */
function choiceOf(rights: string[]): string {
  const relevant = ["read", rights.includes("write") ? "write" : "send"];
  return relevant.filter((right) => rights.includes(right)).join();
}

/** Edits a user, or creates one. */
export function UserDialog({ user, onClose }: { user?: User; onClose: () => void }) {
  const [name, setName] = useState(user?.name ?? "");
  const [password, setPassword] = useState(randomPassword);
  const [groups, setGroups] = useState(user?.spec.groups?.join(", ") ?? "");
  const [grants, setGrants] = useState(user?.spec.grants ?? []);

  async function save() {
    const spec = {
      groups: commaSeparated(groups),
      grants: grants.map((grant) => ({ ...grant, pattern: grant.pattern.trim() })),
    };
    await send(api.saveUser(name.trim(), user ? { spec } : { spec, password }, user?.revision));
    toast(`Saved the user ${name.trim()}.`);
  }

  return (
    <FormDialog
      title={user ? `Edit ${name}` : "New user"}
      shape="wide"
      submitLabel="Save"
      disabled={!name.trim()}
      onSubmit={save}
      onClose={onClose}
    >
      {user ? (
        <p class="muted">Taking away a right or a group ends the user's connections on every node.</p>
      ) : (
        <>
          <Field label="Name" required value={name} onInput={setName} hint="It is also the user's client id." />
          <PasswordField value={password} onInput={setPassword} />
        </>
      )}
      <Field
        label="Groups"
        value={groups}
        onInput={setGroups}
        hint={<Prose text="Separated by commas. Quotas, the policy and `api.admins` can name them." />}
      />
      <fieldset class="field-group stack tight">
        <legend>Grants</legend>
        <small>
          <Prose text="`shop.>` matches every channel below `shop`. Write includes send, and also allows purging, pausing and deleting. Kafka topics are stored events." />
        </small>
        {grants.map((grant, index) => (
          <GrantFields
            key={index}
            number={index + 1}
            grant={grant}
            onChange={(changed) => setGrants(grants.with(index, changed))}
            onRemove={() => setGrants(grants.toSpliced(index, 1))}
          />
        ))}
        <div>
          <Button icon="plus" onClick={() => setGrants([...grants, NEW_GRANT])}>
            Add a grant
          </Button>
        </div>
      </fieldset>
    </FormDialog>
  );
}

interface GrantProps {
  number: number;
  grant: UserGrant;
  onChange: (grant: UserGrant) => void;
  onRemove: () => void;
}

function GrantFields({ number, grant, onChange, onRemove }: GrantProps) {
  return (
    <fieldset class="field-row" aria-label={`Grant ${number}`}>
      <Select
        label="Kind"
        value={grant.kind}
        options={ALL_KINDS.map((kind) => [kind, KINDS[kind].many])}
        onChange={(kind) => onChange({ ...grant, kind })}
      />
      <Field label="Pattern" required value={grant.pattern} onInput={(pattern) => onChange({ ...grant, pattern })} />
      <Select
        label="Rights"
        value={choiceOf(grant.rights)}
        options={RIGHTS}
        onChange={(rights) => onChange({ ...grant, rights: rights.split(",") })}
      />
      <Button variant="quiet" icon="close" label={`Remove grant ${number}`} onClick={onRemove} />
    </fieldset>
  );
}

import { useState } from "preact/hooks";
import { send } from "../../api/client";
import { api } from "../../api/routes";
import type { User } from "../../api/types";
import type { Revision } from "../../components/Conflict";
import { FormDialog } from "../../components/Dialog";
import { Field } from "../../components/Fields";
import { Notice } from "../../components/States";
import { Prose } from "../../components/Text";
import { toast } from "../../components/Toast";
import { commaSeparated } from "../../lib/format";
import { GrantsField, trimmed } from "./Grants";
import { PasswordField, randomPassword, SavedPassword } from "./Password";

/** Edits a user, or creates one. */
export function UserDialog({ user, onClose }: { user?: User; onClose: () => void }) {
  const [name, setName] = useState(user?.name ?? "");
  const [password, setPassword] = useState(randomPassword);
  const [groups, setGroups] = useState(user?.spec.groups?.join(", ") ?? "");
  const [grants, setGrants] = useState(user?.spec.grants ?? []);
  const spacedGroup = commaSeparated(groups).find((group) => group.includes(" "));

  async function save(revision: Revision) {
    const spec = {
      groups: commaSeparated(groups),
      grants: trimmed(grants),
    };
    await send(api.saveUser(name.trim(), user ? { spec } : { spec, password }, revision));
    toast(`Saved the user ${name.trim()}.`);
  }

  return (
    <FormDialog
      title={user ? `Edit ${name}` : "New user"}
      shape="wide"
      submitLabel="Save"
      disabled={!name.trim()}
      edits={user && { revision: user.revision, current: api.user(user.name) }}
      keeps={!user && <SavedPassword value={password} />}
      onSubmit={save}
      onClose={onClose}
    >
      {user ? (
        <p class="muted">Taking away a right or a group ends only the calls that need it.</p>
      ) : (
        <>
          <Field label="Name" required value={name} onInput={setName} />
          <PasswordField value={password} onInput={setPassword} />
        </>
      )}
      <Field
        label="Groups"
        value={groups}
        onInput={setGroups}
        hint={
          <Prose text="Separated by commas. The user has their grants. Quotas, the policy and `api.admins` can name them." />
        }
      />
      {spacedGroup && <Notice tone="warning">“{spacedGroup}” is one group. Separate groups with commas.</Notice>}
      <GrantsField grants={grants} onChange={setGrants} />
    </FormDialog>
  );
}

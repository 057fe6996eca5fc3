import { useState } from "preact/hooks";
import { send } from "../../api/client";
import { usePages } from "../../api/resource";
import { api } from "../../api/routes";
import type { UserGroup } from "../../api/types";
import { Button } from "../../components/Button";
import type { Revision } from "../../components/Conflict";
import { FormDialog } from "../../components/Dialog";
import { Field } from "../../components/Fields";
import { Empty, Loaded } from "../../components/States";
import { PagedTable } from "../../components/Table";
import { toast } from "../../components/Toast";
import { Grants, GrantsField, trimmed } from "./Grants";

type Choice = { action: "edit"; group?: UserGroup } | { action: "delete"; group: UserGroup };

export function UserGroups({ search }: { search: string }) {
  const pages = usePages(api.userGroups(search));
  const [choice, setChoice] = useState<Choice>();
  const close = () => setChoice(undefined);

  const actions = (group: UserGroup) => (
    <>
      <Button label={`Edit the group ${group.name}`} onClick={() => setChoice({ action: "edit", group })}>
        Edit
      </Button>
      <Button label={`Delete the group ${group.name}`} onClick={() => setChoice({ action: "delete", group })}>
        Delete
      </Button>
    </>
  );

  return (
    <section class="stack">
      <div class="toolbar">
        <h2>Grants of groups</h2>
        <Button icon="plus" onClick={() => setChoice({ action: "edit" })}>
          New group
        </Button>
      </div>
      <Loaded resource={pages}>
        {() => (
          <PagedTable
            label="Grants of groups"
            pages={pages}
            rowKey={(group) => group.name}
            empty={
              <Empty icon="users" title={search ? "No group matches" : "No group has grants"}>
                Every user in a group has the group's grants.
              </Empty>
            }
            columns={[
              { title: "Group", type: "name", cell: ({ name }) => <bdi>{name}</bdi> },
              { title: "Grants", type: "text", cell: ({ spec }) => <Grants grants={spec.grants} /> },
              { title: "Actions", type: "actions", cell: actions },
            ]}
          />
        )}
      </Loaded>
      {choice?.action === "edit" && <GroupDialog group={choice.group} onClose={close} />}
      {choice?.action === "delete" && <DeleteDialog group={choice.group} onClose={close} />}
    </section>
  );
}

/** Edits the grants of a group, or gives a group its first. */
function GroupDialog({ group, onClose }: { group?: UserGroup; onClose: () => void }) {
  const [typedName, setName] = useState("");
  const [grants, setGrants] = useState(group?.spec.grants ?? []);
  const name = group?.name ?? typedName.trim();

  async function save(revision: Revision) {
    await send(api.saveUserGroup({ name, spec: { grants: trimmed(grants) }, revision }));
    toast(`Saved the group ${name}.`);
  }

  return (
    <FormDialog
      title={group ? `Edit the group ${name}` : "New group"}
      shape="wide"
      submitLabel="Save"
      disabled={!name}
      edits={group && { revision: group.revision, current: api.userGroup(group.name) }}
      onSubmit={save}
      onClose={onClose}
    >
      {!group && <Field label="Name" required value={typedName} onInput={setName} hint="As its users list it." />}
      <GrantsField grants={grants} onChange={setGrants} />
    </FormDialog>
  );
}

function DeleteDialog({ group, onClose }: { group: UserGroup; onClose: () => void }) {
  async function remove() {
    await send(api.deleteUserGroup(group));
    toast(`Deleted the grants of the group ${group.name}.`);
  }

  return (
    <FormDialog
      title={`Delete the group ${group.name}`}
      submitLabel="Delete"
      confirmName={group.name}
      onSubmit={remove}
      onClose={onClose}
    >
      <p>Its users lose these grants. They stay members for quotas, the policy and the list of admins.</p>
    </FormDialog>
  );
}

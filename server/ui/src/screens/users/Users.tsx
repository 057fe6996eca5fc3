import { useState } from "preact/hooks";
import { send } from "../../api/client";
import { usePages } from "../../api/resource";
import { api } from "../../api/routes";
import type { User } from "../../api/types";
import { useSession } from "../../auth/session";
import { Button } from "../../components/Button";
import { FormDialog } from "../../components/Dialog";
import { SearchBox } from "../../components/Fields";
import { Screen } from "../../components/Screen";
import { Empty, Loaded, Notice } from "../../components/States";
import { type Column, PagedTable } from "../../components/Table";
import { Age, Badge, None } from "../../components/Text";
import { toast } from "../../components/Toast";
import { useDebounced } from "../../lib/debounce";
import { setParameters, useRoute } from "../../lib/router";
import { Grants } from "./Grants";
import { PasswordDialog, RetireDialog } from "./Password";
import { UserDialog } from "./UserDialog";
import { UserGroups } from "./UserGroups";

type Choice = { action: "edit"; user?: User } | { action: "password" | "retire" | "delete"; user: User };

const COLUMNS: Column<User>[] = [
  {
    title: "Name",
    type: "name",
    cell: ({ name, status, hasPreviousPassword, needsPassword }) => (
      <>
        {name} {status.admin && <Badge>admin</Badge>} {hasPreviousPassword && <Badge tone="info">two passwords</Badge>}
        {needsPassword && <Badge tone="info">no password</Badge>}
      </>
    ),
  },
  { title: "Groups", type: "text", cell: ({ spec }) => spec.groups?.join(", ") || <None /> },
  { title: "Grants", type: "text", cell: ({ spec }) => <Grants grants={spec.grants} /> },
  {
    title: "Password set",
    minor: true,
    cell: (user) => (user.needsPassword ? <None /> : <Age time={user.passwordChangedAt} />),
  },
];

export function UsersScreen() {
  const typed = useRoute().query.get("search") ?? "";
  const search = useDebounced(typed.trim());
  const pages = usePages(api.users(search));
  const { admin, login } = useSession();
  const [choice, setChoice] = useState<Choice>();
  const close = () => setChoice(undefined);

  const create = (
    <Button icon="plus" onClick={() => setChoice({ action: "edit" })}>
      New user
    </Button>
  );
  const actions = (user: User) => (
    <>
      <Button label={`Edit ${user.name}`} onClick={() => setChoice({ action: "edit", user })}>
        Edit
      </Button>
      <Button label={`Password of ${user.name}`} onClick={() => setChoice({ action: "password", user })}>
        Password
      </Button>
      {user.hasPreviousPassword && (
        <Button
          label={`Retire the previous password of ${user.name}`}
          onClick={() => setChoice({ action: "retire", user })}
        >
          Retire
        </Button>
      )}
      <Button label={`Delete ${user.name}`} onClick={() => setChoice({ action: "delete", user })}>
        Delete
      </Button>
    </>
  );

  return (
    <Screen title="Users" summary="Who can sign in with a password, and what each may do." actions={admin && create}>
      {admin && !login.password && (
        <Notice tone="info">
          Users cannot sign in until you turn on <code>authentication.users</code>.
        </Notice>
      )}
      <div class="toolbar">
        <SearchBox
          label="Search by name, group or pattern"
          value={typed}
          onInput={(value) => setParameters({ search: value })}
        />
      </div>
      <Loaded resource={pages}>
        {() => (
          <PagedTable
            label="Users"
            pages={pages}
            rowKey={(user) => user.name}
            empty={
              <Empty icon="users" title={search ? "No user matches" : "No users"}>
                Create one for each service or person. The user <code>admin</code> is set in the configuration.
              </Empty>
            }
            columns={[...COLUMNS, { title: "Actions", type: "actions", cell: actions }]}
          />
        )}
      </Loaded>
      {admin && <UserGroups search={search} />}
      {choice?.action === "retire" && <RetireDialog user={choice.user} onClose={close} />}
      {choice?.action === "edit" && <UserDialog user={choice.user} onClose={close} />}
      {choice?.action === "password" && <PasswordDialog user={choice.user} onClose={close} />}
      {choice?.action === "delete" && <DeleteDialog user={choice.user} onClose={close} />}
    </Screen>
  );
}

function DeleteDialog({ user, onClose }: { user: User; onClose: () => void }) {
  async function remove() {
    await send(api.deleteUser(user));
    toast(`Deleted the user ${user.name}.`);
  }

  return (
    <FormDialog
      title={`Delete ${user.name}`}
      submitLabel="Delete"
      confirmName={user.name}
      onSubmit={remove}
      onClose={onClose}
    >
      <p>Its connections end on every node, and the messages that it holds return to their queues.</p>
    </FormDialog>
  );
}

import { useState } from "preact/hooks";
import { send } from "../../api/client";
import { usePages } from "../../api/resource";
import { api } from "../../api/routes";
import type { User } from "../../api/types";
import { currentToken, setToken } from "../../auth/token";
import { CopyButton } from "../../components/Code";
import { FormDialog } from "../../components/Dialog";
import { Field, Select } from "../../components/Fields";
import { Loaded } from "../../components/States";
import { PagedTable } from "../../components/Table";
import { toast } from "../../components/Toast";

/** 128 random bits in hex, which needs no quoting in a shell, a URL or a client's configuration. */
export function randomPassword(): string {
  const bytes = crypto.getRandomValues(new Uint8Array(16));
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

export function PasswordField({ value, onInput }: { value: string; onInput: (value: string) => void }) {
  return (
    <div class="stack tight">
      <div class="field-row">
        <Field label="Password" required value={value} onInput={onInput} />
        <CopyButton text={value} what="password" />
      </div>
      <small>
        Copy it now, because it cannot be shown again. You can also type your own, of 12 or more characters.
      </small>
    </div>
  );
}

export function SavedPassword({ value }: { value: string }) {
  return (
    <p>
      Password: <code>{value}</code> <CopyButton text={value} what="password" />
    </p>
  );
}

const OLD_PASSWORD: [choice: "end" | "keep", title: string][] = [
  ["end", "Stops working at once"],
  ["keep", "Works until it is retired"],
];

export function PasswordDialog({ user, onClose }: { user: User; onClose: () => void }) {
  const [password, setPassword] = useState(randomPassword);
  const [old, setOld] = useState<"end" | "keep">("end");
  const keepPrevious = old === "keep";

  async function save() {
    const isOwn = currentToken()?.startsWith(`${user.name}:`);
    // The request replaces the groups and grants too, which another admin may have changed meanwhile.
    const { spec, revision } = await send(api.user(user.name));
    await send(api.saveUser(user.name, { spec, password, keepPrevious }, revision));

    if (isOwn) setToken(`${user.name}:${password}`);
    toast(`Changed the password of ${user.name}.`);
  }

  return (
    <FormDialog
      title={`New password for ${user.name}`}
      submitLabel="Save"
      keeps={<SavedPassword value={password} />}
      onSubmit={save}
      onClose={onClose}
    >
      <PasswordField value={password} onInput={setPassword} />
      {user.hasPreviousPassword ? (
        <p>Both of its passwords stop working. To keep the current one, first retire the previous one.</p>
      ) : (
        <Select label="The old one" value={old} options={OLD_PASSWORD} onChange={setOld} />
      )}
      <p>
        {keepPrevious
          ? "No connection ends. The list of clients shows which still use the old password."
          : "The user's connections end on every node."}
      </p>
    </FormDialog>
  );
}

export function RetireDialog({ user, onClose }: { user: User; onClose: () => void }) {
  const clients = usePages(api.clientsWithPreviousPassword(user.name));

  async function retire() {
    await send(api.retirePassword(user));
    toast(`Retired the previous password of ${user.name}.`);
  }

  return (
    <FormDialog
      title={`Retire the previous password of ${user.name}`}
      submitLabel="Retire"
      onSubmit={retire}
      onClose={onClose}
    >
      <p>It stops working, and the connections that still use it end.</p>
      <Loaded resource={clients}>
        {() => (
          <PagedTable
            label="Clients with the previous password"
            pages={clients}
            rowKey={(_client, index) => index}
            empty={<p>No connected client uses it.</p>}
            columns={[
              { title: "Client", type: "name", cell: ({ clientId }) => <bdi>{clientId}</bdi> },
              { title: "Address", cell: ({ address }) => address },
            ]}
          />
        )}
      </Loaded>
    </FormDialog>
  );
}

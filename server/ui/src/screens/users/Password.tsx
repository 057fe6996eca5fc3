import { useState } from "preact/hooks";
import { send } from "../../api/client";
import { api } from "../../api/routes";
import type { User } from "../../api/types";
import { currentToken, setToken } from "../../auth/token";
import { CopyButton } from "../../components/Code";
import { FormDialog } from "../../components/Dialog";
import { Field } from "../../components/Fields";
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

export function PasswordDialog({ user, onClose }: { user: User; onClose: () => void }) {
  const [password, setPassword] = useState(randomPassword);

  async function save() {
    const isOwn = currentToken()?.startsWith(`${user.name}:`);
    await send(api.saveUser(user.name, { spec: user.spec, password }, user.revision));

    if (isOwn) setToken(`${user.name}:${password}`);
    toast(`Changed the password of ${user.name}.`);
  }

  return (
    <FormDialog title={`New password for ${user.name}`} submitLabel="Save" onSubmit={save} onClose={onClose}>
      <p>The old password stops working at once, and the user's connections end on every node.</p>
      <PasswordField value={password} onInput={setPassword} />
    </FormDialog>
  );
}

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { type Action, useAction } from "../api/action";
import { send, statusOf } from "../api/client";
import { api } from "../api/routes";
import type { SessionInfo } from "../api/types";
import { startSignIn } from "../auth/oidc";
import { setToken, signInPrompt } from "../auth/token";
import { Button } from "../components/Button";
import { Field } from "../components/Fields";
import { ErrorNotice, Notice } from "../components/States";
import { capitalize } from "../lib/format";
import { useStore } from "../lib/store";

/** The frame of what is shown before there is a session. */
export function Entrance({ children }: { children: ComponentChildren }) {
  return (
    <main class="entrance">
      <h1>
        <img src="icon.svg" alt="" width="32" height="32" />
        kubemq
      </h1>
      <div class="card stack">{children}</div>
    </main>
  );
}

/** What a header can carry. */
const PRINTABLE = /^[!-~]+$/;

async function signIn(bearer: string, rejection: string) {
  const session = await send({ ...api.session(), headers: { authorization: `Bearer ${bearer}` } }).catch((error) => {
    throw statusOf(error) === 401 ? new Error(`${rejection} ${capitalize(error.message)}`) : error;
  });
  if (!session.authenticated) throw new Error(rejection);
  setToken(bearer);
}

async function signInWithToken(pasted: string) {
  const bearer = pasted.trim().replace(/^bearer\s+/i, "");
  if (!PRINTABLE.test(bearer)) throw new Error("This is not a token. Paste it without spaces or line breaks.");
  await signIn(bearer, "The broker did not accept this token.");
}

async function signInWithPassword(name: string, password: string) {
  const bearer = `${name.trim()}:${password.trim()}`;
  if (!PRINTABLE.test(bearer)) throw new Error("Names and passwords have only ASCII characters, and no spaces.");
  await signIn(bearer, "The broker did not accept this name and password.");
}

function PasswordForm({ action, isPrimary }: { action: Action; isPrimary: boolean }) {
  const [name, setName] = useState("");
  const [password, setPassword] = useState("");

  function submit(event: Event) {
    event.preventDefault();
    action.run(() => signInWithPassword(name, password));
  }

  return (
    <form class="stack" onSubmit={submit}>
      <Field label="Name" autocomplete="username" required value={name} onInput={setName} />
      <Field
        label="Password"
        type="password"
        autocomplete="current-password"
        required
        value={password}
        onInput={setPassword}
      />
      <Button submit variant={isPrimary ? "primary" : undefined} disabled={action.busy}>
        Sign in
      </Button>
    </form>
  );
}

export function SignIn({ session }: { session: SessionInfo }) {
  const { token: acceptsToken, password: acceptsPassword, oidc } = session.login;
  const [pasted, setPasted] = useState("");
  const action = useAction();
  const earlierError = useStore(signInPrompt)?.error;
  function submit(event: Event) {
    event.preventDefault();
    action.run(() => signInWithToken(pasted));
  }
  return (
    <Entrance>
      <h2>Sign in</h2>
      {earlierError && !action.error && <Notice tone="warning">{earlierError}</Notice>}
      <ErrorNotice error={action.error} isChange={false} />
      {oidc && (
        <Button variant="primary" disabled={action.busy} onClick={() => action.run(() => startSignIn(oidc))}>
          Sign in with single sign-on
        </Button>
      )}
      {oidc && acceptsPassword && <p class="divider">or</p>}
      {acceptsPassword && <PasswordForm action={action} isPrimary={!oidc} />}
      {(oidc || acceptsPassword) && acceptsToken && <p class="divider">or</p>}
      {acceptsToken && (
        <form class="stack" onSubmit={submit}>
          <Field
            label="Token"
            type="password"
            required
            value={pasted}
            onInput={setPasted}
            hint={
              <>
                Create one with <code>kubemq token create NAME</code>. It is kept until you close this tab.
              </>
            }
          />
          <Button submit variant={oidc || acceptsPassword ? undefined : "primary"} disabled={action.busy}>
            Sign in with the token
          </Button>
        </form>
      )}
      {session.authenticated && (
        <Button variant="quiet" onClick={() => signInPrompt.set(undefined)}>
          Continue without signing in
        </Button>
      )}
      {!session.authenticated && !oidc && !acceptsToken && !acceptsPassword && (
        <p>This broker needs a client certificate. Install yours in the browser and reload.</p>
      )}
    </Entrance>
  );
}

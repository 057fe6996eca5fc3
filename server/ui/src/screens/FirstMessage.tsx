import { useState } from "preact/hooks";
import type { ChannelId, SessionInfo } from "../api/types";
import { useSession } from "../auth/session";
import { currentToken } from "../auth/token";
import { Button } from "../components/Button";
import { Command } from "../components/Code";
import { Field, Select } from "../components/Fields";
import { Card } from "../components/Screen";
import { Prose } from "../components/Text";
import { shellWord } from "../lib/format";
import { ALL_KINDS, KINDS } from "../lib/kinds";
import { SendDialog } from "./channel/SendDialog";

const STORED_KINDS = ALL_KINDS.filter((kind) => KINDS[kind].isStored);

/** How the commands authenticate. They never contain the secret itself. */
function credentialsOf({ login, name }: SessionInfo): { flag: string; curl: string; hint?: string } {
  if (login.password && (!login.token || currentToken()?.includes(":"))) {
    const pair = `${shellWord(name ?? "NAME")}:"$PASSWORD"`;
    return { flag: ` --token ${pair}`, curl: ` -u ${pair}`, hint: "First set `PASSWORD` to your password." };
  }
  if (!login.token) return { flag: "", curl: "" };

  const curl = ' -H "Authorization: Bearer $TOKEN"';
  return { flag: ' --token "$TOKEN"', curl, hint: "First set `TOKEN` to your token." };
}

function Commands({ channel: { kind, name } }: { channel: ChannelId }) {
  const session = useSession();
  const { flag, curl, hint } = credentialsOf(session);
  const { hostname, protocol } = location;
  const connection = `--address ${protocol === "https:" ? "https://" : ""}${hostname}:${session.grpcPort}${flag}`;
  const json = JSON.stringify({ ClientID: "me", Channel: name, Metadata: "hello" });
  const isQueue = kind === "queues";

  return (
    <>
      {hint && (
        <p class="muted">
          <Prose text={hint} />
        </p>
      )}
      <h3>From a terminal</h3>
      <Command text={`kubemq ${kind} send ${shellWord(name)} hello ${connection}`} />
      {isQueue && session.restPort && (
        <>
          <h3>Over HTTP</h3>
          <Command text={`curl ${protocol}//${hostname}:${session.restPort}/queue/send${curl} -d ${shellWord(json)}`} />
        </>
      )}
      <h3>Then receive it</h3>
      <Command text={`kubemq ${kind} receive ${shellWord(name)}${isQueue ? "" : " --start-first"} ${connection}`} />
    </>
  );
}

/** What an empty broker shows. Its dialog stays open when a channel appears and `isShown` ends. */
export function FirstMessage({ isShown }: { isShown: boolean }) {
  const { name, admin, viewOnly, exampleChannel } = useSession();
  const [typed, setTyped] = useState<ChannelId>(exampleChannel ?? { kind: "queues", name: "orders" });
  const [isSending, setSending] = useState(false);
  const channel = { ...typed, name: typed.name.trim() };

  return (
    <>
      {isShown && (
        <Card title="Send a first message">
          <div class="card-body stack first-message">
            <p class="muted">
              {name && !admin ? "There are no channels that you may see." : "There are no channels yet."} The first
              message creates its channel, and it appears here at once.
            </p>
            <div class="field-row">
              <Field label="Channel" value={typed.name} onInput={(name) => setTyped({ ...typed, name })} />
              <Select
                label="Kind of channel"
                value={typed.kind}
                options={STORED_KINDS.map((kind) => [kind, KINDS[kind].one])}
                onChange={(kind) => setTyped({ ...typed, kind })}
              />
            </div>
            <Commands channel={channel} />
            {!viewOnly && (
              <div>
                <Button variant="primary" icon="send" disabled={!channel.name} onClick={() => setSending(true)}>
                  Send one from here
                </Button>
              </div>
            )}
          </div>
        </Card>
      )}
      {isSending && <SendDialog channel={channel} template={{ body: "hello" }} onClose={() => setSending(false)} />}
    </>
  );
}

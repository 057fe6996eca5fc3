import { useState } from "preact/hooks";
import { useSession } from "../auth/session";
import { Button } from "../components/Button";
import { Command } from "../components/Code";
import { Card } from "../components/Screen";
import { SendDialog } from "./channel/SendDialog";

/** What an empty broker shows. */
export function FirstMessage() {
  const { grpcPort, restPort, login, admin, viewOnly } = useSession();
  const [isSending, setSending] = useState(false);
  const { hostname, protocol } = location;
  const address = `${protocol === "https:" ? "https://" : ""}${hostname}:${grpcPort}`;
  const connection = `--address ${address}${login.token ? " --token @FILE" : ""}`;
  const header = login.token ? ' -H "Authorization: Bearer $TOKEN"' : "";
  const json = '{"ClientID": "me", "Channel": "orders", "Metadata": "hello"}';
  return (
    <Card title="Send a first message">
      <div class="card-body stack first-message">
        <p class="muted">
          {login.token && !admin ? "There are no channels that you may see." : "There are no channels yet."} The first
          message creates its channel, and it appears here at once.
        </p>
        <h3>From a terminal</h3>
        <Command text={`kubemq queues send orders hello ${connection}`} />
        {restPort && (
          <>
            <h3>Over HTTP</h3>
            <Command text={`curl ${protocol}//${hostname}:${restPort}/queue/send${header} -d '${json}'`} />
          </>
        )}
        <h3>Then receive it</h3>
        <Command text={`kubemq queues receive orders ${connection}`} />
        {!viewOnly && (
          <div>
            <Button variant="primary" icon="send" onClick={() => setSending(true)}>
              Send one from here
            </Button>
          </div>
        )}
      </div>
      {isSending && (
        <SendDialog
          channel={{ kind: "queues", name: "orders" }}
          template={{ body: "hello" }}
          onClose={() => setSending(false)}
        />
      )}
    </Card>
  );
}

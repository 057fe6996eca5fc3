import { useState } from "preact/hooks";
import { send } from "../api/client";
import { useResource } from "../api/resource";
import { api } from "../api/routes";
import type { Cluster, Member } from "../api/types";
import { useSession } from "../auth/session";
import { Button } from "../components/Button";
import { FormDialog } from "../components/Dialog";
import { Field, Select } from "../components/Fields";
import { Screen, Verdict } from "../components/Screen";
import { Loaded, Notice } from "../components/States";
import { Table } from "../components/Table";
import { Badge, Figure, None, Prose } from "../components/Text";
import { toast } from "../components/Toast";
import { bytes, plural } from "../lib/format";

type Change = { type: "add" | "resume" } | { type: "transfer" | "remove"; member: Member };

export function ClusterScreen() {
  const resource = useResource(api.cluster());
  const { admin } = useSession();
  const [change, setChange] = useState<Change>();
  const cluster = resource.data;
  const canChange = admin && cluster?.standalone === false;
  const close = () => setChange(undefined);
  const actions = (
    <>
      {admin && cluster?.onHold && <Button onClick={() => setChange({ type: "resume" })}>End the hold</Button>}
      {canChange && (
        <Button icon="plus" onClick={() => setChange({ type: "add" })}>
          Add a node
        </Button>
      )}
    </>
  );
  return (
    <Screen title="Cluster" summary={cluster?.id && `Id ${cluster.id}`} actions={actions}>
      <Loaded resource={resource}>
        {(data) => (
          <>
            {!resource.error && <Resilience cluster={data} />}
            {data.onHold && (
              <Notice tone="warning">
                The cluster is on hold: bindings, schedules, jobs, expiry and retention are suspended.
              </Notice>
            )}
            {data.differences.map((difference) => (
              <Notice key={difference} tone="warning">
                <Prose text={`The setting ${difference}.`} />
              </Notice>
            ))}
            <Members members={data.members} onChange={canChange ? setChange : undefined} />
          </>
        )}
      </Loaded>
      {change?.type === "add" && <AddDialog members={cluster?.members ?? []} onClose={close} />}
      {change?.type === "resume" && <ResumeDialog onClose={close} />}
      {change?.type === "transfer" && <TransferDialog name={change.member.name} onClose={close} />}
      {change?.type === "remove" && <RemoveDialog name={change.member.name} onClose={close} />}
    </Screen>
  );
}

function Resilience({ cluster: { standalone, leader, toleratedFailures, members } }: { cluster: Cluster }) {
  if (standalone) {
    return (
      <Verdict
        tone="info"
        title="This is a standalone node"
        detail="It has the only copy of its messages. A cluster of three nodes keeps working when one fails."
      />
    );
  }
  if (!leader) {
    return (
      <Verdict
        tone="error"
        title="The cluster has no leader"
        detail="No message can be stored until a majority of the nodes can reach each other."
      />
    );
  }
  const healthy = members.filter((member) => member.health === "healthy").length;
  const detail = `${healthy} of ${plural(members.length, "node")} healthy, led by ${leader}.`;
  if (toleratedFailures === 0)
    return <Verdict tone="warning" title="The cluster cannot lose another node" detail={detail} />;
  return (
    <Verdict
      tone={healthy === members.length ? "ok" : "warning"}
      title={`The cluster can lose ${plural(toleratedFailures, "node")}`}
      detail={detail}
    />
  );
}

function Members({ members, onChange }: { members: Member[]; onChange?: (change: Change) => void }) {
  const actions = (member: Member) => (
    <>
      {member.role === "follower" && member.health === "healthy" && (
        <Button label={`Make leader: ${member.name}`} onClick={() => onChange?.({ type: "transfer", member })}>
          Make leader
        </Button>
      )}
      <Button label={`Remove ${member.name}`} onClick={() => onChange?.({ type: "remove", member })}>
        Remove
      </Button>
    </>
  );
  return (
    <div class="card">
      <Table
        label="Nodes"
        rows={members}
        rowKey={(member) => member.id}
        columns={[
          {
            title: "Node",
            type: "name",
            cell: ({ name, role, address }) => (
              <>
                <bdi>{name}</bdi> <Badge tone={role === "leader" ? "info" : undefined}>{role}</Badge>
                <small>{address}</small>
              </>
            ),
          },
          {
            title: "Health",
            type: "text",
            cell: ({ health }) => (
              <span class={health === "healthy" ? "status ok" : "status error"}>
                <Prose text={health} />
              </span>
            ),
          },
          { title: "Entries behind", type: "number", cell: (member) => <Figure value={member.lag} /> },
          { title: "Free disk", type: "number", cell: (member) => <Figure value={member.diskFree} format={bytes} /> },
          { title: "Version", type: "number", minor: true, cell: (member) => member.version ?? <None /> },
          onChange !== undefined && { title: "Actions", type: "actions", cell: actions },
        ]}
      />
    </div>
  );
}

async function change(done: string, ...request: Parameters<typeof api.changeCluster>) {
  await send(api.changeCluster(...request));
  toast(done);
}

function TransferDialog({ name, onClose }: { name: string; onClose: () => void }) {
  const transfer = () => change(`${name} is the leader.`, "transfer", { to: name });
  return (
    <FormDialog
      title={`Make ${name} the leader`}
      submitLabel="Transfer leadership"
      onSubmit={transfer}
      onClose={onClose}
    >
      <p>Sends pause briefly. Clients stay connected, and no message is lost.</p>
    </FormDialog>
  );
}

function RemoveDialog({ name, onClose }: { name: string; onClose: () => void }) {
  const remove = () => change(`Removed ${name}.`, "remove", { member: name });
  return (
    <FormDialog title="Remove the node" submitLabel="Remove" confirmName={name} onSubmit={remove} onClose={onClose}>
      <p>The node stops being a member, and the cluster keeps one copy fewer of every message.</p>
    </FormDialog>
  );
}

function ResumeDialog({ onClose }: { onClose: () => void }) {
  const resume = () => change("The hold has ended.", "resume", {});
  return (
    <FormDialog
      title="End the hold"
      submitLabel="End the hold"
      confirmName="resume"
      onSubmit={resume}
      onClose={onClose}
    >
      <p>Bindings start writing to their targets, and expiry and retention start deleting old messages.</p>
    </FormDialog>
  );
}

function AddDialog({ members, onClose }: { members: Member[]; onClose: () => void }) {
  const [address, setAddress] = useState("");
  const [replaces, setReplaces] = useState("");
  const add = () => change(`Added ${address}.`, "add", { address: address.trim(), replaces: replaces || undefined });
  return (
    <FormDialog
      title="Add a node"
      submitLabel="Add"
      confirmName={replaces || undefined}
      onSubmit={add}
      onClose={onClose}
    >
      <Field
        label="Peer address"
        required
        placeholder="10.0.0.4:5228"
        value={address}
        onInput={setAddress}
        hint="Start the node first, with an empty data directory."
      />
      <Select
        label="Replaces"
        value={replaces}
        onChange={setReplaces}
        options={[["", "No node"], ...members.map(({ name }): [string, string] => [name, name])]}
      />
    </FormDialog>
  );
}

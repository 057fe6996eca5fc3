// Shows everything under a prefix, and removes exactly that.

import { useState } from "preact/hooks";
import { send } from "../api/client";
import { api } from "../api/routes";
import type { Team } from "../api/types";
import { Button } from "../components/Button";
import { FormDialog } from "../components/Dialog";
import { Field } from "../components/Fields";
import { Outcome } from "../components/Outcomes";
import { Notice } from "../components/States";
import { type Column, Table } from "../components/Table";
import { toast } from "../components/Toast";
import { bytes, capitalize, count, plural, sentence } from "../lib/format";
import { KINDS } from "../lib/kinds";

/** A longer table would make the page slow. */
const MAX_CHANNEL_ROWS = 1000;

type Change = Team["changes"][number];

const CHANNEL_COLUMNS: Column<Team["channels"][number]>[] = [
  { title: "Channel", type: "name", cell: ({ name }) => <bdi>{name}</bdi> },
  { title: "Kind", cell: ({ kind }) => KINDS[kind].one },
  { title: "Messages", type: "number", cell: ({ messages }) => count(messages) },
  { title: "Size", type: "number", cell: (channel) => bytes(channel.bytes) },
  { title: "Consumers", type: "number", cell: ({ consumers }) => count(consumers) },
];

const CHANGE_COLUMNS: Column<Change>[] = [
  { title: "Definition", type: "name", cell: ({ name }) => <bdi>{name}</bdi> },
  { title: "Type", cell: ({ type }) => capitalize(type) },
  { title: "Change", type: "text", cell: (change) => <Effect change={change} /> },
];

export function RemoveTeamDialog({ onClose }: { onClose: () => void }) {
  const [prefix, setPrefix] = useState("");
  const [team, setTeam] = useState<Team>();
  if (team) return <Preview team={team} onBack={() => setTeam(undefined)} onClose={onClose} />;

  async function preview() {
    setTeam(await send(api.team(prefix.trim())));
    return new Outcome("info", "Nothing was removed.");
  }

  return (
    <FormDialog
      title="Remove a team"
      submitLabel="Preview"
      staysOpen
      disabled={prefix.trim() === ""}
      onSubmit={preview}
      onClose={onClose}
    >
      <Field
        label="Prefix"
        required
        value={prefix}
        onInput={setPrefix}
        hint="How the names of the team's channels start, such as shop. The next step shows what would be deleted."
      />
    </FormDialog>
  );
}

function Preview({ team, onBack, onClose }: { team: Team; onBack: () => void; onClose: () => void }) {
  const { prefix, channels, changes, kept, obstacles } = team;
  const isEmpty = channels.length === 0 && changes.length === 0;
  const canRemove = !isEmpty && obstacles.length === 0;

  async function remove() {
    const removed = await send(api.removeTeam(team));
    toast(`Removed ${totals(removed)}.`);
  }

  return (
    <FormDialog
      title={`Remove ${prefix}`}
      shape="wide"
      submitLabel="Remove"
      confirmName={canRemove ? prefix : undefined}
      disabled={!canRemove}
      onSubmit={remove}
      onClose={onClose}
    >
      <p>
        {isEmpty ? "Nothing belongs to this prefix." : `This deletes or changes ${totals(team)}. It cannot be undone.`}
      </p>
      <Sentences tone="error" title="These prevent the removal:" sentences={obstacles} />
      {channels.length > 0 && (
        <Table
          label="Channels of the team"
          columns={CHANNEL_COLUMNS}
          rows={channels.slice(0, MAX_CHANNEL_ROWS)}
          rowKey={({ kind, name }) => `${kind}/${name}`}
        />
      )}
      {channels.length > MAX_CHANNEL_ROWS && (
        <p>
          And {plural(channels.length - MAX_CHANNEL_ROWS, "more channel")}, which <code>kubemq teams show</code> lists.
        </p>
      )}
      {changes.length > 0 && (
        <Table
          label="Definitions of the team"
          columns={CHANGE_COLUMNS}
          rows={changes}
          rowKey={({ type, name }) => `${type}/${name}`}
        />
      )}
      <Sentences tone="info" title="These stay:" sentences={kept} />
      <div>
        <Button onClick={onBack}>New preview</Button>
      </div>
    </FormDialog>
  );
}

function Effect({ change: { action, fields } }: { change: Change }) {
  return (
    <>
      {action === "delete" ? "Deleted" : "Loses rights"}
      {fields.map(({ path, before, after }) => (
        <small key={path}>
          <bdi>
            {path.replace(/^grants\./, "")} {before}
            {after != null && ` becomes ${after}`}
          </bdi>
        </small>
      ))}
    </>
  );
}

function Sentences({ tone, title, sentences }: { tone: "error" | "info"; title: string; sentences: string[] }) {
  if (sentences.length === 0) return null;

  return (
    <Notice tone={tone}>
      {title}
      {sentences.map((text) => (
        <p key={text}>{sentence(text)}</p>
      ))}
    </Notice>
  );
}

function totals({ channels, changes }: Team): string {
  const messages = channels.reduce((sum, channel) => sum + channel.messages, 0);
  const definitions = plural(changes.length, "definition");
  return `${plural(channels.length, "channel")} with ${plural(messages, "message")}, and ${definitions}`;
}

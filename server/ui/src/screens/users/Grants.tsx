import type { UserGrant } from "../../api/types";
import { Button } from "../../components/Button";
import { Field, Select } from "../../components/Fields";
import { None, Prose } from "../../components/Text";
import { count } from "../../lib/format";
import { ALL_KINDS, KINDS } from "../../lib/kinds";

const MAX_GRANTS_SHOWN = 5;

const NEW_GRANT: UserGrant = { kind: "queues", pattern: "", rights: ["read", "send"] };

const RIGHTS: [rights: string, title: string][] = [
  ["read", "Read"],
  ["send", "Send"],
  ["write", "Write"],
  ["read,send", "Read and send"],
  ["read,write", "Read and write"],
];

/** Returns the entry of `RIGHTS` with the same effect. `write` includes `send`. */
function choiceOf(rights: string[]): string {
  const relevant = ["read", rights.includes("write") ? "write" : "send"];
  return relevant.filter((right) => rights.includes(right)).join();
}

export function trimmed(grants: UserGrant[]): UserGrant[] {
  return grants.map((grant) => ({ ...grant, pattern: grant.pattern.trim() }));
}

export function Grants({ grants = [] }: { grants?: UserGrant[] }) {
  if (grants.length === 0) return <None />;

  return (
    <>
      {grants.slice(0, MAX_GRANTS_SHOWN).map(({ kind, pattern, rights }, index) => (
        <div key={index}>
          <span class="muted">{KINDS[kind].many}</span> <code>{pattern}</code> {rights.join(", ")}
        </div>
      ))}
      {grants.length > MAX_GRANTS_SHOWN && <div class="muted">and {count(grants.length - MAX_GRANTS_SHOWN)} more</div>}
    </>
  );
}

export function GrantsField({ grants, onChange }: { grants: UserGrant[]; onChange: (grants: UserGrant[]) => void }) {
  return (
    <fieldset class="field-group stack tight">
      <legend>Grants</legend>
      <small>
        <Prose text="`shop.>` matches every channel below `shop`. Write includes send, and also allows purging, pausing and deleting. Kafka topics are stored events." />
      </small>
      {grants.map((grant, index) => (
        <GrantFields
          key={index}
          number={index + 1}
          grant={grant}
          onChange={(changed) => onChange(grants.with(index, changed))}
          onRemove={() => onChange(grants.toSpliced(index, 1))}
        />
      ))}
      <div>
        <Button icon="plus" onClick={() => onChange([...grants, NEW_GRANT])}>
          Add a grant
        </Button>
      </div>
    </fieldset>
  );
}

interface GrantProps {
  number: number;
  grant: UserGrant;
  onChange: (grant: UserGrant) => void;
  onRemove: () => void;
}

function GrantFields({ number, grant, onChange, onRemove }: GrantProps) {
  return (
    <fieldset class="field-row" aria-label={`Grant ${number}`}>
      <Select
        label="Kind"
        value={grant.kind}
        options={ALL_KINDS.map((kind) => [kind, KINDS[kind].many])}
        onChange={(kind) => onChange({ ...grant, kind })}
      />
      <Field label="Pattern" required value={grant.pattern} onInput={(pattern) => onChange({ ...grant, pattern })} />
      <Select
        label="Rights"
        value={choiceOf(grant.rights)}
        options={RIGHTS}
        onChange={(rights) => onChange({ ...grant, rights: rights.split(",") })}
      />
      <Button variant="quiet" icon="close" label={`Remove grant ${number}`} onClick={onRemove} />
    </fieldset>
  );
}

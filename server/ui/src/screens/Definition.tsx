// What rules and schedules share: each is defined in a configuration file or through the API.
import type { Rule } from "../api/types";
import { Button } from "../components/Button";
import { Notice } from "../components/States";
import { Badge, Prose, type Tone } from "../components/Text";
import { sentence } from "../lib/format";

type Definition = Pick<Rule, "source" | "shadowed" | "status">;

const TONES: Record<string, Tone> = { active: "ok", waiting: "warning", differs: "warning" };

export function StateBadge({ status }: Pick<Definition, "status">) {
  return <Badge tone={TONES[status.state]}>{status.state}</Badge>;
}

export const sourceText = ({ source }: Definition) => (source === "file" ? "File (read-only)" : "API");

export function DefinitionNotices({ definition, noun }: { definition: Definition; noun: string }) {
  const { status, source, shadowed } = definition;
  return (
    <>
      {status.error && (
        <Notice tone="warning">
          <Prose text={sentence(status.error)} />
        </Notice>
      )}
      {source === "file" && (
        <Notice tone="info" icon="lock">
          This {noun} is from a configuration file, so it is read-only here. Change it in the file.
          {shadowed && " The API has a definition of it too, which is ignored because the file wins."}
        </Notice>
      )}
    </>
  );
}

export function DefinitionButtons(props: { definition: Definition; onChoose: (action: "edit" | "delete") => void }) {
  const { definition, onChoose } = props;
  if (definition.shadowed) return <Button onClick={() => onChoose("delete")}>Delete the ignored definition</Button>;
  if (definition.source === "file") return null;
  return (
    <>
      <Button onClick={() => onChoose("edit")}>Edit</Button>
      <Button onClick={() => onChoose("delete")}>Delete</Button>
    </>
  );
}

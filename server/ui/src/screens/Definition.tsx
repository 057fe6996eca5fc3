// What rules and schedules share: each is defined in a configuration file or through the API.
import type { Rule, Schedule } from "../api/types";
import { Button } from "../components/Button";
import { Notice } from "../components/States";
import { Badge, Prose, type Tone } from "../components/Text";
import { plural, sentence } from "../lib/format";

type Definition = Rule | Schedule;

const TONES: Record<string, Tone> = { active: "ok", waiting: "warning", differs: "warning" };

function warningsOf(status: Definition["status"]): string[] {
  if ("warnings" in status) return status.warnings ?? [];
  return "warning" in status && status.warning ? [status.warning] : [];
}

export function StateBadge({ status }: Pick<Definition, "status">) {
  const warnings = warningsOf(status).length;
  return (
    <>
      <Badge tone={TONES[status.state]}>{status.state}</Badge>{" "}
      {warnings > 0 && <Badge tone="warning">{plural(warnings, "warning")}</Badge>}
    </>
  );
}

export const sourceText = ({ source }: Definition) => (source === "file" ? "File (read-only)" : "API");

export function DefinitionNotices({ definition, noun }: { definition: Definition; noun: string }) {
  const { status, source, shadowed } = definition;
  return (
    <>
      {[status.error, ...warningsOf(status)].map(
        (text) =>
          text && (
            <Notice key={text} tone="warning">
              <Prose text={sentence(text)} />
            </Notice>
          ),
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

import { useState } from "preact/hooks";
import { usePages } from "../../api/resource";
import { api } from "../../api/routes";
import { useSession } from "../../auth/session";
import { Button } from "../../components/Button";
import { Segments } from "../../components/Fields";
import { Screen } from "../../components/Screen";
import { Empty, Loaded } from "../../components/States";
import { PagedTable } from "../../components/Table";
import { KINDS } from "../../lib/kinds";
import { ruleLink, setParameters, useRoute } from "../../lib/router";
import { RULE_KINDS, settingText } from "../../lib/rules";
import { StateBadge, sourceText } from "../Definition";
import { RuleDialog } from "./RuleDialog";

export function RulesScreen() {
  const { query } = useRoute();
  const kind = RULE_KINDS.find((one) => one === query.get("kind"));
  const pages = usePages(api.rules(kind));
  const { admin } = useSession();
  const [isCreating, setCreating] = useState(false);
  const create = (
    <Button icon="plus" onClick={() => setCreating(true)}>
      New rule
    </Button>
  );
  return (
    <Screen
      title="Rules"
      summary="Settings for the channels that match a pattern. Each setting comes from the most specific rule that has it."
      actions={admin && create}
    >
      <div class="toolbar">
        <Segments
          label="Kind"
          value={kind ?? ""}
          options={[["", "All"], ...RULE_KINDS.map((one): [string, string] => [one, KINDS[one].many])]}
          onChange={(value) => setParameters({ kind: value })}
        />
      </div>
      <Loaded resource={pages}>
        {() => (
          <PagedTable
            label="Rules"
            pages={pages}
            rowKey={ruleLink}
            empty={
              <Empty icon="rules" title={kind ? "No rules of this kind" : "No rules"}>
                A rule gives channels retries with backoff, de-duplication, order by key, priorities, bounds or filters.
              </Empty>
            }
            columns={[
              { title: "Pattern", type: "name", cell: (rule) => <a href={ruleLink(rule)}>{rule.pattern}</a> },
              { title: "Kind", cell: (rule) => <span class="muted">{KINDS[rule.kind].one}</span> },
              {
                title: "Settings",
                type: "text",
                cell: ({ spec }) => (
                  <div class="settings">
                    {Object.entries(spec).map(([name, value]) => (
                      <code key={name}>
                        {name}: {settingText(value)}
                      </code>
                    ))}
                  </div>
                ),
              },
              { title: "Source", cell: sourceText },
              { title: "State", cell: ({ status }) => <StateBadge status={status} /> },
            ]}
          />
        )}
      </Loaded>
      {isCreating && (
        <RuleDialog initial={{ kind: kind ?? "queues", pattern: "" }} onClose={() => setCreating(false)} />
      )}
    </Screen>
  );
}

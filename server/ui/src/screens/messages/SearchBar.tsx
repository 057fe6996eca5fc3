// The controls of a message search. They keep their state in the address, so that a search is a link.
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import type { Browse, Filter } from "../../api/types";
import { Button } from "../../components/Button";
import { FormDialog } from "../../components/Dialog";
import { Field, SearchBox, Select } from "../../components/Fields";
import { Icon } from "../../components/Icon";
import { describeCondition, filterText, OPERATORS, parsePosition, positionHint } from "../../lib/filter";
import { dateTime } from "../../lib/format";
import { setParameters } from "../../lib/router";

export const setFilter = (filter: Filter) => setParameters({ filter: filterText(filter) });

interface Props {
  search: Browse & { filter: Filter };
  hasDelayed: boolean;
  /** Whether the messages can be Kafka records. */
  hasKeys: boolean;
  onRefresh: () => void;
  /** More buttons. */
  children: ComponentChildren;
}

/** What is typed for a parameter of the address. It applies when the form is submitted, or at once if it is empty. */
function useDraft(parameter: string, current?: string | null) {
  const applied = current ?? "";
  const [draft, setDraft] = useState({ applied, value: applied });
  if (draft.applied !== applied) setDraft({ applied, value: applied });

  function type(value: string) {
    setDraft({ applied, value });
    if (value === "") setParameters({ [parameter]: null });
  }
  return { value: draft.value, isEdited: draft.value !== applied, type };
}

export function SearchBar({ search, hasDelayed, hasKeys, onRefresh, children }: Props) {
  const text = useDraft("text", search.text);
  const key = useDraft("key", search.key);
  const isEdited = text.isEdited || key.isEdited;
  const [dialog, setDialog] = useState<"condition" | "start">();
  const isDelayed = search.state === "delayed";
  const { filter, from } = search;

  function submit(event: Event) {
    event.preventDefault();
    if (isEdited) setParameters({ text: text.value, key: key.value });
    else onRefresh();
  }
  const without = (field: string) => Object.fromEntries(Object.entries(filter).filter(([other]) => other !== field));
  const orders: [string, string][] = [
    ["oldest", "Oldest first"],
    ["newest", "Newest first"],
  ];
  if (hasDelayed || isDelayed) orders.push(["delayed", "Delayed messages"]);

  return (
    <>
      <form class="toolbar" onSubmit={submit}>
        <SearchBox label="Search body, id, tags and reason" value={text.value} onInput={text.type} />
        {hasKeys && <SearchBox label="Kafka key" value={key.value} onInput={key.type} />}
        <Button submit>{isEdited ? "Search" : "Refresh"}</Button>
        <Button icon="plus" onClick={() => setDialog("condition")}>
          Condition
        </Button>
        {!isDelayed && <Button onClick={() => setDialog("start")}>Start at…</Button>}
        {children}
        <Select
          compact
          label="Show"
          value={isDelayed ? "delayed" : search.reverse ? "newest" : "oldest"}
          options={orders}
          onChange={(show) => setParameters({ show })}
        />
      </form>
      {(Object.keys(filter).length > 0 || from != null) && (
        <div class="row">
          {Object.entries(filter).map(([field, condition]) => (
            <Chip key={field} text={describeCondition(field, condition)} onRemove={() => setFilter(without(field))} />
          ))}
          {from != null && (
            <Chip
              text={`starting at ${typeof from === "number" ? `#${from}` : dateTime(from)}`}
              onRemove={() => setParameters({ from: null })}
            />
          )}
        </div>
      )}
      {dialog === "condition" && <ConditionDialog filter={filter} onClose={() => setDialog(undefined)} />}
      {dialog === "start" && <StartDialog onClose={() => setDialog(undefined)} />}
    </>
  );
}

function Chip({ text, onRemove }: { text: string; onRemove: () => void }) {
  return (
    <button type="button" class="chip" aria-label={`Remove: ${text}`} onClick={onRemove}>
      <span>{text}</span>
      <Icon name="close" />
    </button>
  );
}

type Operator = keyof typeof OPERATORS;

function ConditionDialog({ filter, onClose }: { filter: Filter; onClose: () => void }) {
  const [field, setField] = useState("tag");
  const [tag, setTag] = useState("");
  const [operator, setOperator] = useState<Operator>("is");
  const [value, setValue] = useState("");
  const key = field === "tag" ? `tags.${tag}` : field;
  const add = async () => setFilter({ ...filter, [key]: OPERATORS[operator].condition(value) });
  return (
    <FormDialog
      title="Add a condition"
      submitLabel={key in filter ? "Replace" : "Add"}
      onSubmit={add}
      onClose={onClose}
    >
      <Select
        label="Field"
        value={field}
        onChange={setField}
        options={[
          ["tag", "A tag"],
          ["id", "Message id"],
          ["metadata", "Metadata"],
          ["origin", "Origin of a dead letter"],
          ["reason", "Reason of a dead letter"],
          ["cause", "Cause of a dead letter"],
        ]}
      />
      {field === "tag" && <Field label="Tag name" required value={tag} onInput={setTag} />}
      <Select
        label="Comparison"
        value={operator}
        onChange={setOperator}
        options={Object.entries(OPERATORS).map(([name, { label }]) => [name as Operator, label])}
      />
      {OPERATORS[operator].needsValue && <Field label="Value" value={value} onInput={setValue} />}
    </FormDialog>
  );
}

function StartDialog({ onClose }: { onClose: () => void }) {
  const [text, setText] = useState("");
  const from = parsePosition(text);
  return (
    <FormDialog
      title="Start at"
      submitLabel="Go"
      disabled={from === undefined}
      onSubmit={async () => setParameters({ from })}
      onClose={onClose}
    >
      <Field label="Sequence or time" value={text} onInput={setText} hint={positionHint()} />
    </FormDialog>
  );
}

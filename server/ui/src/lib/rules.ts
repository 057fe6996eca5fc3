// The settings of a channel rule, and the conversion between a rule and the fields of its form.
import type { ChannelKind, Rule } from "../api/types";

type Spec = Rule["spec"];

/** The text of each field, by the name of its setting. */
export type RuleForm = Record<string, string>;

export interface SettingField {
  /** The name in a configuration file. A part of a setting is `setting.part`. */
  name: string;
  group: string;
  kinds: ChannelKind[];
  hint?: string;
  type?: "number" | "json" | "list";
  choices?: string[];
}

export const RULE_KINDS: ChannelKind[] = ["queues", "events_store", "events"];

const QUEUES: ChannelKind[] = ["queues"];
const STORED: ChannelKind[] = ["queues", "events_store"];

const inGroup = (group: string, fields: Omit<SettingField, "group">[]): SettingField[] =>
  fields.map((field) => ({ ...field, group }));

/** Mirrors `SETTINGS` in server/policy/src/rules/settings.rs. Only the broker validates the values. */
const FIELDS = [
  ...inGroup("Retries", [
    { name: "maxReceiveCount", kinds: QUEUES, type: "number", hint: "Max deliveries of a message." },
    { name: "deadLetterQueue", kinds: QUEUES, hint: "A queue; `{channel}.dead` by default." },
    { name: "onReceiveLimit", kinds: QUEUES, choices: ["dead_letter", "drop"] },
    {
      name: "processingTimeout",
      kinds: QUEUES,
      hint: "A delivery fails if it is not settled in this time, such as `5m`.",
    },
    { name: "lease", kinds: QUEUES, hint: "A delivery outlives its connection by this time, such as `60s`." },
  ]),
  ...inGroup("Backoff", [
    { name: "backoff.first", kinds: QUEUES, hint: "The first wait, such as `1s`." },
    { name: "backoff.factor", kinds: QUEUES, type: "number", hint: "Its growth; `2` by default." },
    { name: "backoff.max", kinds: QUEUES, hint: "The max wait; `5m` by default." },
  ]),
  ...inGroup("Order and de-duplication", [
    { name: "orderBy", kinds: QUEUES, hint: "`tags.NAME` with the ordering key." },
    { name: "priorityBy", kinds: QUEUES, hint: "`tags.NAME` with a priority from 0 to 9. Not with `orderBy`." },
    { name: "dedupBy", kinds: STORED, hint: "`tags.NAME`, or for queues `message_id`." },
    { name: "dedupWindow", kinds: STORED, hint: "`2m` by default, at most `1d`." },
    { name: "uniqueBy", kinds: QUEUES, hint: "`tags.NAME` with a key that is in the queue only once." },
  ]),
  ...inGroup("Turns and delivery limits", [
    { name: "fairBy", kinds: QUEUES, hint: "`tags.NAME` with the key by which messages take turns." },
    { name: "maxInFlight", kinds: QUEUES, type: "number", hint: "Max unsettled deliveries, in the whole cluster." },
    { name: "maxInFlightPerKey", kinds: QUEUES, type: "number", hint: "The same for each key." },
    { name: "maxDeliveryRate", kinds: QUEUES, hint: "Such as `20/s`, `100/m` or `5000/h`." },
    { name: "maxDeliveryRatePerKey", kinds: QUEUES, hint: "The same for each key." },
  ]),
  ...inGroup("Bounds", [
    { name: "maxMessages", kinds: STORED, type: "number", hint: "A number of messages." },
    { name: "maxMessagesPerKey", kinds: QUEUES, type: "number", hint: "Needs `fairBy` or `orderBy`." },
    { name: "maxBytes", kinds: STORED, hint: "A size, such as `512MiB`." },
    { name: "overflow", kinds: QUEUES, choices: ["reject", "drop_oldest"] },
    { name: "maxAge", kinds: STORED, hint: "A duration, such as `12h`." },
    { name: "onExpiry", kinds: QUEUES, choices: ["drop", "dead_letter"] },
  ]),
  ...inGroup("Compaction", [
    { name: "compactBy", kinds: ["events_store"], hint: "`tags.NAME` with the key whose last event is kept." },
  ]),
  ...inGroup("Offloading", [
    { name: "offloadAfter", kinds: ["events_store"], hint: "Older events move to the bucket, such as `1d`, or `off`." },
  ]),
  ...inGroup("Delayed messages", [
    { name: "deliverAt", kinds: QUEUES, hint: "`tags.NAME` with an RFC 3339 time." },
    { name: "delayKey", kinds: QUEUES, hint: "`tags.NAME` with the key for replacing and canceling." },
    { name: "maxDelay", kinds: QUEUES, hint: "A duration of at most `366d`." },
  ]),
  ...inGroup("Subscribers", [
    { name: "startPosition", kinds: ["events_store"], choices: ["auto", "requested", "saved"] },
  ]),
  ...inGroup("Batches", [
    { name: "batchWait", kinds: QUEUES, hint: "A poll returns this long after its first message, such as `100ms`." },
  ]),
  ...inGroup("Filters", [
    {
      name: "filters",
      kinds: ["events_store", "events"],
      type: "json",
      hint: 'JSON with the conditions for each pattern of groups, such as `{"eu.*": {"tags.region": ["de", "fr"]}}`.',
    },
  ]),
  ...inGroup("Exceptions", [
    {
      name: "without",
      kinds: RULE_KINDS,
      type: "list",
      hint: "Settings not to take from less specific rules, such as `maxAge, backoff`.",
    },
  ]),
];

export const fieldsOf = (kind: ChannelKind) => FIELDS.filter((field) => field.kinds.includes(kind));

/** A value on one line, as the API shows it in a channel's settings. */
export const settingText = (value: unknown) => (typeof value === "string" ? value : JSON.stringify(value));

export function ruleForm(spec: Spec): RuleForm {
  const { backoff, filters, without, ...plain } = spec;
  const form: RuleForm = Object.fromEntries(Object.entries(plain).map(([name, value]) => [name, settingText(value)]));
  if (filters) form.filters = JSON.stringify(filters, null, 2);
  if (Array.isArray(without)) form.without = without.join(", ");
  if (backoff) {
    // `backoff: {}` means the defaults, but three empty fields mean no backoff.
    const parts = Object.keys(backoff).length > 0 ? backoff : { first: "1s" };
    for (const [part, value] of Object.entries(parts)) form[`backoff.${part}`] = settingText(value);
  }
  return form;
}

function parseValue({ name, type }: SettingField, text: string): unknown {
  if (type === "list") return text.split(/[\s,]+/).filter(Boolean);
  // Any other text is sent as it is, so that the broker's error quotes what the user typed.
  if (type !== "json")
    return type === "number" && String(Number(text)) === text && /^\d/.test(text) ? Number(text) : text;
  try {
    return JSON.parse(text);
  } catch (thrown) {
    throw new Error(`\`${name}\` is not valid JSON: ${(thrown as SyntaxError).message}`);
  }
}

/** Leaves out empty fields, and those that were filled in for another kind of channel. */
export function specOf(kind: ChannelKind, form: RuleForm): Spec {
  const spec: Spec = {};
  for (const field of fieldsOf(kind)) {
    const text = form[field.name]?.trim();
    if (!text) continue;
    const [name = "", part] = field.name.split(".");
    const value = parseValue(field, text);
    spec[name] = part ? { ...(spec[name] as object | undefined), [part]: value } : value;
  }
  return spec;
}

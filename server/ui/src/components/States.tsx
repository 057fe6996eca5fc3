// What a screen shows while its data is loading, empty, denied, failed or stale.
import type { ComponentChildren } from "preact";
import { ApiError, isUncertain, statusOf } from "../api/client";
import type { Resource } from "../api/resource";
import { fieldName, sentence, timeOfDay } from "../lib/format";
import { Button } from "./Button";
import { Icon, type IconName } from "./Icon";
import { Prose, type Tone } from "./Text";

interface NoticeProps {
  tone: Tone;
  icon?: IconName;
  /** Keeps screen readers from announcing a text that changes with every poll. */
  isQuiet?: boolean;
  children: ComponentChildren;
}

export function Notice({ tone, icon, isQuiet, children }: NoticeProps) {
  return (
    <div class={`notice ${tone}`} role={isQuiet ? undefined : tone === "error" ? "alert" : "status"}>
      <Icon name={icon ?? tone} />
      <div>{children}</div>
    </div>
  );
}

export function Empty(props: {
  icon?: IconName;
  title: string;
  children?: ComponentChildren;
  action?: ComponentChildren;
}) {
  return (
    <div class="empty">
      <Icon name={props.icon ?? "empty"} />
      <h2>{props.title}</h2>
      {props.children && <p>{props.children}</p>}
      {props.action}
    </div>
  );
}

export function Loading() {
  return (
    <div class="loading" role="status" aria-label="Loading">
      <span />
      <span />
      <span />
    </div>
  );
}

/** Why a request failed. After a change that got no response, the user must not assume that nothing happened. */
export function ErrorNotice({ error, isChange = true }: { error?: Error; isChange?: boolean }) {
  if (!error) return null;
  const fields = error instanceof ApiError ? error.fields : [];
  const unmentioned = fields.filter((field) => !error.message.includes(field.detail));
  return (
    <Notice tone="error">
      <Prose text={sentence(error.message)} />
      {isChange && isUncertain(error) && " The change may have been made. Check before you repeat it."}
      {unmentioned.map((field) => (
        <p key={field.pointer + field.detail}>
          <Prose text={field.pointer ? `${fieldName(field.pointer)}: ${field.detail}` : field.detail} />
        </p>
      ))}
    </Notice>
  );
}

export function Failure({ error, retry }: { error: Error; retry: () => void }) {
  const status = statusOf(error);
  const detail = <Prose text={sentence(error.message)} />;
  if (status === 403) {
    return (
      <Empty icon="lock" title="You do not have access">
        {detail}
      </Empty>
    );
  }
  if (status === 404) {
    return (
      <Empty icon="search" title="Not found">
        {detail}
      </Empty>
    );
  }
  return (
    <Empty icon="error" title="This could not be loaded" action={<Button onClick={retry}>Try again</Button>}>
      {detail}
    </Empty>
  );
}

export function Staleness({ stale, missing = [] }: { stale?: boolean; missing?: string[] }) {
  if (!stale && missing.length === 0) return null;
  return (
    <Notice tone="warning">
      {stale && "This node has no contact with a leader, so what it shows may be outdated. "}
      {missing.length > 0 &&
        `No response from ${missing.toSorted().join(", ")}, whose clients and traffic are not counted.`}
    </Notice>
  );
}

/** Renders the data of `resource`, or the state that explains why there is none. */
export function Loaded<T extends object>(props: { resource: Resource<T>; children: (data: T) => ComponentChildren }) {
  const { data, error, updatedAt, loading, reload } = props.resource;
  if (!data) return <div class="card">{error ? <Failure error={error} retry={reload} /> : <Loading />}</div>;
  return (
    <div class="stack" aria-busy={loading}>
      {error ? (
        <Notice tone="error">
          <Prose text={sentence(error.message)} /> This is the state at {timeOfDay(updatedAt ?? 0)}.
        </Notice>
      ) : (
        <Staleness {...data} />
      )}
      <div class={error ? "stack outdated" : "stack"}>{props.children(data)}</div>
    </div>
  );
}

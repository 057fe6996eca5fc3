// Small pieces of formatted text.
import type { ComponentChildren } from "preact";
import { secondsSince } from "../lib/clock";
import { count, dateTime, duration, withoutBidiControls } from "../lib/format";

export type Tone = "ok" | "warning" | "error" | "info";

/** Shows the broker's sentences, in which backticks mark settings and commands. */
export function Prose({ text }: { text: string }) {
  const parts = withoutBidiControls(text).split(/`([^`]+)`/);
  return <>{parts.map((part, index) => (index % 2 ? <code key={index}>{part}</code> : part))}</>;
}

export function Badge({ tone, children }: { tone?: Tone; children: ComponentChildren }) {
  return <span class={`badge ${tone ?? ""}`}>{children}</span>;
}

export const None = () => <span class="faint">–</span>;

/** Zero is dimmed, so that the figures that matter stand out in a table. */
export function Figure({ value, format = count }: { value?: number | null; format?: (value: number) => string }) {
  if (value == null) return <None />;
  return <span class={value === 0 ? "faint" : undefined}>{format(value)}</span>;
}

/** The time since or until `time`. With `bare`, without "ago". */
export function Age({ time, bare }: { time?: string | null; bare?: boolean }) {
  if (!time) return <None />;
  const seconds = secondsSince(time);
  const relative = seconds < -1 ? `in ${duration(-seconds)}` : `${duration(seconds)} ago`;
  return (
    <time dateTime={time} title={dateTime(time)}>
      {bare ? duration(seconds) : relative}
    </time>
  );
}

/** A list of names and values. Those without a value are left out. */
export function Facts({ facts }: { facts: [string, ComponentChildren][] }) {
  return (
    <dl class="facts">
      {facts
        .filter(([, value]) => value != null && value !== false)
        .map(([name, value], index) => (
          <div key={`${name} ${index}`}>
            <dt>{name}</dt>
            <dd>{value}</dd>
          </div>
        ))}
    </dl>
  );
}

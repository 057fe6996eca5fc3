// The building blocks of a screen.
import type { ComponentChildren } from "preact";
import { useEffect } from "preact/hooks";
import { Icon } from "./Icon";
import type { Tone } from "./Text";

interface ScreenProps {
  title: string;
  parent?: { title: string; href: string };
  badges?: ComponentChildren;
  summary?: ComponentChildren;
  actions?: ComponentChildren;
  children: ComponentChildren;
}

export function Screen({ title, parent, badges, summary, actions, children }: ScreenProps) {
  useEffect(() => {
    document.title = `${title} · kubemq`;
  }, [title]);
  return (
    <>
      <header class="screen-header">
        <div>
          {parent && (
            <a class="parent" href={parent.href}>
              <Icon name="left" />
              {parent.title}
            </a>
          )}
          <div class="row">
            <h1>{title}</h1>
            {badges}
          </div>
          {summary && <p class="muted">{summary}</p>}
        </div>
        <div class="row">{actions}</div>
      </header>
      {children}
    </>
  );
}

export function Card(props: { title: string; actions?: ComponentChildren; children: ComponentChildren }) {
  return (
    <section class="card">
      <header>
        <h2>{props.title}</h2>
        {props.actions}
      </header>
      {props.children}
    </section>
  );
}

/** The answer to the question that a screen exists for. */
export function Verdict(props: {
  tone: Tone;
  title: string;
  detail?: ComponentChildren;
  children?: ComponentChildren;
}) {
  return (
    <section class={`card verdict ${props.tone}`}>
      <div class="verdict-head">
        <Icon name={props.tone} />
        <div>
          <h2 aria-live="polite">{props.title}</h2>
          {props.detail && <p class="muted">{props.detail}</p>}
        </div>
      </div>
      {props.children}
    </section>
  );
}

export interface Stat {
  label: string;
  value: ComponentChildren;
  href?: string;
  tone?: Tone;
}

export function Stats({ stats }: { stats: Stat[] }) {
  return (
    <dl class="card stats">
      {stats.map(({ label, value, href, tone }) => (
        <div key={label} class={tone}>
          <dt>{label}</dt>
          <dd>{href ? <a href={href}>{value}</a> : value}</dd>
        </div>
      ))}
    </dl>
  );
}

export function Tabs({ label, tabs }: { label: string; tabs: { title: string; href: string; isCurrent: boolean }[] }) {
  return (
    <nav class="tabs" aria-label={label}>
      {tabs.map(({ title, href, isCurrent }) => (
        <a key={title} href={href} aria-current={isCurrent && "true"}>
          {title}
        </a>
      ))}
    </nav>
  );
}

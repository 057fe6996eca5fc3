import { useState } from "preact/hooks";
import { paused, type Resource } from "./api/resource";
import type { Overview } from "./api/types";
import { useSession } from "./auth/session";
import { currentToken, setToken, signInPrompt } from "./auth/token";
import { Button } from "./components/Button";
import { Segments } from "./components/Fields";
import { Icon, type IconName } from "./components/Icon";
import { Badge } from "./components/Text";
import { compact } from "./lib/format";
import { countProblems } from "./lib/problems";
import { link } from "./lib/router";
import { useStore } from "./lib/store";
import { theme, toggleTheme } from "./lib/theme";
import { chooseUtc, isUtc } from "./lib/zone";

const SECTIONS: { section?: string; title: string; icon: IconName; needsAdmin?: boolean }[] = [
  { title: "Overview", icon: "overview" },
  { section: "channels", title: "Channels", icon: "channels" },
  { section: "exchanges", title: "Exchanges", icon: "exchanges" },
  { section: "groups", title: "Consumer groups", icon: "groups" },
  { section: "dead-letters", title: "Dead letters", icon: "deadLetters" },
  { section: "jobs", title: "Jobs", icon: "jobs" },
  { section: "rules", title: "Rules", icon: "rules" },
  { section: "schedules", title: "Schedules", icon: "schedules" },
  { section: "bindings", title: "Bindings", icon: "bindings" },
  { section: "cluster", title: "Cluster", icon: "cluster" },
  { section: "clients", title: "Clients", icon: "clients", needsAdmin: true },
  { section: "users", title: "Users", icon: "users", needsAdmin: true },
  { section: "quotas", title: "Quotas", icon: "quotas" },
  { section: "audit", title: "Audit trail", icon: "audit", needsAdmin: true },
  { section: "config", title: "Configuration", icon: "config", needsAdmin: true },
];

function badgeOf(section: string | undefined, overview: Overview | undefined) {
  const problems = overview?.problems ?? [];
  const deadLetters = overview?.totals.deadLetters ?? 0;
  if (section === undefined && problems.length > 0)
    return <Badge tone={problems[0]?.severity}>{countProblems(problems)}</Badge>;
  if (section === "dead-letters" && deadLetters > 0) return <Badge>{compact(deadLetters)}</Badge>;
  return null;
}

function LiveSwitch({ isOffline }: { isOffline: boolean }) {
  const isPaused = useStore(paused);
  const [tone, state] = isPaused ? ["warning", "Paused"] : isOffline ? ["error", "Offline"] : ["ok", "Live"];
  const action = isPaused ? "resume updates" : "pause updates";
  return (
    <button
      type="button"
      class={`live ${tone}`}
      aria-label={`${state}: ${action}`}
      title={`Click to ${action}`}
      onClick={() => paused.set(!isPaused)}
    >
      {state}
    </button>
  );
}

interface Props {
  path: string;
  section?: string;
  overview: Resource<Overview>;
  onSkip: () => void;
}

export function Sidebar({ path, section: current, overview, onSkip }: Props) {
  const session = useSession();
  const otherTheme = useStore(theme) === "dark" ? "light" : "dark";
  // On a phone the menu folds away, and closes by itself when the path changes.
  const [openAt, setOpenAt] = useState<string>();
  if (openAt !== undefined && openAt !== path) setOpenAt(undefined);
  const isOpen = openAt === path;
  const role = session.admin ? "Admin" : session.viewOnly ? "View only" : "Anonymous";
  return (
    <header class={isOpen ? "sidebar open" : "sidebar"}>
      <button type="button" class="button skip" onClick={onSkip}>
        Skip to content
      </button>
      <div class="brand">
        <img src="icon.svg" alt="" width="24" height="24" />
        <b>kubemq</b>
        <LiveSwitch isOffline={overview.error !== undefined} />
        <button
          type="button"
          class="button quiet square menu"
          aria-label="Menu"
          aria-expanded={isOpen}
          onClick={() => setOpenAt(isOpen ? undefined : path)}
        >
          <Icon name={isOpen ? "close" : "menu"} />
        </button>
      </div>
      <nav aria-label="Main">
        {SECTIONS.filter(({ needsAdmin }) => session.admin || !needsAdmin).map(({ section, title, icon }) => (
          <a key={title} href={link(section ? [section] : [])} aria-current={section === current && "page"}>
            <Icon name={icon} />
            {title} {badgeOf(section, overview.data)}
          </a>
        ))}
      </nav>
      <div class="account">
        <div>
          <b>{session.name ?? role}</b>
          <small>{[overview.data && `Node ${overview.data.node}`, session.version].filter(Boolean).join(" · ")}</small>
        </div>
        <Button variant="quiet" icon={otherTheme} label={`Switch to the ${otherTheme} theme`} onClick={toggleTheme} />
        <Segments
          label="Time zone"
          value={isUtc.get() ? "utc" : "local"}
          options={[
            ["local", "Local time"],
            ["utc", "UTC"],
          ]}
          onChange={(zone) => chooseUtc(zone === "utc")}
        />
        {currentToken() ? (
          <Button onClick={() => setToken(null)}>Sign out</Button>
        ) : (
          (session.login.oidc || session.login.password) && (
            <Button onClick={() => signInPrompt.set({})}>Sign in</Button>
          )
        )}
      </div>
    </header>
  );
}

// The frame around every screen, and the choice of the screen.
import type { ComponentChildren } from "preact";
import { useEffect, useErrorBoundary, useRef } from "preact/hooks";
import { asError } from "./api/client";
import { POLL_INTERVAL_MS, type Resource, SLOW_POLL_INTERVAL_MS, useResource } from "./api/resource";
import { api } from "./api/routes";
import type { Overview } from "./api/types";
import { useSession } from "./auth/session";
import { Outcomes } from "./components/Outcomes";
import { Screen } from "./components/Screen";
import { Empty, Failure, Notice } from "./components/States";
import { Prose } from "./components/Text";
import { Toast } from "./components/Toast";
import { syncClock } from "./lib/clock";
import { sentence } from "./lib/format";
import { asKind } from "./lib/kinds";
import { link, navigate, useRoute } from "./lib/router";
import { useStore } from "./lib/store";
import { isUtc } from "./lib/zone";
import { Sidebar } from "./Sidebar";
import { AuditScreen } from "./screens/Audit";
import { BindingScreen } from "./screens/bindings/Binding";
import { BindingsScreen } from "./screens/bindings/Bindings";
import { ChannelsScreen } from "./screens/Channels";
import { ClientsScreen } from "./screens/Clients";
import { ClusterScreen } from "./screens/Cluster";
import { ConfigScreen } from "./screens/Config";
import { ChannelScreen } from "./screens/channel/Channel";
import { DeadLetterQueueScreen, DeadLettersScreen } from "./screens/DeadLetters";
import { ExchangeScreen } from "./screens/exchanges/Exchange";
import { ExchangesScreen } from "./screens/exchanges/Exchanges";
import { GroupsScreen } from "./screens/Groups";
import { JobsScreen } from "./screens/Jobs";
import { TailScreen } from "./screens/messages/Tail";
import { OverviewScreen } from "./screens/Overview";
import { QuotasScreen } from "./screens/quotas/Quotas";
import { RuleScreen } from "./screens/rules/Rule";
import { RulesScreen } from "./screens/rules/Rules";
import { ScheduleScreen } from "./screens/schedules/Schedule";
import { SchedulesScreen } from "./screens/schedules/Schedules";
import { UsersScreen } from "./screens/users/Users";

function screenOf([section, first, second]: string[], overview: Resource<Overview>) {
  const kind = asKind(first);
  switch (section) {
    case undefined:
      return <OverviewScreen overview={overview} />;
    case "channels":
      return kind && second ? <ChannelScreen id={{ kind, name: second }} /> : <ChannelsScreen />;
    case "exchanges":
      return first ? <ExchangeScreen name={first} /> : <ExchangesScreen />;
    case "groups":
      return <GroupsScreen />;
    case "dead-letters":
      return first ? <DeadLetterQueueScreen name={first} /> : <DeadLettersScreen />;
    case "tail":
      return kind && second ? <TailScreen id={{ kind, name: second }} /> : <ChannelsScreen />;
    case "jobs":
      return <JobsScreen />;
    case "rules":
      return kind && second ? <RuleScreen id={{ kind, pattern: second }} /> : <RulesScreen />;
    case "schedules":
      return first ? <ScheduleScreen name={first} /> : <SchedulesScreen />;
    case "bindings":
      return first ? <BindingScreen name={first} /> : <BindingsScreen />;
    case "cluster":
      return <ClusterScreen />;
    case "clients":
      return <ClientsScreen />;
    case "users":
      return <UsersScreen />;
    case "quotas":
      return <QuotasScreen />;
    case "audit":
      return <AuditScreen />;
    case "config":
      return <ConfigScreen />;
    default:
      return (
        <Screen title="Not found">
          <Empty icon="search" title="There is no such page">
            Check the link, or go to the <a href={link([])}>overview</a>.
          </Empty>
        </Screen>
      );
  }
}

/** Keeps the navigation usable if a screen throws. */
function Boundary({ children }: { children: ComponentChildren }) {
  const [error, reset] = useErrorBoundary((thrown) => console.error(thrown));
  return error ? <Failure error={asError(error)} retry={reset} /> : children;
}

/** `/` goes to the screen's search box, or else to that of the channel list. */
function onShortcut(event: KeyboardEvent) {
  const isTyping =
    event.target instanceof Element && event.target.closest("input:not([type=checkbox]), textarea, select, dialog");
  if (event.key !== "/" || event.ctrlKey || event.metaKey || isTyping) return;
  event.preventDefault();
  const focusSearch = () => document.querySelector<HTMLElement>("input[type=search]")?.focus();
  if (document.querySelector("input[type=search]")) return focusSearch();
  addEventListener("hashchange", () => setTimeout(focusSearch), { once: true });
  navigate(link(["channels"]));
}

export function Shell() {
  const { segments } = useRoute();
  const { viewOnly } = useSession();
  // Every time on the page is drawn again in another zone.
  useStore(isUtc);
  const path = link(segments);
  const overview = useResource(api.overview(), segments.length === 0 ? POLL_INTERVAL_MS : SLOW_POLL_INTERVAL_MS);
  if (overview.data && overview.updatedAt) syncClock(overview.data.now, overview.updatedAt);

  const main = useRef<HTMLElement>(null);
  const shownPath = useRef(path);
  useEffect(() => {
    if (shownPath.current === path) return;
    shownPath.current = path;
    scrollTo(0, 0);
    if (!main.current?.contains(document.activeElement)) main.current?.focus({ preventScroll: true });
  }, [path]);

  useEffect(() => {
    addEventListener("keydown", onShortcut);
    return () => removeEventListener("keydown", onShortcut);
  }, []);

  return (
    <div class="shell">
      <Sidebar path={path} section={segments[0]} overview={overview} onSkip={() => main.current?.focus()} />
      <main ref={main} tabIndex={-1} class="stack">
        <Outcomes />
        {viewOnly && (
          <Notice tone="info" icon="lock">
            <Prose text={sentence(viewOnly)} />
          </Notice>
        )}
        <Boundary key={path}>{screenOf(segments, overview)}</Boundary>
      </main>
      <Toast />
    </div>
  );
}

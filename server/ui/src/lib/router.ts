// Routes are in the address's fragment, so that every view is a link and no proxy needs to know them.
import type { ChannelId, RuleId } from "../api/types";
import { createStore, useStore } from "./store";

export interface Route {
  segments: string[];
  query: URLSearchParams;
}

type Parameters = Record<string, string | number | null | undefined>;

function decode(segment: string): string {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

function currentRoute(): Route {
  const [path = "", ...query] = location.hash.slice(1).split("?");
  return { segments: path.split("/").filter(Boolean).map(decode), query: new URLSearchParams(query.join("?")) };
}

const changes = createStore(0);
const notify = () => changes.set(changes.get() + 1);
addEventListener("hashchange", notify);

export function useRoute(): Route {
  useStore(changes);
  return currentRoute();
}

/** Returns the link to a view. Empty parameters are left out. */
export function link(segments: string[], parameters: Parameters = {}): string {
  const given = Object.entries(parameters).filter(([, value]) => (value ?? "") !== "");
  const query = new URLSearchParams(given.map(([name, value]) => [name, String(value)])).toString();
  return `#/${segments.map(encodeURIComponent).join("/")}${query && `?${query}`}`;
}

export const channelLink = ({ kind, name }: ChannelId, parameters?: Parameters) =>
  link(kind === "exchanges" ? ["exchanges", name] : ["channels", kind, name], parameters);

export const ruleLink = ({ kind, pattern }: RuleId) => link(["rules", kind, pattern]);

/** Returns the link to the current view with some parameters changed. */
export function linkWith(parameters: Parameters): string {
  const { segments, query } = currentRoute();
  return link(segments, { ...Object.fromEntries(query), ...parameters });
}

/** Changes parameters of the current view without adding to the browser's history. */
export function setParameters(parameters: Parameters) {
  history.replaceState(null, "", linkWith(parameters));
  notify();
}

export function navigate(target: string) {
  location.hash = target;
}

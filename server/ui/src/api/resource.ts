// Keeps the response to a request up to date.
import { useEffect, useRef, useState } from "preact/hooks";
import { sessionNumber } from "../auth/token";
import { createStore, useStore } from "../lib/store";
import { asError, type Call, send, statusOf } from "./client";
import type { Page } from "./types";

export const POLL_INTERVAL_MS = 2000;
export const SLOW_POLL_INTERVAL_MS = 6000;
/** The broker logs each denial, so a denied request is repeated rarely. */
const DENIED_POLL_INTERVAL_MS = 15_000;

/** Whether the user has paused live updates. */
export const paused = createStore(false);
sessionNumber.subscribe(() => paused.set(false));

const visible = createStore(!document.hidden);
document.addEventListener("visibilitychange", () => visible.set(!document.hidden));

const generation = createStore(0);

/** Reloads everything that is polled, so that a change shows at once. */
export function refreshAll() {
  generation.set(generation.get() + 1);
}

export interface Resource<T> {
  /** The last response. It stays while later requests fail. */
  data?: T;
  /** When `data` arrived. */
  updatedAt?: number;
  /** Why the last request failed. */
  error?: Error;
  /** Whether `data` is missing, or belongs to an earlier query or body. */
  loading: boolean;
  reload(): void;
}

interface Loaded<T> extends Pick<Resource<T>, "data" | "updatedAt" | "error"> {
  key?: string;
  path?: string;
}

/** Sends `call`, and again `interval` ms after each response while the page is visible. 0 sends it once. */
export function useResource<T>(
  call: Call<T> | undefined,
  interval = POLL_INTERVAL_MS,
  load: (call: Call<T>, signal: AbortSignal) => Promise<T> = send,
): Resource<T> {
  const key = JSON.stringify(call);
  const [loaded, setLoaded] = useState<Loaded<T>>({});
  const [reloads, setReloads] = useState(0);
  const [isPaused, isVisible, changes] = [useStore(paused), useStore(visible), useStore(generation)];
  const isLive = interval > 0 && isVisible && !isPaused;
  const trigger = `${key} ${reloads} ${interval > 0 && changes}`;
  const answered = useRef("");

  useEffect(() => {
    // Pausing must freeze what is on the screen, and not load it once more.
    if (!key || (!isLive && answered.current === trigger)) return;
    const request: Call<T> = JSON.parse(key);
    const controller = new AbortController();
    let timer: number | undefined;
    async function poll() {
      const outcome: Loaded<T> = await load(request, controller.signal).then(
        (data) => ({ data, updatedAt: Date.now() }),
        (thrown) => ({ error: asError(thrown) }),
      );
      if (controller.signal.aborted) return;
      answered.current = trigger;
      const status = statusOf(outcome.error);
      const keepsData = outcome.error && status !== 403 && status !== 404;
      setLoaded((old) => ({
        ...(keepsData && old.key === key && old),
        error: undefined,
        ...outcome,
        key,
        path: request.path,
      }));
      if (isLive) timer = setTimeout(poll, status === 403 ? DENIED_POLL_INTERVAL_MS : interval);
    }
    poll();
    return () => {
      controller.abort();
      clearTimeout(timer);
    };
  }, [key, trigger, isLive, interval, load]);

  const reload = () => setReloads((count) => count + 1);
  if (key && loaded.key === key) return { ...loaded, loading: false, reload };
  // While only the query changes, the old rows stay, so that a list does not flicker during typing.
  return { data: loaded.path === call?.path ? loaded.data : undefined, loading: true, reload };
}

export interface Pages<T> extends Resource<Page<T>> {
  /** The number of items on the earlier pages. */
  offset: number;
  previous?: () => void;
  next?: () => void;
}

/** A search can return a short or empty page that has a `next`. This follows it until the page is full. */
async function loadPage<T>(call: Call<Page<T>>, signal: AbortSignal): Promise<Page<T>> {
  const limit = Number(call.query?.limit);
  let page = await send(call, signal);

  while (page.next && page.items.length < limit) {
    const query = { ...call.query, cursor: page.next, limit: limit - page.items.length };
    const more = await send({ ...call, query }, signal);
    page = { ...more, items: [...page.items, ...more.items] };
  }
  return page;
}

/** The start of a page after the first. */
interface Step {
  cursor: string;
  offset: number;
}

/** Polls one page of a list. Another `call` starts again at the first page. */
export function usePages<T>(call: Call<Page<T>>, interval = POLL_INTERVAL_MS): Pages<T> {
  const key = JSON.stringify(call);
  // The way to the page is kept in the browser's history, so that Back returns to it.
  const steps: Step[] = history.state?.[key] ?? [];
  const [, setTurns] = useState(0);
  function turn(to: Step[]) {
    history.replaceState({ ...history.state, [key]: to }, "");
    setTurns((count) => count + 1);
  }

  const { cursor, offset = 0 } = steps.at(-1) ?? {};
  const resource = useResource<Page<T>>({ ...call, query: { ...call.query, cursor } }, interval, loadPage);
  const page = resource.data;
  const following = page?.next && { cursor: page.next, offset: offset + page.items.length };
  return {
    ...resource,
    offset,
    previous: steps.length > 0 ? () => turn(steps.slice(0, -1)) : undefined,
    next: following ? () => resource.loading || turn([...steps, following]) : undefined,
  };
}

// The bearer token. It is kept in sessionStorage, so it survives a reload and ends with the tab.
import { createStore } from "../lib/store";

/** Brokers behind one proxy share an origin. The path keeps one's token from being sent to another. */
const KEY = `kubemq.token ${location.pathname}`;

export const token = createStore(sessionStorage.getItem(KEY));

/** Set to show the sign-in form, also where anonymous callers may view. `error` says why the last attempt or token failed. */
export const signInPrompt = createStore<{ error?: string } | undefined>(undefined);

export function setToken(value: string | null) {
  if (value) sessionStorage.setItem(KEY, value);
  else sessionStorage.removeItem(KEY);
  signInPrompt.set(undefined);
  token.set(value);
}

export function rejectToken() {
  setToken(null);
  signInPrompt.set({ error: "Your token has expired or is no longer accepted. Sign in again." });
}

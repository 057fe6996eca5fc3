// The bearer token and the means to renew it. They are kept in sessionStorage, so they survive a reload and end with
// the tab. A user's token is `NAME:PASSWORD`.
import type { OidcLogin } from "../api/types";
import { createStore } from "../lib/store";

/** Brokers behind one proxy share an origin. The path keeps one's token from being sent to another. */
const TOKEN_KEY = `kubemq.token ${location.pathname}`;
const RENEWAL_KEY = `kubemq.renewal ${location.pathname}`;

/** How and when to renew an ID token. Times are in milliseconds, on the browser's clock. */
export interface Renewal {
  login: OidcLogin;
  subject: string;
  refreshToken: string;
  renewAt: number;
  expiresAt: number;
}

/** Changes with each sign-in and sign-out, but not with a renewal. */
export const sessionNumber = createStore(0);

/** Set to show the sign-in form, also where anonymous callers may view. `error` says why the last attempt or token failed. */
export const signInPrompt = createStore<{ error?: string } | undefined>(undefined);

export const currentToken = () => sessionStorage.getItem(TOKEN_KEY);

export const currentRenewal = (): Renewal | null => JSON.parse(sessionStorage.getItem(RENEWAL_KEY) ?? "null");

/** Replaces the token without starting a new session. */
export function saveToken(token: string | null, renewal?: Renewal) {
  if (token) sessionStorage.setItem(TOKEN_KEY, token);
  else sessionStorage.removeItem(TOKEN_KEY);

  if (renewal) sessionStorage.setItem(RENEWAL_KEY, JSON.stringify(renewal));
  else sessionStorage.removeItem(RENEWAL_KEY);
}

/** Signs in, or with `null` signs out. */
export function setToken(token: string | null, renewal?: Renewal) {
  saveToken(token, renewal);
  signInPrompt.set(undefined);
  sessionNumber.set(sessionNumber.get() + 1);
}

export function rejectToken() {
  const isPassword = currentToken()?.includes(":");
  const reason = isPassword
    ? "Your password is no longer accepted."
    : "Your token has expired or is no longer accepted.";

  setToken(null);
  signInPrompt.set({ error: `${reason} Sign in again.` });
}

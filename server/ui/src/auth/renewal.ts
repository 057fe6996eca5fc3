// Renews the ID token with the provider's refresh token. Requests drive it, because timers stop while a machine sleeps.
import * as oauth from "oauth4webapi";
import type { OidcLogin } from "../api/types";
import { discover, requestOptions } from "./provider";
import { currentRenewal, currentToken, type Renewal, saveToken, sessionNumber } from "./token";

/** The part of a token's lifetime after which it is renewed. The rest leaves time for retries. */
const RENEW_AFTER = 0.75;
const RETRY_BACKOFF_MS = 5000;

/** Requests share one renewal, because a provider may accept each refresh token only once. */
let inProgress: Promise<void> | undefined;

/** Plans the renewal of tokens that have just arrived. A provider that does not rotate refresh tokens sends only one. */
export function planRenewal(
  login: OidcLogin,
  tokens: oauth.TokenEndpointResponse,
  previousRefreshToken?: string,
): Renewal | undefined {
  const claims = oauth.getValidatedIdTokenClaims(tokens);
  const refreshToken = tokens.refresh_token ?? previousRefreshToken;
  if (!claims || !refreshToken) return undefined;

  // The browser's clock may differ from the provider's, so only the lifetime is used.
  const lifetime = (claims.exp - claims.iat) * 1000;
  const now = Date.now();
  return { login, subject: claims.sub, refreshToken, renewAt: now + lifetime * RENEW_AFTER, expiresAt: now + lifetime };
}

async function requestTokens({ login, refreshToken }: Renewal) {
  const provider = await discover(login);
  const client = { client_id: login.clientId };
  const options = requestOptions(login);
  const response = await oauth.refreshTokenGrantRequest(provider, client, oauth.None(), refreshToken, options);
  return oauth.processRefreshTokenResponse(provider, client, response);
}

/** After a failure the old token stays in use, until the broker rejects it. */
async function renew(renewal: Renewal) {
  const session = sessionNumber.get();
  let token = currentToken();
  let next: Renewal | undefined;

  try {
    const tokens = await requestTokens(renewal);
    if (tokens.id_token && oauth.getValidatedIdTokenClaims(tokens)?.sub === renewal.subject) {
      token = tokens.id_token;
      next = planRenewal(renewal.login, tokens, renewal.refreshToken);
    }
  } catch (thrown) {
    const isRevoked = thrown instanceof oauth.ResponseBodyError && thrown.error === "invalid_grant";
    if (!isRevoked) next = { ...renewal, renewAt: Date.now() + RETRY_BACKOFF_MS };
  }

  // The user may have signed out in the meantime.
  if (session === sessionNumber.get()) saveToken(token, next);
}

/** Starts a renewal if one is due, and waits for it only if the token has expired. */
export async function renewIfDue() {
  const renewal = currentRenewal();
  if (!renewal) return;

  const hasExpired = Date.now() >= renewal.expiresAt;
  if (!hasExpired && Date.now() < renewal.renewAt) return;

  inProgress ??= renew(renewal).finally(() => {
    inProgress = undefined;
  });
  if (hasExpired) await inProgress;
}

// Sign-in with OpenID Connect: the authorization code flow with PKCE, as a public client.
import * as oauth from "oauth4webapi";
import { asError } from "../api/client";
import type { OidcLogin } from "../api/types";
import { discover, requestOptions } from "./provider";
import { planRenewal } from "./renewal";
import { setToken, signInPrompt } from "./token";

const KEY = `kubemq.login ${location.pathname}`;

/** What must survive the visit to the provider. */
interface Attempt {
  login: OidcLogin;
  verifier: string;
  state: string;
  nonce: string;
  route: string;
}

const redirectUri = () => location.origin + location.pathname;

/** Leaves the page for the provider's login form. */
export async function startSignIn(login: OidcLogin) {
  if (!isSecureContext) throw new Error("Single sign-on needs HTTPS. Open the dashboard at an https:// address.");
  const url = new URL((await discover(login)).authorization_endpoint ?? "");
  oauth.checkProtocol(url, !login.issuer.startsWith("http:"));
  const attempt: Attempt = {
    login,
    verifier: oauth.generateRandomCodeVerifier(),
    state: oauth.generateRandomState(),
    nonce: oauth.generateRandomNonce(),
    route: location.hash,
  };
  const parameters = {
    response_type: "code",
    client_id: login.clientId,
    redirect_uri: redirectUri(),
    scope: login.scope,
    state: attempt.state,
    nonce: attempt.nonce,
    code_challenge: await oauth.calculatePKCECodeChallenge(attempt.verifier),
    code_challenge_method: "S256",
  };
  for (const [name, value] of Object.entries(parameters)) url.searchParams.set(name, value);
  sessionStorage.setItem(KEY, JSON.stringify(attempt));
  location.assign(url);
}

async function redeem({ login, verifier, state, nonce }: Attempt, callback: URLSearchParams) {
  const provider = await discover(login);
  const client = { client_id: login.clientId };
  const parameters = oauth.validateAuthResponse(provider, client, callback, state);
  const response = await oauth.authorizationCodeGrantRequest(
    provider,
    client,
    oauth.None(),
    parameters,
    redirectUri(),
    verifier,
    requestOptions(login),
  );
  const expected = { expectedNonce: nonce, requireIdToken: true };
  return oauth.processAuthorizationCodeResponse(provider, client, response, expected);
}

/** If the provider has just redirected here, exchanges its code for an ID token and restores the route. */
export async function finishSignIn() {
  const callback = new URLSearchParams(location.search);
  const saved = sessionStorage.getItem(KEY);
  if (!saved || !callback.has("state")) return;
  sessionStorage.removeItem(KEY);
  const attempt: Attempt = JSON.parse(saved);
  history.replaceState(null, "", redirectUri() + attempt.route);
  try {
    const tokens = await redeem(attempt, callback);
    setToken(tokens.id_token ?? null, planRenewal(attempt.login, tokens));
  } catch (thrown) {
    const isFromProvider =
      thrown instanceof oauth.AuthorizationResponseError || thrown instanceof oauth.ResponseBodyError;
    const reason = isFromProvider ? (thrown.error_description ?? thrown.error) : asError(thrown).message;
    signInPrompt.set({ error: `Single sign-on failed: ${reason}` });
  }
}

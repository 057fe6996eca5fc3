// What all requests to the OpenID Connect provider share.
import * as oauth from "oauth4webapi";
import type { OidcLogin } from "../api/types";

const PROVIDER_TIMEOUT_MS = 15_000;

export function requestOptions({ issuer }: OidcLogin) {
  // Plain HTTP is allowed only if the operator configured such an issuer.
  return {
    [oauth.allowInsecureRequests]: issuer.startsWith("http:"),
    signal: AbortSignal.timeout(PROVIDER_TIMEOUT_MS),
  };
}

export async function discover(login: OidcLogin) {
  const issuer = new URL(login.issuer);
  const response = await oauth.discoveryRequest(issuer, requestOptions(login)).catch(() => {
    throw new Error(`The provider ${login.issuer} is unreachable, or does not allow requests from ${location.origin}.`);
  });
  return oauth.processDiscoveryResponse(issuer, response);
}

//! ID tokens, with which a service account calls a function. The credentials library gets only access tokens.

use std::collections::BTreeMap;

use axum::http::Request;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use kubemq_connectors::{Failure, Values};
use reqsign::Context;
use reqsign::time::Timestamp;
use reqwest::Url;
use serde_json::{Value, json};
use tokio::sync::Mutex;

use super::CREDENTIALS;
use crate::cloud::context;
use crate::http::percent_encode;

/// How many seconds before it expires a token is replaced.
const REFRESH_MARGIN_SECONDS: i64 = 300;
/// How many tokens are cached.
const MAX_TOKENS: usize = 256;
/// How the host names of functions end.
const DOMAINS: &[&str] = &[".cloudfunctions.net", ".run.app"];

pub(crate) struct IdTokens {
    context: Context,
    credentials: Option<String>,
    /// Each audience's token, and its expiration in seconds since the Unix epoch.
    tokens: Mutex<BTreeMap<String, (String, i64)>>,
}

impl IdTokens {
    pub(crate) fn read(values: &Values) -> Result<Self, Failure> {
        Self::new(values, context::system()?)
    }

    fn new(values: &Values, context: Context) -> Result<Self, Failure> {
        let credentials = values.optional(CREDENTIALS.name).map(str::to_owned);
        credentials.as_deref().map(key).transpose()?;
        Ok(Self { context, credentials, tokens: Mutex::default() })
    }

    /// Returns a token for a function's URL. The identity of the process is shown only to Google's hosts.
    pub(crate) async fn get(&self, url: &Url) -> Result<Option<String>, Failure> {
        let is_google =
            url.scheme() == "https" && url.domain().is_some_and(|it| DOMAINS.iter().any(|end| it.ends_with(end)));
        if !is_google && self.credentials.is_none() {
            return Ok(None);
        }
        // The audience of a Cloud Run service is its origin. Elsewhere the path names the function.
        let path = if url.domain().is_some_and(|host| host.ends_with(".run.app")) { "" } else { url.path() };
        let audience = format!("{}{}", url.origin().ascii_serialization(), path.trim_end_matches('/'));
        let mut tokens = self.tokens.lock().await;
        let now = Timestamp::now().as_second();
        if let Some((token, _)) = tokens.get(&audience).filter(|(_, end)| *end > now + REFRESH_MARGIN_SECONDS) {
            return Ok(Some(token.clone()));
        }
        let token = Box::pin(self.fetch(&audience, now)).await;
        let token = token.map_err(|failure| Failure::unavailable(failure).with_context("cannot get an ID token"))?;
        if tokens.len() >= MAX_TOKENS {
            tokens.pop_first();
        }
        tokens.insert(audience, (token.clone(), expiration(&token).unwrap_or(now)));
        Ok(Some(token))
    }

    async fn fetch(&self, audience: &str, now: i64) -> Result<String, Failure> {
        let failure = |error: reqsign::Error| context::failure("Google Cloud", &error);
        let file = self.context.env_var("GOOGLE_APPLICATION_CREDENTIALS").filter(|path| !path.is_empty());
        let credentials = match (&self.credentials, file) {
            (None, Some(path)) => Some(self.context.file_read_as_string(&path).await.map_err(failure)?),
            (given, _) => given.clone(),
        };
        let request = match credentials.as_deref().map(key).transpose()? {
            Some(key) => {
                let url = key["token_uri"].as_str().unwrap_or("https://oauth2.googleapis.com/token");
                let claims = json!({
                    "iss": key["client_email"], "sub": key["client_email"], "aud": url, "target_audience": audience,
                    "iat": now, "exp": now + 3600,
                });
                let header = json!({"alg": "RS256", "typ": "JWT"});
                let pem = key["private_key"].as_str();
                let assertion = reqsign::jwt::encode_rs256_pem(&header, &claims, pem.unwrap_or_default().as_bytes());
                let grant = percent_encode("urn:ietf:params:oauth:grant-type:jwt-bearer");
                let form = format!("grant_type={grant}&assertion={}", assertion.map_err(failure)?);
                Request::post(url).header("content-type", "application/x-www-form-urlencoded").body(Bytes::from(form))
            }
            None => {
                let host = self.context.env_var("GCE_METADATA_HOST");
                let url = format!(
                    "http://{}/computeMetadata/v1/instance/service-accounts/default/identity?audience={}",
                    host.as_deref().unwrap_or("metadata.google.internal"),
                    percent_encode(audience)
                );
                Request::get(url).header("metadata-flavor", "Google").body(Bytes::new())
            }
        };
        let response =
            self.context.http_send_as_string(request.map_err(Failure::unavailable)?).await.map_err(failure)?;
        let grant = response.body().parse::<Value>().unwrap_or_default();
        let token = grant["id_token"].as_str().unwrap_or(response.body().trim());
        if !response.status().is_success() || expiration(token).is_none() {
            // Only the error code is quoted, because an endpoint may echo the credentials.
            let code = grant["error"].as_str().unwrap_or("no token");
            return Err(Failure::unavailable(format_args!(
                "the endpoint responded with {}: {code}",
                response.status()
            )));
        }
        Ok(token.to_owned())
    }
}

fn key(json: &str) -> Result<Value, Failure> {
    json.parse::<Value>().ok().filter(|key| key["type"] == "service_account").ok_or_else(|| {
        Failure::permanent("calling a function needs a service account key in `credentials`, or workload identity")
    })
}

fn expiration(token: &str) -> Option<i64> {
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    serde_json::from_slice::<Value>(&claims).ok()?["exp"].as_i64()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cloud::context::fake::Issuer;

    #[tokio::test]
    async fn workload_identity_is_cached_for_each_audience_and_goes_only_to_google() {
        for (lifetime, expected_requests) in [(3600, 2), (60, 3)] {
            let issuer = Issuer::default();
            let claims = json!({"exp": Timestamp::now().as_second() + lifetime});
            *issuer.response.lock() = Some(format!("h.{}.s", URL_SAFE_NO_PAD.encode(claims.to_string())));
            let context = issuer.context(&[("GCE_METADATA_HOST", "127.0.0.1:1")], "");
            let tokens = IdTokens::new(&Values::check(&[&[CREDENTIALS]], []).unwrap(), context).unwrap();
            for url in ["https://a.cloudfunctions.net/f?x=1", "https://b.run.app/path", "https://b.run.app"] {
                assert!(tokens.get(&url.parse().unwrap()).await.unwrap().is_some());
            }
            assert_eq!(tokens.get(&"https://127.0.0.1:1".parse().unwrap()).await, Ok(None));
            let requests = issuer.requests.lock();
            assert_eq!(requests.len(), expected_requests);
            assert!(requests[0].ends_with("=https%3A%2F%2Fa.cloudfunctions.net%2Ff "), "{requests:?}");
            assert!(requests[1].ends_with("=https%3A%2F%2Fb.run.app "), "{requests:?}");
        }
    }
}

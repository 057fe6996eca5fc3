//! How the `http` target authenticates: with a fixed header, or with tokens from the OAuth 2.0 client credentials
//! grant.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use reqwest::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use reqwest::{Client, Url};
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::{Failure, Values, http};

/// Maximum size of a response from the token endpoint.
const MAX_TOKEN_RESPONSE_BYTES: usize = 1 << 20;
/// A token is replaced this long before it expires, or halfway through a shorter lifetime.
const RENEWAL_MARGIN: Duration = Duration::from_secs(60);
/// How long a token is used at most, also if the endpoint does not say when it expires.
const MAX_TOKEN_LIFETIME: Duration = Duration::from_secs(86_400);

pub(super) enum Auth {
    None,
    Fixed(HeaderValue),
    OAuth2(Box<TokenSource>),
}

pub(super) struct TokenSource {
    url: Url,
    /// The client's credentials, unless they are in the form.
    login: Option<HeaderValue>,
    form: String,
    /// The current token, and when to replace it. The lock lets one request fetch it for all.
    token: Mutex<Option<(HeaderValue, Instant)>>,
}

impl Auth {
    pub(super) fn read(values: &Values) -> Result<Self, Failure> {
        let invalid_token = || Failure::permanent("`token` contains characters that cannot be sent in a header");
        Ok(match values.text("auth_type") {
            "basic" => basic(values.text("username"), values.text("password")).map_or(Self::None, Self::Fixed),
            "auth_token" => Self::Fixed(bearer(values.text("token")).ok_or_else(invalid_token)?),
            "oauth2" => Self::OAuth2(Box::new(TokenSource::read(values)?)),
            _ => Self::None,
        })
    }

    /// Returns the value of the `Authorization` header.
    pub(super) async fn header(&self, client: &Client) -> Result<Option<HeaderValue>, Failure> {
        let source = match self {
            Self::None => return Ok(None),
            Self::Fixed(value) => return Ok(Some(value.clone())),
            Self::OAuth2(source) => source,
        };
        let mut token = source.token.lock().await;
        if token.as_ref().is_none_or(|(_, renew_at)| *renew_at <= Instant::now()) {
            // No message is at fault, whatever the endpoint responds.
            let no_token = |failure: Failure| {
                let outage = Failure::unavailable(format_args!("cannot get an OAuth2 token: {failure}"));
                failure.retry_after().into_iter().fold(outage, Failure::with_retry_after)
            };
            *token = Some(Box::pin(source.fetch(client)).await.map_err(no_token)?);
        }
        Ok(token.as_ref().map(|(value, _)| value.clone()))
    }

    /// Drops a header value that a service has rejected. Returns whether another one can be fetched.
    pub(super) async fn discard(&self, rejected: Option<&HeaderValue>) -> bool {
        let Self::OAuth2(source) = self else { return false };
        source.token.lock().await.take_if(|(value, _)| Some(&*value) == rejected);
        true
    }
}

impl TokenSource {
    fn read(values: &Values) -> Result<Self, Failure> {
        if let Some(missing) = ["token_url", "client_id", "client_secret"].iter().find(|name| !values.has(name)) {
            return Err(Failure::permanent(format_args!("`auth_type: oauth2` needs `{missing}`")));
        }
        let url = Url::parse(values.text("token_url")).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        let url = url.ok_or_else(|| Failure::permanent("`token_url` is not a valid http:// or https:// URL"))?;
        let (id, secret) = (values.text("client_id"), values.text("client_secret"));
        let mut form = form_urlencoded::Serializer::new(String::new());
        form.append_pair("grant_type", "client_credentials");
        if values.has("scopes") {
            form.append_pair("scope", &values.list("scopes").join(" "));
        }
        form.extend_pairs(values.map("token_parameters"));
        let login = if values.text("client_auth") == "body" {
            form.append_pair("client_id", id).append_pair("client_secret", secret);
            None
        } else {
            // RFC 6749, section 2.3.1.
            let encode = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
            basic(&encode(id), &encode(secret))
        };
        Ok(Self { url, login, form: form.finish(), token: Mutex::default() })
    }

    async fn fetch(&self, client: &Client) -> Result<(HeaderValue, Instant), Failure> {
        let requested_at = Instant::now();
        let mut call = client.post(self.url.clone()).header(ACCEPT, "application/json");
        if let Some(login) = &self.login {
            call = call.header(AUTHORIZATION, login.clone());
        }
        let call = call.header(CONTENT_TYPE, "application/x-www-form-urlencoded").body(self.form.clone());
        let response = call.send().await.map_err(http::transport_failure)?;
        let response = http::Reply::read(response, MAX_TOKEN_RESPONSE_BYTES).await?;
        let grant: Value = serde_json::from_slice(response.body.as_deref().unwrap_or_default()).unwrap_or_default();
        // Only the error code is quoted, because an endpoint may echo the credentials.
        http::check(response.status, &response.headers, grant["error"].as_str().unwrap_or_default().as_bytes(), false)?;
        let token = grant["access_token"].as_str().filter(|token| !token.is_empty()).and_then(bearer);
        let token = token.ok_or_else(|| Failure::unavailable("the response has no valid `access_token`"))?;
        let seconds = grant["expires_in"].as_u64().or_else(|| grant["expires_in"].as_str()?.parse().ok());
        let lifetime = seconds.map_or(MAX_TOKEN_LIFETIME, Duration::from_secs).min(MAX_TOKEN_LIFETIME);
        Ok((token, requested_at + (lifetime - RENEWAL_MARGIN.min(lifetime / 2))))
    }
}

fn basic(name: &str, password: &str) -> Option<HeaderValue> {
    sensitive(&format!("Basic {}", STANDARD.encode(format!("{name}:{password}"))))
}

fn bearer(token: &str) -> Option<HeaderValue> {
    sensitive(&format!("Bearer {token}"))
}

fn sensitive(text: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::from_str(text).ok()?;
    value.set_sensitive(true);
    Some(value)
}

//! How the `http` target authenticates: with a fixed header, or with tokens from the OAuth 2.0 client credentials
//! grant.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kubemq_connectors::{Failure, Values};
use reqwest::Client;
use reqwest::header::HeaderValue;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::oauth::{ClientCredentials, MAX_TOKEN_LIFETIME};

/// A token is replaced this long before it expires, or halfway through a shorter lifetime.
const RENEWAL_MARGIN: Duration = Duration::from_secs(60);

pub(super) enum Auth {
    None,
    Fixed(HeaderValue),
    OAuth2(Box<TokenSource>),
}

pub(super) struct TokenSource {
    credentials: ClientCredentials,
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
            *token = Some(source.fetch(client).await?);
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
        let id = values.text("client_id");
        let secret = values.text("client_secret");
        let scope = values.list("scopes").join(" ");
        let mut credentials = ClientCredentials::new(values.text("token_url"), id, secret, &scope)
            .ok_or_else(|| Failure::permanent("`token_url` is not a valid http:// or https:// URL"))?;
        credentials.parameters.extend(values.map("token_parameters"));
        credentials.is_login_in_body = values.text("client_auth") == "body";
        Ok(Self { credentials, token: Mutex::default() })
    }

    async fn fetch(&self, client: &Client) -> Result<(HeaderValue, Instant), Failure> {
        let requested_at = Instant::now();
        let token = self.credentials.fetch(client).await?;
        let header =
            bearer(&token.text).ok_or_else(|| Failure::unavailable("the OAuth2 token cannot be sent in a header"))?;
        let lifetime = token.lifetime.unwrap_or(MAX_TOKEN_LIFETIME);
        Ok((header, requested_at + (lifetime - RENEWAL_MARGIN.min(lifetime / 2))))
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

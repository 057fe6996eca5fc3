//! Keeps an OAuth token ready for librdkafka, which asks for it in a callback that must not wait.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rdkafka::client::OAuthToken;
use tokio::task::JoinHandle;

use super::REQUEST_TIMEOUT;
use super::record::now_ms;
use crate::oauth::ClientCredentials;
use crate::{Failure, Values, http};

/// The lifetime of a token whose issuer does not state one.
const DEFAULT_LIFETIME: Duration = Duration::from_secs(300);

/// The shortest wait before the next request for a token.
const MIN_REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// The wait after a request for a token has failed.
const RETRY_BACKOFF: Duration = Duration::from_secs(5);

#[derive(Clone)]
struct Token {
    text: String,
    lifetime: Duration,
    /// In milliseconds since the Unix epoch.
    expires_at: i64,
}

/// A token that is replaced halfway through its lifetime.
pub(super) struct Tokens {
    current: Arc<Mutex<Token>>,
    client_id: String,
    refresher: JoinHandle<()>,
}

impl Tokens {
    /// Fetches the first token.
    pub(super) async fn fetch(values: &Values) -> Result<Self, Failure> {
        let credentials = credentials(values)?;
        let client = http::build(http::client(REQUEST_TIMEOUT))?;
        let current = Arc::new(Mutex::new(request(&client, &credentials).await?));
        let refresher = tokio::spawn(refresh(client, credentials, Arc::clone(&current)));
        Ok(Self { current, client_id: values.text("sasl_username").to_owned(), refresher })
    }

    pub(super) fn current(&self) -> OAuthToken {
        let Token { text, expires_at, .. } = self.current.lock().clone();
        OAuthToken { token: text, principal_name: self.client_id.clone(), lifetime_ms: expires_at }
    }
}

impl Drop for Tokens {
    fn drop(&mut self) {
        self.refresher.abort();
    }
}

/// Reads the settings for the token endpoint.
pub(super) fn credentials(values: &Values) -> Result<ClientCredentials, Failure> {
    let [url, id, secret, scope] =
        ["oauth_token_url", "sasl_username", "sasl_password", "oauth_scope"].map(|name| values.text(name));
    ClientCredentials::new(url, id, secret, scope).ok_or_else(|| {
        Failure::permanent("`sasl_mechanism: oauthbearer` needs an http:// or https:// URL in `oauth_token_url`")
    })
}

async fn refresh(client: reqwest::Client, credentials: ClientCredentials, current: Arc<Mutex<Token>>) {
    let mut wait = current.lock().lifetime / 2;
    loop {
        tokio::time::sleep(wait.max(MIN_REFRESH_INTERVAL)).await;
        match request(&client, &credentials).await {
            Ok(token) => {
                wait = token.lifetime / 2;
                *current.lock() = token;
            }
            Err(error) => {
                wait = RETRY_BACKOFF;
                tracing::warn!(%error, "could not renew the OAuth token for Kafka; will retry");
            }
        }
    }
}

async fn request(client: &reqwest::Client, credentials: &ClientCredentials) -> Result<Token, Failure> {
    let requested_at = now_ms();
    let token = credentials.fetch(client).await?;
    let lifetime = token.lifetime.unwrap_or(DEFAULT_LIFETIME);
    Ok(Token {
        text: token.text,
        lifetime,
        expires_at: requested_at + i64::try_from(lifetime.as_millis()).unwrap_or(0),
    })
}

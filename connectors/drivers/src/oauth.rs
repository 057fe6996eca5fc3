//! The client credentials grant of OAuth 2.0 (RFC 6749, section 4.4).

use std::time::Duration;

use kubemq_connectors::Failure;
use reqwest::header::{ACCEPT, CONTENT_TYPE};
use reqwest::{Client, Url};
use serde_json::Value;

use crate::http;

/// Maximum size of a response from the token endpoint.
const MAX_RESPONSE_BYTES: usize = 1 << 20;
/// How long a token is used at most.
pub(crate) const MAX_TOKEN_LIFETIME: Duration = Duration::from_secs(86_400);

/// A client of a token endpoint.
pub(crate) struct ClientCredentials {
    url: Url,
    id: String,
    secret: String,
    /// Whether the id and the secret go into the form instead of a header.
    pub(crate) is_login_in_body: bool,
    /// Further parameters for the form.
    pub(crate) parameters: Vec<(String, String)>,
}

/// An access token.
pub(crate) struct Token {
    pub(crate) text: String,
    /// `None` if the endpoint did not say.
    pub(crate) lifetime: Option<Duration>,
}

impl ClientCredentials {
    /// Returns `None` if `url` is not an HTTP URL. `scope` is empty, or a list separated by spaces.
    pub(crate) fn new(url: &str, id: &str, secret: &str, scope: &str) -> Option<Self> {
        let url = Url::parse(url).ok().filter(|url| matches!(url.scheme(), "http" | "https"))?;
        let parameters = if scope.is_empty() { Vec::new() } else { vec![("scope".to_owned(), scope.to_owned())] };
        Some(Self { url, id: id.to_owned(), secret: secret.to_owned(), is_login_in_body: false, parameters })
    }

    /// Requests a token.
    ///
    /// # Errors
    ///
    /// Fails as unavailable whatever the endpoint responds, because no message is at fault.
    pub(crate) async fn fetch(&self, client: &Client) -> Result<Token, Failure> {
        Box::pin(self.request(client)).await.map_err(|failure| {
            let outage = Failure::unavailable(format_args!("cannot get an OAuth2 token: {failure}"));
            failure.retry_after().into_iter().fold(outage, Failure::with_retry_after)
        })
    }

    async fn request(&self, client: &Client) -> Result<Token, Failure> {
        let mut call = client.post(self.url.clone()).header(ACCEPT, "application/json");
        if !self.is_login_in_body {
            // RFC 6749, section 2.3.1.
            let encode = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
            call = call.basic_auth(encode(&self.id), Some(encode(&self.secret)));
        }
        let call = call.header(CONTENT_TYPE, "application/x-www-form-urlencoded").body(self.form());
        let response = call.send().await.map_err(http::transport_failure)?;
        let response = http::Reply::read(response, MAX_RESPONSE_BYTES).await?;
        let grant: Value = serde_json::from_slice(response.body.as_deref().unwrap_or_default()).unwrap_or_default();
        // Only the error code is quoted, because an endpoint may echo the credentials.
        http::check(response.status, &response.headers, grant["error"].as_str().unwrap_or_default().as_bytes(), false)?;
        let is_valid = |text: &&str| !text.is_empty() && !text.contains(char::is_control);
        let text = grant["access_token"].as_str().filter(is_valid);
        let text = text.ok_or_else(|| Failure::unavailable("the response has no valid `access_token`"))?;
        let seconds = grant["expires_in"].as_u64().or_else(|| grant["expires_in"].as_str()?.parse().ok());
        let lifetime = seconds.map(|seconds| Duration::from_secs(seconds).min(MAX_TOKEN_LIFETIME));
        Ok(Token { text: text.to_owned(), lifetime })
    }

    fn form(&self) -> String {
        let mut form = form_urlencoded::Serializer::new(String::new());
        form.append_pair("grant_type", "client_credentials").extend_pairs(&self.parameters);
        if self.is_login_in_body {
            form.append_pair("client_id", &self.id).append_pair("client_secret", &self.secret);
        }
        form.finish()
    }
}

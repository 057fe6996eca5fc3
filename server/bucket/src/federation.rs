//! Google's workload identity federation, which the library lacks: a token of another identity provider is exchanged for
//! one of Google. <https://google.aip.dev/auth/4117> specifies the credential file and the requests.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use kubemq_runtime::sync::Mutex;
use kubemq_runtime::{Instant, Runtime};
use kubemq_storage::bucket::BucketError;
use object_store::CredentialProvider;
use object_store::client::{HttpClient, HttpRequest, HttpRequestBody};
use object_store::gcp::GcpCredential;
use reqwest::Method;
use reqwest::header::{HeaderName, HeaderValue};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::OpenError;

const SCOPE: &str = "https://www.googleapis.com/auth/cloud-platform";
/// The lifetime that is requested for the token of an impersonated service account.
const IMPERSONATION_SECONDS: u64 = 3600;

/// A credential file of the type `external_account`.
#[derive(Deserialize)]
pub(crate) struct ExternalAccount {
    audience: String,
    subject_token_type: String,
    token_url: String,
    service_account_impersonation_url: Option<String>,
    credential_source: CredentialSource,
}

#[derive(Deserialize)]
struct CredentialSource {
    /// Marks the source for AWS, whose `url` means something else.
    environment_id: Option<String>,
    #[serde(flatten)]
    location: TokenLocation,
    #[serde(default)]
    format: TokenFormat,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum TokenLocation {
    File {
        file: String,
    },
    Url {
        url: String,
        #[serde(default)]
        headers: BTreeMap<String, String>,
    },
}

#[derive(Default, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum TokenFormat {
    #[default]
    Text,
    Json {
        subject_token_field_name: String,
    },
}

#[derive(Deserialize)]
struct ExchangedToken {
    access_token: String,
    expires_in: u32,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ImpersonatedToken {
    access_token: String,
}

impl ExternalAccount {
    /// Returns `None` for any other file, which the library then reads or rejects.
    pub(crate) fn read(path: &str) -> Result<Option<Self>, OpenError> {
        let json = std::fs::read(path).ok().and_then(|content| serde_json::from_slice::<Value>(&content).ok());
        let Some(json) = json.filter(|json| json["type"] == "external_account") else { return Ok(None) };

        match serde_json::from_value::<Self>(json) {
            Ok(account) if account.credential_source.environment_id.is_none() => Ok(Some(account)),
            _ => Err(OpenError::InvalidExternalAccount),
        }
    }
}

/// Gets and renews the access token of an external account.
pub(crate) struct FederatedIdentity {
    account: ExternalAccount,
    client: HttpClient,
    runtime: Runtime,
    token: Mutex<Option<CachedToken>>,
}

struct CachedToken {
    credential: Arc<GcpCredential>,
    renew_at: Instant,
}

impl fmt::Debug for FederatedIdentity {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("FederatedIdentity").finish_non_exhaustive()
    }
}

#[async_trait]
impl CredentialProvider for FederatedIdentity {
    type Credential = GcpCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<GcpCredential>> {
        let mut cached = self.token.lock().await;
        if let Some(token) = cached.as_ref().filter(|token| self.runtime.clock.now() < token.renew_at) {
            return Ok(Arc::clone(&token.credential));
        }

        let token = self.renew().await;
        let token = token.map_err(|error| object_store::Error::Generic { store: "GCS", source: Box::new(error) })?;
        Ok(Arc::clone(&cached.insert(token).credential))
    }
}

impl FederatedIdentity {
    pub(crate) fn new(account: ExternalAccount, client: HttpClient, runtime: &Runtime) -> Self {
        Self { account, client, runtime: runtime.clone(), token: Mutex::new(None) }
    }

    async fn renew(&self) -> Result<CachedToken, BucketError> {
        let started = self.runtime.clock.now();
        let subject_token = self.subject_token().await?;
        let exchanged = self.exchange(&subject_token).await?;

        let mut bearer = exchanged.access_token;
        let mut seconds = u64::from(exchanged.expires_in);
        if let Some(url) = &self.account.service_account_impersonation_url {
            bearer = self.impersonate(url, &bearer).await?.access_token;
            seconds = IMPERSONATION_SECONDS;
        }

        let renew_at = started + Duration::from_secs(seconds / 2);
        Ok(CachedToken { credential: Arc::new(GcpCredential { bearer }), renew_at })
    }

    /// Reads the other provider's token, which that provider may have replaced since the last time.
    async fn subject_token(&self) -> Result<String, BucketError> {
        const STEP: &str = "reading the token of credential_source";
        let source = &self.account.credential_source;

        let content = match &source.location {
            TokenLocation::File { file } => {
                let path = file.clone();
                let read = self.runtime.tasks.spawn_blocking("bucket-token", move || std::fs::read(path)).await;
                let read = read.map_err(|error| failure(STEP, &error))?;
                Bytes::from(read.map_err(|error| failure(STEP, &error))?)
            }
            TokenLocation::Url { url, headers } => {
                let headers: Vec<(&str, &str)> =
                    headers.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
                self.send(STEP, request(Method::GET, url, &headers, String::new())).await?
            }
        };

        match &source.format {
            TokenFormat::Text => Ok(String::from_utf8_lossy(&content).trim().to_owned()),
            TokenFormat::Json { subject_token_field_name: field } => {
                let json: Value = parse(STEP, &content)?;
                let token = json[field.as_str()].as_str().map(str::to_owned);
                token.ok_or_else(|| failure(STEP, &format_args!("it has no field {field}")))
            }
        }
    }

    async fn exchange(&self, subject_token: &str) -> Result<ExchangedToken, BucketError> {
        const STEP: &str = "the token exchange";
        let form = form_urlencoded::Serializer::new(String::new())
            .append_pair("grant_type", "urn:ietf:params:oauth:grant-type:token-exchange")
            .append_pair("requested_token_type", "urn:ietf:params:oauth:token-type:access_token")
            .append_pair("audience", &self.account.audience)
            .append_pair("scope", SCOPE)
            .append_pair("subject_token_type", &self.account.subject_token_type)
            .append_pair("subject_token", subject_token)
            .finish();
        let headers = [("content-type", "application/x-www-form-urlencoded")];

        let response = self.send(STEP, request(Method::POST, &self.account.token_url, &headers, form)).await?;
        parse(STEP, &response)
    }

    async fn impersonate(&self, url: &str, token: &str) -> Result<ImpersonatedToken, BucketError> {
        const STEP: &str = "the impersonation of the service account";
        let body = json!({"scope": [SCOPE], "lifetime": format!("{IMPERSONATION_SECONDS}s")}).to_string();
        let authorization = format!("Bearer {token}");
        let headers = [("content-type", "application/json"), ("authorization", authorization.as_str())];

        let response = self.send(STEP, request(Method::POST, url, &headers, body)).await?;
        parse(STEP, &response)
    }

    /// Returns the body of a successful response. That of an error may quote a token, so it is not passed on.
    async fn send(&self, step: &str, request: Option<HttpRequest>) -> Result<Bytes, BucketError> {
        let request = request.ok_or_else(|| failure(step, &"a URL or a header is invalid"))?;
        let response = self.client.execute(request).await.map_err(|error| failure(step, &error))?;

        let status = response.status();
        if !status.is_success() {
            return Err(failure(step, &format_args!("status {status}")));
        }
        response.into_body().bytes().await.map_err(|error| failure(step, &error))
    }
}

fn request(method: Method, url: &str, headers: &[(&str, &str)], body: String) -> Option<HttpRequest> {
    let mut request = HttpRequest::new(HttpRequestBody::from(body));
    *request.method_mut() = method;
    *request.uri_mut() = reqwest::Url::parse(url).ok()?.as_str().parse().ok()?;

    for (name, value) in headers {
        request.headers_mut().insert(HeaderName::try_from(*name).ok()?, HeaderValue::from_str(value).ok()?);
    }
    Some(request)
}

fn parse<T: DeserializeOwned>(step: &str, json: &[u8]) -> Result<T, BucketError> {
    serde_json::from_slice(json).map_err(|_| failure(step, &"the result is not the expected JSON"))
}

fn failure(step: &str, cause: &dyn fmt::Display) -> BucketError {
    BucketError::Unavailable(format!("Google's identity federation failed in {step}: {cause}"))
}

//! Google's workload identity federation, which `object_store` lacks: `reqsign` exchanges a token of another identity
//! provider for one of Google. <https://google.aip.dev/auth/4117> specifies the credential file and the requests.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http::{Request, Response};
use kubemq_runtime::sync::Mutex;
use kubemq_runtime::{Instant, Runtime};
use kubemq_storage::bucket::BucketError;
use object_store::CredentialProvider;
use object_store::client::HttpClient;
use object_store::gcp::GcpCredential;
use reqsign::google::StaticCredentialProvider;
use reqsign::{Context, Error, FileRead, HttpSend, ProvideCredential as _};
use serde_json::Value;

use crate::OpenError;

/// Reads a credential file of the type `external_account`. Returns `None` for any other file, which `object_store` then
/// reads or rejects.
pub(crate) fn read_account(path: &str) -> Result<Option<StaticCredentialProvider>, OpenError> {
    let json = std::fs::read(path).ok().and_then(|content| serde_json::from_slice::<Value>(&content).ok());
    let Some(json) = json.filter(|json| json["type"] == "external_account") else { return Ok(None) };

    let source = &json["credential_source"];
    // `environment_id` marks the source for AWS, whose `url` means something else.
    let is_supported = (source["file"].is_string() || source["url"].is_string()) && source["environment_id"].is_null();
    if !is_supported || !["audience", "subject_token_type", "token_url"].iter().all(|name| json[name].is_string()) {
        return Err(OpenError::InvalidExternalAccount);
    }
    Ok(Some(StaticCredentialProvider::new(json.to_string())))
}

/// Gets and renews the access token of an external account.
pub(crate) struct FederatedIdentity {
    account: StaticCredentialProvider,
    io: Io,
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
        if let Some(token) = cached.as_ref().filter(|token| self.io.runtime.clock.now() < token.renew_at) {
            return Ok(Arc::clone(&token.credential));
        }

        let token = self.renew().await.map_err(|error| {
            // The error's source may quote a token, so it is not passed on.
            let cause = [&[error.to_string()], error.context()].concat().join(", ");
            let error = BucketError::Unavailable(format!("Google's identity federation failed: {cause}"));
            object_store::Error::Generic { store: "GCS", source: Box::new(error) }
        })?;
        Ok(Arc::clone(&cached.insert(token).credential))
    }
}

impl FederatedIdentity {
    pub(crate) fn new(account: StaticCredentialProvider, client: HttpClient, runtime: &Runtime) -> Self {
        Self { account, io: Io { client, runtime: runtime.clone() }, token: Mutex::new(None) }
    }

    async fn renew(&self) -> reqsign::Result<CachedToken> {
        let context = Context::new().with_file_read(self.io.clone()).with_http_send(self.io.clone());
        let token = self.account.provide_credential(&context).await?.and_then(|credential| credential.token);
        let token = token.ok_or_else(|| Error::unexpected("the response has no token"))?;
        let expires_at = token.expires_at.ok_or_else(|| Error::unexpected("the token has no expiration"))?;

        let clock = &self.io.runtime.clock;
        let lifetime = Duration::from_secs(expires_at.as_second().unsigned_abs())
            .saturating_sub(Duration::from_nanos(clock.wall().0));
        let credential = Arc::new(GcpCredential { bearer: token.access_token });
        Ok(CachedToken { credential, renew_at: clock.now() + lifetime / 2 })
    }
}

/// The files and the network, for `reqsign`.
#[derive(Clone)]
struct Io {
    client: HttpClient,
    runtime: Runtime,
}

impl fmt::Debug for Io {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Io").finish_non_exhaustive()
    }
}

impl FileRead for Io {
    async fn file_read(&self, path: &str) -> reqsign::Result<Vec<u8>> {
        let file = path.to_owned();
        let read = self.runtime.tasks.spawn_blocking("bucket-token", move || std::fs::read(file)).await;

        read.map_err(unexpected)?.map_err(|error| unexpected(format_args!("cannot read {path}: {error}")))
    }
}

impl HttpSend for Io {
    async fn http_send(&self, request: Request<Bytes>) -> reqsign::Result<Response<Bytes>> {
        let (head, body) = self.client.execute(request.map(Into::into)).await.map_err(unexpected)?.into_parts();

        Ok(Response::from_parts(head, body.bytes().await.map_err(unexpected)?))
    }
}

fn unexpected(error: impl fmt::Display) -> Error {
    Error::unexpected(error.to_string())
}

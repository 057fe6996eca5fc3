//! Microsoft Entra access tokens for the identity of this process, for services other than Azure Storage.

use axum::http::header::{AUTHORIZATION, CONTENT_LENGTH};
use axum::http::{Request, Response};
use bytes::Bytes;
use kubemq_connectors::Failure;
use reqsign::azure::{Credential, DefaultCredentialProvider, RequestSigner, WorkloadIdentityCredentialProvider};
use reqsign::{CommandExecute, CommandOutput, Context, Error, HttpSend, Signer};

use super::context;

/// The resource for which the library's providers ask, which cannot be configured.
const STORAGE: &str = "storage.azure.com";

/// Clones share the cached token.
#[derive(Clone)]
pub(crate) struct Tokens(Signer<Credential>);

impl Tokens {
    /// `resource` is the host name in the token's audience, such as `database.windows.net`.
    pub(crate) fn new(resource: &'static str) -> Result<Self, Failure> {
        Ok(Self::with_context(resource, context::system()?))
    }

    fn with_context(resource: &'static str, context: Context) -> Self {
        let context = for_resource(context, resource);
        // A pod must not fall back to the identity of its node.
        Self(if context.env_var("AZURE_FEDERATED_TOKEN_FILE").is_some() {
            Signer::new(context, WorkloadIdentityCredentialProvider::new(), RequestSigner::new())
        } else {
            Signer::new(context, DefaultCredentialProvider::builder().no_env().build(), RequestSigner::new())
        })
    }

    /// Returns a token that is valid now. The library caches one only for signing, so this signs a request that is
    /// never sent.
    pub(crate) async fn get(&self) -> Result<String, Failure> {
        let (mut parts, ()) = Request::get("https://localhost/").body(()).map_err(Failure::unavailable)?.into_parts();
        self.0.sign(&mut parts, None).await.map_err(|error| context::failure("Azure", &error))?;
        let token = parts.headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
        token.map(str::to_owned).ok_or_else(|| Failure::unavailable("the credentials for Azure are not a token"))
    }
}

/// Returns a context in which the library's providers ask for tokens for the service at the host `resource`.
pub(super) fn for_resource(context: Context, resource: &'static str) -> Context {
    let scoped = Scoped { inner: context.clone(), resource };
    context.with_http_send(scoped.clone()).with_command_execute(scoped)
}

/// Changes the resource in the providers' requests and commands.
#[derive(Clone, Debug)]
struct Scoped {
    inner: Context,
    resource: &'static str,
}

impl HttpSend for Scoped {
    async fn http_send(&self, request: Request<Bytes>) -> reqsign::Result<Response<Bytes>> {
        let (mut parts, body) = request.into_parts();
        let uri = parts.uri.to_string().replace(STORAGE, self.resource);
        parts.uri = uri.parse().map_err(|_| Error::unexpected("the token endpoint's URL is invalid"))?;
        parts.headers.remove(CONTENT_LENGTH);
        let body = String::from_utf8_lossy(&body).replace(STORAGE, self.resource);
        self.inner.http_send(Request::from_parts(parts, body.into())).await
    }
}

impl CommandExecute for Scoped {
    async fn command_execute<'a>(&'a self, program: &'a str, args: &'a [&'a str]) -> reqsign::Result<CommandOutput> {
        let args: Vec<String> = args.iter().map(|arg| arg.replace(STORAGE, self.resource)).collect();
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        self.inner.command_execute(program, &args).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cloud::context::fake::Issuer;

    #[tokio::test]
    async fn token_is_for_the_resource_and_is_cached() {
        let pod = [("AZURE_FEDERATED_TOKEN_FILE", "/token"), ("AZURE_TENANT_ID", "t"), ("AZURE_CLIENT_ID", "c")];
        for variables in [&pod[..], &[]] {
            let issuer = Issuer::default();
            let grant = r#"{"access_token":"t","expires_in":3600,"expires_on":"4102444800"}"#;
            *issuer.response.lock() = Some(grant.to_owned());
            let tokens = Tokens::with_context("database.windows.net", issuer.context(variables, "pod-token"));
            assert_eq!([tokens.get().await.unwrap(), tokens.get().await.unwrap()], ["t", "t"]);
            let requests = issuer.requests.lock();
            assert!(requests.len() == 1 && requests[0].contains("%2F%2Fdatabase.windows.net%2F"), "{requests:?}");
        }
    }
}

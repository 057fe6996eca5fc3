//! Endpoints and access tokens for Google Cloud.

pub(crate) mod errors;
pub(crate) mod grpc;
pub(crate) mod identity;
pub(crate) mod pubsub;
pub(crate) mod rest;

use kubemq_connectors::{Failure, Field, Values};
use reqsign::google::{
    Credential, DefaultCredentialProvider, DefaultCredentialProviderBuilder, EnvCredentialProvider, RequestSigner,
    ServiceAccountTokenCredentialProvider, StaticCredentialProvider, VmMetadataCredentialProvider,
    WellKnownCredentialProvider,
};
use reqsign::{Context, Signer};
use reqwest::Url;
use reqwest::header::{AUTHORIZATION, HeaderValue};

use super::context;

pub(crate) const PROJECT: Field = Field::text("project_id", "the project").required().example("shop");
pub(crate) const CREDENTIALS: Field = Field::text(
    "credentials",
    "a service account key or another credentials file, as JSON; if unset, they come from \
     `GOOGLE_APPLICATION_CREDENTIALS`, or are those of the pod or instance",
)
.secret();
pub(crate) const ENDPOINT: Field = Field::text(
    "endpoint",
    "the service's URL; defaults to the variable for its emulator, such as `PUBSUB_EMULATOR_HOST`, and then to \
     Google's. A host outside googleapis.com gets a token only if `credentials` is set",
);

const SCOPE: &str = "https://www.googleapis.com/auth/cloud-platform";
/// The Realtime Database accepts only a token with the last two.
const FIREBASE_SCOPES: &[&str] =
    &[SCOPE, "https://www.googleapis.com/auth/firebase", "https://www.googleapis.com/auth/userinfo.email"];
/// How the names of the hosts end that may see the identity of the process.
const DOMAINS: &[&str] = &[".googleapis.com", ".firebaseio.com", ".firebasedatabase.app"];

/// A service's address, and the tokens for it.
pub(crate) struct Access {
    pub(crate) endpoint: Url,
    signer: Option<Signer<Credential>>,
}

impl Access {
    /// Reads a binding's settings for the service at `SERVICE.googleapis.com`. Nothing is fetched yet.
    pub(crate) fn read(service: &str, values: &Values) -> Result<Self, Failure> {
        Self::new(service, values, context::system()?)
    }

    /// Reads a binding's settings for a service of Firebase at `endpoint`. An emulator gets no token.
    pub(crate) fn firebase(endpoint: Url, is_emulator: bool, values: &Values) -> Result<Self, Failure> {
        if is_emulator {
            return Ok(Self { endpoint, signer: None });
        }
        Self::with_scopes(endpoint, FIREBASE_SCOPES, values, context::system()?)
    }

    fn new(service: &str, values: &Values, context: Context) -> Result<Self, Failure> {
        let emulator =
            context.env_var(&format!("{}_EMULATOR_HOST", service.trim_end_matches("admin").to_ascii_uppercase()));
        if let Some(host) = emulator.filter(|host| !host.is_empty() && !values.has(ENDPOINT.name)) {
            return Ok(Self { endpoint: emulator_url(&host)?, signer: None });
        }
        let google = format!("https://{service}.googleapis.com");
        let endpoint = super::parse_url(ENDPOINT.name, values.optional(ENDPOINT.name).unwrap_or(&google))?;
        Self::with_scopes(endpoint, &[SCOPE], values, context)
    }

    fn with_scopes(endpoint: Url, scopes: &[&str], values: &Values, context: Context) -> Result<Self, Failure> {
        let is_google = endpoint.scheme() == "https"
            && endpoint.domain().is_some_and(|host| DOMAINS.iter().any(|end| host.ends_with(end)));
        let scope = scopes.join(" ");
        // The name of the service matters only for signed URLs.
        let requests = RequestSigner::new("").with_scope(&scope);
        let signer = match values.optional(CREDENTIALS.name) {
            Some(json) => {
                let Some(key) = json.parse::<serde_json::Value>().ok().filter(|key| key["type"].is_string()) else {
                    return Err(Failure::permanent("`credentials` is not the JSON of a Google credentials file"));
                };
                let provider = StaticCredentialProvider::new(json);
                let provider = if scopes == [SCOPE] { provider } else { provider.with_scope(&scope) };
                Some(match key["token_uri"].as_str().filter(|_| key["type"] == "service_account") {
                    // On its own, the library sends the key's assertion to Google's public endpoint.
                    Some(url) => {
                        let exchange =
                            ServiceAccountTokenCredentialProvider::from_provider(provider).with_scope(&scope);
                        let exchange = exchange.with_token_uri(url).map_err(|error| {
                            Failure::permanent(format_args!("`token_uri` in `credentials` is invalid: {error}"))
                        })?;
                        Signer::new(context, exchange, requests)
                    }
                    None => Signer::new(context, provider, requests),
                })
            }
            None if is_google => {
                // A key file that cannot be read must not be replaced by another identity.
                let chain = default_providers(scopes);
                let has_file = context.env_var("GOOGLE_APPLICATION_CREDENTIALS");
                let has_file = has_file.is_some_and(|path| !path.is_empty());
                let chain = if has_file { chain.no_well_known().no_vm_metadata() } else { chain };
                Some(Signer::new(context, chain.build(), requests))
            }
            None => None,
        };
        Ok(Self { endpoint, signer })
    }

    /// Returns the value of the header `Authorization`, with a token that is valid now.
    pub(crate) async fn authorization(&self) -> Result<Option<HeaderValue>, Failure> {
        let Some(signer) = &self.signer else { return Ok(None) };
        let mut parts = super::parts(&reqwest::Request::new(reqwest::Method::GET, self.endpoint.clone()))?;
        signer.sign(&mut parts, None).await.map_err(|error| context::failure("Google Cloud", &error))?;
        Ok(parts.headers.remove(AUTHORIZATION))
    }
}

/// Parses the value of a variable that names an emulator.
pub(crate) fn emulator_url(host: &str) -> Result<Url, Failure> {
    super::parse_url(ENDPOINT.name, &if host.contains("://") { host.to_owned() } else { format!("http://{host}") })
}

fn default_providers(scopes: &[&str]) -> DefaultCredentialProviderBuilder {
    let providers = DefaultCredentialProvider::builder();
    // This is the library's default, which `GOOGLE_SCOPE` can replace.
    if scopes == [SCOPE] {
        return providers;
    }
    providers
        .env(EnvCredentialProvider::new().with_scope(scopes.join(" ")))
        .well_known(WellKnownCredentialProvider::new().with_scope(scopes.join(" ")))
        .vm_metadata(VmMetadataCredentialProvider::new().with_scope(scopes.join(",")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cloud::context::fake::Issuer;

    /// Returns the headers of two calls, and the requests for their tokens.
    async fn log_in(settings: &[(&str, &str)], lifetime: u32) -> (Vec<Option<HeaderValue>>, Vec<String>) {
        let issuer = Issuer::default();
        let token = format!(r#"{{"access_token":"t","token_type":"Bearer","expires_in":{lifetime}}}"#);
        *issuer.response.lock() = Some(token);
        let values = Values::check(&[&[CREDENTIALS, ENDPOINT]], settings.iter().copied()).unwrap();
        let access = Access::new("pubsub", &values, issuer.context(&[], "")).unwrap();
        let headers = vec![access.authorization().await.unwrap(), access.authorization().await.unwrap()];
        let requests = issuer.requests.lock().clone();
        (headers, requests)
    }

    #[tokio::test]
    async fn workload_identity_is_cached_and_refreshed_before_it_expires() {
        let (headers, requests) = log_in(&[], 3600).await;
        assert_eq!(headers, vec![Some(HeaderValue::from_static("Bearer t")); 2]);
        assert!(requests.len() == 1 && requests[0].contains("/service-accounts/default/token"), "{requests:?}");
        assert_eq!(log_in(&[], 60).await.1.len(), 2);
    }

    #[tokio::test]
    async fn a_key_is_exchanged_for_a_token() {
        let key = include_str!("../../../../../server/security/src/fixtures/rsa.key.pem");
        let file = serde_json::json!({"type": "service_account", "client_email": "a@example.com", "private_key": key});
        let (headers, requests) = log_in(&[("credentials", &file.to_string())], 3600).await;
        assert_eq!(headers[1], Some(HeaderValue::from_static("Bearer t")));
        assert!(requests.len() == 1 && requests[0].contains("&assertion="), "{requests:?}");
    }

    #[tokio::test]
    async fn a_key_is_exchanged_at_its_own_token_endpoint() {
        let key = include_str!("../../../../../server/security/src/fixtures/rsa.key.pem");
        let url = "https://127.0.0.1:1/own";
        let file = serde_json::json!({
            "type": "service_account", "client_email": "a@example.com", "private_key": key, "token_uri": url,
        });
        let (headers, requests) = log_in(&[("credentials", &file.to_string())], 3600).await;
        assert_eq!(headers[1], Some(HeaderValue::from_static("Bearer t")));
        assert!(requests.len() == 1 && requests[0].contains(url), "{requests:?}");
    }

    #[tokio::test]
    async fn tokens_for_firebase_have_its_scopes() {
        use base64::Engine as _;

        let key = include_str!("../../../../../server/security/src/fixtures/rsa.key.pem");
        let file = serde_json::json!({"type": "service_account", "client_email": "a@example.com", "private_key": key});
        for credentials in [String::new(), file.to_string()] {
            let issuer = Issuer::default();
            *issuer.response.lock() = Some(r#"{"access_token":"t","token_type":"Bearer","expires_in":3600}"#.into());
            let values = Values::check(&[&[CREDENTIALS]], [("credentials", credentials.as_str())]).unwrap();
            let url = "https://shop.firebaseio.com".parse().unwrap();
            let access = Access::with_scopes(url, FIREBASE_SCOPES, &values, issuer.context(&[], "")).unwrap();
            assert!(access.authorization().await.unwrap().is_some());
            let mut request = issuer.requests.lock().remove(0);
            if let Some((_, assertion)) = request.split_once("&assertion=") {
                let claims =
                    base64::engine::general_purpose::URL_SAFE_NO_PAD.decode(assertion.split('.').nth(1).unwrap());
                request = String::from_utf8(claims.unwrap()).unwrap();
            }
            assert!(request.contains("/auth/firebase") && request.contains("/auth/userinfo.email"), "{request}");
        }
    }

    #[tokio::test]
    async fn the_token_of_the_machine_goes_only_to_google() {
        assert_eq!(log_in(&[("endpoint", "https://127.0.0.1:1")], 3600).await, (vec![None, None], Vec::new()));
    }
}

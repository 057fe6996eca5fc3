//! AWS credentials: the binding's keys, a profile, or whatever the environment provides, and a role on top of them.

use std::sync::Arc;
use std::time::Duration;

use kubemq_connectors::{Failure, Field, Values};
use reqsign::aws::{AssumeRoleWithWebIdentityCredentialProvider, Credential, DefaultCredentialProvider};
use reqsign::time::Timestamp;
use reqsign::{Context, ProvideCredentialDyn, SigningCredential as _};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::partition;
use super::role::Role;
use crate::cloud::context;

pub(crate) const KEY: Field = Field::text(
    "aws_key",
    "the access key id; if unset, credentials come from `profile`, the environment, or the role of the pod, task or \
     instance",
)
.example("AKIAEXAMPLE");
pub(crate) const SECRET: Field = Field::text("aws_secret_key", "the secret access key").secret().example("secret");
pub(crate) const TOKEN: Field = Field::text("token", "the session token").secret();
pub(crate) const PROFILE: Field = Field::text("profile", "instead of keys: a profile in the AWS configuration files");
pub(crate) const ROLE: Field = Field::text("role_arn", "a role to assume with these credentials");
pub(crate) const EXTERNAL_ID: Field =
    Field::text("external_id", "the external id that the role's trust policy requires");
pub(crate) const STS_ENDPOINT: Field = Field::text(
    "sts_endpoint",
    "the URL of STS for `role_arn`; defaults to `AWS_ENDPOINT_URL`, and then to Amazon's in the region",
);

/// The settings that choose the credentials.
pub(crate) const FIELDS: &[Field] = &[KEY, SECRET, TOKEN, PROFILE, ROLE, EXTERNAL_ID, STS_ENDPOINT];

/// How long before they expire credentials are replaced.
const REFRESH_MARGIN: Duration = Duration::from_secs(300);
/// How often credentials without an expiration are read again, in case their file was rewritten.
const RELOAD_INTERVAL: Duration = Duration::from_secs(300);
/// The shortest time between two attempts to replace credentials that still work.
const RETRY_BACKOFF: Duration = Duration::from_secs(10);
/// How long credentials must remain valid to be used for a request.
const MIN_VALIDITY: Duration = Duration::from_secs(15);

/// Clones share the cached credentials.
#[derive(Clone)]
pub(crate) enum Credentials {
    Fixed(Credential),
    Provided(Arc<Cache>),
}

pub(crate) struct Cache {
    provider: Provider,
    /// The credentials, and when the provider was last called.
    current: Mutex<Option<(Credential, Instant)>>,
}

enum Provider {
    Library(Context, Box<dyn ProvideCredentialDyn<Credential = Credential>>),
    Role(Box<Role>),
}

impl Credentials {
    pub(crate) fn fixed(key: &str, secret: &str, token: Option<&str>) -> Self {
        Self::Fixed(Credential {
            access_key_id: key.to_owned(),
            secret_access_key: secret.to_owned(),
            session_token: token.map(str::to_owned),
            expires_in: None,
        })
    }

    /// Reads a binding's settings. Nothing is fetched yet.
    pub(crate) fn read(values: &Values, region: &str) -> Result<Self, Failure> {
        let own = Self::own(values, region)?;
        if values.has(ROLE.name) {
            Ok(Self::cached(Provider::Role(Box::new(Role::read(values, own, region)?))))
        } else if values.has(EXTERNAL_ID.name) || values.has(STS_ENDPOINT.name) {
            Err(Failure::permanent("`external_id` and `sts_endpoint` have no effect without `role_arn`"))
        } else {
            Ok(own)
        }
    }

    fn cached(provider: Provider) -> Self {
        Self::Provided(Arc::new(Cache { provider, current: Mutex::default() }))
    }

    fn own(values: &Values, region: &str) -> Result<Self, Failure> {
        let [key, secret, token, profile] = [KEY, SECRET, TOKEN, PROFILE].map(|field| values.optional(field.name));
        match (key, secret, token, profile) {
            (Some(key), Some(secret), token, None) => Ok(Self::fixed(key, secret, token)),
            (None, None, None, profile) => {
                // The region selects the host that gets a pod's token.
                partition::check_region(region)?;
                Ok(Self::provided(context::system()?, profile, region))
            }
            (.., Some(_)) => Err(Failure::permanent("set either `profile` or `aws_key`, not both")),
            _ => Err(Failure::permanent("`aws_key` and `aws_secret_key` must be set together, and `token` needs both")),
        }
    }

    /// The library's chain moves on when a provider fails. A pod must not fall back to the role of its node that way,
    /// so the providers behind the configured one are removed.
    fn provided(context: Context, profile: Option<&str>, region: &str) -> Self {
        let is_set = |name: &str| context.env_var(name).is_some_and(|value| !value.is_empty());
        let chain = DefaultCredentialProvider::builder();
        let provider: Box<dyn ProvideCredentialDyn<Credential = Credential>> = if let Some(profile) = profile {
            Box::new(chain.no_env().no_web_identity().no_ecs().no_imds().with_profile(profile).build())
        } else if is_set("AWS_ACCESS_KEY_ID") || is_set("AWS_PROFILE") {
            Box::new(chain.no_imds().build())
        } else if is_set("AWS_WEB_IDENTITY_TOKEN_FILE") {
            let pod = AssumeRoleWithWebIdentityCredentialProvider::new();
            // The library's default, the global endpoint, serves only the commercial partition.
            let is_global = partition::is_commercial(region);
            Box::new(if is_global { pod } else { pod.with_region(region.to_owned()).with_regional_sts_endpoint() })
        } else if is_set("AWS_CONTAINER_CREDENTIALS_FULL_URI") || is_set("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") {
            Box::new(chain.no_imds().build())
        } else {
            Box::new(chain.build())
        };
        Self::cached(Provider::Library(context, provider))
    }

    /// Returns credentials that are valid now.
    pub(crate) async fn get(&self) -> Result<Credential, Failure> {
        let cache = match self {
            Self::Fixed(credential) => return Ok(credential.clone()),
            Self::Provided(cache) => cache,
        };
        let mut current = cache.current.lock().await;
        let lasts = |credential: &Credential, time: Duration| credential.is_valid_at(Timestamp::now() + time);
        let usable = current.clone().filter(|(credential, _)| lasts(credential, MIN_VALIDITY));
        if let Some((credential, fetched_at)) = &usable {
            let is_due = match credential.expires_in {
                Some(_) => !lasts(credential, REFRESH_MARGIN) && fetched_at.elapsed() >= RETRY_BACKOFF,
                None => fetched_at.elapsed() >= RELOAD_INTERVAL,
            };
            if !is_due {
                return Ok(credential.clone());
            }
        }
        let credential = match (cache.fetch().await, usable) {
            (Ok(credential), _) => credential,
            (Err(error), Some((credential, _))) => {
                tracing::warn!(%error, "cannot refresh the AWS credentials; using the current ones, and will retry");
                credential
            }
            (Err(error), None) => return Err(error),
        };
        *current = Some((credential.clone(), Instant::now()));
        Ok(credential)
    }
}

impl Cache {
    async fn fetch(&self) -> Result<Credential, Failure> {
        let found = match &self.provider {
            Provider::Library(context, provider) => provider.provide_credential_dyn(context).await,
            Provider::Role(role) => return role.assume().await,
        };
        found.map_err(|error| context::failure("AWS", &error))?.ok_or_else(|| {
            Failure::setup(
                "no AWS credentials were found; set `aws_key` and `aws_secret_key` or `profile`, or give the pod, task \
                 or instance a role",
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cloud::context::fake::Issuer;

    const POD: &[(&str, &str)] =
        &[("AWS_ROLE_ARN", "arn:aws:iam::123456789012:role/app"), ("AWS_WEB_IDENTITY_TOKEN_FILE", "/token")];

    fn assumed(key: &str, seconds: u64) -> Option<String> {
        let expiration = (Timestamp::now() + Duration::from_secs(seconds)).format_rfc3339_zulu();
        Some(format!(
            "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>\
             <AccessKeyId>{key}</AccessKeyId><SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>\
             <Expiration>{expiration}</Expiration>\
             </Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>"
        ))
    }

    #[tokio::test(start_paused = true)]
    async fn workload_identity_is_refreshed_before_it_expires() {
        let issuer = Issuer::default();
        let credentials = Credentials::provided(issuer.context(POD, "pod-token"), None, "eu-west-1");
        let key = async |response: Option<String>| {
            *issuer.response.lock() = response;
            tokio::time::advance(RETRY_BACKOFF).await;
            credentials.get().await.map(|credential| credential.access_key_id)
        };
        assert_eq!(key(None).await.unwrap_err().class(), kubemq_connectors::FailureClass::Unavailable);
        assert_eq!(key(assumed("first", 290)).await.unwrap(), "first");
        assert_eq!(key(None).await.unwrap(), "first", "a failed refresh keeps credentials that still work");
        assert_eq!(key(assumed("second", 3600)).await.unwrap(), "second");
        assert_eq!(key(assumed("third", 3600)).await.unwrap(), "second");
        let requests = issuer.requests.lock();
        assert_eq!(requests.len(), 4);
        let is_for_pod = |request: &String| request.starts_with("https://sts.") && request.contains("=pod-token");
        assert!(requests.iter().all(is_for_pod), "the role of the node is never tried: {requests:?}");
    }

    #[tokio::test]
    async fn workload_identity_stays_in_its_partition() {
        let issuer = Issuer::default();
        *issuer.response.lock() = assumed("key", 3600);
        Credentials::provided(issuer.context(POD, "pod-token"), None, "eusc-de-east-1").get().await.unwrap();
        let requests = issuer.requests.lock();
        assert!(requests[0].starts_with("https://sts.eusc-de-east-1.amazonaws.eu/"), "{requests:?}");
    }

    #[tokio::test]
    async fn a_profile_wins_over_the_environment() {
        let variables = [("AWS_ACCESS_KEY_ID", "from-environment"), ("AWS_SECRET_ACCESS_KEY", "s")];
        let file = "[shop]\naws_access_key_id = from-profile\naws_secret_access_key = s\n";
        let key = async |profile: Option<&str>| {
            let credentials = Credentials::provided(Issuer::default().context(&variables, file), profile, "eu-west-1");
            credentials.get().await.ok().map(|credential| credential.access_key_id)
        };
        assert_eq!(key(None).await.as_deref(), Some("from-environment"));
        assert_eq!(key(Some("shop")).await.as_deref(), Some("from-profile"));
        assert_eq!(key(Some("missing")).await, None);
    }
}

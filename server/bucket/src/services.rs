//! Sets up the library's client for each service.
//!
//! The environment is shared with the bindings, which may use other stores. So a client takes only credentials and the
//! region from it, and never an address.

use std::sync::Arc;

use kubemq_runtime::Runtime;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::client::HttpConnector as _;
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::{Certificate, ClientOptions, HeaderValue, RetryConfig};

use crate::federation::{FederatedIdentity, read_account};
use crate::transport::{Connector, USER_AGENT};
use crate::{CloudOptions, OpenError, Store};

/// These cover a connection that was closed while idle. The callers retry through longer outages.
const RETRIES: usize = 2;
/// The library's default, which a credential file could otherwise replace.
const GOOGLE_ENDPOINT: &str = "https://storage.googleapis.com";

const S3_ROLE_KEYS: &[AmazonS3ConfigKey] = &[
    AmazonS3ConfigKey::AccessKeyId,
    AmazonS3ConfigKey::SecretAccessKey,
    AmazonS3ConfigKey::Token,
    AmazonS3ConfigKey::Region,
    AmazonS3ConfigKey::MetadataEndpoint,
    AmazonS3ConfigKey::ImdsV1Fallback,
    AmazonS3ConfigKey::ContainerCredentialsRelativeUri,
    AmazonS3ConfigKey::ContainerCredentialsFullUri,
    AmazonS3ConfigKey::ContainerAuthorizationTokenFile,
    AmazonS3ConfigKey::WebIdentityTokenFile,
    AmazonS3ConfigKey::RoleArn,
    AmazonS3ConfigKey::RoleSessionName,
    AmazonS3ConfigKey::StsEndpoint,
];
const GOOGLE_ROLE_KEYS: &[GoogleConfigKey] = &[
    GoogleConfigKey::ServiceAccount,
    GoogleConfigKey::ServiceAccountKey,
    GoogleConfigKey::ApplicationCredentials,
    GoogleConfigKey::BearerToken,
];
const AZURE_ROLE_KEYS: &[AzureConfigKey] = &[
    AzureConfigKey::AccessKey,
    AzureConfigKey::SasKey,
    AzureConfigKey::Token,
    AzureConfigKey::ClientId,
    AzureConfigKey::ClientSecret,
    AzureConfigKey::AuthorityId,
    AzureConfigKey::AuthorityHost,
    AzureConfigKey::FederatedTokenFile,
    AzureConfigKey::MsiEndpoint,
    AzureConfigKey::MsiResourceId,
    AzureConfigKey::ObjectId,
    AzureConfigKey::UseAzureCli,
    AzureConfigKey::CredentialType,
];

/// The clients of one bucket.
pub(crate) struct Clients {
    pub(crate) plain: Box<dyn Store>,
    /// Sends a checksum with each upload. Only S3 has one.
    pub(crate) with_checksum: Option<Box<dyn Store>>,
}

/// What the clients of all services are made from.
struct Setup<'a> {
    options: &'a CloudOptions,
    client: ClientOptions,
    retries: RetryConfig,
    connector: Connector,
}

pub(crate) fn connect(options: &CloudOptions, runtime: &Runtime) -> Result<Clients, OpenError> {
    // Without credentials, the library would ask the metadata service.
    if options.secret.is_none() && !options.uses_role {
        return Err(OpenError::NoCredentials);
    }

    let setup = Setup {
        options,
        client: client_options(options)?,
        retries: RetryConfig {
            max_retries: RETRIES,
            retry_timeout: options.stall_timeout / 2,
            ..RetryConfig::default()
        },
        connector: Connector::new(options, &runtime.clock)?,
    };
    match options.scheme.as_str() {
        "s3" => setup.s3(),
        "gs" => setup.google(runtime),
        "az" => setup.azure(),
        scheme => Err(OpenError::UnknownScheme(scheme.to_owned())),
    }
}

fn client_options(options: &CloudOptions) -> Result<ClientOptions, OpenError> {
    let is_plain = options.endpoint.as_ref().is_some_and(|endpoint| endpoint.starts_with("http://"));
    let client = ClientOptions::new()
        .with_user_agent(HeaderValue::from_static(USER_AGENT))
        .with_allow_http(is_plain)
        .with_timeout_disabled()
        .with_connect_timeout(options.stall_timeout)
        .with_read_timeout(options.stall_timeout);

    let Some(pem) = &options.ca else { return Ok(client) };
    let certificates = Certificate::from_pem_bundle(pem).map_err(|_| OpenError::InvalidCa)?;
    if certificates.is_empty() {
        return Err(OpenError::InvalidCa);
    }
    Ok(certificates.into_iter().fold(client, ClientOptions::with_root_certificate))
}

impl Setup<'_> {
    fn s3(self) -> Result<Clients, OpenError> {
        let options = self.options;
        let mut builder = AmazonS3Builder::new();
        if let Some(secret) = &options.secret {
            builder = builder.with_secret_access_key(secret);
        } else {
            let environment = AmazonS3Builder::from_env();
            for key in S3_ROLE_KEYS {
                if let Some(value) = environment.get_config_value(key) {
                    builder = builder.with_config(*key, value);
                }
            }
        }

        if let Some(key) = &options.key {
            builder = builder.with_access_key_id(key);
        }
        if let Some(region) = &options.region {
            builder = builder.with_region(region);
        }
        if let Some(key) = &options.kms_key {
            builder = builder.with_sse_kms_encryption(key);
        }
        if let Some(endpoint) = &options.endpoint {
            // The library expects the bucket's name in the endpoint of a virtual host.
            let name = if options.is_virtual_hosted { format!("{}.", options.bucket) } else { String::new() };
            builder = builder.with_endpoint(endpoint.replacen("://", &format!("://{name}"), 1));
        }

        // Hashing a whole object occupies a worker thread, and the objects have checksums of their own.
        let builder = builder
            .with_unsigned_payload(true)
            .with_bucket_name(&options.bucket)
            .with_virtual_hosted_style_request(options.is_virtual_hosted)
            .with_disable_bulk_delete(true)
            .with_client_options(self.client)
            .with_retry(self.retries)
            .with_http_connector(self.connector);

        let invalid = |_| invalid_credentials(options, "the secret access key of bucket.key");
        let plain = builder.clone().build().map_err(invalid)?;
        let builder = builder.with_credentials(Arc::clone(plain.credentials()));
        let with_checksum = builder.with_checksum_algorithm(Checksum::SHA256).build().map_err(invalid)?;
        Ok(Clients { plain: Box::new(plain), with_checksum: Some(Box::new(with_checksum)) })
    }

    fn google(self, runtime: &Runtime) -> Result<Clients, OpenError> {
        let options = self.options;
        let invalid = |_| invalid_credentials(options, "the JSON key of a service account");

        let mut builder = GoogleCloudStorageBuilder::new();
        if let Some(secret) = &options.secret {
            builder = builder.with_service_account_key(secret);
        } else {
            let environment = GoogleCloudStorageBuilder::from_env();
            for key in GOOGLE_ROLE_KEYS {
                if let Some(value) = environment.get_config_value(key) {
                    builder = builder.with_config(*key, value);
                }
            }
        }

        if let Some(path) = builder.get_config_value(&GoogleConfigKey::ApplicationCredentials)
            && let Some(account) = read_account(&path)?
        {
            // The file may name a token service on this machine, which has no TLS.
            let client = self.connector.connect(&self.client.clone().with_allow_http(true)).map_err(invalid)?;
            builder = builder.with_credentials(Arc::new(FederatedIdentity::new(account, client, runtime)));
        }

        let store = builder
            .with_base_url(options.endpoint.as_deref().unwrap_or(GOOGLE_ENDPOINT))
            .with_bucket_name(&options.bucket)
            .with_disable_bulk_delete(true)
            .with_client_options(self.client)
            .with_retry(self.retries)
            .with_http_connector(self.connector)
            .build()
            .map_err(invalid)?;
        Ok(Clients { plain: Box::new(store), with_checksum: None })
    }

    fn azure(self) -> Result<Clients, OpenError> {
        let options = self.options;
        let mut builder = MicrosoftAzureBuilder::new();
        if let Some(secret) = &options.secret {
            builder = builder.with_access_key(secret);
        } else {
            let environment = MicrosoftAzureBuilder::from_env();
            for key in AZURE_ROLE_KEYS {
                if let Some(value) = environment.get_config_value(key) {
                    builder = builder.with_config(*key, value);
                }
            }
        }

        if let Some(account) = &options.key {
            builder = builder.with_account(account);
        }
        if let Some(endpoint) = &options.endpoint {
            builder = builder.with_endpoint(endpoint.clone());
        }

        let store = builder
            .with_container_name(&options.bucket)
            .with_client_options(self.client)
            .with_retry(self.retries)
            .with_http_connector(self.connector)
            .build()
            .map_err(|_| invalid_credentials(options, "an account key in base64"))?;
        Ok(Clients { plain: Box::new(store), with_checksum: None })
    }
}

/// Replaces an error of the library, which may quote the secret.
fn invalid_credentials(options: &CloudOptions, expected_secret: &'static str) -> OpenError {
    if options.secret.is_some() { OpenError::InvalidSecret(expected_secret) } else { OpenError::InvalidRole }
}

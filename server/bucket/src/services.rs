//! Sets up the library's client for each service.

use kubemq_runtime::Clock;
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::{ClientOptions, RetryConfig};

use crate::transport::Connector;
use crate::{CloudOptions, Store};

/// These cover a connection that was closed while idle. The callers retry through longer outages.
const RETRIES: usize = 2;

pub(crate) fn connect(options: &CloudOptions, clock: &Clock) -> Result<Box<dyn Store>, String> {
    // Without credentials, the library would ask the metadata service.
    if options.secret.is_none() && !options.uses_role {
        return Err("set bucket.secret or bucket.useRole".to_owned());
    }

    let connector = Connector::new(options.stall_timeout, clock)?;
    let (store, expected_secret) = match options.scheme.as_str() {
        "s3" => (s3(options, connector), "the secret access key of bucket.key"),
        "gs" => (google(options, connector), "the JSON key of a service account"),
        "az" => (azure(options, connector), "an account key in base64"),
        scheme => return Err(format!("there is no service for {scheme}://")),
    };

    // The library's errors may quote the secret.
    store.map_err(|_| match options.secret {
        Some(_) => format!("bucket.secret must be {expected_secret}"),
        None => "bucket.useRole is set, but the provider's variables or credential files are invalid".to_owned(),
    })
}

fn client_options(options: &CloudOptions) -> ClientOptions {
    let is_plain = options.endpoint.as_ref().is_some_and(|endpoint| endpoint.starts_with("http://"));

    ClientOptions::new()
        .with_allow_http(is_plain)
        .with_timeout_disabled()
        .with_connect_timeout(options.stall_timeout)
        .with_read_timeout(options.stall_timeout)
}

fn retries(options: &CloudOptions) -> RetryConfig {
    RetryConfig { max_retries: RETRIES, retry_timeout: options.stall_timeout / 2, ..RetryConfig::default() }
}

fn s3(options: &CloudOptions, connector: Connector) -> object_store::Result<Box<dyn Store>> {
    let mut builder = match &options.secret {
        Some(secret) => AmazonS3Builder::new().with_secret_access_key(secret),
        None => AmazonS3Builder::from_env(),
    };
    if let Some(key) = &options.key {
        builder = builder.with_access_key_id(key);
    }
    if let Some(endpoint) = &options.endpoint {
        builder = builder.with_endpoint(endpoint);
    }
    if let Some(region) = &options.region {
        builder = builder.with_region(region);
    }

    // Hashing a whole object would block a worker thread, and the objects have checksums of their own.
    let store = builder
        .with_unsigned_payload(true)
        .with_bucket_name(&options.bucket)
        .with_disable_bulk_delete(true)
        .with_client_options(client_options(options))
        .with_retry(retries(options))
        .with_http_connector(connector)
        .build()?;
    Ok(Box::new(store))
}

fn google(options: &CloudOptions, connector: Connector) -> object_store::Result<Box<dyn Store>> {
    let mut builder = match &options.secret {
        Some(secret) => GoogleCloudStorageBuilder::new().with_service_account_key(secret),
        None => GoogleCloudStorageBuilder::from_env(),
    };
    if let Some(endpoint) = &options.endpoint {
        builder = builder.with_base_url(endpoint);
    }

    let store = builder
        .with_bucket_name(&options.bucket)
        .with_disable_bulk_delete(true)
        .with_client_options(client_options(options))
        .with_retry(retries(options))
        .with_http_connector(connector)
        .build()?;
    Ok(Box::new(store))
}

fn azure(options: &CloudOptions, connector: Connector) -> object_store::Result<Box<dyn Store>> {
    let mut builder = match &options.secret {
        Some(secret) => MicrosoftAzureBuilder::new().with_access_key(secret),
        None => MicrosoftAzureBuilder::from_env(),
    };
    if let Some(account) = &options.key {
        builder = builder.with_account(account);
    }
    if let Some(endpoint) = &options.endpoint {
        builder = builder.with_endpoint(endpoint.clone());
    }

    let store = builder
        .with_container_name(&options.bucket)
        .with_client_options(client_options(options))
        .with_retry(retries(options))
        .with_http_connector(connector)
        .build()?;
    Ok(Box::new(store))
}

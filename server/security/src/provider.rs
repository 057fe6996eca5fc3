//! Fetches an identity provider's keys, from their own URL or through OpenID Connect discovery.

use std::path::{Path, PathBuf};

use kubemq_runtime::Runtime;
use reqwest::Certificate;

use super::source::{FetchOptions, Source, fetch, load_file};

/// Where an identity provider publishes its keys.
#[derive(Clone, PartialEq, Eq)]
pub struct Provider {
    pub(super) url: String,
    /// Whether the URL is that of a discovery document, which points to the keys.
    uses_discovery: bool,
    pub(super) files: ProviderFiles,
}

/// The files that a request to a provider needs. They are read for each fetch, because they may be rotated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProviderFiles {
    /// The CAs to trust instead of the system's, in PEM.
    pub ca: Option<PathBuf>,
    /// A bearer token.
    pub token: Option<PathBuf>,
}

impl Source {
    /// Returns the source of the keys of the provider with this issuer URL.
    pub fn of_issuer(issuer: &str, files: ProviderFiles) -> Self {
        let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
        Self::Provider(Box::new(Provider { url, uses_discovery: true, files }))
    }

    /// Returns the source of the key set at this URL.
    pub fn of_key_set(url: String, files: ProviderFiles) -> Self {
        Self::Provider(Box::new(Provider { url, uses_discovery: false, files }))
    }
}

impl Provider {
    pub(super) async fn fetch_keys(&self, runtime: &Runtime) -> Result<String, String> {
        let options = self.files.read(runtime).await?;
        let document = fetch(&self.url, &options).await?;
        if !self.uses_discovery {
            return Ok(document);
        }

        fetch(&keys_url(&self.url, &document)?, &options).await
    }
}

impl ProviderFiles {
    pub(super) async fn read(&self, runtime: &Runtime) -> Result<FetchOptions, String> {
        let mut options = FetchOptions::default();
        if let Some(path) = &self.ca {
            options.trusted_cas = Some(read_cas(path, runtime).await?);
        }
        if let Some(path) = &self.token {
            options.bearer_token = Some(read_token(path, runtime).await?);
        }

        Ok(options)
    }
}

async fn read_cas(path: &Path, runtime: &Runtime) -> Result<Vec<Certificate>, String> {
    match Certificate::from_pem_bundle(load_file(path, runtime).await?.as_bytes()) {
        Ok(cas) if !cas.is_empty() => Ok(cas),
        _ => Err(format!("{} must contain certificates in PEM format", path.display())),
    }
}

async fn read_token(path: &Path, runtime: &Runtime) -> Result<String, String> {
    let text = load_file(path, runtime).await?;
    let token = text.trim();
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(format!("{} must contain one token and nothing else", path.display()));
    }

    Ok(token.to_owned())
}

/// Returns the URL of the key set (`jwks_uri`) from a provider's discovery document.
pub(super) fn keys_url(url: &str, document: &str) -> Result<String, String> {
    let document: serde_json::Value = serde_json::from_str(document).unwrap_or_default();
    let keys = document["jwks_uri"]
        .as_str()
        .ok_or("not an OpenID Connect provider: the discovery document has no jwks_uri")?;
    if url.starts_with("https://") && !keys.starts_with("https://") {
        return Err("the provider's jwks_uri does not use https".to_owned());
    }
    Ok(keys.to_owned())
}

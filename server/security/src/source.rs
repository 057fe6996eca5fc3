//! Sources of keys, certificates and policies: inline text, a file, or a URL.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kubemq_runtime::{Runtime, chain};
use kubemq_schema::text;

use super::provider::Provider;
use super::reload::FILE_POLL_INTERVAL;

/// The max size of a source's contents.
pub const MAX_SOURCE_BYTES: u64 = 4 * 1024 * 1024;
/// The timeout for fetching a URL.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

/// Where a key, certificate or policy is read from.
#[derive(Clone, PartialEq, Eq)]
pub enum Source {
    /// Inline text from the configuration.
    Text(String),
    /// A file, whose contents may change.
    File(PathBuf),
    /// A URL, fetched with GET.
    Url(String),
    /// The keys of an identity provider.
    Provider(Box<Provider>),
}

impl fmt::Debug for Source {
    /// Omits inline text and a URL's credentials, path and query, because they may be secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(_) => f.write_str("Text(…)"),
            Self::File(path) => f.debug_tuple("File").field(path).finish(),
            Self::Url(_) | Self::Provider(_) => f.debug_tuple("Url").field(&self.to_string()).finish(),
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(_) => f.write_str("the configuration"),
            Self::File(path) => path.display().fmt(f),
            Self::Url(url) => f.write_str(host(url)),
            Self::Provider(provider) => f.write_str(host(&provider.url)),
        }
    }
}

/// Returns the scheme and host of a URL, without the credentials, path and query, which may be secret.
fn host(url: &str) -> &str {
    let start = url.find("://").map_or(0, |at| at + 3);
    let end = url[start..].find(['/', '?', '#']).map_or(url.len(), |at| start + at);
    // If an `@` follows, what looks like the host may be the start of a login.
    if url[end..].contains('@') || reqwest::Url::parse(url).is_err() {
        return kubemq_connectors::secret::MASK;
    }
    match url[start..end].rfind('@') {
        Some(at) => &url[start + at + 1..end],
        None => &url[..end],
    }
}

/// A [`Source`] could not be read. The message names the source and the cause.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SourceError(String);

impl Source {
    /// Reads the current contents.
    ///
    /// # Errors
    ///
    /// If the file or the URL cannot be read.
    pub async fn read(&self, runtime: &Runtime) -> Result<String, SourceError> {
        let contents = match self {
            Self::Text(text) => Ok(text.clone()),
            Self::File(path) => load_file(path, runtime).await,
            Self::Url(url) => self.with_timeout(fetch(url, &FetchOptions::default()), runtime).await,
            Self::Provider(provider) => self.with_timeout(provider.fetch_keys(runtime), runtime).await,
        };
        contents.map_err(SourceError)
    }

    /// Returns the URL, unless the source is on this machine.
    pub fn url(&self) -> Option<&str> {
        match self {
            Self::Text(_) | Self::File(_) => None,
            Self::Url(url) => Some(url),
            Self::Provider(provider) => Some(&provider.url),
        }
    }

    /// Returns how often to poll the source for changes, if at all. `configured` is the interval for a URL.
    pub fn poll_interval(&self, configured: Option<Duration>, is_loaded: bool) -> Option<Duration> {
        match self {
            Self::Text(_) => None,
            Self::File(_) => Some(FILE_POLL_INTERVAL),
            // What has never been loaded is retried even without an interval.
            Self::Url(_) | Self::Provider(_) => configured.or((!is_loaded).then_some(Duration::MAX)),
        }
    }

    async fn with_timeout(
        &self,
        fetching: impl Future<Output = Result<String, String>>,
        runtime: &Runtime,
    ) -> Result<String, String> {
        match runtime.clock.timeout(FETCH_TIMEOUT, Box::pin(fetching)).await {
            Ok(fetched) => fetched.map_err(|reason| format!("{self}: {reason}")),
            Err(_) => Err(format!("{self} did not respond within {} s", FETCH_TIMEOUT.as_secs())),
        }
    }
}

pub(super) async fn load_file(path: &Path, runtime: &Runtime) -> Result<String, String> {
    let path = path.to_owned();
    let reading = runtime.tasks.spawn_blocking("read-a-secret", move || read_file(&path));
    reading.await.unwrap_or_else(|_| Err("the node is shutting down".to_owned()))
}

fn read_file(path: &Path) -> Result<String, String> {
    let describe = |reason: &dyn fmt::Display| format!("{} cannot be read: {reason}", path.display());
    let metadata = std::fs::metadata(path).map_err(|error| describe(&error))?;
    if !metadata.is_file() {
        return Err(describe(&"it is not a regular file"));
    }
    if metadata.len() > MAX_SOURCE_BYTES {
        return Err(describe(&format_args!("it is larger than {MAX_SOURCE_BYTES} bytes")));
    }
    text::decode(&std::fs::read(path).map_err(|error| describe(&error))?).map_err(|error| describe(&error))
}

/// How a web server and this node authenticate each other.
#[derive(Default)]
pub(super) struct FetchOptions {
    /// The CAs to trust instead of the system's.
    pub(super) trusted_cas: Option<Vec<reqwest::Certificate>>,
    pub(super) bearer_token: Option<String>,
}

pub(super) async fn fetch(url: &str, options: &FetchOptions) -> Result<String, String> {
    // The URL may contain a password.
    let describe = |error: reqwest::Error| chain(&error.without_url()).to_string();

    // A redirect must not turn TLS off. The library does not pass the token on to another host.
    let mut client = reqwest::Client::builder().https_only(url.starts_with("https://"));
    if let Some(trusted_cas) = &options.trusted_cas {
        client = client.tls_certs_only(trusted_cas.iter().cloned());
    }
    let mut request = client.build().map_err(describe)?.get(url);
    if let Some(token) = &options.bearer_token {
        request = request.bearer_auth(token);
    }

    let mut response = request.send().await.map_err(describe)?;
    if !response.status().is_success() {
        return Err(format!("the server responded with status {}", response.status().as_u16()));
    }
    let mut bytes = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(describe)? {
        bytes.extend_from_slice(&chunk);
        if bytes.len() as u64 > MAX_SOURCE_BYTES {
            return Err(format!("the response is larger than {MAX_SOURCE_BYTES} bytes"));
        }
    }
    text::decode(&bytes).map_err(|error| format!("in the response, {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_not_displayed() {
        let text = Source::Text("a secret".to_owned());
        assert_eq!(format!("{text} {text:?}"), "the configuration Text(…)");
        let url = Source::Url("https://me:pass@keys.example:8443/jwks?key=secret".to_owned());
        assert_eq!(format!("{url} {url:?}"), "keys.example:8443 Url(\"keys.example:8443\")");
        assert_eq!(host("http://keys.example/jwks"), "http://keys.example");
        for url in ["http://me:pa/ss@keys", "http://me:1?ss@keys", "http://me:p@a#ss@keys", "http://me:pass"] {
            assert_eq!(host(url), "***", "{url}");
        }
    }

    #[tokio::test]
    async fn files_are_read_and_errors_name_the_path() {
        let runtime = Runtime::real();
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        let source = Source::File(path.clone());
        let error = source.read(&runtime).await.unwrap_err().to_string();
        assert!(error.starts_with(&format!("{} cannot be read", path.display())));
        std::fs::write(&path, "secret").unwrap();
        assert_eq!(source.read(&runtime).await.unwrap(), "secret");
        std::fs::write(&path, vec![b' '; 4 * 1024 * 1024 + 1]).unwrap();
        assert!(source.read(&runtime).await.unwrap_err().to_string().ends_with("it is larger than 4194304 bytes"));
        let error = Source::File(directory.path().to_owned()).read(&runtime).await.unwrap_err().to_string();
        assert!(error.ends_with("it is not a regular file"), "{error}");
    }
}

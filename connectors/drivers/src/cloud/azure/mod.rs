//! A thin client for Azure Storage, and the credentials for the messaging services.

#[cfg(feature = "amqp1")]
pub(crate) mod claims;
pub(crate) mod errors;
mod shared_key;

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use kubemq_connectors::{Failure, Field, Response, Values};
use reqsign::azure::{
    Credential, DefaultCredentialProvider, StaticCredentialProvider, WorkloadIdentityCredentialProvider,
};
use reqsign::{Context, Signer};
use reqwest::{Method, Url};

use super::operations::{self, Call};
use super::{Reply, context};
use crate::cloud::cause::Scope;
use crate::http;

pub(crate) const FIELDS: &[Field] = &[
    Field::text("storage_account", "the storage account").required().example("shop"),
    Field::text(
        "storage_access_key",
        "the account's key; if unset, credentials come from the environment, or are the identity of the pod or machine",
    )
    .secret(),
    Field::text("endpoint", "the account's URL for this service, if it is not Azure's; it needs `storage_access_key`"),
    operations::METHOD,
    operations::METADATA,
    super::TIMEOUT,
];

/// The settings of KubeMQ's retries. The binding has its own.
pub(crate) const IGNORED: &[&str] = &["policy", "max_tries", "try_timeout", "retry_delay", "max_retry_delay"];
/// What the catalog says about the emulator.
pub(crate) const AZURITE: &str = "an emulator: Azurite 3.35";

const API_VERSION: &str = "2021-12-02";
const HEADERS: &[(&str, &str)] = &[("x-ms-version", API_VERSION)];
/// From this version on, Azure Files accepts a token that comes with an intent, and can keep a name's trailing dot.
const FILE_HEADERS: &[(&str, &str)] =
    &[("x-ms-version", "2022-11-02"), ("x-ms-file-request-intent", "backup"), ("x-ms-allow-trailing-dot", "true")];

pub(crate) const OFFSET: Field = Field::number("offset", 0, 1 << 50, "the first byte to return").default("0");
pub(crate) const COUNT: Field =
    Field::number("count", 0, 1 << 50, "how many bytes to return; 0 means all").default("0");

pub(crate) struct Client {
    http: reqwest::Client,
    pub(crate) endpoint: Url,
    headers: &'static [(&'static str, &'static str)],
    signer: Signer<Credential>,
}

impl Client {
    /// Creates a client for the service `blob`, `file` or `queue`.
    pub(crate) fn read(service: &str, values: &Values) -> Result<Self, Failure> {
        Self::new(service, values, context::system()?)
    }

    fn new(service: &str, values: &Values, context: Context) -> Result<Self, Failure> {
        let account = values.text("storage_account");
        if !account.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit()) {
            return Err(Failure::permanent("`storage_account` may contain only lower-case letters and digits"));
        }
        let azure = format!("https://{account}.{service}.core.windows.net");
        let endpoint = super::parse_url("endpoint", values.optional("endpoint").unwrap_or(&azure))?;
        let requests = shared_key::RequestSigner::default();
        let signer = match values.optional("storage_access_key") {
            Some(key) if STANDARD.decode(key).is_err() => {
                return Err(Failure::permanent("`storage_access_key` is not base64"));
            }
            Some(key) => Signer::new(context, StaticCredentialProvider::new_shared_key(account, key), requests),
            // Unlike a signature, a token could be used by whatever receives it.
            None if values.has("endpoint") => return Err(Failure::permanent("`endpoint` needs `storage_access_key`")),
            // A pod must not fall back to the identity of its node.
            None if context.env_var("AZURE_FEDERATED_TOKEN_FILE").is_some() => {
                Signer::new(context, WorkloadIdentityCredentialProvider::new(), requests)
            }
            None => Signer::new(context, DefaultCredentialProvider::new(), requests),
        };
        let headers = if service == "file" { FILE_HEADERS } else { HEADERS };
        Ok(Self { http: http::build(http::client(values.seconds(super::TIMEOUT.name)))?, endpoint, headers, signer })
    }

    /// Returns a call's `service_url`, which must belong to the account, or the account's URL.
    pub(crate) fn base(&self, call: &Call) -> Result<Url, Failure> {
        let Some(text) = call.given("service_url") else { return Ok(self.endpoint.clone()) };
        let invalid = |text: String| call.invalid_destination(text);
        let url = super::parse_url("service_url", text).map_err(|failure| invalid(failure.to_string()))?;
        let rest = url.path().strip_prefix(self.endpoint.path().trim_end_matches('/'));
        let is_below = rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
        if url.origin() != self.endpoint.origin() || !is_below || url.query().is_some() {
            return Err(invalid(format!("`service_url` must start with {}", self.endpoint)));
        }
        Ok(url)
    }

    /// Like [`base`](Self::base), but also accepts the bare name of a container or share.
    pub(crate) fn container(&self, call: &Call) -> Result<Url, Failure> {
        let is_name = |text: &&str| text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
        match call.given("service_url").filter(is_name) {
            Some(name) => super::join(&self.endpoint, &[name], &[]),
            None => self.base(call),
        }
    }

    async fn sign(&self, request: &mut reqwest::Request) -> Result<(), Failure> {
        http::add(request.headers_mut(), self.headers.iter().copied())?;
        let mut parts = super::parts(request)?;
        self.signer.sign(&mut parts, None).await.map_err(|error| context::failure("Azure", &error))?;
        // A shared access signature is added to the query.
        request.url_mut().set_query(parts.uri.query());
        *request.headers_mut() = parts.headers;
        Ok(())
    }

    /// Signs and sends a request, and returns the response, whatever its status.
    pub(crate) async fn exchange(&self, mut request: reqwest::Request) -> Result<Reply, Failure> {
        self.sign(&mut request).await?;
        super::send(&self.http, request).await
    }

    /// Returns the response to a request if it is a success.
    pub(crate) async fn send(&self, request: reqwest::Request, scope: Scope) -> Result<Reply, Failure> {
        errors::check(self.exchange(request).await?, scope)
    }

    pub(crate) async fn probe(&self) -> Result<(), Failure> {
        let url = super::join(&self.endpoint, &[], &[("comp", "list"), ("maxresults", "1")])?;
        super::probed(self.send(super::request(Method::GET, url, &[], Bytes::new())?, Scope::Probe).await)
    }
}

/// Builds the request for the content of a blob or file, from [`OFFSET`] and [`COUNT`].
pub(crate) fn download(call: &Call, url: Url) -> Result<reqwest::Request, Failure> {
    let range = match (call.values.number(OFFSET.name), call.values.number(COUNT.name)) {
        (0, 0) => None,
        (offset, 0) => Some(format!("bytes={offset}-")),
        (offset, count) => Some(format!("bytes={offset}-{}", offset + count - 1)),
    };
    let header = range.as_deref().map(|range| ("x-ms-range", range));
    super::request(Method::GET, url, header.as_slice(), Bytes::new())
}

/// Returns the content of a blob or file, with its metadata as JSON in `field`.
pub(crate) fn content(reply: &Reply, field: &str) -> Response {
    let entries = reply.headers.iter().map(|(name, value)| (name.as_str().strip_prefix("x-ms-meta-"), value));
    let metadata: BTreeMap<&str, &str> = entries.filter_map(|(name, value)| name.zip(value.to_str().ok())).collect();
    let response = Response::with_data(reply.body.clone());
    if metadata.is_empty() { response } else { response.with_metadata(field, serde_json::json!(metadata)) }
}

/// Adds the entries of a call's map as the metadata of a blob, file or queue.
pub(crate) fn add_metadata(request: &mut reqwest::Request, call: &Call, field: &str) -> Result<(), Failure> {
    call.values.map(field).iter().try_for_each(|(name, value)| {
        let is_word = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        if !is_word || !name.starts_with(|first: char| !first.is_ascii_digit()) {
            return Err(call.invalid_literal(format_args!(
                "the name `{name}` in `{field}` must consist of letters, digits and `_`, and not start with a digit"
            )));
        }
        // Only ASCII can be signed.
        if !value.bytes().all(|byte| matches!(byte, b'\t' | b' '..=b'~')) {
            return Err(call.invalid_literal(format_args!("the value of `{name}` in `{field}` is not printable ASCII")));
        }
        http::add(request.headers_mut(), [(format!("x-ms-meta-{name}").as_str(), value.trim())])
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cloud::context::fake::Issuer;

    #[tokio::test]
    async fn workload_identity_is_cached_unless_it_is_about_to_expire() {
        let pod = [("AZURE_FEDERATED_TOKEN_FILE", "/token"), ("AZURE_TENANT_ID", "t"), ("AZURE_CLIENT_ID", "c")];
        for (lifetime, expected_requests) in [(3600, 1), (10, 2)] {
            let issuer = Issuer::default();
            *issuer.response.lock() = Some(format!(r#"{{"access_token":"t","expires_in":{lifetime}}}"#));
            let values = Values::check(&[FIELDS], [("storage_account", "shop")]).unwrap();
            let client = Client::new("blob", &values, issuer.context(&pod, "pod-token")).unwrap();
            for _ in 0..2 {
                let mut request = reqwest::Request::new(Method::GET, client.endpoint.clone());
                let token = client.sign(&mut request).await.map(|()| request.headers()["authorization"].clone());
                assert_eq!(token.is_ok_and(|token| token == "Bearer t"), lifetime == 3600);
            }
            let requests = issuer.requests.lock();
            assert!(requests.len() == expected_requests && requests[0].contains("=pod-token"), "{requests:?}");
        }
    }

    /// Microsoft publishes the string to sign for this request without its metadata, whose order is that of its SDKs.
    #[tokio::test]
    async fn shared_key_signs_the_published_string() {
        let values = Values::check(&[FIELDS], [("storage_account", "myaccount"), ("storage_access_key", "a2V5")]);
        let client = Client::new("blob", &values.unwrap(), Issuer::default().context(&[], "")).unwrap();
        let query = [("restype", "container"), ("comp", "metadata"), ("timeout", "20")];
        let url = crate::cloud::join(&client.endpoint, &["mycontainer"], &query).unwrap();
        let metadata = [("x-ms-meta-file2", "b"), ("x-ms-meta-filea", "c"), ("x-ms-meta-file_name", "a")];
        let mut request = crate::cloud::request(Method::GET, url, &metadata, Bytes::new()).unwrap();
        client.sign(&mut request).await.unwrap();
        let text = format!(
            "GET\n\n\n\n\n\n\n\n\n\n\n\nx-ms-date:{}\n\
             x-ms-meta-file_name:a\nx-ms-meta-file2:b\nx-ms-meta-filea:c\nx-ms-version:{API_VERSION}\n\
             /myaccount/mycontainer\ncomp:metadata\nrestype:container\ntimeout:20",
            request.headers()["x-ms-date"].to_str().unwrap()
        );
        let signature = reqsign::hash::base64_hmac_sha256(b"key", text.as_bytes());
        assert_eq!(request.headers()["authorization"], format!("SharedKey myaccount:{signature}"));
    }
}

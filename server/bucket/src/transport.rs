//! Times out an upload only when it stops making progress.
//!
//! The library's read timeout does that for downloads. But it runs from the start of a request until the response
//! begins, so it would end every large upload on a slow link.
//!
//! This is also where a response that is valid, but that the library would reject, is rewritten.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::StreamExt as _;
use http_body_util::BodyExt as _;
use kubemq_runtime::{Clock, chain};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};
use object_store::{ClientOptions, PutPayload};
use reqwest::StatusCode;
use reqwest::header::{CONTENT_LENGTH, CONTENT_RANGE, HeaderValue, RANGE};
use tokio::sync::Notify;

use crate::{CloudOptions, OpenError};

pub(crate) const USER_AGENT: &str = concat!("kubemq/", env!("CARGO_PKG_VERSION"));
/// An upload makes progress whenever the connection accepts a frame of this size.
const FRAME_BYTES: usize = 64 << 10;

/// Splits an object into frames.
pub(crate) fn payload(content: &Bytes) -> PutPayload {
    content.chunks(FRAME_BYTES).map(|frame| content.slice_ref(frame)).collect()
}

/// Gives the library clients that watch their uploads.
#[derive(Clone, Debug)]
pub(crate) struct Connector {
    /// It has no timeouts.
    uploads: reqwest::Client,
    stall_timeout: Duration,
    clock: Clock,
}

impl Connector {
    pub(crate) fn new(options: &CloudOptions, clock: &Clock) -> Result<Self, OpenError> {
        let pem = options.ca.as_deref().unwrap_or_default();
        let certificates = reqwest::Certificate::from_pem_bundle(pem).map_err(|_| OpenError::InvalidCa)?;

        let uploads = reqwest::Client::builder()
            .user_agent(USER_AGENT)
            .tls_certs_merge(certificates)
            .http1_only()
            .redirect(reqwest::redirect::Policy::none())
            .build()
            .map_err(|error| OpenError::Client(chain(&error).to_string()))?;
        Ok(Self { uploads, stall_timeout: options.stall_timeout, clock: clock.clone() })
    }

    async fn upload(&self, request: HttpRequest, progress: Arc<Notify>) -> reqwest::Result<HttpResponse> {
        let (mut head, body) = request.into_parts();
        head.headers.insert(CONTENT_LENGTH, body.content_length().into());
        let frames = body.into_data_stream().inspect(move |_| progress.notify_one());

        let request = self.uploads.request(head.method, head.uri.to_string()).headers(head.headers);
        let received = request.body(reqwest::Body::wrap_stream(frames)).send().await?;

        let mut response = HttpResponse::new(Bytes::new().into());
        *response.status_mut() = received.status();
        *response.headers_mut() = received.headers().clone();
        let content = received.bytes().await?;
        *response.body_mut() = content.into();
        Ok(response)
    }

    async fn wait_for_stall(&self, progress: &Notify) {
        while self.clock.timeout(self.stall_timeout, progress.notified()).await.is_ok() {}
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let standard = ReqwestConnector::default().connect(options)?;
        Ok(HttpClient::new(Transport { standard, connector: self.clone() }))
    }
}

#[derive(Debug)]
struct Transport {
    standard: HttpClient,
    connector: Connector,
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if request.body().content_length() <= FRAME_BYTES {
            let last_byte = last_byte_of_prefix(&request);
            let mut response = self.standard.execute(request).await?;
            if let Some(last_byte) = last_byte {
                mark_as_partial(&mut response, last_byte);
            }
            return Ok(response);
        }

        let progress = Arc::new(Notify::new());
        tokio::select! {
            biased;
            response = self.connector.upload(request, Arc::clone(&progress)) => {
                response.map_err(|error| HttpError::new(HttpErrorKind::Interrupted, error.without_url()))
            }
            () = self.connector.wait_for_stall(&progress) => {
                Err(HttpError::new(HttpErrorKind::Timeout, io::Error::from(io::ErrorKind::TimedOut)))
            }
        }
    }
}

/// Returns the last byte of a request's range, if that starts at the first byte.
fn last_byte_of_prefix(request: &HttpRequest) -> Option<u64> {
    request.headers().get(RANGE)?.to_str().ok()?.strip_prefix("bytes=0-")?.parse().ok()
}

/// Some stores respond with 200 if the range covers the whole object, and the library accepts only 206.
fn mark_as_partial(response: &mut HttpResponse, last_byte: u64) {
    let length = response.headers().get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
    let Some(length) = length.filter(|_| response.status() == StatusCode::OK) else { return };

    if length == 0 {
        *response.status_mut() = StatusCode::RANGE_NOT_SATISFIABLE;
    } else if length - 1 <= last_byte
        && let Ok(range) = HeaderValue::from_str(&format!("bytes 0-{}/{length}", length - 1))
    {
        *response.status_mut() = StatusCode::PARTIAL_CONTENT;
        response.headers_mut().insert(CONTENT_RANGE, range);
    }
}

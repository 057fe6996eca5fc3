//! Times out an upload only when it stops making progress.
//!
//! The library's read timeout does that for downloads. But it runs from the start of a request until the response
//! begins, so it would end every large upload on a slow link.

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
use reqwest::header::CONTENT_LENGTH;
use tokio::sync::Notify;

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
    pub(crate) fn new(stall_timeout: Duration, clock: &Clock) -> Result<Self, String> {
        let uploads = reqwest::Client::builder().http1_only().redirect(reqwest::redirect::Policy::none()).build();
        let uploads = uploads.map_err(|error| format!("could not create an HTTP client: {}", chain(&error)))?;

        Ok(Self { uploads, stall_timeout, clock: clock.clone() })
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
            return self.standard.execute(request).await;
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

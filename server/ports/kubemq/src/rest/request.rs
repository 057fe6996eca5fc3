//! Request parsing: JSON bodies and query strings.

use std::collections::BTreeMap;

use axum::body::Bytes;
use axum::extract::{FromRequest, Request};
use axum::http::header;
use kubemq_access::limits::MAX_CONTROL_REQUEST_BYTES;
use kubemq_listener::body::{self, BodyError, BodyLimits};
use kubemq_listener::ingest::Reservation;
use kubemq_proto::kubemq::Subscribe;
use kubemq_proto::kubemq::subscribe::{EventsStoreType, SubscribeType};
use kubemq_proto::strings::Rejection;
use serde::de::DeserializeOwned;
use serde_json::error::Category;

use super::Rest;
use super::envelope::RestError;
use crate::grpc::elements::{RepeatedFields, json_memory};

/// Extracts the message in a request body, and releases its memory. An empty body gives the default message.
pub(super) struct Json<T>(pub(super) T);

impl<T: DeserializeOwned + Default> FromRequest<Rest> for Json<T> {
    type Rejection = RestError;

    async fn from_request(request: Request, rest: &Rest) -> Result<Self, RestError> {
        JsonToStore::from_request(request, rest).await.map(|JsonToStore(message, _)| Self(message))
    }
}

/// Like [`Json`], for a message that stays in memory until it is stored. The handler keeps the reservation until then.
pub(super) struct JsonToStore<T>(pub(super) T, pub(super) Reservation);

impl<T: DeserializeOwned + Default> FromRequest<Rest> for JsonToStore<T> {
    type Rejection = RestError;

    async fn from_request(request: Request, rest: &Rest) -> Result<Self, RestError> {
        let has_payload = rest.methods.get(request.uri().path()).copied().and_then(RepeatedFields::of).is_some();
        let max_bytes = rest.options.body_limit.min(if has_payload { usize::MAX } else { MAX_CONTROL_REQUEST_BYTES });

        let (bytes, memory) = read_json(request, rest, max_bytes).await?;
        Ok(Self(if bytes.is_empty() { T::default() } else { parse(&bytes)? }, memory))
    }
}

/// Reads a body that is empty or may be JSON, and reserves the memory for parsing it.
pub(super) async fn read_json(
    request: Request,
    rest: &Rest,
    max_bytes: usize,
) -> Result<(Bytes, Reservation), RestError> {
    let is_json = may_be_json(&request);
    let limits = BodyLimits { max_bytes, timeout: rest.options.read_timeout };
    let mut memory = rest.admission.ingest.reservation();
    let bytes = body::read(request.into_body(), limits, &mut memory, &rest.admission.runtime.clock).await;
    let bytes = bytes.map_err(|error| match error {
        BodyError::TooLarge(_) => RestError::TooLarge,
        BodyError::TimedOut => RestError::TimedOut,
        BodyError::Broken(error) => RestError::Other(format!("code=400, message={error}")),
    })?;
    if bytes.is_empty() {
        return Ok((bytes, memory));
    }
    if !is_json {
        return Err(RestError::Other("code=415, message=Unsupported Media Type".to_owned()));
    }

    let elements = json_memory(&bytes).map_err(RestError::TooManyElements)?;
    memory.add(elements).await;
    Ok((bytes, memory.take()))
}

/// Returns whether the content type allows JSON. `curl` declares a form by default, so that is accepted too.
fn may_be_json(request: &Request) -> bool {
    let Some(kind) = request.headers().get(header::CONTENT_TYPE) else { return true };
    let kind = kind.to_str().unwrap_or_default().split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    kind.is_empty() || kind.ends_with("json") || kind == "application/x-www-form-urlencoded"
}

/// Parses a message. The error prefixes match KubeMQ's.
pub(super) fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, RestError> {
    kubemq_schema::json::parse(bytes).map_err(|error| {
        let kind = match error.classify() {
            Category::Data => "Unmarshal type error",
            Category::Syntax | Category::Eof | Category::Io => "Syntax error",
        };
        RestError::Other(format!("code=400, message={kind}: {error}"))
    })
}

/// A query string. Unknown parameters are ignored.
pub(super) struct Query(BTreeMap<String, String>);

impl Query {
    pub(super) fn from_uri(uri: &axum::http::Uri) -> Self {
        Self(form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()).into_owned().collect())
    }

    pub(super) fn text(&self, name: &str) -> String {
        self.0.get(name).cloned().unwrap_or_default()
    }

    /// Returns the requested subscription, which must be of one of the given kinds.
    pub(super) fn subscribe(&self, kinds: [(&str, SubscribeType); 2]) -> Result<Subscribe, Rejection> {
        let kind = self.text("subscribe_type");
        let kind = kinds.into_iter().find(|(name, _)| *name == kind).ok_or(Rejection::SubscribeType)?.1;
        let start = self.text("events_store_type_data").parse().ok();
        let start = start.and_then(|start: i32| EventsStoreType::try_from(start).ok()).unwrap_or_default();
        Ok(Subscribe {
            subscribe_type_data: kind.into(),
            client_id: self.text("client_id"),
            channel: self.text("channel"),
            group: self.text("group"),
            events_store_type_data: start.into(),
            events_store_type_value: self.text("events_store_type_value").parse().unwrap_or_default(),
        })
    }
}

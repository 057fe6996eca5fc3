//! Extractors for the body, the query and the path. Each rejects invalid input with a problem that names the field.

use axum::body::Bytes;
use axum::extract::{FromRequest, FromRequestParts, RawPathParams, Request};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use kubemq_api::ChannelKind;
use kubemq_gateway::AsOf;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_path_to_error::Segment;

use super::Problem;

/// A JSON body, of a request or a response. An empty request body counts as `{}`.
pub(super) struct Json<T>(pub(super) T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for Json<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, state: &S) -> Result<Self, Problem> {
        let body = Bytes::from_request(request, state).await;
        let body = body.map_err(|rejection| Problem::new(rejection.status(), rejection.body_text()))?;
        parse_json(&body).map(Self)
    }
}

/// Parses the body of a request.
pub(super) fn parse_json<T: DeserializeOwned>(body: &[u8]) -> Result<T, Problem> {
    let text = match kubemq_schema::json::source(body).trim_ascii() {
        [] => b"{}",
        text => text,
    };
    let not_json = |error| Problem::new(StatusCode::BAD_REQUEST, format!("the body is not JSON: {error}"));
    let mut reader = serde_json::Deserializer::from_slice(text);
    let value = serde_path_to_error::deserialize(&mut reader).map_err(|error| {
        let pointer = pointer(error.path());
        match error.into_inner() {
            error if error.is_data() => Problem::invalid(pointer, in_plain_words(&error.to_string())),
            error => not_json(error),
        }
    })?;
    reader.end().map_err(not_json)?;
    Ok(value)
}

impl<T: Serialize> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        // The types of the API have only text as keys, so this cannot fail.
        let mut text = serde_json::to_vec(&self.0).unwrap_or_default();
        text.push(b'\n');
        ([(header::CONTENT_TYPE, "application/json")], text).into_response()
    }
}

/// Returns the JSON pointer of a path.
pub(super) fn pointer(path: &serde_path_to_error::Path) -> String {
    let step = |segment: &Segment| match segment {
        Segment::Seq { index } => format!("/{index}"),
        Segment::Map { key } | Segment::Enum { variant: key } => {
            format!("/{}", key.replace('~', "~0").replace('/', "~1"))
        }
        Segment::Unknown => String::new(),
    };
    path.iter().map(step).collect()
}

/// The parameters in the query. One without a value, such as `?dryRun`, is true.
pub(super) struct Query<T>(pub(super) T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequestParts<S> for Query<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        let pairs = parts.uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty());
        let pairs = pairs.map(|pair| if pair.contains('=') { pair.to_owned() } else { format!("{pair}=true") });
        parameters(&pairs.collect::<Vec<_>>().join("&")).map(Self)
    }
}

/// The parameters in the path, as the fields of a struct.
pub(super) struct Path<T>(pub(super) T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequestParts<S> for Path<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        let pairs = RawPathParams::from_request_parts(parts, state).await;
        let pairs = pairs.map_err(|rejection| Problem::new(rejection.status(), rejection.body_text()))?;
        parameters(&form_urlencoded::Serializer::new(String::new()).extend_pairs(&pairs).finish()).map(Self)
    }
}

fn parameters<T: DeserializeOwned>(encoded: &str) -> Result<T, Problem> {
    let pairs = serde_urlencoded::Deserializer::new(form_urlencoded::parse(encoded.as_bytes()));
    serde_path_to_error::deserialize(pairs).map_err(|error| {
        Problem::invalid(pointer(error.path()).trim_start_matches('/'), in_plain_words(&error.inner().to_string()))
    })
}

/// Rewords an error of serde, which names Rust's types and a position that the field's pointer makes redundant.
fn in_plain_words(error: &str) -> String {
    let error = error.rsplit_once(" at line ").map_or(error, |(text, _)| text);
    let expected = error.rsplit_once(", expected ").map_or(error, |(_, expected)| expected);

    match expected {
        "u16" => "must be a whole number from 0 to 65,535",
        "u32" => "must be a whole number from 0 to 4,294,967,295",
        "u64" | "usize" | "invalid digit found in string" | "cannot parse integer from empty string" => {
            "must be a whole number, and not negative"
        }
        "i32" | "i64" => "must be a whole number",
        "number too large to fit in target type" => "is too large",
        "a boolean" => "must be `true` or `false`",
        "a string" => "must be text",
        "a sequence" => "must be a list",
        _ if expected == "a map" || expected.starts_with("struct ") => "must be an object",
        _ => error,
    }
    .to_owned()
}

/// The channel in the path of a route.
#[derive(Deserialize)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Path))]
pub(super) struct ChannelPath {
    /// The kind of the channel.
    #[cfg_attr(all(test, feature = "openapi"), param(inline))]
    pub(super) kind: ChannelKind,
    /// The name of the channel, percent-encoded.
    pub(super) name: String,
}

/// Parses an `asOf`, which is at `pointer` in the request.
pub(super) fn as_of(text: Option<String>, pointer: &str) -> Result<Option<AsOf>, Problem> {
    let invalid = || Problem::invalid(pointer, "must be the `asOf` of a channel, a search or a dry run");
    text.map(|text| AsOf::parse(&text).ok_or_else(invalid)).transpose()
}

//! Requests to a target, and its responses.
//!
//! A sender that knows the target puts a request in the message body, such as `{"metadata": {"method": "get", "key":
//! "a"}, "data": "<base64>"}`, and gets a response in a similar format. Both formats are KubeMQ's. Other senders send
//! an arbitrary body.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::{Failure, Field, Values};

/// The tag with the partition of a Kafka record.
pub(crate) const PARTITION_TAG: &str = "kafka.partition";

/// The message that carried a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message {
    /// The id assigned by the sender or the broker.
    pub id: String,
    /// The channel that it was sent to.
    pub channel: String,
    /// The channel that a transform gave it, if that is another one. Only the placeholder `channel` uses it.
    pub output_channel: Option<String>,
    /// Its position from 1 among several outputs of a transform; otherwise 0.
    pub output_number: usize,
    /// Whether a transform changed its Kafka key but not its partition, which then belongs to the old key.
    pub has_stale_partition: bool,
    /// Whether its transform writes [typed values](crate::transform::typed). In any other message, they are plain JSON.
    pub has_typed_values: bool,
    /// Whether its sender waits for the response, as that of a command or query does. Only then may a target report an
    /// error in an ordinary response.
    pub is_awaited: bool,
    /// Its sequence in the channel; 0 if the channel has no sequences.
    pub sequence: u64,
    /// When it was sent, in nanoseconds since the Unix epoch; 0 if unknown.
    pub sent_at: i64,
    /// The client that sent it; empty if unknown.
    pub client: String,
    /// Its metadata, an arbitrary string.
    pub metadata: String,
    /// Its complete body.
    pub body: Bytes,
    /// Its tags.
    pub tags: BTreeMap<String, String>,
}

/// A request to a target.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// The `method` and that operation's fields.
    pub metadata: BTreeMap<String, String>,
    /// The payload.
    pub data: Bytes,
    /// The message that carried it.
    pub message: Arc<Message>,
}

impl Request {
    /// Parses the request in a message's body. Any other body becomes the payload of a request without metadata.
    ///
    /// # Errors
    ///
    /// A permanent failure if the body is a request whose `data` is a number, a boolean or invalid Unicode.
    pub fn parse(message: impl Into<Arc<Message>>) -> Result<Self, Failure> {
        let message = message.into();
        let Some(body) = object(kubemq_schema::json::source(&message.body)) else { return Ok(Self::raw(message)) };
        let part = |name: &str| body.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, raw)| raw.get());
        // As a request it would have no data, and the body would be lost.
        if !body.is_empty() && part("metadata").is_none() && part("data").is_none() {
            return Ok(Self::raw(message));
        }

        let Some(metadata) = scalar_map(part("metadata")) else { return Ok(Self::raw(message)) };
        let raw = part("data").unwrap_or("null");
        let data = match raw.as_bytes().first() {
            Some(b'n') => Bytes::new(),
            Some(b'"') => {
                let text: String = serde_json::from_str(raw).map_err(|error| {
                    Failure::permanent(format_args!("invalid request format, `data` is not valid Unicode: {error}"))
                })?;
                STANDARD.decode(&text).unwrap_or_else(|_| text.into_bytes()).into()
            }
            // Keep the bytes as written: re-encoding could reorder keys or reformat numbers.
            Some(b'{' | b'[') => message.body.slice_ref(raw.as_bytes()),
            _ => {
                return Err(Failure::permanent(format_args!(
                    "invalid request format, `data` is `{raw}`, not a string or an object"
                )));
            }
        };
        Ok(Self { metadata, data, message })
    }

    /// Uses the whole body as the payload, without parsing it.
    #[must_use]
    pub fn raw(message: impl Into<Arc<Message>>) -> Self {
        let message = message.into();
        Self { metadata: BTreeMap::new(), data: message.body.clone(), message }
    }

    /// Returns the requested operation and its validated values. `common` lists the fields that all operations read.
    ///
    /// # Errors
    ///
    /// A permanent failure if `method` is missing or unknown, or a value is missing or invalid.
    pub fn operation(
        &self,
        operations: &'static [Operation],
        common: &'static [Field],
    ) -> Result<(&'static str, Values), Failure> {
        let method_entry = self.metadata.iter().find(|(name, _)| name.eq_ignore_ascii_case("method"));
        let names = || operations.iter().map(|operation| operation.name).collect::<Vec<_>>().join(", ");
        let Some((_, method)) = method_entry else {
            return Err(Failure::permanent(format_args!(
                "`method` is missing from the request's metadata; use one of: {}",
                names()
            )));
        };
        let Some(operation) = operations.iter().find(|operation| operation.name.eq_ignore_ascii_case(method.trim()))
        else {
            return Err(Failure::permanent(format_args!("`method: {method}` is not one of: {}", names())));
        };
        let values = self.values(&[operation.fields, common])?;
        Ok((operation.name, values))
    }

    /// Validates the metadata against `fields` and returns the values.
    ///
    /// # Errors
    ///
    /// A permanent failure if a value is missing or invalid.
    pub fn values(&self, fields: &[&[Field]]) -> Result<Values, Failure> {
        Values::check(fields, self.metadata.iter().map(|(name, value)| (name.as_str(), value.as_str())))
    }
}

/// Returns the raw members of a JSON object, or `None` if the input is not an object.
fn object(text: &[u8]) -> Option<BTreeMap<String, &RawValue>> {
    serde_json::from_slice(text).ok()
}

/// Converts a JSON object of scalars to strings. Returns `None` for anything else.
fn scalar_map(raw: Option<&str>) -> Option<BTreeMap<String, String>> {
    let raw = raw.filter(|raw| *raw != "null").unwrap_or("{}");
    let text = |(name, raw): (String, &RawValue)| {
        let text = match raw.get().as_bytes().first()? {
            b'"' => serde_json::from_str(raw.get()).ok()?,
            b'n' => String::new(),
            b'{' | b'[' => return None,
            _ => raw.get().to_owned(),
        };
        Some((name, text))
    };
    object(raw.as_bytes())?.into_iter().map(text).collect()
}

/// An operation that a target supports. A request selects it with `method: NAME` in its metadata, which also carries
/// the fields. A target with a single operation leaves its name empty, and needs no `method`.
#[derive(Clone, Copy, Debug)]
pub struct Operation {
    /// The value of `method`.
    pub name: &'static str,
    /// What the operation does and returns.
    pub about: &'static str,
    /// The other metadata keys that it reads.
    pub fields: &'static [Field],
}

/// A target's response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Response {
    /// The response metadata, such as `result: ok`.
    pub metadata: BTreeMap<String, String>,
    /// The requested data; `None` if the operation returns none.
    pub data: Option<Bytes>,
}

impl Response {
    /// A response without data.
    #[must_use]
    pub fn done() -> Self {
        Self::default()
    }

    /// A response without data that says `result: ok`, as most of KubeMQ's do.
    #[must_use]
    pub fn ok() -> Self {
        Self::done().with_metadata("result", "ok")
    }

    /// A response with data.
    pub fn with_data(data: impl Into<Bytes>) -> Self {
        Self { metadata: BTreeMap::new(), data: Some(data.into()) }
    }

    /// Adds a metadata entry.
    #[must_use]
    pub fn with_metadata(self, name: &str, value: impl ToString) -> Self {
        self.with_text(name, value.to_string())
    }

    /// Not generic, so that it is compiled and optimized here and not in each driver.
    fn with_text(mut self, name: &str, value: String) -> Self {
        self.metadata.insert(name.to_owned(), value);
        self
    }

    /// Encodes the response in the JSON format that senders expect.
    #[must_use]
    pub fn to_json(&self) -> Bytes {
        json(&self.metadata, self.data.as_ref(), None)
    }
}

/// Encodes an error in the JSON format that senders expect.
#[must_use]
pub fn failure_to_json(error: &str) -> Bytes {
    json(&BTreeMap::new(), None, Some(error))
}

fn json(metadata: &BTreeMap<String, String>, data: Option<&Bytes>, error: Option<&str>) -> Bytes {
    let mut body = String::with_capacity(128 + data.map_or(0, |data| data.len() / 3 * 4));
    let text = |text: &str| Value::from(text).to_string();
    body.push_str("{\"metadata\":{");
    for (index, (name, value)) in metadata.iter().enumerate() {
        if index > 0 {
            body.push(',');
        }
        body.push_str(&text(name));
        body.push(':');
        body.push_str(&text(value));
    }
    body.push_str("},\"data\":");
    match data {
        Some(data) => {
            body.push('"');
            STANDARD.encode_string(data, &mut body);
            body.push('"');
        }
        None => body.push_str("null"),
    }
    body.push_str(if error.is_some() { ",\"is_error\":true,\"error\":" } else { ",\"is_error\":false,\"error\":" });
    body.push_str(&text(error.unwrap_or_default()));
    body.push('}');
    body.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(body: &'static [u8]) -> Result<(BTreeMap<String, String>, Bytes), String> {
        let message = Message { body: Bytes::from_static(body), ..Message::default() };
        Request::parse(message).map(|request| (request.metadata, request.data)).map_err(|failure| failure.to_string())
    }

    #[test]
    fn a_body_is_a_request_or_a_payload() {
        let (metadata, data) = read(br#"{"Metadata":{"method":"set","ttl":5},"data":"AAE="}"#).unwrap();
        assert_eq!((metadata["method"].as_str(), metadata["ttl"].as_str()), ("set", "5"));
        assert_eq!(data.as_ref(), [0, 1]);
        assert_eq!(read(br#"{"data":"not base64!"}"#).unwrap().1.as_ref(), b"not base64!");
        assert_eq!(
            read(br#"{"data":{"b": 123456789012345678901234.50, "a":1}}"#).unwrap().1.as_ref(),
            br#"{"b": 123456789012345678901234.50, "a":1}"#
        );
        for payload in [&b""[..], b"plain", b"[1]", br#"{"id":1}"#, b"\xff\xfe", br#"{"metadata":{"a":{}},"data":"x"}"#]
        {
            assert_eq!(read(payload).unwrap(), (BTreeMap::new(), Bytes::from_static(payload)));
        }
        for invalid in [&br#"{"data":5}"#[..], br#"{"data":"half \ud83d"}"#] {
            assert!(read(invalid).unwrap_err().starts_with("invalid request format"));
        }
    }

    #[test]
    fn an_operation_is_found_by_its_name() {
        const OPERATIONS: &[Operation] =
            &[Operation { name: "get", about: "", fields: &[Field::text("key", "the key").required()] }];
        let request = |pairs: &[(&str, &str)]| Request {
            metadata: pairs.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect(),
            ..Request::default()
        };
        let (name, values) = request(&[("method", "GET"), ("key", "a")]).operation(OPERATIONS, &[]).unwrap();
        assert_eq!((name, values.text("key")), ("get", "a"));
        let error = request(&[("method", "put")]).operation(OPERATIONS, &[]).unwrap_err();
        assert_eq!(error.to_string(), "`method: put` is not one of: get");
        assert!(request(&[("method", "get")]).operation(OPERATIONS, &[]).is_err());
    }

    #[test]
    fn response_has_the_same_four_keys_as_kubemq() {
        let response: Value =
            serde_json::from_slice(&Response::with_data(&b"x"[..]).with_metadata("rows", 3).to_json()).unwrap();
        assert_eq!(response, serde_json::json!({"metadata":{"rows":"3"},"data":"eA==","is_error":false,"error":""}));
        let response: Value = serde_json::from_slice(&failure_to_json("no")).unwrap();
        assert_eq!(response, serde_json::json!({"metadata":{},"data":null,"is_error":true,"error":"no"}));
    }
}

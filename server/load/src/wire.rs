//! The load generator's codec. Requests are assembled from parts that are encoded once, and responses are decoded in
//! place.
//!
//! A load generator on the broker's machine competes with the broker for CPU, so this one does the minimum per message:
//! it writes 64 bytes of ids, copies the rest from a template, and decodes only the ids and errors of a response. The
//! encoding is the same as that of the generated types, which a test checks. Ids contain the intended send time, so no
//! table of requests in flight is needed.

use std::marker::PhantomData;

use bytes::{Buf, BufMut, Bytes};
use kubemq_proto::fields::{Fields, Value};
use kubemq_proto::kubemq as proto;
use kubemq_runtime::Instant;
use prost::Message as _;
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// The length of an id: two numbers of 16 hexadecimal digits.
const ID_LENGTH: usize = 32;

/// How many bytes are buffered before they are passed to HTTP/2.
const BUFFER_BYTES: usize = 64 * 1024;

/// A request that can be written to the wire.
pub(super) trait Outgoing: Send + Sync + 'static {
    fn write(&self, buffer: &mut EncodeBuf<'_>);
}

/// A response that can be read from the wire.
pub(super) trait Incoming: Send + Sync + Sized + 'static {
    fn read(bytes: &[u8]) -> Option<Self>;
}

/// A codec for requests `E` and responses `D`.
pub(super) struct Wire<E, D>(PhantomData<fn() -> (E, D)>);

impl<E, D> Default for Wire<E, D> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<E: Outgoing, D: Incoming> Codec for Wire<E, D> {
    type Encode = E;
    type Decode = D;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self::default()
    }

    fn decoder(&mut self) -> Self {
        Self::default()
    }
}

impl<E: Outgoing, D: Incoming> Encoder for Wire<E, D> {
    type Item = E;
    type Error = Status;

    fn encode(&mut self, item: E, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        item.write(buffer);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, BUFFER_BYTES)
    }
}

impl<E: Outgoing, D: Incoming> Decoder for Wire<E, D> {
    type Item = D;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<D>, Status> {
        let length = buffer.remaining();
        // tonic provides the message as one contiguous chunk.
        let item = D::read(buffer.chunk()).ok_or_else(|| Status::internal("could not decode the broker's response"));
        buffer.advance(length);
        item.map(Some)
    }
}

/// An intended send time and a number, which together form the id of a request or message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Id {
    pub(super) intended: Instant,
    pub(super) number: u64,
}

impl Id {
    fn write(self, buffer: &mut impl BufMut) {
        let id = u128::from(self.intended.as_nanos()) << 64 | u128::from(self.number);
        let mut digits = [0; ID_LENGTH];
        // It fails only if the lengths do not match.
        hex::encode_to_slice(id.to_be_bytes(), &mut digits).ok();
        buffer.put_slice(&digits);
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        let id = u128::from_be_bytes(hex::FromHex::from_hex(bytes).ok()?);
        Some(Self { intended: Instant::from_nanos((id >> 64) as u64), number: id as u64 })
    }
}

/// An encoded message, event or request without its id. Messages and events use the same field numbers for the fields
/// set here.
#[derive(Clone, Debug)]
pub(super) struct Template(Bytes);

impl Template {
    pub(super) fn new(client_id: &str, channel: &str, body: Bytes) -> Self {
        let message = proto::QueueMessage {
            client_id: client_id.to_owned(),
            channel: channel.to_owned(),
            body,
            ..proto::QueueMessage::default()
        };
        Self(message.encode_to_vec().into())
    }

    /// Returns the template of a request with the given timeout in milliseconds.
    pub(super) fn request(
        kind: proto::request::RequestType,
        client_id: &str,
        channel: &str,
        body: Bytes,
        timeout: i32,
    ) -> Self {
        let request = proto::Request {
            request_type_data: kind.into(),
            client_id: client_id.to_owned(),
            channel: channel.to_owned(),
            body,
            timeout,
            ..proto::Request::default()
        };
        Self(request.encode_to_vec().into())
    }

    /// Returns the template of a stored event.
    pub(super) fn stored_event(client_id: &str, channel: &str, body: Bytes) -> Self {
        let event = proto::Event {
            client_id: client_id.to_owned(),
            channel: channel.to_owned(),
            body,
            store: true,
            ..proto::Event::default()
        };
        Self(event.encode_to_vec().into())
    }

    fn message_length(&self) -> usize {
        2 + ID_LENGTH + self.0.len()
    }

    fn write(&self, id: Id, buffer: &mut impl BufMut) {
        write_id(id, buffer);
        buffer.put_slice(&self.0);
    }
}

/// Writes an id as field 1.
fn write_id(id: Id, buffer: &mut impl BufMut) {
    buffer.put_slice(&[0x0A, ID_LENGTH as u8]);
    id.write(buffer);
}

/// A single message, event or request.
pub(super) struct Single {
    pub(super) id: Id,
    pub(super) template: Template,
}

impl Outgoing for Single {
    fn write(&self, buffer: &mut EncodeBuf<'_>) {
        self.template.write(self.id, buffer);
    }
}

/// A batch of messages for one channel on an upstream stream. Their ids count up from the request's id.
pub(super) struct Upstream {
    pub(super) id: Id,
    pub(super) count: u64,
    pub(super) template: Template,
}

impl Outgoing for Upstream {
    fn write(&self, buffer: &mut EncodeBuf<'_>) {
        write_id(self.id, buffer);
        for offset in 0..self.count {
            buffer.put_u8(0x12);
            prost::encoding::encode_varint(self.template.message_length() as u64, buffer);
            self.template.write(Id { number: self.id.number + offset, ..self.id }, buffer);
        }
    }
}

impl<M: prost::Message + Send + Sync + 'static> Outgoing for M {
    fn write(&self, buffer: &mut EncodeBuf<'_>) {
        // A BytesMut grows as needed.
        prost::Message::encode(self, buffer).ok();
    }
}

/// The response to one upstream request.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct UpstreamResponse {
    pub(super) id: Option<Id>,
    pub(super) results: u64,
    pub(super) rejected: u64,
    pub(super) error: Option<String>,
}

impl Incoming for UpstreamResponse {
    fn read(bytes: &[u8]) -> Option<Self> {
        let mut response = Self::default();
        let mut is_error = false;
        let mut text = None;
        for field in Fields::new(bytes) {
            match field? {
                (1, Value::Bytes(id)) => response.id = Id::read(id),
                (2, Value::Bytes(result)) => {
                    response.results += 1;
                    let result = SendResponse::read(result)?;
                    if let Some(error) = result.error {
                        response.rejected += 1;
                        response.error = Some(error);
                    }
                }
                (3, Value::Number(number)) => is_error = number != 0,
                (4, Value::Bytes(error)) => text = Some(String::from_utf8_lossy(error).into_owned()),
                _ => {}
            }
        }
        if is_error {
            response.error = Some(text.unwrap_or_default());
        }
        Some(response)
    }
}

/// The response to a unary send.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct SendResponse {
    pub(super) error: Option<String>,
}

impl Incoming for SendResponse {
    fn read(bytes: &[u8]) -> Option<Self> {
        let mut is_error = false;
        let mut text = None;
        for field in Fields::new(bytes) {
            match field? {
                (5, Value::Number(number)) => is_error = number != 0,
                (6, Value::Bytes(error)) => text = Some(String::from_utf8_lossy(error).into_owned()),
                _ => {}
            }
        }
        Some(Self { error: is_error.then(|| text.unwrap_or_default()) })
    }
}

/// A received event, of which only the id is decoded. It is `None` for an event from another publisher.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Received(pub(super) Option<Id>);

impl Incoming for Received {
    fn read(bytes: &[u8]) -> Option<Self> {
        // Every encoder writes the id first, so the remaining fields need not be decoded.
        match Fields::new(bytes).next()? {
            Some((1, Value::Bytes(id))) => Some(Self(Id::read(id))),
            field => field.map(|_| Self(None)),
        }
    }
}

/// The fields of a request that a responder needs.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct IncomingRequest {
    pub(super) request_id: String,
    pub(super) reply_channel: String,
}

impl Incoming for IncomingRequest {
    fn read(bytes: &[u8]) -> Option<Self> {
        let mut incoming = Self::default();
        for field in Fields::new(bytes) {
            match field? {
                (1, Value::Bytes(id)) => incoming.request_id = String::from_utf8_lossy(id).into_owned(),
                (7, Value::Bytes(token)) => incoming.reply_channel = String::from_utf8_lossy(token).into_owned(),
                _ => {}
            }
        }
        Some(incoming)
    }
}

/// The response to a command or query.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RpcResponse {
    pub(super) error: Option<String>,
}

impl Incoming for RpcResponse {
    fn read(bytes: &[u8]) -> Option<Self> {
        let mut executed = false;
        let mut text = String::new();
        for field in Fields::new(bytes) {
            match field? {
                (8, Value::Number(number)) => executed = number != 0,
                (9, Value::Bytes(error)) => text = String::from_utf8_lossy(error).into_owned(),
                _ => {}
            }
        }
        Some(Self { error: (!executed).then_some(text) })
    }
}

/// An empty response.
pub(super) struct EmptyResponse;

impl Incoming for EmptyResponse {
    fn read(_: &[u8]) -> Option<Self> {
        Some(Self)
    }
}

/// The response to a call with one message.
pub(super) trait UnaryResponse: Incoming {
    /// Returns the error message if the message was rejected.
    fn error(self) -> Option<String>;
}

impl UnaryResponse for SendResponse {
    fn error(self) -> Option<String> {
        self.error
    }
}

impl UnaryResponse for RpcResponse {
    fn error(self) -> Option<String> {
        self.error
    }
}

/// The response to one event. A pub/sub event gets a response only if it is rejected.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct EventResponse {
    pub(super) id: Option<Id>,
    pub(super) error: Option<String>,
}

impl Incoming for EventResponse {
    fn read(bytes: &[u8]) -> Option<Self> {
        let mut response = Self::default();
        let mut is_sent = false;
        let mut text = None;
        for field in Fields::new(bytes) {
            match field? {
                (1, Value::Bytes(id)) => response.id = Id::read(id),
                (2, Value::Number(number)) => is_sent = number != 0,
                (3, Value::Bytes(error)) => text = Some(String::from_utf8_lossy(error).into_owned()),
                _ => {}
            }
        }
        response.error = (!is_sent).then(|| text.unwrap_or_default());
        Some(response)
    }
}

/// The only field of a stored event that a replay needs.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ReplayedEvent {
    pub(super) sequence: u64,
}

impl Incoming for ReplayedEvent {
    fn read(bytes: &[u8]) -> Option<Self> {
        let mut event = Self::default();
        for field in Fields::new(bytes) {
            if let (6, Value::Number(sequence)) = field? {
                event.sequence = sequence;
            }
        }
        Some(event)
    }
}

/// A downstream response: the messages of a Get, or a request's error.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct DownstreamResponse {
    pub(super) is_get: bool,
    pub(super) transaction: String,
    /// One entry per message. It is `None` for a message from another producer.
    pub(super) ids: Vec<Option<Id>>,
    pub(super) error: Option<String>,
}

impl Incoming for DownstreamResponse {
    fn read(bytes: &[u8]) -> Option<Self> {
        let mut downstream = Self::default();
        let mut is_error = false;
        let mut text = None;
        for field in Fields::new(bytes) {
            match field? {
                (1, Value::Bytes(id)) => downstream.transaction = String::from_utf8_lossy(id).into_owned(),
                (3, Value::Number(kind)) => downstream.is_get = kind == proto::QueuesDownstreamRequestType::Get as u64,
                (4, Value::Bytes(message)) => {
                    // Every encoder writes the id first, so the remaining fields need not be decoded.
                    let id = Fields::new(message).find_map(|field| match field {
                        Some((1, Value::Bytes(id))) => Some(Id::read(id)),
                        _ => None,
                    });
                    downstream.ids.push(id.flatten());
                }
                (6, Value::Number(number)) => is_error = number != 0,
                (7, Value::Bytes(error)) => text = Some(String::from_utf8_lossy(error).into_owned()),
                _ => {}
            }
        }
        downstream.error = is_error.then(|| text.unwrap_or_default());
        Some(downstream)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: Id = Id { intended: Instant::from_nanos(0x1234_5678_9ABC), number: 41 };

    #[test]
    fn a_template_plus_an_id_decodes_as_the_message() {
        let template = Template::new("me", "orders", Bytes::from_static(b"body"));
        let mut bytes = Vec::new();
        template.write(ID, &mut bytes);
        assert_eq!(bytes.len(), template.message_length());
        let message = proto::QueueMessage::decode(bytes.as_slice()).unwrap();
        assert_eq!(message.message_id, "0000123456789abc0000000000000029");
        assert_eq!(
            (message.client_id.as_str(), message.channel.as_str(), &message.body[..]),
            ("me", "orders", &b"body"[..])
        );
        assert_eq!(Id::read(message.message_id.as_bytes()), Some(ID));
    }

    #[test]
    fn foreign_ids_are_recognized() {
        for id in ["", "short", "0000123456789abc00000000000000zz", "0000123456789abc00000000000000290"] {
            assert_eq!(Id::read(id.as_bytes()), None, "{id:?}");
        }
    }

    #[test]
    fn responses_match_the_generated_encoding() {
        let rejection = proto::SendQueueMessageResult { is_error: true, error: "no".into(), ..Default::default() };
        let stored = proto::SendQueueMessageResult { message_id: "x".into(), sent_at: -1, ..Default::default() };
        assert_eq!(SendResponse::read(&rejection.encode_to_vec()), Some(SendResponse { error: Some("no".into()) }));
        assert_eq!(SendResponse::read(&stored.encode_to_vec()), Some(SendResponse { error: None }));
        let response = proto::QueuesUpstreamResponse {
            ref_request_id: "0000123456789abc0000000000000029".into(),
            results: vec![stored, rejection],
            ..Default::default()
        };
        let expected = UpstreamResponse { id: Some(ID), results: 2, rejected: 1, error: Some("no".into()) };
        assert_eq!(UpstreamResponse::read(&response.encode_to_vec()), Some(expected));

        let message = |id: &str| proto::QueueMessage { message_id: id.into(), body: "b".into(), ..Default::default() };
        let downstream = proto::QueuesDownstreamResponse {
            transaction_id: "t".into(),
            request_type_data: proto::QueuesDownstreamRequestType::Get.into(),
            messages: vec![message("0000123456789abc0000000000000029"), message("foreign")],
            ..Default::default()
        };
        let expected =
            DownstreamResponse { is_get: true, transaction: "t".into(), ids: vec![Some(ID), None], error: None };
        assert_eq!(DownstreamResponse::read(&downstream.encode_to_vec()), Some(expected));
    }

    #[test]
    fn stored_events_match_the_generated_encoding() {
        let result = |sent: bool, error: &str| {
            let result =
                proto::Result { event_id: "0000123456789abc0000000000000029".into(), sent, error: error.into() };
            EventResponse::read(&result.encode_to_vec())
        };
        assert_eq!(result(true, ""), Some(EventResponse { id: Some(ID), error: None }));
        assert_eq!(result(false, "no"), Some(EventResponse { id: Some(ID), error: Some("no".into()) }));
        let event = proto::EventReceive { sequence: 7, body: "b".into(), timestamp: 9, ..Default::default() };
        assert_eq!(ReplayedEvent::read(&event.encode_to_vec()), Some(ReplayedEvent { sequence: 7 }));
        let mut bytes = Vec::new();
        Template::stored_event("me", "orders", Bytes::from_static(b"body")).write(ID, &mut bytes);
        let event = proto::Event::decode(bytes.as_slice()).unwrap();
        assert_eq!((event.event_id.len(), event.store, event.channel.as_str()), (ID_LENGTH, true, "orders"));
    }

    #[test]
    fn events_and_requests_match_the_generated_encoding() {
        let id = "0000123456789abc0000000000000029".to_owned();
        let event = proto::EventReceive { event_id: id.clone(), body: "b".into(), ..Default::default() };
        assert_eq!(Received::read(&event.encode_to_vec()), Some(Received(Some(ID))));
        let foreign = proto::EventReceive { channel: "a".into(), ..Default::default() };
        assert_eq!(Received::read(&foreign.encode_to_vec()), Some(Received(None)));

        let template = Template::request(proto::request::RequestType::Query, "me", "a", Bytes::from_static(b"b"), 7);
        let mut bytes = Vec::new();
        template.write(ID, &mut bytes);
        let request = proto::Request::decode(bytes.as_slice()).unwrap();
        assert_eq!((request.request_id.as_str(), request.timeout, request.channel.as_str()), (id.as_str(), 7, "a"));
        let incoming = proto::Request { reply_channel: "token".into(), ..request };
        let expected = IncomingRequest { request_id: id, reply_channel: "token".into() };
        assert_eq!(IncomingRequest::read(&incoming.encode_to_vec()), Some(expected));
        for (executed, error) in [(true, None), (false, Some("no".to_owned()))] {
            let response = proto::Response { executed, error: "no".into(), ..Default::default() };
            assert_eq!(RpcResponse::read(&response.encode_to_vec()), Some(RpcResponse { error }));
        }
    }

    #[test]
    fn malformed_input_is_rejected() {
        for bytes in [&[0x0A, 0x05, 0x00][..], &[0xFF], &[0x0B, 0x00]] {
            assert_eq!(UpstreamResponse::read(bytes), None, "{bytes:?}");
        }
    }
}

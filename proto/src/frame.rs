//! A message for subscribers, encoded once and shared by all of them.
//!
//! The server uses a [`Frame`] wherever the API streams an `EventReceive` or a `Request` to subscribers
//! (`tests/generator` sets this up); clients use the generated types. All small fields are copied into one buffer of
//! exactly their size, so that a queued frame does not keep the larger receive buffer of the publisher's connection
//! alive. A large body stays a slice of the receive buffer and is not copied until it is written to the wire.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::DecodeError;
use prost::Message;
use prost::encoding::{DecodeContext, WireType, encode_key, encode_varint, encoded_len_varint, key_len, skip_field};

use crate::kubemq::{Event, EventReceive, Request};

/// Bodies of this size or larger are not copied, because the rest of the buffer that they keep alive is small in
/// comparison.
const LARGE_BODY_BYTES: usize = 16 * 1024;
/// Field number of the id in an `EventReceive`, and the byte with which that field starts.
const EVENT_ID_FIELD: u32 = 1;
const EVENT_ID_KEY: u8 = (EVENT_ID_FIELD << 3) as u8 | WireType::LengthDelimited as u8;
/// Field number of the body in an `EventReceive`.
const EVENT_BODY_FIELD: u32 = 4;
/// Numbers of the fields that are not stored with an event, because its position in the log determines them.
const EVENT_CHANNEL_FIELD: u32 = 2;
const EVENT_TIME_FIELD: u32 = 5;
const EVENT_SEQUENCE_FIELD: u32 = 6;
/// Field number of the body in a `Request`.
const REQUEST_BODY_FIELD: u32 = 6;

/// An encoded message. Clones share the bytes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Frame {
    /// All fields, except for the contents of a large body and the stored bytes of a stored event.
    head: Bytes,
    /// Either the contents of a large body, which is the last field, or all fields of a stored event except channel,
    /// time and sequence.
    body: Bytes,
}

impl Frame {
    /// Returns the frame for the subscribers of a pub/sub event.
    #[must_use]
    pub fn event(event: Event) -> Self {
        let Event { event_id, channel, metadata, body, tags, .. } = event;
        Self::new(
            &EventReceive { event_id, channel, metadata, tags, ..EventReceive::default() },
            EVENT_BODY_FIELD,
            body,
        )
    }

    /// Returns the frame for the responders to a request.
    #[must_use]
    pub fn request(mut request: Request) -> Self {
        let body = std::mem::take(&mut request.body);
        Self::new(&request, REQUEST_BODY_FIELD, body)
    }

    /// Returns the frame for the subscribers of a stored event: the bytes that [`store_event`] wrote, plus the channel,
    /// time and sequence. An event that was stored without an id, as Kafka records are, gets `CHANNEL:SEQUENCE`.
    #[must_use]
    pub fn stored_event(channel: &str, time: u64, sequence: u64, stored: Bytes) -> Self {
        let length = u64::try_from(channel.len()).unwrap_or(u64::MAX);
        // Each key takes one byte and each varint at most ten.
        let mut head = Vec::with_capacity(channel.len() + 35);
        encode_key(EVENT_CHANNEL_FIELD, WireType::LengthDelimited, &mut head);
        encode_varint(length, &mut head);
        head.put_slice(channel.as_bytes());
        for (field, value) in [(EVENT_TIME_FIELD, time), (EVENT_SEQUENCE_FIELD, sequence)] {
            encode_key(field, WireType::Varint, &mut head);
            encode_varint(value, &mut head);
        }
        // An id further back in the stored bytes replaces this one, because the last value of a field wins.
        if stored.first() != Some(&EVENT_ID_KEY) {
            prost::encoding::string::encode(EVENT_ID_FIELD, &format!("{channel}:{sequence}"), &mut head);
        }
        Self { head: head.into(), body: stored }
    }

    /// Encodes a message that has no body, then appends the body.
    fn new(without_body: &impl Message, field: u32, body: Bytes) -> Self {
        let is_large = body.len() >= LARGE_BODY_BYTES;
        let length = u64::try_from(body.len()).unwrap_or(u64::MAX);
        let mut size = without_body.encoded_len();
        if !body.is_empty() {
            size += key_len(field) + encoded_len_varint(length);
        }
        if !is_large {
            size += body.len();
        }
        let mut head = Vec::with_capacity(size);
        without_body.encode_raw(&mut head);
        if !body.is_empty() {
            encode_key(field, WireType::LengthDelimited, &mut head);
            encode_varint(length, &mut head);
        }
        if is_large {
            return Self { head: head.into(), body };
        }
        head.extend_from_slice(&body);
        Self { head: head.into(), body: Bytes::new() }
    }

    /// Returns the encoded size in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.head.len() + self.body.len()
    }

    /// Returns a buffer from which an in-process subscriber decodes the message. This does not copy a large body.
    pub fn into_buf(self) -> impl Buf {
        self.head.chain(self.body)
    }

    /// Returns the bytes in two parts, for sending to another node.
    #[must_use]
    pub fn into_parts(self) -> [Bytes; 2] {
        [self.head, self.body]
    }

    /// Rebuilds a frame from the two parts that another node sent.
    #[must_use]
    pub fn from_parts([head, body]: [Bytes; 2]) -> Self {
        Self { head, body }
    }

    /// Returns whether the message has no fields.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Appends the stored form of an event: an `EventReceive` without channel, time and sequence. Returns the event's
/// channel.
pub fn store_event(event: Event, out: &mut BytesMut) -> String {
    let Event { event_id, channel, metadata, body, tags, .. } = event;
    EventReceive { event_id, metadata, body, tags, ..EventReceive::default() }.encode_raw(out);
    channel
}

/// A frame can be encoded in place of a message. It cannot be decoded field by field, and no code needs that.
impl Message for Frame {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        buf.put_slice(&self.head);
        buf.put_slice(&self.body);
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        ctx: DecodeContext,
    ) -> Result<(), DecodeError> {
        skip_field(wire_type, tag, buf, ctx)
    }

    fn encoded_len(&self) -> usize {
        self.len()
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn event(body: Bytes) -> Event {
        Event {
            event_id: "e".to_owned(),
            client_id: "not told".to_owned(),
            channel: "a.b".to_owned(),
            metadata: "m".to_owned(),
            body,
            store: false,
            tags: BTreeMap::from([("k".to_owned(), "v".to_owned())]),
        }
    }

    #[test]
    fn subscribers_decode_the_published_event() {
        for size in [0, 1, 127, 128, LARGE_BODY_BYTES - 1, LARGE_BODY_BYTES, 5 * LARGE_BODY_BYTES] {
            let sent = event(vec![7; size].into());
            let frame = Frame::event(sent.clone());
            let bytes = frame.encode_to_vec();
            assert_eq!((bytes.len(), frame.len()), (frame.encoded_len(), frame.encoded_len()), "{size}");
            let Event { event_id, channel, metadata, body, tags, .. } = sent;
            let expected = EventReceive { event_id, channel, metadata, body, tags, ..EventReceive::default() };
            assert_eq!(EventReceive::decode(bytes.as_slice()).unwrap(), expected.clone());
            let mut stored = BytesMut::new();
            assert_eq!(store_event(event(vec![7; size].into()), &mut stored), "a.b");
            let stored = stored.freeze();
            let frame = Frame::stored_event("a.b", u64::MAX >> 1, u64::MAX, stored.clone());
            assert_eq!(frame.body.as_ptr(), stored.as_ptr(), "nothing is copied");
            let with_position = EventReceive { timestamp: i64::MAX, sequence: u64::MAX, ..expected };
            assert_eq!(EventReceive::decode(frame.encode_to_vec().as_slice()).unwrap(), with_position);
        }
    }

    #[test]
    fn responders_decode_the_whole_request() {
        let sent = Request {
            request_id: "r".to_owned(),
            request_type_data: 2,
            client_id: "c".to_owned(),
            channel: "q".to_owned(),
            metadata: "m".to_owned(),
            body: Bytes::from_static(b"body"),
            reply_channel: "token".to_owned(),
            timeout: 1000,
            cache_key: "key".to_owned(),
            cache_ttl: 3,
            span: Bytes::from_static(b"span"),
            tags: BTreeMap::from([("k".to_owned(), "v".to_owned())]),
        };
        let bytes = Frame::request(sent.clone()).encode_to_vec();
        assert_eq!(Request::decode(bytes.as_slice()).unwrap(), sent);
    }

    #[test]
    fn only_a_large_body_shares_the_receive_buffer() {
        let receive_buffer = Bytes::from(vec![7; 4 * LARGE_BODY_BYTES]);
        let range = receive_buffer.as_ptr_range();
        let small = Frame::event(event(receive_buffer.slice(..100)));
        assert!(small.body.is_empty() && !range.contains(&small.head.as_ptr()));
        let large = Frame::event(event(receive_buffer.slice(..LARGE_BODY_BYTES)));
        assert!(range.contains(&large.body.as_ptr()) && large.head.len() < 100);
    }
}

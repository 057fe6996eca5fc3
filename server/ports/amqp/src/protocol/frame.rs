//! Splits a byte stream into frames, and writes frames.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kubemq_proto::amqp::wire::{self, Field};
use kubemq_proto::amqp::{DecodeError, Properties};

use super::{BasicPublish, Method};

const METHOD: u8 = 1;
const CONTENT_HEADER: u8 = 2;
const BODY: u8 = 3;
const HEARTBEAT: u8 = 8;
const FRAME_END: u8 = 0xce;

/// The type, the channel and the size.
const PREFIX_BYTES: usize = 7;
/// What a frame adds to its payload.
pub const FRAME_OVERHEAD_BYTES: usize = PREFIX_BYTES + 1;
/// The only class whose methods have content.
const BASIC_CLASS: u16 = 60;

/// A decoded frame.
#[derive(Clone, Debug, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "frames are not stored, and a box would cost each message an allocation")]
pub enum Frame {
    /// A request or a response.
    Method(Method),
    /// The start of a message's content.
    Header {
        /// The total size that the client states for the body frames that follow.
        body_size: u64,
        /// The message's properties.
        properties: Properties,
    },
    /// A part of a message's body.
    Body(Bytes),
    /// A sign of life.
    Heartbeat,
}

/// Why a frame is invalid. Each of these closes the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The frame states a size above the negotiated limit.
    #[error("type {kind}, the frame has {size} bytes, but the limit is {limit}")]
    TooLarge {
        /// The frame's type.
        kind: u8,
        /// The stated size of the payload.
        size: usize,
        /// The limit.
        limit: usize,
    },
    /// The frame of this type does not end where its size says.
    #[error("type {0}, the frame has no end marker")]
    NoEndMarker(u8),
    /// No frame has this type.
    #[error("type {0}, the frame type is unknown")]
    UnknownType(u8),
    /// No method has this class id and method id.
    #[error("unknown method {1} of class {0}")]
    UnknownMethod(u16, u16),
    /// The fields of a method are invalid.
    #[error("cannot decode method {} of class {}: {cause}", id.1, id.0)]
    Method {
        /// The class id and the method id.
        id: (u16, u16),
        /// What is wrong.
        cause: DecodeError,
    },
    /// The payload of a frame of this type is invalid.
    #[error("type {0}, cannot decode the frame: {1}")]
    Payload(u8, DecodeError),
    /// A content header names this class instead of `basic`.
    #[error("expected content header for class {BASIC_CLASS}, got one for class {0} instead")]
    ContentClass(u16),
}

impl FrameError {
    /// Returns the reply code for `connection.close`.
    #[must_use]
    pub fn code(&self) -> u16 {
        match self {
            Self::ContentClass(_) => 505,
            _ => 501,
        }
    }

    /// Returns the class id and the method id for `connection.close`, which are 0 unless a known method is at fault.
    #[must_use]
    pub fn method_id(&self) -> (u16, u16) {
        match self {
            Self::Method { id, .. } => *id,
            Self::ContentClass(_) => BasicPublish::ID,
            _ => (0, 0),
        }
    }
}

/// Takes the first frame and its channel from `buffer`, or returns `None` until the frame is complete.
///
/// Like RabbitMQ, this applies `max_frame_bytes` to the payload, because some clients do not count the overhead.
///
/// # Errors
///
/// If the frame is invalid. The buffer may then no longer start at a frame.
pub fn take_frame(buffer: &mut BytesMut, max_frame_bytes: usize) -> Result<Option<(u16, Frame)>, FrameError> {
    let Some(mut prefix) = buffer.get(..PREFIX_BYTES) else { return Ok(None) };
    let kind = prefix.get_u8();
    let channel = prefix.get_u16();
    let size = usize::try_from(prefix.get_u32()).unwrap_or(usize::MAX);
    if size > max_frame_bytes {
        return Err(FrameError::TooLarge { kind, size, limit: max_frame_bytes });
    }

    match buffer.get(PREFIX_BYTES.saturating_add(size)) {
        None => return Ok(None),
        Some(&FRAME_END) => {}
        Some(_) => return Err(FrameError::NoEndMarker(kind)),
    }

    buffer.advance(PREFIX_BYTES);
    let payload = buffer.split_to(size).freeze();
    buffer.advance(1);

    decode(kind, payload).map(|frame| Some((channel, frame)))
}

fn decode(kind: u8, mut payload: Bytes) -> Result<Frame, FrameError> {
    let invalid = |cause| FrameError::Payload(kind, cause);

    match kind {
        METHOD => {
            let class = u16::take(&mut payload).map_err(invalid)?;
            let method = u16::take(&mut payload).map_err(invalid)?;
            Method::decode((class, method), payload).map(Frame::Method)
        }
        CONTENT_HEADER => match u16::take(&mut payload).map_err(invalid)? {
            BASIC_CLASS => decode_header(payload).map_err(invalid),
            class => Err(FrameError::ContentClass(class)),
        },
        BODY => Ok(Frame::Body(payload)),
        HEARTBEAT => wire::expect_end(&payload).map(|()| Frame::Heartbeat).map_err(invalid),
        _ => Err(FrameError::UnknownType(kind)),
    }
}

fn decode_header(mut payload: Bytes) -> Result<Frame, DecodeError> {
    let _weight = u16::take(&mut payload)?;
    let body_size = u64::take(&mut payload)?;
    let properties = Properties::decode(&mut payload)?;
    wire::expect_end(&payload)?;

    Ok(Frame::Header { body_size, properties })
}

/// Appends a method frame.
pub fn put_method(out: &mut BytesMut, channel: u16, method: &Method) {
    put_frame(out, METHOD, channel, |out| method.encode(out));
}

/// Appends a content header and as many body frames as `max_frame_bytes` requires.
///
/// The protocol cannot split the header, so large properties exceed the limit, as they do in RabbitMQ.
pub fn put_content(out: &mut BytesMut, channel: u16, properties: &Properties, body: &[u8], max_frame_bytes: usize) {
    put_frame(out, CONTENT_HEADER, channel, |out| {
        out.put_u16(BASIC_CLASS);
        out.put_u16(0);
        out.put_u64(body.len() as u64);
        properties.encode(out);
    });

    let parts = body.chunks(max_frame_bytes.saturating_sub(FRAME_OVERHEAD_BYTES).max(1));
    out.reserve(body.len() + parts.len() * FRAME_OVERHEAD_BYTES);
    for part in parts {
        put_frame(out, BODY, channel, |out| out.extend_from_slice(part));
    }
}

/// Appends a heartbeat frame.
pub fn put_heartbeat(out: &mut BytesMut) {
    put_frame(out, HEARTBEAT, 0, |_| {});
}

fn put_frame(out: &mut BytesMut, kind: u8, channel: u16, put_payload: impl FnOnce(&mut BytesMut)) {
    out.put_u8(kind);
    out.put_u16(channel);
    wire::put_sized(out, put_payload);
    out.put_u8(FRAME_END);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_is_split_at_the_limit_and_taken_only_when_complete() {
        let mut written = BytesMut::new();
        put_content(&mut written, 7, &Properties::default(), &[1; 113], 64);

        let mut buffer = BytesMut::new();
        let mut frames = Vec::new();
        for byte in written {
            buffer.put_u8(byte);
            frames.extend(take_frame(&mut buffer, 64).unwrap());
        }

        let header = Frame::Header { body_size: 113, properties: Properties::default() };
        let body = |length| (7, Frame::Body(vec![1; length].into()));
        assert_eq!(frames, [(7, header), body(56), body(56), body(1)]);
    }

    #[test]
    fn oversized_frame_is_rejected_before_it_arrives() {
        let mut buffer = BytesMut::from(&[BODY, 0, 1, 0, 0, 0, 65][..]);
        assert_eq!(take_frame(&mut buffer, 64), Err(FrameError::TooLarge { kind: BODY, size: 65, limit: 64 }));
    }
}

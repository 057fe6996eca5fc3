//! The frames of AMQP 0-9-1, and the tags that their properties become.

#[cfg(test)]
mod differential;
mod samples;

use bytes::{Bytes, BytesMut};
use kubemq_port_amqp::protocol::{Frame, put_content, put_heartbeat, put_method, take_frame};
use kubemq_proto::amqp::{Envelope, Properties, Table};
use kubemq_runtime::Random;

use self::samples::Sampler;
use crate::targets::Verdict;

const MAX_FRAME_BYTES: usize = 128 * 1024;

/// Returns a valid frame of any type.
pub(crate) fn frame(random: &Random) -> Vec<u8> {
    Sampler { random, is_binary: true }.frame()
}

/// Decodes a frame, after correcting its size and end marker so that mutations reach the fields. What is accepted must
/// survive being encoded again, and properties must survive being stored as tags.
pub(crate) fn read_frame(bytes: &[u8]) -> Verdict {
    drop(decode(bytes));
    let Some((channel, frame)) = reframed(bytes).and_then(|bytes| decode(&bytes)) else { return Verdict::Rejected };

    // NaN differs from itself, so encodings are compared.
    let encoded = encode(channel, &frame);
    let is_stable = decode(&encoded).is_some_and(|(channel, again)| encode(channel, &again) == encoded);

    match frame {
        Frame::Header { properties, .. } => Verdict::accepted(is_stable && survives_as_tags(properties)),
        _ => Verdict::accepted(is_stable),
    }
}

fn reframed(bytes: &[u8]) -> Option<Vec<u8>> {
    let payload = bytes.get(7..bytes.len().checked_sub(1)?)?;
    let size = u32::try_from(payload.len()).ok()?;

    Some([&bytes[..3], &size.to_be_bytes(), payload, b"\xce"].concat())
}

fn decode(bytes: &[u8]) -> Option<(u16, Frame)> {
    take_frame(&mut BytesMut::from(bytes), MAX_FRAME_BYTES).ok()?
}

fn encode(channel: u16, frame: &Frame) -> BytesMut {
    let mut out = BytesMut::new();
    match frame {
        Frame::Method(method) => put_method(&mut out, channel, method),
        Frame::Header { properties, .. } => put_content(&mut out, channel, properties, b"", MAX_FRAME_BYTES),
        Frame::Body(body) => put_content(&mut out, channel, &Properties::default(), body, MAX_FRAME_BYTES),
        Frame::Heartbeat => put_heartbeat(&mut out),
    }

    // Drop the header that precedes a body. An empty body has no frame of its own.
    if matches!(frame, Frame::Body(body) if !body.is_empty()) {
        drop(take_frame(&mut out, MAX_FRAME_BYTES));
    }

    out
}

fn survives_as_tags(mut properties: Properties) -> bool {
    properties.headers = properties.headers.as_ref().map(sorted_and_unique);
    let routing_key = properties.reply_to.clone().unwrap_or_default();
    let envelope = Envelope { exchange: Bytes::new(), routing_key, properties };

    let mut restored = Envelope::from_message(&envelope.to_tags(), b"queue", "id");
    let header_count = |envelope: &Envelope| envelope.properties.headers.as_ref().map(Table::len);
    let has_all_headers = header_count(&restored) == header_count(&envelope);
    restored.properties.headers = restored.properties.headers.as_ref().map(sorted_and_unique);

    let wire_form = |envelope: Envelope| {
        let header = Frame::Header { body_size: 0, properties: envelope.properties };
        (envelope.exchange, envelope.routing_key, encode(1, &header))
    };
    has_all_headers && wire_form(restored) == wire_form(envelope)
}

/// Tags keep neither the order of headers nor repeated names.
fn sorted_and_unique(headers: &Table) -> Table {
    let mut entries: Vec<_> = headers.iter().map(|(name, value)| (name.clone(), value.clone())).collect();
    entries.sort_by(|a, b| a.0.cmp(&b.0));
    entries.dedup_by(|a, b| a.0 == b.0);

    entries.into_iter().collect()
}

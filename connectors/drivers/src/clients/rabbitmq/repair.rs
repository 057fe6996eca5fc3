//! Rewrites the frames of a delivery that the client library cannot parse.
//!
//! RabbitMQ accepts any bytes in a *short string*, and some clients put binary ids there. The library accepts only UTF-8
//! and otherwise closes the connection, so one such message would block its queue forever.
//!
//! A property that is not UTF-8 moves into the header `x-kubemq-base64-NAME`. In a routing key or a header name, the
//! invalid bytes become `?`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// The length of a frame's type, channel and size, which precede its payload.
pub(super) const FRAME_HEADER_BYTES: usize = 7;

const METHOD_FRAME: u8 = 1;
const CONTENT_HEADER_FRAME: u8 = 2;
const FRAME_END: u8 = 0xce;

/// The class and method of `basic.deliver`.
const BASIC_DELIVER: [u8; 4] = [0, 60, 0, 60];

/// The flag of the `headers` property.
const HEADERS_FLAG: u16 = 1 << 13;

/// Tables that are nested more deeply are left as they are.
const MAX_DEPTH: usize = 32;

enum Property {
    Text(&'static str),
    Headers,
    Fixed(usize),
}

/// The properties in the order of their flags, from the highest bit.
const PROPERTIES: [Property; 14] = [
    Property::Text("content_type"),
    Property::Text("content_encoding"),
    Property::Headers,
    Property::Fixed(1),
    Property::Fixed(1),
    Property::Text("correlation_id"),
    Property::Text("reply_to"),
    Property::Text("expiration"),
    Property::Text("message_id"),
    Property::Fixed(8),
    Property::Text("type"),
    Property::Text("user_id"),
    Property::Text("app_id"),
    Property::Text("cluster_id"),
];

/// Appends a complete frame to `output`, repaired if necessary. A malformed frame is left for the library to report.
pub(super) fn frame(frame: &mut [u8], output: &mut Vec<u8>) {
    let (header, rest) = frame.split_at_mut(FRAME_HEADER_BYTES);
    let payload = rest.split_last_mut().map(|(_, payload)| payload).unwrap_or_default();
    let rewritten = match header[0] {
        METHOD_FRAME if payload.starts_with(&BASIC_DELIVER) => routing(payload).and(None),
        CONTENT_HEADER_FRAME => content_header(payload),
        _ => None,
    };
    match rewritten {
        Some(payload) => {
            output.extend_from_slice(&header[..3]);
            push_long(output, &payload);
            output.push(FRAME_END);
        }
        None => output.extend_from_slice(frame),
    }
}

fn routing(mut payload: &mut [u8]) -> Option<()> {
    take(&mut payload, BASIC_DELIVER.len())?;
    let _consumer_tag = take_short(&mut payload)?;
    let _delivery_tag_and_redelivered = take(&mut payload, 9)?;
    let exchange = take_short(&mut payload)?;
    let routing_key = take_short(&mut payload)?;
    replace_invalid(exchange);
    replace_invalid(routing_key);
    Some(())
}

/// Repairs header names in place. Returns a new payload if a property had to move.
fn content_header(mut payload: &mut [u8]) -> Option<Vec<u8>> {
    let class_and_body_size = take(&mut payload, 12)?;
    let mut flags = u16::from_be_bytes(<[u8; 2]>::try_from(&*take(&mut payload, 2)?).ok()?);
    let mut before = Vec::new();
    let mut after = Vec::new();
    let mut moved = Vec::new();
    let mut headers: &[u8] = &[];
    for (index, property) in PROPERTIES.iter().enumerate() {
        let flag = 1 << (15 - index);
        let kept = if flag > HEADERS_FLAG { &mut before } else { &mut after };
        match property {
            _ if flags & flag == 0 => {}
            Property::Fixed(length) => kept.extend_from_slice(take(&mut payload, *length)?),
            Property::Headers => {
                let entries = take_long(&mut payload)?;
                table(entries, 0)?;
                headers = entries;
            }
            Property::Text(name) => {
                let text = take_short(&mut payload)?;
                if std::str::from_utf8(text).is_ok() {
                    push_short(kept, text);
                } else {
                    flags &= !flag;
                    push_short(&mut moved, format!("x-kubemq-base64-{name}").as_bytes());
                    moved.push(b'S');
                    push_long(&mut moved, STANDARD.encode(text).as_bytes());
                }
            }
        }
    }
    if moved.is_empty() {
        return None;
    }
    let mut repaired = [&*class_and_body_size, &(flags | HEADERS_FLAG).to_be_bytes(), &before].concat();
    push_long(&mut repaired, &[headers, &moved].concat());
    repaired.extend(after);
    Some(repaired)
}

fn table(mut entries: &mut [u8], depth: usize) -> Option<()> {
    while !entries.is_empty() {
        replace_invalid(take_short(&mut entries)?);
        value(&mut entries, depth)?;
    }
    Some(())
}

fn value(input: &mut &mut [u8], depth: usize) -> Option<()> {
    let length = match take(input, 1)?[0] {
        b'V' => 0,
        b't' | b'b' | b'B' => 1,
        b's' | b'u' | b'U' => 2,
        b'I' | b'i' | b'f' => 4,
        b'D' => 5,
        b'l' | b'L' | b'd' | b'T' => 8,
        b'F' if depth < MAX_DEPTH => return table(take_long(input)?, depth + 1),
        b'A' if depth < MAX_DEPTH => {
            let mut values = take_long(input)?;
            while !values.is_empty() {
                value(&mut values, depth + 1)?;
            }
            0
        }
        b'S' | b'x' | b'F' | b'A' => return take_long(input).map(drop),
        _ => return None,
    };
    take(input, length).map(drop)
}

fn replace_invalid(text: &mut [u8]) {
    while let Err(error) = std::str::from_utf8(text) {
        text[error.valid_up_to()] = b'?';
    }
}

fn take<'a>(input: &mut &'a mut [u8], length: usize) -> Option<&'a mut [u8]> {
    input.split_off_mut(..length)
}

fn take_short<'a>(input: &mut &'a mut [u8]) -> Option<&'a mut [u8]> {
    let length = take(input, 1)?[0];
    take(input, length.into())
}

fn take_long<'a>(input: &mut &'a mut [u8]) -> Option<&'a mut [u8]> {
    let length = u32::from_be_bytes(<[u8; 4]>::try_from(&*take(input, 4)?).ok()?);
    take(input, usize::try_from(length).ok()?)
}

fn push_short(output: &mut Vec<u8>, text: &[u8]) {
    output.push(u8::try_from(text.len()).unwrap_or(u8::MAX));
    output.extend_from_slice(text);
}

fn push_long(output: &mut Vec<u8>, bytes: &[u8]) {
    output.extend(u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes());
    output.extend_from_slice(bytes);
}

#[cfg(test)]
mod tests {
    use lapin::BasicProperties;
    use lapin::protocol::basic::parse_properties;
    use lapin::types::{AMQPValue, FieldTable};

    use super::*;

    fn framed(kind: u8, payload: &[u8]) -> Vec<u8> {
        let mut frame = vec![kind, 0, 1];
        push_long(&mut frame, payload);
        frame.push(FRAME_END);
        frame
    }

    fn repaired(mut input: Vec<u8>) -> Vec<u8> {
        let mut output = Vec::new();
        frame(&mut input, &mut output);
        output
    }

    /// A content type, one header, a priority, a correlation id and a reply address.
    fn content(header_name: u8, correlation_id: u8) -> Vec<u8> {
        let properties = [0xae, 0, 1, b't', 0, 0, 0, 4, 1, header_name, b't', 1, 7, 1, correlation_id, 1, b'r'];
        framed(CONTENT_HEADER_FRAME, &[&[0; 12][..], &properties].concat())
    }

    #[test]
    fn binary_property_moves_into_a_header() {
        let output = repaired(content(0xff, 0xfe));
        let payload = &output[FRAME_HEADER_BYTES..output.len() - 1];
        assert_eq!(output, framed(CONTENT_HEADER_FRAME, payload));
        let mut headers = FieldTable::default();
        headers.insert("?".into(), AMQPValue::Boolean(true));
        headers.insert("x-kubemq-base64-correlation_id".into(), AMQPValue::LongString("/g==".into()));
        let expected = BasicProperties::default()
            .with_content_type("t".into())
            .with_headers(headers)
            .with_priority(7)
            .with_reply_to("r".into());
        assert_eq!(parse_properties(&payload[12..]).unwrap().1, expected);
    }

    #[test]
    fn binary_routing_key_becomes_text() {
        let deliver = |key: u8| framed(METHOD_FRAME, &[&BASIC_DELIVER[..], &[0; 11], &[2, b'a', key]].concat());
        assert_eq!(repaired(deliver(0xff)), deliver(b'?'));
    }

    #[test]
    fn valid_and_truncated_frames_are_unchanged() {
        let valid = content(b'h', b'c');
        for end in FRAME_HEADER_BYTES..valid.len() {
            let frame = framed(CONTENT_HEADER_FRAME, &valid[FRAME_HEADER_BYTES..end]);
            assert_eq!(repaired(frame.clone()), frame);
        }
    }
}

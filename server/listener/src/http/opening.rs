//! Reads the first bytes of a connection, and repairs its first request line, which some clients do not escape.
//!
//! Channel patterns can end in `>`, which must be escaped in a URL. The Go SDK sends it unescaped, and the HTTP parser
//! rejects that. Clients open one connection per subscription, so repairing the first request is enough.

use std::io;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt as _};

/// What an HTTP/2 client sends first.
pub(super) const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The max length of the line that is buffered. Channel names have at most 256 bytes.
const MAX_LINE_BYTES: usize = 4 * 1024;
/// The size of an HTTP/2 frame's header, which starts with three bytes of length and one of type.
const FRAME_HEADER_BYTES: usize = 9;
/// The type of the frame that starts a call.
const HEADERS_FRAME: u8 = 1;

/// Reads at least the first line or the whole HTTP/2 preface, and returns what was read with that line escaped.
pub(super) async fn read(connection: &mut (impl AsyncRead + Unpin)) -> io::Result<Bytes> {
    let mut opening = Vec::new();
    loop {
        opening.reserve(256);
        if connection.read_buf(&mut opening).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let is_partial_preface = opening.len() < HTTP2_PREFACE.len() && HTTP2_PREFACE.starts_with(&opening);
        if (opening.contains(&b'\n') && !is_partial_preface) || opening.len() > MAX_LINE_BYTES {
            return Ok(escaped(&opening));
        }
        // No request starts like this. It is probably TLS, whose client should get an error without delay.
        if opening[0].is_ascii_control() && !opening[0].is_ascii_whitespace() {
            return Ok(opening.into());
        }
    }
}

/// Continues the `opening` of an HTTP/2 connection until the client starts a call, and returns all that was read.
pub(super) async fn read_to_first_call(connection: &mut (impl AsyncRead + Unpin), opening: &[u8]) -> io::Result<Bytes> {
    let mut bytes = opening.to_vec();
    let mut frame = HTTP2_PREFACE.len();

    while frame < MAX_LINE_BYTES {
        match bytes.get(frame..) {
            Some([_, _, _, HEADERS_FRAME, ..]) => return Ok(bytes.into()),
            Some([high, middle, low, _, ..]) => {
                frame += FRAME_HEADER_BYTES + u32::from_be_bytes([0, *high, *middle, *low]) as usize;
            }
            _ => {
                bytes.reserve(256);
                if connection.read_buf(&mut bytes).await? == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
            }
        }
    }

    Err(io::ErrorKind::InvalidData.into())
}

/// Escapes the characters in the first line that are not allowed in a URL.
fn escaped(text: &[u8]) -> Bytes {
    let (line, rest) = text.split_at(text.iter().position(|byte| *byte == b'\n').unwrap_or(text.len()));
    let mut escaped = Vec::with_capacity(text.len());
    for byte in line {
        match byte {
            b'"' => escaped.extend_from_slice(b"%22"),
            b'<' => escaped.extend_from_slice(b"%3C"),
            b'>' => escaped.extend_from_slice(b"%3E"),
            byte => escaped.push(*byte),
        }
    }
    escaped.extend_from_slice(rest);
    escaped.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn first_line_or_preface_is_read_and_only_that_line_is_escaped() {
        let rows: [(&[&str], Option<&str>); 5] = [
            (&["GET /a?b=c.> HTTP/1.1\r\nd: >\r\n\r\n>"], Some("GET /a?b=c.%3E HTTP/1.1\r\nd: >\r\n\r\n>")),
            (&["GET /a?b=\"", "<> HTTP/1.1\r", "\n>", ">"], Some("GET /a?b=%22%3C%3E HTTP/1.1\r\n>")),
            (&["PRI * HTTP/2.0\r\n", "\r\nSM\r\n\r\n", "x"], Some("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")),
            (&["PRI * HTTP/2.0\r\n\r\nSM"], None),
            (&["GET >"], None),
        ];
        for (chunks, expected) in rows {
            // Each chunk arrives in a separate read.
            let mut connection: Box<dyn AsyncRead + Unpin> = Box::new(tokio::io::empty());
            for chunk in chunks.iter().rev() {
                connection = Box::new(chunk.as_bytes().chain(connection));
            }
            assert_eq!(read(&mut connection).await.ok(), expected.map(Bytes::from));
        }
    }

    #[tokio::test]
    async fn a_call_is_found_after_other_frames_wherever_the_first_read_ended() {
        let settings = b"\0\0\x06\x04\0\0\0\0\0\0\x01\0\0\0\x01";
        let headers = b"\0\0\x01\x01\x04\0\0\0\x01\x82";
        let sent = [HTTP2_PREFACE, settings, headers].concat();

        for split in HTTP2_PREFACE.len()..sent.len() {
            let (opening, mut rest) = sent.split_at(split);
            let read = read_to_first_call(&mut rest, opening).await.unwrap();
            assert_eq!([&read[..], rest].concat(), sent);
        }

        let only_settings = read_to_first_call(&mut &settings[..], HTTP2_PREFACE).await;
        assert_eq!(only_settings.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
        let endless = read_to_first_call(&mut tokio::io::repeat(0), HTTP2_PREFACE).await;
        assert_eq!(endless.unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}

//! STOMP 1.2 frames: a command, headers, and a body that may be binary.

use bytes::Bytes;
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _};

/// Size limits for the header section and the body of a received frame. A message beyond them blocks its queue, so
/// they are far above what a channel accepts: the channel rejects such a message, and `on_error` applies.
const MAX_HEADER_BYTES: usize = 16 << 20;
const MAX_HEADERS: usize = 65_536;
const MAX_BODY_BYTES: usize = 256 << 20;

/// One frame.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Frame {
    pub(crate) command: String,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: Bytes,
}

impl Frame {
    /// Creates a frame without headers or body.
    pub(crate) fn new(command: &str) -> Self {
        Self { command: command.to_owned(), ..Self::default() }
    }

    /// Adds a header. If a name is repeated, the first value applies.
    #[must_use]
    pub(crate) fn with(mut self, name: &str, value: impl ToString) -> Self {
        self.headers.push((name.to_owned(), value.to_string()));
        self
    }

    /// Returns a header.
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(header, _)| header == name).map(|(_, value)| value.as_str())
    }

    /// Encodes the frame for sending.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut frame = Vec::with_capacity(self.body.len() + 256);
        frame.extend(self.command.as_bytes());
        frame.push(b'\n');
        for (name, value) in &self.headers {
            // Servers of older versions, which do not support escapes, also read the CONNECT frame.
            let is_plain = self.command == "CONNECT";
            frame.extend(if is_plain { without_breaks(name) } else { escape(name) }.bytes());
            frame.push(b':');
            frame.extend(if is_plain { without_breaks(value) } else { escape(value) }.bytes());
            frame.push(b'\n');
        }
        frame.push(b'\n');
        frame.extend(&self.body);
        frame.push(0);
        frame
    }

    /// Reads the next frame, skipping heartbeat line breaks.
    pub(crate) async fn read(input: &mut (impl AsyncBufRead + Unpin)) -> std::io::Result<Self> {
        let mut remaining = MAX_HEADER_BYTES;
        let command = loop {
            let line = line(input, &mut remaining).await?;
            if !line.is_empty() {
                break line;
            }
            remaining = MAX_HEADER_BYTES;
        };
        let is_plain = command == "CONNECTED";
        let mut frame = Self { command, ..Self::default() };
        loop {
            let line = line(input, &mut remaining).await?;
            if line.is_empty() {
                break;
            }
            let (name, value) = line.split_once(':').ok_or_else(|| invalid_frame("a header without a colon"))?;
            if frame.headers.len() == MAX_HEADERS {
                return Err(invalid_frame("a header section that is too long"));
            }
            let read = |text: &str| if is_plain { Ok(text.to_owned()) } else { unescape(text) };
            frame.headers.push((read(name)?, read(value)?));
        }
        let mut body = Vec::new();
        if let Some(length) = frame.header("content-length") {
            let length = length.parse::<usize>().ok().filter(|length| *length <= MAX_BODY_BYTES);
            let length = length.ok_or_else(|| invalid_frame("a body whose declared length is too large"))?;
            // The buffer grows as the body arrives, rather than trusting the declared length.
            input.take(length as u64).read_to_end(&mut body).await?;
            if input.read_u8().await? != 0 {
                return Err(invalid_frame("a body that is longer than its declared length"));
            }
        } else {
            input.take(MAX_BODY_BYTES as u64).read_until(0, &mut body).await?;
            if body.pop() != Some(0) {
                return Err(invalid_frame("an unterminated body"));
            }
        }
        frame.body = body.into();
        Ok(frame)
    }
}

async fn line(input: &mut (impl AsyncBufRead + Unpin), remaining: &mut usize) -> std::io::Result<String> {
    let mut line = Vec::new();
    *remaining -= input.take(*remaining as u64).read_until(b'\n', &mut line).await?;
    if line.pop() != Some(b'\n') {
        return Err(if *remaining == 0 {
            invalid_frame("a header section that is too long")
        } else {
            std::io::ErrorKind::UnexpectedEof.into()
        });
    }
    if line.last() == Some(&b'\r') {
        line.pop();
    }
    String::from_utf8(line).map_err(|_| invalid_frame("a header section that is not valid UTF-8"))
}

fn invalid_frame(what: &str) -> std::io::Error {
    std::io::Error::new(std::io::ErrorKind::InvalidData, format!("the broker sent {what}"))
}

fn without_breaks(text: &str) -> String {
    text.replace(['\r', '\n'], "")
}

fn escape(text: &str) -> String {
    text.replace('\\', "\\\\").replace('\r', "\\r").replace('\n', "\\n").replace(':', "\\c")
}

fn unescape(text: &str) -> std::io::Result<String> {
    let mut plain = String::with_capacity(text.len());
    let mut rest = text.chars();
    while let Some(char) = rest.next() {
        plain.push(match (char, if char == '\\' { rest.next() } else { None }) {
            ('\\', Some('\\')) => '\\',
            ('\\', Some('r')) => '\r',
            ('\\', Some('n')) => '\n',
            ('\\', Some('c')) => ':',
            ('\\', _) => return Err(invalid_frame("a header with an invalid escape sequence")),
            (char, _) => char,
        });
    }
    Ok(plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn frames_round_trip() {
        let frame = Frame::new("SEND").with("destination", "/queue/a").with("odd:\\name", "two\r\nlines");
        let binary = Frame { body: Bytes::from_static(b"\0a\0"), ..frame.clone().with("content-length", 3) };
        let text = Frame { body: "x".into(), ..frame };
        let sent = [b"\n\r\n".to_vec(), binary.encode(), b"\n".to_vec(), text.encode()].concat();
        let mut sent = &sent[..];
        assert_eq!(Frame::read(&mut sent).await.unwrap(), binary);
        assert_eq!(Frame::read(&mut sent).await.unwrap(), text);
        assert_eq!(Frame::read(&mut sent).await.unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);
    }

    #[tokio::test]
    async fn malformed_frames_are_rejected() {
        for invalid_frame in
            ["A\nb\n\n\0", "A\nb:\\x\n\n\0", "A\ncontent-length:1\n\nab\0", "A\ncontent-length:99999999999\n\n\0"]
        {
            let end = Frame::read(&mut invalid_frame.as_bytes()).await.unwrap_err();
            assert_eq!(end.kind(), std::io::ErrorKind::InvalidData, "{invalid_frame}");
        }
        let endless = "A\n".to_owned() + &"x:y\n".repeat(MAX_HEADERS + 1);
        assert!(Frame::read(&mut endless.as_bytes()).await.unwrap_err().to_string().contains("too long"));
    }

    #[tokio::test]
    async fn long_header_is_read() {
        let frame = Frame::new("MESSAGE").with("trace", "x".repeat(70_000));
        assert_eq!(Frame::read(&mut &frame.encode()[..]).await.unwrap(), frame);
    }

    #[test]
    fn connect_frame_is_not_escaped() {
        assert_eq!(Frame::new("CONNECT").with("passcode", "a:b\\c\n").encode(), b"CONNECT\npasscode:a:b\\c\n\n\0");
    }
}

//! Reads a file of JSON lines as editors and shells save it: in UTF-8, or in UTF-16 with a byte order mark, and with
//! blank lines.
//!
//! A client sends the file in parts, and knows nothing about its format. Each part starts where the previous batch ended.

use std::fmt;

use kubemq_formats::Enqueue;
use kubemq_management::import::MAX_IMPORTED_MESSAGES;
use kubemq_schema::json;
use kubemq_schema::text::{Decoder, Encoding, TextError, UTF_8};
use serde_json::value::RawValue;

use crate::import::{ImportError, Importer};

/// A batch ends with the line that takes it to this size.
const BATCH_BYTES: usize = 1 << 20;
/// The smallest part that a client is asked for.
const MIN_PART_BYTES: usize = 64 << 10;

/// Where in a file a part starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor {
    encoding: &'static Encoding,
    /// The number of its first line, from 1.
    pub line: u64,
}

/// Some bytes of a file, from the start of a line on.
#[derive(Clone, Copy, Debug)]
pub struct Part<'a> {
    /// The bytes.
    pub bytes: &'a [u8],
    /// `None` at the start of the file.
    pub cursor: Option<Cursor>,
    /// Whether the file ends with them.
    pub is_last: bool,
    /// The lines before this one are skipped.
    pub first_line: u64,
}

/// Why a part cannot be read.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum LineError {
    /// A line is not text.
    #[error(transparent)]
    NotText(#[from] TextError),
    /// A line is not a JSON object.
    #[error("line {line} {reason}")]
    NotMessage {
        /// Its number.
        line: u64,
        /// What is wrong with it, and how to correct that.
        reason: String,
    },
    /// This line is too long.
    #[error("line {0} is longer than any message")]
    TooLong(u64),
}

/// A line that is a JSON object.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly every line is of the large kind")]
pub enum Line {
    /// It has the form that an export writes, and is already converted.
    Exported(Result<Enqueue, ImportError>),
    /// It has another form, or is so long that its values must be counted before it is parsed.
    Other(Box<RawValue>),
}

/// The messages at the start of a part.
#[derive(Debug)]
pub struct Batch<T = Line> {
    /// The line of each message.
    pub numbers: Vec<u64>,
    /// The messages.
    pub messages: Vec<T>,
    /// How many bytes of the part were read. The next part starts after them.
    pub consumed: usize,
    /// Where that is.
    pub cursor: Cursor,
    /// How large the next part should be, or `None` at the end of the file.
    pub next_bytes: Option<usize>,
}

impl Cursor {
    /// Parses the text form.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (name, line) = text.rsplit_once('-')?;
        let encoding = Encoding::for_label(name.as_bytes()).filter(|encoding| encoding.name().starts_with("UTF-"))?;

        Some(Self { encoding, line: line.parse().ok()? })
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.encoding.name(), self.line)
    }
}

impl Part<'_> {
    /// Reads the whole lines at the start of the part, as many as one import takes.
    ///
    /// # Errors
    ///
    /// If a line is not text, is no JSON object, or is longer than `max_line_bytes`. The error names the line.
    pub fn read(self, importer: &Importer, max_line_bytes: usize) -> Result<Batch, LineError> {
        self.split(max_line_bytes, |line| {
            let exported = (line.len() <= BATCH_BYTES).then(|| importer.read_exported(line)).flatten();
            exported.map_or_else(|| parse(line).map(Line::Other), |message| Ok(Line::Exported(message)))
        })
    }

    fn split<T>(self, max_line_bytes: usize, parse: impl Fn(&str) -> Result<T, String>) -> Result<Batch<T>, LineError> {
        let encoding = Encoding::for_bom(self.bytes).map_or(UTF_8, |(encoding, _)| encoding);
        let mut cursor = self.cursor.unwrap_or(Cursor { encoding, line: 1 });
        let text = Decoder::at(cursor.encoding, cursor.line).decode(self.bytes, self.is_last)?;

        let mut lines = text.split_inclusive('\n').filter(|line| self.is_last || line.ends_with('\n'));
        let mut numbers = Vec::with_capacity(MAX_IMPORTED_MESSAGES);
        let mut messages = Vec::with_capacity(MAX_IMPORTED_MESSAGES);
        let mut consumed = 0;

        while messages.len() < MAX_IMPORTED_MESSAGES && consumed < BATCH_BYTES {
            let Some(line) = lines.next() else { break };

            let message = json::source_text(line).trim();
            if cursor.line >= self.first_line && !message.is_empty() {
                messages.push(parse(message).map_err(|reason| LineError::NotMessage { line: cursor.line, reason })?);
                numbers.push(cursor.line);
            }
            consumed += if cursor.encoding == UTF_8 { line.len() } else { 2 * line.encode_utf16().count() };
            cursor.line = cursor.line.saturating_add(1);
        }

        let next_bytes = match consumed {
            _ if self.is_last && consumed == self.bytes.len() => None,
            0 if self.bytes.len() >= max_line_bytes => return Err(LineError::TooLong(cursor.line)),
            0 => Some((2 * self.bytes.len()).max(MIN_PART_BYTES).min(max_line_bytes)),
            // What a batch does not take is sent again, so a part should not be much larger.
            _ => Some((2 * consumed).clamp(MIN_PART_BYTES, BATCH_BYTES)),
        };
        Ok(Batch { numbers, messages, consumed, cursor, next_bytes })
    }
}

fn parse(line: &str) -> Result<Box<RawValue>, String> {
    if line.starts_with('[') {
        return Err("starts a JSON array; write one message on each line, for example with `jq -c '.[]'`".to_owned());
    }
    if line == "{" {
        return Err("starts indented JSON; write one message on each line, for example with `jq -c .`".to_owned());
    }
    if !line.starts_with('{') {
        return Err(r#"is not a JSON object; each line must be one message, such as {"body": "hello"}"#.to_owned());
    }
    RawValue::from_string(line.to_owned()).map_err(|error| match error.is_eof() {
        true => "ends in the middle of a message; the file may be cut, or the line wrapped".to_owned(),
        false if line.contains('\r') => "has a carriage return within it; save the file with LF or CRLF".to_owned(),
        false => format!("is not valid JSON at column {}", error.column()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    type Batch = super::Batch<Box<RawValue>>;

    /// Reads a file as a client does, beginning with a part of `size` bytes.
    fn batches(mut file: &[u8], first_line: u64, mut size: usize) -> Result<Vec<Batch>, String> {
        let mut all: Vec<Batch> = Vec::new();
        loop {
            let bytes = &file[..size.min(file.len())];
            let cursor = all.last().map(|batch| batch.cursor);
            let part = Part { bytes, cursor, is_last: bytes.len() == file.len(), first_line };
            let batch = part.split(3 * BATCH_BYTES, parse).map_err(|error| error.to_string())?;
            let next_bytes = batch.next_bytes;

            file = &file[batch.consumed..];
            all.push(batch);
            let Some(next_bytes) = next_bytes else { return Ok(all) };
            size = next_bytes;
        }
    }

    /// Returns the messages with their lines, which must be the same wherever the first part ends.
    fn read(file: &[u8], first_line: u64) -> Result<Vec<(u64, String)>, String> {
        let lines = |batch: Batch| batch.numbers.into_iter().zip(batch.messages.into_iter().map(|it| it.to_string()));
        let read = |size| Ok(batches(file, first_line, size)?.into_iter().flat_map(lines).collect());

        let whole = read(file.len());
        for size in 2..file.len() {
            assert_eq!(read(size), whole, "{size}");
        }
        whole
    }

    #[test]
    fn a_file_is_read_however_it_was_saved() {
        // The code units of U+0A0D and U+0D0A consist of the bytes of a line ending.
        let first = "{\"body\":\"é😀\u{a0d}\u{d0a}\u{feff}\u{2028}\"}";
        let expected = vec![(1, first.to_owned()), (3, "{}".to_owned())];
        for ending in ["\n", "\r\n"] {
            for mark in ["", "\u{feff}"] {
                for last in ["", ending] {
                    let text = format!("{first} {ending}\t{ending}{mark}{{}}{last}");
                    let marked = format!("\u{feff}{text}");
                    let wide = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
                    for file in [format!("{mark}{text}").into_bytes(), wide(u16::to_le_bytes), wide(u16::to_be_bytes)] {
                        assert_eq!(read(&file, 1).as_ref(), Ok(&expected), "{file:?}");
                        assert_eq!(read(&file, 2).unwrap(), expected[1..], "{file:?}");
                    }
                }
            }
        }
        assert_eq!(read(b"", 1), Ok(Vec::new()));
    }

    #[test]
    fn an_error_names_the_line_and_the_cause() {
        let rows: [(&[u8], &str); 7] = [
            (b"{}\r\n{\"body\":\"caf\xe9\"}", "line 2 is not text in UTF-8"),
            (b"{}\r{}\r", "line 1 has a carriage return"),
            (b"[{}]", "line 1 starts a JSON array"),
            (b"{\n  \"body\": \"a\"\n}", "line 1 starts indented JSON"),
            (b"{}\n\n{\"body\":\"a", "line 3 ends in the middle"),
            (b"{},\n", "line 1 is not valid JSON at column 3"),
            (b"id,body", "line 1 is not a JSON object"),
        ];
        for (file, expected) in rows {
            let error = read(file, 1).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn parts_grow_until_they_hold_a_line() {
        let line = |bytes: usize| format!("{{\"body\":\"{}\"}}\n", "x".repeat(bytes));
        let file = format!("{{}}\n{}{}", line(BATCH_BYTES), "{}\n".repeat(1001));
        let all = batches(file.as_bytes(), 1, MIN_PART_BYTES).unwrap();
        let spans: Vec<_> = all.iter().filter_map(|it| Some((*it.numbers.first()?, it.numbers.len()))).collect();
        assert_eq!(spans, [(1, 1), (2, 1), (3, 1000), (1003, 1)]);

        let error = batches(line(3 * BATCH_BYTES).as_bytes(), 1, MIN_PART_BYTES).unwrap_err();
        assert_eq!(error, "line 1 is longer than any message");
    }
}

//! Reads a file of JSON lines as editors and shells save it: in UTF-8 or UTF-16, with or without a byte order mark, with
//! any line ending, and with blank lines.

use std::io::{self, BufRead, BufReader, Read};

use serde_json::value::RawValue;

use crate::client::MAX_MESSAGE_BYTES;

/// The max number of messages that the broker takes in one request.
const MAX_BATCH_MESSAGES: usize = 1000;
/// The max size of a batch that has more than one line.
const MAX_BATCH_BYTES: usize = 1 << 20;
/// The max length of a line. An export needs at most two bytes for each byte of a body.
const MAX_LINE_BYTES: usize = 2 * MAX_MESSAGE_BYTES + MAX_BATCH_BYTES;
const LINE_FEED: u16 = 0x0a;
const CARRIAGE_RETURN: u16 = 0x0d;

/// The messages of one request.
#[derive(Default)]
pub(super) struct RequestLines {
    /// The line of each message, from 1.
    pub(super) numbers: Vec<u64>,
    pub(super) messages: Vec<Box<RawValue>>,
}

/// A reader that decodes an import file line by line.
pub(super) struct Lines {
    input: BufReader<Box<dyn Read>>,
    /// Converts two bytes to a code unit, if the file is in UTF-16.
    utf16: Option<fn([u8; 2]) -> u16>,
    first_line: u64,
    /// The number of the line that was read last.
    number: u64,
    /// Whether that line ended with a carriage return, to which a line feed may still belong.
    is_after_return: bool,
    /// The message of that line, if it did not fit into the previous batch.
    pending: Option<Box<RawValue>>,
}

impl Lines {
    /// Starts to read, and skips the lines before `first_line`.
    pub(super) fn new(mut input: Box<dyn Read>, first_line: u64) -> io::Result<Self> {
        let mut start = Vec::new();
        input.by_ref().take(2).read_to_end(&mut start)?;
        let utf16: Option<fn([u8; 2]) -> u16> = match start[..] {
            [0xff, 0xfe] | [1..=0xff, 0] => Some(u16::from_le_bytes),
            [0xfe, 0xff] | [0, 1..=0xff] => Some(u16::from_be_bytes),
            _ => None,
        };
        let input: Box<dyn Read> = Box::new(io::Cursor::new(start).chain(input));
        Ok(Self { input: BufReader::new(input), utf16, first_line, number: 0, is_after_return: false, pending: None })
    }

    /// Returns the next messages, or `None` at the end. An error names the line.
    pub(super) fn next_batch(&mut self) -> Result<Option<RequestLines>, String> {
        let mut batch = RequestLines::default();
        let mut bytes = 0;
        while batch.messages.len() < MAX_BATCH_MESSAGES {
            let Some(message) = self.next_message().map_err(|error| format!("line {} {error}", self.number))? else {
                break;
            };
            bytes += message.get().len();
            if bytes > MAX_BATCH_BYTES && !batch.messages.is_empty() {
                self.pending = Some(message);
                break;
            }
            batch.numbers.push(self.number);
            batch.messages.push(message);
        }
        Ok(Some(batch).filter(|batch| !batch.messages.is_empty()))
    }

    fn next_message(&mut self) -> Result<Option<Box<RawValue>>, String> {
        if let Some(message) = self.pending.take() {
            return Ok(Some(message));
        }
        loop {
            self.number += 1;
            let Some(line) = self.next_line().map_err(|error| format!("cannot be read: {error}"))? else {
                return Ok(None);
            };
            if self.number < self.first_line {
                continue;
            }
            let line = self.decode(line)?;
            // Files that were joined have a byte order mark at the start of each.
            let line = line.trim_matches(|it: char| it.is_whitespace() || it == '\u{feff}');
            if !line.is_empty() {
                return parse(line).map(Some);
            }
        }
    }

    /// Returns the bytes of the next line, without its end.
    fn next_line(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut line = Vec::new();
        loop {
            let length = line.len();
            let end = match self.utf16 {
                None => self.read_utf8(&mut line)?,
                Some(unit) => self.read_utf16(&mut line, unit)?,
            };
            let is_rest_of_ending = self.is_after_return && end == Some(LINE_FEED) && line.is_empty();
            self.is_after_return = end == Some(CARRIAGE_RETURN);
            match end {
                Some(_) if is_rest_of_ending => {}
                Some(_) => return Ok(Some(line)),
                None if line.len() == length => return Ok(Some(line).filter(|line| !line.is_empty())),
                None if line.len() > MAX_LINE_BYTES * (1 + usize::from(self.utf16.is_some())) => {
                    return Err(io::Error::other("it is longer than any message"));
                }
                None => {}
            }
        }
    }

    /// Adds the buffered bytes to `line`, up to a line ending. Returns that ending if there is one.
    fn read_utf8(&mut self, line: &mut Vec<u8>) -> io::Result<Option<u16>> {
        let buffer = self.input.fill_buf()?;
        let end = buffer.iter().position(|byte| matches!(byte, b'\n' | b'\r'));
        let ending = end.map(|end| u16::from(buffer[end]));
        let length = end.unwrap_or(buffer.len());
        line.extend_from_slice(&buffer[..length]);
        self.input.consume(length + usize::from(end.is_some()));
        Ok(ending)
    }

    /// Adds one code unit to `line`, or returns it if it is a line ending.
    fn read_utf16(&mut self, line: &mut Vec<u8>, unit: fn([u8; 2]) -> u16) -> io::Result<Option<u16>> {
        if self.input.fill_buf()?.is_empty() {
            return Ok(None);
        }
        let mut pair = [0; 2];
        self.input.read_exact(&mut pair)?;
        if matches!(unit(pair), LINE_FEED | CARRIAGE_RETURN) {
            return Ok(Some(unit(pair)));
        }
        line.extend_from_slice(&pair);
        Ok(None)
    }

    /// Never replaces a character, which would change a message.
    fn decode(&self, line: Vec<u8>) -> Result<String, String> {
        let text = match self.utf16 {
            None => String::from_utf8(line).ok(),
            Some(unit) => char::decode_utf16(line.as_chunks().0.iter().copied().map(unit)).map(Result::ok).collect(),
        };
        let invalid = || "is not text in UTF-8 or UTF-16; unpack the file, or save it as UTF-8".to_owned();
        text.filter(|text| !text.contains('\0')).ok_or_else(invalid)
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
        false => format!("is not valid JSON at column {}", error.column()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8], first_line: u64) -> Result<Vec<(u64, String)>, String> {
        let mut lines = Lines::new(Box::new(io::Cursor::new(bytes.to_vec())), first_line).unwrap();
        let mut all = Vec::new();
        while let Some(RequestLines { numbers, messages }) = lines.next_batch()? {
            all.extend(numbers.into_iter().zip(messages.iter().map(|message| message.get().to_owned())));
        }
        Ok(all)
    }

    #[test]
    fn a_file_is_read_however_it_was_saved() {
        // The code units of U+0A0D and U+0D0A consist of the bytes of a line ending.
        let first = "{\"body\":\"é😀\u{a0d}\u{d0a}\u{feff}\u{2028}\"}";
        let expected = vec![(1, first.to_owned()), (3, "{}".to_owned())];
        for ending in ["\n", "\r\n", "\r"] {
            for mark in ["", "\u{feff}"] {
                for last in ["", ending] {
                    let text = format!("{mark}{first} {ending}\t{ending}{mark}{{}}{last}");
                    let wide = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
                    for file in [text.clone().into_bytes(), wide(u16::to_le_bytes), wide(u16::to_be_bytes)] {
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
        let rows: [(&[u8], &str); 6] = [
            (b"{}\r\n{\"body\":\"caf\xe9\"}", "line 2 is not text in UTF-8"),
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
    fn a_large_line_is_a_batch_of_its_own() {
        let file = format!("{{}}\n{{\"body\":\"{}\"}}\n{}", "x".repeat(MAX_BATCH_BYTES), "{}\n".repeat(1001));
        let mut lines = Lines::new(Box::new(io::Cursor::new(file)), 1).unwrap();
        let batches = std::iter::from_fn(|| lines.next_batch().unwrap());
        let spans: Vec<_> = batches.map(|batch| (batch.numbers[0], batch.numbers.len())).collect();
        assert_eq!(spans, [(1, 1), (2, 1), (3, 1000), (1003, 1)]);
    }
}

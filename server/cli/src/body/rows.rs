//! Splits input into lines, or into the rows of a CSV file. A row keeps its quotes and separators.

use std::io::{self, BufRead as _, BufReader, Read};

use bytes::Bytes;
use kubemq_schema::file::{bytes_without_bom, decode_exactly};

use super::{MAX_BATCH_BYTES, MAX_BATCH_MESSAGES};
use crate::client::MAX_MESSAGE_BYTES;
use crate::output;

/// The characters that separate the cells of a row.
const SEPARATORS: &[u8] = b",;\t|";

/// A reader of non-empty lines or rows.
pub(crate) struct Rows {
    input: BufReader<Box<dyn Read>>,
    is_csv: bool,
    line_end: u8,
    lines_read: u64,
    /// The start of a row whose quoted cell continues on the next line.
    partial: Vec<u8>,
    has_warned: bool,
}

impl Rows {
    pub(super) fn new(input: Box<dyn Read>, is_csv: bool) -> Self {
        let input = BufReader::with_capacity(MAX_BATCH_BYTES, input);
        Self { input, is_csv, line_end: b'\n', lines_read: 0, partial: Vec::new(), has_warned: false }
    }

    /// Waits for a row, and returns it together with any further ones that are already buffered.
    pub(super) fn next_batch(&mut self) -> io::Result<Vec<Bytes>> {
        if self.lines_read == 0 {
            self.detect_format()?;
        }

        let mut rows = Vec::new();
        let mut size = 0;
        while rows.is_empty()
            || (rows.len() < MAX_BATCH_MESSAGES
                && size < MAX_BATCH_BYTES
                && self.input.buffer().contains(&self.line_end))
        {
            let mut line = Vec::new();
            self.input.by_ref().take(MAX_MESSAGE_BYTES as u64 + 2).read_until(self.line_end, &mut line)?;

            if !line.is_empty() {
                size += line.len();
                rows.extend(self.add_line(&line)?);
            } else if self.partial.is_empty() {
                break;
            } else {
                self.warn("a quote is never closed, so each line from there on is a message");
                self.is_csv = false;
                let rest = std::mem::take(&mut self.partial);
                self.continue_with(rest);
            }
        }
        Ok(rows)
    }

    /// Recognizes the UTF-16 of Windows PowerShell, and the line ends of Excel's "CSV (Macintosh)".
    fn detect_format(&mut self) -> io::Result<()> {
        if matches!(self.input.fill_buf()?, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) {
            let mut bytes = Vec::new();
            if self.input.by_ref().take(MAX_MESSAGE_BYTES as u64 + 1).read_to_end(&mut bytes)? > MAX_MESSAGE_BYTES {
                return Err(io::Error::other("it is too large to convert from UTF-16; save it as UTF-8"));
            }
            self.continue_with(decode_exactly(bytes).map_err(io::Error::other)?.into_bytes());
        }

        if self.is_csv {
            let first_line = self.input.fill_buf()?.split(|byte| *byte == b'\n').next().unwrap_or_default();
            let first_return = first_line.trim_ascii_end().iter().position(|byte| *byte == b'\r');
            if first_return.is_some_and(|end| !ends_in_quotes(&first_line[..end], false)) {
                self.line_end = b'\r';
            }
        }
        Ok(())
    }

    fn continue_with(&mut self, bytes: Vec<u8>) {
        self.input = BufReader::with_capacity(MAX_BATCH_BYTES, Box::new(io::Cursor::new(bytes)));
    }

    /// Returns the row that a line completes.
    fn add_line(&mut self, line: &[u8]) -> io::Result<Option<Bytes>> {
        self.lines_read += 1;
        let number = self.lines_read;
        if self.partial.len() + without_line_end(line).len() > MAX_MESSAGE_BYTES {
            return Err(io::Error::other(format!("a line is larger than {MAX_MESSAGE_BYTES} bytes (line {number})")));
        }

        let line = if number == 1 { bytes_without_bom(line) } else { line };
        let may_be_csv = self.is_csv || !(self.has_warned || matches!(line, [b'{' | b'[', ..]));
        let is_open = may_be_csv && ends_in_quotes(line, !self.partial.is_empty());
        self.partial.extend_from_slice(line);

        if is_open && self.is_csv {
            return Ok(None);
        }
        if is_open {
            self.warn(&format!("line {number} ends within quotes; if the input is CSV, --csv keeps its rows whole"));
        }

        let mut row = std::mem::take(&mut self.partial);
        row.truncate(without_line_end(&row).len());
        Ok((!row.is_empty()).then(|| row.into()))
    }

    fn warn(&mut self, text: &str) {
        self.has_warned = true;
        output::note(format_args!("warning: {text}"));
    }
}

fn without_line_end(line: &[u8]) -> &[u8] {
    let line = line.strip_suffix(b"\n").unwrap_or(line);
    line.strip_suffix(b"\r").unwrap_or(line)
}

/// Returns whether a line ends within a quoted cell. A quote in the middle of a cell, as in `5" nail`, opens none.
fn ends_in_quotes(line: &[u8], starts_in_quotes: bool) -> bool {
    if !line.contains(&b'"') {
        return starts_in_quotes;
    }

    let mut is_quoted = starts_in_quotes;
    // It stays true throughout a quoted cell, so that a doubled quote closes the cell and opens it again.
    let mut counts_quote = true;
    for byte in line {
        if *byte == b'"' && counts_quote {
            is_quoted = !is_quoted;
        } else if !is_quoted && *byte != b' ' {
            counts_quote = SEPARATORS.contains(byte);
        }
    }
    is_quoted
}

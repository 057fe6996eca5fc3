//! Splits input into lines, or into the rows of a CSV file. A row keeps its quotes and separators.

use std::collections::VecDeque;
use std::fmt;
use std::io::Read;

use bytes::Bytes;
use csv_core::ReadRecordResult;
use kubemq_schema::text::{Decoder, Encoding};
use memchr::{memchr_iter, memchr2_iter};

/// Max number of messages in one request.
pub const MAX_BATCH_MESSAGES: usize = 1000;
/// Total body size at which no more messages are added to a request.
pub const MAX_BATCH_BYTES: usize = 1 << 20;

/// How the input is split.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// Rows, in which a line break within quotes does not end the row.
    Csv,
    /// Lines of text.
    Lines,
    /// The lines of a pipe, such as a log, in which a stray byte must not stop the command.
    RawLines,
}

/// A reader of non-empty lines or rows.
pub struct Rows {
    input: Box<dyn Read>,
    format: Format,
    max_row_bytes: usize,
    warn: fn(fmt::Arguments<'_>),
    buffer: Vec<u8>,
    decoder: Decoder,
    parser: Box<csv_core::Reader>,
    /// The start of the next row, and its line.
    partial: Vec<u8>,
    line: usize,
    ready: VecDeque<Bytes>,
    has_ended: bool,
    has_warned: bool,
}

impl Rows {
    /// Creates a reader. It calls `warn` once if lines look like CSV.
    #[must_use]
    pub fn new(input: Box<dyn Read>, format: Format, max_row_bytes: usize, warn: fn(fmt::Arguments<'_>)) -> Self {
        Self {
            input,
            format,
            max_row_bytes,
            warn,
            buffer: vec![0; MAX_BATCH_BYTES],
            decoder: Decoder::default(),
            parser: Box::new(csv_core::Reader::new()),
            partial: Vec::new(),
            line: 1,
            ready: VecDeque::new(),
            has_ended: false,
            has_warned: false,
        }
    }

    /// Reads to the end, only to find an error.
    ///
    /// # Errors
    ///
    /// As [`Self::next_batch`].
    pub fn check(mut self) -> Result<(), String> {
        self.has_warned = true;
        while !self.next_batch()?.is_empty() {}
        Ok(())
    }

    /// Waits for a row, and returns it together with any further ones that were read with it.
    ///
    /// # Errors
    ///
    /// If the input cannot be read, is not text, or has a row that is too large or never ends.
    pub fn next_batch(&mut self) -> Result<Vec<Bytes>, String> {
        while self.ready.is_empty() && !self.has_ended {
            self.read()?;
        }
        Ok(self.ready.drain(..self.ready.len().min(MAX_BATCH_MESSAGES)).collect())
    }

    fn read(&mut self) -> Result<(), String> {
        let length = self.input.read(&mut self.buffer).map_err(|error| error.to_string())?;
        let bytes = &self.buffer[..length];
        self.has_ended = length == 0;

        let is_start = self.line == 1 && self.partial.is_empty();
        if self.format == Format::RawLines && is_start && Encoding::for_bom(bytes).is_some() {
            self.format = Format::Lines;
        }
        let text = match self.format {
            Format::RawLines => bytes.to_vec(),
            Format::Csv | Format::Lines => self.decoder.decode(bytes, self.has_ended)?.into_bytes(),
        };

        let other_end = if self.format == Format::Csv { b'\r' } else { b'\n' };
        let mut start = 0;
        for end in memchr2_iter(b'\n', other_end, &text) {
            self.add(&text[start..=end], true)?;
            start = end + 1;
        }
        if start < text.len() {
            self.add(&text[start..], false)?;
        }

        if self.has_ended {
            self.add(b"\n", true)?;
            if !self.partial.is_empty() {
                return Err(format!("a quote in the row that starts in line {} is never closed", self.line));
            }
        }
        Ok(())
    }

    /// Adds a line, or a part of one, to the next row.
    fn add(&mut self, piece: &[u8], ends_line: bool) -> Result<(), String> {
        self.partial.extend_from_slice(piece);
        let length = without_line_end(&self.partial).len();
        if length > self.max_row_bytes {
            return Err(format!("a line is larger than {} bytes (line {})", self.max_row_bytes, self.line));
        }

        let is_csv = self.format == Format::Csv;
        let is_blank = if is_csv { self.partial.trim_ascii().is_empty() } else { length == 0 };
        let continues = is_csv && !self.ends_record(piece) && !is_blank;
        if continues || !ends_line {
            return Ok(());
        }

        let mut row = std::mem::take(&mut self.partial);
        let may_be_csv = !is_csv && !self.has_warned && !matches!(row[..], [b'{' | b'[', ..]);
        if may_be_csv && row.contains(&b'"') && !self.ends_record(&row) {
            self.has_warned = true;
            let advice = "if the input is CSV, --csv keeps its rows whole";
            (self.warn)(format_args!("warning: line {} ends within quotes; {advice}", self.line));
        }

        self.line += memchr_iter(b'\n', &row).count();
        row.truncate(length);
        if !is_blank {
            self.ready.push_back(row.into());
        }
        Ok(())
    }

    /// Returns whether the piece ends a record. The cells are not needed, so the parser sees every usual separator as a
    /// comma, and no spaces, which would hide an opening quote from it.
    fn ends_record(&mut self, piece: &[u8]) -> bool {
        let as_comma = |byte: &u8| if matches!(byte, b';' | b'\t' | b'|') { b',' } else { *byte };
        let input: Vec<u8> = piece.iter().filter(|byte| **byte != b' ').map(as_comma).collect();
        let mut cells = vec![0; input.len() + 1];
        let mut cell_ends = vec![0; input.len() + 1];

        // To the parser, an empty input is the end of the file.
        !input.is_empty() && self.parser.read_record(&input, &mut cells, &mut cell_ends).0 == ReadRecordResult::Record
    }
}

fn without_line_end(line: &[u8]) -> &[u8] {
    let line = line.strip_suffix(b"\n").unwrap_or(line);
    line.strip_suffix(b"\r").unwrap_or(line)
}

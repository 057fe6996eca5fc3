//! Turns the bytes of a file into text. A byte order mark decides the encoding, and without one it is UTF-8.
//!
//! Each file is decoded once, where it is read. No character is ever replaced.

use encoding_rs::DecoderResult;
pub use encoding_rs::{Encoding, UTF_8};

/// Why bytes are not text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TextError {
    /// The text would not fit in memory.
    #[error("the file is too large")]
    TooLarge,
    /// This line has a zero byte.
    #[error("line {0} has a zero byte, which is not text; save the file as UTF-8")]
    ZeroByte(u64),
    /// A line is invalid in the file's encoding.
    #[error("line {line} is not text in {encoding}; save the file as UTF-8")]
    Malformed {
        /// Its number, from 1.
        line: u64,
        /// The name of the encoding.
        encoding: &'static str,
    },
}

/// For callers that make it part of a message of their own.
impl From<TextError> for String {
    fn from(error: TextError) -> Self {
        error.to_string()
    }
}

/// Decodes a whole file, without its byte order mark.
///
/// # Errors
///
/// The first line that is not text, and how to save the file.
pub fn decode(bytes: &[u8]) -> Result<String, TextError> {
    Decoder::default().decode(bytes, true)
}

/// Decodes a file in parts, which may end within a character.
pub struct Decoder {
    inner: encoding_rs::Decoder,
    line: u64,
}

impl Default for Decoder {
    fn default() -> Self {
        Self { inner: UTF_8.new_decoder(), line: 1 }
    }
}

impl Decoder {
    /// Creates a decoder that starts at a line of a file whose encoding is known. It keeps a byte order mark.
    #[must_use]
    pub fn at(encoding: &'static Encoding, line: u64) -> Self {
        Self { inner: encoding.new_decoder_without_bom_handling(), line }
    }

    /// Decodes the next part.
    ///
    /// # Errors
    ///
    /// As [`decode`].
    pub fn decode(&mut self, bytes: &[u8], is_last: bool) -> Result<String, TextError> {
        let capacity = self.inner.max_utf8_buffer_length_without_replacement(bytes.len());
        let mut text = String::with_capacity(capacity.ok_or(TextError::TooLarge)?);
        let (result, _) = self.inner.decode_to_string_without_replacement(bytes, &mut text, is_last);

        // Zero bytes are valid UTF-8, but only binary files and UTF-16 without a mark have them.
        let valid = &text[..text.find('\0').unwrap_or(text.len())];
        self.line = self.line.saturating_add(valid.matches('\n').count() as u64);

        match result {
            _ if valid.len() < text.len() => Err(TextError::ZeroByte(self.line)),
            DecoderResult::InputEmpty => Ok(text),
            _ => Err(TextError::Malformed { line: self.line, encoding: self.inner.encoding().name() }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_decides_the_encoding_and_an_error_names_the_line() {
        let text = "a: 1\nhost: größer\u{fffd}\n";
        let marked = format!("\u{feff}{text}");
        let little: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in [text.as_bytes(), marked.as_bytes(), &little, &big] {
            assert_eq!(decode(bytes).as_deref(), Ok(text), "{bytes:?}");

            let mut decoder = Decoder::default();
            let parts: Result<String, _> = bytes.chunks(1).map(|part| decoder.decode(part, false)).collect();
            assert_eq!(parts.as_deref(), Ok(text), "{bytes:?}");
        }

        let rows: [(&[u8], &str); 3] = [
            (b"a: 1\r\n# gr\xf6\xdfer\r\n", "line 2 is not text in UTF-8"),
            (&little[2..], "line 1 has a zero byte, which is not text"),
            (&little[..little.len() - 1], "line 2 is not text in UTF-16LE"),
        ];
        for (bytes, expected) in rows {
            assert_eq!(decode(bytes).map_err(String::from), Err(format!("{expected}; save the file as UTF-8")));
        }
    }
}

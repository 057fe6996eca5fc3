//! Converts between JSON and values. Unlike `serde_json`, it keeps the digits of numbers and half of a surrogate pair,
//! and its strings share the memory of the message.

use std::io::Write as _;

use bytes::Bytes;

use super::budget::{self, Exceeded, MAX_DEPTH};
use super::number::{Number, normalize};
use super::value::{Error, Members, Nested, Outcome, Value};

/// The length of the longest integer or float.
const MAX_NUMBER_BYTES: usize = 40;
const BINARY: &str = "JSON cannot express a string that is not valid UTF-8; encode it with `@base64`";

/// Returns `None` unless the bytes are exactly one JSON value. As in jq, a byte order mark may precede it.
pub(super) fn parse(source: &Bytes) -> Option<Value> {
    parse_with(source, false)
}

/// Also accepts the numbers that jq's `fromjson` accepts, such as `01` and `NaN`.
pub(super) fn parse_lenient(source: &Bytes) -> Option<Value> {
    parse_with(source, true)
}

fn parse_with(source: &Bytes, is_lenient: bool) -> Option<Value> {
    let at = source.len() - kubemq_schema::json::source(source).len();
    if !is_lenient && !b"{[\"-0123456789tfn".contains(source[at..].trim_ascii_start().first()?) {
        return None;
    }
    budget::scan(source.len());
    let mut parser = Parser { source, text: std::str::from_utf8(source).ok()?, at, is_lenient };
    let value = parser.value(0)?;
    parser.peek().is_none().then_some(value)
}

struct Parser<'a> {
    source: &'a Bytes,
    /// The same as `source`.
    text: &'a str,
    at: usize,
    is_lenient: bool,
}

impl Parser<'_> {
    /// Skips whitespace, and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        self.skip(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r'));
        self.source.get(self.at).copied()
    }

    fn skip(&mut self, matches: impl Fn(u8) -> bool) -> usize {
        let count = self.source[self.at..].iter().take_while(|byte| matches(**byte)).count();
        self.at += count;
        count
    }

    fn accept(&mut self, expected: &str) -> bool {
        let is_next = self.source[self.at..].starts_with(expected.as_bytes());
        self.at += if is_next { expected.len() } else { 0 };
        is_next
    }

    fn value(&mut self, depth: u8) -> Option<Value> {
        budget::step(1);
        match self.peek()? {
            b'[' | b'{' if depth >= MAX_DEPTH => budget::abort(Exceeded::Depth),
            b'[' => {
                let mut items = Nested::<Vec<Value>>::new();
                self.list("]", |parser| parser.value(depth + 1).map(|item| items.push(item)))?;
                Some(Value::Array(items))
            }
            b'{' => {
                let mut members = Nested::<Members>::new();
                self.list("}", |parser| {
                    parser.peek()?;
                    let name = parser.string()?;
                    parser.peek()?;
                    parser.accept(":").then_some(())?;
                    parser.value(depth + 1).map(|value| members.insert(name, value))
                })?;
                Some(Value::Object(members))
            }
            b'"' => self.string().map(Value::String),
            b't' => self.accept("true").then_some(Value::Bool(true)),
            b'f' => self.accept("false").then_some(Value::Bool(false)),
            b'n' if self.accept("null") => Some(Value::Null),
            _ => self.number().map(Value::Number),
        }
    }

    /// Reads from an opening bracket to its closing one.
    fn list(&mut self, closing: &str, mut item: impl FnMut(&mut Self) -> Option<()>) -> Option<()> {
        self.at += 1;
        self.peek()?;
        if self.accept(closing) {
            return Some(());
        }
        loop {
            item(self)?;
            self.peek()?;
            if !self.accept(",") {
                return self.accept(closing).then_some(());
            }
        }
    }

    fn number(&mut self) -> Option<Number> {
        let start = self.at;
        if self.is_lenient {
            budget::allocate(self.skip(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte)));
            return Number::parse(&self.text[start..self.at]);
        }

        let has_digits = |parser: &mut Self| parser.skip(|byte| byte.is_ascii_digit()) > 0;
        self.accept("-");
        let mut is_valid = self.accept("0") || has_digits(self);
        if self.accept(".") {
            is_valid &= has_digits(self);
        }
        if self.accept("e") || self.accept("E") {
            if !self.accept("+") {
                self.accept("-");
            }
            is_valid &= has_digits(self);
        }
        is_valid.then(|| Number::from_json(&self.text[start..self.at], || self.source.slice(start..self.at)))
    }

    fn string(&mut self) -> Option<Bytes> {
        self.accept("\"").then_some(())?;
        let mut decoded = Vec::new();
        loop {
            let start = self.at;
            self.skip(|byte| !needs_escape(byte));
            let plain = start..self.at;
            let is_end = self.accept("\"");
            if is_end && decoded.is_empty() {
                return Some(self.source.slice(plain));
            }
            budget::allocate(2 * (plain.len() + 4));
            decoded.extend_from_slice(&self.source[plain]);
            if is_end {
                return Some(decoded.into());
            }
            self.escape(&mut decoded)?;
        }
    }

    fn escape(&mut self, decoded: &mut Vec<u8>) -> Option<()> {
        let Some(mut code) = self.code_unit() else {
            self.accept("\\").then_some(())?;
            let known = b"\"\\/bfnrt".iter().position(|letter| self.source.get(self.at) == Some(letter))?;
            decoded.push(b"\"\\/\x08\x0c\n\r\t"[known]);
            self.at += 1;
            return Some(());
        };
        if (0xd800..0xdc00).contains(&code) {
            let start = self.at;
            match self.code_unit() {
                Some(low @ 0xdc00..0xe000) => code = 0x10000 + ((code - 0xd800) << 10) + (low - 0xdc00),
                _ => self.at = start,
            }
        }
        match char::from_u32(code) {
            Some(character) => decoded.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes()),
            // Half of a surrogate pair gets the bytes that it would have in UTF-8.
            None => decoded.extend([0xed, 0x80 | ((code >> 6) & 0x3f) as u8, 0x80 | (code & 0x3f) as u8]),
        }
        Some(())
    }

    /// Reads `\uXXXX`.
    fn code_unit(&mut self) -> Option<u32> {
        let digits = self.text.get(self.at..self.at + 6)?.strip_prefix("\\u")?;
        let code = digits.chars().try_fold(0, |code, digit| Some(code * 16 + digit.to_digit(16)?))?;
        self.at += 6;
        Some(code)
    }
}

fn needs_escape(byte: u8) -> bool {
    matches!(byte, b'"' | b'\\' | ..0x20)
}

/// Encodes a value without whitespace. Fails if JSON cannot express a part of it.
pub(super) fn encode(value: &Value) -> Outcome<Bytes> {
    let writer = Writer::of(value, false);
    writer.problem.map_or(Ok(writer.output.into()), |problem| Err(Error::str(problem)))
}

/// Encodes a value for `tojson`. Replacing the bytes of a binary string would lose them, so that fails.
pub(super) fn encode_text(value: &Value) -> Outcome<Bytes> {
    let writer = Writer::of(value, true);
    if writer.problem == Some(BINARY) { Err(Error::str(BINARY)) } else { Ok(writer.output.into()) }
}

/// Like [`encode`], but what JSON cannot express becomes `null`, the largest number or U+FFFD, as in jq.
pub(super) fn encode_lossy(value: &Value) -> Bytes {
    Writer::of(value, true).output.into()
}

struct Writer {
    output: Vec<u8>,
    problem: Option<&'static str>,
    /// Whether a literal number is spelled as jq spells it, as opposed to how it was written.
    normalizes: bool,
}

impl Writer {
    fn of(value: &Value, normalizes: bool) -> Self {
        let mut writer = Self { output: Vec::new(), problem: None, normalizes };
        writer.reserve(128);
        writer.value(value);
        writer
    }

    fn reserve(&mut self, bytes: usize) {
        let needed = self.output.len() + bytes;
        if needed > self.output.capacity() {
            let capacity = needed + needed / 2;
            budget::allocate(capacity - self.output.capacity());
            self.output.reserve_exact(capacity - self.output.len());
        }
    }

    fn push(&mut self, bytes: &[u8]) {
        self.reserve(bytes.len());
        self.output.extend_from_slice(bytes);
    }

    fn value(&mut self, value: &Value) {
        budget::step(1);
        match value {
            Value::Null => self.push(b"null"),
            Value::Bool(flag) => self.push(if *flag { b"true" } else { b"false" }),
            Value::Number(Number::Literal(text)) if self.normalizes => {
                self.push(normalize(&String::from_utf8_lossy(text)).as_bytes())
            }
            Value::Number(Number::Literal(text)) => self.push(text),
            Value::Number(Number::Float(float)) if !float.is_finite() => {
                self.problem.get_or_insert("JSON cannot express a number that is infinite or NaN");
                if float.is_nan() {
                    self.push(b"null");
                } else {
                    self.value(&Value::float(f64::MAX.copysign(*float)));
                }
            }
            Value::Number(number) => {
                self.reserve(MAX_NUMBER_BYTES);
                write!(self.output, "{number}").ok();
            }
            Value::String(text) => self.string(text),
            Value::Array(items) => {
                self.push(b"[");
                for (index, item) in items.iter().enumerate() {
                    self.push(if index > 0 { b"," } else { b"" });
                    self.value(item);
                }
                self.push(b"]");
            }
            Value::Object(members) => {
                self.push(b"{");
                for (index, (name, member)) in members.iter().enumerate() {
                    self.push(if index > 0 { b"," } else { b"" });
                    self.string(name);
                    self.push(b":");
                    self.value(member);
                }
                self.push(b"}");
            }
        }
    }

    fn string(&mut self, mut rest: &[u8]) {
        budget::scan(rest.len());
        self.push(b"\"");
        while let Err(error) = std::str::from_utf8(rest) {
            self.escaped(&rest[..error.valid_up_to()]);
            rest = &rest[error.valid_up_to()..];
            budget::step(1);
            if let [0xed, high @ 0xa0..0xc0, low @ 0x80..0xc0, after @ ..] = rest {
                self.code_unit(0xd000 | (u32::from(high & 0x3f) << 6) | u32::from(low & 0x3f));
                rest = after;
            } else {
                self.problem = Some(BINARY);
                self.push("\u{fffd}".as_bytes());
                rest = &rest[1..];
            }
        }
        self.escaped(rest);
        self.push(b"\"");
    }

    fn escaped(&mut self, mut rest: &[u8]) {
        while let Some(at) = rest.iter().position(|byte| needs_escape(*byte) || *byte == 0x7f) {
            self.push(&rest[..at]);
            match b"\"\\\x08\x0c\n\r\t".iter().position(|byte| *byte == rest[at]) {
                Some(known) => self.push(&[b'\\', b"\"\\bfnrt"[known]]),
                None => self.code_unit(rest[at].into()),
            }
            rest = &rest[at + 1..];
        }
        self.push(rest);
    }

    fn code_unit(&mut self, code: u32) {
        budget::step(1);
        self.push(format!("\\u{code:04x}").as_bytes());
    }
}

//! Regular expressions. A search cannot be interrupted, so the steps for its worst case are counted before it starts.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use regex::bytes::{Captures, Match, Regex, RegexBuilder};
use regex_syntax::hir::{Hir, HirKind};

use super::budget;
use super::value::{Error, Nested, Outcome, Value, character_starts};

/// Maximum length of a pattern.
const MAX_PATTERN_BYTES: usize = 1024;
/// Maximum size of a compiled pattern, and of its cache for searches.
const MAX_COMPILED_BYTES: usize = 1 << 20;
/// Maximum number of groups in a pattern, and of levels in it.
const MAX_GROUPS: u32 = 32;
/// How many compiled patterns a program keeps.
const MAX_CACHED: usize = 32;
/// The steps for compiling any pattern. They exceed a short run, so that no worker of the runtime compiles one.
const STEPS_PER_COMPILATION: usize = budget::Budget::SHORT.steps;
/// The additional steps for each byte of a pattern.
const STEPS_PER_PATTERN_BYTE: usize = 500;

/// The patterns that a program has compiled last.
#[derive(Default)]
pub(super) struct Patterns(Mutex<VecDeque<Arc<Pattern>>>);

struct Pattern {
    source: String,
    regex: Regex,
    /// How many of its parts can be matching at one position.
    width: usize,
}

impl Patterns {
    /// Returns an array in which the text around the matches alternates with jq's objects for them.
    pub(super) fn split(&self, input: &Value, pattern: &Value, flags: &Value) -> Outcome {
        let text = input.as_bytes()?;
        let flags = if flags.is_null() { "" } else { flags.as_str()? };
        let pattern = self.get(pattern.as_str()?, flags)?;
        let is_global = flags.contains('g');
        let skips_empty = flags.contains('n');
        let mut pieces = Nested::<Vec<Value>>::new();
        let mut matches = pattern.regex.captures_iter(text);
        let mut end = 0;
        let mut characters = 0;
        while is_global || pieces.is_empty() {
            budget::scan((text.len() - end + 1).saturating_mul(pattern.width));
            let Some(captures) = matches.next() else { break };
            let Some(whole) = captures.get(0).filter(|whole| !(skips_empty && whole.is_empty())) else { continue };
            // An empty pattern also matches between the bytes of one character.
            if whole.is_empty() && text.get(whole.start()).is_some_and(|byte| byte & 0xc0 == 0x80) {
                continue;
            }
            characters += count(&text[end..whole.start()]);
            pieces.push(Value::String(text.slice(end..whole.start())));
            pieces.push(pattern.describe(text, whole, &captures, characters));
            characters += count(whole.as_bytes());
            end = whole.end();
        }
        pieces.push(Value::String(text.slice(end..)));
        Ok(Value::Array(pieces))
    }

    fn get(&self, pattern: &str, flags: &str) -> Outcome<Arc<Pattern>> {
        let source = with_flags(pattern, flags).map_err(Error::str)?;
        if let Some(cached) = self.0.lock().iter().find(|cached| cached.source == source) {
            return Ok(Arc::clone(cached));
        }
        budget::step(STEPS_PER_COMPILATION + STEPS_PER_PATTERN_BYTE * source.len());
        let compiled = Pattern::compile(source).map_err(|error| Error::str(explain(&error)));
        let compiled = Arc::new(compiled?);
        let mut cache = self.0.lock();
        cache.truncate(MAX_CACHED - 1);
        cache.push_front(Arc::clone(&compiled));
        Ok(compiled)
    }
}

/// Returns the error that a search with this pattern would have.
pub(super) fn check(pattern: &str, flags: &str) -> Result<(), String> {
    Pattern::compile(with_flags(pattern, flags)?).map(drop).map_err(|error| explain(&error))
}

fn with_flags(pattern: &str, flags: &str) -> Result<String, String> {
    if pattern.len() > MAX_PATTERN_BYTES {
        return Err(format!("a regular expression is longer than {MAX_PATTERN_BYTES} bytes"));
    }
    if !flags.chars().all(|flag| "gnixs".contains(flag)) {
        return Err("the flags of a regular expression are g, n, i, x and s".to_owned());
    }
    let pattern = unescape_angle_brackets(pattern);
    let modes = ["i", "x", "s"].into_iter().filter(|mode| flags.contains(mode));
    Ok(modes.flat_map(|mode| ["(?", mode, ")"]).chain([pattern.as_str()]).collect())
}

/// In jq, `\<` and `\>` are these characters. Rust's syntax would read them as the start and the end of a word.
fn unescape_angle_brackets(pattern: &str) -> String {
    let mut plain = String::with_capacity(pattern.len());
    let mut is_escaped = false;
    for character in pattern.chars() {
        if is_escaped && matches!(character, '<' | '>') {
            plain.pop();
        }
        plain.push(character);
        is_escaped = character == '\\' && !is_escaped;
    }
    plain
}

fn explain(error: &str) -> String {
    let reason = error.lines().last().unwrap_or_default().trim_start_matches("error: ");
    format!("invalid regular expression: {reason}")
}

impl Pattern {
    fn compile(source: String) -> Result<Self, String> {
        let mut parser = regex_syntax::ParserBuilder::new().nest_limit(MAX_GROUPS).build();
        let tree = parser.parse(&source).map_err(|error| error.to_string())?;
        if tree.properties().explicit_captures_len() > MAX_GROUPS as usize {
            return Err(format!("it has more than {MAX_GROUPS} groups"));
        }
        let mut builder = RegexBuilder::new(&source);
        let regex = builder.size_limit(MAX_COMPILED_BYTES).dfa_size_limit(MAX_COMPILED_BYTES).build();
        let regex = regex.map_err(|error| match error {
            regex::Error::CompiledTooBig(_) => {
                format!(r"{error} Lower its counts, or write `[a-zA-Z0-9_]` for `\w`, which covers all of Unicode")
            }
            other => other.to_string(),
        })?;
        Ok(Self { regex, width: width(&tree), source })
    }

    /// `offset` is the number of characters before the match.
    fn describe(&self, text: &Bytes, whole: Match<'_>, captures: &Captures<'_>, offset: usize) -> Value {
        let describe = |found: Option<Match<'_>>, last: (&'static str, Value)| {
            let start = found.map(|found| offset + count(&text[whole.start()..found.start()]));
            Value::object([
                ("offset", start.map_or(Value::integer(-1), Value::integer)),
                ("length", Value::integer(found.map_or(0, |found| count(found.as_bytes())))),
                ("string", found.map_or(Value::Null, |found| Value::String(text.slice(found.range())))),
                last,
            ])
        };
        let names = self.regex.capture_names().map(|name| name.map_or(Value::Null, |name| name.to_owned().into()));
        let groups = captures.iter().zip(names).skip(1).map(|(found, name)| describe(found, ("name", name)));
        describe(Some(whole), ("captures", groups.collect()))
    }
}

fn count(text: &[u8]) -> usize {
    character_starts(text).count()
}

fn width(tree: &Hir) -> usize {
    match tree.kind() {
        HirKind::Empty | HirKind::Class(_) | HirKind::Look(_) => 1,
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Capture(group) => width(&group.sub).saturating_add(1),
        HirKind::Repetition(repeated) => {
            width(&repeated.sub).saturating_mul(repeated.max.unwrap_or(repeated.min).max(1) as usize)
        }
        HirKind::Concat(parts) | HirKind::Alternation(parts) => parts.iter().map(width).fold(0, usize::saturating_add),
    }
}

//! Regular expressions with the syntax and the matches of jq's, which are Oniguruma's in its Perl mode.
//!
//! The matcher is ours, because no library both matches that way and lets each step count against the budget.

mod class;
mod matcher;
mod parser;
mod visits;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use self::matcher::{Instruction, Matcher};
use self::visits::Forks;
use super::budget;
use super::value::{Error, Members, Nested, Outcome, Value, character_starts};

pub(super) use self::class::has_set_operation;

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
    flags: String,
    code: Vec<Instruction>,
    forks: Forks,
    /// The name of each group.
    names: Vec<Option<Bytes>>,
    /// How many positions a search records.
    slots: usize,
}

impl Patterns {
    /// Returns an array. In the form `matches`, it has jq's object for each match. In the form `pieces`, the text around
    /// the matches alternates with objects of their named groups.
    pub(super) fn search(&self, input: &Value, pattern: &Value, flags: &Value, form: &Value) -> Outcome {
        let text = input.as_bytes()?;
        let flags = if flags.is_null() { "" } else { flags.as_str()? };
        let pattern = self.get(pattern.as_str()?, flags)?;
        let wants_pieces = form.as_str()? == "pieces";

        let mut results = Nested::<Vec<Value>>::new();
        let mut matcher = Matcher::new(&pattern, text);
        let mut end = 0;
        let mut characters = 0;
        while let Some(whole) = matcher.next_match() {
            if wants_pieces {
                results.push(Value::String(text.slice(end..whole.start)));
                results.push(pattern.named_groups(text, &whole, &matcher));
            } else {
                characters += count(&text[end..whole.end]);
                results.push(pattern.describe(text, &whole, &matcher, characters));
            }

            end = whole.end;
            if !pattern.flags.contains('g') {
                break;
            }
        }

        if wants_pieces {
            results.push(Value::String(text.slice(end..)));
        }
        Ok(Value::Array(results))
    }

    fn get(&self, source: &str, flags: &str) -> Outcome<Arc<Pattern>> {
        if let Some(cached) = self.0.lock().iter().find(|cached| cached.source == source && cached.flags == flags) {
            return Ok(Arc::clone(cached));
        }

        budget::step(STEPS_PER_COMPILATION + STEPS_PER_PATTERN_BYTE * source.len());
        let compiled = Arc::new(compile(source, flags).map_err(Error::str)?);

        let mut cache = self.0.lock();
        cache.truncate(MAX_CACHED - 1);
        cache.push_front(Arc::clone(&compiled));
        Ok(compiled)
    }
}

/// Returns the error that a search with this pattern would have.
pub(super) fn check(pattern: &str, flags: &str) -> Result<(), String> {
    compile(pattern, flags).map(drop)
}

fn compile(source: &str, flags: &str) -> Result<Pattern, String> {
    parser::parse(source, flags).map_err(|reason| format!("invalid regular expression: {reason}"))
}

impl Pattern {
    fn named_groups(&self, text: &Bytes, whole: &Range<usize>, matcher: &Matcher) -> Value {
        let mut groups = Nested::<Members>::new();
        for (index, name) in self.names.iter().enumerate() {
            if let Some(name) = name {
                groups.insert(
                    name.clone(),
                    matcher.reported(index, whole).map_or(Value::Null, |found| Value::String(text.slice(found))),
                );
            }
        }

        Value::Object(groups)
    }

    /// `characters` is the number of characters up to the end of the match.
    fn describe(&self, text: &Bytes, whole: &Range<usize>, matcher: &Matcher, characters: usize) -> Value {
        let offset = |at: usize| {
            let earlier = at.min(whole.end);
            Value::integer((characters + count(&text[earlier..at])).saturating_sub(count(&text[earlier..whole.end])))
        };
        let members = |found: Option<Range<usize>>, last| {
            [
                ("offset", found.as_ref().map_or(Value::integer(-1), |found| offset(found.start))),
                ("length", Value::integer(found.clone().map_or(0, |found| count(&text[found])))),
                ("string", found.map_or(Value::Null, |found| Value::String(text.slice(found)))),
                last,
            ]
        };

        let groups = self.names.iter().enumerate().map(|(index, name)| {
            let mut group =
                members(matcher.reported(index, whole), ("name", name.clone().map_or(Value::Null, Value::String)));
            // jq orders the keys of an empty group differently.
            if matcher.reported(index, whole).is_none_or(|found| found.is_empty()) {
                group.swap(1, 2);
            }
            Value::object(group)
        });
        Value::object(members(Some(whole.clone()), ("captures", groups.collect())))
    }
}

fn count(text: &[u8]) -> usize {
    character_starts(text).count()
}

//! The function `del`.
//!
//! jaq applies the paths of one update one after the other, so a removal would change what the later paths find. As in
//! jq, `del` therefore collects all paths first, with an update that changes nothing. jaq passes no path to an update, so
//! a thread-local tracks it.

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;

use jaq_core::box_iter::box_once;
use jaq_core::{Ctx, ValX};

use super::budget;
use super::program::Interpreter;
use super::value::Value;

/// The position of an element or a member at each level of a value.
type Path = Vec<usize>;

/// What an update has entered.
pub(super) enum Part {
    /// An element or a member.
    Position(usize),
    Slice(Range<usize>),
}

thread_local! {
    /// The parts that the running updates have entered, outermost first. Each has a frame on the stack, which bounds them.
    static ENTERED: RefCell<Vec<Part>> = const { RefCell::new(Vec::new()) };
}

/// Leaves a part when it is dropped.
pub(super) struct Entered;

impl Drop for Entered {
    fn drop(&mut self) {
        ENTERED.with_borrow_mut(|parts| parts.truncate(parts.len().saturating_sub(1)));
    }
}

/// Records that an update works on an existing part of a value.
pub(super) fn enter(part: Part) -> Entered {
    ENTERED.with_borrow_mut(|parts| parts.push(part));
    Entered
}

/// Runs `del`, whose argument is in the context.
pub(super) fn delete(mut context: Ctx<'_, Interpreter>, input: Value) -> ValX<'_, Value> {
    let (argument, scope) = context.pop_fun();
    let outer_parts = ENTERED.with_borrow(Vec::len);
    let found = Rc::new(RefCell::new(Vec::<Path>::new()));
    let paths = Rc::clone(&found);
    let collect = move |value: Value| {
        if !matches!(value, Value::Absent) {
            ENTERED.with_borrow(|parts| add_paths(&parts[outer_parts..], &mut paths.borrow_mut()));
        }
        box_once(Ok(value))
    };
    let mut value = argument.update((scope, input), Box::new(collect)).next().transpose()?.unwrap_or_default();
    let mut paths = found.take();
    paths.sort_unstable();
    if paths.first().is_some_and(Vec::is_empty) {
        return Ok(Value::Null);
    }
    remove(&mut value, &paths, 0);
    Ok(value)
}

/// Adds the path through these parts. If they end with a slice, each of its elements has one.
fn add_paths(parts: &[Part], paths: &mut Vec<Path>) {
    budget::step(parts.len());
    let mut path = Path::with_capacity(parts.len());
    let mut slice: Option<Range<usize>> = None;
    for part in parts {
        let start = slice.take().map_or(0, |slice| slice.start);
        match part {
            Part::Position(at) => path.push(start + at),
            Part::Slice(inner) => slice = Some(start + inner.start..start + inner.end),
        }
    }
    let path_bytes = 2 * size_of::<Path>() + (parts.len() + 1) * size_of::<usize>();
    if let Some(slice) = slice {
        for at in slice {
            budget::step(parts.len());
            budget::allocate(path_bytes);
            paths.push(path.iter().copied().chain([at]).collect());
        }
    } else {
        budget::allocate(path_bytes);
        paths.push(path);
    }
}

/// Removes what the paths name. They are sorted, and their first `level` positions lead to `value`.
fn remove(value: &mut Value, paths: &[Path], level: usize) {
    let mut removed = Vec::new();
    for group in paths.chunk_by(|left, right| left[level] == right[level]) {
        let at = group[0][level];
        if group[0].len() == level + 1 {
            removed.push(at);
        } else if let Value::Array(items) = value {
            remove(&mut items.edit()[at], group, level + 1);
        } else if let Value::Object(members) = value {
            remove(&mut members.edit()[at], group, level + 1);
        }
    }
    if removed.is_empty() {
        return;
    }
    let mut position = 0_usize;
    let mut keeps_next = || {
        budget::step(1);
        let is_kept = removed.binary_search(&position).is_err();
        position += 1;
        is_kept
    };
    match value {
        Value::Array(items) => items.edit().retain(|_| keeps_next()),
        Value::Object(members) => members.edit().retain(|_, _| keeps_next()),
        _ => {}
    }
}

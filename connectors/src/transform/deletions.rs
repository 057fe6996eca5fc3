//! Deletes several paths at once, so that one removal does not shift what the others name.

use super::access::{position, slice};
use super::budget;
use super::value::{Error, Outcome, Value};

pub(super) fn delete(value: Value, mut paths: Vec<&[Value]>) -> Outcome {
    paths.sort_unstable();

    match paths.first() {
        None => Ok(value),
        Some([]) => Ok(Value::Null),
        Some(_) => delete_below(value, &paths, 0),
    }
}

/// The paths are sorted, and their first `level` keys lead to `value`.
fn delete_below(mut value: Value, paths: &[&[Value]], level: usize) -> Outcome {
    let mut keys = Vec::new();
    for group in paths.chunk_by(|left, right| left[level] == right[level]) {
        let key = &group[0][level];
        if group[0].len() == level + 1 {
            keys.push(key);
        } else if !value.index(key)?.is_null() {
            value = value.change(key, |part| delete_below(part, group, level + 1))?;
        }
    }

    if keys.is_empty() || value.is_null() { Ok(value) } else { remove(value, &keys) }
}

fn remove(mut value: Value, keys: &[&Value]) -> Outcome {
    let mut is_kept = vec![true; value.entries()?.count()];
    for key in keys {
        let one = |at: Option<usize>| at.filter(|at| *at < is_kept.len()).map_or(0..0, |at| at..at + 1);
        let range = match (&value, key) {
            (Value::Object(members), Value::String(_)) => one(members.get_index_of(key.as_bytes()?)),
            (Value::Array(items), Value::Number(at)) => one(position(at.truncated(), items.len())),
            (Value::Array(items), Value::Object(bounds)) => slice(bounds, items.len())?,
            _ => return Err(Error::index(value, (*key).clone())),
        };
        budget::scan(range.len());
        is_kept[range].fill(false);
    }

    let mut verdicts = is_kept.into_iter();
    match &mut value {
        Value::Array(items) => items.edit().retain(|_| verdicts.next() == Some(true)),
        Value::Object(members) => members.edit().retain(|_, _| verdicts.next() == Some(true)),
        _ => {}
    }
    Ok(value)
}

//! The nodes that follow paths and assign to them.

use super::state::{Binding, Item, Rest, Scope, Stop};
use super::{Emit, Flow, Interpreter};
use crate::transform::strictness::is_strict;
use crate::transform::tree::Id;
use crate::transform::value::Value;
use crate::transform::{budget, deletions};

pub(super) fn index(item: &Item, key: &Value, is_optional: bool) -> Flow {
    item.check_path()?;

    match item.value.index(key) {
        Err(_) if is_optional => Ok(Rest::Nothing),
        found => Ok(Rest::Output(item.child(key, found?)?)),
    }
}

pub(super) fn iterate(item: &Item, is_optional: bool, emit: Emit) -> Flow {
    item.check_path()?;
    if is_optional && !matches!(item.value, Value::Array(_) | Value::Object(_)) {
        return Ok(Rest::Nothing);
    }

    let mut last = None;
    for (key, value) in item.value.entries()? {
        if let Some(previous) = last.replace(item.child(&key, value.clone())?) {
            emit(previous)?;
        }
    }

    Ok(last.map_or(Rest::Nothing, Rest::Output))
}

impl Interpreter {
    /// Finds all paths in the unchanged input, updates them in turn, and then deletes those without a new value.
    pub(super) fn update(&self, paths: Id, update: Id, scope: &Scope, input: Item) -> Flow {
        if input.trail.is_some() {
            budget::unsupported("an assignment within a path expression");
        }

        let whole = input.value;
        let mut found = Vec::new();
        self.each(paths, scope, Item::root(whole.clone()), &mut |item| {
            let path = item.path()?;
            budget::allocate(if found.is_empty() { 0 } else { size_of::<Value>() + size_of_val(path) });
            found.push(path.to_vec());
            Ok(())
        })?;

        let has_nested_paths =
            found.windows(2).any(|pair| pair[0].len() < pair[1].len() && pair[1].starts_with(&pair[0]));
        if is_strict() || !has_nested_paths {
            return self.update_paths(&found, update, scope, whole);
        }

        // In `(.. | arrays) |= length`, the outer update removes the inner paths. If that fails, begin with the inner ones.
        match self.update_paths(&found, update, scope, whole.clone()) {
            Err(Stop::Error(_)) => {
                found.reverse();
                self.update_paths(&found, update, scope, whole)
            }
            updated => updated,
        }
    }

    fn update_paths(&self, found: &[Vec<Value>], update: Id, scope: &Scope, mut whole: Value) -> Flow {
        let mut deleted = Vec::new();
        for path in found {
            let old = path.iter().try_fold(whole.clone(), |value, key| value.index(key))?;

            // If no other path can read the old value, the update gets the only reference and need not copy it.
            let is_container = matches!(old, Value::Array(_) | Value::Object(_));
            if is_container && found.len() == 1 && !matches!(path.last(), Some(Value::Object(_))) {
                whole = whole.set_path(path, Value::Null)?;
            }

            match self.first(update, scope, old)? {
                Some(new) => whole = whole.set_path(path, new)?,
                None => deleted.push(&path[..]),
            }
        }

        Ok(Rest::output(deletions::delete(whole, deleted)?, None))
    }

    fn first(&self, id: Id, scope: &Scope, input: Value) -> Flow<Option<Value>> {
        let mut first = None;
        let result = self.evaluate(Rest::Run(id, scope.clone(), input.into()), &mut |item| {
            first = Some(item.value);
            Err(Stop::Break(scope.with(Binding::Label)))
        });

        if first.is_some() { Ok(first) } else { Ok(result?.map(|item| item.value)) }
    }
}

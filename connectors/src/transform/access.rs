//! How the interpreter reads and updates the parts of a value.

use std::ops::Range;

use bytes::Bytes;
use jaq_core::box_iter::{BoxIter, box_once};
use jaq_core::path::Opt;
use jaq_core::{Exn, ValT, ValX};

use super::deletions::{Part, enter};
use super::value::{Error, Members, Nested, Outcome, Value, character_starts};
use super::{budget, json};

type Bounds<'a> = jaq_core::val::Range<&'a Value>;

impl ValT for Value {
    fn from_num(text: &str) -> Outcome {
        json::parse_number(text).ok_or_else(|| Error::str(format_args!("{text} is not a number")))
    }

    fn from_map<I: IntoIterator<Item = (Self, Self)>>(pairs: I) -> Outcome {
        let mut members = Nested::<Members>::new();
        for (name, value) in pairs {
            let Self::String(name) = name else { return Err(Error::typ(name, "the key of an object")) };
            members.insert(name, value);
        }
        Ok(Self::Object(members))
    }

    fn key_values(self) -> BoxIter<'static, Result<(Self, Self), Error>> {
        match self {
            Self::Array(items) => Box::new((0..items.len()).map(move |at| {
                budget::step(1);
                Ok((Self::integer(at), items[at].clone()))
            })),
            Self::Object(members) => Box::new((0..members.len()).filter_map(move |at| {
                budget::step(1);
                members.get_index(at).map(|(name, value)| Ok((Self::String(name.clone()), value.clone())))
            })),
            other => box_once(Err(not_iterable(other))),
        }
    }

    fn values(self) -> Box<dyn Iterator<Item = Outcome>> {
        Box::new(self.key_values().map(|pair| pair.map(|(_, value)| value)))
    }

    fn index(self, index: &Self) -> Outcome {
        budget::step(1);
        let found = match (&self, index) {
            (Self::Object(members), Self::String(name)) => members.find(name),
            (Self::Array(items), Self::Number(at)) => {
                position(at.truncated(), items.len()).and_then(|at| items.get(at))
            }
            (Self::Null | Self::Absent, Self::String(_) | Self::Number(_)) => None,
            _ => return Err(Error::index(self, index.clone())),
        };
        Ok(found.cloned().unwrap_or_default())
    }

    fn range(self, bounds: Bounds<'_>) -> Outcome {
        budget::step(1);
        match &self {
            Self::Null | Self::Absent => Ok(Self::Null),
            Self::Array(items) => Ok(items[clamp(&bounds, items.len())?].iter().cloned().collect()),
            Self::String(text) => {
                let range = clamp(&bounds, character_starts(text).count())?;
                let offset = |character| character_starts(text).nth(character).unwrap_or(text.len());
                Ok(Self::String(text.slice(offset(range.start)..offset(range.end))))
            }
            _ => Err(Error::typ(self, "an array or a string")),
        }
    }

    fn map_values<'a, I: Iterator<Item = ValX<'a, Self>>>(self, opt: Opt, f: impl Fn(Self) -> I) -> ValX<'a, Self> {
        update_all(self, opt, &|value| f(value).next().transpose())
    }

    fn map_index<'a, I: Iterator<Item = ValX<'a, Self>>>(
        self,
        index: &Self,
        opt: Opt,
        f: impl Fn(Self) -> I,
    ) -> ValX<'a, Self> {
        update_one(self, index, opt, &|value| f(value).next().transpose())
    }

    fn map_range<'a, I: Iterator<Item = ValX<'a, Self>>>(
        self,
        bounds: Bounds<'_>,
        opt: Opt,
        f: impl Fn(Self) -> I,
    ) -> ValX<'a, Self> {
        if self.is_null() {
            let Some(new) = created(&|value| f(value).next().transpose())? else { return Ok(self) };
            new.as_array()?;
            return Ok(new);
        }
        let Self::Array(items) = &self else { return opt.fail(self, |value| Error::typ(value, "an array").into()) };
        let range = clamp(&bounds, items.len())?;
        let _entered = enter(Part::Slice(range.clone()));
        let new = f(items[range.clone()].iter().cloned().collect()).next().transpose()?;
        let new = new.as_ref().map_or(Ok(&[][..]), Self::as_array)?;
        Ok(items[..range.start].iter().chain(new).chain(&items[range.end..]).cloned().collect())
    }

    fn as_bool(&self) -> bool {
        !matches!(self, Self::Null | Self::Absent | Self::Bool(false))
    }

    fn into_string(self) -> Self {
        if let Self::String(_) = self { self } else { Self::String(json::encode_lossy(&self)) }
    }
}

/// Returns the new value for an old one, or `None` to delete it.
type Update<'a, 'f> = &'f dyn Fn(Value) -> Result<Option<Value>, Exn<'a, Value>>;

fn update_all<'a>(value: Value, opt: Opt, update: Update<'a, '_>) -> ValX<'a, Value> {
    budget::term();
    let update_at = |at: usize, old: &Value| {
        let _entered = enter(Part::Position(at));
        update(old.clone())
    };
    match value {
        Value::Array(items) => {
            items.iter().enumerate().filter_map(|(at, item)| update_at(at, item).transpose()).collect()
        }
        Value::Object(members) => {
            let mut updated = Nested::<Members>::new();
            for (at, (name, old)) in members.iter().enumerate() {
                if let Some(new) = update_at(at, old)? {
                    updated.insert(name.clone(), new);
                }
            }
            Ok(Value::Object(updated))
        }
        other => opt.fail(other, |value| not_iterable(value).into()),
    }
}

fn update_one<'a>(value: Value, index: &Value, opt: Opt, update: Update<'a, '_>) -> ValX<'a, Value> {
    budget::term();
    match (value, index) {
        (Value::Object(members), Value::String(name)) => update_member(members, name, update),
        (Value::Array(items), Value::Number(at)) => update_element(items, at.truncated(), update),
        (null @ (Value::Null | Value::Absent), Value::String(_) | Value::Number(_)) => {
            let Some(new) = created(update)? else { return Ok(null) };
            let empty =
                if let Value::String(_) = index { Value::Object(Nested::new()) } else { Value::Array(Nested::new()) };
            update_one(empty, index, opt, &|_| Ok(Some(new.clone())))
        }
        (other, _) => opt.fail(other, |value| Error::index(value, index.clone()).into()),
    }
}

/// Returns the value for a part that does not exist, if the update gives it one.
fn created<'a>(update: Update<'a, '_>) -> Result<Option<Value>, Exn<'a, Value>> {
    Ok(update(Value::Absent)?.filter(|new| !matches!(new, Value::Absent)))
}

fn update_member<'a>(mut members: Nested<Members>, name: &Bytes, update: Update<'a, '_>) -> ValX<'a, Value> {
    budget::scan(name.len());
    let new = match members.get_index_of(name) {
        None => created(update)?,
        Some(at) => {
            let _entered = enter(Part::Position(at));
            // While the old value is not shared, the update need not copy it.
            let new = update(std::mem::take(&mut members.edit()[at]))?;
            if new.is_none() {
                budget::step(members.len() - at);
                members.edit().shift_remove_index(at);
            }
            new
        }
    };
    if let Some(new) = new {
        members.insert(name.clone(), new);
    }
    Ok(Value::Object(members))
}

fn update_element<'a>(mut items: Nested<Vec<Value>>, index: i128, update: Update<'a, '_>) -> ValX<'a, Value> {
    let at = position(index, items.len());
    let new = match at.filter(|at| *at < items.len()) {
        None => created(update)?,
        Some(at) => {
            let _entered = enter(Part::Position(at));
            let new = update(std::mem::take(&mut items.edit()[at]))?;
            if new.is_none() {
                budget::scan((items.len() - at) * size_of::<Value>());
                items.edit().remove(at);
            }
            new
        }
    };
    if let Some(new) = new {
        items.set(at.ok_or_else(|| Error::str(format_args!("the index {index} is out of bounds")))?, new);
    }
    Ok(Value::Array(items))
}

fn not_iterable(value: Value) -> Error {
    Error::typ(value, "an array or an object")
}

/// A negative index counts from the end.
fn position(index: i128, length: usize) -> Option<usize> {
    usize::try_from(if index < 0 { index + length as i128 } else { index }).ok()
}

fn clamp(bounds: &Bounds<'_>, length: usize) -> Outcome<Range<usize>> {
    let resolve = |bound: Option<&Value>, default: usize| -> Outcome<usize> {
        let Some(bound) = bound.filter(|bound| !bound.is_null()) else { return Ok(default) };
        Ok(position(bound.as_number()?.truncated().min(length as i128), length).unwrap_or(0))
    };
    let start = resolve(bounds.start, 0)?;
    Ok(start..resolve(bounds.end, length)?.max(start))
}

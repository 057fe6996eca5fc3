//! Reads and sets the parts of a value. As in jq, the key of a slice is an object with `start` and `end`.

use std::ops::Range;

use super::budget;
use super::value::{Error, Members, Nested, Outcome, Value, character_starts};

impl Value {
    /// Returns the keys and values of an array or an object.
    pub(super) fn entries(&self) -> Outcome<impl Iterator<Item = (Self, &Self)>> {
        if !matches!(self, Self::Array(_) | Self::Object(_)) {
            return Err(Error::typ(self.clone(), "an array or an object"));
        }

        Ok((0_usize..).map_while(move |at| {
            budget::step(1);
            match self {
                Self::Array(items) => items.get(at).map(|item| (Self::integer(at), item)),
                Self::Object(members) => members.get_index(at).map(|(name, value)| (Self::String(name.clone()), value)),
                _ => None,
            }
        }))
    }

    pub(super) fn index(&self, key: &Self) -> Outcome {
        budget::step(1);

        Ok(match (self, key) {
            (Self::Object(members), Self::String(name)) => members.find(name).cloned().unwrap_or_default(),
            (Self::Array(items), Self::Number(at)) => {
                position(at.truncated(), items.len()).and_then(|at| items.get(at)).cloned().unwrap_or_default()
            }
            (Self::Array(items), Self::Object(bounds)) => {
                let range = slice(bounds, items.len())?;
                items[range].iter().cloned().collect()
            }
            (Self::Array(_), Self::Array(part)) => {
                let windows = self.as_array()?.windows(part.len().max(1)).enumerate();
                windows.filter(|(_, window)| *window == &part[..]).map(|(at, _)| Self::integer(at)).collect()
            }
            (Self::String(text), Self::Object(bounds)) => {
                let range = slice(bounds, character_starts(text).count())?;
                let offset = |character| character_starts(text).nth(character).unwrap_or(text.len());
                Self::String(text.slice(offset(range.start)..offset(range.end)))
            }
            (Self::Null, Self::String(_) | Self::Number(_) | Self::Object(_)) => Self::Null,
            _ => return Err(Error::index(self.clone(), key.clone())),
        })
    }

    pub(super) fn set_path(self, path: &[Self], new: Self) -> Outcome {
        let Some((key, rest)) = path.split_first() else { return Ok(new) };
        self.change(key, |old| old.set_path(rest, new))
    }

    /// Replaces or creates one part. The old one is moved out, so that changing it needs no copy.
    pub(super) fn change(self, key: &Self, change: impl FnOnce(Self) -> Outcome) -> Outcome {
        budget::term();

        match (self, key) {
            (Self::Null, Self::String(_)) => Self::Object(Nested::new()).change(key, change),
            (Self::Null, Self::Number(_) | Self::Object(_)) => Self::Array(Nested::new()).change(key, change),
            (Self::Object(mut members), Self::String(name)) => {
                let old = members.edit().get_mut(name).map(std::mem::take).unwrap_or_default();
                members.insert(name.clone(), change(old)?);
                Ok(Self::Object(members))
            }
            (Self::Array(mut items), Self::Number(index)) => {
                let at = position(index.truncated(), items.len());
                let at = at.ok_or_else(|| Error::str(format_args!("the index {key} is out of bounds")))?;
                let old = items.edit().get_mut(at).map(std::mem::take).unwrap_or_default();
                items.set(at, change(old)?);
                Ok(Self::Array(items))
            }
            (Self::Array(items), Self::Object(bounds)) => {
                let range = slice(bounds, items.len())?;
                let new = change(items[range.clone()].iter().cloned().collect())?;
                Ok(items[..range.start].iter().chain(new.as_array()?).chain(&items[range.end..]).cloned().collect())
            }
            (other, _) => Err(Error::index(other, key.clone())),
        }
    }
}

/// A negative index counts from the end.
pub(super) fn position(index: i128, length: usize) -> Option<usize> {
    usize::try_from(if index < 0 { index + length as i128 } else { index }).ok()
}

pub(super) fn slice(bounds: &Nested<Members>, length: usize) -> Outcome<Range<usize>> {
    let length = length as f64;
    let resolve = |name: &[u8], default: f64| -> Outcome<f64> {
        let bound = bounds.find(name).ok_or_else(|| Error::str("a slice needs `start` and `end`"))?;
        let bound = if bound.is_null() { default } else { bound.as_number()?.to_f64() };
        Ok((if bound < 0.0 { bound + length } else { bound }).clamp(0.0, length))
    };

    let start = resolve(b"start", 0.0)? as usize;
    Ok(start..(resolve(b"end", length)?.ceil() as usize).max(start))
}

//! Field tables, which hold headers and arguments.

use bytes::{Bytes, BytesMut};

use super::value::deeper;
use super::wire::{Field, put_sized, take_long_string};
use super::{DecodeError, Value};

/// Named values in the order in which they were added. Equality ignores that order.
///
/// A client may repeat a name. As in RabbitMQ, the first entry then counts.
#[derive(Clone, Debug, Default)]
pub struct Table {
    pub(super) entries: Vec<(Bytes, Value)>,
}

impl Table {
    /// Returns the value of a name, by a linear search.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Value> {
        self.position(name).map(|position| &self.entries[position].1)
    }

    /// Adds or replaces a value. The name must fit into a short string.
    pub fn insert(&mut self, name: &str, value: impl Into<Value>) {
        match self.position(name) {
            Some(position) => self.entries[position].1 = value.into(),
            None => self.entries.push((Bytes::copy_from_slice(name.as_bytes()), value.into())),
        }
    }

    /// Removes every entry of a name, and returns its value.
    pub fn remove(&mut self, name: &str) -> Option<Value> {
        let (_, value) = self.entries.remove(self.position(name)?);
        self.entries.retain(|(other, _)| other != name);

        Some(value)
    }

    /// Returns the entries.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&Bytes, &Value)> + ExactSizeIterator {
        self.entries.iter().map(|(name, value)| (name, value))
    }

    /// Returns the number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns whether the table has no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Appends the length and the entries.
    pub fn encode(&self, out: &mut BytesMut) {
        put_sized(out, |out| {
            for (name, value) in &self.entries {
                name.put(out);
                value.encode(out);
            }
        });
    }

    /// Takes a length and the entries.
    ///
    /// # Errors
    ///
    /// If the input is truncated, has an unknown type or nests too deep.
    pub fn decode(input: &mut Bytes) -> Result<Self, DecodeError> {
        Self::decode_within(input, 0)
    }

    /// `depth` is the number of tables and arrays around the table.
    pub(super) fn decode_within(input: &mut Bytes, depth: usize) -> Result<Self, DecodeError> {
        let depth = deeper(depth)?;
        let mut encoded = take_long_string(input)?;

        let mut entries = Vec::new();
        while !encoded.is_empty() {
            let name = Bytes::take(&mut encoded)?;
            entries.push((name, Value::decode_within(&mut encoded, depth)?));
        }

        Ok(Self { entries })
    }

    fn position(&self, name: &str) -> Option<usize> {
        self.entries.iter().position(|(other, _)| other == name)
    }

    fn sorted(&self) -> Vec<&(Bytes, Value)> {
        let mut entries: Vec<_> = self.entries.iter().collect();
        entries.sort_by(|a, b| a.0.cmp(&b.0));
        entries
    }
}

impl PartialEq for Table {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.sorted() == other.sorted()
    }
}

impl FromIterator<(Bytes, Value)> for Table {
    fn from_iter<I: IntoIterator<Item = (Bytes, Value)>>(entries: I) -> Self {
        Self { entries: entries.into_iter().collect() }
    }
}

//! A list of patterns with values, in which the first match applies.

use std::sync::{Arc, OnceLock};

use kubemq_broker::wildcard::PatternIndex;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Wildcard patterns with their values, in order of precedence. It is serialized as a list of pairs. Clones share it.
#[derive(Clone, Debug)]
pub struct PatternList<T>(Option<Arc<Entries<T>>>);

#[derive(Debug)]
struct Entries<T> {
    list: Vec<(String, T)>,
    /// Built by the first lookup, because many lists are only read or compared.
    index: OnceLock<PatternIndex<usize>>,
}

impl<T> PatternList<T> {
    /// Returns whether there is no pattern.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns all patterns with their values.
    #[must_use]
    pub fn entries(&self) -> &[(String, T)] {
        self.0.as_ref().map_or(&[], |entries| &entries.list)
    }

    /// Returns the first entry whose pattern matches `name`.
    #[must_use]
    pub fn first_match(&self, name: &str) -> Option<&(String, T)> {
        self.entries().get(self.index()?.first_match(name)?)
    }

    /// Returns the entries whose patterns match `name`, in no particular order.
    pub fn matching<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a (String, T)> {
        let positions = self.index().into_iter().flat_map(move |index| index.matching(name));

        positions.map(|position| &self.entries()[*position])
    }

    fn index(&self) -> Option<&PatternIndex<usize>> {
        let Entries { list, index } = self.0.as_deref()?;

        Some(index.get_or_init(|| PatternIndex::of_positions(list.iter().map(|(pattern, _)| pattern.as_str()))))
    }
}

impl<T> Default for PatternList<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T> From<Vec<(String, T)>> for PatternList<T> {
    fn from(list: Vec<(String, T)>) -> Self {
        Self((!list.is_empty()).then(|| Arc::new(Entries { list, index: OnceLock::new() })))
    }
}

impl<T: PartialEq> PartialEq for PatternList<T> {
    fn eq(&self, other: &Self) -> bool {
        self.entries() == other.entries()
    }
}

impl<T: Eq> Eq for PatternList<T> {}

impl<T: Serialize> Serialize for PatternList<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.entries().serialize(serializer)
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for PatternList<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Vec::deserialize(deserializer).map(Self::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_stored_as_its_pairs_and_the_first_match_applies() {
        let json = r#"[["a.b.c",1],[">",2],["a.b",3]]"#;
        let list: PatternList<u8> = serde_json::from_str(json).unwrap();

        assert_eq!(list.first_match("a.b"), Some(&(">".to_owned(), 2)));
        assert_eq!(serde_json::to_string(&list).unwrap(), json);
        assert_eq!(serde_json::to_string(&PatternList::<u8>::default()).unwrap(), "[]");
    }
}

//! The documents of one channel: named values that the core replicates and deletes with the channel, but does not read.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

/// The name of the document that holds the arguments with which a queue was declared.
pub const ARGUMENTS_DOCUMENT: &[u8] = b"a";

/// Memory used by a tree, excluding its entries.
const TREE_BYTES: u64 = 640;

/// Memory used per document, excluding its name and value.
const DOCUMENT_BYTES: u64 = 144;

/// The documents of a channel, sorted by name. A clone shares them until one of the two is written.
#[derive(Clone, Debug, Default)]
pub struct ChannelDocuments(Option<Arc<ByName>>);

#[derive(Clone, Debug, Default)]
struct ByName {
    values: BTreeMap<Arc<[u8]>, Bytes>,
    /// The total size of the names and values.
    bytes: u64,
}

impl ChannelDocuments {
    pub(crate) const EMPTY: Self = Self(None);

    /// Returns the value of a document, which is never empty.
    #[must_use]
    pub fn get(&self, name: &[u8]) -> Option<&Bytes> {
        self.0.as_ref()?.values.get(name)
    }

    /// Returns the documents whose names start with `prefix`, in order, with their whole names.
    pub fn list<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = (&'a [u8], &'a Bytes)> {
        self.from(prefix).take_while(move |(name, _)| name.starts_with(prefix))
    }

    /// Returns the documents from the name `first` on, in order.
    pub fn from<'a>(&'a self, first: &[u8]) -> impl Iterator<Item = (&'a [u8], &'a Bytes)> + use<'a> {
        let range = self.0.as_ref().map(|all| all.values.range::<[u8], _>((Bound::Included(first), Bound::Unbounded)));

        range.unwrap_or_default().map(|(name, value)| (&**name, value))
    }

    /// Returns whether there are no documents.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Writes a document, or removes it if the value is empty.
    pub(crate) fn put(&mut self, name: &[u8], value: &[u8]) {
        let all = Arc::make_mut(self.0.get_or_insert_default());
        let size = |value: &[u8]| (name.len() + value.len()) as u64;

        let replaced = if value.is_empty() {
            all.values.remove(name)
        } else {
            all.bytes += size(value);
            // Copy the value, because a slice would keep its whole log entry in memory.
            all.values.insert(name.into(), Bytes::copy_from_slice(value))
        };
        all.bytes -= replaced.as_deref().map_or(0, size);

        if all.values.is_empty() {
            self.0 = None;
        }
    }

    /// Returns the memory used by the documents.
    #[inline]
    pub(crate) fn index_bytes(&self) -> u64 {
        self.0.as_ref().map_or(0, |all| TREE_BYTES + all.values.len() as u64 * DOCUMENT_BYTES + all.bytes)
    }
}

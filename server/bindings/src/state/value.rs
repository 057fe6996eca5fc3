//! Values that a binding needs after a restart, such as its offset in another broker.
//!
//! Each is a catalog document, so it is replicated and backed up, and no rule, purge or consumer reaches it. It outlives
//! its binding until its space is needed.

use kubemq_broker::{Documents, Operation, OperationError};
use kubemq_formats::document::{UnreadableDocument, decode};
use kubemq_formats::names;
use kubemq_replica::Fence;
use kubemq_replica::catalog::{CatalogError, put_operation};
use serde::{Deserialize, Serialize};

use super::BindingStore;

/// The prefix of the documents.
pub(super) const PREFIX: &str = "binding-state/";
/// The second of the four segments of a value's key.
pub(super) const MARKER: &str = "place";

/// The max number of saved values. The rest of the catalog stays free for definitions and jobs.
pub const MAX_STATE_DOCUMENTS: usize = 4096;
/// The max total size of their documents.
pub const MAX_STATE_BYTES: usize = 4 << 20;

/// A saved value. The broker does not interpret its two texts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateValue {
    /// The value itself.
    pub body: String,
    /// Anything that belongs with it.
    pub metadata: String,
}

#[derive(Serialize, Deserialize)]
struct Document {
    binding: String,
    value: StateValue,
}

/// One value of one binding. Only the binding engine has access to it, so no permission is checked.
pub struct BindingState {
    pub(super) store: BindingStore,
    pub(super) binding: String,
    /// Identifies its document. Release 0.3.0 kept the value in a queue of this name.
    pub(super) key: String,
}

impl BindingStore {
    /// Returns what `binding` remembers about the thing called `name` on the server at `address`.
    #[must_use]
    pub fn binding_state(&self, binding: &str, address: &str, name: &str) -> BindingState {
        let key = [binding, MARKER, address, name].map(escape).join(".");
        debug_assert!(key.split('.').count() == 4, "escaping leaves no dot, so the keys of two values never collide");

        BindingState { store: self.clone(), binding: binding.to_owned(), key }
    }
}

impl BindingState {
    /// Returns the value that was last saved on any node, if there is one.
    ///
    /// # Errors
    ///
    /// If there is no leader, or the value cannot be read.
    pub async fn load(&self) -> Result<Option<StateValue>, CatalogError> {
        self.store.leadership.barrier().await?;
        // The queue comes first, so that a migration between the two reads does not hide the value from both.
        let queued = self.store.newest(&self.key).await;
        match decode::<Document>(&self.store.documents(), &self.document_name())? {
            Some(document) => Ok(Some(document.value)),
            None => Ok(queued?.map(|queued| queued.value)),
        }
    }

    /// Replaces the value. It is durable when this returns.
    ///
    /// # Errors
    ///
    /// If there is no space for it, the binding has a later owner than that of `fence`, or the outcome is unknown.
    pub async fn save(&self, value: StateValue, fence: Option<&Fence>) -> Result<(), CatalogError> {
        self.store.leadership.available().await?;

        let mut operations = self.write_operations(value, None)?;
        if let Some(fence) = fence {
            operations = operations.into_iter().map(|operation| fence.guard(operation)).collect();
        }

        self.store.commit(&operations).await
    }

    /// Returns the operations that make space for the document and write it. With a `revision`, it must have that one.
    pub(super) fn write_operations(
        &self,
        value: StateValue,
        revision: Option<u64>,
    ) -> Result<Vec<Operation>, OperationError> {
        let document = Document { binding: self.binding.clone(), value };
        let bytes = serde_json::to_vec(&document).map_err(|_| OperationError::Malformed)?.len();
        let mut operations = self.evictions(bytes)?;
        operations.push(put_operation(&self.document_name(), revision, Some(&document))?);
        Ok(operations)
    }

    /// Returns the removals after which a document of this size fits: the values of deleted bindings, oldest first.
    fn evictions(&self, document_bytes: usize) -> Result<Vec<Operation>, OperationError> {
        let documents = self.store.documents();
        let own = self.document_name();
        let mut others: Vec<_> = documents.list(PREFIX).filter(|(name, _)| **name != own[PREFIX.len()..]).collect();
        let mut count = others.len() + 1;
        let mut bytes = others.iter().map(|(_, other)| other.value.len()).sum::<usize>() + document_bytes;
        let fits = |count, bytes| count <= MAX_STATE_DOCUMENTS && bytes <= MAX_STATE_BYTES;
        if fits(count, bytes) {
            return Ok(Vec::new());
        }
        let existing = self.store.gateway.bindings().binding_sources().ok_or(OperationError::CatalogFull)?;
        others.sort_by_key(|(_, other)| other.revision);
        let mut removals = Vec::new();
        let mut evicted = Vec::new();
        for (name, other) in others {
            let Ok(Document { binding, .. }) = serde_json::from_slice(&other.value) else { continue };
            if binding == self.binding || existing.contains_key(&binding) {
                continue;
            }
            removals.push(put_operation::<()>(&format!("{PREFIX}{name}"), Some(other.revision), None)?);
            evicted.push(binding);
            count -= 1;
            bytes -= other.value.len();
            if fits(count, bytes) {
                tracing::warn!(bindings = ?evicted, "removing the saved state of deleted bindings to make space");
                return Ok(removals);
            }
        }
        Err(OperationError::CatalogFull)
    }

    pub(super) fn document_name(&self) -> String {
        names::shortened(PREFIX, &self.key, "")
    }
}

/// Reads a document as a saved value, if it has the name of one.
pub(crate) fn check_document(documents: &Documents, name: &str) -> Result<(), UnreadableDocument> {
    if name.starts_with(PREFIX) { kubemq_formats::document::check::<Document>(documents, name) } else { Ok(()) }
}

/// Escapes a string to the characters allowed in a queue name. Different strings never collide.
pub(super) fn escape(text: &str) -> String {
    let character = |character: char| {
        let is_plain = character.is_ascii_alphanumeric() || character == '-';
        if is_plain { character.to_string() } else { format!("_{:x}_", u32::from(character)) }
    };
    text.chars().map(character).collect()
}

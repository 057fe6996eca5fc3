//! The key that signed a caller's token.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Tells whether the node still accepts the tokens of one key. Clones refer to the same key.
#[derive(Clone, Debug, Default)]
pub struct TokenKey {
    is_removed: Arc<AtomicBool>,
}

impl TokenKey {
    /// Records that the key is no longer among the node's keys.
    pub fn mark_removed(&self) {
        self.is_removed.store(true, Ordering::SeqCst);
    }

    /// Returns whether the key was removed.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.is_removed.load(Ordering::SeqCst)
    }
}

impl PartialEq for TokenKey {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.is_removed, &other.is_removed)
    }
}

impl Eq for TokenKey {}

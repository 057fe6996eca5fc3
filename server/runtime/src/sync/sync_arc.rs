//! A shared pointer for the large structures that most tasks hold.

use std::ops::Deref;
use std::sync::Arc;

/// An [`Arc`] whose value was checked to be `Send` and `Sync` once, when it was created.
///
/// With a plain `Arc`, the compiler proves this again for every `async` function that holds one, through all fields of
/// all nested types. For the gateway and the replica that took most of the time to compile the crates above the node.
pub struct SyncArc<T>(Arc<T>);

impl<T: Send + Sync> SyncArc<T> {
    /// Moves `value` to the heap.
    pub fn new(value: T) -> Self {
        Self(Arc::new(value))
    }
}

// SAFETY: `new` is the only constructor, and it requires the bounds under which `Arc<T>` is `Send`.
#[expect(unsafe_code, reason = "the constructor checks the bounds")]
unsafe impl<T> Send for SyncArc<T> {}

// SAFETY: `new` is the only constructor, and it requires the bounds under which `Arc<T>` is `Sync`.
#[expect(unsafe_code, reason = "the constructor checks the bounds")]
unsafe impl<T> Sync for SyncArc<T> {}

impl<T> Clone for SyncArc<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Deref for SyncArc<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

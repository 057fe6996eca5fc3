//! What a caller's login depends on: the key that signed its token, or its password.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Tells whether the node still accepts one token key or one password. Clones refer to the same one.
#[derive(Clone, Debug, Default)]
pub struct LoginKey(Arc<KeyState>);

#[derive(Debug, Default)]
struct KeyState {
    is_removed: AtomicBool,
    is_previous_password: AtomicBool,
}

impl LoginKey {
    /// Records that the node no longer accepts it.
    pub fn mark_removed(&self) {
        self.0.is_removed.store(true, Ordering::SeqCst);
    }

    /// Returns whether it was removed.
    #[must_use]
    #[inline]
    pub fn is_removed(&self) -> bool {
        self.0.is_removed.load(Ordering::SeqCst)
    }

    /// Records whether it is a password that stays valid beside a newer one.
    pub fn set_previous_password(&self, is_previous: bool) {
        self.0.is_previous_password.store(is_previous, Ordering::Relaxed);
    }

    /// Returns whether it is a password that stays valid beside a newer one.
    #[must_use]
    pub fn is_previous_password(&self) -> bool {
        self.0.is_previous_password.load(Ordering::Relaxed)
    }
}

impl PartialEq for LoginKey {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for LoginKey {}

//! What the broker keeps for its bindings, out of the reach of clients and rules.

mod handover;
mod legacy;
mod prefetched;
mod sources;
pub(crate) mod state;
mod takeover;
#[cfg(test)]
mod tests;

pub use self::handover::{flush_releases, is_silent_holder};
pub use self::prefetched::QueueWatch;
pub(super) use self::sources::SourcesCache;
pub use self::sources::{SOURCES_DOCUMENT, Sources};
pub use self::state::{BindingState, MAX_STATE_BYTES, MAX_STATE_DOCUMENTS, StateValue};

use super::Gateway;

/// The operations on what the broker keeps for bindings.
#[derive(Clone, Copy)]
pub struct BindingStore<'a> {
    gateway: &'a Gateway,
}

impl Gateway {
    /// Returns the operations on what the broker keeps for bindings.
    #[must_use]
    pub fn bindings(&self) -> BindingStore<'_> {
        BindingStore { gateway: self }
    }
}

//! What the gateway must know about the bindings of the cluster: which exist, and which messages they have prefetched.

mod prefetched;
mod sources;

pub(super) use self::sources::SourcesCache;
pub use self::sources::{SOURCES_DOCUMENT, Sources};
use super::Gateway;

/// The bindings of all members, as far as this node knows them.
#[derive(Clone, Copy)]
pub struct KnownBindings<'a> {
    gateway: &'a Gateway,
}

impl Gateway {
    /// Returns the bindings of all members, as far as this node knows them.
    #[must_use]
    pub fn bindings(&self) -> KnownBindings<'_> {
        KnownBindings { gateway: self }
    }
}

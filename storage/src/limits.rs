//! The fixed limits of this crate, by module, for the list of limits in the manual. Each is defined where it is used.
#![expect(missing_docs, reason = "each constant is documented where it is defined")]

pub mod index {
    pub use crate::index::MAX_BLOCK_BYTES;
}

pub mod index_writer {
    pub use crate::index::writer::{MAX_QUEUED_BYTES, MAX_QUEUED_REQUESTS};
}

pub mod log_files {
    pub use crate::log::files::MAX_OPEN_FILES;
}

pub mod page_cache {
    pub use crate::log::page_cache::MAX_READ_CACHE_BYTES;
}

pub mod reader {
    pub use crate::log::read_ahead::{MAX_READ_AHEAD_BYTES, SEQUENTIAL_READ_BYTES};
    pub use crate::log::rows::cache::MAX_ROW_CACHE_BYTES;
}

pub mod snapshot {
    pub use crate::snapshot::{MAX_CHUNK_BYTES, MAX_META_BYTES};
}

pub mod snapshot_files {
    pub use crate::snapshot::files::KEPT_SNAPSHOTS;
}

pub mod spares {
    pub use crate::log::spares::{MAX_RECYCLABLE_FILES, RECYCLE_TIMEOUT, SPARE_SEGMENTS};
}

pub mod sync_lag {
    pub use crate::log::sync_lag::EARLY_SYNC_BYTES;
}

//! The fixed limits of this crate, for the list of limits in the manual. Each is defined where it is used.
//!
//! A limit that another module exports is not repeated here.
#![expect(missing_docs, reason = "each constant is documented where it is defined")]

pub mod corruption {
    pub use crate::replication::corruption::MAX_REPORTED;
}

pub mod disk_space {
    pub use crate::replication::disk_space::REJECTION_TTL;
}

pub mod entry_times {
    pub use crate::replication::reads::entry_times::MAX_ENTRY_TIMES;
}

pub mod followers {
    pub use crate::links::followers::CLAIM_TIMEOUT;
}

pub mod in_flight {
    pub use crate::dispatch::in_flight::MAX_IN_FLIGHT;
}

pub mod member {
    pub use crate::dispatch::subscriptions::member::MAX_RECENT_SPANS;
}

pub mod outbox {
    pub use crate::replication::outbox::{
        DEEP_WINDOW, LEASE_TIMEOUT, MAX_PENDING_BYTES, MAX_PENDING_OPERATIONS, MAX_UNCONFIRMED_BYTES, WINDOW,
    };
}

pub mod packs {
    pub use crate::replication::reads::chunks::{
        DOWNLOAD_WAIT_TIMEOUT, MAX_CHUNK_CACHE_BYTES, MAX_DOWNLOADS, MAX_PENDING_DOWNLOADS, MIN_CHUNK_CACHE_BYTES,
    };
    pub use crate::replication::reads::pack_cache::{MAX_PACK_CACHE_BYTES, MIN_PACK_CACHE_BYTES};
}

pub mod rules {
    pub use crate::dispatch::queue::MAX_SKIPPED_PER_TURN;
}

pub mod subscriptions {
    pub use crate::dispatch::subscriptions::{MAX_EVENTS_PER_TURN, MAX_SILENT_CHECKS};
}

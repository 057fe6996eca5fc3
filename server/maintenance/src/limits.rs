//! The fixed limits of maintenance, for the list of limits in the manual. Each is defined where it is used.
#![expect(missing_docs, reason = "each constant is documented where it is defined")]

pub mod audit {
    pub use crate::retention::MAX_AUDIT_BYTES;
}

pub mod kafka {
    pub use crate::retention::PRODUCER_TTL;
    pub use crate::transactions::{TRANSACTIONAL_ID_TTL, TRANSACTIONAL_IDS_INDEX_PERCENT};
}

pub mod packs {
    pub use crate::packing::{
        MAX_COMPACTION_KEYS, MAX_OBJECT_BYTES, MAX_UNUSED_OBJECTS, MIN_OBJECT_BYTES, MIN_PACK_BYTES,
        MIN_PACKED_RETENTION, SMALL_OBJECT_BYTES, SWEEP_WINDOW_BYTES, UPLOAD_TIMEOUT,
    };
}

pub mod scrub {
    pub use crate::repair::scrub::MAX_KNOWN_CORRUPTIONS;
}

//! The fixed limits of this crate, for the list of limits in the manual. Each is defined where it is used.

pub use crate::channel_stats::{MAX_LABELED_CHANNELS, MAX_LABELED_SUBSCRIBERS};
pub use crate::lines::MAX_BUFFERED_BYTES as MAX_BUFFERED_LOG_BYTES;
pub use crate::traces::MAX_QUEUED_SPANS;

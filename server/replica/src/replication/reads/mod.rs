//! Reading what is stored: lookups in the index, and bodies, events and packs from the log. Nothing here changes the
//! replicated state or checks a permission.
//!
//! A body is addressed by its entry and part number, wherever it is. Reclamation (`raft/src/machine/reclaim`), a resync
//! and a restore move bodies to *body files* (`storage/src/log/bodies`). Memory holds a few ranges of entries for each
//! of those, and one position per 64 KiB of the log. The exact positions are in each file's footer, whose pages are
//! loaded on demand into one bounded cache (`storage/src/log/rows`). A read takes only the bytes around its parts,
//! until the consumer has shown that it uses most of the log (`storage/src/log/reader`).
//!
//! The state lists its references in log order, so reclamation, a resync and a backup each make one pass over the log.
//!
//! Subscribers, bindings, Kafka fetches, searches, browsing and export read stored events through one `EventReader`
//! (`replication/reads/events`). The caller plans a read from the index, reserves its memory in the response budget,
//! and then reads. All partitions of a fetch share one pass in log order (`replication/reads/bodies.rs`), as do the
//! messages of a receive from an old backlog (in `server/gateway`). An event that cannot be read is looked up
//! again, then requested from the other nodes. It is skipped only if it was removed, or is lost on every node.
//!
//! Offloaded blocks come through a cache of downloads (`replication/reads/chunks`). The caller waits for its first ones
//! before it reserves memory, and the read ends where it would have to wait again.

pub(crate) mod bodies;
pub(crate) mod body_recovery;
pub(crate) mod chunks;
pub(crate) mod entry_times;
pub(crate) mod events;
pub(crate) mod index;
pub(crate) mod message_sizes;
pub(crate) mod pack_cache;
pub(crate) mod packs;
mod positions;
pub(crate) mod store;

pub use self::bodies::{RangeRead, ranges_of, read_in_log_order};
pub use self::body_recovery::Recovered;
pub use self::chunks::ChunkCacheOptions;
pub use self::entry_times::EntryTimes;
pub use self::events::{Events, ReadPlan};
pub use self::packs::{EXACT_LOOKUP_TIMEOUT, Loaded, Precision, Target, TopicPack};
pub use super::corruption::{MessageLocation, Unreadable};

//! The broker's pure core: committed operations go in, responses and effects come out.
//!
//! [`State::apply`] is deterministic. It reads no clock, uses no randomness, touches no file or socket, and never
//! blocks, fails or panics, so every node that applies the same entries reaches the same state. Bodies are not kept
//! here: a message is a reference to the log entry and the part of that entry that contains it.
//!
//! The modules are layers, listed here from the top. A module may use only the layers below its own, which
//! `tests/layers` checks.
//!
//! | Layer | Job |
//! |---|---|
//! | `state` | The [`State`], its operations, its snapshots and its memory |
//! | `channel`, `timers`, `catalog`, `origins`, `keys`, `producers`, `transactions`, `first_sequences` | The parts of the state |
//! | `runs`, `packed`, `due_window`, `topic`, `quota_table` | The index of a channel's messages; its packed prefix; the delayed messages that are due next; a channel as a Kafka topic; the usage of quotas |
//! | `effect`, `copies`, `jobs`, `packed_sizes` | The results of applying an entry; the messages that were stored again; a queue's keys, waits and leases; the sizes of packed events |
//! | `operation` | The changes that entries contain, and their encoding |
//! | `cursors`, `options`, `sequences`, `timer`, `groups`, `time_index`, `clock_history`, `pack`, `pending_offsets` | Values that operations and the state share |
//! | `objects`, `quota` | The objects of offloaded packs; the limits of a quota |
//! | `codec` | The encoding of numbers and strings |
//! | `name`, `reference`, `settled`, `failed_deliveries`, `start_history`, `channel_documents`, [`wildcard`] | Names and their patterns, locations in the log, marks on sequences, and the documents of a channel |
//! | [`limits`], `levels`, `hash` | Constants, and the hasher of the tables |

mod catalog;
mod channel;
mod channel_documents;
mod clock_history;
mod codec;
mod copies;
mod cursors;
mod due_window;
mod effect;
mod failed_deliveries;
mod first_sequences;
mod groups;
mod hash;
mod jobs;
mod keys;
mod levels;
pub mod limits;
mod name;
mod objects;
mod operation;
mod options;
mod origins;
mod pack;
mod packed;
mod packed_sizes;
mod pending_offsets;
mod producers;
mod quota;
mod quota_table;
mod reference;
mod runs;
mod sequences;
mod settled;
mod start_history;
mod state;
mod time_index;
mod timer;
mod timers;
mod topic;
mod transactions;
pub mod wildcard;

pub use catalog::{BACKUPS, Document, Documents, TOPIC_PREFIX};
pub use channel::{
    BatchSlice, CertainSize, Channel, ChannelKafka, ChannelPacks, Location, Lookup, MessageRange, Piece, PieceKind,
    Totals,
};
pub use channel_documents::{ARGUMENTS_DOCUMENT, ChannelDocuments};
pub use clock_history::{ClockChange, ClockHistory};
pub use codec::DecodeError;
pub use copies::{KeyedCounts, MessageCopy};
pub use cursors::{CursorInfo, Start, StartRequest, SubscriberKey};
pub use effect::{Applied, BatchOutcome, BatchResponse, BlockKey, Effect, OperationError, Outcome};
pub use groups::{Group, Groups};
pub use jobs::{Jobs, KeyState, Lease};
pub use levels::{FIRST_LEVEL, Feature, MIN_LEVEL, NEWEST_LEVEL};
pub use limits::Limits;
pub use name::{AUDIT_CHANNEL, ChannelId, Kind, Name, NameError};
pub use objects::{OBJECT_FOLDER, ObjectId, PackObject, RetiredObject, UnusedObjects};
pub use operation::{
    AddPack, Append, BatchCodec, BatchId, Condition, CopyRecords, Deferral, DropReason, Freed, JobOperation,
    KafkaOperation, LeaseGuard, LoggedMessage, MoveItem, MoveMode, NewPack, Offload, OffsetSender, Operation,
    PACK_PART_HEADER, PackOperation, PackShare, ProducerEpoch, ReplacePacks, RequestOrigin, RouteHeader, SetCursor,
    SetQuota, SetTopic, SplitSpan, Step, Target, Targets, TransactionOperation, WaitScope, put_publish_header,
    put_route_header,
};
pub use options::{
    Arrival, ArrivalParts, Cause, Death, Dedup, DeliveryOrder, KeyHash, PublishOptions, QueueKey, RecordOptions, Unique,
};
pub use origins::BatchView;
pub use pack::{CleanPoint, Pack, PackSummary, PackedRange, Size};
pub use quota::{
    ChannelLimits, DEAD_LETTER_SUFFIX, QUOTA_PREFIX, Quota, QuotaExceeded, QuotaLimit, QuotaName, QuotaUsage,
};
pub use quota_table::QuotaSet;
pub use reference::{Reference, Stored};
pub use runs::{Run, decode_run_block};
pub use sequences::Sequences;
pub use state::State;
pub use state::audit::AUDIT_ID;
pub use state::expiries::ExpiryKey;
pub use state::kafka::KafkaView;
pub use state::kafka::active_producers::ActiveProducer;
pub use state::kafka::partition::Partition;
pub use state::kafka::sources::{Cutover, MirrorSource};
pub use state::memory::EvictionCursor;
pub use state::packs::PackView;
pub use state::referenced::{ReferenceWalk, ReferencedRange};
pub use state::restore::SnapshotLoader;
pub use state::snapshot::{Snapshot, SnapshotChunks};
pub use state::snapshot_format::RestoreError;
pub use state::snapshot_reader::{SnapshotBlocks, WalkStep};
pub use time_index::{EventTimes, TimeSpan};
pub use timer::{Scheduled, TimerRef};
pub use timers::{Delayed, DelayedPage, DelayedPosition, Due, SEALED_TIMERS_BYTES};
pub use transactions::{Ending, OpenTransaction, TransactionalId, Transactions};

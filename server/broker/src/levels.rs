//! The protocol levels. An operation may be proposed only once the level that added it has been reached.

/// The level of a state that was never raised. Every release can apply its operations.
pub const FIRST_LEVEL: u32 = 2;
/// The level that added documents and chains.
pub const CATALOG_LEVEL: u32 = 3;
/// The level that added what channel rules need: bounds, backoff, de-duplication, delivery order and cancellation.
pub const RULES_LEVEL: u32 = 4;
/// The level that added recorded dead letters, returns to work, the state of bindings, control over stuck work, and
/// Kafka's topics, producers and groups.
pub const CONTROL_LEVEL: u32 = 5;
/// The level that adds what offsets and queues remember about their clients.
pub const CLIENT_LEVEL: u32 = 6;
/// The level that adds packs.
pub const PACK_LEVEL: u32 = CLIENT_LEVEL;
/// The level that adds Kafka's transactions.
pub const TRANSACTION_LEVEL: u32 = CLIENT_LEVEL;
/// The level that adds the history of clock offsets, which keeps the timestamps of stored messages from changing.
pub const CLOCK_LEVEL: u32 = 7;
/// The level from which the leader decides whether a send fits on the disks.
pub const ADMISSION_LEVEL: u32 = 8;
/// The level at which a link announces each member of a pub/sub group, and reports the requests that were dropped.
pub const GROUP_MEMBER_LEVEL: u32 = ADMISSION_LEVEL;
/// The level that adds the count of leader changes to the epoch that Kafka clients see.
pub const LEADER_CHANGE_LEVEL: u32 = ADMISSION_LEVEL;
/// The level from which each node records its default receive limit.
pub const DEFAULT_LIMIT_LEVEL: u32 = ADMISSION_LEVEL;
/// The highest level whose operations this program can apply.
pub const NEWEST_LEVEL: u32 = ADMISSION_LEVEL;

//! Limits: channels and the index.

use kubemq_broker::limits as broker;

use crate::config::keys;
use crate::limits::Limit;
use crate::limits::LimitValue::{Configured, Fixed};
use crate::quantity::Quantity::{Bytes, Count};

pub(super) static LIMITS: &[Limit] = &[
    Limit {
        value: Fixed(Count(kubemq_proto::validate::MAX_NAME_BYTES as u64)),
        what: "bytes in the name of a stored channel, a client or a group",
        reached: "rejected as a malformed name",
        metric: "kubemq_errors_count",
        test: "the_length_of_a_name_is_bounded",
    },
    Limit {
        value: Fixed(Count(broker::MAX_NAME_BYTES as u64)),
        what: "bytes in a name inside a stored operation",
        reached: "the operation is rejected as malformed",
        metric: "none: clients reach the previous limit first",
        test: "names_are_validated",
    },
    Limit {
        value: Fixed(Bytes(kubemq_proto::validate::MAX_SUBJECT_BYTES as u64)),
        what: "bytes in the name of a pub/sub channel",
        reached: "rejected as a malformed name",
        metric: "kubemq_errors_count",
        test: "huge_names_and_reply_tokens_are_rejected",
    },
    Limit {
        value: Configured(&keys::INDEX),
        what: "memory for the index",
        reached: "cold blocks are evicted to disk; if nothing can be evicted, sends are rejected, but settlements are not",
        metric: "kubemq_buffer_used{buffer=\"index_bytes\"}",
        test: "sends_are_rejected_at_the_limit_until_settlements_free_memory",
    },
    Limit {
        value: Configured(&keys::MAX_CHANNELS),
        what: "stored channels (queues and events store); by default it follows the memory limit",
        reached: "a send to a new channel is rejected, and a warning is logged",
        metric: "kubemq_buffer_used{buffer=\"channels\"}",
        test: "the_limit_on_channels_is_a_setting",
    },
    Limit {
        value: Fixed(Count(broker::MAX_ORIGINS)),
        what: "nodes whose recent batches are remembered for deduplication",
        reached: "the node that has been idle longest is forgotten",
        metric: "none: no cluster has that many nodes",
        test: "the_longest_idle_origin_is_evicted",
    },
    Limit {
        value: Fixed(Count(broker::BATCHES_KEPT as u64)),
        what: "batches per node whose results are remembered for retries",
        reached: "a retry of an older batch is rejected",
        metric: "none: a node never has more batches in flight",
        test: "only_the_next_batch_is_applied_and_the_last_four_are_deduplicated",
    },
    Limit {
        value: Fixed(Count(broker::MAX_CURSORS_PER_CHANNEL as u64)),
        what: "offsets of clients and groups stored for one channel",
        reached: "new clients and groups are rejected",
        metric: "kubemq_index_memory_bytes",
        test: "a_channel_rejects_cursors_over_its_limit",
    },
    Limit {
        value: Fixed(Count(broker::MAX_SEQUENCE_RANGES as u64)),
        what: "message ranges in one settlement",
        reached: "the settlement is split; a longer one is malformed",
        metric: "none: operations are split beforehand",
        test: "lists_over_their_limit_are_malformed",
    },
    Limit {
        value: Fixed(Count(broker::MAX_MOVE_ITEMS as u64)),
        what: "messages in one move",
        reached: "the move is split; a longer one is malformed",
        metric: "none: operations are split beforehand",
        test: "lists_over_their_limit_are_malformed",
    },
    Limit {
        value: Fixed(Count(broker::MAX_RELEASE_TIMERS as u64)),
        what: "delayed messages released by one operation",
        reached: "the next operation releases the rest; a longer one is malformed",
        metric: "kubemq_timers",
        test: "lists_over_their_limit_are_malformed",
    },
    Limit {
        value: Fixed(Count(broker::DUE_WINDOW_TIMERS as u64)),
        what: "upcoming delayed messages that the leader tracks in order",
        reached: "the next ones are loaded when half of these have been released",
        metric: "kubemq_timers",
        test: "due_timers_are_returned_in_bounded_batches",
    },
    Limit {
        value: Fixed(Count(broker::ENTRY_BOUND)),
        what: "log entries over the lifetime of a cluster",
        reached: "sends are rejected",
        metric: "kubemq_raft_applied_index",
        test: "out_of_range_entries_and_parts_are_rejected",
    },
    Limit {
        value: Fixed(Bytes(broker::MAX_SNAPSHOT_RECORD_BYTES as u64)),
        what: "size of one snapshot record",
        reached: "a larger record is treated as corruption",
        metric: "none: larger records are never written",
        test: "an_oversized_record_is_corruption",
    },
];

//! Limits: Kafka topics, producers and groups.

use kubemq_broker::limits as broker;
use kubemq_node::limits as node;

use crate::config::keys;
use crate::limits::Limit;
use crate::limits::LimitValue::{Configured, Fixed};
use crate::quantity::Quantity::{Bytes, Count, Time};

pub(super) static LIMITS: &[Limit] = &[
    Limit {
        value: Fixed(Count(broker::MAX_APPEND_RECORDS as u64)),
        what: "records of a Kafka batch that are stored atomically",
        reached: "the batch is stored in parts; before protocol version 6, it fails with MESSAGE_TOO_LARGE",
        metric: "none: the client gets a response",
        test: "a_batch_in_parts_is_stored_once",
    },
    Limit {
        value: Fixed(Count(broker::MAX_BATCH_RECORDS as u64)),
        what: "records in one Kafka batch",
        reached: "the batch fails with MESSAGE_TOO_LARGE",
        metric: "none: the client gets an error",
        test: "kafka_batches_are_bounded_and_the_largest_are_stored_whole",
    },
    Limit {
        value: Fixed(Bytes(node::kafka::MAX_STORED_BATCH_BYTES as u64)),
        what: "size of one Kafka batch once its records are stored as events",
        reached: "the batch fails with MESSAGE_TOO_LARGE",
        metric: "none: the client gets an error",
        test: "kafka_batches_are_bounded_and_the_largest_are_stored_whole",
    },
    Limit {
        value: Fixed(Count(broker::MAX_PARTITIONS as u64)),
        what: "partitions of a Kafka topic",
        reached: "the request fails with INVALID_PARTITIONS",
        metric: "none: the client gets an error",
        test: "partitions_only_grow_and_up_to_their_limit",
    },
    Limit {
        value: Configured(&keys::KAFKA_MAX_MESSAGE_BYTES),
        what: "size of a Kafka record batch as it is sent, unless its topic sets `max.message.bytes`",
        reached: "the batch is rejected with MESSAGE_TOO_LARGE",
        metric: "none: the sender gets an error",
        test: "topics_get_the_configured_partitions_and_batch_size",
    },
    Limit {
        value: Fixed(Count(broker::MAX_TOPIC_DOCUMENTS as u64)),
        what: "Kafka topics with a configuration of their own",
        reached: "the request fails with POLICY_VIOLATION",
        metric: "none: the client gets an error",
        test: "topic_documents_are_bounded",
    },
    Limit {
        value: Fixed(Count(broker::MAX_PRODUCER_STATES as u64)),
        what: "states of idempotent Kafka producers, one for each producer and partition",
        reached: "the state that has been unused for longest is forgotten, and a retry of its last batch would be stored again",
        metric: "none: the oldest state is evicted",
        test: "the_oldest_producer_state_is_evicted_at_the_limit",
    },
    Limit {
        value: Fixed(Time(node::kafka::PRODUCER_TTL)),
        what: "time for which the unused state of an idempotent Kafka producer is kept",
        reached: "the state is forgotten, and the producer continues at any sequence",
        metric: "none: nothing accumulates",
        test: "a_forgotten_producer_continues_at_any_sequence_and_wraps",
    },
    Limit {
        value: Fixed(Count(broker::MAX_GROUPS as u64)),
        what: "Kafka groups with members",
        reached: "the first join of another group fails with GROUP_MAX_SIZE_REACHED",
        metric: "kubemq_buffer_used{buffer=\"kafka_active_groups\"}",
        test: "groups_and_their_members_are_bounded",
    },
    Limit {
        value: Fixed(Count(broker::MAX_STORED_GROUPS as u64)),
        what: "Kafka groups including empty ones, of which the offsets of one topic can keep half",
        reached: "a new group fails with GROUP_MAX_SIZE_REACHED",
        metric: "kubemq_buffer_used{buffer=\"kafka_groups\"}",
        test: "level_6_stores_more_empty_groups",
    },
    Limit {
        value: Fixed(Count(node::kafka::OFFSETS_INDEX_PERCENT)),
        what: "percentage of `limits.index` for the offsets of Kafka groups, of which one topic can use half",
        reached: "a commit that needs more memory fails with OFFSET_METADATA_TOO_LARGE",
        metric: "kubemq_buffer_used{buffer=\"kafka_offsets_bytes\"}",
        test: "commits_stop_neither_sends_nor_the_groups_of_other_topics",
    },
    Limit {
        value: Fixed(Count(broker::MAX_GROUP_MEMBERS as u64)),
        what: "members of one Kafka group",
        reached: "the join fails with GROUP_MAX_SIZE_REACHED",
        metric: "none: the client gets an error",
        test: "groups_and_their_members_are_bounded",
    },
    Limit {
        value: Fixed(Bytes(node::kafka::MAX_MEMBER_BYTES as u64)),
        what: "subscriptions and assignment of one member of a Kafka group",
        reached: "the join or the rebalance fails with GROUP_MAX_SIZE_REACHED",
        metric: "none: the client gets an error",
        test: "invalid_and_oversized_members_are_rejected",
    },
    Limit {
        value: Fixed(Bytes(node::kafka::MAX_GROUP_BYTES as u64)),
        what: "subscriptions and assignments of all members of one Kafka group",
        reached: "the join or the rebalance fails with GROUP_MAX_SIZE_REACHED",
        metric: "none: the client gets an error",
        test: "the_size_of_one_group_is_bounded",
    },
    Limit {
        value: Fixed(Bytes(broker::MAX_GROUP_STATE_BYTES as u64)),
        what: "size of all Kafka groups",
        reached: "the join or the rebalance fails with GROUP_MAX_SIZE_REACHED",
        metric: "none: the client gets an error",
        test: "stored_groups_are_bounded",
    },
    Limit {
        value: Fixed(Time(node::kafka::MAX_SESSION_TIMEOUT)),
        what: "session timeout of a member of a Kafka group, which must be at least 6 s",
        reached: "the join fails with INVALID_SESSION_TIMEOUT",
        metric: "none: the client gets an error",
        test: "invalid_and_oversized_members_are_rejected",
    },
    Limit {
        value: Fixed(Bytes(broker::MAX_COMMIT_METADATA_BYTES as u64)),
        what: "metadata of an offset that a Kafka client commits",
        reached: "the commit fails with OFFSET_METADATA_TOO_LARGE",
        metric: "none: the client gets an error",
        test: "each_offset_of_a_commit_has_its_own_result",
    },
    Limit {
        value: Fixed(Bytes(node::kafka::MAX_TOTAL_METADATA_BYTES as u64)),
        what: "metadata of all offsets in one commit of a Kafka client",
        reached: "the commit fails with OFFSET_METADATA_TOO_LARGE",
        metric: "none: the client gets an error",
        test: "requests_to_the_coordinator_are_bounded",
    },
];

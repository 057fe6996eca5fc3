//! Limits: rules and schedules.

use kubemq_node::limits as node;

use crate::config::keys;
use crate::limits::Limit;
use crate::limits::LimitValue::{Configured, Fixed};
use crate::quantity::Quantity::{Bytes, Count, Time};

pub(super) static LIMITS: &[Limit] = &[
    Limit {
        value: Configured(&keys::KEYS),
        what: "memory for de-duplication keys, named delayed messages, and messages with a key, a priority or a backoff",
        reached: "sends that would add to it are rejected; other sends and settlements are not",
        metric: "kubemq_buffer_used{buffer=\"key_bytes\"}",
        test: "at_the_limit_of_keys_only_keyed_sends_are_rejected",
    },
    Limit {
        value: Fixed(Count(kubemq_management::rules::MAX_STORED_RULES as u64)),
        what: "channel rules that are created through the API",
        reached: "creating another fails with status 409; rules in files do not count",
        metric: "none: the operator gets an error",
        test: "the_number_and_size_of_stored_rules_are_limited",
    },
    Limit {
        value: Fixed(Bytes(node::rules::MAX_FILE_RULES_BYTES as u64)),
        what: "size of all channel rules in a configuration file, as JSON",
        reached: "the file is rejected",
        metric: "none: the operator gets an error",
        test: "the_rules_of_a_file_are_distinct_and_bounded",
    },
    Limit {
        value: Fixed(Bytes(node::rules::MAX_PATTERN_BYTES as u64)),
        what: "length of a rule's pattern",
        reached: "the rule is rejected",
        metric: "none: the operator gets an error",
        test: "an_error_names_the_key_and_the_allowed_values",
    },
    Limit {
        value: Fixed(Time(node::rules::MAX_PROCESSING_TIMEOUT)),
        what: "a rule's `processingTimeout`",
        reached: "the rule is rejected",
        metric: "none: the operator gets an error",
        test: "an_error_names_the_key_and_the_allowed_values",
    },
    Limit {
        value: Fixed(Time(node::rules::MAX_BATCH_WAIT)),
        what: "a rule's `batchWait`",
        reached: "the rule is rejected",
        metric: "none: the operator gets an error",
        test: "an_error_names_the_key_and_the_allowed_values",
    },
    Limit {
        value: Fixed(Time(node::rules::MAX_BACKOFF)),
        what: "a rule's `backoff.first` and `backoff.max`",
        reached: "the rule is rejected",
        metric: "none: the operator gets an error",
        test: "an_error_names_the_key_and_the_allowed_values",
    },
    Limit {
        value: Fixed(Time(node::rules::MAX_DEDUP_WINDOW)),
        what: "a rule's `dedupWindow`",
        reached: "the rule is rejected",
        metric: "none: the operator gets an error",
        test: "an_error_names_the_key_and_the_allowed_values",
    },
    Limit {
        value: Fixed(Time(node::rules::MAX_DELAY)),
        what: "a rule's `maxDelay`",
        reached: "the rule is rejected",
        metric: "none: the operator gets an error",
        test: "an_error_names_the_key_and_the_allowed_values",
    },
    Limit {
        value: Fixed(Count(node::rules::MAX_CACHED_CHANNELS as u64)),
        what: "channels of one kind whose merged rules a node caches",
        reached: "the cache starts over",
        metric: "none: it only saves time",
        test: "more_channels_than_the_cache_holds_are_resolved",
    },
    Limit {
        value: Fixed(Count(node::rules::MAX_SKIPPED_PER_TURN as u64)),
        what: "messages behind a key or in backoff that the leader skips in one step",
        reached: "it serves other queues, and then continues",
        metric: "none: nothing is rejected",
        test: "a_poll_without_a_wait_gets_past_a_blocked_key_with_a_backlog_of_several_turns",
    },
    Limit {
        value: Fixed(Count(kubemq_management::schedules::MAX_SCHEDULES as u64)),
        what: "schedules in a configuration file, and also those that are created through the API",
        reached: "the file is rejected, or creating another fails with status 409",
        metric: "none: the request fails",
        test: "the_number_and_size_of_schedules_are_limited",
    },
    Limit {
        value: Fixed(Bytes(kubemq_management::schedules::MAX_SCHEDULE_BYTES as u64)),
        what: "size of a schedule's definition as JSON, including its message",
        reached: "the schedule is rejected",
        metric: "none: the request fails",
        test: "the_number_and_size_of_schedules_are_limited",
    },
];

//! Limits: bindings and transforms.

use kubemq_connectors::transform;
use kubemq_node::limits as node;
use kubemq_wire::limits as wire;

use crate::limits::Limit;
use crate::limits::LimitValue::Fixed;
use crate::quantity::Quantity::{Bytes, Count, Time};

pub(super) static LIMITS: &[Limit] = &[
    Limit {
        value: Fixed(Bytes(wire::MAX_FETCH_BYTES)),
        what: "bytes of queue messages that a binding fetches at once, beyond the first message",
        reached: "further messages stay in the queue",
        metric: "kubemq_queue_inflight",
        test: "binding_holds_few_messages_while_its_target_is_down",
    },
    Limit {
        value: Fixed(Count(kubemq_connectors::engine::MAX_PENDING_MESSAGES as u64)),
        what: "failed messages that a binding holds for a retry while it forwards others",
        reached: "the binding fetches no further messages",
        metric: "kubemq_queue_inflight",
        test: "messages_that_wait_for_a_retry_are_bounded",
    },
    Limit {
        value: Fixed(Bytes(transform::MAX_PROGRAM_BYTES as u64)),
        what: "size of a binding's `transform`",
        reached: "the binding is invalid",
        metric: "none: the operator gets an error",
        test: "programs_that_would_overflow_the_stack_of_the_compiler_are_handled",
    },
    Limit {
        value: Fixed(Count(transform::MAX_STEPS as u64)),
        what: "steps of a transform for one message, plus 50 for each byte in the first 8 MiB of its body",
        reached: "the message fails, and `on_error` applies",
        metric: "none: it is logged, and counts as an error of the binding",
        test: "each_limit_of_a_transform_fails_only_its_message",
    },
    Limit {
        value: Fixed(Bytes(transform::MAX_ALLOCATED_BYTES as u64)),
        what: "memory that a transform allocates for one message",
        reached: "the message fails, and `on_error` applies",
        metric: "none: it is logged, and counts as an error of the binding",
        test: "each_limit_of_a_transform_fails_only_its_message",
    },
    Limit {
        value: Fixed(Bytes(transform::MAX_STACK_BYTES as u64)),
        what: "stack for the recursion of a transform",
        reached: "the message fails, and `on_error` applies",
        metric: "none: it is logged, and counts as an error of the binding",
        test: "each_limit_of_a_transform_fails_only_its_message",
    },
    Limit {
        value: Fixed(Count(transform::MAX_DEPTH as u64)),
        what: "levels of arrays and objects in a transform, including the message itself",
        reached: "the message fails, and `on_error` applies",
        metric: "none: it is logged, and counts as an error of the binding",
        test: "each_limit_of_a_transform_fails_only_its_message",
    },
    Limit {
        value: Fixed(Count(transform::MAX_OUTPUTS as u64)),
        what: "outputs of a transform for one message",
        reached: "the message fails, and `on_error` applies",
        metric: "none: it is logged, and counts as an error of the binding",
        test: "each_limit_of_a_transform_fails_only_its_message",
    },
    Limit {
        value: Fixed(Count(transform::MAX_LONG_RUNS as u64)),
        what: "transforms that run at once on a node and take more than about a millisecond",
        reached: "further such runs wait, and the bindings take turns",
        metric: "none: the binding's backlog grows",
        test: "long_runs_wait_for_a_thread_and_short_ones_do_not",
    },
    Limit {
        value: Fixed(Count(node::bindings::MAX_STATE_DOCUMENTS as u64)),
        what: "offsets and other values that bindings have saved",
        reached: "the oldest values of deleted bindings are removed; if there are none, a new value is not saved",
        metric: "none: it is logged",
        test: "saved_state_is_bounded_and_only_deleted_bindings_lose_theirs",
    },
    Limit {
        value: Fixed(Bytes(node::bindings::MAX_STATE_BYTES as u64)),
        what: "total size of the values that bindings have saved",
        reached: "the oldest values of deleted bindings are removed; if there are none, a value that grows is not saved",
        metric: "none: it is logged",
        test: "saved_state_is_bounded_and_only_deleted_bindings_lose_theirs",
    },
    Limit {
        value: Fixed(Count(kubemq_connectors::Batching::WAITING.max_messages as u64)),
        what: "messages that a binding sends to a database, cache or channel in one batch",
        reached: "further messages go into the next batch",
        metric: "kubemq_queue_inflight",
        test: "waiting_messages_form_batches_and_a_lone_one_is_not_delayed",
    },
    Limit {
        value: Fixed(Time(kubemq_connectors::engine::MAX_RETRY_AFTER)),
        what: "time that a binding waits because its target sent `Retry-After`",
        reached: "the binding tries again",
        metric: "none: the binding shows as waiting",
        test: "retry_after_is_honored_up_to_a_limit",
    },
    Limit {
        value: Fixed(Count(kubemq_connectors::engine::MAX_LOOKAHEAD_MESSAGES as u64)),
        what: "messages that a binding tries behind one that keeps failing with an ambiguous error",
        reached: "the failures count as an outage",
        metric: "none: the binding shows as waiting",
        test: "outage_has_few_lookaheads_and_resumes_in_order",
    },
    Limit {
        value: Fixed(Count(crate::bindings::definitions::MAX_API_BINDINGS as u64)),
        what: "bindings that are created through the API",
        reached: "creating another fails with status 409; bindings in files do not count",
        metric: "none: the request fails",
        test: "the_number_and_size_of_bindings_are_limited",
    },
];

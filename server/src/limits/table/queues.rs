//! Limits: queues.

use kubemq_node::limits as node;

use crate::config::keys;
use crate::limits::Limit;
use crate::limits::LimitValue::{Configured, Fixed};
use crate::quantity::Quantity::{Bytes, Count};

pub(super) static LIMITS: &[Limit] = &[
    Limit {
        value: Configured(&keys::QUEUE_MESSAGES),
        what: "messages requested by one receive",
        reached: "rejected with an error that names the field",
        metric: "kubemq_errors_count",
        test: "a_request_may_reach_each_configured_bound_but_not_exceed_it",
    },
    Limit {
        value: Configured(&keys::QUEUE_MAX_WAIT),
        what: "wait time requested by one receive, in seconds",
        reached: "rejected with an error that names the field",
        metric: "kubemq_errors_count",
        test: "a_request_may_reach_each_configured_bound_but_not_exceed_it",
    },
    Limit {
        value: Configured(&keys::QUEUE_EXPIRATION),
        what: "expiration (TTL) of a message, in seconds",
        reached: "rejected with an error that names the field",
        metric: "kubemq_errors_count",
        test: "a_request_may_reach_each_configured_bound_but_not_exceed_it",
    },
    Limit {
        value: Configured(&keys::QUEUE_DELAY),
        what: "delay of a message, in seconds",
        reached: "rejected with an error that names the field",
        metric: "kubemq_errors_count",
        test: "a_request_may_reach_each_configured_bound_but_not_exceed_it",
    },
    Limit {
        value: Configured(&keys::QUEUE_RECEIVES),
        what: "maximum receive count of a message",
        reached: "rejected with an error that names the field",
        metric: "kubemq_errors_count",
        test: "a_request_may_reach_each_configured_bound_but_not_exceed_it",
    },
    Limit {
        value: Configured(&keys::QUEUE_MAX_VISIBILITY),
        what: "visibility timeout requested by a stream, in seconds",
        reached: "rejected with an error that names the field",
        metric: "kubemq_errors_count",
        test: "a_request_may_reach_each_configured_bound_but_not_exceed_it",
    },
    Limit {
        value: Fixed(Count(kubemq_proto::validate::DEFAULT_MAX_ITEMS as u64)),
        what: "messages returned by a streaming receive (`Get`) that does not specify a number",
        reached: "the Get returns",
        metric: "kubemq_queue_inflight",
        test: "a_response_is_limited_by_the_default_count_and_by_size",
    },
    Limit {
        value: Configured(&keys::QUEUE_RESPONSE),
        what: "bytes of messages in one response; at least one message is always delivered",
        reached: "the response is sent; further messages stay in the queue",
        metric: "none: `kubemq_queue_depth` shows what remains",
        test: "a_response_ends_at_the_configured_size",
    },
    Limit {
        value: Fixed(Bytes(node::response_limit::SAFE_RESPONSE_BYTES)),
        what: "size of a response to a client library that may reject larger ones",
        reached: "the response is sent; a larger message is sent alone, and stays in the queue if the client rejects it",
        metric: "none: `kubemq_queue_depth` shows what remains",
        test: "client_with_a_4_mb_limit_loses_no_messages",
    },
    Limit {
        value: Fixed(Count(node::response_limit::MAX_RECENT_REJECTIONS as u64)),
        what: "clients remembered across reconnects for having rejected a response as too large",
        reached: "the oldest is forgotten and may reject one more response",
        metric: "none: `kubemq_queue_depth` shows what remains",
        test: "recent_rejections_are_remembered_briefly",
    },
    Limit {
        value: Fixed(Count(node::response_limit::MAX_REPORTED_QUEUES as u64)),
        what: "queues per minute for which a connection is notified of a message that is too large for it",
        reached: "the notification is sent later",
        metric: "none: `kubemq_queue_depth` shows what remains",
        test: "reports_are_rate_limited_per_queue",
    },
    Limit {
        value: Configured(&keys::RESPONSE_BUDGET),
        what: "memory for messages in responses that clients have not read yet",
        reached: "responses get smaller; a large message waits for its turn, as if the queue were empty",
        metric: "kubemq_buffer_used{buffer=\"answers_bytes\"}",
        test: "stalled_consumers_stay_within_the_limit_and_starve_no_others",
    },
    Limit {
        value: Fixed(Bytes(node::response_budget::SMALL_RESPONSE_BYTES)),
        what: "bytes of messages in one response once half of `limits.answers` is in use; also the largest message that \
         never waits for that memory",
        reached: "the response is sent; a larger message waits for its turn",
        metric: "kubemq_buffer_used{buffer=\"answers_bytes\"}",
        test: "responses_shrink_as_the_budget_fills_and_small_messages_never_wait",
    },
];

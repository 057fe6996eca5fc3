//! Limits: streams.

use kubemq_node::limits as node;
use kubemq_wire::limits as wire;

use crate::limits::Limit;
use crate::limits::LimitValue::Fixed;
use crate::quantity::Quantity::{Bytes, Count};

pub(super) static LIMITS: &[Limit] = &[
    Limit {
        value: Fixed(Count(node::publishing::MAX_PENDING_REQUESTS as u64)),
        what: "requests on one stream that are waiting for their result",
        reached: "the server stops reading the stream",
        metric: "kubemq_stream_unanswered_requests",
        test: "reading_stops_at_the_limit_of_pending_requests",
    },
    Limit {
        value: Fixed(Bytes(node::publishing::MAX_PENDING_BYTES as u64)),
        what: "bytes of the requests on one stream that are waiting for their result",
        reached: "the server stops reading the stream",
        metric: "kubemq_stream_unanswered_bytes",
        test: "reading_stops_at_the_limit_of_pending_requests",
    },
    Limit {
        value: Fixed(Count(wire::MAX_UPSTREAM_RESPONSE_GROUPS as u64)),
        what: "unread groups of up to 1,024 responses on one `QueuesUpstream` stream",
        reached: "the server stops reading the stream",
        metric: "kubemq_stream_unanswered_requests",
        test: "no_stream_is_read_while_its_responses_are_not",
    },
    Limit {
        value: Fixed(Count(wire::MAX_EVENT_RESULTS as u64)),
        what: "unread results on one `SendEventsStream` stream",
        reached: "the server stops reading the stream",
        metric: "kubemq_stream_unanswered_requests",
        test: "no_stream_is_read_while_its_responses_are_not",
    },
    Limit {
        value: Fixed(Count(wire::MAX_DOWNSTREAM_RESPONSES as u64)),
        what: "unread responses on one `QueuesDownstream` stream",
        reached: "no more messages are delivered on the stream",
        metric: "kubemq_queue_inflight",
        test: "no_stream_is_read_while_its_responses_are_not",
    },
    Limit {
        value: Fixed(Count(wire::MAX_QUEUE_STREAM_RESPONSES as u64)),
        what: "unread responses on one legacy `StreamQueueMessage` stream",
        reached: "no more messages are delivered on the stream",
        metric: "kubemq_queue_inflight",
        test: "no_stream_is_read_while_its_responses_are_not",
    },
    Limit {
        value: Fixed(Count(wire::MAX_WEB_SOCKET_RESPONSES as u64)),
        what: "unread responses on one WebSocket that receives queue messages",
        reached: "no more messages are delivered on the WebSocket",
        metric: "kubemq_queue_inflight",
        test: "a_web_socket_is_not_read_while_its_responses_are_not",
    },
    Limit {
        value: Fixed(Count(node::downstream::MAX_PENDING_GETS as u64)),
        what: "waiting Gets on one stream",
        reached: "the next Get is rejected",
        metric: "kubemq_queue_polls",
        test: "waiting_gets_per_stream_are_limited",
    },
    Limit {
        value: Fixed(Count(node::downstream::MAX_OPEN_TRANSACTIONS as u64)),
        what: "open transactions on one stream",
        reached: "the next Get is rejected",
        metric: "kubemq_queue_inflight",
        test: "open_transactions_per_stream_are_limited",
    },
    Limit {
        value: Fixed(Count(node::in_flight::MAX_IN_FLIGHT as u64)),
        what: "messages in flight across all queues",
        reached: "a Get receives only as many messages as still fit; if none fit, it waits as if the queue were empty",
        metric: "kubemq_buffer_used{buffer=\"in_flight\"}",
        test: "polls_wait_at_the_limit_and_are_served_in_turn",
    },
    Limit {
        value: Fixed(Count(node::downstream::MAX_PENDING_SETTLEMENTS as u64)),
        what: "uncommitted settlements on one stream",
        reached: "the server stops reading the stream",
        metric: "kubemq_buffer_used{buffer=\"outbox_operations\"}",
        test: "reading_stops_at_the_limit_of_pending_settlements",
    },
    Limit {
        value: Fixed(Count(node::transactions::MAX_REMEMBERED as u64)),
        what: "closed transactions that one stream remembers",
        reached: "the oldest are treated as unknown",
        metric: "settling an unknown transaction is counted in `kubemq_errors_count`",
        test: "the_number_of_remembered_closed_transactions_is_bounded",
    },
    Limit {
        value: Fixed(Count(node::transactions::MAX_CLOSED_MESSAGES as u64)),
        what: "messages for which a node remembers how often a consumer closed without settling them",
        reached: "the oldest are forgotten, so their next three closes do not count",
        metric: "none: it only delays a dead letter",
        test: "the_closes_of_the_oldest_message_are_forgotten_at_the_limit",
    },
    Limit {
        value: Fixed(Count(node::transactions::MAX_REMEMBERED_TIMEOUTS as u64)),
        what: "transactions that ran into `processingTimeout`, which one stream remembers however old they are",
        reached: "the oldest are treated like other closed ones; settling a forgotten one is an error and has no effect",
        metric: "kubemq_processing_timeouts_total",
        test: "the_last_transactions_that_timed_out_outlive_later_closed_ones",
    },
    Limit {
        value: Fixed(Count(node::transactions::MAX_LATE_QUEUES as u64)),
        what: "queues whose next poll does not wait for a full batch, because their last batch was late",
        reached: "the list starts again, so such a poll may be late once more",
        metric: "none: late batches are logged",
        test: "the_number_of_late_queues_is_bounded",
    },
];

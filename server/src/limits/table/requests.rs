//! Limits: requests and connections.

use kubemq_listener as listener;
use kubemq_node::limits as node;
use kubemq_wire::limits as wire;

use crate::config::keys;
use crate::limits::Limit;
use crate::limits::LimitValue::{Configured, Fixed};
use crate::quantity::Quantity::{Bytes, Count, Time};

pub(super) static LIMITS: &[Limit] = &[
    Limit {
        value: Configured(&keys::GRPC_BODY),
        what: "size of one gRPC message",
        reached: "the call fails with RESOURCE_EXHAUSTED; a response always delivers at least one message",
        metric: "none: the sender gets an error",
        test: "oversized_request_gets_a_readable_error_on_every_port",
    },
    Limit {
        value: Configured(&keys::REST_BODY),
        what: "size of one REST request body or WebSocket message",
        reached: "the request fails with status 413, or the WebSocket is closed with code 1009",
        metric: "none: the sender gets an error",
        test: "oversized_request_gets_a_readable_error_on_every_port",
    },
    Limit {
        value: Configured(&keys::REST_READ_TIMEOUT),
        what: "time to send the body of a REST request, in seconds",
        reached: "the request fails with status 408",
        metric: "none: the sender gets an error",
        test: "silent_connections_and_half_requests_are_closed_on_every_port",
    },
    Limit {
        value: Fixed(Bytes(wire::MAX_CONTROL_REQUEST_BYTES as u64)),
        what: "size of a request that carries no message, such as a receive",
        reached: "the call fails with RESOURCE_EXHAUSTED or status 413",
        metric: "none: the sender gets an error",
        test: "oversized_request_gets_a_readable_error_on_every_port",
    },
    Limit {
        value: Fixed(Bytes(crate::admin::BODY_LIMITS.max_bytes as u64)),
        what: "size of a request body on the management port; an import may add twice the max size of a message",
        reached: "the request fails with status 413",
        metric: "none: the sender gets an error",
        test: "oversized_request_gets_a_readable_error_on_every_port",
    },
    Limit {
        value: Fixed(Bytes(listener::http::MAX_HEADER_LIST_BYTES as u64)),
        what: "size of the headers of a gRPC call or an HTTP/2 request, including the token",
        reached: "the request fails with HTTP status 431",
        metric: "none: the sender gets an error",
        test: "oversized_token_is_rejected_over_http2",
    },
    Limit {
        value: Fixed(Count(wire::MAX_MESSAGES as u64)),
        what: "messages in one batch",
        reached: "the call fails with RESOURCE_EXHAUSTED or status 413",
        metric: "none: the sender gets an error",
        test: "batch_of_millions_of_empty_messages_is_rejected",
    },
    Limit {
        value: Fixed(Count(node::routing::MAX_DESTINATIONS as u64)),
        what: "destinations of one routed message",
        reached: "the message is rejected",
        metric: "none: the sender gets an error",
        test: "the_destinations_of_a_route_are_bounded",
    },
    Limit {
        value: Fixed(Bytes(node::routing::MAX_COPY_BYTES as u64)),
        what: "size of the stored copies of one routed message, not counting the first",
        reached: "the message is rejected",
        metric: "none: the sender gets an error",
        test: "the_memory_for_copies_is_bounded",
    },
    Limit {
        value: Fixed(Bytes(node::routing::MAX_STAGED_COPY_BYTES as u64)),
        what: "size of those copies on one node while they wait for a leader or for capacity in the outbox",
        reached: "further routed messages are rejected",
        metric: "none: the sender gets an error",
        test: "the_memory_for_copies_is_bounded",
    },
    Limit {
        value: Fixed(Count(wire::MAX_ENTRIES as u64)),
        what: "tags, sequence numbers and JSON fields in one request",
        reached: "the call fails with RESOURCE_EXHAUSTED or status 413",
        metric: "none: the sender gets an error",
        test: "elements_beyond_the_limits_are_rejected_and_many_reserve_memory",
    },
    Limit {
        value: Fixed(Time(listener::http::FIRST_LINE_TIMEOUT)),
        what: "time for a new connection to send its first request line or the HTTP/2 preface",
        reached: "the connection is closed",
        metric: "process_open_fds",
        test: "silent_connections_and_half_requests_are_closed_on_every_port",
    },
    Limit {
        value: Fixed(Time(listener::http::HEADER_READ_TIMEOUT)),
        what: "time to send the headers of an HTTP/1 request, including the idle time before it",
        reached: "the connection is closed",
        metric: "process_open_fds",
        test: "silent_connections_and_half_requests_are_closed_on_every_port",
    },
    Limit {
        value: Fixed(Time(wire::READ_TIMEOUT)),
        what: "pause within a gRPC message, or before the message of a unary call",
        reached: "the call fails with DEADLINE_EXCEEDED",
        metric: "none: the sender gets an error",
        test: "silent_connections_and_half_requests_are_closed_on_every_port",
    },
    Limit {
        value: Fixed(Time(crate::admin::BODY_LIMITS.timeout)),
        what: "time to send a request body to the management port; an import has three times as long",
        reached: "the request fails with status 408",
        metric: "none: the sender gets an error",
        test: "silent_connections_and_half_requests_are_closed_on_every_port",
    },
    Limit {
        value: Fixed(Time(wire::STARTUP_WAIT)),
        what: "time that a call waits for the node to start, unless its deadline is earlier",
        reached: "the call fails with UNAVAILABLE or status 503",
        metric: "none: metrics are not served yet",
        test: "timing_a_call_waits_a_minute_for_a_node_that_does_not_start",
    },
    Limit {
        value: Fixed(Count(wire::MAX_CALLS_AWAITING_STARTUP as u64)),
        what: "calls that wait for the node to start",
        reached: "further calls fail with UNAVAILABLE or status 503",
        metric: "none: metrics are not served yet",
        test: "calls_wait_for_startup_within_their_limits",
    },
    Limit {
        value: Fixed(Count(node::log_limiter::MAX_LOG_LINES as u64)),
        what: "log lines in ten seconds about denials, and about failed authentications",
        reached: "further ones are only counted, in the next line",
        metric: "kubemq_refused_callers_total",
        test: "each_event_is_logged_once_per_interval_up_to_a_limit",
    },
    Limit {
        value: Configured(&keys::INGEST),
        what: "memory for large incoming requests on all ports; one request at a time may exceed it",
        reached: "the connection is not read until memory is available",
        metric: "kubemq_buffer_used{buffer=\"ingest_bytes\"}",
        test: "concurrent_large_uploads_stay_within_budget_and_block_no_other_client",
    },
    Limit {
        value: Fixed(Bytes(listener::ingest::MAX_UNRESERVED_BYTES as u64)),
        what: "largest message that does not count against `limits.ingest`",
        reached: "a larger message waits until it can reserve memory from `limits.ingest`",
        metric: "kubemq_ingest_waiting",
        test: "small_requests_never_wait_and_large_ones_count_completely",
    },
    Limit {
        value: Fixed(Time(listener::ingest::STALL_TIMEOUT)),
        what: "time in which an upload that holds ingest memory must send 256 KiB while others wait",
        reached: "its call is aborted",
        metric: "kubemq_ingest_waiting",
        test: "stalled_upload_is_aborted_only_when_others_wait",
    },
    Limit {
        value: Fixed(Bytes(listener::http::GRPC_STREAM_WINDOW_BYTES as u64)),
        what: "unread bytes of one gRPC stream (flow-control window)",
        reached: "flow control blocks the client",
        metric: "`kubemq_stream_unanswered_requests` shows why a stream is not being read",
        test: "backpressure_applies_per_stream_and_then_per_connection",
    },
    Limit {
        value: Fixed(Bytes(listener::http::GRPC_CONNECTION_WINDOW_BYTES as u64)),
        what: "unread bytes of all gRPC streams on one connection",
        reached: "flow control blocks the client",
        metric: "`kubemq_stream_unanswered_requests` shows why streams are not being read",
        test: "backpressure_applies_per_stream_and_then_per_connection",
    },
    Limit {
        value: Fixed(Time(listener::http::KEEP_ALIVE_INTERVAL)),
        what: "idle time of an HTTP/2 connection other than gRPC",
        reached: "the server sends a keepalive ping",
        metric: "kubemq_connections",
        test: "idle_connection_is_pinged",
    },
    Limit {
        value: Configured(&keys::GRPC_KEEPALIVE_INTERVAL),
        what: "idle time of a gRPC connection",
        reached: "the server sends a keepalive ping",
        metric: "kubemq_connections",
        test: "a_frozen_worker_stays_connected_only_while_its_processing_timeout_runs",
    },
    Limit {
        value: Configured(&keys::GRPC_KEEPALIVE_TIMEOUT),
        what: "time for a gRPC client to respond to a keepalive ping",
        reached: "the connection is closed, unless it holds a message under `processingTimeout`",
        metric: "kubemq_connections",
        test: "a_frozen_worker_stays_connected_only_while_its_processing_timeout_runs",
    },
    Limit {
        value: Fixed(Count(listener::open_files::FDS_RESERVED_FROM_CLIENTS)),
        what: "file descriptors kept free from client connections",
        reached: "new client connections are closed immediately",
        metric: "process_open_fds",
        test: "long_backlog_and_many_connections_do_not_stop_the_node",
    },
    Limit {
        value: Fixed(Count(listener::open_files::FDS_RESERVED_FROM_OPERATORS)),
        what: "file descriptors kept free from connections to the management port",
        reached: "new management connections are closed immediately",
        metric: "process_open_fds",
        test: "long_backlog_and_many_connections_do_not_stop_the_node",
    },
];

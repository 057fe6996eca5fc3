//! Limits: startup, shutdown, logs and traces.

use kubemq_listener as listener;
use kubemq_wire::limits as wire;

use crate::config::keys;
use crate::limits::Limit;
use crate::limits::LimitValue::{Configured, Fixed};
use crate::quantity::Quantity::{Bytes, Count, Time};

pub(super) static LIMITS: &[Limit] = &[
    Limit {
        value: Fixed(Bytes(kubemq_schema::file::MAX_FILE_BYTES as u64)),
        what: "size of a configuration file",
        reached: "the configuration is rejected",
        metric: "none: reported at startup",
        test: "invalid_files_are_rejected",
    },
    Limit {
        value: Configured(&keys::SHUTDOWN_DELAY),
        what: "time that a node keeps serving after SIGTERM, in seconds",
        reached: "the shutdown starts",
        metric: "none: reported in the log",
        test: "a_node_serves_new_connections_during_the_shutdown_delay",
    },
    Limit {
        value: Configured(&keys::GRACE),
        what: "total shutdown time, in seconds",
        reached: "work still in progress is aborted",
        metric: "none: reported in the log, because metrics are no longer served",
        test: "stopping_takes_no_longer_than_configured",
    },
    Limit {
        value: Fixed(Time(wire::DRAIN_TIMEOUT)),
        what: "time for calls in progress to finish at shutdown",
        reached: "the calls are aborted",
        metric: "none: reported in the log, because metrics are no longer served",
        test: "shutdown_aborts_an_endless_call_and_its_connection",
    },
    Limit {
        value: Fixed(Time(listener::http::CLOSE_TIMEOUT)),
        what: "time for connections to close after the calls have ended at shutdown",
        reached: "the connections are dropped",
        metric: "none: metrics are no longer served",
        test: "shutdown_aborts_an_endless_call_and_its_connection",
    },
    Limit {
        value: Fixed(Bytes(wire::MAX_BUFFERED_LOG_BYTES as u64)),
        what: "log lines buffered while standard error is not being read",
        reached: "further lines are dropped and counted; their number is logged once there is space again",
        metric: "kubemq_buffer_used{buffer=\"log_lines_bytes\"}",
        test: "stalled_log_reader_blocks_nothing_and_dropped_lines_are_reported",
    },
    Limit {
        value: Fixed(Count(wire::MAX_QUEUED_SPANS as u64)),
        what: "spans waiting for export to the collector",
        reached: "further spans are dropped, counted and logged; messages are not affected",
        metric: "kubemq_spans_dropped_total",
        test: "spans_beyond_the_queue_and_failed_exports_are_dropped_and_counted",
    },
    Limit {
        value: Fixed(Bytes(kubemq_node::session::traces::MAX_SPAN_TEXT_BYTES as u64)),
        what: "length of a name or id in a span",
        reached: "the span has the beginning of it",
        metric: "none: only the span is affected",
        test: "failed_sends_and_requests_have_an_error_type",
    },
];

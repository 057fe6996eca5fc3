//! Limits: the Kafka port.

use kubemq_kafka::limits as kafka;

use crate::limits::Limit;
use crate::limits::LimitValue::Fixed;
use crate::quantity::Quantity::{Bytes, Count, Time};

pub(super) static LIMITS: &[Limit] = &[
    Limit {
        value: Fixed(Bytes(kafka::MAX_REQUEST_BYTES as u64)),
        what: "size of a Kafka request",
        reached: "the connection is closed",
        metric: "none: a warning is logged",
        test: "malformed_and_oversized_requests_close_the_connection",
    },
    Limit {
        value: Fixed(Bytes(kafka::MAX_LOGIN_REQUEST_BYTES as u64)),
        what: "size of a Kafka request before the client has logged in, including the token",
        reached: "the connection is closed",
        metric: "none: a warning is logged",
        test: "before_a_login_only_versions_and_sasl_are_served",
    },
    Limit {
        value: Fixed(Count(kafka::MAX_LIST_ITEMS as u64)),
        what: "topics, partitions and other list items in a Kafka request",
        reached: "the connection is closed",
        metric: "none: a warning is logged",
        test: "list_items_are_limited_across_the_request",
    },
    Limit {
        value: Fixed(Bytes(kafka::MAX_DECOMPRESSED_BYTES as u64)),
        what: "size of a Kafka record batch after decompression",
        reached: "the batch is rejected with MESSAGE_TOO_LARGE",
        metric: "none: the sender gets an error",
        test: "batches_that_expand_too_much_are_rejected_within_the_memory_budget",
    },
    Limit {
        value: Fixed(Count(kafka::MAX_BATCH_HEADERS as u64)),
        what: "headers in all records of a Kafka record batch",
        reached: "the batch is rejected with MESSAGE_TOO_LARGE",
        metric: "none: the sender gets an error",
        test: "records_and_headers_are_limited",
    },
    Limit {
        value: Fixed(Bytes(kafka::MAX_FETCHED_BATCH_BYTES as u64)),
        what: "size of a fetched Kafka batch with several records",
        reached: "the response continues with another batch",
        metric: "none: the consumer gets all records",
        test: "a_large_fetch_is_divided_into_batches",
    },
    Limit {
        value: Fixed(Count(kafka::MAX_REQUESTS_IN_FLIGHT as u64)),
        what: "produce requests of one Kafka connection that wait for their responses",
        reached: "further requests are not read until one is complete",
        metric: "none: the sender is slowed down",
        test: "produce_requests_beyond_the_limit_are_not_read",
    },
    Limit {
        value: Fixed(Time(kafka::LOGIN_TIMEOUT)),
        what: "time for a Kafka client to send its first request and to log in",
        reached: "the connection is closed",
        metric: "none: the client reconnects",
        test: "timing_silent_kafka_connection_is_closed",
    },
    Limit {
        value: Fixed(Time(kafka::IDLE_TIMEOUT)),
        what: "time for which a Kafka client may send nothing",
        reached: "the connection is closed",
        metric: "none: the client reconnects",
        test: "an_idle_client_is_disconnected",
    },
    Limit {
        value: Fixed(Time(kafka::CONTENDED_WRITE_TIMEOUT)),
        what: "time for which a Kafka client may read none of its records, once another consumer waits for `limits.answers`",
        reached: "the connection is closed",
        metric: "none: a warning is logged",
        test: "a_stalled_kafka_consumer_is_disconnected_when_another_needs_its_memory",
    },
    Limit {
        value: Fixed(Time(kafka::WRITE_TIMEOUT)),
        what: "time for which a Kafka client may read nothing of a response",
        reached: "the connection is closed",
        metric: "none: a warning is logged",
        test: "a_client_that_does_not_read_is_disconnected",
    },
];

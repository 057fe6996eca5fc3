//! The limits of the Kafka port. Those of topics and groups apply in every build, and are in the main list.

use kubemq_kafka::limits as kafka;

use super::Limit;
use crate::quantity::Quantity::{Bytes, Count, Time};

pub(super) static LIMITS: &[Limit] = &[
    Limit::fixed(
        Bytes(kafka::MAX_REQUEST_BYTES as u64),
        "size of a Kafka request",
        "the connection is closed",
        "none: a warning is logged",
        "malformed_and_oversized_requests_close_the_connection",
    ),
    Limit::fixed(
        Bytes(kafka::MAX_LOGIN_REQUEST_BYTES as u64),
        "size of a Kafka request before the client has logged in, including the token",
        "the connection is closed",
        "none: a warning is logged",
        "before_a_login_only_versions_and_sasl_are_served",
    ),
    Limit::fixed(
        Count(kafka::MAX_LIST_ITEMS as u64),
        "topics, partitions and other list items in a Kafka request",
        "the connection is closed",
        "none: a warning is logged",
        "list_items_are_limited_across_the_request",
    ),
    Limit::fixed(
        Bytes(kafka::MAX_DECOMPRESSED_BYTES as u64),
        "size of a Kafka record batch after decompression",
        "the batch is rejected with MESSAGE_TOO_LARGE",
        "none: the sender gets an error",
        "batches_that_expand_too_much_are_rejected_within_the_memory_budget",
    ),
    Limit::fixed(
        Count(kafka::MAX_BATCH_HEADERS as u64),
        "headers in all records of a Kafka record batch",
        "the batch is rejected with MESSAGE_TOO_LARGE",
        "none: the sender gets an error",
        "records_and_headers_are_limited",
    ),
    Limit::fixed(
        Bytes(kafka::MAX_FETCHED_BATCH_BYTES as u64),
        "size of a fetched Kafka batch with several records",
        "the response continues with another batch",
        "none: the consumer gets all records",
        "a_large_fetch_is_divided_into_batches",
    ),
    Limit::fixed(
        Count(kafka::MAX_REQUESTS_IN_FLIGHT as u64),
        "produce requests of one Kafka connection that wait for their responses",
        "further requests are not read until one is complete",
        "none: the sender is slowed down",
        "produce_requests_beyond_the_limit_are_not_read",
    ),
    Limit::fixed(
        Time(kafka::LOGIN_TIMEOUT),
        "time for a Kafka client to send its first request and to log in",
        "the connection is closed",
        "none: the client reconnects",
        "timing_silent_kafka_connection_is_closed",
    ),
    Limit::fixed(
        Time(kafka::IDLE_TIMEOUT),
        "time for which a Kafka client may send nothing",
        "the connection is closed",
        "none: the client reconnects",
        "an_idle_client_is_disconnected",
    ),
    Limit::fixed(
        Time(kafka::CONTENDED_WRITE_TIMEOUT),
        "time for which a Kafka client may read none of its records, once another consumer waits for `limits.answers`",
        "the connection is closed",
        "none: a warning is logged",
        "a_stalled_kafka_consumer_is_disconnected_when_another_needs_its_memory",
    ),
    Limit::fixed(
        Time(kafka::WRITE_TIMEOUT),
        "time for which a Kafka client may read nothing of a response",
        "the connection is closed",
        "none: a warning is logged",
        "a_client_that_does_not_read_is_disconnected",
    ),
];

//! The messages that write and read records.

use bytes::Bytes;

use crate::protocol::codec::{DecodeError, Field, Pieces, Reader, Writer, structures};

structures! {
    ProduceRequest { transactional_id: Option<String>, acks: i16, timeout_ms: i32, topic_data: Vec<ProduceTopic> }
    ProduceTopic { name: String, partition_data: Vec<ProducePartition> }
    ProducePartition { index: i32, records: Option<Bytes> }
    ProduceResponse { responses: Vec<ProducedTopic>, throttle_time_ms: i32 }
    ProducedTopic { name: String, partition_responses: Vec<ProducedPartition> }
    ProducedPartition {
        index: i32,
        error_code: i16,
        base_offset: i64 = -1,
        log_append_time_ms: i64 = -1,
        log_start_offset: i64 [5..] = -1,
        record_errors: Vec<RecordError> [8..],
        error_message: Option<String> [8..],
    }
    RecordError { batch_index: i32, batch_index_error_message: Option<String> }

    InitProducerIdRequest {
        transactional_id: Option<String>,
        transaction_timeout_ms: i32,
        producer_id: i64 [3..] = -1,
        producer_epoch: i16 [3..] = -1,
    }
    InitProducerIdResponse { throttle_time_ms: i32, error_code: i16, producer_id: i64 = -1, producer_epoch: i16 }

    FetchRequest {
        replica_id: i32 [0..=14] = -1,
        max_wait_ms: i32,
        min_bytes: i32,
        max_bytes: i32,
        isolation_level: i8,
        session_id: i32 [7..],
        session_epoch: i32 [7..] = -1,
        topics: Vec<FetchTopic>,
        forgotten_topics_data: Vec<ForgottenTopic> [7..],
        rack_id: String [11..],
    }
    FetchTopic { topic: String [0..=12], topic_id: u128 [13..], partitions: Vec<FetchPartition> }
    FetchPartition {
        partition: i32,
        current_leader_epoch: i32 [9..] = -1,
        fetch_offset: i64,
        last_fetched_epoch: i32 [12..] = -1,
        log_start_offset: i64 [5..] = -1,
        partition_max_bytes: i32,
    }
    ForgottenTopic { topic: String [0..=12], topic_id: u128 [13..], partitions: Vec<i32> }
    FetchResponse { throttle_time_ms: i32, error_code: i16 [7..], session_id: i32 [7..], responses: Vec<FetchedTopic> }
    FetchedTopic { topic: String [0..=12], topic_id: u128 [13..], partitions: Vec<FetchedPartition> }
    // The records are never null, which librdkafka cannot read.
    FetchedPartition {
        partition_index: i32,
        error_code: i16,
        high_watermark: i64 = -1,
        last_stable_offset: i64 = -1,
        log_start_offset: i64 [5..] = -1,
        aborted_transactions: Vec<AbortedTransaction>,
        preferred_read_replica: i32 [11..] = -1,
        records: Pieces,
    }
    AbortedTransaction { producer_id: i64, first_offset: i64 }

    ListOffsetsRequest { replica_id: i32, isolation_level: i8 [2..], topics: Vec<ListOffsetsTopic> }
    ListOffsetsTopic { name: String, partitions: Vec<ListOffsetsPartition> }
    ListOffsetsPartition { partition_index: i32, current_leader_epoch: i32 [4..] = -1, timestamp: i64 }
    ListOffsetsResponse { throttle_time_ms: i32 [2..], topics: Vec<ListedTopic> }
    ListedTopic { name: String, partitions: Vec<ListedOffset> }
    ListedOffset {
        partition_index: i32,
        error_code: i16,
        timestamp: i64 = -1,
        offset: i64 = -1,
        leader_epoch: i32 [4..] = -1,
    }
}

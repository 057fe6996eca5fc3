//! The messages that describe the brokers and their disks.

use super::OPERATIONS_OMITTED;
use crate::protocol::codec::{DecodeError, Field, Reader, Writer, structures};

/// The endpoint type of brokers, as opposed to controllers.
pub(crate) const BROKER_ENDPOINTS: i8 = 1;

structures! {
    DescribeClusterRequest {
        include_cluster_authorized_operations: bool,
        endpoint_type: i8 [1..] = BROKER_ENDPOINTS,
        include_fenced_brokers: bool [2..],
    }
    DescribeClusterResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        endpoint_type: i8 [1..] = BROKER_ENDPOINTS,
        cluster_id: String,
        controller_id: i32 = -1,
        brokers: Vec<DescribedBroker>,
        cluster_authorized_operations: i32 = OPERATIONS_OMITTED,
    }
    DescribedBroker { broker_id: i32, host: String, port: i32, rack: Option<String>, is_fenced: bool [2..] }

    DescribeLogDirsRequest { topics: Option<Vec<TopicPartitions>> }
    TopicPartitions { topic: String, partitions: Vec<i32> }
    DescribeLogDirsResponse { throttle_time_ms: i32, error_code: i16 [3..], results: Vec<LogDir> }
    LogDir {
        error_code: i16,
        log_dir: String,
        topics: Vec<LogDirTopic>,
        total_bytes: i64 [4..] = -1,
        usable_bytes: i64 [4..] = -1,
    }
    LogDirTopic { name: String, partitions: Vec<LogDirPartition> }
    LogDirPartition { partition_index: i32, partition_size: i64, offset_lag: i64, is_future_key: bool }
}

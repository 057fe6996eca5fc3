//! The messages with which a consumer checks its position after a leader change.

use crate::protocol::codec::{DecodeError, Field, Reader, Writer, structures};

structures! {
    OffsetForLeaderEpochRequest { replica_id: i32 [3..] = -2, topics: Vec<EpochTopic> }
    EpochTopic { topic: String, partitions: Vec<EpochPartition> }
    EpochPartition { partition: i32, current_leader_epoch: i32 = -1, leader_epoch: i32 }
    OffsetForLeaderEpochResponse { throttle_time_ms: i32, topics: Vec<EpochEndTopic> }
    EpochEndTopic { topic: String, partitions: Vec<EpochEndOffset> }
    EpochEndOffset { error_code: i16, partition: i32, leader_epoch: i32 = -1, end_offset: i64 = -1 }
}

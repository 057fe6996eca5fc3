//! OffsetForLeaderEpoch.

use std::collections::BTreeSet;

use super::partition;
use crate::protocol::messages::{
    EpochEndOffset, EpochEndTopic, EpochTopic, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
};
use crate::session::KafkaSession;

/// Converts the `current_leader_epoch` of a request.
pub(super) fn known(epoch: i32) -> Option<i32> {
    (epoch >= 0).then_some(epoch)
}

pub(super) async fn ends(
    session: &KafkaSession,
    mut request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    // Each query may load an index block.
    let mut seen = BTreeSet::new();
    let mut queries = Vec::new();
    for EpochTopic { topic, partitions } in &mut request.topics {
        partitions.retain(|wanted| seen.insert(partition(topic, wanted.partition)));
        for wanted in partitions {
            queries.push((partition(topic, wanted.partition), wanted.leader_epoch, known(wanted.current_leader_epoch)));
        }
    }

    let mut results = session.reader().epoch_ends(&queries).await.into_iter();

    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().zip(&mut results).map(|(wanted, result)| {
            let response = EpochEndOffset { partition: wanted.partition, ..EpochEndOffset::default() };
            match result {
                Ok(end) => EpochEndOffset { leader_epoch: end.epoch, end_offset: end.offset, ..response },
                Err(error) => EpochEndOffset { error_code: error.code.number(), ..response },
            }
        });
        EpochEndTopic { partitions: partitions.collect(), topic: topic.topic }
    });
    OffsetForLeaderEpochResponse { throttle_time_ms: 0, topics: topics.collect() }
}

//! The records of a mirror that no limit may remove, because its source still has them.
//!
//! Kafka deletes only whole segments, so with the same settings it keeps more than this broker would. After the cutover,
//! those records therefore stay for as long as one more segment would have lasted. Their readers need not have an offset
//! here.

use std::collections::BTreeMap;

use kubemq_broker::{Channel, ChannelId, Cutover, Partition, State};
use kubemq_formats::topics::config::TopicConfig;

use super::time_before;

/// Returns the last sequence that may be removed, for those channels of a topic that have such records.
pub(super) fn last_removable(
    state: &State,
    topic: &Channel,
    config: &TopicConfig,
    now: u64,
) -> BTreeMap<ChannelId, u64> {
    let mut bounds = BTreeMap::new();

    for (partition, number) in state.kafka().partitions(topic).zip(0..) {
        let Some(source) = state.kafka().mirror_source(topic, number) else { continue };
        if source.cutover.is_some_and(|cutover| has_outlasted_a_segment(&partition, cutover, config, now)) {
            continue;
        }

        // The record before an offset has that offset as its sequence.
        for (channel, sequences) in partition.extents() {
            if source.start < sequences.end - 1 || channel.id() == partition.channel().id() {
                bounds.insert(channel.id(), source.start);
            }
        }
    }
    bounds
}

fn has_outlasted_a_segment(partition: &Partition<'_>, cutover: Cutover, config: &TopicConfig, now: u64) -> bool {
    let growth = partition.channel().waiting_bytes().saturating_sub(cutover.bytes);

    partition.offsets().start >= cutover.end
        || growth >= config.segment_bytes()
        || cutover.time < time_before(now, config.segment_age())
}

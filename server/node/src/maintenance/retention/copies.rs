//! The records of a mirror that no limit may remove, because its source still has them.
//!
//! Kafka deletes only whole segments, so with the same settings it keeps more than this broker would. After the cutover,
//! a reader that is behind therefore gets as long as one more segment would have lasted.

use std::collections::BTreeMap;

use kubemq_broker::{Channel, ChannelId, Cutover, Partition, State};

use super::holders::Holders;
use super::time_before;
use crate::types::kafka::config::TopicConfig;

/// Returns the last sequence that may be removed, for those channels of a topic that have such records.
pub(super) fn last_removable(
    state: &State,
    topic: &Channel,
    config: &TopicConfig,
    now: u64,
) -> BTreeMap<ChannelId, u64> {
    let mut bounds = BTreeMap::new();

    for (partition, number) in state.partitions(topic).zip(0..) {
        let Some(source) = state.mirror_source(topic, number) else { continue };
        let first_unread = match source.cutover {
            Some(cutover) => first_unread(Holders { state, topic, used_since: 0 }, &partition, cutover, config, now),
            None => Some(0),
        };
        let Some(first_kept) = first_unread.map(|offset| offset.max(source.start)) else { continue };

        // The record before an offset has that offset as its sequence.
        for (channel, sequences) in partition.extents() {
            if first_kept < sequences.end - 1 || channel.id() == partition.channel().id() {
                bounds.insert(channel.id(), first_kept);
            }
        }
    }
    bounds
}

/// Returns the offset of the reader that is furthest behind, while copied records wait for it.
fn first_unread<'a>(
    holders: Holders<'a>,
    partition: &Partition<'a>,
    cutover: Cutover,
    config: &TopicConfig,
    now: u64,
) -> Option<u64> {
    let growth = partition.channel().waiting_bytes().saturating_sub(cutover.bytes);
    let is_over = partition.offsets().start >= cutover.end
        || growth >= config.segment_bytes()
        || cutover.time < time_before(now, config.segment_age());
    if is_over {
        return None;
    }

    holders.last_removable(partition.channel()).filter(|offset| *offset < cutover.end)
}

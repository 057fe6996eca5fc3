//! Bounds what commits add to the index, and how many empty groups they keep alive.
//!
//! Permissions are granted by topic, so the limits are shared by topic: one may grow only while it has less than what is
//! still free. It gets at most half, and leaves space for the others. A commit that adds nothing is always admitted.

use std::collections::BTreeMap;

use kubemq_broker::limits::{MAX_GROUPS, MAX_STORED_GROUPS};
use kubemq_broker::{Channel, ChannelId, State};

use crate::session::types::coordinator::OffsetToCommit;
use crate::session::types::{ErrorCode, KafkaError, KafkaResult};

/// The percentage of the index's memory that the offsets of Kafka groups may use.
pub const OFFSETS_INDEX_PERCENT: u64 = 25;
/// From this many groups on, the remaining ones are kept for the topics with few offsets.
pub(super) const CROWDED_GROUPS: usize = MAX_STORED_GROUPS / 2;

/// The bytes that commits add, by the id of the topic.
pub(super) type Reservation = BTreeMap<u64, u64>;

/// How much of one limit is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// The current amount.
    pub used: u64,
    /// The max amount.
    pub limit: u64,
}

/// How close Kafka groups are to their limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupUsage {
    /// The groups with members.
    pub active: Usage,
    /// All groups.
    pub stored: Usage,
    /// The memory of their offsets.
    pub offset_bytes: Usage,
}

impl GroupUsage {
    pub(in crate::session) fn of(state: &State, max_offset_bytes: u64) -> Self {
        let active = state.kafka().groups().iter().filter(|(_, group)| !group.members.is_empty()).count();

        Self {
            active: Usage { used: active as u64, limit: MAX_GROUPS as u64 },
            stored: Usage {
                used: state.kafka().groups().count() as u64,
                limit: state.kafka().max_stored_groups() as u64,
            },
            offset_bytes: Usage { used: state.kafka().offset_bytes(), limit: max_offset_bytes },
        }
    }
}

/// Returns how much of an index of this size the offsets may use.
pub(in crate::session) fn max_offset_bytes(index_bytes: u64) -> u64 {
    index_bytes.saturating_mul(OFFSETS_INDEX_PERCENT) / 100
}

/// What the offsets of one topic use.
struct TopicUsage {
    bytes: u64,
    offsets: usize,
}

/// Decides whether an offset commit fits in its topic's share of the limits.
pub(super) struct OffsetBudget {
    max_bytes: u64,
    /// What the commits in progress add.
    reserved: Reservation,
}

impl OffsetBudget {
    pub(super) fn new(max_bytes: u64) -> Self {
        Self { max_bytes, reserved: Reservation::new() }
    }

    /// Decides about each offset of a commit while `group_count` groups exist. Also returns what to reserve for them.
    pub(super) fn admit(
        &self,
        state: &State,
        group_count: usize,
        group: &str,
        offsets: &[OffsetToCommit],
    ) -> (Vec<KafkaResult<()>>, Reservation) {
        let used = state.kafka().offset_bytes() + self.reserved.values().sum::<u64>();
        let mut free = self.max_bytes.saturating_sub(used);
        let mut topics = BTreeMap::<u64, TopicUsage>::new();
        let mut reservation = Reservation::new();

        let admit_one = |offset: &OffsetToCommit| -> KafkaResult<()> {
            let unknown = || ErrorCode::UnknownTopicOrPartition.because("the topic or partition does not exist");
            let topic = state.kafka().topic_by_id(ChannelId(offset.topic)).ok_or_else(unknown)?;
            let channel = state.kafka().partition(topic, offset.partition).ok_or_else(unknown)?.channel();
            let growth = channel.kafka().offset_growth(group, &offset.metadata);
            if growth == 0 {
                return Ok(());
            }

            let usage = topics.entry(offset.topic).or_insert_with(|| self.usage_of(state, topic));
            let may_exist = channel.kafka().has_commit(group) || leaves_groups_for_others(usage.offsets, group_count);
            if !may_exist || usage.bytes + growth > free.saturating_sub(growth) {
                return Err(exhausted(topic.name()));
            }

            usage.bytes += growth;
            free -= growth;
            *reservation.entry(offset.topic).or_default() += growth;
            Ok(())
        };

        let admitted = offsets.iter().map(admit_one).collect();
        debug_assert!(
            reservation.values().sum::<u64>() <= self.max_bytes.saturating_sub(used),
            "a commit reserves more than is free"
        );
        (admitted, reservation)
    }

    pub(super) fn reserve(&mut self, reservation: &Reservation) {
        for (topic, bytes) in reservation {
            *self.reserved.entry(*topic).or_default() += bytes;
        }
    }

    pub(super) fn release(&mut self, reservation: &Reservation) {
        for (topic, bytes) in reservation {
            let reserved = self.reserved.remove(topic).unwrap_or(0);
            debug_assert!(reserved >= *bytes, "a commit releases more than is reserved for its topic");

            let remaining = reserved.saturating_sub(*bytes);
            if remaining > 0 {
                self.reserved.insert(*topic, remaining);
            }
        }
    }

    pub(super) fn has_reservations(&self) -> bool {
        !self.reserved.is_empty()
    }

    fn usage_of(&self, state: &State, topic: &Channel) -> TopicUsage {
        let mut usage = TopicUsage { bytes: self.reserved.get(&topic.id().0).copied().unwrap_or(0), offsets: 0 };

        for partition in state.kafka().partitions(topic) {
            usage.bytes += partition.channel().kafka().offset_bytes();
            usage.offsets += partition.channel().kafka().offset_count();
        }
        usage
    }
}

/// Returns whether a topic may get another offset, each of which can keep a group alive.
fn leaves_groups_for_others(topic_offsets: usize, group_count: usize) -> bool {
    group_count < CROWDED_GROUPS || topic_offsets < MAX_STORED_GROUPS.saturating_sub(group_count)
}

fn exhausted(topic: &str) -> KafkaError {
    ErrorCode::OffsetMetadataTooLarge.because(format!(
        "the groups of topic {topic} have used up its space for offsets; delete unused groups, or lower \
         store.readerRetention"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_topic_gets_half_of_the_groups_and_the_next_half_of_the_rest() {
        let fill = |others: usize| (0..MAX_STORED_GROUPS).find(|own| !leaves_groups_for_others(*own, others + own));

        assert_eq!(fill(0), Some(MAX_STORED_GROUPS / 2));
        assert_eq!(fill(MAX_STORED_GROUPS / 2), Some(MAX_STORED_GROUPS / 4));
        assert!(leaves_groups_for_others(2 * MAX_STORED_GROUPS, 200), "few groups on many partitions");
    }
}

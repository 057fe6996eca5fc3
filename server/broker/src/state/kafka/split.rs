//! Retention by size for a topic that has grown from one partition.
//!
//! The records from before the split belong to partition 0, but only the topic's channel indexes them. They count
//! against the limit of that partition alone. While they remain, the channel is trimmed after them, which leaves a gap.

use crate::channel::{Channel, Measure, Removed, SizeCut};
use crate::effect::{OperationError, Outcome};
use crate::levels::CLIENT_LEVEL;
use crate::name::ChannelId;
use crate::state::{ApplyContext, State};
use crate::topic::Layout;

/// What a size limit removes from a topic's channel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TopicExcess {
    /// For an [`Operation::Trim`](crate::Operation::Trim).
    pub from_start: SizeCut,
    /// For a [`KafkaOperation::TrimAfterSplit`](crate::KafkaOperation::TrimAfterSplit).
    pub after_split: SizeCut,
    /// The first event that it would remove, if it is possible at all.
    first_after_split: Option<u64>,
}

impl TopicExcess {
    /// Returns the last sequence to remove after the split, unless there is nothing to remove.
    #[must_use]
    pub fn last_after_split(&self) -> Option<u64> {
        (self.first_after_split? <= self.after_split.upto).then_some(self.after_split.upto)
    }
}

/// The size of the records from before the split.
#[derive(Default)]
struct UnsplitSize {
    /// Their share of the channel's size.
    estimated: u64,
    /// Without the index block that spans the split, whose average size depends on the other partitions.
    certain: u64,
}

impl UnsplitSize {
    fn of(topic: &Channel, split: u64) -> Self {
        let packed = topic.packed_size_of(1..split).stored;
        let mut size = Self { estimated: packed, certain: packed };
        let mut from = topic.first_unpacked();

        while from < split {
            let (end, count, bytes) = topic.runs.size_estimate(from).unwrap_or((from + 1, 1, 0));
            let share = topic.measure_unpacked(bytes / count.max(1) * (end.min(split) - from), Measure::Stored);

            size.estimated += share;
            size.certain += if end <= split { share } else { 0 };
            from = end;
        }
        size
    }
}

impl State {
    /// Returns what the channel of a topic or of a partition must drop if each partition may take `partition_bytes` on
    /// disk.
    #[must_use]
    pub fn topic_excess(&self, topic: &Channel, partition_bytes: u64) -> TopicExcess {
        let combined_bytes = partition_bytes.saturating_mul(topic.partition_count().into());
        let last_to_remove = |from: u64, excess: u64| topic.last_to_remove(from, excess, Measure::Stored);
        let with_unsplit = self.partition(topic, 0).filter(|partition| partition.extents().count() > 1);
        let (Some(partition), Layout::Partitioned { split, .. }) = (with_unsplit, topic.layout()) else {
            let excess = topic.measure(Measure::Stored).saturating_sub(combined_bytes);
            return TopicExcess { from_start: last_to_remove(1, excess), ..TopicExcess::default() };
        };

        let unsplit = UnsplitSize::of(topic, *split);
        let allowed = partition_bytes.saturating_sub(partition.channel().measure(Measure::Stored));
        let from_start = last_to_remove(1, unsplit.certain.saturating_sub(allowed)).at_most(split - 1);

        let later_bytes = topic.measure(Measure::Stored).saturating_sub(unsplit.estimated);
        let after_split =
            last_to_remove(*split, later_bytes.saturating_sub(combined_bytes)).at_most(max_gap_end(topic));
        let first_after_split = topic.next_retained(*split).filter(|_| self.documents.level() >= CLIENT_LEVEL);

        TopicExcess { from_start, after_split, first_after_split }
    }

    pub(super) fn trim_after_split(
        &mut self,
        id: ChannelId,
        upto: u64,
        context: &mut ApplyContext,
    ) -> Result<Outcome, OperationError> {
        self.documents.require(CLIENT_LEVEL)?;
        let Some(&Layout::Partitioned { split, .. }) = self.topic_by_id(id).map(Channel::layout) else {
            return Ok(Outcome::Trimmed { count: 0 });
        };

        let mut removed = Removed::default();
        self.update_channel(id, |topic| {
            let upto = upto.min(max_gap_end(topic));
            topic.settle(split, upto, &mut removed);
            topic.totals.expired = topic.totals.expired.saturating_add(removed.count);
        });

        let count = removed.count;
        context.report_removed(id, removed);
        Ok(Outcome::Trimmed { count })
    }
}

/// Returns the last sequence that a gap may cover. The newest event stays, so that subscribers move past the gap.
fn max_gap_end(topic: &Channel) -> u64 {
    topic.next_sequence().saturating_sub(2)
}

//! Retention by size for a topic that has grown from one partition.
//!
//! The records from before the split belong to partition 0, but only the topic's channel indexes them. They count
//! against the limit of that partition alone. While they remain, the channel is trimmed after them, which leaves a gap.

use crate::channel::{Channel, Removed};
use crate::effect::{OperationError, Outcome};
use crate::levels::Feature;
use crate::name::ChannelId;
use crate::state::{ApplyContext, State};
use crate::topic::Layout;

impl State {
    pub(super) fn trim_after_split(
        &mut self,
        id: ChannelId,
        upto: u64,
        context: &mut ApplyContext,
    ) -> Result<Outcome, OperationError> {
        self.documents.require(Feature::KafkaSplitTrims)?;
        let Some(&Layout::Partitioned { split, .. }) = self.topic_by_id(id).map(Channel::layout) else {
            return Ok(Outcome::Trimmed { count: 0 });
        };

        let mut removed = Removed::default();
        self.update_channel(id, |topic| {
            let upto = upto.min(topic.max_gap_end());
            topic.settle(split, upto, &mut removed);
            topic.totals.expired = topic.totals.expired.saturating_add(removed.count);
        });

        let count = removed.count;
        context.report_removed(id, removed);
        Ok(Outcome::Trimmed { count })
    }
}

impl Channel {
    /// Returns the last sequence that a trim after the split may remove. The newest event stays, so that subscribers move
    /// past the gap.
    #[must_use]
    pub fn max_gap_end(&self) -> u64 {
        self.next_sequence().saturating_sub(2)
    }
}

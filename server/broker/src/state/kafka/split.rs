//! Retention by size for a topic that has grown from one partition.
//!
//! The records from before the split belong to partition 0, but only the topic's channel indexes them. They count
//! against the limit of that partition alone. While they remain, the channel is trimmed after them, which leaves a gap.

use crate::channel::Removed;
use crate::effect::{OperationError, Outcome};
use crate::levels::Feature;
use crate::name::ChannelId;
use crate::state::{ApplyContext, State};
use crate::topic::Layout;

pub(super) fn trim_after_split(
    state: &mut State,
    id: ChannelId,
    upto: u64,
    context: &mut ApplyContext,
) -> Result<Outcome, OperationError> {
    state.documents.require(Feature::KafkaSplitTrims)?;
    let Some(&Layout::Partitioned { split, .. }) =
        state.kafka().topic_by_id(id).map(|channel| channel.kafka().layout())
    else {
        return Ok(Outcome::Trimmed { count: 0 });
    };

    let mut removed = Removed::default();
    state.update_channel(id, |topic| {
        let upto = upto.min(topic.kafka().max_gap_end());
        topic.settle(split, upto, &mut removed);
        topic.totals.expired = topic.totals.expired.saturating_add(removed.count);
    });

    let count = removed.count;
    context.report_removed(id, removed);
    Ok(Outcome::Trimmed { count })
}

//! Finds the records of open Kafka transactions. They may never be committed, so they are not recovered.

use std::collections::{BTreeMap, BTreeSet};

use kubemq_broker::{ChannelId, State};

/// The sequences that open transactions have written: the end of each range, by its topic and its start.
pub(super) struct UncommittedRecords(BTreeMap<(ChannelId, u64), u64>);

impl UncommittedRecords {
    pub(super) fn of(state: &State) -> Self {
        let mut ends = BTreeMap::new();
        for (_, open) in state.kafka().transactions().open() {
            let topics: BTreeSet<ChannelId> = open.partitions().map(|(topic, _)| topic).collect();
            for topic in topics {
                ends.extend(open.sequences_in(topic).iter().map(|range| ((topic, range.start), range.end)));
            }
        }
        Self(ends)
    }

    pub(super) fn contains(&self, topic: ChannelId, sequence: u64) -> bool {
        self.0.range((topic, 0)..=(topic, sequence)).next_back().is_some_and(|(_, end)| sequence < *end)
    }

    /// Counts those that are still stored, in the topics that `is_wanted` accepts.
    pub(super) fn count(&self, state: &State, is_wanted: impl Fn(&str) -> bool) -> u64 {
        let mut count = 0;
        for ((topic, start), end) in &self.0 {
            if let Some(topic) = state.channel_by_id(*topic).filter(|topic| is_wanted(topic.name())) {
                count += (*start..*end).filter(|sequence| topic.is_unsettled(*sequence)).count() as u64;
            }
        }
        count
    }
}

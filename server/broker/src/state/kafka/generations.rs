//! The generations of topics. A topic has a higher one than any earlier topic of its name that had records, and Kafka
//! clients learn of it through the leader epoch.
//!
//! The names of deleted topics are not kept, because nothing would bound them. Instead, all topics that are created
//! between two raises share a generation. Channel ids are positions in the log, so they tell which those are.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use super::KafkaView;
use crate::channel::Channel;
use crate::codec::{take_number, take_number_u32};
use crate::levels::Feature;
use crate::name::ChannelId;
use crate::state::State;
use crate::state::records::{Records, put_numbers};

/// The snapshot record of the generations, which follows the documents.
pub(crate) const GENERATION_STARTS: u8 = 47;

/// Each generation above 0, by the last channel id before it. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Generations(Arc<BTreeMap<ChannelId, u32>>);

impl Generations {
    fn newest(&self) -> u32 {
        self.0.last_key_value().map_or(0, |(_, generation)| *generation)
    }
}

impl KafkaView<'_> {
    /// Returns the generation of a topic, which never changes.
    #[must_use]
    pub fn topic_generation(self, topic: ChannelId) -> u32 {
        self.state.kafka.generations.0.range(..topic).next_back().map_or(0, |(_, generation)| *generation)
    }
}

/// Makes sure that a successor of a topic that was just deleted gets a higher generation.
pub(super) fn end_generation(state: &mut State, topic: &Channel) {
    let had_records = !topic.is_partition() && topic.next_sequence() > 1;
    let newest = state.kafka.generations.newest();
    if !state.documents.supports(Feature::TopicEpochs)
        || !had_records
        || state.kafka().topic_generation(topic.id()) < newest
    {
        return;
    }

    let last_id = state.channels.last_key_value().map_or(topic.id(), |(id, _)| topic.id().max(*id));
    let mut starts = BTreeMap::from([(last_id, newest.saturating_add(1))]);

    // Generations without a channel are dropped, so there are never many more than channels.
    let mut end = last_id;
    for (start, generation) in state.kafka.generations.0.iter().rev() {
        if state.channels.range((Bound::Excluded(*start), Bound::Included(end))).next().is_some() {
            starts.insert(*start, *generation);
        }
        end = *start;
    }
    state.kafka.generations = Generations(Arc::new(starts));
}

/// Returns the snapshot records, which the digest hashes too.
pub(crate) fn records(state: &State) -> Records {
    let mut records = Records::default();

    for (start, generation) in state.kafka.generations.0.iter() {
        put_numbers(records.item(GENERATION_STARTS), [start.0, (*generation).into()]);
    }
    records
}

pub(crate) fn read(record: &mut Bytes, state: &mut State) -> Option<()> {
    let starts = Arc::make_mut(&mut state.kafka.generations.0);

    while !record.is_empty() {
        let start = ChannelId(take_number(record).ok()?);
        let generation = take_number_u32(record).ok()?;
        if starts.last_key_value().is_some_and(|(last, before)| start <= *last || generation < *before) {
            return None;
        }
        starts.insert(start, generation);
    }
    Some(())
}

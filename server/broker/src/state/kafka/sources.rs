//! What the state knows about the sources of mirrors, so that retention keeps what a source still has.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::KafkaView;
use crate::channel::Channel;
use crate::codec::{DecodeError, put_optional, take_number, take_number_u16, take_optional};
use crate::effect::{OperationError, Outcome};
use crate::levels::Feature;
use crate::name::ChannelId;
use crate::state::State;
use crate::state::records::{Records, put_numbers};

/// The snapshot record of the sources, which follows the documents.
pub(crate) const MIRROR_SOURCES: u8 = 60;

/// The source of a partition that is or was part of a mirror.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MirrorSource {
    /// The source's first offset, as it was last reported.
    pub start: u64,
    /// `None` while the topic is a mirror.
    pub cutover: Option<Cutover>,
}

/// A partition at the moment when its mirror ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cutover {
    /// The cluster time, in nanoseconds.
    pub time: u64,
    /// The offset after the copied records.
    pub end: u64,
    /// The size of its records.
    pub bytes: u64,
}

/// The sources by topic and partition. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct MirrorSources(Arc<BTreeMap<(ChannelId, u16), MirrorSource>>);

impl MirrorSources {
    fn entry(&mut self, topic: ChannelId, partition: u16) -> &mut MirrorSource {
        Arc::make_mut(&mut self.0).entry((topic, partition)).or_default()
    }

    pub(super) fn forget_topic(&mut self, topic: ChannelId) {
        if self.0.range((topic, 0)..=(topic, u16::MAX)).next().is_some() {
            Arc::make_mut(&mut self.0).retain(|(id, _), _| *id != topic);
        }
    }
}

impl KafkaView<'_> {
    /// Returns the source of a partition, if it has one. A source that has reported nothing starts at 0.
    #[must_use]
    pub fn mirror_source(self, topic: &Channel, partition: u16) -> Option<MirrorSource> {
        let reported = self.state.kafka.sources.0.get(&(topic.id(), partition)).copied();
        let has_source = topic.kafka().is_mirror() && self.state.documents.supports(Feature::SourceStarts);

        reported.or(has_source.then_some(MirrorSource::default()))
    }
}

pub(super) fn set_source_starts(
    state: &mut State,
    topic: ChannelId,
    starts: &[u64],
) -> Result<Outcome, OperationError> {
    state.documents.require(Feature::SourceStarts)?;
    let mirror =
        state.kafka().topic_by_id(topic).filter(|topic| topic.kafka().is_mirror()).ok_or(OperationError::NotMirror)?;
    let count = mirror.kafka().partition_count();

    for (partition, start) in (0..count).zip(starts) {
        state.kafka.sources.entry(topic, partition).start = *start;
    }
    Ok(Outcome::Recorded)
}

/// Records that a topic is about to become a mirror, or to stop being one.
pub(super) fn record_mirror_change(state: &mut State, id: ChannelId, is_mirror: bool, time: u64) {
    let Some(topic) = state.kafka().topic_by_id(id).filter(|topic| topic.kafka().is_mirror() != is_mirror) else {
        return;
    };
    if is_mirror || !state.documents.supports(Feature::SourceStarts) {
        state.kafka.sources.forget_topic(id);
        return;
    }

    let cutovers: Vec<Cutover> = state
        .kafka()
        .partitions(topic)
        .map(|partition| Cutover { time, end: partition.offsets().end, bytes: partition.channel().waiting_bytes() })
        .collect();
    for (cutover, partition) in cutovers.into_iter().zip(0..) {
        state.kafka.sources.entry(id, partition).cutover = Some(cutover);
    }
}

/// Returns the snapshot records, which the digest hashes too. There are none below level 9.
pub(crate) fn records(state: &State) -> Records {
    let mut records = Records::default();

    for ((topic, partition), source) in state.kafka.sources.0.iter() {
        let out = records.item(MIRROR_SOURCES);
        put_numbers(out, [topic.0, (*partition).into(), source.start]);
        put_optional(out, source.cutover, |out, Cutover { time, end, bytes }| put_numbers(out, [time, end, bytes]));
    }
    records
}

pub(crate) fn read(record: &mut Bytes, state: &mut State) -> Option<()> {
    let take_cutover = |from: &mut Bytes| -> Result<Cutover, DecodeError> {
        Ok(Cutover { time: take_number(from)?, end: take_number(from)?, bytes: take_number(from)? })
    };

    while !record.is_empty() {
        let topic = ChannelId(take_number(record).ok()?);
        let partition = take_number_u16(record).ok()?;
        let start = take_number(record).ok()?;
        let cutover = take_optional(record, take_cutover).ok()?;

        *state.kafka.sources.entry(topic, partition) = MirrorSource { start, cutover };
    }
    Some(())
}

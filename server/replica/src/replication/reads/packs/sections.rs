//! What the directories tell about offloaded events, without the bucket.
//!
//! A *section* is a block together with all blocks that are interleaved with it. Its size is known exactly, so a trim
//! between two sections needs no download.

use std::ops::Range;
use std::time::Duration;

use kubemq_broker::{ChannelId, Reference, Size};
use kubemq_formats::packs::Directory;

use super::{Holder, Loaded, Owner, PackReader, TopicPack, blocks_among, overlap};
use crate::replication::unavailable::Unavailable;

/// How long a trim waits for the bucket before it falls back to [`Precision::Sections`].
pub const EXACT_LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// How closely a lookup examines offloaded events. It is always exact for local ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Precision {
    /// It downloads the blocks that it must divide.
    #[default]
    Events,
    /// It downloads nothing, and errs toward keeping events.
    Sections,
}

/// Consecutive events of a channel that share no block with its other events.
pub(super) struct Section {
    /// From its first event to its last.
    pub(super) sequences: Range<u64>,
    /// The number and the original size of its events.
    pub(super) size: Size,
}

/// What a directory tells about one offloaded event. It is exact for the last event of a block.
pub struct EventBounds {
    /// The event was stored at this position in the log, or after it.
    pub body: Reference,
    /// It was stored at this time, or after it.
    pub time: u64,
    /// Its sequence in the other channel that was given, or 0 if it has none or that is unknown.
    pub counterpart: u64,
}

impl PackReader<'_> {
    /// Returns the sections with the first of these events, from one pack. A local pack has none.
    pub(super) async fn sections(
        self,
        channel: ChannelId,
        sequences: &Range<u64>,
    ) -> Result<Vec<Section>, Unavailable> {
        let Some(found) = self.find_object(channel, sequences).await? else { return Ok(Vec::new()) };
        let mut sections = sections_of(&found.directory, found.owner.partition);

        sections.retain(|section| overlap(&section.sequences, &found.sequences));
        Ok(sections)
    }

    /// Describes the first of these events, if it is offloaded. `other` is a channel of the same topic.
    pub async fn event_bounds(
        self,
        channel: ChannelId,
        sequences: Range<u64>,
        other: ChannelId,
    ) -> Result<Option<EventBounds>, Unavailable> {
        let Some(found) = self.find_object(channel, &sequences).await? else { return Ok(None) };
        let partition = found.owner.partition;
        let blocks = blocks_among(&found.directory, partition, &found.sequences);

        let ended = blocks.iter().find(|(_, info)| info.sequences_in(partition).end == found.sequences.start + 1);
        if let Some((_, info)) = ended {
            let end = self.read(other, |_| ()).map_or(0, |(owner, ())| info.sequences_in(owner.partition).end);
            return Ok(Some(EventBounds {
                body: info.last_body,
                time: info.last_time,
                counterpart: end.saturating_sub(1),
            }));
        }

        let first = blocks.first().and_then(|(_, info)| info.object);
        Ok(first.map(|first| EventBounds { body: first.first_body, time: first.first_time, counterpart: 0 }))
    }

    /// Returns the sequence of the last event up to `upto` that is local or ends a section, or 0 if there is none.
    pub async fn last_boundary(self, channel: ChannelId, mut upto: u64) -> Result<u64, Unavailable> {
        if let Some((_, Some(unpacked))) = self.read(channel, |channel| channel.previous_unsettled(upto)) {
            return Ok(unpacked);
        }

        // Each round lowers `upto`, until it is both retained and a boundary.
        loop {
            let retained = self.read(channel, |channel| channel.packs().retained(1..upto.saturating_add(1)).pop());
            let Some((owner, Some(retained))) = retained else { return Ok(0) };
            let last = retained.end - 1;
            let holder = self.holder(owner, last).await?;
            let Some(Holder { at, directory: Some(directory), .. }) = holder else { return Ok(0) };

            let end = if at.pack.object.is_some() {
                let ends = sections_of(&directory, owner.partition).into_iter().map(|section| section.sequences.end);
                ends.filter(|end| *end <= retained.end).max()
            } else if let Some((_, info)) = blocks_among(&directory, owner.partition, &(1..retained.end)).pop() {
                let start = info.sequences_in(owner.partition).start;
                let events = self.all_events(channel, start..retained.end).await?;
                Some(events.last().map_or(start, |found| found.sequence + 1))
            } else {
                None
            };

            upto = match end {
                Some(end) if end == retained.end => return Ok(last),
                Some(end) => end.saturating_sub(1),
                None => self.end_of_previous(owner, at).await?.min(last).saturating_sub(1),
            };
        }
    }

    /// Returns the sequence at which a channel's events end in the pack before `at`, or 0 if that is unknown.
    async fn end_of_previous(self, owner: Owner, at: TopicPack) -> Result<u64, Unavailable> {
        let previous = self.read(at.topic, |topic| {
            let index = topic.packs().list().partition_point(|pack| pack.summary.last_body < at.pack.summary.last_body);
            topic.packs().list().get(index.checked_sub(1)?).copied()
        });
        let Some((_, Some(pack))) = previous else { return Ok(0) };
        let Some(partition) = owner.partition else { return Ok(pack.summary.end) };

        match self.directory(TopicPack { pack, ..at }).await? {
            Loaded::Found(directory) => Ok(directory.partition_end(partition)),
            Loaded::Replaced | Loaded::Lost => Ok(0),
        }
    }
}

fn sections_of(directory: &Directory, partition: Option<u16>) -> Vec<Section> {
    let mut sections: Vec<Section> = Vec::new();

    for (_, info) in blocks_among(directory, partition, &(1..u64::MAX)) {
        let Some(block) = info.object else { continue };
        let sequences = info.sequences_in(partition);
        let size = match partition {
            Some(_) => Size { count: info.count, bytes: block.event_bytes, stored: 0 },
            None => Size { count: block.topic_count, bytes: block.topic_bytes, stored: 0 },
        };

        match sections.last_mut() {
            Some(last) if sequences.start < last.sequences.end => {
                last.sequences.end = last.sequences.end.max(sequences.end);
                last.size = last.size + size;
            }
            _ => sections.push(Section { sequences, size }),
        }
    }
    sections
}

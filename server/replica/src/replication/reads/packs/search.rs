//! Searches among packed events: by time, by position in the log, and backward.

use kubemq_broker::{ChannelId, Reference};

use super::{FoundEvent, Loaded, Owner, PackReader, Precision, TopicPack, blocks_among};
use crate::replication::unavailable::Unavailable;

/// What a search looks for: the first event at or after it.
#[derive(Clone, Copy)]
pub enum Target {
    /// A time in nanoseconds of cluster time.
    Time(u64),
    /// A position in the log.
    Body(Reference),
}

impl Target {
    /// Returns whether an event with this time and body is at or after the target.
    fn is_reached(self, time: u64, body: Reference) -> bool {
        match self {
            Self::Time(target) => time >= target,
            Self::Body(target) => body >= target,
        }
    }
}

impl PackReader<'_> {
    /// Returns the sequence that separates the events before `target` from the others, or `None` if no packed sequence
    /// follows it. Where a part of a pack is lost, the result errs toward the start.
    pub async fn seek(
        self,
        channel: ChannelId,
        target: Target,
        precision: Precision,
    ) -> Result<Option<u64>, Unavailable> {
        loop {
            let Some((owner, Some(packed))) = self.read(channel, |channel| channel.packs().sequences()) else {
                return Ok(None);
            };
            let Some(at) = self.first_pack(owner.topic, |pack| !target.is_reached(pack.last_time, pack.last_body))
            else {
                return Ok(None);
            };

            // Retention asks this about every channel, so it must not read anything while no event is too old.
            if let Target::Time(time) = target
                && self.first_pack(owner.topic, |_| false).is_some_and(|first| first.pack.summary.first_time >= time)
            {
                return Ok(Some(packed.start));
            }

            if let Some(found) = self.seek_in(owner, at, target, precision).await? {
                return Ok(Some(found.max(packed.start)).filter(|found| *found < packed.end));
            }
        }
    }

    /// Searches the first pack that reaches the target. Returns `None` if it has been replaced.
    async fn seek_in(
        self,
        owner: Owner,
        at: TopicPack,
        target: Target,
        precision: Precision,
    ) -> Result<Option<u64>, Unavailable> {
        let directory = match self.directory(at).await? {
            Loaded::Found(directory) => directory,
            Loaded::Replaced => return Ok(None),
            Loaded::Lost => return Ok(Some(owner.partition.map_or(at.pack.summary.first, |_| 0))),
        };
        let mut found = owner.partition.map_or(at.pack.summary.end, |partition| directory.partition_end(partition));

        let mut blocks = blocks_among(&directory, owner.partition, &(1..found));
        blocks.retain(|(_, info)| target.is_reached(info.last_time, info.last_body));

        // An offloaded block is downloaded only if the target lies inside it.
        for (_, info) in &blocks {
            if let Some(block) = info.object
                && (precision == Precision::Sections || target.is_reached(block.first_time, block.first_body))
            {
                found = found.min(info.sequences_in(owner.partition).start);
            }
        }
        blocks.retain(|(_, info)| info.sequences_in(owner.partition).start < found);
        self.start_downloads(at, &directory, &blocks);

        for (index, info) in blocks {
            let sequences = info.sequences_in(owner.partition);
            if sequences.start >= found {
                continue;
            }

            let first = match self.block(at, index, info).await? {
                Loaded::Found(events) => {
                    let reached = events.iter().filter(|event| target.is_reached(event.time, event.body));
                    reached.filter_map(|event| event.sequence_in(owner.partition)).min()
                }
                Loaded::Replaced => return Ok(None),
                Loaded::Lost => Some(sequences.start),
            };
            found = found.min(first.unwrap_or(found));
        }
        Ok(Some(found))
    }

    /// Returns up to `max` of the last events at or before `last`, newest first: at least one if there are any.
    pub(crate) async fn last_events(
        self,
        channel: ChannelId,
        last: u64,
        max: u64,
    ) -> Result<Vec<FoundEvent>, Unavailable> {
        let Some((_, Some(packed))) = self.read(channel, |channel| channel.packs().sequences()) else {
            return Ok(Vec::new());
        };
        let end = last.saturating_add(1).min(packed.end);

        let mut events = self.all_events(channel, end.saturating_sub(max)..end).await?;
        if events.is_empty() {
            // A gap may be of any length, so search for the event before it.
            let mut sequences = packed.start..end.saturating_sub(max);
            while !sequences.is_empty() {
                let middle = sequences.start.midpoint(sequences.end);
                match self.first_events(channel, middle..sequences.end, 1).await?.first() {
                    Some(event) => sequences.start = event.sequence + 1,
                    None => sequences.end = middle,
                }
            }
            events = self.all_events(channel, sequences.start.saturating_sub(max)..sequences.start.min(end)).await?;
        }

        events.reverse();
        Ok(events)
    }
}

//! Compaction keeps only the last event of each key in each partition. This module decides when a [pass] is due.

pub(crate) mod key_map;
mod pass;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::{Channel, ChannelId, Kind, State};
use kubemq_formats::topics::Compaction;
use kubemq_replica::reads::EntryTimes;
use kubemq_status::PackJob;

use self::pass::{Dirty, Pass};
use super::error::PackingError;
use super::{DEFAULT_PACK_AFTER, Packer, Progress, Topic};
use crate::retention::shared::MemberSettings;

/// A compacted topic.
pub(super) struct Compacted {
    topic: Topic,
    settings: Compaction,
    /// The revision of its configuration.
    revision: u64,
}

impl Compacted {
    fn of(state: &State, topic: &Channel, members: &MemberSettings) -> Option<Self> {
        let (config, revision) = members.config(state.documents(), topic.name())?;
        let settings = members.compaction(topic.name(), &config)?;

        Some(Self { topic: Topic { id: topic.id(), name: Arc::clone(topic.name()) }, settings, revision })
    }

    /// Returns the first sequence that no pass by the current key has covered.
    fn first_dirty(&self, topic: &Channel) -> u64 {
        let clean = topic.packs().clean_point();

        topic.start().max(if clean.key_source == self.settings.key.id() { clean.sequence } else { 0 })
    }

    /// Returns whether enough of the events before `end` are dirty.
    fn reaches_ratio(&self, topic: &Channel, end: u64) -> bool {
        let first_dirty = self.first_dirty(topic);
        let clean = bytes_before(topic, first_dirty);
        let all = bytes_before(topic, end);

        first_dirty < end && all.saturating_sub(clean) as f64 >= self.settings.min_dirty_ratio * all as f64
    }
}

impl Packer {
    /// Runs a pass for each topic that needs one.
    pub async fn compact_once(&self, members: &MemberSettings, progress: &mut Progress) {
        let status = self.node_status.packing();
        let scan = self.shared_state.scan(Kind::EventsStore).filter_map(|view, topic| {
            topic.first_sequence()?;
            Compacted::of(view.state(), topic, members)
        });
        let topics = scan.await;

        let mut due = Vec::new();
        for compacted in topics {
            let dirty = self.dirty_events(&compacted, &mut progress.times).await.transpose();
            if dirty.is_some() || self.has_expired_tombstones(&compacted) {
                status.mark_due(PackJob::Compaction, compacted.topic.id, &compacted.topic.name, self.time.now().0);
                due.push((compacted, dirty.transpose()));
            }
        }
        let ids: BTreeSet<ChannelId> = due.iter().map(|(compacted, _)| compacted.topic.id).collect();
        status.retain(PackJob::Compaction, |topic| ids.contains(&topic));

        for (compacted, dirty) in due {
            let result = match dirty {
                Ok(dirty) => Box::pin(Pass::new(self, &compacted).run(dirty)).await,
                Err(error) => Err(error),
            };
            match result {
                Ok(()) => status.finish(PackJob::Compaction, compacted.topic.id),
                Err(error) => self.report(PackJob::Compaction, &compacted.topic, &error),
            }
        }
    }

    /// Returns the events that a pass is to cover, if they make one due.
    async fn dirty_events(&self, compacted: &Compacted, times: &mut EntryTimes) -> Result<Option<Dirty>, PackingError> {
        let Compacted { topic: Topic { id, .. }, settings, .. } = compacted;
        if self.read_topic(*id, |channel| channel.packs().object_count())? > 0 {
            return Err(PackingError::HasObjects);
        }

        let overdue_time = self.time_ago(settings.max_lag);
        let applied = self.shared_state.read(State::entry);

        let figures = self.read_topic(*id, |topic| {
            let first = compacted.first_dirty(topic);
            let may_be_due = first < topic.next_sequence()
                && (overdue_time > 0 || compacted.reaches_ratio(topic, topic.next_sequence()));
            may_be_due.then(|| (first, topic.waiting_bytes().saturating_sub(bytes_before(topic, first))))
        })?;
        let Some((first, bytes)) = figures else { return Ok(None) };

        let age = if self.space.is_short() { Duration::ZERO } else { self.pack_after.unwrap_or(DEFAULT_PACK_AFTER) };
        let time = self.time_ago(settings.delay(age, bytes));
        let end = self.messages.index().search_by_time(*id, time, times).await?;
        let end = end.min(self.read_topic(*id, Channel::stable_sequence)?);
        let is_due = self.read_topic(*id, |topic| compacted.reaches_ratio(topic, end))?
            || (first < end
                && overdue_time > 0
                && first < self.messages.index().search_by_time(*id, overdue_time, times).await?);

        Ok(is_due.then_some(Dirty { sequences: first..end, time, applied }))
    }

    fn has_expired_tombstones(&self, compacted: &Compacted) -> bool {
        let expired = 1..=self.time_ago(compacted.settings.tombstone_ttl);
        let has_expired = |topic: &Channel| {
            topic.packs().clean_point().key_source == compacted.settings.key.id()
                && topic.packs().list().iter().any(|pack| expired.contains(&pack.summary.tombstone_time))
        };

        self.read_topic(compacted.topic.id, has_expired).unwrap_or(false)
    }

    fn read_topic<T>(&self, id: ChannelId, query: impl FnOnce(&Channel) -> T) -> Result<T, PackingError> {
        self.shared_state.read(|state| state.channel_by_id(id).map(query)).ok_or(PackingError::Outdated)
    }
}

/// Estimates the original size of a channel's events before a sequence.
fn bytes_before(channel: &Channel, sequence: u64) -> u64 {
    let unpacked = sequence.saturating_sub(channel.first_unpacked()).min(channel.unpacked_count());

    channel.packs().size_of(1..sequence).bytes + channel.unpacked_bytes() / channel.unpacked_count().max(1) * unpacked
}

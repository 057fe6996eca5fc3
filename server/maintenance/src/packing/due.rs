//! Decides which topics to pack, and up to which event.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::{Channel, ChannelId, Kind, Reference, State};
use kubemq_formats::packs::MAX_PACK_BYTES;
use kubemq_replica::reads::EntryTimes;
use kubemq_status::PackJob;

use super::cleanup::SMALL_PACK_BYTES;
use super::error::PackingError;
use super::{Packer, Topic};
use crate::retention::shared::MemberSettings;

/// A channel is packed only when it has this much to pack.
pub const MIN_PACK_BYTES: u64 = 16 << 10;
/// A channel that keeps its events for less than this is not packed by age.
pub const MIN_PACKED_RETENTION: Duration = Duration::from_secs(3600);
/// With so many unpacked bytes, a topic that may exceed its `retention.bytes` is packed without giving way to clients.
const MAX_UNCOUNTED_BYTES: u64 = 64 << 20;

/// A topic with events to pack.
#[derive(Clone, Debug)]
pub(super) struct Due {
    pub(super) topic: Topic,
    /// Its events before this position in the log are packed.
    pub(super) before: Reference,
    /// Whether they are packed even if they do not compress.
    pub(super) is_required: bool,
    /// Whether they are packed without giving way to clients.
    pub(super) is_urgent: bool,
    /// Whether their packs go to the bucket at once, because the disk runs short.
    pub(super) is_draining: bool,
}

/// A topic that has enough unpacked events, if they are old enough.
struct Candidate {
    topic: Topic,
    /// The age from which they are packed.
    age: Duration,
    /// The size of those events, if `retention.bytes` is waiting for them.
    uncounted_bytes: Option<u64>,
    /// Whether they must be packed in order to be offloaded.
    is_offloaded: bool,
}

impl Packer {
    /// Returns the topics that are due, and records them in the status.
    pub(super) async fn due_for_packing(&self, settings: &MemberSettings, times: &mut EntryTimes) -> Vec<Due> {
        let status = self.node_status.packing();
        let needs_space = self.space.is_short();
        let is_required = self.space.is_short_of_index() && !self.proposer.lacks_disk_space();
        let can_drain = self.space.is_short_of_disk() && self.can_upload();
        status.retry_incompressible(if is_required { u64::MAX } else { self.time.now().0 });

        let topics = self.shared_state.scan(Kind::EventsStore).filter_map(|view, topic| {
            let is_pending = unpacked_bytes(view.state(), topic) >= MIN_PACK_BYTES;
            is_pending.then(|| candidate(view.state(), topic, settings, self.pack_after, needs_space))?
        });
        let candidates = topics.await;

        let mut all = Vec::new();
        let mut failed = Vec::new();
        for Candidate { topic, age, uncounted_bytes, is_offloaded } in candidates {
            let is_required = is_required || is_offloaded || uncounted_bytes.is_some();
            let is_urgent = uncounted_bytes.is_some_and(|bytes| bytes >= MAX_UNCOUNTED_BYTES);
            if !is_required && status.is_incompressible(topic.id) {
                continue;
            }

            match self.end_of_due_events(topic.id, age, times).await {
                Ok(Some(before)) => {
                    status.mark_due(PackJob::Packing, topic.id, &topic.name, self.time.now().0);
                    all.push(Due { topic, before, is_required, is_urgent, is_draining: is_offloaded && can_drain });
                }
                Ok(None) => {}
                Err(error) => {
                    self.report(PackJob::Packing, &topic, &error);
                    failed.push(topic.id);
                }
            }
        }

        let ids: BTreeSet<ChannelId> = all.iter().map(|due| due.topic.id).chain(failed).collect();
        status.retain(PackJob::Packing, |topic| ids.contains(&topic));
        status.set_draining(all.iter().any(|due| due.is_draining));
        all
    }

    /// Returns the position in the log after the events that are older than `age`, if they are worth a pack.
    async fn end_of_due_events(
        &self,
        id: ChannelId,
        age: Duration,
        times: &mut EntryTimes,
    ) -> Result<Option<Reference>, PackingError> {
        let applied = self.shared_state.read(State::entry);
        let index = self.messages.index();
        let end = index.search_unpacked_by_time(id, self.time_ago(age), times).await?;
        let end =
            self.shared_state.read(|state| state.channel_by_id(id).map_or(end, |it| it.stable_sequence().min(end)));

        let pending = self.shared_state.read(|state| {
            let topic = state.channel_by_id(id)?;
            let younger = topic.unpacked_bytes() / topic.unpacked_count().max(1) * topic.waiting_after(end - 1);
            Some((topic.first_unpacked(), unpacked_bytes(state, topic).saturating_sub(younger)))
        });
        let Some((first, bytes)) = pending.filter(|(_, bytes)| *bytes >= MIN_PACK_BYTES) else { return Ok(None) };

        // Small packs have to be merged later, so a slow channel waits for more, until its events are twice as old.
        if bytes < SMALL_PACK_BYTES && !age.is_zero() {
            let overdue_end = index.search_unpacked_by_time(id, self.time_ago(age.saturating_mul(2)), times).await?;
            if overdue_end <= first {
                return Ok(None);
            }
        }

        self.position_of(id, end, applied).await.map(Some)
    }

    /// Returns the position in the log of a topic's first unpacked event from `sequence` on, but at most the one after
    /// the entry `applied`.
    pub(super) async fn position_of(
        &self,
        topic: ChannelId,
        sequence: u64,
        applied: u64,
    ) -> Result<Reference, PackingError> {
        let after_applied = Reference::new(applied + 1, 0);
        let ranges = self.messages.index().unpacked_ranges(topic, sequence..u64::MAX, 1).await?;

        Ok(ranges
            .first()
            .map_or(after_applied, |range| Reference::new(range.entry, range.first_part).min(after_applied)))
    }
}

fn candidate(
    state: &State,
    topic: &Channel,
    settings: &MemberSettings,
    pack_after: Option<Duration>,
    needs_space: bool,
) -> Option<Candidate> {
    let (config, _) = settings.config(state.documents(), topic.name())?;
    let is_short_lived = settings.topic_limits(topic.name(), &config).age.is_some_and(|age| age < MIN_PACKED_RETENTION);

    // `retention.bytes` counts only packs. So near that limit, events are packed as soon as they make a worthwhile pack.
    let unpacked = unpacked_bytes(state, topic);
    let nears_limit = config.max_partition_bytes().flatten().is_some_and(|limit| {
        (topic.packs().stored_bytes() + topic.packs().offloaded_bytes()).saturating_add(unpacked) > limit
            && unpacked >= MAX_PACK_BYTES.min(limit / 2)
    });

    let offload_after = settings.offload_after(topic.name(), &config);
    let age = match pack_after.into_iter().chain(offload_after).min() {
        _ if nears_limit => Duration::ZERO,
        Some(_) if needs_space => Duration::ZERO,
        Some(age) if !is_short_lived => age,
        _ => offload_after?,
    };
    let topic = Topic { id: topic.id(), name: Arc::clone(topic.name()) };
    Some(Candidate {
        topic,
        age,
        uncounted_bytes: nears_limit.then_some(unpacked),
        is_offloaded: offload_after.is_some(),
    })
}

/// Returns the size of a topic's unpacked events. Its partitions may hold some that its own channel has dropped.
fn unpacked_bytes(state: &State, topic: &Channel) -> u64 {
    topic.unpacked_bytes().max(state.kafka().partition_channels(topic).map(Channel::unpacked_bytes).sum())
}

//! One pass of compaction over a topic.
//!
//! It packs the dirty events, maps their keys to their last sequences, rewrites the packs that change, and then advances
//! the clean point. Every step is committed by itself, so after a failover the next leader simply repeats the pass.
//!
//! Packs are rewritten oldest first, and a pass ends at its first failure. When it keeps a tombstone, every older value
//! of that key is therefore gone on every replica. Only from then does the tombstone expire, so no deleted key returns.

use std::ops::Range;
use std::time::Duration;

use kubemq_broker::{Channel, CleanPoint, Pack, PackOperation, Reference};
use kubemq_formats::packs::PackedEvent;
use kubemq_runtime::sync::MutexGuard;
use kubemq_status::PackJob;

use super::Compacted;
use super::key_map::{KeyHash, KeyMap};
use crate::packing::Packer;
use crate::packing::cleanup::{MERGED_PACKS, is_small};
use crate::packing::due::Due;
use crate::packing::error::PackingError;
use crate::packing::pack::SWEEP_WINDOW_BYTES;
use crate::packing::rewrite::{LoadedPack, Rewrite};
use crate::packing::writer::Writer;

/// How much of its packs a pass reads before the packing of other channels gets a turn.
const TURN_BYTES: u64 = 64 << 20;
/// How often a paused pass checks whether it may continue.
const PAUSE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The events that no pass has covered, as far as they are old enough.
pub(super) struct Dirty {
    /// Their sequences in the topic's channel.
    pub(super) sequences: Range<u64>,
    /// They were stored before this time.
    pub(super) time: u64,
    /// The last entry that was applied before they were looked up.
    pub(super) applied: u64,
}

/// What a pass needs to know about the topic's channels.
struct Layout {
    /// The first sequence of the topic's channel that a partition channel indexes too.
    split: u64,
    /// The sequence of the last committed event of each partition.
    last: Vec<u64>,
}

impl Layout {
    /// Returns an event's partition and its sequence there, unless that partition has trimmed it.
    fn locate(&self, event: &PackedEvent) -> Option<(u16, u64)> {
        match event.partition {
            Some(partition) => Some((partition, event.partition_sequence)),
            None => (event.topic_sequence < self.split).then_some((0, event.topic_sequence)),
        }
    }
}

/// What becomes of an event.
enum Verdict {
    Keep,
    /// It is a tombstone that starts to expire now.
    StartExpiry,
    /// It is no longer a tombstone.
    ClearExpiry,
    Remove,
}

/// The state of one compaction pass over a topic.
pub(super) struct Pass<'a> {
    packer: &'a Packer,
    compacted: &'a Compacted,
    keys: KeyMap,
    /// The key of every event below this sequence has been mapped by an earlier pass.
    clean: u64,
}

impl<'a> Pass<'a> {
    pub(super) fn new(packer: &'a Packer, compacted: &'a Compacted) -> Self {
        Self { packer, compacted, keys: KeyMap::default(), clean: 0 }
    }

    /// Compacts the topic up to the end of the dirty events. Without any, it only removes expired tombstones.
    pub(super) async fn run(mut self, dirty: Option<Dirty>) -> Result<(), PackingError> {
        self.clean = self.read(|topic| self.compacted.first_dirty(topic))?;
        let Some(mut dirty) = dirty else { return self.rewrite(Reference::default()).await };

        match self.pack(&dirty).await {
            // Packs of dirty events may free nothing. Compacting those that there are does, and the next pass goes on.
            Err(PackingError::DiskFull) if self.read(Channel::first_unpacked)? > dirty.sequences.start => {
                dirty.sequences.end = dirty.sequences.end.min(self.read(Channel::first_unpacked)?);
            }
            packed => packed?,
        }
        let Some(last) = self.map_keys(&dirty).await? else { return Ok(()) };
        self.rewrite(last.summary.last_body).await?;

        let is_complete = self.keys.len() < self.packer.max_keys;
        let sequence = if is_complete { dirty.sequences.end } else { dirty.sequences.end.min(last.summary.end) };
        let point = CleanPoint { sequence, key_source: self.compacted.settings.key.id() };
        self.take_turn()
            .await?
            .commit(PackOperation::SetCleanPoint { topic: self.compacted.topic.id, point }, None)
            .await
    }

    async fn pack(&self, dirty: &Dirty) -> Result<(), PackingError> {
        let topic = self.compacted.topic.clone();
        let before = self.packer.position_of(topic.id, dirty.sequences.end, dirty.applied).await?;
        let due = [Due { topic, before, is_required: true, is_urgent: false, is_draining: false }];

        while self.read(Channel::first_unpacked)? < dirty.sequences.end {
            let mut writer = self.take_turn().await?;
            let has_more = self.packer.pack_window(&mut writer, &due, SWEEP_WINDOW_BYTES).await.pop().transpose()?;
            if has_more != Some(true) {
                break;
            }
        }

        // Events that were stored during the lookup are not packed. The next pass has them.
        if self.read(Channel::first_unpacked)? < dirty.sequences.end { Err(PackingError::Outdated) } else { Ok(()) }
    }

    /// Maps the keys of the dirty events, until the map is full. Returns the last pack that it has read.
    async fn map_keys(&mut self, dirty: &Dirty) -> Result<Option<Pack>, PackingError> {
        let mut last: Option<Pack> = None;

        while self.keys.len() < self.packer.max_keys {
            let mut writer = self.take_turn().await?;
            let next = self.read(|topic| {
                let is_done = |pack: &Pack| match last {
                    Some(last) => pack.summary.last_body <= last.summary.last_body,
                    None => pack.summary.end < dirty.sequences.start,
                };
                topic.packs().list().get(topic.packs().list().partition_point(is_done)).copied()
            })?;
            let Some(pack) = next.filter(|pack| pack.summary.first_time < dirty.time) else { break };

            let loaded = LoadedPack::load(&self.packer.messages, self.compacted.topic.id, pack).await?;
            let layout = self.layout()?;
            for event in loaded.events.iter().take_while(|event| event.time < dirty.time) {
                if let Some((partition, sequence)) = layout.locate(event)
                    && let Some(keyed) = self.compacted.settings.key.key_of(&event.bytes)
                {
                    self.keys.insert(KeyHash::new(partition, &keyed.key), sequence);
                }
            }

            last = Some(pack);
            writer.give_way().await;
        }
        Ok(last)
    }

    /// Rewrites the packs that have events up to `upto`, and any others with expired tombstones.
    async fn rewrite(&self, upto: Reference) -> Result<(), PackingError> {
        let mut after = Some(Reference::default());

        while let Some(from) = after {
            let mut writer = self.take_turn().await?;
            after = self.rewrite_some(&mut writer, from, upto).await?;
        }
        Ok(())
    }

    /// Rewrites packs after a position for one turn. Returns where to continue.
    async fn rewrite_some(
        &self,
        writer: &mut Writer,
        mut after: Reference,
        upto: Reference,
    ) -> Result<Option<Reference>, PackingError> {
        let mut group =
            Group { rewrite: Rewrite::new(self.compacted.topic.id, Some(self.compacted.revision)), has_changes: false };
        let mut read_bytes = 0;

        while let Some((pack, is_neighbor)) = self.next_pack(after, upto)? {
            if read_bytes >= TURN_BYTES {
                return self.flush(&mut group, writer).await.map(|()| Some(after));
            }
            let follows_all = after < upto;
            after = pack.summary.last_body;
            read_bytes += u64::from(pack.summary.bytes);

            let mut loaded = LoadedPack::load(&self.packer.messages, self.compacted.topic.id, pack).await?;
            let has_changes = self.filter(&mut loaded, follows_all)? || has_trimmed_tombstone(&loaded);
            let joins = has_changes || is_small(&pack);
            if !joins || !is_neighbor || !group.rewrite.has_space_for(&loaded) {
                self.flush(&mut group, writer).await?;
            }
            if joins {
                group.rewrite.add(loaded);
                group.has_changes |= has_changes;
            }
            writer.give_way().await;
        }

        self.flush(&mut group, writer).await.map(|()| None)
    }

    /// Returns the next pack to examine after a position, and whether no pack lies in between.
    fn next_pack(&self, after: Reference, upto: Reference) -> Result<Option<(Pack, bool)>, PackingError> {
        let expired = 1..=self.packer.time_ago(self.compacted.settings.tombstone_ttl);

        self.read(|topic| {
            let packs = topic.packs().list();
            let rest = packs.range(packs.partition_point(|pack| pack.summary.last_body <= after)..);
            // The pack that has `upto` may have been merged with later ones.
            let is_needed = |pack: &Pack| after < upto || expired.contains(&pack.summary.tombstone_time);

            rest.enumerate().find(|(_, pack)| is_needed(pack)).map(|(skipped, pack)| (*pack, skipped == 0))
        })
    }

    async fn flush(&self, group: &mut Group, writer: &mut Writer) -> Result<(), PackingError> {
        let rewrite = group.rewrite.take();
        if !std::mem::take(&mut group.has_changes) && rewrite.len() < MERGED_PACKS {
            return Ok(());
        }

        self.check_settings()?;
        rewrite.commit(&self.packer.messages, writer).await
    }

    /// Removes the events that are not to be kept, and marks new tombstones. Returns whether that changed anything.
    /// `follows_all` says that this pass has covered every earlier pack.
    fn filter(&self, loaded: &mut LoadedPack, follows_all: bool) -> Result<bool, PackingError> {
        let layout = self.layout()?;
        let now = self.packer.time.now().0.max(1);
        let expired_at = self.packer.time_ago(self.compacted.settings.tombstone_ttl);
        let mut has_changes = false;

        let removed = loaded.events.extract_if(.., |event| {
            let verdict = self.judge(event, &layout, expired_at, follows_all);
            has_changes |= !matches!(verdict, Verdict::Keep);
            match verdict {
                Verdict::StartExpiry => event.tombstone_time = now,
                Verdict::ClearExpiry => event.tombstone_time = 0,
                Verdict::Keep | Verdict::Remove => {}
            }
            matches!(verdict, Verdict::Remove)
        });
        let removed: Vec<PackedEvent> = removed.collect();

        loaded.record_removed(&self.packer.messages, self.compacted.topic.id, &removed)?;
        Ok(has_changes)
    }

    fn judge(&self, event: &PackedEvent, layout: &Layout, expired_at: u64, follows_all: bool) -> Verdict {
        // A mark that cannot expire must not keep making a pass due.
        let keep_unmarked = if event.tombstone_time > 0 { Verdict::ClearExpiry } else { Verdict::Keep };

        // Its partition has trimmed it, and no tombstone there can delete it from the topic's channel any more. But it
        // must not go before the older values of its key.
        let Some((partition, sequence)) = layout.locate(event) else {
            return if follows_all { Verdict::Remove } else { keep_unmarked };
        };
        // It may have been a tombstone by another key.
        let Some(keyed) = self.compacted.settings.key.key_of(&event.bytes) else { return keep_unmarked };

        let last_of_key = self.keys.get(&KeyHash::new(partition, &keyed.key)).copied();
        if last_of_key.is_some_and(|last| last > sequence) {
            return Verdict::Remove;
        }

        // Without a partition's last event, a consumer would not see that it has reached the end.
        let is_last = layout.last.get(usize::from(partition)).is_none_or(|last| sequence >= *last);
        let is_marked = event.tombstone_time > 0;
        let has_no_older_values = last_of_key == Some(sequence)
            || (event.topic_sequence < self.clean && (event.topic_sequence > 0 || is_marked));

        if !keyed.is_tombstone || is_last || !has_no_older_values {
            Verdict::Keep
        } else if !is_marked {
            Verdict::StartExpiry
        } else if event.tombstone_time <= expired_at {
            Verdict::Remove
        } else {
            Verdict::Keep
        }
    }

    fn layout(&self) -> Result<Layout, PackingError> {
        let layout = self.packer.shared_state.read(|state| {
            let topic = state.channel_by_id(self.compacted.topic.id)?;
            let last = state
                .kafka()
                .partitions(topic)
                .map(|it| it.channel().last_stable_event().unwrap_or(it.stable_offset()))
                .collect();
            Some(Layout { split: topic.kafka().split().unwrap_or(u64::MAX), last })
        });

        layout.ok_or(PackingError::Outdated)
    }

    /// Fails if the topic is no longer compacted as it was when the pass started. The state checks its configuration too,
    /// but knows no rules.
    fn check_settings(&self) -> Result<(), PackingError> {
        let members = self.packer.retention.known();
        let current = self
            .packer
            .shared_state
            .read(|state| Compacted::of(state, state.channel_by_id(self.compacted.topic.id)?, &members));

        current.filter(|current| current.settings == self.compacted.settings).map(drop).ok_or(PackingError::Outdated)
    }

    /// Waits for the writer. A pass outlasts a backup, because repeating it may take longer than the next one is away.
    async fn take_turn(&self) -> Result<MutexGuard<'a, Writer>, PackingError> {
        let topic = &self.compacted.topic;
        let mut turn = self.packer.take_turn().await;

        while let Err(error @ PackingError::ReclaimPaused) = &turn {
            self.packer.report(PackJob::Compaction, topic, error);
            self.packer.clock.sleep(PAUSE_POLL_INTERVAL).await;

            turn = self.packer.take_turn().await;
            self.packer.node_status.packing().clear_problem(PackJob::Compaction, topic.id);
        }
        turn
    }

    fn read<T>(&self, query: impl FnOnce(&Channel) -> T) -> Result<T, PackingError> {
        self.packer.read_topic(self.compacted.topic.id, query)
    }
}

/// Returns whether the tombstone that expires first has been trimmed. Until the pack is rewritten, it makes passes due.
fn has_trimmed_tombstone(loaded: &LoadedPack) -> bool {
    let time = loaded.pack.summary.tombstone_time;

    time > 0 && loaded.events.iter().all(|event| event.tombstone_time != time)
}

/// Neighboring packs that are rewritten together if one of them has changed, or if there are many.
struct Group {
    rewrite: Rewrite,
    has_changes: bool,
}

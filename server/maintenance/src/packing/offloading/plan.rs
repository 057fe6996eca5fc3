//! Decides which packs to offload, and which of them share an object.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::limits::{MAX_PACK_PARTS, MAX_REPLACED_PACKS};
use kubemq_broker::{Channel, ChannelId, Kind, Pack, State};
use kubemq_status::PackJob;

use super::OffloadOptions;
use crate::packing::{Packer, Topic, nanos};
use crate::retention::shared::MemberSettings;

/// How many objects a topic gets in one round, so that a large backlog does not hold up other topics.
const OBJECTS_PER_ROUND: usize = 4;
/// Each object costs memory. So one that is not full waits for more packs, for this fraction of the age up to the max.
const FILL_WAIT_FRACTION: u32 = 4;
const MAX_FILL_WAIT: Duration = Duration::from_secs(3600);

/// Neighboring local packs that are due to become one object.
pub(super) struct Upload {
    pub(super) topic: Topic,
    /// The revision of the topic's configuration.
    pub(super) revision: u64,
    pub(super) packs: Vec<Pack>,
    /// When the last of them reached the age, in nanoseconds of cluster time.
    pub(super) due_since: u64,
}

/// The times up to which a pack's last event must have been stored.
#[derive(Clone, Copy)]
struct Cutoffs {
    /// For the pack to be offloaded.
    due: u64,
    /// For it to stop waiting for a full object.
    overdue: u64,
}

/// The packs of an object that is being planned.
#[derive(Default)]
struct Group {
    packs: Vec<Pack>,
    bytes: u64,
    parts: u64,
}

impl Group {
    fn add(&mut self, pack: Pack) {
        self.bytes += u64::from(pack.stored_bytes);
        self.parts += u64::from(pack.parts);
        self.packs.push(pack);
    }

    fn has_space_for(&self, pack: &Pack, options: &OffloadOptions) -> bool {
        let fits = self.packs.len() < MAX_REPLACED_PACKS
            && self.bytes + u64::from(pack.stored_bytes) <= options.max_object_bytes
            && self.parts + u64::from(pack.parts) <= u64::from(MAX_PACK_PARTS);

        fits || self.packs.is_empty()
    }

    /// Returns whether it is uploaded although it is not full.
    fn is_worthwhile(&self, cutoffs: Cutoffs, options: &OffloadOptions) -> bool {
        self.bytes >= options.min_object_bytes
            && self.packs.first().is_some_and(|first| first.summary.last_time <= cutoffs.overdue)
    }
}

impl Packer {
    /// Returns the next uploads with the oldest last, and records their topics in the status.
    pub(super) async fn due_for_offloading(&self, settings: &MemberSettings) -> Vec<Upload> {
        let now = self.time.now().0;
        let needs_space = self.space.is_short_of_disk();
        let mut options = self.offloading.options;
        if self.proposer.lacks_disk_space() {
            // There may be no space to pack more.
            options.min_object_bytes = 0;
        }

        let mut uploads = Vec::new();
        let scan = self.shared_state.scan(Kind::EventsStore).for_each(|view, topic| {
            if local_pack_count(topic) > 0 {
                uploads.extend(Self::uploads_of(view.state(), topic, settings, &options, now, needs_space));
            }
        });
        scan.await;
        uploads.sort_by_key(|upload| Reverse(upload.packs[0].summary.last_body));

        let status = self.node_status.packing();
        for Upload { topic, .. } in &uploads {
            status.mark_due(PackJob::Offloading, topic.id, &topic.name, now);
        }
        let ids: BTreeSet<ChannelId> = uploads.iter().map(|upload| upload.topic.id).collect();
        status.retain(PackJob::Offloading, |topic| ids.contains(&topic));
        uploads
    }

    fn uploads_of(
        state: &State,
        topic: &Channel,
        settings: &MemberSettings,
        options: &OffloadOptions,
        now: u64,
        needs_space: bool,
    ) -> Vec<Upload> {
        let Some((config, revision)) = settings.config(state.documents(), topic.name()) else { return Vec::new() };
        let Some(age) = settings.offload_after(topic.name(), &config) else { return Vec::new() };

        let cutoffs = if needs_space {
            Cutoffs { due: u64::MAX, overdue: u64::MAX }
        } else {
            let due = now.saturating_sub(nanos(age));
            Cutoffs { due, overdue: due.saturating_sub(nanos(MAX_FILL_WAIT.min(age / FILL_WAIT_FRACTION))) }
        };

        // Topics that all wait for the min size could fill their quota, and would then never reach it.
        let min_object_bytes = options.min_object_bytes.min(state.quota_headroom(topic).unwrap_or(u64::MAX));
        let options = OffloadOptions { min_object_bytes, ..*options };

        let upload = |packs: Vec<Pack>| Upload {
            topic: Topic { id: topic.id(), name: Arc::clone(topic.name()) },
            revision,
            due_since: packs[packs.len() - 1].summary.last_time.saturating_add(nanos(age)).min(now),
            packs,
        };
        let groups = group(topic.packs().list(), local_pack_count(topic), cutoffs, &options);
        groups.into_iter().map(upload).collect()
    }
}

fn local_pack_count(topic: &Channel) -> usize {
    topic.packs().list().len() - topic.packs().object_count() as usize
}

/// Divides the oldest local packs into objects. `local_count` of the packs are local.
fn group(packs: &VecDeque<Pack>, local_count: usize, cutoffs: Cutoffs, options: &OffloadOptions) -> Vec<Vec<Pack>> {
    // Searching from the end does not visit the offloaded history.
    let local = (0..packs.len()).rev().filter(|index| packs[*index].object.is_none());
    let first_local = local.take(local_count).min().unwrap_or(packs.len());

    let mut groups = Vec::new();
    let mut open = Group::default();
    for pack in packs.range(first_local..).take_while(|pack| pack.summary.last_time <= cutoffs.due) {
        let is_local = pack.object.is_none();
        let is_full = is_local && !open.has_space_for(pack, options);

        if is_full || !is_local {
            let closed = std::mem::take(&mut open);
            if is_full || closed.is_worthwhile(cutoffs, options) {
                groups.push(closed.packs);
            }
        }
        if groups.len() == OBJECTS_PER_ROUND {
            return groups;
        }
        if is_local {
            open.add(*pack);
        }
    }

    if open.is_worthwhile(cutoffs, options) {
        groups.push(open.packs);
    }
    groups
}

#[cfg(test)]
mod tests {
    use kubemq_broker::{ObjectId, PackObject, PackSummary, Reference};

    use super::*;
    use crate::packing::{MAX_OBJECT_BYTES, MIN_OBJECT_BYTES};

    const OFFLOADED: u64 = 0;
    const ALL: Cutoffs = Cutoffs { due: u64::MAX, overdue: u64::MAX };

    /// Groups packs of these sizes, whose times are their indexes. Returns the first index and the length of each group.
    fn groups(sizes: &[u64], parts: u16, cutoffs: Cutoffs) -> Vec<(u64, usize)> {
        let pack = |(last_time, bytes): (u64, &u64)| Pack {
            body: Reference::default(),
            parts,
            stored_bytes: *bytes as u32,
            summary: PackSummary { last_time, ..PackSummary::default() },
            object: if *bytes == OFFLOADED { PackObject::new(ObjectId::default(), 1) } else { None },
        };
        let packs: VecDeque<Pack> = (0..).zip(sizes).map(pack).collect();
        let local_count = sizes.iter().filter(|bytes| **bytes != OFFLOADED).count();

        let groups = group(&packs, local_count, cutoffs, &OffloadOptions::default());
        groups.iter().map(|packs| (packs[0].summary.last_time, packs.len())).collect()
    }

    #[test]
    fn an_object_is_bounded_by_its_size_its_packs_and_its_blocks() {
        assert_eq!(groups(&[MAX_OBJECT_BYTES / 8; 10], 3, ALL), [(0, 8), (8, 2)]);
        assert_eq!(groups(&[100; 70], 3, ALL), [(0, MAX_REPLACED_PACKS)]);
        assert_eq!(groups(&[100; 4], 1_026, ALL), [(0, 3)]);
        assert_eq!(groups(&[MAX_OBJECT_BYTES + 1; 9], 3, ALL), [(0, 1), (1, 1), (2, 1), (3, 1)]);
    }

    #[test]
    fn the_size_of_an_object_follows_the_memory() {
        let mebibytes = |index: u64| OffloadOptions::default().scaled_to(index << 20).max_object_bytes >> 20;

        assert_eq!([1, 32, 128, 256, 4096].map(mebibytes), [8, 8, 16, 32, 32]);
    }

    #[test]
    fn an_object_that_is_not_full_waits_for_its_min_size_and_for_more_packs() {
        let sizes = [OFFLOADED, MIN_OBJECT_BYTES - 1, 1, 1];

        assert!(groups(&sizes, 3, Cutoffs { due: 1, overdue: 1 }).is_empty());
        assert!(groups(&sizes, 3, Cutoffs { due: 2, overdue: 0 }).is_empty());
        assert_eq!(groups(&sizes, 3, Cutoffs { due: 2, overdue: 1 }), [(1, 2)]);
    }

    #[test]
    fn a_small_pack_between_objects_does_not_hold_up_later_ones() {
        let sizes = [MIN_OBJECT_BYTES, OFFLOADED, 100, OFFLOADED, MIN_OBJECT_BYTES];

        assert_eq!(groups(&sizes, 3, ALL), [(0, 1), (4, 1)]);
    }
}

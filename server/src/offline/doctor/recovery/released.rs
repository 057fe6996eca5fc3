//! Removes the messages whose bodies an unfinished resync has released, so that the node can found a new cluster.
//!
//! The old cluster had settled or removed them, or it had moved stored events to packs that this node never got.

use std::path::Path;
use std::sync::Arc;

use kubemq_broker::limits::MAX_RELEASE_TIMERS;
use kubemq_broker::{Channel, Feature, Kind, Operation, Pack, PackOperation, ReplacePacks, Sequences, State, TimerRef};
use kubemq_runtime::Runtime;
use kubemq_storage::Error;
use kubemq_storage::fs::Disk;
use kubemq_storage::log::Salvage;

use super::RecoveredState;

/// Returns whether a part of an entry was released.
type IsReleased<'a> = &'a dyn Fn(u64, u16) -> bool;

/// Returns the operations that remove those messages.
pub(crate) async fn removals_of_released(
    disk: &Arc<dyn Disk>,
    runtime: &Runtime,
    data: &Path,
) -> Result<Vec<Operation>, Error> {
    let salvage = Salvage::open(Arc::clone(disk), &data.join("log")).await?;
    let RecoveredState { salvage, state, .. } = RecoveredState::open(disk, runtime, data, salvage).await?;

    Ok(removals(&state, &|entry, part| salvage.is_released(entry, part)))
}

pub(super) fn removals(state: &State, is_released: IsReleased<'_>) -> Vec<Operation> {
    let mut removals = Vec::new();
    for queue in state.channels(Kind::Queue) {
        removals.extend(settlements(queue, released_sequences(queue, is_released)));
    }

    let topics = state.channels(Kind::EventsStore);
    for channel in topics.flat_map(|topic| [topic].into_iter().chain(state.kafka().partition_channels(topic))) {
        if state.documents().supports(Feature::Packs) {
            removals.extend(exact_removals(channel, is_released));
        } else if let Some(&(_, upto)) = released_sequences(channel, is_released).ranges().last() {
            removals.push(Operation::Trim { channel: channel.id(), upto });
        }
    }

    let delayed = state.delayed().filter(|delayed| is_released(delayed.entry, delayed.part));
    let timers: Vec<TimerRef> = delayed.map(|delayed| delayed.timer()).collect();
    for timers in timers.chunks(MAX_RELEASE_TIMERS) {
        removals.push(Operation::EndDelays { timers: timers.to_vec(), cancels: true });
    }
    removals
}

/// Removes only the released events. They may have been packed, so the cluster may still have had those before them.
fn exact_removals(channel: &Channel, is_released: IsReleased<'_>) -> Vec<Operation> {
    let mut removals = Vec::new();
    let mut sequences = released_sequences(channel, is_released);

    for pack in channel.packs().list().iter().filter(|pack| is_pack_released(pack, is_released)) {
        let replace = ReplacePacks {
            topic: channel.id(),
            revision: None,
            replaced: vec![pack.body],
            pack: None,
            freed: Vec::new(),
        };
        removals.push(PackOperation::Replace(replace).into());

        if pack.summary.first < pack.summary.end {
            sequences.add_range(pack.summary.first, pack.summary.end - 1);
        }
    }

    removals.extend(settlements(channel, sequences));
    removals
}

pub(super) fn is_pack_released(pack: &Pack, is_released: IsReleased<'_>) -> bool {
    (pack.body.part()..pack.body.part() + pack.parts).any(|part| is_released(pack.body.entry(), part))
}

fn settlements(channel: &Channel, sequences: Sequences) -> Vec<Operation> {
    let sets = sequences.split().into_iter().filter(|set| !set.is_empty());

    sets.map(|sequences| Operation::Ack { channel: channel.id(), sequences }).collect()
}

/// Returns the released messages among those that are not packed.
fn released_sequences(channel: &Channel, is_released: IsReleased<'_>) -> Sequences {
    let mut released = Sequences::new();
    let mut from = 1;
    while let Some(sequence) = channel.next_unsettled(from) {
        from = sequence + 1;
        if channel.locate(sequence).found().is_some_and(|it| is_released(it.entry, it.part)) {
            released.add(sequence);
        }
    }
    released
}

//! Drops the oldest messages of the queues that have `overflow: drop_oldest` and exceed their bounds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::{Channel, ChannelId, DropReason, Kind, Operation};

use super::shared_rules::rules_of_members;
use crate::catalog::Catalog;
use crate::dispatch::Bounds;
use crate::replication::replica::Replica;
use crate::types::rules::RuleSet;

/// How often the queues are checked while a rule sets `overflow`.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How many channels are checked under one lock.
const CHANNELS_PER_STEP: usize = 1_024;
/// The delay after a turn that dropped nothing, in which other tasks take the lock or load an index block.
const STEP_DELAY: Duration = Duration::from_millis(1);
/// The max number of turns for one queue in one check, so that it cannot starve the others.
const MAX_TURNS: usize = 256;

/// Enforces the bounds until the node stops. Only a leader's proposals take effect.
pub(crate) async fn drop_overflow(replica: Replica) {
    // For each queue over its bounds, the sequence before which it holds only dead letters.
    let mut starts: BTreeMap<ChannelId, u64> = BTreeMap::new();
    loop {
        let own = replica.rules().current();
        if !own.uses("overflow") {
            replica.rules().replaced(&own).await;
            continue;
        }
        replica.runtime().clock.sleep(CHECK_INTERVAL).await;
        Catalog::new(&replica).wait_until_active_leader().await;
        if !replica.rules().are_supported() {
            continue;
        }
        let members = rules_of_members(&replica);
        let known = std::mem::take(&mut starts);
        let mut next = Some(ChannelId::default());
        while let Some(first) = next {
            let exceeded;
            (exceeded, next) = exceeded_queues(&replica, &members, first);
            for (id, bounds) in exceeded {
                starts.insert(id, shrink(&replica, id, bounds, known.get(&id).copied().unwrap_or(0)).await);
            }
            tokio::task::yield_now().await;
        }
    }
}

/// Checks some channels from `first` on. Returns the queues that exceed their bounds, and where to continue.
fn exceeded_queues(
    replica: &Replica,
    members: &[Arc<RuleSet>],
    first: ChannelId,
) -> (Vec<(ChannelId, Bounds)>, Option<ChannelId>) {
    let exceeded = |queue: &Channel| {
        let bounds = bounds_of(members, queue.name()).filter(|bounds| bounds.are_exceeded_by(queue))?;
        Some((queue.id(), bounds))
    };
    replica.dispatcher().read(|state| {
        let mut channels = state.channels_from(first);
        let step = channels.by_ref().take(CHANNELS_PER_STEP);
        let queues = step.filter(|channel| channel.kind() == Kind::Queue && channel.waiting() > 0);
        (queues.filter_map(exceeded).collect(), channels.next().map(Channel::id))
    })
}

/// Returns the most generous bounds among the members, or `None` unless all of them drop the oldest messages.
fn bounds_of(members: &[Arc<RuleSet>], queue: &str) -> Option<Bounds> {
    members.iter().try_fold(Bounds { messages: 0, bytes: 0 }, |bounds, rules| {
        let settings = rules.resolve(Kind::Queue, queue).filter(|settings| settings.drops_oldest)?;
        Some(Bounds {
            messages: bounds.messages.max(settings.max_messages.unwrap_or(u64::MAX)),
            bytes: bounds.bytes.max(settings.max_bytes.unwrap_or(u64::MAX)),
        })
    })
}

/// Drops messages from sequence `start` on. Returns where the next check should start.
async fn shrink(replica: &Replica, channel: ChannelId, bounds: Bounds, start: u64) -> u64 {
    let end = replica.dispatcher().read(|state| state.channel_by_id(channel).map_or(0, Channel::next_sequence));
    let mut from = start;
    let mut first_droppable = None;
    for _ in 0..MAX_TURNS {
        let overflow = replica.dispatcher().queues().reserve_overflow(replica.node(), channel, bounds, from);
        first_droppable = first_droppable.or(overflow.first_droppable);
        if overflow.sequences.is_empty() {
            replica.runtime().clock.sleep(STEP_DELAY).await;
        } else {
            let operation = Operation::Drop { channel, sequences: overflow.sequences, reason: DropReason::Overflow };
            if let Err(error) = replica.propose(vec![operation.to_bytes()]).await {
                tracing::debug!(%error, "could not drop the oldest messages of a full queue; will retry");
                break;
            }
        }
        match overflow.next {
            Some(next) => from = next,
            None => return first_droppable.unwrap_or(end),
        }
    }
    first_droppable.unwrap_or(from)
}

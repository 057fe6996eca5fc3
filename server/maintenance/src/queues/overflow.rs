//! Drops the oldest messages of the queues that have `overflow: drop_oldest` and exceed their bounds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::{Cause, Channel, ChannelId, Kind, MessageRange};
use kubemq_policy::rules::{RuleSet, Rules};
use kubemq_replica::catalog::Catalog;
use kubemq_replica::dispatch::{Bounds, MessageSizes, Removal, SharedState};
use kubemq_replica::{MessageStore, Replica};
use kubemq_runtime::Clock;

use super::remover::Remover;

/// How often the queues are checked while a rule sets `overflow`.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The delay after a turn that dropped nothing, in which other tasks take the lock or load an index block.
const STEP_DELAY: Duration = Duration::from_millis(1);
/// The max number of turns for one queue in one check, so that it cannot starve the others.
const MAX_TURNS: usize = 256;
/// How many sizes of messages are remembered for one queue. Beyond it, more messages do not count toward its size.
const MAX_SIZES: usize = 1 << 17;

/// What the checks remember about a queue that may exceed its bounds.
#[derive(Default)]
struct Progress {
    /// The sequence before which it holds only dead letters.
    start: u64,
    sizes: MessageSizes,
}

impl Progress {
    /// Reads the sizes of some messages. Returns whether that was possible.
    async fn measure(&mut self, messages: &MessageStore, range: &MessageRange) -> bool {
        let Some(sizes) = messages.read_sizes(range).await else { return false };

        self.sizes.extend(range.sequences().zip(sizes));
        true
    }

    fn forget_settled(&mut self, shared_state: &SharedState, channel: ChannelId) {
        shared_state.read(|state| {
            let queue = state.channel_by_id(channel);
            self.sizes.retain(|sequence, _| queue.is_some_and(|queue| queue.is_unsettled(*sequence)));
        });
    }
}

/// Keeps queues within their bounds.
pub(crate) struct Overflow {
    node: u64,
    clock: Clock,
    shared_state: SharedState,
    catalog: Catalog,
    rules: Rules,
    messages: MessageStore,
    remover: Remover,
}

impl Overflow {
    pub(crate) fn new(replica: &Replica) -> Self {
        Self {
            node: replica.node(),
            clock: replica.runtime().clock.clone(),
            shared_state: replica.shared_state().clone(),
            catalog: Catalog::new(replica),
            rules: replica.rules().clone(),
            messages: replica.messages(),
            remover: Remover::new(replica),
        }
    }

    /// Enforces the bounds until the node stops. Only a leader's proposals take effect.
    pub(crate) async fn run(self) {
        let mut queues: BTreeMap<ChannelId, Progress> = BTreeMap::new();
        loop {
            let own = self.rules.current();
            if !own.uses("overflow") {
                self.rules.replaced(&own).await;
                continue;
            }
            self.clock.sleep(CHECK_INTERVAL).await;
            self.catalog.wait_until_active_leader().await;
            let members = self.remover.members.current();
            let mut known = std::mem::take(&mut queues);
            let mut scan = self.shared_state.scan(Kind::Queue);
            while let Some(exceeded) = scan.next_slice(|_, queue| self.exceeded_bounds(&members, queue)).await {
                for (id, bounds) in exceeded {
                    let mut progress = known.remove(&id).unwrap_or_default();
                    progress.start = self.shrink(id, bounds, &mut progress).await;
                    progress.forget_settled(&self.shared_state, id);
                    queues.insert(id, progress);
                }
            }
        }
    }

    /// Returns a queue with its bounds, if it may exceed them.
    fn exceeded_bounds(&self, members: &[Arc<RuleSet>], queue: &Channel) -> Option<(ChannelId, Bounds)> {
        // Most queues are shorter than any rule allows, and need no lookup. Only arguments can lower a rule's bounds.
        let (messages, bytes) = members.first()?.lowest_queue_bounds();
        let is_short = || !Bounds { messages, bytes }.may_be_exceeded_by(queue);
        if queue.waiting() == 0 || (is_short() && !self.rules.declared().contains(queue.name())) {
            return None;
        }

        let bounds = bounds_of(members, queue.name()).filter(|bounds| bounds.may_be_exceeded_by(queue))?;
        Some((queue.id(), bounds))
    }

    /// Drops messages. Returns where the next check should start.
    async fn shrink(&self, channel: ChannelId, bounds: Bounds, progress: &mut Progress) -> u64 {
        let end = self.shared_state.read(|state| state.channel_by_id(channel).map_or(0, Channel::next_sequence));
        let mut from = progress.start;
        let mut first_droppable = None;
        for _ in 0..MAX_TURNS {
            let overflow =
                self.shared_state.queues().reserve_overflow(self.node, channel, bounds, from, &progress.sizes);
            first_droppable = first_droppable.or(overflow.first_droppable);
            if overflow.sequences.is_empty() {
                self.clock.sleep(STEP_DELAY).await;
            } else {
                let removal = Removal { channel, cause: Cause::Overflow, sequences: overflow.sequences };
                // After a lost proposal, the outbox releases the messages.
                let Ok(is_removed) = self.remover.remove(std::slice::from_ref(&removal)).await else { break };
                if !is_removed {
                    self.shared_state.queues().release_undelivered(self.node, channel, removal.sequences.iter());
                    break;
                }
            }

            for range in &overflow.uncounted {
                if progress.sizes.len() < MAX_SIZES {
                    progress.measure(&self.messages, range).await;
                }
            }
            let next = match overflow.undecided {
                Some(range) if progress.measure(&self.messages, &range).await => Some(range.first_sequence),
                _ => overflow.next,
            };
            match next {
                Some(next) => from = next,
                None => return first_droppable.unwrap_or(end),
            }
        }
        first_droppable.unwrap_or(from)
    }
}

/// Returns the most generous bounds among the members, or `None` unless all of them drop the oldest messages.
fn bounds_of(members: &[Arc<RuleSet>], queue: &str) -> Option<Bounds> {
    members.iter().try_fold(Bounds { messages: 0, bytes: 0 }, |bounds, rules| {
        rules.check(Kind::Queue, queue).ok()?;
        let settings = rules.resolve(Kind::Queue, queue).filter(|settings| settings.drops_oldest)?;
        Some(Bounds {
            messages: bounds.messages.max(settings.max_messages.unwrap_or(u64::MAX)),
            bytes: bounds.bytes.max(settings.max_bytes.unwrap_or(u64::MAX)),
        })
    })
}

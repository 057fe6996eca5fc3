//! The operations of the [`SharedState`], grouped by caller.
//!
//! Each operation is one critical section: it takes the lock once, unless it waits. Callers get read-only access to
//! the state. Only Raft's state machine gets a mutable reference, from `update`. A closure passed to an operation runs
//! under the lock, so it must be short and must not call another operation.

mod failover;
mod index;
mod queues;
mod scan;
mod subscribers;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use kubemq_broker::{ChannelId, Effect, State};
use kubemq_policy::rules::Rules;
use parking_lot::Mutex;

use self::failover::Failover;
pub(crate) use self::index::Eviction;
use self::index::IndexBlocks;
pub use self::queues::DueTimers;
use self::queues::Queues;
pub use self::scan::ChannelScan;
use self::subscribers::Subscribers;
use super::wakeups::ReadClock;
use super::{Core, SharedState, View};

impl SharedState {
    /// Wraps a state, with a dispatcher that delivers nothing yet.
    pub fn new(state: State) -> Self {
        let core = Core::new(state);
        Self { has_pauses: Arc::clone(&core.dispatch.controls.pauses.any), core: Arc::new(Mutex::new(core)) }
    }

    /// Gives the dispatcher this node's rules and the cluster's clock, before it delivers anything.
    pub(crate) fn connect(&self, rules: Rules, clock: ReadClock) {
        let dispatch = &mut self.core.lock().dispatch;
        dispatch.controls.rules = rules;
        dispatch.wakeups.clock = Some(clock);
    }

    /// Returns whether a queue is paused. This takes no lock unless some queue is.
    #[inline]
    #[must_use]
    pub fn is_paused(&self, queue: ChannelId) -> bool {
        self.has_pauses.load(Ordering::Relaxed) && self.core.lock().dispatch.controls.pauses.contains(queue)
    }

    /// Reads this node's copy of the replicated state, which may lag behind the leader's.
    pub fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.core.lock().state)
    }

    /// Reads this node's copy of the replicated state together with its deliveries, polls and subscribers.
    pub fn view<T>(&self, read: impl FnOnce(&View<'_>) -> T) -> T {
        read(&View::new(&self.core.lock()))
    }

    /// Returns the operations on queues.
    #[inline]
    pub fn queues(&self) -> Queues<'_> {
        Queues(&self.core)
    }

    /// Returns the operations on subscribers of stored events.
    #[inline]
    pub fn subscribers(&self) -> Subscribers<'_> {
        Subscribers(&self.core)
    }

    /// Returns the operations that evict and load index blocks.
    pub(crate) fn index_blocks(&self) -> IndexBlocks<'_> {
        IndexBlocks(&self.core)
    }

    /// Returns the steps of a leader change.
    pub fn failover(&self) -> Failover<'_> {
        Failover(&self.core)
    }

    /// Changes the state, and serves the polls that the returned effects satisfy before it releases the lock. Only for
    /// Raft's state machine: any other change would make this node diverge.
    pub(crate) fn update(&self, change: impl FnOnce(&mut State) -> Vec<Effect>) {
        let mut core = self.core.lock();
        let effects = change(&mut core.state);
        core.process_effects(effects);
    }

    /// Replaces the state with one that was read from a snapshot.
    pub fn restore(&self, state: State) {
        self.core.lock().replace(state);
    }

    /// Waits until the log is applied up to `entry` on this node. Cancel safe.
    pub async fn wait_until_applied(&self, entry: u64) {
        loop {
            let applied = {
                let core = self.core.lock();
                if core.state.entry() >= entry {
                    return;
                }
                Arc::clone(&core.dispatch.applied).notified_owned()
            };
            applied.await;
        }
    }
}

//! The queues that need a turn at a certain time: when a backoff or a wait ends, or at once after an interrupted turn.

use std::collections::BTreeSet;
use std::sync::Arc;

use kubemq_broker::ChannelId;
use kubemq_runtime::sync::Notify;

use super::Core;
use super::queue::ChannelDispatch;

/// Returns the current cluster time.
pub(crate) type ReadClock = Box<dyn Fn() -> u64 + Send>;

/// The schedule of the queues that must be served at a certain cluster time.
#[derive(Default)]
pub(super) struct Wakeups {
    due: BTreeSet<(u64, ChannelId)>,
    /// Missing while the node starts, because Raft has the clock and needs the state first.
    pub(super) clock: Option<ReadClock>,
    /// Notified when a queue needs a turn earlier than before.
    pub(super) signal: Arc<Notify>,
}

impl Wakeups {
    /// Returns the cluster time, given that of the last applied entry.
    pub(super) fn now(&self, applied: u64) -> u64 {
        self.clock.as_ref().map_or(applied, |clock| clock().max(applied))
    }

    /// Lists a queue for its next turn, unless it is listed for an earlier time.
    pub(super) fn schedule(&mut self, id: ChannelId, queue: &mut ChannelDispatch) {
        let Some(time) = queue.next_turn().filter(|time| queue.wake_at.is_none_or(|listed| *time < listed)) else {
            return;
        };

        if let Some(listed) = queue.wake_at.replace(time) {
            let was_listed = self.due.remove(&(listed, id));
            debug_assert!(was_listed, "a queue's wake-up is missing from the schedule");
        }
        self.due.insert((time, id));
        self.signal.notify_one();
    }
}

impl Core {
    /// Gives one queue that is due at `now` its turn. Returns when the next one is due.
    pub(super) fn wake(&mut self, now: u64) -> Option<u64> {
        let wakeups = &mut self.dispatch.wakeups;
        if let Some(&(time, id)) = wakeups.due.first().filter(|(time, _)| *time <= now) {
            wakeups.due.remove(&(time, id));
            self.take_turn(id, now);
        }
        self.dispatch.wakeups.due.first().map(|(time, _)| *time)
    }

    fn take_turn(&mut self, id: ChannelId, now: u64) -> Option<()> {
        let queue = self.dispatch.channels.get_mut(&id)?;
        queue.wake_at = None;
        let was_interrupted = std::mem::take(&mut queue.is_interrupted);
        queue.end_waits(now, self.state.channel_by_id(id)?);
        self.serve(id);

        // Look it up again, because serving removes the state of an idle queue.
        let queue = self.dispatch.channels.get_mut(&id)?;
        self.dispatch.wakeups.schedule(id, queue);
        if was_interrupted && !queue.is_interrupted {
            // A poll waits past its deadline until the scan is complete, so wake it even if it got nothing.
            let polls = queue.queue.iter().filter_map(|poll| self.dispatch.polls.get(poll));
            polls.for_each(|poll| poll.notify.notify_one());
        }
        Some(())
    }
}

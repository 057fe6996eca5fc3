//! The fetches of topic consumers that wait for new events.

use std::sync::Arc;

use kubemq_broker::{ChannelId, State};
use kubemq_runtime::FixedHashMap;
use kubemq_runtime::sync::Notify;

use super::SharedState;
use super::signals::Signals;

/// The signals of the waiting fetches, by channel. Each is notified once.
#[derive(Default)]
pub struct WaitingFetches(FixedHashMap<ChannelId, Signals>);

impl WaitingFetches {
    /// Notifies `signal` when the channel gets an event or is deleted.
    pub fn watch(&mut self, channel: ChannelId, signal: &Arc<Notify>) {
        self.0.entry(channel).or_default().add(signal);
    }

    #[inline]
    pub(super) fn wake(&mut self, channel: ChannelId) {
        if !self.0.is_empty()
            && let Some(mut signals) = self.0.remove(&channel)
        {
            signals.notify();
        }
    }

    pub(super) fn wake_all(&mut self) {
        self.0.drain().for_each(|(_, mut signals)| signals.notify());
    }
}

impl SharedState {
    /// Reads the state and registers a fetch in one step, so that the fetch misses no event.
    pub fn read_for_fetch<T>(&self, read: impl FnOnce(&State, &mut WaitingFetches) -> T) -> T {
        let core = &mut *self.core.lock();
        read(&core.state, &mut core.dispatch.fetches)
    }
}

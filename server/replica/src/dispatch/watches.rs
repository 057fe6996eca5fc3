//! Wakes the tasks that wait for the documents of channels to change, or for a channel to be deleted.

use std::collections::BTreeMap;

use kubemq_broker::{ChannelId, State};
use kubemq_runtime::sync::watch;

use super::SharedState;

/// Reports changes on this node from the moment that it was created. Create it before reading what it watches.
#[derive(Debug)]
pub struct ChannelWatch(watch::Receiver<()>);

impl ChannelWatch {
    /// Waits for a change that it has not reported yet. An installed snapshot counts as a change. If the watched channel
    /// does not exist, it always returns at once. It is cancel safe.
    pub async fn changed(&mut self) {
        // The signal is dropped with its channel.
        self.0.changed().await.ok();
    }
}

/// The other end of some watches. Once it is dropped, they no longer wait.
struct Signal(watch::Sender<()>);

impl Default for Signal {
    fn default() -> Self {
        Self(watch::channel(()).0)
    }
}

impl Signal {
    fn raise(&self) {
        self.0.send(());
    }

    fn watch(&self) -> ChannelWatch {
        ChannelWatch(self.0.subscribe())
    }
}

/// The signals behind all watches.
#[derive(Default)]
pub(super) struct Watches {
    /// The existing channels that have been watched.
    channels: BTreeMap<ChannelId, ChannelSignals>,
    declarations: Signal,
}

#[derive(Default)]
struct ChannelSignals {
    documents: Signal,
    /// It is never raised, only dropped.
    deletion: Signal,
}

impl Watches {
    pub(super) fn documents_changed(&self, channel: ChannelId) {
        if let Some(signals) = self.channels.get(&channel) {
            signals.documents.raise();
        }
    }

    pub(super) fn declarations_changed(&self) {
        self.declarations.raise();
    }

    pub(super) fn deleted(&mut self, channel: ChannelId) {
        self.channels.remove(&channel);
    }

    /// Reports whatever may have changed when `state` replaced the previous one.
    pub(super) fn replaced(&mut self, state: &State) {
        self.channels.retain(|id, _| state.channel_by_id(*id).is_some());

        for signals in self.channels.values() {
            signals.documents.raise();
        }
        self.declarations_changed();
    }
}

impl SharedState {
    pub(crate) fn watch_documents(&self, channel: ChannelId) -> ChannelWatch {
        self.watch_channel(channel, |signals| &signals.documents)
    }

    pub(crate) fn watch_deletion(&self, channel: ChannelId) -> ChannelWatch {
        self.watch_channel(channel, |signals| &signals.deletion)
    }

    pub(crate) fn watch_declarations(&self) -> ChannelWatch {
        self.core.lock().dispatch.watches.declarations.watch()
    }

    fn watch_channel(&self, channel: ChannelId, select: impl FnOnce(&ChannelSignals) -> &Signal) -> ChannelWatch {
        let mut core = self.core.lock();
        if core.state.channel_by_id(channel).is_none() {
            return Signal::default().watch();
        }

        select(core.dispatch.watches.channels.entry(channel).or_default()).watch()
    }
}

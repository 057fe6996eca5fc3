//! Visits all channels of a kind in slices. Between two slices the lock is free and other tasks run, so that a scan
//! delays neither messages nor heartbeats, however many channels there are.
//!
//! A scan sees each channel that exists throughout exactly once, in the order of creation. It is no snapshot: a name
//! that is deleted and created again meanwhile may come twice.

use kubemq_broker::{Channel, ChannelId, Kind};

use crate::dispatch::{SharedState, View};

/// How many channels a scan visits under one lock, including partitions.
const CHANNELS_PER_SLICE: usize = 256;

/// The position of a scan. Like [`State::channels`](kubemq_broker::State::channels), it skips partitions and the audit
/// trail.
pub struct ChannelScan<'a> {
    shared_state: &'a SharedState,
    kind: Kind,
    next: Option<ChannelId>,
    has_started: bool,
}

impl SharedState {
    /// Starts a scan of the channels of a kind.
    #[must_use]
    pub fn scan(&self, kind: Kind) -> ChannelScan<'_> {
        ChannelScan { shared_state: self, kind, next: Some(ChannelId::default()), has_started: false }
    }
}

impl ChannelScan<'_> {
    /// Returns what `select` finds in the next slice, or `None` after the last one.
    pub async fn next_slice<T>(&mut self, mut select: impl FnMut(&View<'_>, &Channel) -> Option<T>) -> Option<Vec<T>> {
        let first = self.next?;
        if std::mem::replace(&mut self.has_started, true) {
            tokio::task::yield_now().await;
        }

        self.shared_state.view(|view| {
            let (channels, next) = view.state().channel_slice(self.kind, first, Some(CHANNELS_PER_SLICE));
            self.next = next;
            Some(channels.filter_map(|channel| select(view, channel)).collect())
        })
    }

    /// Returns what `select` finds in all remaining slices.
    pub async fn filter_map<T>(mut self, mut select: impl FnMut(&View<'_>, &Channel) -> Option<T>) -> Vec<T> {
        let mut found = Vec::new();

        while let Some(slice) = self.next_slice(&mut select).await {
            found.extend(slice);
        }
        found
    }

    /// Calls `visit` for the channels of all remaining slices.
    pub async fn for_each(self, mut visit: impl FnMut(&View<'_>, &Channel)) {
        let select = |view: &View<'_>, channel: &Channel| {
            visit(view, channel);
            None::<()>
        };

        self.filter_map(select).await;
    }
}

#[cfg(test)]
mod tests {
    use kubemq_broker::State;

    use super::*;
    use crate::testing::{apply_next, publish};

    #[tokio::test]
    async fn a_scan_visits_each_channel_once_and_lets_other_tasks_run_between_slices() {
        let names: Vec<String> = (0..2 * CHANNELS_PER_SLICE + 1).map(|number| number.to_string()).collect();
        let mut state = State::default();
        for name in &names {
            let operations = [Kind::Queue, Kind::EventsStore].map(|kind| publish(kind, name, vec![0_u8]));
            let _applied = apply_next(&mut state, &operations);
        }
        let shared_state = SharedState::new(state);

        let mut turns = 0;
        let other_task = async {
            loop {
                turns += shared_state.read(|_| 1);
                tokio::task::yield_now().await;
            }
        };
        let visited = tokio::select! {
            biased;
            visited = shared_state.scan(Kind::Queue).filter_map(|_, queue| Some(queue.name().to_string())) => visited,
            () = other_task => Vec::new(),
        };

        assert_eq!(visited, names);
        assert_eq!(turns, 2);
    }
}

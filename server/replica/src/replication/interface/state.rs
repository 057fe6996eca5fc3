//! Reads the replicated state. A closure runs under the state's lock, so it must be short and must not read again.

use std::time::Duration;

use kubemq_broker::{ChannelId, Documents, Feature, Kind, State};
use kubemq_policy::rules::Rules;
use kubemq_runtime::Clock;
use kubemq_runtime::sync::{SyncArc, watch};

use crate::dispatch::{ChannelScan, ChannelWatch, SharedState, View};
use crate::replication::leadership::Leadership;
use crate::replication::reads::index::IndexLookup;
use crate::replication::reads::store::MessageStore;
use crate::replication::unavailable::Unavailable;

/// How long the metrics and the management API wait for the disk in order to show the age of a message.
const DISPLAY_READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Read-only access to the replicated state.
#[derive(Clone)]
pub struct StateReader(SyncArc<StateParts>);

pub(in crate::replication) struct StateParts {
    pub(in crate::replication) clock: Clock,
    pub(in crate::replication) shared_state: SharedState,
    pub(in crate::replication) documents: watch::Receiver<Documents>,
    pub(in crate::replication) leadership: SyncArc<Leadership>,
    pub(in crate::replication) rules: Rules,
    pub(in crate::replication) messages: MessageStore,
}

impl StateReader {
    pub(in crate::replication) fn new(parts: StateParts) -> Self {
        Self(SyncArc::new(parts))
    }

    /// Reads the replicated state, including every write that was acknowledged before this call.
    ///
    /// # Errors
    ///
    /// [`Unavailable`] if no leader confirms the read.
    pub async fn read<T>(&self, read: impl FnOnce(&State) -> T) -> Result<T, Unavailable> {
        self.0.leadership.barrier().await?;
        Ok(self.0.shared_state.read(read))
    }

    /// Reads this node's copy of the state, which may lag behind the leader's.
    pub fn read_local<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        self.0.shared_state.read(read)
    }

    /// Reads this node's copy of the state together with its deliveries, polls and subscribers.
    pub fn view<T>(&self, read: impl FnOnce(&View<'_>) -> T) -> T {
        self.0.shared_state.view(read)
    }

    /// Starts a scan of this node's copy of the channels of a kind.
    #[must_use]
    pub fn scan(&self, kind: Kind) -> ChannelScan<'_> {
        self.0.shared_state.scan(kind)
    }

    /// Waits until a channel does not exist on this node. It is cancel safe.
    pub async fn deleted(&self, channel: ChannelId) {
        self.0.shared_state.watch_deletion(channel).changed().await;
    }

    /// Returns a watch that reports when a channel's documents change, or the channel is deleted.
    #[must_use]
    pub fn watch_documents(&self, channel: ChannelId) -> ChannelWatch {
        self.0.shared_state.watch_documents(channel)
    }

    /// Returns a watch that reports when any channel gets its first document, or loses its last one, or is deleted with
    /// its documents.
    #[must_use]
    pub fn watch_declarations(&self) -> ChannelWatch {
        self.0.shared_state.watch_declarations()
    }

    /// Returns whether a queue is paused.
    #[must_use]
    pub fn is_paused(&self, queue: ChannelId) -> bool {
        self.0.shared_state.is_paused(queue)
    }

    /// Returns the lookups in the index of stored messages.
    #[must_use]
    #[inline]
    pub fn index(&self) -> IndexLookup<'_> {
        self.0.messages.index()
    }

    /// Returns the channel rules that are in force on this node.
    #[must_use]
    #[inline]
    pub fn rules(&self) -> &Rules {
        &self.0.rules
    }

    /// Returns the name of the topic if an events-store channel is one of its partitions, and otherwise `channel`.
    #[must_use]
    #[inline]
    pub fn topic_of<'a>(&self, channel: &'a str) -> &'a str {
        if channel.contains('~') { self.0.documents.borrow().topic_of(channel) } else { channel }
    }

    /// Returns when a message was stored, unless the disk fails or hangs. Operators must get the other figures then.
    /// An offloaded event is not downloaded, so it may get the time at which its block starts.
    pub async fn stored_at_for_display(&self, channel: ChannelId, sequence: u64) -> Option<u64> {
        if self.0.messages.log().read_stalled_for() >= DISPLAY_READ_TIMEOUT / 2 {
            return None;
        }

        let reading = async {
            match Box::pin(self.0.messages.packs().event_bounds(channel, sequence..u64::MAX, channel)).await? {
                Some(offloaded) => Ok(Some(offloaded.time)),
                None => self.index().stored_at(channel, sequence).await,
            }
        };
        self.0.clock.timeout(DISPLAY_READ_TIMEOUT, reading).await.ok()?.ok()?
    }

    /// Returns a log entry before the cluster time `time`, as close to it as the log's sparse index allows.
    #[must_use]
    pub fn entry_before(&self, time: u64) -> Option<u64> {
        self.0.messages.log().locate_time(time).before
    }

    /// Returns whether this node knows that all members support `feature`.
    #[inline]
    pub fn supports(&self, feature: Feature) -> bool {
        self.0.documents.borrow().supports(feature)
    }
}

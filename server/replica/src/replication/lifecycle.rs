//! The background tasks of a replica, and the steps in which it stops.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use kubemq_runtime::{OnFailure, Task};

use super::index_source::IndexSource;
use super::replica::Replica;

/// How long a stopping node waits for submitted operations to be committed.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

impl Replica {
    /// Spawns the replica's background tasks. The caller aborts them between [`Self::drain`] and [`Self::close`].
    ///
    /// A node that must not always follow the leader passes the `supervisor` that decides when it does. The index of a
    /// node that `is_new` starts empty, which is not logged.
    pub fn spawn_tasks(&self, supervisor: Option<BoxFuture<'static, ()>>, is_new: bool) -> Vec<Task<()>> {
        let spawner = &self.runtime().tasks;
        let critical = |name, task: BoxFuture<'static, ()>| spawner.spawn(name, OnFailure::StopNode, task);
        let optional = |name, task: BoxFuture<'static, ()>| spawner.spawn(name, OnFailure::Log, task);

        let leadership = self.leadership().clone();
        let follow = supervisor.unwrap_or_else(|| Box::pin(async move { leadership.follow_leadership().await }));

        let memory = || self.0.status.index_memory().clone();
        let feed = || self.0.feed.clone();
        let index = || self.0.feed.index().clone();
        let source = || IndexSource {
            shared_state: self.shared_state().clone(),
            raft: self.raft().clone(),
            clock: self.runtime().clock.clone(),
            random: self.runtime().random.clone(),
        };

        vec![
            critical("outbox", Box::pin(Arc::clone(self.0.proposer.outbox()).send_batches())),
            critical("leadership", follow),
            critical("links", Box::pin(self.links().clone().maintain())),
            critical("index-load", Box::pin(memory().load_requested_blocks(source(), index(), feed()))),
            critical("index-evict", Box::pin(memory().evict_cold_blocks(source(), index()))),
            optional("index-feed", Box::pin(feed().maintain(source(), is_new))),
        ]
    }

    /// Commits the submitted operations and flushes the links, in a process that exits after `time_left`.
    pub async fn drain(&self, time_left: Duration) {
        let outbox = self.0.proposer.outbox();
        // Without a leader nothing can be committed.
        if outbox.is_open() && self.runtime().clock.timeout(DRAIN_TIMEOUT, outbox.idle()).await.is_err() {
            tracing::warn!("stopping although some operations are not committed yet");
        }

        if self.leadership().is_leader() {
            self.links().announce_leaving();
        }
        // A silent peer must not use up the time for the leadership transfer and the sync.
        self.links().flush(time_left / 4).await;
    }

    /// Transfers leadership, stops Raft, syncs the log and closes the index.
    pub async fn close(&self) {
        self.raft().shutdown().await;
        if let Err(error) = self.log().close().await {
            tracing::error!(error = %kubemq_runtime::chain(&error), "the log did not close cleanly");
        }
        self.0.feed.index().close().await;
    }
}

//! A running node, and how it stops.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use kubemq_gateway::{Caller, Gateway, Session};
use kubemq_maintenance::{Maintenance, Scrubber};
use kubemq_raft::Node as Raft;
use kubemq_replica::Replica;
use kubemq_runtime::task::AbortOnDrop;
use kubemq_storage::index::IndexWriter;
use kubemq_storage::log::Log;

use crate::Endpoint;
use crate::membership::Membership;

/// A running node.
pub struct Node {
    pub(super) replica: Replica,
    pub(super) gateway: Gateway,
    pub(super) index: IndexWriter,
    pub(super) endpoint: Endpoint,
    pub(super) maintenance: Maintenance,
    pub(super) tasks: Vec<AbortOnDrop<()>>,
}

impl Node {
    /// Waits until this node can serve calls.
    pub async fn ready(&self) {
        self.replica.leadership().wait_until_serving().await;
    }

    /// Returns the endpoint that serves other nodes.
    #[must_use]
    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Returns the node's membership, if it was started with [`Formation::Discover`](crate::Formation::Discover).
    #[must_use]
    pub fn membership(&self) -> Option<&Membership> {
        self.endpoint.membership.as_ref()
    }

    /// Returns the node's id.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.replica.node()
    }

    /// Returns the gateway, through which clients use the broker.
    #[must_use]
    pub fn gateway(&self) -> &Gateway {
        &self.gateway
    }

    /// Returns this node's replica.
    #[must_use]
    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// Returns an unrestricted session for a caller in this process.
    #[must_use]
    pub fn session(&self) -> Session {
        self.gateway.session(Caller::default())
    }

    /// Returns the Raft node.
    #[must_use]
    pub fn raft(&self) -> &Raft {
        self.replica.raft()
    }

    /// Returns the log.
    #[must_use]
    pub fn log(&self) -> &Log {
        self.replica.log()
    }

    /// Returns the on-disk index.
    #[must_use]
    pub fn index(&self) -> &IndexWriter {
        &self.index
    }

    /// Returns the scrubber.
    #[must_use]
    pub fn scrubber(&self) -> &Arc<Scrubber> {
        self.maintenance.scrubber()
    }

    /// Stops the node after its clients have disconnected. Commits the submitted operations, transfers leadership and
    /// syncs the log.
    pub fn stop(self) -> BoxFuture<'static, ()> {
        self.stop_within(Duration::MAX)
    }

    /// Stops the node like [`Self::stop`], in a process that exits after `time_left`.
    pub fn stop_within(self, time_left: Duration) -> BoxFuture<'static, ()> {
        Box::pin(self.drain_and_close(time_left))
    }

    async fn drain_and_close(self, time_left: Duration) {
        self.replica.drain(time_left).await;
        self.maintenance.stop_with(self.tasks).await;
        self.replica.close().await;
    }
}

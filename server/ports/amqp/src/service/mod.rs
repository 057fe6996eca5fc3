//! What the port keeps on each node, whether or not that node has a listener.

mod claims;
mod orphans;
mod owners;
mod removal;
mod unroutable;

use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::FutureExt as _;
use kubemq_broker::{Operation, OperationError, Outcome, State};
use kubemq_gateway::Gateway;
use kubemq_node::OpenedNode;
use kubemq_replica::LEADER_RETRY_BACKOFF;
use kubemq_replica::links::Links;
use kubemq_replica::links::Route;
use kubemq_runtime::Clock;
use kubemq_runtime::sync::{SyncArc, mpsc};

use self::claims::Release;
pub(crate) use self::claims::{Claim, Claimed};
use self::owners::Registration;
pub(crate) use self::removal::Removal;
pub(crate) use self::unroutable::Dropped;
use self::unroutable::Unroutable;
use crate::exception::Exception;

/// The port's services on one node. Clones share them.
#[derive(Clone)]
pub struct Amqp(SyncArc<Inner>);

struct Inner {
    gateway: Gateway,
    links: Links,
    registration: Registration,
    releases: mpsc::UnboundedSender<Release>,
    unroutable: Unroutable,
    /// The last number that a connection or a consumer got.
    numbers: AtomicU64,
}

impl Amqp {
    /// Adds the services to a node that is about to start.
    pub(crate) fn attach(node: &mut OpenedNode) -> Self {
        let (releases, released) = mpsc::unbounded_channel();
        let amqp = Self(SyncArc::new(Inner {
            gateway: node.gateway().clone(),
            links: node.replica().links().clone(),
            registration: Registration::default(),
            releases,
            unroutable: Unroutable::new(node.gateway().traffic().clone()),
            numbers: AtomicU64::new(0),
        }));

        let registration = amqp.0.registration.clone();
        node.serve_requests(
            Route::REGISTRATION,
            Box::new(move |_| std::future::ready(Ok(registration.report())).boxed()),
        );
        node.add_task("amqp-registration", amqp.clone().end_earlier_registration().boxed());
        node.add_task("amqp-releases", amqp.clone().release_claims(released).boxed());
        amqp
    }

    /// Returns the node's gateway.
    #[must_use]
    #[inline]
    pub fn gateway(&self) -> &Gateway {
        &self.0.gateway
    }

    pub(crate) fn unroutable(&self) -> &Unroutable {
        &self.0.unroutable
    }

    #[inline]
    pub(crate) fn clock(&self) -> &Clock {
        &self.0.gateway.runtime().clock
    }

    /// Returns a number that this process has not used before.
    pub(crate) fn next_number(&self) -> u64 {
        self.0.numbers.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Reads this node's copy of the state.
    #[inline]
    pub(crate) fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        self.0.gateway.state().read_local(read)
    }

    /// Waits until this node has applied everything that was acknowledged before, also if the leader changes meanwhile.
    pub(crate) async fn catch_up(&self) -> Result<(), Exception> {
        let leadership = self.0.gateway.leadership();
        loop {
            leadership.available().await?;
            if leadership.barrier().await.is_ok() {
                return Ok(());
            }
            self.clock().sleep(LEADER_RETRY_BACKOFF).await;
        }
    }

    /// Looks for something in the state. It is only missing if it still is after this node has caught up.
    pub(crate) async fn find<T>(
        &self,
        find: impl Fn(&State) -> Result<Option<T>, Exception>,
    ) -> Result<Option<T>, Exception> {
        if let Some(found) = self.read(&find)? {
            return Ok(Some(found));
        }

        self.catch_up().await?;
        self.read(find)
    }

    /// Commits guarded changes, and waits until all reachable nodes have applied them. Returns for each whether all its
    /// guards held.
    pub(crate) async fn commit(&self, operations: &[Operation]) -> Result<Vec<bool>, Exception> {
        let outcomes = self.0.gateway.catalog().commit_all(operations).await?;

        let has_held = |outcome: Outcome| match outcome {
            Outcome::Rejected(OperationError::Conflict) => Ok(false),
            Outcome::Rejected(error) => Err(Exception::from(error)),
            _ => Ok(true),
        };
        outcomes.into_iter().map(has_held).collect()
    }

    /// Like [`Self::commit`], for one chain.
    pub(crate) async fn commit_chain(&self, steps: Vec<kubemq_broker::Step>) -> Result<bool, Exception> {
        Ok(self.commit(&[Operation::Chain { steps }]).await? == [true])
    }
}

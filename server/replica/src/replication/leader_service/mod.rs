//! What the leader does for its followers: it proposes their batches, accepts their claims, serves their polls and peeks,
//! and releases the messages of a follower that has lost its link.
//!
//! Any node may get these messages, because its peers can be wrong about who leads.

mod follower;
mod polls;

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use kubemq_broker::{ChannelId, Operation, Sequences, State};
use kubemq_runtime::sync::SyncArc;
use kubemq_runtime::{OnFailure, Runtime};

pub use self::follower::ServedFollower;
use super::interface::Proposer;
use super::leader::{Leader as _, Local};
use super::leadership::Leadership;
use super::unavailable::Unavailable;
use crate::dispatch::{RetryTurn, SharedState};
use crate::links::message::{Hello, ServerMessage};
use crate::links::requests::PeekedMessages;
use crate::links::{FollowerRegistry, Links, Outgoing};

/// How long a node that lost its link has to reconnect before its clients' messages are released.
const RECONNECT_GRACE_PERIOD: Duration = Duration::from_secs(1);
/// The number of checks within that time, and their total limit while this node is not the confirmed leader.
const RECONNECT_CHECKS: u32 = 5;
const MAX_RECONNECT_CHECKS: u32 = 300;
/// How long an early request waits for this node to become the leader.
const LEADERSHIP_TIMEOUT: Duration = Duration::from_millis(500);

/// Serves the followers. Clones share it.
#[derive(Clone)]
pub struct LeaderService(SyncArc<ServiceParts>);

pub(super) struct ServiceParts {
    pub(super) runtime: Runtime,
    /// The local leader, whether or not this node currently leads.
    pub(super) local: Arc<Local>,
    pub(super) followers: FollowerRegistry,
    pub(super) links: Links,
    pub(super) leadership: SyncArc<Leadership>,
    pub(super) shared_state: SharedState,
    pub(super) proposer: Proposer,
}

impl LeaderService {
    pub(super) fn new(parts: ServiceParts) -> Self {
        Self(SyncArc::new(parts))
    }

    /// Starts to serve the node that has sent this handshake on its link. Responses go to `sender`.
    pub fn accept(&self, hello: Hello, sender: Outgoing<ServerMessage>) -> ServedFollower {
        let node = hello.node;
        self.0.links.on_peer_handshake(hello);
        self.0.followers.connected(node);

        ServedFollower::new(self.clone(), node, sender)
    }

    /// Waits briefly until this node leads in `term`. Returns whether it does.
    pub fn register(&self, term: u64) -> impl Future<Output = bool> + Send + use<> {
        let followers = self.0.followers.clone();
        let clock = self.0.runtime.clock.clone();

        async move { followers.wait_until_leader(term, LEADERSHIP_TIMEOUT, &clock).await }
    }

    /// Returns up to `max` ready messages from the sequence `from` on, without reserving them.
    pub fn peek(&self, queue: &str, from: u64, max: usize) -> impl Future<Output = PeekedMessages> + Send + use<> {
        let shared_state = self.0.shared_state.clone();
        let peeked = move |messages| PeekedMessages { messages, applied: shared_state.read(State::entry) };

        self.0.local.peek(queue, from, max).map(peeked)
    }

    /// Counts the ready messages of a queue. Returns `None` if this node is not the leader.
    pub fn ready_count(&self, queue: ChannelId) -> impl Future<Output = Option<u64>> + Send + use<> {
        let leadership = self.0.leadership.clone();

        async move { leadership.own_ready_count(queue).await }
    }

    /// Counts a retry against the rates of a queue, if they allow one soon. Returns `None` if this node is not the leader.
    #[must_use]
    pub fn retry_turn(&self, queue: ChannelId, sequence: u64) -> Option<RetryTurn> {
        self.0.leadership.own_retry_turn(queue, sequence)
    }

    /// Waits until a message arrives in a queue.
    pub fn arrival(&self, queue: &str) -> BoxFuture<'static, ()> {
        self.0.local.arrival(queue)
    }

    /// Returns the operation that purges a queue, if there is anything to purge.
    pub fn purge(&self, queue: &str) -> BoxFuture<'static, Result<Option<Operation>, Unavailable>> {
        self.0.local.purge(queue)
    }

    /// Releases messages that a follower was settling when it died. Its settlement may be in this leader's log and not
    /// committed yet. Another consumer would then get a message that is about to disappear, and its own nack or requeue
    /// would have no effect. So they are released only once everything that was proposed so far is applied.
    fn release_after_commit(&self, follower: u64, settling: Vec<(ChannelId, Sequences)>) {
        let Some(&(channel, _)) = settling.first() else { return };
        let leadership = self.0.leadership.clone();
        let shared_state = self.0.shared_state.clone();
        let leaderships = leadership.leaderships();
        let marker =
            self.0.proposer.propose(vec![Operation::Ack { channel, sequences: Sequences::default() }.to_bytes()]);

        let release = async move {
            marker.await.ok();
            // A new term starts with a new record of what is in flight.
            if leadership.leaderships() == leaderships {
                shared_state.failover().release_unsettled(follower, || settling);
            }
        };
        drop(self.0.runtime.tasks.spawn("release-settling", OnFailure::Log, release));
    }

    /// Releases the messages that the clients of a follower hold, unless it opens a new link in time.
    async fn release_unless_reconnected(self, follower: u64) {
        let ServiceParts { runtime, local, followers, links, shared_state, .. } = &*self.0;

        // Count only the time in which this node is the confirmed leader. A partitioned leader knows nothing about
        // the peer, which claims its messages once they reconnect. Also keep waiting for a peer that responds to
        // heartbeats: it will reconnect as soon as the attempt that it made during the partition times out.
        let mut missed_checks = 0;
        for _ in 0..MAX_RECONNECT_CHECKS {
            let grace_period = links.stretch(RECONNECT_GRACE_PERIOD);
            let interval = grace_period / RECONNECT_CHECKS;
            runtime.clock.sleep(interval).await;
            if followers.is_linked(follower) {
                return;
            }

            let is_missed = local.leads_without(follower, interval);
            missed_checks = if is_missed { missed_checks + 1 } else { 0 };
            // A response counts from when its heartbeat was sent, so no single check may see one that came late.
            if missed_checks >= RECONNECT_CHECKS && local.leads_without(follower, grace_period) {
                break;
            }
        }

        self.release_after_commit(follower, shared_state.failover().release_all(follower));
    }
}

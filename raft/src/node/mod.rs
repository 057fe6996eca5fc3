//! One node of the Raft group: proposals, reads, membership and shutdown.
//!
//! A [`Node`] is a handle without type parameters. Behind it, openraft runs on the runtime that it was started on.

mod append_gate;
mod disk_space;
mod handover;
mod reads;
pub(crate) mod startup;
mod succession;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use kubemq_runtime::sync::{SyncArc, mpsc, oneshot, watch};
use kubemq_runtime::task::{AbortOnDrop, abort_all};
use kubemq_runtime::{OnFailure, Runtime};
use kubemq_storage::snapshot::OpenSnapshot;
use parking_lot::Mutex;

use self::reads::Barrier;
use crate::admission::Admission;
use crate::batcher::Batcher;
use crate::core::Engine;
use crate::elections::election_state::ElectionState;
use crate::error::{Error, PeerError};
use crate::leader_check::Mismatch;
use crate::machine::reclaim::SnapshotRequest;
use crate::machine::snapshot::{Install, Receiver};
use crate::machine::snapshot_file::SnapshotStats;
use crate::machine::{Export, Shared};
use crate::membership::MembershipChanges;
use crate::network::{Call, PeerFrame, Peers, Replies, StreamKind};
use crate::options::{Options, scale_timeout};
use crate::resync::ResyncProgress;
use crate::state_machine::PartRange;
use crate::status::{Member, Status};
use crate::time::ClusterTime;
use crate::types;
use crate::walk::BackgroundWalk;

/// How long one call waits for a new member to catch up, and how often it checks meanwhile.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(20);
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The max replication lag at which a new member counts as caught up.
const MAX_CAUGHT_UP_LAG: Duration = Duration::from_secs(1);
/// The higher limit for a lag that is no longer growing.
const MAX_STEADY_LAG: Duration = Duration::from_secs(5);
/// Max response frames of a snapshot transfer that are queued for the network.
const SNAPSHOT_REPLY_CAPACITY: usize = 4;

/// One node of the group. Cheap to clone.
#[derive(Clone)]
pub struct Node(SyncArc<NodeInner>, NodeTasks);

/// A node's tasks, which end when the last handle with them is dropped.
type NodeTasks = SyncArc<Mutex<Vec<AbortOnDrop<()>>>>;

struct NodeInner {
    engine: Arc<dyn Engine>,
    shared: Arc<Shared>,
    batcher: Batcher,
    admission: Arc<Admission>,
    peers: Arc<dyn Peers>,
    time: ClusterTime,
    status: watch::Receiver<Status>,
    options: Arc<Options>,
    runtime: Runtime,
    changes: MembershipChanges,
    barrier: Mutex<Barrier>,
    /// The last term in which this node passed leadership to a chosen successor.
    handed_over_term: Mutex<Option<u64>>,
    suspended: watch::Sender<bool>,
    elections: ElectionState,
    requests: mpsc::Sender<SnapshotRequest>,
}

impl Node {
    /// Returns a handle for this node's own tasks, which does not keep them running.
    fn without_tasks(&self) -> Self {
        Self(self.0.clone(), SyncArc::new(Mutex::default()))
    }

    /// Returns the batcher, which accepts the batches to propose.
    #[must_use]
    pub fn batcher(&self) -> &Batcher {
        &self.0.batcher
    }

    /// Returns the number of queued operations and their bytes, each paired with its limit.
    #[must_use]
    pub fn queue_usage(&self) -> [(usize, usize); 2] {
        self.0.batcher.queue_usage()
    }

    /// Returns the bytes that were appended to the log and are not on disk yet.
    #[must_use]
    pub fn unwritten_bytes(&self) -> usize {
        self.0.batcher.unwritten_bytes()
    }

    /// Returns this node's current view of its group.
    #[must_use]
    pub fn status(&self) -> Status {
        self.without_stale_leadership(self.0.engine.status())
    }

    /// Returns how many parts the state referenced that no local file contained. This is checked at startup and with
    /// each snapshot.
    #[must_use]
    pub fn missing_bodies(&self) -> u64 {
        self.0.shared.tracker.lock().missing_parts
    }

    /// Returns whether a backup or the transfer of a snapshot keeps this node from reclaiming what it writes now.
    #[must_use]
    pub fn is_reclaim_paused(&self) -> bool {
        !self.0.shared.tracker.lock().leases.is_empty()
    }

    /// Returns whether such a backup or transfer retains disk space that nothing else needs.
    #[must_use]
    pub fn is_reclaim_delayed(&self) -> bool {
        self.0.shared.tracker.lock().is_reclaim_delayed
    }

    /// Returns the members to which this node, as leader, is sending a snapshot.
    #[must_use]
    pub fn resyncs(&self) -> BTreeMap<u64, ResyncProgress> {
        self.0.shared.resyncs.progress()
    }

    /// Returns statistics about the snapshots that this node wrote.
    #[must_use]
    pub fn snapshot_stats(&self) -> SnapshotStats {
        let facts = self.0.shared.tracker.lock();
        let (bytes, time) = facts.durable.as_ref().map_or((0, 0), |durable| (durable.bytes, durable.meta.last.time));
        SnapshotStats { bytes, time, last_duration: facts.last_duration, failures: facts.failures }
    }

    /// Returns the newest durable snapshot, which can be streamed in the chunks that the state was written in. It
    /// remains readable even if newer snapshots are written.
    #[must_use]
    pub fn durable_snapshot(&self) -> Option<OpenSnapshot> {
        self.0.shared.tracker.lock().durable.as_ref().map(|durable| durable.handle.clone())
    }

    /// Returns the log parts that the current state references, in log order.
    #[must_use]
    pub fn referenced_parts(&self) -> BackgroundWalk<Vec<PartRange>> {
        self.0.engine.state_view().referenced_parts().in_background(&self.0.runtime.tasks, "referenced")
    }

    /// Returns whether bodies of the current state were removed on purpose, to make space for a newer snapshot.
    #[must_use]
    pub fn has_released_bodies(&self) -> bool {
        self.0.engine.applied() < self.0.shared.log.release_mark()
    }

    /// Returns the current state for a backup.
    #[must_use]
    pub fn export(&self) -> Export {
        self.0.engine.export()
    }

    /// Returns the leaders that this node rejects because its log disagrees with theirs. If one of them has a quorum
    /// without this node, this node must discard its files and rejoin under a new id.
    #[must_use]
    pub fn mismatches(&self) -> BTreeMap<u64, Mismatch> {
        self.0.shared.leaders.mismatches()
    }

    /// Returns whether this node received entries or a heartbeat from a leader within the last `window`.
    #[must_use]
    pub fn heard_from_leader_within(&self, window: Duration) -> bool {
        self.0.shared.leaders.last_contact().is_some_and(|at| self.0.runtime.clock.now().since(at) <= window)
    }

    /// Folds over the ranges of log parts that the current state references, on a dedicated thread. They are in log
    /// order. `visit` receives the accumulator and each range.
    ///
    /// # Errors
    ///
    /// Fails if the newest durable snapshot is needed and cannot be read.
    pub async fn fold_referenced_parts<T: Send + 'static>(
        &self,
        start: T,
        mut visit: impl FnMut(&mut T, PartRange) + Send + 'static,
    ) -> Result<T, Error> {
        let mut walk = self.0.engine.state_view().referenced_parts();
        let walked = self.0.runtime.tasks.spawn_thread("referenced", OnFailure::Log, async move {
            let mut accumulator = start;
            while let Some(ranges) = walk.next().await? {
                ranges.into_iter().for_each(|range| visit(&mut accumulator, range));
            }
            Ok(accumulator)
        });
        walked.await.map_err(|_| Error::Stopped("the task that walks the state panicked".to_owned()))?
    }

    /// Returns whether this node is the leader and a quorum confirmed that within the lease. Cheap enough to call for
    /// every poll.
    #[must_use]
    pub fn has_lease(&self) -> bool {
        self.0.engine.has_lease()
    }

    /// Returns whether `follower` responded to a request that this node sent, as leader, within the last `window`.
    #[must_use]
    pub fn responded_within(&self, follower: u64, window: Duration) -> bool {
        self.0.engine.responded_since(follower, self.0.runtime.clock.now() - window)
    }

    /// Returns whether this node is certainly the leader right now: no other node can have been elected within its
    /// lease. Cheap, and sends no requests.
    #[must_use]
    pub fn is_confirmed_leader(&self) -> bool {
        self.0.engine.is_confirmed_leader()
    }

    /// Returns `timeout`, which suits a local network, adapted to the configured election timeout and to the round trips
    /// that the leader measures.
    #[must_use]
    pub fn stretch(&self, timeout: Duration) -> Duration {
        scale_timeout(timeout, self.0.elections.lease())
    }

    /// Returns a watch on the status, which is updated when the role, leader, term or membership changes.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Status> {
        self.0.status.clone()
    }

    /// Returns the cluster time.
    #[must_use]
    pub fn time(&self) -> ClusterTime {
        self.0.time.clone()
    }

    /// Returns the index of the last applied entry and the digest of the state at that entry.
    #[must_use]
    pub fn digest(&self) -> (u64, u64) {
        self.0.engine.digest()
    }

    /// Bootstraps a group with `members`, all of which must be empty.
    ///
    /// # Errors
    ///
    /// Returns [`Error::AlreadyFormed`] if this node is not empty.
    pub async fn initialize(&self, members: BTreeMap<u64, Member>) -> Result<(), Error> {
        self.0.engine.initialize(members).await
    }

    /// Runs this node as a single-node group: bootstraps it if it is empty, elects it, and waits until it is ready.
    ///
    /// # Errors
    ///
    /// Returns [`Error::HasPeers`] if its group has other members. Also fails if it is not ready within `timeout`.
    pub async fn start_standalone(&self, timeout: Duration) -> Result<(), Error> {
        let node = self.0.options.node;
        let status = self.status();
        if status.voters.is_empty() && status.last.is_none() {
            self.initialize(BTreeMap::from([(node, Member::default())])).await?;
        } else if status.members().map(|(id, _)| id).ne([node]) {
            return Err(Error::HasPeers);
        }
        self.0.engine.elect_alone().await?;
        self.wait_for_recovery(timeout).await
    }

    /// Waits until this node has learned which of its entries are committed and has applied them.
    ///
    /// # Errors
    ///
    /// Fails if that takes longer than `timeout`.
    pub async fn wait_for_recovery(&self, timeout: Duration) -> Result<(), Error> {
        self.0.engine.wait_for_recovery(timeout).await
    }

    /// Adds a non-voting member. With `wait`, also waits until it has nearly caught up.
    ///
    /// # Errors
    ///
    /// Same as [`Node::change_voters`]. Also returns [`Error::Timeout`] if the learner was added but needs longer to
    /// catch up.
    pub async fn add_learner(&self, id: u64, member: Member, wait: bool) -> Result<(), Error> {
        self.0.changes.run(self.0.engine.add_learner(id, member)).await?;
        if !wait {
            return Ok(());
        }
        let caught_up = self.0.runtime.clock.timeout(CATCH_UP_TIMEOUT, self.caught_up(id)).await;
        caught_up.unwrap_or(Err(Error::Timeout("the node is still catching up; repeat the request to make it a voter")))
    }

    /// Waits until a member has reached a recent end of the log, so that commits that need its acknowledgment would not
    /// wait long.
    async fn caught_up(&self, id: u64) -> Result<(), Error> {
        let clock = &self.0.runtime.clock;
        let mut end = self.status().last;
        let mut observed_at = clock.now();
        let mut previous_lag = Duration::ZERO;
        loop {
            let status = self.status();
            if !status.is_leader() {
                return Err(Error::NotLeader { leader: status.leader });
            }
            if status.matched.get(&id).copied().flatten() >= end {
                if clock.now().since(observed_at) <= self.stretch(MAX_CAUGHT_UP_LAG).max(previous_lag) {
                    return Ok(());
                }
                // On a slow disk or network, the lag stops shrinking before it reaches the limit.
                previous_lag = clock.now().since(observed_at).min(MAX_STEADY_LAG);
                end = status.last;
                observed_at = clock.now();
            }
            clock.sleep(CATCH_UP_POLL_INTERVAL).await;
        }
    }

    /// Sets the voters to `voters`, which must already be members. With `retain`, former voters stay as learners. If
    /// the change is interrupted halfway, the current leader finishes it and retains no former voters.
    ///
    /// # Errors
    ///
    /// Fails if this node is not the leader. Returns [`Error::Timeout`] if this change and earlier ones took 20
    /// seconds; the change may still take effect.
    pub async fn change_voters(&self, voters: BTreeSet<u64>, retain: bool) -> Result<(), Error> {
        self.0.changes.run(self.0.engine.change_voters(voters, retain)).await
    }

    /// Removes these learners from the cluster.
    ///
    /// # Errors
    ///
    /// Same as [`Node::change_voters`]. Also fails if one of them is a voter.
    pub async fn remove_learners(&self, ids: BTreeSet<u64>) -> Result<(), Error> {
        self.0.changes.run(self.0.engine.remove_learners(ids)).await
    }

    /// Starts an election, unless a leader's lease is still valid.
    pub fn elect(&self) {
        self.0.elections.request_campaign();
    }

    /// Stops voting and campaigning while this node is missing data, or resumes both. A leader should transfer
    /// leadership first.
    pub fn abstain(&self, abstains: bool) {
        self.0.engine.abstain(abstains);
    }

    /// Updates a member's address.
    ///
    /// # Errors
    ///
    /// Same as [`Node::change_voters`].
    pub async fn set_member_address(&self, id: u64, member: Member) -> Result<(), Error> {
        self.0.changes.run(self.0.engine.set_member_address(id, member)).await
    }

    /// Writes a snapshot now, purges the entries that it covers and no peer needs, and reclaims disk space.
    ///
    /// # Errors
    ///
    /// Fails if the snapshot could not be written.
    pub async fn snapshot(&self) -> Result<(), Error> {
        let stopping = || Error::Stopped("the node is shutting down".to_owned());
        let (sender, receiver) = oneshot::channel();
        self.0.requests.send(sender).await.map_err(|_| stopping())?;
        receiver.await.map_err(|_| stopping())?
    }

    /// Handles a unary call from a peer. Must run in a task of this node.
    ///
    /// # Errors
    ///
    /// Fails if the request cannot be decoded, or the node has stopped.
    pub async fn handle(&self, call: Call, request: PeerFrame) -> Result<PeerFrame, PeerError> {
        self.reject_if_suspended()?;
        self.0.engine.call(call, request).await
    }

    /// Handles a stream from a peer. Must be called and polled by tasks of this node.
    #[must_use]
    pub fn handle_stream(&self, channel: StreamKind, requests: Replies) -> Replies {
        if let Err(error) = self.reject_if_suspended() {
            return stream::once(std::future::ready(Err(error))).boxed();
        }
        match channel {
            StreamKind::Append => self.append_within_space(requests),
            StreamKind::Snapshot => self.receive_snapshot(requests),
            StreamKind::Link => {
                let error = PeerError::Rejected("the consensus layer does not handle client links".to_owned());
                stream::once(std::future::ready(Err(error))).boxed()
            }
        }
    }

    fn receive_snapshot(&self, requests: Replies) -> Replies {
        let (sender, receiver) = mpsc::channel(SNAPSHOT_REPLY_CAPACITY);
        let install = self.0.engine.install();
        let time = self.0.time.clone();
        let log = self.0.shared.log.clone();
        let install: Install = Box::new(move |vote, incoming| {
            let end = incoming.meta.raft.last_log_id.as_ref().map(types::stored_id);
            time.observe_snapshot(incoming.meta.last, || end > log.state().last);
            install(vote, incoming)
        });
        let snapshot = Receiver {
            shared: Arc::clone(&self.0.shared),
            clock: self.0.runtime.clock.clone(),
            stall_timeout: self.0.options.max_stall,
            replies: sender,
            install,
            committed: self.0.engine.applied(),
            maintenance: self.0.requests.clone(),
        };
        self.0.runtime.tasks.spawn("snapshot-receive", OnFailure::Log, snapshot.run(requests));
        let replies =
            stream::unfold(receiver, |mut receiver: mpsc::Receiver<Result<PeerFrame, PeerError>>| async move {
                receiver.recv().await.map(|reply| (reply, receiver))
            });
        replies.boxed()
    }

    /// Stops immediately: rejects queued batches and ends every task of this crate. The log stays open.
    pub async fn stop(&self) {
        self.0.batcher.stop();
        let tasks = std::mem::take(&mut *self.1.lock());
        abort_all(tasks).await;
        self.0.engine.shutdown().await;
    }
}

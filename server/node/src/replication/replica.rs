//! This node's replica: the state with its dispatcher, the log that holds the bodies, and Raft, which changes both. The
//! gateway and the maintenance tasks are built on it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::{ChannelId, Documents, Feature, State};
use kubemq_raft::{ClockOffset, Node};
use kubemq_runtime::sync::{SyncArc, watch};
use kubemq_runtime::{Runtime, UnixNanos};
use kubemq_storage::log::{Log, PartRead};
use parking_lot::Mutex;

use super::corruption::CorruptionTracker;
use super::index_memory::IndexMemory;
use super::leadership::Leadership;
use super::outbox::{COMMON, LeaderScope, Outbox, Submitted};
use super::reads::chunks::ChunkCache;
use super::reads::events::EventReader;
use super::reads::index::IndexLookup;
use super::reads::packs::PackReader;
use super::reads::packs::cache::PackCache;
use crate::dispatch::SharedState;
use crate::dispatch::UnreadEvents;
use crate::links::Links;
use crate::links::request::RequestError;
use crate::policy::quotas::ClientQuotas;
use crate::policy::rules::Rules;
use crate::status::certificates::CertificateExpiries;
use crate::status::health::{ClusterHealth, HealthReport};
use crate::status::packing::PackingStatus;
use crate::status::protections::ProtectionStatus;
use crate::status::quarantine::Quarantines;
use crate::status::report::SparedEvents;
use crate::status::service::{Outage, ServiceState};
use crate::types::bucket::BucketHandle;
use crate::types::document::UnreadableDocument;
use crate::types::wall_clock::{WallClock, past_wall_time};

/// A follower that has heard nothing from its leader for this long has none, even if their link is still open.
const LEADER_SILENCE: Duration = Duration::from_secs(1);
/// How long the metrics and the management API wait for the disk in order to show the age of a message.
const DISPLAY_READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a call cannot be served now. None of these is the client's fault.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unavailable {
    /// Nothing was done: this node is not the leader, or there is no leader yet.
    #[error("this node is not the leader of the cluster")]
    NotLeader,
    /// Nothing was done: this node has stopped serving because its disk hangs. The cluster may well have a leader.
    #[error("this node's disk hangs, so nothing was done")]
    DiskStalled,
    /// Nothing was done: this node is far behind the leader.
    #[error("this node is catching up with the cluster, so nothing was done")]
    CatchingUp,
    /// Nothing was done: this node has a fault of its own, such as a full disk or corrupt files.
    #[error("this node is out of service because {0}, so nothing was done")]
    OutOfService(Outage),
    /// Nothing was done: it depends on a stored document that this node cannot read.
    #[error(transparent)]
    Document(#[from] UnreadableDocument),
    /// Nothing was done: this node has closed its storage.
    #[error("this node is shutting down, so nothing was done")]
    ShuttingDown,
    /// Nothing was done: the operations must be applied together, and exceed what one log entry holds.
    #[error("the write does not fit into one log entry, so nothing was done")]
    TooLarge,
    /// Nothing was delivered: the consumer's previous stream may still hold earlier messages.
    #[error("timed out waiting for this consumer's previous stream to release its messages")]
    ReplacementTimedOut,
    /// Nothing was delivered, although the queue may have ready messages: a failover, a stall or a limit held them back.
    #[error("the queue is not empty, but no message could be delivered in time")]
    Undelivered,
    /// The call may or may not have been executed: the leader changed before this node learned the outcome.
    #[error("the outcome is not known: the leader changed while the call was in progress")]
    Unknown,
    /// Stored data could not be read, and it cannot be skipped.
    #[error("a stored message could not be read: {0}")]
    Unreadable(String),
    /// The bucket cannot deliver offloaded events now. They are never skipped.
    #[error("offloaded events could not be read: {0}")]
    Offloaded(Box<str>),
    /// A subscription to stored events has ended because an operator reset or deleted its offset.
    #[error("the subscriber's offset was reset")]
    OffsetReset,
}

impl From<Outage> for Unavailable {
    fn from(outage: Outage) -> Self {
        match outage {
            Outage::NoLeader => Self::NotLeader,
            Outage::DiskStalled => Self::DiskStalled,
            Outage::CatchingUp | Outage::Lagging => Self::CatchingUp,
            Outage::DiskFull
            | Outage::Corrupt
            | Outage::NoPeerConnection
            | Outage::NoKeysOrPolicy
            | Outage::OldProtocol => Self::OutOfService(outage),
        }
    }
}

impl Unavailable {
    /// Returns the error for a message that is corrupt on this node, while a node that may have a copy is unreachable.
    pub(crate) fn copy_unreachable(error: RequestError) -> Self {
        Self::Unreadable(format!("it is corrupt on this node, and a node with another copy is unreachable: {error}"))
    }
}

/// A handle to this node's state, log and Raft instance. Clones share the replica.
#[derive(Clone)]
pub struct Replica(SyncArc<ReplicaParts>);

/// The components of a replica.
pub(crate) struct ReplicaParts {
    pub(crate) node: u64,
    pub(crate) runtime: Runtime,
    pub(crate) raft: Node,
    pub(crate) log: Log,
    pub(crate) bucket: Option<BucketHandle>,
    pub(crate) shared_state: SharedState,
    pub(crate) links: Links,
    pub(crate) outbox: Arc<Outbox>,
    pub(crate) leadership: Leadership,
    pub(crate) memory: IndexMemory,
    pub(crate) corruption: CorruptionTracker,
    pub(crate) pack_cache: PackCache,
    pub(crate) chunks: ChunkCache,
    pub(crate) packing: PackingStatus,
    pub(crate) spared_events: Mutex<Vec<SparedEvents>>,
    pub(crate) documents: watch::Receiver<Documents>,
    pub(crate) rules: Rules,
    pub(crate) client_quotas: ClientQuotas,
    pub(crate) health: Mutex<ClusterHealth>,
    pub(crate) certificates: CertificateExpiries,
    pub(crate) protections: ProtectionStatus,
    pub(crate) quarantines: Quarantines,
    /// Whether this node is on hold although the catalog does not say so yet.
    pub(crate) local_hold: watch::Sender<bool>,
}

impl Replica {
    pub(crate) fn new(parts: ReplicaParts) -> Self {
        Self(SyncArc::new(parts))
    }

    /// Returns this node's runtime: time, randomness and tasks.
    #[must_use]
    pub fn runtime(&self) -> &Runtime {
        &self.0.runtime
    }

    /// Returns this node's bucket, if it has one.
    #[must_use]
    pub fn bucket(&self) -> Option<&BucketHandle> {
        self.0.bucket.as_ref()
    }

    /// Returns the id of this node.
    #[must_use]
    pub fn node(&self) -> u64 {
        self.0.node
    }

    /// Returns this node's copy of the state, with its deliveries.
    #[must_use]
    pub fn shared_state(&self) -> &SharedState {
        &self.0.shared_state
    }

    /// Returns this node's role and its connection to the leader.
    #[must_use]
    pub fn leadership(&self) -> &Leadership {
        &self.0.leadership
    }

    /// Returns the lookups in the index of stored messages.
    #[must_use]
    pub fn index(&self) -> IndexLookup<'_> {
        IndexLookup(self)
    }

    /// Returns the reader of stored events.
    pub(crate) fn events(&self) -> EventReader<'_> {
        EventReader(self)
    }

    /// Returns the reader of packed events.
    pub(crate) fn packs(&self) -> PackReader<'_> {
        PackReader(self)
    }

    pub(super) fn chunks(&self) -> &ChunkCache {
        &self.0.chunks
    }

    pub(super) fn pack_cache(&self) -> &PackCache {
        &self.0.pack_cache
    }

    /// Returns what this node has yet to pack and compact while it leads.
    #[must_use]
    pub fn packing(&self) -> &PackingStatus {
        &self.0.packing
    }

    /// Returns the events that retention spared at this node's last check.
    pub(crate) fn spared_events(&self) -> &Mutex<Vec<SparedEvents>> {
        &self.0.spared_events
    }

    /// Returns when a message was stored, unless the disk fails or hangs. Operators must get the other figures then.
    /// An offloaded event is not downloaded, so it may get the time at which its block starts.
    pub async fn stored_at_for_display(&self, channel: ChannelId, sequence: u64) -> Option<u64> {
        if self.0.log.read_stalled_for() >= DISPLAY_READ_TIMEOUT / 2 {
            return None;
        }

        let reading = async {
            match Box::pin(self.packs().event_bounds(channel, sequence..u64::MAX, channel)).await? {
                Some(offloaded) => Ok(Some(offloaded.time)),
                None => self.index().stored_at(channel, sequence).await,
            }
        };
        self.0.runtime.clock.timeout(DISPLAY_READ_TIMEOUT, reading).await.ok()?.ok()?
    }

    /// Returns the memory limit of the index and its statistics.
    #[must_use]
    pub fn index_memory(&self) -> &IndexMemory {
        &self.0.memory
    }

    /// Returns the corruption that was found and repaired on this node.
    #[must_use]
    pub fn corruption(&self) -> &CorruptionTracker {
        &self.0.corruption
    }

    /// Returns how many more voters may fail, counting as available the healthy ones that this node is connected to.
    #[must_use]
    pub fn tolerated_failures(&self) -> u64 {
        let own = self.0.node;
        let health = self.health();
        let is_connected = |node| node == own || (self.0.links.is_open(node) && !health.cannot_connect(own, node));
        self.0.raft.status().tolerated_failures(|node| is_connected(node) && health.problem_of(node).is_none())
    }

    /// Returns the health of the members as of this node's last check.
    #[must_use]
    pub fn health(&self) -> ClusterHealth {
        self.0.health.lock().clone()
    }

    pub(crate) fn set_health(&self, health: ClusterHealth) {
        *self.0.health.lock() = health;
    }

    /// Returns what this node tells the others about its health.
    pub(crate) fn health_report(&self) -> HealthReport {
        let report = self.0.health.lock().reports.get(&self.0.node).cloned().unwrap_or_default();
        HealthReport { wall_time: self.0.runtime.clock.wall().0, ..report }
    }

    /// Returns whether a write to the log has not returned for the stall timeout.
    #[must_use]
    pub fn is_disk_stalled(&self) -> bool {
        self.0.health.lock().reports.get(&self.0.node).is_some_and(|report| report.is_disk_stalled)
    }

    /// Returns when the certificates that this node uses expire.
    #[must_use]
    pub fn certificates(&self) -> &CertificateExpiries {
        &self.0.certificates
    }

    /// Returns whether this node's keys and policy are in force.
    #[must_use]
    pub fn protections(&self) -> &ProtectionStatus {
        &self.0.protections
    }

    /// Returns the directories with files that a resync has replaced.
    #[must_use]
    pub fn quarantines(&self) -> &Quarantines {
        &self.0.quarantines
    }

    pub(crate) fn client_quotas(&self) -> &ClientQuotas {
        &self.0.client_quotas
    }

    /// Returns the channel rules that are in force on this node.
    #[must_use]
    pub fn rules(&self) -> &Rules {
        &self.0.rules
    }

    /// Returns the name of the topic if an events-store channel is one of its partitions, and otherwise `channel`.
    #[must_use]
    pub fn topic_of<'a>(&self, channel: &'a str) -> &'a str {
        if channel.contains('~') { self.0.documents.borrow().topic_of(channel) } else { channel }
    }

    pub(crate) fn documents(&self) -> &watch::Receiver<Documents> {
        &self.0.documents
    }

    /// Returns whether this node knows that all members support `feature`.
    pub(crate) fn supports(&self, feature: Feature) -> bool {
        self.0.documents.borrow().supports(feature)
    }

    pub(crate) fn local_hold(&self) -> &watch::Sender<bool> {
        &self.0.local_hold
    }

    pub(crate) fn links(&self) -> &Links {
        &self.0.links
    }

    pub(crate) fn outbox(&self) -> &Arc<Outbox> {
        &self.0.outbox
    }

    /// Returns cluster time, in which TTLs, delays and retention are measured. Clients see it shifted by an
    /// [offset](Replica::offset).
    #[must_use]
    pub fn time(&self) -> UnixNanos {
        UnixNanos(self.0.raft.time().now())
    }

    /// Returns the present offset from cluster time to the time that clients see. For the past, use [`Self::wall_clock`].
    #[must_use]
    pub fn offset(&self) -> ClockOffset {
        self.0.raft.time().offset()
    }

    /// Returns the conversion of past and future cluster times, as of the entries that this node has applied.
    #[must_use]
    pub fn wall_clock(&self) -> WallClock {
        WallClock::new(self.0.documents.borrow().clock().clone(), self.offset())
    }

    /// Converts the time of one entry that this node has applied to the time that clients see.
    #[must_use]
    pub fn past_wall_time(&self, time: u64) -> u64 {
        past_wall_time(self.0.documents.borrow().clock(), self.offset(), time)
    }

    /// Returns the time that clients see, in nanoseconds since the Unix epoch.
    #[must_use]
    pub fn wall_time(&self) -> u64 {
        self.offset().to_wall_time(self.time().0)
    }

    /// Returns whether at this moment this node is the leader or is connected to it, its disk works, and
    /// no repair is in progress.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        if self.0.corruption.repairs().is_corrupt || self.is_disk_stalled() {
            return false;
        }
        let status = self.0.raft.status();
        if status.is_leader() { status.quorum_contact } else { self.0.leadership.is_serving() }
    }

    /// Returns whether clients may be routed here. Unlike [`Self::is_ready`], it stays true during a failover.
    #[must_use]
    pub fn accepts_clients(&self) -> bool {
        match self.service() {
            ServiceState::Starting => self.is_ready(),
            ServiceState::Serving => !self.0.corruption.repairs().is_corrupt && !self.is_disk_stalled(),
            ServiceState::Leaderless | ServiceState::CatchingUp | ServiceState::OutOfService(_) => false,
        }
    }

    /// Returns why this node is out of service, if it is. It then rejects calls and closes its client connections.
    #[must_use]
    pub fn outage(&self) -> Option<Outage> {
        if let ServiceState::OutOfService(outage) = self.service() { Some(self.cause_of(outage)) } else { None }
    }

    /// Like [`Self::outage`], but also while a node that has had no leader for longer than a failover still keeps its
    /// connections.
    #[must_use]
    pub fn why_not_serving(&self) -> Option<Outage> {
        let outage = match self.service() {
            ServiceState::Starting | ServiceState::Serving => return None,
            ServiceState::Leaderless if self.reaches_leader() => Outage::CatchingUp,
            ServiceState::Leaderless => Outage::NoLeader,
            ServiceState::CatchingUp => Outage::CatchingUp,
            ServiceState::OutOfService(outage) => outage,
        };
        Some(self.cause_of(outage))
    }

    /// A node that is behind because of its disk, its files or the protocol level reports that fault instead.
    fn cause_of(&self, outage: Outage) -> Outage {
        let is_behind = matches!(outage, Outage::CatchingUp | Outage::Lagging);
        // The outbox opens once the node has applied all that the leader has.
        if is_behind && self.outbox().is_open() && self.0.documents.borrow().level() < kubemq_broker::MIN_LEVEL {
            return Outage::OldProtocol;
        }

        match self.0.health.lock().reports.get(&self.0.node) {
            Some(own) if is_behind && own.is_disk_full => Outage::DiskFull,
            Some(own) if is_behind && own.is_corrupt => Outage::Corrupt,
            _ => outage,
        }
    }

    fn service(&self) -> ServiceState {
        match self.0.leadership.service() {
            // A node serves as soon as it has a leader, without waiting for the next health check.
            ServiceState::Leaderless
            | ServiceState::CatchingUp
            | ServiceState::OutOfService(Outage::NoLeader | Outage::CatchingUp)
                if self.has_leader() =>
            {
                ServiceState::Serving
            }
            service => service,
        }
    }

    /// Returns whether this node works with a leader that has a quorum, which may be itself.
    pub(crate) fn has_leader(&self) -> bool {
        self.0.leadership.is_serving() && self.hears_leader()
    }

    /// Returns whether this node is connected both ways to a leader that has a quorum, or is one. It may not serve yet.
    pub(crate) fn reaches_leader(&self) -> bool {
        let is_linked = |leader: u64| leader == self.0.node || self.links().is_open(leader);

        self.0.raft.status().leader.is_some_and(is_linked) && self.hears_leader()
    }

    fn hears_leader(&self) -> bool {
        let raft = &self.0.raft;
        let status = raft.status();
        if status.is_leader() {
            return status.quorum_contact;
        }

        let lacks_quorum = |leader| self.0.health.lock().reports.get(&leader).is_some_and(|report| report.lacks_quorum);
        // The leader's report may be outdated, and is not needed where these two nodes are a majority.
        let completes_quorum = status.voters.len() <= 3 && status.voters.contains_key(&status.node);
        let has_quorum = |leader| completes_quorum || !lacks_quorum(leader);
        raft.heard_from_leader_within(raft.stretch(LEADER_SILENCE)) && status.leader.is_some_and(has_quorum)
    }

    /// Describes a member's problem for the cluster's status, if this node knows of one.
    #[must_use]
    pub fn describe_problem_of(&self, member: u64) -> Option<String> {
        let health = self.health();
        let outage = if member == self.0.node {
            self.why_not_serving()
        } else {
            health.reports.get(&member).filter(|report| report.is_catching_up).map(|_| Outage::CatchingUp)
        };

        health.problem_of(member).map(|problem| problem.to_string()).or_else(|| Some(outage?.to_string()))
    }

    /// Returns the name by which logs call a member.
    #[must_use]
    pub fn name_of(&self, member: u64) -> String {
        self.0.links.name_of(member)
    }

    /// Submits encoded operations, in order with every other call of this function. They are queued when this returns.
    /// Their outcomes arrive in the same order once any leader has committed them and they are applied.
    pub fn submit(&self, operations: Vec<Bytes>) -> Submitted {
        self.0.outbox.submit(operations, COMMON, LeaderScope::Any)
    }

    /// Like [`Replica::submit`], but in one batch whatever their size, so that nothing is applied between them.
    pub(crate) fn submit_together(&self, operations: Vec<Bytes>) -> Submitted {
        self.0.outbox.submit_together(operations)
    }

    /// Submits operations that are based on this node's view as the leader. They fail instead of being queued for
    /// another leader.
    pub fn propose(&self, operations: Vec<Bytes>) -> Submitted {
        self.0.outbox.submit(operations, COMMON, LeaderScope::Current)
    }

    /// Moves a subscriber's offset back before events that a lost client may not have read, and gives them to the other
    /// members of its group.
    pub(crate) fn redeliver(&self, unread: &UnreadEvents) {
        if let Some(rewind) = self.shared_state().subscribers().release_unread(unread) {
            self.submit(vec![rewind.to_bytes()]).forget();
        }
    }

    /// Withholds messages from consumers until an operation removes them or [`Self::release`] is called. Returns those
    /// that were ready, in their order, and how many of the others are in flight. Returns `None` unless this node leads.
    #[must_use]
    pub fn withhold(&self, queue: ChannelId, sequences: &[u64]) -> Option<(Vec<u64>, u64)> {
        self.0.shared_state.queues().reserve_for_settlement(self.0.node, queue, sequences)
    }

    /// Makes withheld messages available to consumers again.
    pub fn release(&self, queue: ChannelId, sequences: &[u64]) {
        self.0.leadership.leader().release(self.0.node, queue, &mut sequences.iter().copied());
    }

    /// Reads a message body from another node, because it is corrupt here. Returns `None` if no node has it.
    ///
    /// # Errors
    ///
    /// [`Unavailable::Unreadable`] if a node that may have a copy is unreachable.
    pub async fn read_remote_copy(&self, entry: u64, part: u16) -> Result<Option<PartRead>, Unavailable> {
        self.0.links.read_remote_part(entry, part).await.map_err(Unavailable::copy_unreachable)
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

    /// Returns the log, which holds the message bodies.
    #[must_use]
    pub fn log(&self) -> &Log {
        &self.0.log
    }

    /// Returns the Raft node.
    #[must_use]
    pub fn raft(&self) -> &Node {
        &self.0.raft
    }
}

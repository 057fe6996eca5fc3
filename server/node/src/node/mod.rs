//! A whole node. Starts its components in dependency order and stops them in reverse.
//!
//! It contains everything below the network listeners and has no global state: a process runs one node, and the
//! simulation runs several.

mod documents;
pub(crate) mod serve;
mod start;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use kubemq_broker::{Limits, NEWEST_LEVEL};
use kubemq_proto::subscribe::CompatibilityMode;
use kubemq_proto::validate::QueueLimits;
use kubemq_raft::network::{Call, PeerFrame, Peers, Replies, StreamKind};
use kubemq_raft::{Member, Node as Raft, PeerError};
use kubemq_runtime::Runtime;
use kubemq_runtime::sync::Notify;
use kubemq_runtime::task::{AbortOnDrop, abort_all};
use kubemq_storage::fs::Disk;
use kubemq_storage::index::IndexWriter;
use kubemq_storage::log::Log;

pub use self::documents::check_document;
use self::serve::Server;
pub use self::start::{ExtraTasks, OpenedNode};
use crate::health::STALL_TIMEOUT;
use crate::maintenance::packing::{DEFAULT_PACK_AFTER, OffloadOptions};
use crate::maintenance::queues::drops::log_drops;
use crate::maintenance::repair::scrub::{ScrubOptions, Scrubber};
use crate::maintenance::retention::Retention;
use crate::membership::{ClusterSetup, Membership, Profile};
use crate::policy::access::Access;
use crate::policy::routing::Routing;
use crate::policy::rules::Rule;
use crate::pubsub;
use crate::replication::reads::chunks::ChunkCacheOptions;
use crate::replication::replica::Replica;
use crate::session::{Caller, Gateway, Session};
use crate::status::certificates::CertificateExpiries;
use crate::status::protections::ProtectionStatus;
use crate::types::bucket::BucketOptions;

/// How long a stopping node waits for submitted operations to be committed.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The settings of a node.
#[derive(Clone, Debug)]
pub struct Options {
    /// The data directory.
    pub data: PathBuf,
    /// The node id. By default a new data directory gets a random one.
    pub id: Option<u64>,
    /// How the node forms or joins a cluster.
    pub formation: Formation,
    /// The highest protocol version that the node uses.
    pub protocol: u32,
    /// What the node tells the other members about itself.
    pub profile: Profile,
    /// Settings of the log.
    pub log: kubemq_storage::log::Options,
    /// Settings of Raft.
    pub raft: kubemq_raft::Options,
    /// Limits that requests are checked against.
    pub queue: QueueLimits,
    /// Limits of pub/sub.
    pub pubsub: pubsub::Limits,
    /// The access policy and the users, for revocations and the subscribers of other nodes. A local caller brings its own.
    pub access: Access,
    /// Notified after a [token key](crate::types::login_key::LoginKey) was removed.
    pub key_removed: Arc<Notify>,
    /// How long stored events are kept.
    pub retention: Retention,
    /// The age from which stored events are packed. Without one, only those of compacted channels are.
    pub pack_after: Option<Duration>,
    /// The sizes and times of offloading.
    pub offloading: OffloadOptions,
    /// The compatibility mode of subscriptions to stored events.
    pub subscriptions: CompatibilityMode,
    /// Whether everything else behaves as in KubeMQ 2.4.
    pub compatibility: CompatibilityMode,
    /// The initial limits of the replicated state, which must be the same on all nodes.
    pub state: Limits,
    /// The limit on channels that this node sets while it leads. `None` keeps the current one.
    pub max_channels: Option<u64>,
    /// The sizes of the cache for offloaded events.
    pub chunk_cache: ChunkCacheOptions,
    /// The maximum memory for the index of stored messages, in bytes.
    pub index_bytes: u64,
    /// The target size of the index in memory. The remainder up to the maximum is for growth until the next snapshot,
    /// and for the memory that the on-disk index uses.
    pub index_goal_bytes: u64,
    /// The maximum memory for the state that channel rules add, in bytes.
    pub key_bytes: u64,
    /// The channel rules of the configuration file at start-up. [`Replica::rules`] takes later changes.
    pub rules: Vec<Rule>,
    /// Whether clients can send one message to several channels, and the routing table.
    pub routing: Routing,
    /// The bucket for offloaded events and scheduled backups.
    pub bucket: Option<BucketOptions>,
    /// The rate and frequency of scrubbing.
    pub scrub: ScrubOptions,
    /// How long a disk, a follower or a connection between nodes must be stalled before that counts as a fault.
    pub stall_timeout: Duration,
    /// When the certificates of the node's ports expire, which the node reports.
    pub certificates: CertificateExpiries,
    /// Whether its keys and its policy are in force, which the node reports.
    pub protections: ProtectionStatus,
}

impl Options {
    /// Returns the default settings of a standalone node.
    #[must_use]
    pub fn new(data: impl Into<PathBuf>) -> Self {
        Self {
            data: data.into(),
            id: None,
            formation: Formation::Standalone,
            protocol: NEWEST_LEVEL,
            profile: Profile::default(),
            log: kubemq_storage::log::Options::default(),
            raft: kubemq_raft::Options::new(0),
            queue: QueueLimits::default(),
            pubsub: pubsub::Limits::default(),
            access: Access::default(),
            key_removed: Arc::default(),
            retention: Retention::default(),
            pack_after: Some(DEFAULT_PACK_AFTER),
            offloading: OffloadOptions::default(),
            subscriptions: CompatibilityMode::default(),
            compatibility: CompatibilityMode::default(),
            state: Limits::default(),
            max_channels: None,
            chunk_cache: ChunkCacheOptions::default(),
            index_bytes: 256 << 20,
            index_goal_bytes: 128 << 20,
            key_bytes: 256 << 20,
            rules: Vec::new(),
            routing: Routing::default(),
            bucket: None,
            scrub: ScrubOptions::default(),
            stall_timeout: STALL_TIMEOUT,
            certificates: CertificateExpiries::default(),
            protections: ProtectionStatus::default(),
        }
    }
}

/// How a node becomes a member of a cluster.
#[derive(Clone, Debug)]
pub enum Formation {
    /// The node is standalone.
    Standalone,
    /// With an empty data directory, the node forms a cluster with these voters. They include the node itself, and all
    /// start empty.
    Bootstrap(BTreeMap<u64, Member>),
    /// With an empty data directory, the node waits until the leader of an existing cluster adds it.
    Join,
    /// The node finds its cluster through its configured peers. The caller must run [`Membership::supervise`].
    Discover(ClusterSetup),
}

/// The interfaces through which a node reaches the outside world.
pub struct NodeResources {
    /// Time, randomness and tasks.
    pub runtime: Runtime,
    /// Files.
    pub disk: Arc<dyn Disk>,
    /// Other nodes.
    pub peers: Arc<dyn Peers>,
    /// The on-disk index, which need not be durable.
    pub index: IndexWriter,
}

/// Why a node did not start.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StartError {
    /// The log or a snapshot could not be opened.
    #[error("could not open the data directory {}", dir.display())]
    Storage {
        /// The directory.
        dir: PathBuf,
        /// What went wrong.
        #[source]
        cause: kubemq_storage::Error,
    },
    /// Raft could not start.
    #[error("could not start Raft")]
    Raft(#[from] kubemq_raft::Error),
}

impl StartError {
    /// Returns whether files are corrupt or missing.
    #[must_use]
    pub const fn is_corruption(&self) -> bool {
        match self {
            Self::Storage { cause, .. } => cause.is_corruption(),
            Self::Raft(error) => error.is_corruption(),
        }
    }

    /// Returns whether the node can rejoin only under a new id, because it may have lost writes and the cluster
    /// continued without it.
    #[must_use]
    pub const fn is_left_behind(&self) -> bool {
        matches!(self, Self::Raft(kubemq_raft::Error::LeftBehind(_)))
    }
}

/// A running node.
pub struct Node {
    gateway: Gateway,
    index: IndexWriter,
    endpoint: Endpoint,
    scrubber: Arc<Scrubber>,
    tasks: Vec<AbortOnDrop<()>>,
}

/// Serves calls and streams from other nodes. Clones share it.
#[derive(Clone)]
pub struct Endpoint {
    raft: Raft,
    links: Server,
    membership: Option<Membership>,
}

impl Endpoint {
    /// Handles a call. Runs as a task of this node.
    ///
    /// # Errors
    ///
    /// If the request is malformed or the node has stopped.
    pub async fn call(&self, call: Call, request: PeerFrame) -> Result<PeerFrame, PeerError> {
        self.check_cleared()?;
        self.raft.handle(call, request).await
    }

    /// Serves a stream. Called and polled by tasks of this node.
    #[must_use]
    pub fn stream(&self, channel: StreamKind, requests: Replies) -> Replies {
        if let Err(error) = self.check_cleared() {
            return stream::iter([Err(error)]).boxed();
        }
        match channel {
            StreamKind::Link => self.links.serve(requests),
            StreamKind::Append | StreamKind::Snapshot => self.raft.handle_stream(channel, requests),
        }
    }

    fn check_cleared(&self) -> Result<(), PeerError> {
        let rejected = || PeerError::Rejected("the node is still checking its data directory".to_owned());
        self.membership.as_ref().is_none_or(Membership::is_cleared).then_some(()).ok_or_else(rejected)
    }
}

impl Node {
    /// Waits until this node can serve calls.
    pub async fn ready(&self) {
        self.replica().leadership().wait_until_serving().await;
    }

    /// Returns the endpoint that serves other nodes.
    #[must_use]
    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Returns the node's membership, if it was started with [`Formation::Discover`].
    #[must_use]
    pub fn membership(&self) -> Option<&Membership> {
        self.endpoint.membership.as_ref()
    }

    /// Returns the node's id.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.replica().node()
    }

    /// Returns the gateway, through which clients use the broker.
    #[must_use]
    pub fn gateway(&self) -> &Gateway {
        &self.gateway
    }

    /// Returns this node's replica.
    #[must_use]
    pub fn replica(&self) -> &Replica {
        self.gateway.replica()
    }

    /// Returns an unrestricted session for a caller in this process.
    #[must_use]
    pub fn session(&self) -> Session {
        self.gateway.session(Caller::default())
    }

    /// Returns the Raft node.
    #[must_use]
    pub fn raft(&self) -> &Raft {
        self.replica().raft()
    }

    /// Returns the log.
    #[must_use]
    pub fn log(&self) -> &Log {
        self.replica().log()
    }

    /// Returns the on-disk index.
    #[must_use]
    pub fn index(&self) -> &IndexWriter {
        &self.index
    }

    /// Returns the scrubber.
    #[must_use]
    pub fn scrubber(&self) -> &Arc<Scrubber> {
        &self.scrubber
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
        let replica = self.gateway.replica();
        // Without a leader nothing can be committed.
        if replica.outbox().is_open()
            && replica.runtime().clock.timeout(DRAIN_TIMEOUT, replica.outbox().idle()).await.is_err()
        {
            tracing::warn!("stopping although some operations are not committed yet");
        }

        if replica.leadership().is_leader() {
            replica.links().announce_leaving();
        }
        // A silent peer must not use up the time for the leadership transfer and the sync.
        replica.links().flush(time_left / 4).await;

        abort_all(self.tasks).await;
        log_drops(replica);
        replica.raft().shutdown().await;
        if let Err(error) = replica.log().close().await {
            tracing::error!(error = %kubemq_runtime::chain(&error), "the log did not close cleanly");
        }
        self.index.close().await;
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use bytes::Bytes;
    use kubemq_broker::{Applied, BatchView, Kind, Name, Operation, State};
    use kubemq_proto::kubemq::QueueMessage;
    use kubemq_runtime::OnFailure;
    use kubemq_storage::fs::MemoryDisk;
    use kubemq_storage::index::{MemoryIndex, OpenOutcome};

    use super::*;
    use crate::session::Take;

    pub(crate) fn options() -> Options {
        Options::new("/data")
    }

    /// Starts a standalone node in memory.
    pub(crate) async fn start(disk: &MemoryDisk) -> Node {
        start_with(options(), disk).await
    }

    pub(crate) async fn start_with(options: Options, disk: &MemoryDisk) -> Node {
        start_on(options, Arc::new(disk.clone())).await
    }

    pub(crate) async fn start_on(options: Options, disk: Arc<dyn Disk>) -> Node {
        start_in(Runtime::real(), options, disk).await
    }

    pub(crate) async fn start_in(runtime: Runtime, options: Options, disk: Arc<dyn Disk>) -> Node {
        let index = IndexWriter::start(|| Ok((MemoryIndex::default(), OpenOutcome::Fresh)), &runtime);
        start_with_index(runtime, index, options, disk).await
    }

    pub(crate) async fn start_with_index(
        runtime: Runtime,
        index: IndexWriter,
        options: Options,
        disk: Arc<dyn Disk>,
    ) -> Node {
        let resources = NodeResources { runtime, disk, peers: Arc::new(kubemq_raft::network::NoPeers), index };
        Node::start(options, resources).await.unwrap()
    }

    /// Waits for a condition that a background task of the node makes true.
    pub(crate) async fn until(node: &Node, condition: impl Fn() -> bool) {
        let clock = &node.gateway().runtime().clock;
        let wait = async {
            while !condition() {
                clock.sleep(Duration::from_millis(1)).await;
            }
        };
        clock.timeout(Duration::from_secs(60), wait).await.expect("timed out waiting for the condition");
    }

    /// Returns an operation that stores a message without delay, TTL or options.
    pub(crate) fn publish(kind: Kind, channel: &str, message: impl Into<Bytes>) -> Operation {
        let channel = Name::new(channel).unwrap();
        Operation::Publish { kind, channel, delay_ms: 0, expiration_ms: 0, options: None, message: message.into() }
    }

    /// Applies operations as the next entry, whose index is also its time.
    pub(crate) fn apply_next(state: &mut State, operations: &[Operation]) -> Applied {
        let operations: Vec<Bytes> = operations.iter().map(Operation::to_bytes).collect();
        let entry = state.entry() + 1;
        let batch = BatchView { origin: 1, epoch: 1, number: entry, first_part: 1, operations: &operations };

        state.apply(entry, entry, &[batch])
    }

    async fn take(node: &Node, channel: &str, max: usize, wait: Duration) -> crate::session::Held {
        let session = node.session();
        session.receiver().take(Take::new(channel, max, session.after(wait))).await.unwrap()
    }

    fn message(body: &str) -> QueueMessage {
        QueueMessage {
            client_id: "c".to_owned(),
            channel: "q".to_owned(),
            body: body.to_owned().into(),
            ..QueueMessage::default()
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_message_is_delivered_once_and_survives_a_restart() {
        let disk = MemoryDisk::default();
        let node = start(&disk).await;
        let results = [
            node.session().kubemq().send(message("a")).await.unwrap(),
            node.session().kubemq().send(message("b")).await.unwrap(),
        ];
        assert!(results.iter().all(|result| !result.is_error && result.sent_at > 0), "{results:?}");
        let mut held = take(&node, "q", 1, Duration::from_secs(5)).await;
        assert_eq!(held.unsettled().collect::<Vec<_>>(), [1]);
        held.ack(&[1]).await.unwrap();
        let mut held = take(&node, "q", 10, Duration::from_millis(50)).await;
        assert_eq!(held.unsettled().collect::<Vec<_>>(), [2]);
        held.nack(&[2]).await.unwrap();
        node.stop().await;

        let node = start(&disk).await;
        let held = take(&node, "q", 1, Duration::from_secs(5)).await;
        assert_eq!(held.deliveries.len(), 1);
        assert_eq!((held.deliveries[0].sequence, held.deliveries[0].receive_count), (3, 2));
        drop(held);
        let held = take(&node, "q", 1, Duration::from_secs(5)).await;
        assert_eq!(held.deliveries[0].sequence, 3, "a released message keeps its position");
        drop(held);
        node.stop().await;
    }

    /// Sends until a send is rejected or accepted, as `rejected` specifies, for at most ten seconds.
    async fn send_until(node: &Node, rejected: bool) -> bool {
        for _ in 0..100 {
            let result = node.session().kubemq().send(message("x")).await.unwrap();
            if result.is_error == rejected {
                let expected = kubemq_proto::strings::Rejection::NoSpace.to_string();
                assert!(!rejected || result.error == expected, "{result:?}");
                return true;
            }
            node.gateway().runtime().clock.sleep(Duration::from_millis(100)).await;
        }
        false
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_nearly_full_disk_rejects_sends_but_accepts_settlements() {
        let disk = MemoryDisk::default();
        disk.set_capacity(64 << 20);
        let mut options = options();
        options.log.segment_bytes = 1 << 20;
        options.log.reserve_bytes = 1 << 30;
        let node = start_with(options, &disk).await;
        assert!(send_until(&node, false).await);
        let other = kubemq_storage::fs::Disk::create(&disk, std::path::Path::new("other")).await.unwrap();
        // The node's segments and reserves take 14 MiB, so this leaves less than the 4 MiB that it keeps free.
        other.allocate(47 << 20).await.unwrap();
        assert!(send_until(&node, true).await, "the disk is nearly full");
        let mut held = take(&node, "q", 1, Duration::from_secs(5)).await;
        let sequences: Vec<u64> = held.unsettled().collect();
        assert_eq!(held.ack(&sequences).await.unwrap().len(), 1, "settlements are accepted, because they free space");
        other.set_len(0).await.unwrap();
        assert!(send_until(&node, false).await, "the disk has free space again");
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_full_disk_is_reclaimed_during_a_trickle_of_settlements() {
        let disk = MemoryDisk::default();
        disk.set_capacity(48 << 20);
        let mut options = options();
        options.log.segment_bytes = 1 << 20;
        options.log.reserve_bytes = 1 << 30;
        let node = start_with(options, &disk).await;
        let others = 600;
        for _ in 0..others {
            let slow = QueueMessage { channel: "slow".to_owned(), ..message("x") };
            assert!(!node.session().kubemq().send(slow).await.unwrap().is_error);
        }
        let large = message(&"x".repeat(256 << 10));
        let mut stored = 0;
        while !node.session().kubemq().send(large.clone()).await.unwrap().is_error {
            stored += 1;
        }
        while stored > 0 {
            let mut held = take(&node, "q", stored, Duration::from_secs(5)).await;
            let sequences: Vec<u64> = held.unsettled().collect();
            held.ack(&sequences).await.unwrap();
            stored -= sequences.len();
        }
        // Keep up a trickle of small writes, so that the log is never idle for long.
        let mut held = take(&node, "slow", others, Duration::from_secs(5)).await;
        let mut slow = held.unsettled().collect::<Vec<u64>>().into_iter();
        while node.session().kubemq().send(large.clone()).await.unwrap().is_error {
            let next = slow.next().expect("space is reclaimed before the last message is settled");
            held.ack(&[next]).await.unwrap();
            node.gateway().runtime().clock.sleep(Duration::from_millis(100)).await;
        }
        drop(held);
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_full_disk_is_reclaimed_after_another_process_took_what_a_snapshot_released() {
        fn fill(disk: &MemoryDisk) {
            const CAPACITY: u64 = 1 << 40;
            // Measure a copy, so that the node never sees free space.
            let copy = disk.copy();
            copy.set_capacity(CAPACITY);
            let free = futures_util::FutureExt::now_or_never(copy.free_space(std::path::Path::new("/data")));
            disk.set_capacity(CAPACITY - free.unwrap().unwrap());
        }
        let disk = MemoryDisk::default();
        let mut options = options();
        options.log.segment_bytes = 1 << 20;
        let node = start_with(options, &disk).await;
        for _ in 0..16 {
            assert!(!node.session().kubemq().send(message(&"x".repeat(256 << 10))).await.unwrap().is_error);
        }
        node.raft().snapshot().await.unwrap();
        assert!(!node.session().kubemq().send(message("x")).await.unwrap().is_error);
        // This snapshot frees nothing, and every byte that it releases is taken at once.
        disk.observe(Arc::new(|_, disk: &MemoryDisk| fill(disk)));
        node.raft().snapshot().await.unwrap();
        disk.observe(Arc::new(|_, _: &MemoryDisk| {}));

        let segments = node.log().segments().len();
        let mut stored = 17;
        while stored > 0 {
            let mut held = take(&node, "q", stored, Duration::from_secs(5)).await;
            let sequences: Vec<u64> = held.unsettled().collect();
            assert!(!sequences.is_empty(), "{stored} messages are missing");
            held.ack(&sequences).await.unwrap();
            stored -= sequences.len();
        }
        node.raft().snapshot().await.unwrap();
        assert!(node.log().segments().len() < segments, "{:?}", node.log().segments());
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_dropped_poll_releases_its_messages() {
        let node = start(&MemoryDisk::default()).await;
        let session = node.session();
        let wanted = Take::new("q", 2, session.after(Duration::from_secs(30)));
        let waiting = node
            .gateway()
            .runtime()
            .tasks
            .spawn("poll", OnFailure::Log, async move { session.receiver().take(wanted).await.map(drop) });
        node.session().kubemq().send(message("a")).await.unwrap();
        let waiting = waiting.abort_on_drop();
        drop(waiting);
        let held = take(&node, "q", 1, Duration::from_secs(5)).await;
        assert_eq!(held.unsettled().collect::<Vec<_>>(), [1]);
        drop(held);
        node.stop().await;
    }
}

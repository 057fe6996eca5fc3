//! What a node is started with.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::{Limits, NEWEST_LEVEL};
use kubemq_gateway::pubsub;
use kubemq_maintenance::retention::Retention;
use kubemq_maintenance::{DEFAULT_PACK_AFTER, OffloadOptions, ScrubOptions};
use kubemq_policy::access::Access;
use kubemq_policy::routing::Routing;
use kubemq_policy::rules::Rule;
use kubemq_proto::subscribe::CompatibilityMode;
use kubemq_proto::validate::QueueLimits;
use kubemq_raft::Member;
use kubemq_raft::network::Peers;
use kubemq_replica::ReplicaOptions;
use kubemq_replica::bucket::BucketOptions;
use kubemq_replica::reads::ChunkCacheOptions;
use kubemq_runtime::Runtime;
use kubemq_runtime::sync::Notify;
use kubemq_status::{CertificateExpiries, ProtectionStatus};
use kubemq_storage::fs::Disk;
use kubemq_storage::index::IndexWriter;

use crate::health::STALL_TIMEOUT;
use crate::membership::{ClusterSetup, Profile};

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
    /// Notified after a token key was removed.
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
    /// The channel rules of the configuration file at start-up. [`Replica::rules`](kubemq_replica::Replica::rules) takes
    /// later changes.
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
        let replica = ReplicaOptions::default();

        Self {
            data: data.into(),
            id: None,
            formation: Formation::Standalone,
            protocol: NEWEST_LEVEL,
            profile: Profile::default(),
            log: kubemq_storage::log::Options::default(),
            raft: replica.raft,
            queue: QueueLimits::default(),
            pubsub: pubsub::Limits::default(),
            access: Access::default(),
            key_removed: Arc::default(),
            retention: Retention::default(),
            pack_after: Some(DEFAULT_PACK_AFTER),
            offloading: OffloadOptions::default(),
            subscriptions: CompatibilityMode::default(),
            compatibility: CompatibilityMode::default(),
            state: replica.state,
            max_channels: None,
            chunk_cache: replica.chunk_cache,
            index_bytes: replica.index_bytes,
            index_goal_bytes: replica.index_goal_bytes,
            key_bytes: replica.key_bytes,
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
    /// The node finds its cluster through its configured peers. The caller must run
    /// [`Membership::supervise`](crate::membership::Membership::supervise).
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

//! Starts Raft, and builds the replica around it from the bottom up.

use std::sync::{Arc, OnceLock};

use futures_util::future::BoxFuture;
use kubemq_broker::{Documents, Limits, State};
use kubemq_policy::quotas::ClientQuotas;
use kubemq_policy::rules::Rules;
use kubemq_raft::network::Peers;
use kubemq_raft::{Node as Raft, Start as StartRaft, Store};
use kubemq_runtime::Runtime;
use kubemq_runtime::sync::{SyncArc, watch};
use kubemq_status::{CertificateExpiries, PackingStatus, ProtectionStatus, Quarantines};
use kubemq_storage::index::IndexWriter;
use kubemq_storage::log::Log;
use parking_lot::Mutex;

use super::corruption::CorruptionTracker;
use super::documents::CatalogParts;
use super::index_feed::IndexFeed;
use super::index_memory::IndexMemory;
use super::interface::backup::BackupParts;
use super::interface::proposer::ProposerParts;
use super::interface::state::StateParts;
use super::interface::status::StatusParts;
use super::interface::{BackupSource, NodeStatus, Proposer, StateReader};
use super::leader::{LeaderConnection, Local};
use super::leader_service::{LeaderService, ServiceParts};
use super::leadership::{LeaderRouting, Leadership};
use super::machine::Machine;
use super::outbox::Outbox;
use super::reads::chunks::{ChunkCache, ChunkCacheOptions};
use super::reads::pack_cache::PackCache;
use super::reads::store::{MessageStore, StoreParts};
use super::replica::{Replica, ReplicaParts};
use super::time::{ClockParts, ClusterClock};
use crate::bucket::{BucketHandle, BucketOptions};
use crate::dispatch::SharedState;
use crate::links::message::Hello;
use crate::links::{FollowerRegistry, LinkObserver, Links};

/// The settings of a replica.
#[derive(Clone, Debug)]
pub struct ReplicaOptions {
    /// Settings of Raft, with the id of this node.
    pub raft: kubemq_raft::Options,
    /// The initial limits of the replicated state, which must be the same on all nodes.
    pub state: Limits,
    /// The maximum memory for the index of stored messages, in bytes.
    pub index_bytes: u64,
    /// The target size of the index in memory, in bytes.
    pub index_goal_bytes: u64,
    /// The maximum memory for the state that channel rules add, in bytes.
    pub key_bytes: u64,
    /// The bucket for offloaded events and scheduled backups.
    pub bucket: Option<BucketOptions>,
    /// The sizes of the cache for offloaded events.
    pub chunk_cache: ChunkCacheOptions,
    /// When the certificates of the node's ports expire, which the replica reports.
    pub certificates: CertificateExpiries,
    /// Whether the node's keys and its policy are in force, which the replica reports.
    pub protections: ProtectionStatus,
}

impl Default for ReplicaOptions {
    fn default() -> Self {
        Self {
            raft: kubemq_raft::Options::new(0),
            state: Limits::default(),
            index_bytes: 256 << 20,
            index_goal_bytes: 128 << 20,
            key_bytes: 256 << 20,
            bucket: None,
            chunk_cache: ChunkCacheOptions::default(),
            certificates: CertificateExpiries::default(),
            protections: ProtectionStatus::default(),
        }
    }
}

/// What a replica is built on.
pub struct ReplicaResources {
    /// Starts Raft, perhaps on another runtime than tokio.
    pub start_raft: StartRaft,
    /// Time, randomness and tasks.
    pub runtime: Runtime,
    /// The opened log and snapshots.
    pub store: Store,
    /// The on-disk index, which need not be durable.
    pub index: IndexWriter,
    /// Other nodes.
    pub peers: Arc<dyn Peers>,
    /// The channel rules. The replica adds those that were defined through the API.
    pub rules: Rules,
    /// Receives the messages that bypass the log.
    pub link_observer: Box<dyn LinkObserver>,
}

impl Replica {
    /// Recovers the state and starts Raft. The replica serves nothing until [`Self::spawn_tasks`] was called.
    ///
    /// # Errors
    ///
    /// If Raft cannot start on these files.
    pub fn start(
        options: ReplicaOptions,
        resources: ReplicaResources,
    ) -> BoxFuture<'static, Result<Self, kubemq_raft::Error>> {
        Box::pin(async move { Ok(Core::start(&options, resources).await?.into_replica(options)) })
    }
}

/// The components that the interfaces share.
struct Core {
    node: u64,
    runtime: Runtime,
    raft: Raft,
    log: Log,
    shared_state: SharedState,
    documents: watch::Receiver<Documents>,
    rules: Rules,
    client_quotas: ClientQuotas,
    memory: IndexMemory,
    feed: IndexFeed,
    outbox: Arc<Outbox>,
    local: Arc<Local>,
    followers: FollowerRegistry,
    links: Links,
    leadership: SyncArc<Leadership>,
}

impl Core {
    async fn start(options: &ReplicaOptions, resources: ReplicaResources) -> Result<Self, kubemq_raft::Error> {
        let ReplicaResources { start_raft, runtime, store, index, peers, rules, link_observer } = resources;
        let node = options.raft.node;
        let log = store.log.clone();
        debug_assert_eq!(log.state().node_id, Some(node), "a replica runs under the id that its log has recorded");

        let shared_state = SharedState::new(State::new(options.state));
        let memory = IndexMemory::new(options.index_bytes, options.index_goal_bytes, options.key_bytes);
        let feed = IndexFeed::new(index);
        let client_quotas = ClientQuotas::default();
        let (publisher, documents) = watch::channel(Documents::default());
        // The outbox needs Raft, and Raft needs the state machine, which reports to the outbox.
        let outbox_cell = Arc::new(OnceLock::new());
        let machine = Box::new(Machine {
            shared_state: shared_state.clone(),
            node,
            outbox: Arc::clone(&outbox_cell),
            feed: feed.clone(),
            memory: memory.clone(),
            rules: rules.clone(),
            client_quotas: client_quotas.clone(),
            documents: publisher,
        });
        let raft = start_raft(options.raft.clone(), store, machine, Arc::clone(&peers), runtime.clone()).await?;

        let time = raft.time();
        shared_state.connect(rules.clone(), Box::new(move || time.now()));

        let local = Arc::new(Local::new(shared_state.clone(), raft.clone()));
        let leader = LeaderConnection::new(Arc::clone(&local) as _);
        let outbox = Outbox::new(leader.clone(), runtime.clock.clone(), runtime.random.branch("epochs"), node);
        outbox_cell.set(Arc::downgrade(&outbox)).ok();

        let own = Hello { node, incarnation: runtime.random.branch("life").u64() };
        let followers = FollowerRegistry::default();
        let links = Links::new(own, peers, raft.clone(), followers.clone(), link_observer, runtime.clone());
        let routing = LeaderRouting::new(leader, Arc::clone(&local), links.clone(), followers.clone());
        let leadership = SyncArc::new(Leadership::new(
            node,
            runtime.clock.clone(),
            raft.clone(),
            shared_state.clone(),
            routing,
            Arc::clone(&outbox),
            documents.clone(),
        ));

        Ok(Self {
            node,
            runtime,
            raft,
            log,
            shared_state,
            documents,
            rules,
            client_quotas,
            memory,
            feed,
            outbox,
            local,
            followers,
            links,
            leadership,
        })
    }

    fn into_replica(self, options: ReplicaOptions) -> Replica {
        let bucket = options.bucket.clone().map(|bucket| BucketHandle::new(bucket, self.runtime.clock.clone()));
        let time = ClusterClock::new(ClockParts { raft: self.raft.clone(), documents: self.documents.clone() });
        let proposer = self.proposer();
        let messages = self.messages(&options, &time, bucket.clone());
        let status = self.status(options, &messages);
        let backup = BackupParts { raft: self.raft.clone(), messages: messages.clone(), status: status.clone() };

        Replica(SyncArc::new(ReplicaParts {
            state: self.state(&messages),
            catalog: self.catalog(&proposer),
            leader_service: self.leader_service(&proposer),
            backup_source: BackupSource::new(backup),
            time,
            status,
            proposer,
            messages,
            bucket,
            node: self.node,
            runtime: self.runtime,
            raft: self.raft,
            log: self.log,
            shared_state: self.shared_state,
            links: self.links,
            leadership: self.leadership,
            rules: self.rules,
            client_quotas: self.client_quotas,
            feed: self.feed,
        }))
    }

    fn proposer(&self) -> Proposer {
        Proposer::new(ProposerParts {
            node: self.node,
            clock: self.runtime.clock.clone(),
            raft: self.raft.clone(),
            outbox: Arc::clone(&self.outbox),
            shared_state: self.shared_state.clone(),
            leadership: self.leadership.clone(),
        })
    }

    fn messages(&self, options: &ReplicaOptions, time: &ClusterClock, bucket: Option<BucketHandle>) -> MessageStore {
        MessageStore::new(StoreParts {
            runtime: self.runtime.clone(),
            time: time.clone(),
            log: self.log.clone(),
            shared_state: self.shared_state.clone(),
            links: self.links.clone(),
            leadership: self.leadership.clone(),
            corruption: CorruptionTracker::default(),
            chunks: ChunkCache::new(bucket, self.runtime.clone(), options.chunk_cache, options.index_bytes),
            pack_cache: PackCache::new(options.index_bytes),
        })
    }

    fn status(&self, options: ReplicaOptions, messages: &MessageStore) -> NodeStatus {
        NodeStatus::new(StatusParts {
            node: self.node,
            clock: self.runtime.clock.clone(),
            raft: self.raft.clone(),
            links: self.links.clone(),
            leadership: self.leadership.clone(),
            outbox: Arc::clone(&self.outbox),
            documents: self.documents.clone(),
            messages: messages.clone(),
            memory: self.memory.clone(),
            packing: PackingStatus::default(),
            spared_events: Mutex::default(),
            health: Mutex::default(),
            certificates: options.certificates,
            protections: options.protections,
            quarantines: Quarantines::default(),
        })
    }

    fn state(&self, messages: &MessageStore) -> StateReader {
        StateReader::new(StateParts {
            clock: self.runtime.clock.clone(),
            shared_state: self.shared_state.clone(),
            documents: self.documents.clone(),
            leadership: self.leadership.clone(),
            rules: self.rules.clone(),
            messages: messages.clone(),
        })
    }

    fn catalog(&self, proposer: &Proposer) -> SyncArc<CatalogParts> {
        SyncArc::new(CatalogParts {
            node: self.node,
            clock: self.runtime.clock.clone(),
            raft: self.raft.clone(),
            links: self.links.clone(),
            leadership: self.leadership.clone(),
            shared_state: self.shared_state.clone(),
            proposer: proposer.clone(),
            documents: self.documents.clone(),
            local_hold: watch::channel(false).0,
        })
    }

    fn leader_service(&self, proposer: &Proposer) -> LeaderService {
        LeaderService::new(ServiceParts {
            runtime: self.runtime.clone(),
            local: Arc::clone(&self.local),
            followers: self.followers.clone(),
            links: self.links.clone(),
            leadership: self.leadership.clone(),
            shared_state: self.shared_state.clone(),
            proposer: proposer.clone(),
        })
    }
}

//! Starts a node: opens its files, starts Raft, builds the layers from the bottom up, and spawns the background tasks.
//!
//! The order in which tasks are spawned and random streams are branched decides what a simulation seed does.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use kubemq_broker::{Documents, State};
use kubemq_raft::network::Peers;
use kubemq_raft::{Start as StartRaft, Store, TimeFile};
use kubemq_runtime::sync::watch;
use kubemq_runtime::task::AbortOnDrop;
use kubemq_runtime::{OnFailure, Runtime};
use kubemq_storage::Error as StorageError;
use kubemq_storage::index::IndexWriter;
use kubemq_storage::log::Log;
use kubemq_storage::snapshot::Snapshots;
use parking_lot::Mutex;

use super::serve::Server;
use super::{Endpoint, Formation, Node, NodeResources, Options, StartError};
use crate::catalog::Catalog;
use crate::dispatch::SharedState;
use crate::health;
use crate::kafka::leader_changes::count_leader_changes;
use crate::links::message::Hello;
use crate::links::{FollowerRegistry, Links};
use crate::maintenance::channel_limit::enforce_channel_limit;
use crate::maintenance::idle::delete_idle_channels;
use crate::maintenance::keys::forget_expired_keys;
use crate::maintenance::offsets::commit_offsets;
use crate::maintenance::packing::Packer;
use crate::maintenance::queues::drops::log_drops_periodically;
use crate::maintenance::queues::expiry::{drop_expired_messages, free_bounded_queues};
use crate::maintenance::queues::overflow::drop_overflow;
use crate::maintenance::queues::timers::{release_when_due, wake_queues};
use crate::maintenance::repair::repair_from_peers;
use crate::maintenance::repair::scrub::scrub_periodically;
use crate::maintenance::repair::scrub_progress::ScrubProgress;
use crate::maintenance::retention::enforce_retention;
use crate::maintenance::retention::shared::SharedRetention;
use crate::maintenance::transactions::expire_transactions;
use crate::membership::routes::Routes;
use crate::membership::{Identity, Membership, Standing, level, new_node_id, profile};
use crate::ownership::{BucketOwner, keep_ownership};
use crate::policy::quotas::ClientQuotas;
use crate::policy::rules::Rules;
use crate::pubsub::PubSub;
use crate::replication::corruption::CorruptionTracker;
use crate::replication::index_feed::IndexFeed;
use crate::replication::index_memory::IndexMemory;
use crate::replication::leader::{LeaderConnection, Local};
use crate::replication::leadership::{LeaderRouting, Leadership};
use crate::replication::machine::Machine;
use crate::replication::outbox::Outbox;
use crate::replication::reads::chunks::ChunkCache;
use crate::replication::reads::packs::cache::PackCache;
use crate::replication::replica::{Replica, ReplicaParts};
use crate::session::settle::timeouts::enforce_processing_timeouts;
use crate::session::sockets::revocation::enforce_revocations;
use crate::session::{Gateway, Settings};
use crate::status::packing::PackingStatus;
use crate::status::quarantine::Quarantines;
use crate::types::bucket::BucketHandle;

/// How long a standalone node may take to replay its log.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(600);

/// The named background tasks of a layer above the node. They stop with the node, and it stops if one of them fails.
#[derive(Default)]
pub struct ExtraTasks {
    /// The tasks of every node.
    pub always: Vec<(&'static str, BoxFuture<'static, ()>)>,
    /// The tasks that a standalone node does not need.
    pub in_cluster: Vec<(&'static str, BoxFuture<'static, ()>)>,
}

/// A node that has recovered its state, but runs no background tasks and serves no calls yet.
pub struct OpenedNode {
    options: Options,
    endpoint: Endpoint,
    index: IndexWriter,
    feed: IndexFeed,
    peers: Arc<dyn Peers>,
    identity: Identity,
    is_new: bool,
    scrub_progress: ScrubProgress,
}

impl Node {
    /// Opens and starts a node that has no layer above it.
    ///
    /// # Errors
    ///
    /// As [`Node::open`] and [`OpenedNode::start`].
    pub fn start(options: Options, resources: NodeResources) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(async { Self::open(options, resources).await?.start(ExtraTasks::default()).await })
    }

    /// Opens a node's data directory and starts Raft on it.
    ///
    /// # Errors
    ///
    /// [`StartError`] names what could not be opened.
    pub fn open(options: Options, resources: NodeResources) -> BoxFuture<'static, Result<OpenedNode, StartError>> {
        Self::open_with(kubemq_raft::start, options, resources)
    }

    /// Like [`Node::open`], but starts Raft with `start_raft`, which may use another runtime than tokio.
    ///
    /// # Errors
    ///
    /// As [`Node::open`].
    pub fn open_with(
        start_raft: StartRaft,
        options: Options,
        resources: NodeResources,
    ) -> BoxFuture<'static, Result<OpenedNode, StartError>> {
        Box::pin(open(start_raft, options, resources))
    }
}

/// The contents of a data directory.
struct Files {
    id: u64,
    /// Whether the directory had no node id.
    is_new: bool,
    store: Store,
    identity: Identity,
    /// The addresses that may be dialed, if the node discovers its cluster.
    routes: Option<Routes>,
}

impl Files {
    async fn open(
        options: &Options,
        resources: &NodeResources,
        standing: &watch::Sender<Standing>,
    ) -> Result<Self, StorageError> {
        let NodeResources { runtime, disk, peers, .. } = resources;
        let log = Log::open(Arc::clone(disk), options.data.join("log"), options.log, runtime).await?;
        let known = log.state().node_id;
        let id = known.or(options.id).unwrap_or_else(|| new_node_id(runtime));
        if known.is_none() {
            // Fail instead of waiting for space that nothing will free.
            log.allocate(0).await?;
            log.save_node_id(id).await?;
        }
        let snapshots = Snapshots::open(Arc::clone(disk), options.data.join("snapshots"), runtime).await?;
        let identity = match &options.formation {
            Formation::Discover(setup) => setup.identity.clone(),
            _ => Identity::load(Arc::clone(disk), options.data.clone(), runtime).await?,
        };
        if log.state().last.is_none() {
            // A node without a log belongs to no cluster.
            identity.set_cluster_id(None).await?;
        }
        let mut routes = None;
        if let Formation::Discover(setup) = &options.formation {
            let loading = Routes::load(Arc::clone(peers), identity.clone(), &setup.topology, standing.subscribe());
            routes = Some(loading.await?);
        }
        let store = Store { log, snapshots, time: TimeFile::new(Arc::clone(disk), options.data.join("CLOCK")) };
        Ok(Self { id, is_new: known.is_none(), store, identity, routes })
    }
}

async fn open(start_raft: StartRaft, options: Options, resources: NodeResources) -> Result<OpenedNode, StartError> {
    let standing = watch::channel(Standing::unchecked()).0;
    let files = Files::open(&options, &resources, &standing).await;
    let Files { id, is_new, store, identity, routes } =
        files.map_err(|cause| StartError::Storage { dir: options.data.clone(), cause })?;
    let NodeResources { runtime, peers, index, disk } = resources;
    let scrub_progress = ScrubProgress { disk, dir: options.data.clone() };
    let peers = routes.clone().map_or(peers, |routes| Arc::new(routes) as _);

    let feed = IndexFeed::new(index.clone());
    let parts = GatewayParts { id, runtime, store, peers: Arc::clone(&peers), feed: feed.clone() };
    let links = parts.assemble(start_raft, &options).await?;
    let replica = links.gateway.replica();
    identity.set_level(Catalog::new(replica).documents().level());
    let membership = match (&options.formation, routes) {
        (Formation::Discover(setup), Some(routes)) => {
            Some(Membership::new(replica.clone(), setup.clone(), routes, standing))
        }
        _ => None,
    };
    let endpoint = Endpoint { raft: replica.raft().clone(), links, membership };
    Ok(OpenedNode { options, endpoint, index, feed, peers, identity, is_new, scrub_progress })
}

/// What a gateway and the layers below it are built from.
struct GatewayParts {
    id: u64,
    runtime: Runtime,
    store: Store,
    peers: Arc<dyn Peers>,
    feed: IndexFeed,
}

impl GatewayParts {
    /// Starts Raft and builds the gateway. Returns the server of other nodes' links, which holds it.
    async fn assemble(self, start_raft: StartRaft, options: &Options) -> Result<Server, StartError> {
        let Self { id, runtime, store, peers, feed } = self;
        let shared_state = SharedState::new(State::new(options.state));
        let outbox_cell = Arc::new(OnceLock::new());
        let memory = IndexMemory::new(options.index_bytes, options.index_goal_bytes, options.key_bytes);
        let client_quotas = ClientQuotas::default();
        let rules = Rules::default();
        rules.set_file_rules(options.rules.clone());
        let (publisher, documents) = watch::channel(Documents::default());
        let machine = Machine {
            shared_state: shared_state.clone(),
            node: id,
            outbox: Arc::clone(&outbox_cell),
            feed,
            memory: memory.clone(),
            rules: rules.clone(),
            client_quotas: client_quotas.clone(),
            documents: publisher,
        };
        let log = store.log.clone();
        let raft =
            start_raft(options.of_raft(id), store, Box::new(machine), Arc::clone(&peers), runtime.clone()).await?;

        let local = Arc::new(Local::new(shared_state.clone(), raft.clone()));
        let leader = LeaderConnection::new(Arc::clone(&local) as _);
        let outbox = Outbox::new(leader.clone(), runtime.clock.clone(), runtime.random.branch("epochs"), id);
        outbox_cell.set(Arc::downgrade(&outbox)).ok();
        let pubsub = PubSub::new(&runtime, options.pubsub.clone(), rules.clone());
        pubsub.set_policy(&options.access);
        if !options.is_standalone() {
            pubsub.set_clustered(id);
        }
        let own = Hello { node: id, incarnation: runtime.random.branch("life").u64() };
        let followers = FollowerRegistry::default();
        let links = Links::new(own, peers, raft.clone(), followers.clone(), Box::new(pubsub.clone()), runtime.clone());
        let routing = LeaderRouting {
            leader,
            local: Arc::clone(&local),
            links: links.clone(),
            leader_link: Mutex::default(),
            followers: followers.clone(),
        };
        let leadership = Leadership::new(
            id,
            runtime.clock.clone(),
            raft.clone(),
            shared_state.clone(),
            routing,
            Arc::clone(&outbox),
            documents.clone(),
        );

        let bucket = options.bucket.clone().map(|bucket| BucketHandle::new(bucket, runtime.clock.clone()));
        let replica = Replica::new(ReplicaParts {
            node: id,
            chunks: ChunkCache::new(bucket.clone(), runtime.clone(), options.chunk_cache, options.index_bytes),
            bucket,
            runtime,
            raft,
            log,
            shared_state,
            links,
            outbox,
            leadership,
            memory,
            corruption: CorruptionTracker::default(),
            pack_cache: PackCache::new(options.index_bytes),
            packing: PackingStatus::default(),
            spared_events: Vec::new().into(),
            documents,
            rules,
            client_quotas,
            health: Mutex::default(),
            certificates: options.certificates.clone(),
            protections: options.protections.clone(),
            quarantines: Quarantines::default(),
            local_hold: watch::channel(false).0,
        });
        Ok(Server { gateway: Gateway::new(replica, pubsub, options.of_gateway()), leader: local, followers })
    }
}

impl Options {
    fn is_standalone(&self) -> bool {
        matches!(self.formation, Formation::Standalone)
    }

    fn of_raft(&self, node: u64) -> kubemq_raft::Options {
        kubemq_raft::Options { node, ..self.raft.clone() }
    }

    fn of_gateway(&self) -> Settings {
        Settings {
            limits: self.queue.clone(),
            routing: self.routing.clone(),
            subscriptions: self.subscriptions,
            compatibility: self.compatibility,
            retention: SharedRetention::new(self.retention.clone()),
        }
    }
}

impl OpenedNode {
    /// Returns the gateway, on which a layer above the node builds its tasks.
    #[must_use]
    pub fn gateway(&self) -> &Gateway {
        &self.endpoint.links.gateway
    }

    /// Starts the node, which recovers everything that it had acknowledged. A standalone node serves calls when this
    /// returns, and a cluster member when [`Node::ready`] returns.
    ///
    /// # Errors
    ///
    /// [`StartError::Raft`] if the log cannot be replayed or the cluster cannot be formed.
    pub fn start(self, extra: ExtraTasks) -> BoxFuture<'static, Result<Node, StartError>> {
        Box::pin(async move {
            let mut node = Node {
                gateway: self.gateway().clone(),
                index: self.index.clone(),
                endpoint: self.endpoint.clone(),
                scrubber: Arc::default(),
                tasks: Vec::new(),
            };
            node.tasks = self.spawn_tasks(&node, extra);
            self.form().await?;
            Ok(node)
        })
    }

    fn spawn_tasks(&self, node: &Node, extra: ExtraTasks) -> Vec<AbortOnDrop<()>> {
        let Self { options, index, feed, peers, identity, .. } = self;
        let replica = || node.replica().clone();
        let memory = || node.replica().index_memory().clone();
        let retention = SharedRetention::new(options.retention.clone());
        let spawner = &node.replica().runtime().tasks;
        let critical = |name, task: BoxFuture<'static, ()>| spawner.spawn(name, OnFailure::StopNode, task);
        let optional = |name, task: BoxFuture<'static, ()>| spawner.spawn(name, OnFailure::Log, task);
        let mut tasks = vec![
            critical("outbox", Box::pin(Arc::clone(node.replica().outbox()).send_batches())),
            critical("leadership", Box::pin(follow_leadership(replica(), node.membership().cloned()))),
            critical("links", Box::pin(node.replica().links().clone().maintain())),
            critical("timers", Box::pin(release_when_due(replica()))),
            critical("wakeups", Box::pin(wake_queues(replica()))),
            critical("overflow", Box::pin(drop_overflow(replica()))),
            critical("keys", Box::pin(forget_expired_keys(replica()))),
            critical("transactions", Box::pin(expire_transactions(replica()))),
            critical("expiry", Box::pin(drop_expired_messages(replica()))),
            critical("expiry-in-bounds", Box::pin(free_bounded_queues(replica()))),
            critical("drops", Box::pin(log_drops_periodically(replica()))),
            critical("channel-limit", Box::pin(enforce_channel_limit(replica(), options.max_channels))),
            critical("offsets", Box::pin(commit_offsets(replica(), options.retention.offset_ttl))),
            critical("retention", Box::pin(enforce_retention(replica(), retention.clone()))),
            critical("idle", Box::pin(delete_idle_channels(replica(), retention.clone()))),
        ];
        tasks.extend(extra.always.into_iter().map(|(name, task)| critical(name, task)));
        tasks.extend([
            critical("level", Box::pin(level::raise_level(replica(), Arc::clone(peers), options.protocol))),
            critical("identity", Box::pin(level::track_identity(replica(), identity.clone()))),
            optional(
                "scrub",
                Box::pin(scrub_periodically(
                    replica(),
                    Arc::clone(node.scrubber()),
                    options.scrub,
                    self.scrub_progress.clone(),
                )),
            ),
            critical("index-load", Box::pin(memory().load_requested_blocks(replica(), index.clone(), feed.clone()))),
            critical("index-evict", Box::pin(memory().evict_cold_blocks(replica(), index.clone()))),
            optional("index-feed", Box::pin(feed.clone().maintain(replica(), self.is_new))),
        ]);
        if !options.is_standalone() {
            tasks.extend([
                optional("repair", Box::pin(repair_from_peers(replica()))),
                critical("profile", Box::pin(profile::publish_and_compare(replica(), options.profile.clone()))),
            ]);
            tasks.extend(extra.in_cluster.into_iter().map(|(name, task)| critical(name, task)));
            tasks.extend([
                critical("shared-retention", Box::pin(retention.clone().publish(replica()))),
                critical("former-members", Box::pin(remove_outdated_documents(replica()))),
                critical("leader-changes", Box::pin(count_leader_changes(replica()))),
            ]);
        }
        let monitor = health::monitor(replica(), node.membership().cloned(), options.stall_timeout);
        tasks.push(critical("health", Box::pin(monitor)));
        tasks.push(critical("timeouts", Box::pin(enforce_processing_timeouts(node.gateway().clone()))));
        tasks.push(critical("kafka-groups", Box::pin(node.gateway().coordinator().clone().run())));

        let revocations =
            enforce_revocations(node.gateway().clone(), options.access.clone(), Arc::clone(&options.key_removed));
        tasks.push(critical("revocations", Box::pin(revocations)));

        if let Some(bucket) = node.replica().bucket() {
            tasks.push(critical("bucket-owner", Box::pin(keep_ownership(replica(), bucket.clone()))));
        }

        let offloading = options.offloading.scaled_to(options.index_bytes);
        tasks.extend(Packer::new(replica(), options.pack_after, retention).with_offloading(offloading).spawn());
        tasks.into_iter().map(|task| task.abort_on_drop()).collect()
    }

    /// Makes a standalone node the leader, or bootstraps a new cluster.
    async fn form(&self) -> Result<(), kubemq_raft::Error> {
        let replica = self.gateway().replica();
        let raft = replica.raft();
        let protocol = self.options.protocol;
        match &self.options.formation {
            Formation::Standalone => {
                raft.start_standalone(RECOVERY_TIMEOUT).await?;

                let catalog = Catalog::new(replica);
                let raised = catalog.wait_for(|documents| level::is_raised_to(documents, protocol));
                replica.runtime().clock.timeout(level::RAISE_TIMEOUT, raised).await.ok();
                Ok(())
            }
            Formation::Bootstrap(members) if raft.status().voters.is_empty() => {
                match raft.initialize(members.clone()).await {
                    // A peer initialized the same cluster first.
                    Err(kubemq_raft::Error::AlreadyFormed) => Ok(()),
                    formed => formed,
                }
            }
            Formation::Bootstrap(_) | Formation::Join | Formation::Discover(_) => Ok(()),
        }
    }
}

async fn remove_outdated_documents(replica: Replica) {
    if replica.bucket().is_none() {
        BucketOwner::new(&replica).withdraw_access().await;
    }
    Catalog::new(&replica).remove_former_members().await;
}

async fn follow_leadership(replica: Replica, membership: Option<Membership>) {
    match membership {
        Some(membership) => membership.follow_leadership().await,
        None => replica.leadership().follow_leadership().await,
    }
}

//! Starts a node: opens its files, and starts the replica, maintenance and the gateway on them.
//!
//! The order in which tasks are spawned and random streams are branched decides what a simulation seed does.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use kubemq_gateway::pubsub::PubSub;
use kubemq_gateway::{Gateway, Settings};
use kubemq_maintenance::retention::SharedRetention;
use kubemq_maintenance::{Maintenance, MaintenanceOptions};
use kubemq_policy::rules::Rules;
use kubemq_raft::network::Peers;
use kubemq_raft::{Start as StartRaft, Store, TimeFile};
use kubemq_replica::catalog::Catalog;
use kubemq_replica::links::Route;
use kubemq_replica::{Replica, ReplicaOptions, ReplicaResources};
use kubemq_runtime::sync::watch;
use kubemq_runtime::{OnFailure, Task};
use kubemq_storage::Error as StorageError;
use kubemq_storage::fs::Disk;
use kubemq_storage::index::IndexWriter;
use kubemq_storage::log::Log;
use kubemq_storage::snapshot::Snapshots;

use super::serve::{RequestHandler, Server};
use super::{Endpoint, Formation, Node, NodeResources, Options, StartError};
use crate::health::Monitor;
use crate::membership::level::{self, LevelRaiser};
use crate::membership::profile::ProfileExchange;
use crate::membership::routes::Routes;
use crate::membership::{Identity, Membership, Standing, new_node_id};

/// How long a standalone node may take to replay its log.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(600);

/// A node that has recovered its state, but runs no background tasks and serves no calls yet. The layers above it, such
/// as ports, add their tasks and link requests here.
pub struct OpenedNode {
    options: Options,
    replica: Replica,
    endpoint: Endpoint,
    disk: Arc<dyn Disk>,
    index: IndexWriter,
    peers: Arc<dyn Peers>,
    identity: Identity,
    is_new: bool,
    added_tasks: Vec<(&'static str, OnFailure, BoxFuture<'static, ()>)>,
    routes: BTreeMap<Route, RequestHandler>,
}

impl Node {
    /// Opens and starts a node that has no layer above it.
    ///
    /// # Errors
    ///
    /// As [`Node::open`] and [`OpenedNode::start`].
    pub fn start(options: Options, resources: NodeResources) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(async { Self::open(options, resources).await?.start().await })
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
    let peers = routes.clone().map_or(peers, |routes| Arc::new(routes) as _);

    let rules = Rules::default();
    rules.set_file_rules(options.rules.clone());
    let pubsub = PubSub::new(&runtime, options.pubsub.clone(), rules.clone());
    pubsub.set_policy(&options.access);
    if !options.is_standalone() {
        pubsub.set_clustered(id);
    }

    let resources = ReplicaResources {
        start_raft,
        runtime,
        store,
        index: index.clone(),
        peers: Arc::clone(&peers),
        rules,
        link_observer: Box::new(pubsub.clone()),
    };
    let replica = Replica::start(options.of_replica(id), resources).await?;
    let gateway = Gateway::new(&replica, pubsub, options.of_gateway());

    identity.set_level(Catalog::new(&replica).documents().level());
    let membership = match (&options.formation, routes) {
        (Formation::Discover(setup), Some(routes)) => Some(Membership::new(&replica, setup.clone(), routes, standing)),
        _ => None,
    };
    let endpoint = Endpoint { raft: replica.raft().clone(), links: Server::new(&replica, gateway), membership };
    Ok(OpenedNode {
        options,
        replica,
        endpoint,
        disk,
        index,
        peers,
        identity,
        is_new,
        added_tasks: Vec::new(),
        routes: BTreeMap::new(),
    })
}

impl Options {
    fn is_standalone(&self) -> bool {
        matches!(self.formation, Formation::Standalone)
    }

    fn of_replica(&self, node: u64) -> ReplicaOptions {
        ReplicaOptions {
            raft: kubemq_raft::Options { node, ..self.raft.clone() },
            state: self.state,
            index_bytes: self.index_bytes,
            index_goal_bytes: self.index_goal_bytes,
            key_bytes: self.key_bytes,
            bucket: self.bucket.clone(),
            chunk_cache: self.chunk_cache,
            certificates: self.certificates.clone(),
            protections: self.protections.clone(),
        }
    }

    fn of_maintenance(&self) -> MaintenanceOptions {
        MaintenanceOptions {
            data: self.data.clone(),
            is_standalone: self.is_standalone(),
            max_channels: self.max_channels,
            retention: self.retention.clone(),
            pack_after: self.pack_after,
            offloading: self.offloading,
            scrub: self.scrub,
        }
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

    /// Returns the replica, from which a layer above the node takes the interfaces that it needs.
    #[must_use]
    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// Returns whether the node has no cluster, and so needs no task that serves other members.
    #[must_use]
    pub fn is_standalone(&self) -> bool {
        self.options.is_standalone()
    }

    /// Adds a background task. It starts and stops with the node, and the node stops if it fails.
    pub fn add_task(&mut self, name: &'static str, task: BoxFuture<'static, ()>) {
        self.added_tasks.push((name, OnFailure::StopNode, task));
    }

    /// Like [`Self::add_task`], for a task that the node can run without. Its failure is only logged.
    pub fn add_noncritical_task(&mut self, name: &'static str, task: BoxFuture<'static, ()>) {
        self.added_tasks.push((name, OnFailure::Log, task));
    }

    /// Has `handler` serve the requests that other nodes send to a route. The node rejects those to any other route.
    pub fn serve_requests(&mut self, route: Route, handler: RequestHandler) {
        debug_assert!(!self.routes.contains_key(&route), "two ports serve {route:?}");

        self.routes.insert(route, handler);
    }

    /// Starts the node, which recovers everything that it had acknowledged. It serves calls when
    /// [`Node::ready`] returns.
    ///
    /// # Errors
    ///
    /// [`StartError::Raft`] if the log cannot be replayed or the cluster cannot be formed.
    pub fn start(mut self) -> BoxFuture<'static, Result<Node, StartError>> {
        self.endpoint.links.routes = Arc::new(std::mem::take(&mut self.routes));

        Box::pin(async move {
            let supervisor = self.endpoint.membership.clone().map(|membership| membership.follow_leadership().boxed());
            let mut tasks = self.replica.spawn_tasks(supervisor, self.is_new);
            let maintenance = Maintenance::start(&self.replica, Arc::clone(&self.disk), self.options.of_maintenance());
            tasks.extend(self.spawn_tasks());

            let node = Node {
                replica: self.replica.clone(),
                gateway: self.gateway().clone(),
                index: self.index.clone(),
                endpoint: self.endpoint.clone(),
                maintenance,
                tasks: tasks.into_iter().map(Task::abort_on_drop).collect(),
            };
            self.form().await?;
            Ok(node)
        })
    }

    /// Spawns the tasks of membership, health, the gateway and the layers above the node.
    fn spawn_tasks(&mut self) -> Vec<Task<()>> {
        let added_tasks = std::mem::take(&mut self.added_tasks);
        let Self { options, replica, peers, identity, .. } = &*self;
        let gateway = self.gateway();
        let spawner = &replica.runtime().tasks;
        let critical = |name, task: BoxFuture<'static, ()>| spawner.spawn(name, OnFailure::StopNode, task);

        let mut tasks: Vec<_> =
            added_tasks.into_iter().map(|(name, on_failure, task)| spawner.spawn(name, on_failure, task)).collect();
        let tracking = level::track_identity(Catalog::new(replica), replica.leadership().clone(), identity.clone());
        tasks.push(critical("level", Box::pin(LevelRaiser::new(replica).run(Arc::clone(peers), options.protocol))));
        tasks.push(critical("identity", Box::pin(tracking)));

        if !options.is_standalone() {
            tasks.push(critical("profile", Box::pin(ProfileExchange::new(replica).run(options.profile.clone()))));
        }

        let monitor = Monitor::new(replica, self.endpoint.membership.clone(), options.stall_timeout);
        tasks.push(critical("health", Box::pin(monitor.run())));
        tasks.push(critical("timeouts", Box::pin(gateway.settlements().clone().enforce_processing_timeouts())));
        tasks.push(critical("leases", Box::pin(gateway.clone().keep_leases())));

        let revocations = gateway.enforce_revocations(options.access.clone(), Arc::clone(&options.key_removed));
        tasks.push(critical("revocations", Box::pin(revocations)));
        tasks
    }

    /// Makes a standalone node the leader, or bootstraps a new cluster.
    async fn form(self) -> Result<(), kubemq_raft::Error> {
        let replica = &self.replica;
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

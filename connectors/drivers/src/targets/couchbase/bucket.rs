//! Routes commands to the nodes of a bucket, and waits until writes are durable.

use std::sync::Arc;
use std::time::Duration;

use bytes::Buf as _;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kubemq_connectors::Failure;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::node::{Access, Address, Node};
use super::protocol::{self, Command, Reply, opcode};
use super::srv;
use super::topology::{Map, Placement, Url};

/// How long a map is used without an error before it is fetched again. A node that was failed over may not know it.
const MAP_TTL: Duration = Duration::from_millis(2500);
/// How long a node gets to send the map before the next one is asked as well.
const MAP_HEDGE_DELAY: Duration = Duration::from_millis(200);
/// The delays before a command is sent again that a node has rejected as not its own.
const REDIRECT_BACKOFF: [Duration; 4] =
    [Duration::ZERO, Duration::from_millis(50), Duration::from_millis(200), Duration::from_secs(1)];
/// The interval between polls for durability doubles from the first to the second.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(1);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a durable write waits for the polls that are still in flight.
const POLL_DRAIN_TIMEOUT: Duration = Duration::from_millis(250);

/// How many nodes must have a write. An unset number is one, if the bucket can do that.
#[derive(Clone, Copy)]
pub(super) struct Durability {
    /// Replicas that have it in memory.
    pub(super) replicated: Option<usize>,
    /// Nodes that have it on disk.
    pub(super) persisted: Option<usize>,
}

/// A map, and a node for each of its addresses.
struct Routes {
    map: Map,
    nodes: Vec<Arc<Node>>,
}

#[derive(Default)]
struct State {
    routes: Option<Arc<Routes>>,
    /// When the map was last fetched; `None` after an error.
    fetched_at: Option<Instant>,
    /// Whether the last fetch succeeded. Otherwise the cluster may have moved, and its SRV records are looked up.
    is_reachable: bool,
}

pub(super) struct Bucket {
    access: Access,
    url: Mutex<Url>,
    seeds: Mutex<Vec<Arc<Node>>>,
    durability: Durability,
    state: Mutex<State>,
    /// Held while the map is fetched. It counts the fetches, so that the nodes take turns.
    fetches: tokio::sync::Mutex<usize>,
}

impl Bucket {
    pub(super) fn new(url: Url, access: Access, durability: Durability) -> Arc<Self> {
        let seeds = Mutex::new(url.seeds.iter().cloned().map(Node::new).collect());
        let url = Mutex::new(url);

        Arc::new(Self {
            access,
            url,
            seeds,
            durability,
            state: Mutex::default(),
            fetches: tokio::sync::Mutex::default(),
        })
    }

    fn fresh_routes(&self) -> Option<Arc<Routes>> {
        let state = self.state.lock();
        state.routes.clone().filter(|_| state.fetched_at.is_some_and(|time| time.elapsed() < MAP_TTL))
    }

    fn expire_routes(&self) {
        self.state.lock().fetched_at = None;
    }

    async fn routes(self: &Arc<Self>) -> Result<Arc<Routes>, Failure> {
        if let Some(routes) = self.fresh_routes() {
            return Ok(routes);
        }

        let waiting = timeout(self.access.timeout, self.fetches.lock()).await;
        let mut fetches =
            waiting.map_err(|_| Failure::unavailable("no node of Couchbase has sent the bucket's map in time"))?;
        if let Some(routes) = self.fresh_routes() {
            return Ok(routes);
        }

        let was_reachable = std::mem::take(&mut self.state.lock().is_reachable);
        if !was_reachable {
            self.look_up_seeds().await;
        }

        *fetches = fetches.wrapping_add(1);
        let routes = self.fetch_from_any(self.candidates(*fetches)).await?;
        self.state.lock().is_reachable = true;
        Ok(routes)
    }

    async fn look_up_seeds(&self) {
        let name = self.url.lock().srv_name.clone();
        let Some(name) = name else { return };

        if let Ok(Some(addresses)) = timeout(self.access.timeout / 2, Box::pin(srv::look_up(&name))).await {
            *self.seeds.lock() = addresses.iter().cloned().map(Node::new).collect();
            self.url.lock().seeds = addresses;
        }
    }

    /// Returns the nodes of the map, starting with the one whose turn it is, and then the other seeds.
    fn candidates(&self, turn: usize) -> Vec<Arc<Node>> {
        let mut candidates = self.known_nodes();
        let first = turn.checked_rem(candidates.len()).unwrap_or(0);
        candidates.rotate_left(first);

        let mut others = self.seeds.lock().clone();
        others.retain(|seed| candidates.iter().all(|node| node.address != seed.address));
        [candidates, others].concat()
    }

    /// Returns the first map that arrives. The other fetches continue until their timeout, because a slow node may be
    /// the one that has a newer map.
    async fn fetch_from_any(self: &Arc<Self>, candidates: Vec<Arc<Node>>) -> Result<Arc<Routes>, Failure> {
        let mut candidates = candidates.into_iter();
        let mut running = FuturesUnordered::new();
        let mut last_failure = Failure::unavailable("`url` has no host");

        loop {
            if let Some(node) = candidates.next() {
                running.push(tokio::spawn(Arc::clone(self).fetch_from(node)));
            }

            let Ok(finished) = timeout(MAP_HEDGE_DELAY, running.next()).await else { continue };
            let Some(joined) = finished else { return Err(last_failure) };
            match joined.map_err(Failure::unavailable)? {
                Ok(routes) => return Ok(routes),
                // What an operator can correct says more than a node that is down.
                Err(_) if last_failure.is_setup() => {}
                Err(failure) => last_failure = failure,
            }
        }
    }

    fn known_nodes(&self) -> Vec<Arc<Node>> {
        self.state.lock().routes.as_ref().map(|routes| routes.nodes.clone()).unwrap_or_default()
    }

    async fn fetch_from(self: Arc<Self>, node: Arc<Node>) -> Result<Arc<Routes>, Failure> {
        let reply =
            node.send(&self.access, Command { opcode: opcode::GET_CLUSTER_CONFIG, ..Command::default() }).await?;

        let map = Map::parse(&reply.check_handshake()?.value, &node.address, &self.url.lock())?;
        Ok(self.adopt(map))
    }

    /// Uses a map from now on, unless a newer one is known.
    fn adopt(&self, map: Map) -> Arc<Routes> {
        let known = [self.known_nodes(), self.seeds.lock().clone()].concat();
        let mut state = self.state.lock();
        state.fetched_at = Some(Instant::now());
        if let Some(newer) = state.routes.as_ref().filter(|routes| map.is_older_than(&routes.map)) {
            return Arc::clone(newer);
        }
        let node = |address: &Address| {
            known.iter().find(|node| node.address == *address).cloned().unwrap_or_else(|| Node::new(address.clone()))
        };
        let nodes = map.addresses.iter().map(node).collect();
        Arc::clone(state.routes.insert(Arc::new(Routes { map, nodes })))
    }

    /// Sends a command to the node that holds its key, and returns the reply, whatever its status. For a write that has
    /// succeeded, it waits for the durability.
    pub(super) async fn send(self: &Arc<Self>, command: Command<'_>) -> Result<Reply, Failure> {
        let result = self.route(command).await;
        result.inspect_err(|_| self.expire_routes())
    }

    async fn route(self: &Arc<Self>, command: Command<'_>) -> Result<Reply, Failure> {
        let mut delays = REDIRECT_BACKOFF.into_iter();
        loop {
            let routes = self.routes().await?;
            let placement = routes.map.locate(command.key);
            let active =
                placement.active.ok_or_else(|| Failure::unavailable("no node of Couchbase holds this key now"))?;
            let required =
                if command.opcode == opcode::GET { Copies::default() } else { self.required(&routes.map, &placement)? };
            let reply =
                routes.nodes[active].send(&self.access, Command { vbucket: placement.vbucket, ..command }).await?;
            if reply.status == protocol::SUCCESS && required != Copies::default() {
                let holders = std::iter::once(&active).chain(&placement.replicas).map(|index| &*routes.nodes[*index]);
                let mutation = Mutation::read(placement.vbucket, &reply)?;
                self.wait_for(required, mutation, &holders.collect::<Vec<_>>()).await?;
            }
            let Some(delay) = delays.next().filter(|_| reply.status == protocol::NOT_MY_VBUCKET) else {
                return Ok(reply);
            };
            self.expire_routes();
            sleep(delay).await;
        }
    }

    fn required(&self, map: &Map, placement: &Placement) -> Result<Copies, Failure> {
        let replicas = placement.replicas.len();
        let disks = if map.is_ephemeral { 0 } else { replicas + 1 };
        let required = Copies {
            replicated: self.durability.replicated.unwrap_or(replicas.min(1)),
            persisted: self.durability.persisted.unwrap_or(disks.min(1)),
        };
        if required.replicated > replicas || required.persisted > disks {
            return Err(Failure::setup(format_args!(
                "the document has {replicas} replicas and {disks} copies on disk; add nodes, or lower \
                 `num_to_replicate` and `num_to_persist`"
            )));
        }
        Ok(required)
    }

    /// Waits until enough of the nodes that hold a key have a write. The active node is the first. Each node is polled
    /// by itself, so that one that is down does not hold up the others.
    async fn wait_for(&self, required: Copies, mutation: Mutation, holders: &[&Node]) -> Result<(), Failure> {
        let progress = Mutex::new(vec![Copies::default(); holders.len()]);
        let durable = CancellationToken::new();
        let record = |index: usize, copies: Copies| {
            let mut progress = progress.lock();
            progress[index] = copies;
            if progress[1..].iter().map(|node| node.replicated).sum::<usize>() >= required.replicated
                && progress.iter().map(|node| node.persisted).sum::<usize>() >= required.persisted
            {
                durable.cancel();
            }
        };
        let mut polls = FuturesUnordered::new();
        for (index, node) in holders.iter().enumerate() {
            polls.push(self.poll(node, mutation, &durable, move |copies| record(index, copies)));
        }
        let Ok(Some(result)) = timeout(self.access.timeout, polls.next()).await else {
            return Err(Failure::unavailable(format_args!(
                "the write did not reach {} replicas and {} disks in time; check the nodes, and for an Ephemeral \
                 bucket set `num_to_persist: 0`",
                required.replicated, required.persisted
            )));
        };
        // Dropping a poll that is in flight would close its connection, and the next write would have to log in again.
        timeout(POLL_DRAIN_TIMEOUT, polls.count()).await.ok();
        result
    }

    /// Reports what a node has of a write, until the write is durable.
    async fn poll(
        &self,
        node: &Node,
        mutation: Mutation,
        durable: &CancellationToken,
        report: impl Fn(Copies),
    ) -> Result<(), Failure> {
        let mut interval = MIN_POLL_INTERVAL;
        loop {
            report(self.observe(node, mutation).await?);
            if timeout(interval, durable.cancelled()).await.is_ok() {
                return Ok(());
            }
            interval = MAX_POLL_INTERVAL.min(2 * interval);
        }
    }

    /// Returns whether a node has a write in memory and on disk. One that does not respond has neither.
    async fn observe(&self, node: &Node, mutation: Mutation) -> Result<Copies, Failure> {
        let history = mutation.history.to_be_bytes();
        let command =
            Command { opcode: opcode::OBSERVE_SEQNO, vbucket: mutation.vbucket, value: &history, ..Command::default() };
        let Ok(reply) = node.send(&self.access, command).await.and_then(Reply::check) else {
            return Ok(Copies::default());
        };
        // A format byte and the vBucket come before the history, the persisted and the current sequence number. After a
        // failover, the old history and its last sequence number follow.
        let number = |index: usize| reply.value.get(3 + 8 * index..).and_then(|mut bytes| bytes.try_get_u64().ok());
        if number(4).is_some_and(|last| last < mutation.sequence) {
            return Err(Failure::unavailable("the write was lost in a failover of Couchbase"));
        }
        let has = |index: usize| usize::from(number(index) >= Some(mutation.sequence));
        Ok(Copies { replicated: has(2), persisted: has(1) })
    }

    pub(super) async fn probe(self: &Arc<Self>) -> Result<(), Failure> {
        self.expire_routes();
        self.routes().await.map(drop)
    }

    pub(super) fn close(&self) {
        self.known_nodes().iter().chain(self.seeds.lock().iter()).for_each(|node| node.close());
    }
}

/// Numbers of copies in memory and on disk.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Copies {
    replicated: usize,
    persisted: usize,
}

/// The position of a write in its vBucket.
#[derive(Clone, Copy)]
struct Mutation {
    vbucket: u16,
    /// The vBucket's UUID, which changes with each failover.
    history: u64,
    sequence: u64,
}

impl Mutation {
    fn read(vbucket: u16, reply: &Reply) -> Result<Self, Failure> {
        let mut token = &reply.extras[..];
        let missing =
            |_| Failure::setup("the server reports no durability; set `num_to_replicate` and `num_to_persist` to 0");
        Ok(Self {
            vbucket,
            history: token.try_get_u64().map_err(missing)?,
            sequence: token.try_get_u64().map_err(missing)?,
        })
    }
}

//! Links between the nodes of a cluster. Each pair has one stream in each direction, which lets any node serve any
//! client.
//!
//! Each node keeps a `Link` open to every other node. It carries the operations of the node's clients and the polls
//! of its consumers to the leader, as well as its subscriptions and its responders' responses. Messages are batched on
//! one stream instead of being separate calls. Durable data goes through Raft and reaches each node through that node's
//! own log, not over a link.
//!
//! The messages are in [`wire`]. One that needs a response is a typed [`Request`]. This layer only carries messages:
//! `server/node` serves the links that other nodes open, and the gateway's pub/sub listens on those of this node through
//! a [`LinkObserver`].

mod counters;
pub(crate) mod followers;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod link;
pub(crate) mod message;
mod names;
pub mod outgoing;
pub(crate) mod ports;
pub(crate) mod request;
pub(crate) mod requests;
pub mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use kubemq_raft::network::{Peer, Peers, Replies, StreamKind};
use kubemq_raft::{Node as Raft, PeerError, Status};
use kubemq_runtime::sync::{SyncArc, watch};
use kubemq_runtime::task::{AbortOnDrop, abort_all};
use kubemq_runtime::{Backoff, Clock, Instant, OnFailure, Runtime};
use kubemq_storage::log::PartRead;
use parking_lot::Mutex;

use self::followers::ALL_TERMS;
pub(crate) use self::followers::FollowerRegistry;
pub use self::link::Link;
pub(crate) use self::link::{OnSubmitError, PollInbox};
use self::message::{Claims, Hello, LinkMessage, Notification, PubSubBatch, ServerMessage};
pub(crate) use self::outgoing::Outgoing;
pub use self::ports::{PortRequest, PortResponse, Rejected, Route};
pub use self::request::{Broadcast, Request, RequestError, ResponseCodec, Responses, Transport};
use self::requests::{Flush, ReadPart};

/// How long a node may take to send its handshake on a link, once the transport has connected.
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);
/// The minimum and maximum backoff before a link is reopened.
const RECONNECT_BACKOFF: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(500));
/// A link that stayed open this long is reopened at once.
const STABLE_LINK_AGE: Duration = Duration::from_secs(1);
/// How long a refused connection remains evidence that the peer's process has exited.
const EXIT_TIMEOUT: Duration = Duration::from_millis(50);
/// A link from the leader that ended longer ago than this did not end with its process.
const MAX_EXIT_AGE: Duration = Duration::from_millis(200);
/// How long a node that shuts down waits for the other nodes to receive what it has sent.
pub const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// How long after its start a node waits for the other nodes to announce their subscriptions.
pub const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(1);
/// The time between the response to a ping and the next ping on a link.
const PING_INTERVAL: Duration = Duration::from_millis(200);
/// How long a ping waits for its response, which may be behind a large message. The peer takes a longer gap between
/// pings for a stall.
const PING_TIMEOUT: Duration = Duration::from_millis(400);
/// A link is stalled after this many pings in a row during which no data moved on it.
const MAX_SILENT_PINGS: u32 = 3;
/// How long other nodes may take to return a part that this node cannot read, while no data moves on their links.
const READ_PART_TIMEOUT: Duration = Duration::from_secs(5);
/// The limit while data does move, which may be other traffic. It is enough for the largest message at 1 Mbit/s.
const MAX_READ_PART_TIME: Duration = Duration::from_secs(3600);

/// Receives the events of the links that this node opens.
pub trait LinkObserver: Send + Sync {
    /// A link was opened. Nothing else has been sent on it yet.
    fn opened(&self, link: &Link);

    /// A link is about to end.
    fn closed(&self, link: &Link);

    /// Pub/sub messages arrived for subscribers of this node.
    fn received(&self, link: &Link, batch: &PubSubBatch, payloads: Vec<Bytes>);
}

/// The links that this node has opened. Clones share them.
#[derive(Clone)]
pub struct Links(SyncArc<LinksInner>);

struct LinksInner {
    own: Hello,
    peers: Arc<dyn Peers>,
    raft: Raft,
    /// The links that other nodes have opened to this one.
    incoming: FollowerRegistry,
    observer: Box<dyn LinkObserver>,
    runtime: Runtime,
    open: watch::Sender<BTreeMap<u64, Link>>,
    /// The incarnation in which each other member last opened a link to this node.
    incarnations: watch::Sender<BTreeMap<u64, u64>>,
    /// The nodes whose process this node saw exit, and that it has had no contact with since.
    exited: Mutex<BTreeSet<u64>>,
    /// When a link from each other member to this node last ended.
    unlinked_at: Mutex<BTreeMap<u64, Instant>>,
    names: Mutex<names::Names>,
    /// The nodes that have announced their subscriptions before the deadline.
    announced: watch::Sender<BTreeSet<u64>>,
    announcement_deadline: OnceLock<Instant>,
}

impl Links {
    /// Returns the links of the node that introduces itself as `own`.
    pub fn new(
        own: Hello,
        peers: Arc<dyn Peers>,
        raft: Raft,
        incoming: FollowerRegistry,
        observer: Box<dyn LinkObserver>,
        runtime: Runtime,
    ) -> Self {
        let open = watch::channel(BTreeMap::new()).0;
        let incarnations = watch::channel(BTreeMap::new()).0;
        Self(SyncArc::new(LinksInner {
            own,
            peers,
            raft,
            incoming,
            observer,
            runtime,
            open,
            incarnations,
            exited: Mutex::default(),
            unlinked_at: Mutex::default(),
            names: Mutex::default(),
            announced: watch::channel(BTreeSet::new()).0,
            announcement_deadline: OnceLock::new(),
        }))
    }

    /// Returns the handshake of this node.
    pub fn hello(&self) -> Hello {
        self.0.own
    }

    /// Records the peer's incarnation and closes our link to any older one. After a power loss that link is half-open,
    /// and what we send on it is lost until TCP times out.
    pub(crate) fn on_peer_handshake(&self, hello: Hello) {
        let members = others(&self.0.raft.status());
        self.0.exited.lock().retain(|node| *node != hello.node && members.contains_key(node));
        self.0.incarnations.send_if_modified(|incarnations| {
            incarnations.retain(|node, _| members.contains_key(node));
            incarnations.insert(hello.node, hello.incarnation) != Some(hello.incarnation)
        });
    }

    /// Records that a link from `node` to this node has ended.
    pub(crate) fn on_incoming_link_ended(&self, node: u64) {
        let members = others(&self.0.raft.status());
        let mut unlinked_at = self.0.unlinked_at.lock();

        unlinked_at.retain(|node, _| members.contains_key(node));
        unlinked_at.insert(node, self.0.runtime.clock.now());
    }

    /// Returns when the wait for announcements ends. The first call starts it.
    fn announcement_deadline(&self) -> Instant {
        *self.0.announcement_deadline.get_or_init(|| self.0.runtime.clock.now() + self.stretch(ANNOUNCEMENT_TIMEOUT))
    }

    /// Returns whether this node has just started, and so may not know the subscriptions of the other nodes yet.
    pub fn expects_announcements(&self) -> bool {
        self.0.runtime.clock.now() < self.announcement_deadline()
    }

    /// Records a ping from `node`. On a new link, the subscriptions precede the first one.
    pub fn on_ping(&self, node: u64) {
        if self.expects_announcements() {
            self.0.announced.send_if_modified(|announced| announced.insert(node));
        }
    }

    /// Waits until every other member has announced its subscriptions, or the time for that is over. Cancel safe.
    pub async fn wait_for_announcements(&self) {
        let members = others(&self.0.raft.status());
        let mut announced = self.0.announced.subscribe();
        let has_all = |announced: &BTreeSet<u64>| members.keys().all(|node| announced.contains(node));

        self.0.runtime.clock.timeout_at(self.announcement_deadline(), announced.wait_for(has_all)).await.ok();
    }

    /// Returns whether the process of `node` has exited, as far as this node knows.
    pub(crate) fn has_exited(&self, node: u64) -> bool {
        self.0.exited.lock().contains(&node)
    }

    /// Returns whether `node` is another member of the cluster whose process may be running.
    pub fn may_be_running(&self, node: u64) -> bool {
        others(&self.0.raft.status()).contains_key(&node) && !self.has_exited(node)
    }

    /// Returns the link to `node`, if one is open.
    pub fn get(&self, node: u64) -> Option<Link> {
        self.0.open.borrow().get(&node).cloned()
    }

    /// Returns whether this node, as the leader, may deliver messages to `node`.
    pub(crate) fn is_served(&self, node: u64) -> bool {
        self.0.incoming.is_served(node)
    }

    /// Returns whether a link to `node` is open.
    pub fn is_open(&self, node: u64) -> bool {
        self.0.open.borrow().contains_key(&node)
    }

    /// Returns whether a link to `node` is open and received anything within the last `window`. Links are pinged, and
    /// the response needs no disk, so this tells a slow node from one that is cut off.
    pub fn received_within(&self, node: u64, window: Duration) -> bool {
        let now = self.0.runtime.clock.now();
        self.0.open.borrow().get(&node).is_some_and(|link| now.since(link.last_received()) < window)
    }

    /// Waits for a link to `node`. Cancel safe.
    pub(crate) async fn wait_for_link(&self, node: u64) -> Link {
        let mut open = self.0.open.subscribe();
        loop {
            if let Some(link) = open.borrow_and_update().get(&node) {
                return link.clone();
            }
            if open.changed().await.is_err() {
                // Unreachable: `self` owns the sender.
                std::future::pending::<()>().await;
            }
        }
    }

    /// Reads a part of an entry from the other nodes. Returns `None` if every one of them says that it cannot read it.
    ///
    /// # Errors
    ///
    /// If no node returned the part and one did not respond: that node may still have it.
    pub async fn read_remote_part(&self, entry: u64, part: u16) -> Result<Option<PartRead>, RequestError> {
        let clock = &self.0.runtime.clock;
        let broadcast = self.broadcast(&ReadPart { entry, part });
        let unconnected = || RequestError::Failed("there is no connection to a node".into());
        let mut failure = (!broadcast.is_complete()).then(unconnected);
        let mut responses = broadcast.into_stream();
        let started_at = clock.now();
        let timeout = self.stretch(READ_PART_TIMEOUT);
        loop {
            let Ok(response) = clock.timeout(timeout, responses.next()).await else {
                let now = clock.now();
                let is_moving = self.0.open.borrow().values().any(|link| now.since(link.last_progress()) < timeout);
                if is_moving && now.since(started_at) < MAX_READ_PART_TIME {
                    continue;
                }
                return Err(RequestError::TimedOut);
            };
            match response {
                Some((_, Ok(read))) => return Ok(Some(read)),
                Some((_, Err(RequestError::Rejected(_)))) => {}
                Some((_, Err(error))) => failure = Some(error),
                None => return failure.map_or(Ok(None), Err),
            }
        }
    }

    /// Returns `timeout`, which suits a local network, adapted to the network that the cluster runs on.
    pub fn stretch(&self, timeout: Duration) -> Duration {
        self.0.raft.stretch(timeout)
    }

    /// Sends a request to every other member of the cluster.
    pub fn broadcast<R: Request<Transport = Link> + Clone>(&self, request: &R) -> Broadcast<R> {
        let mut nodes: BTreeMap<u64, Option<Link>> =
            others(&self.0.raft.status()).into_keys().map(|node| (node, None)).collect();
        nodes.extend(self.0.open.borrow().iter().map(|(node, link)| (*node, Some(link.clone()))));
        Broadcast::send(nodes, request)
    }

    /// Sends a notification to every node to which a link is open.
    pub fn notify_all(&self, notification: &Notification) {
        self.0.open.borrow().values().for_each(|link| link.notify(notification.clone()));
    }

    /// Tells the other nodes that this node has no clients any more, so that the next leader does not wait for its claims.
    pub(crate) fn announce_leaving(&self) {
        self.notify_all(&Notification::Claims(Claims { term: ALL_TERMS, held: Vec::new(), received: Vec::new() }));
    }

    /// Waits until the other nodes have received what is queued on the links to them, such as responses to queries.
    pub async fn flush(&self, max_wait: Duration) {
        let flushed = self.broadcast(&Flush).into_stream().count();
        self.0.runtime.clock.timeout(self.stretch(FLUSH_TIMEOUT).min(max_wait), flushed).await.ok();
    }

    /// Maintains a link to every other member of the cluster until the node stops.
    pub async fn maintain(self) {
        self.announcement_deadline();

        let mut status = self.0.raft.watch();
        let mut tasks: BTreeMap<u64, (Arc<str>, AbortOnDrop<()>)> = BTreeMap::new();
        // A joining node first replays earlier memberships, whose addresses may now belong to another cluster.
        status.wait_for(|now| now.member(now.node).is_some()).await.ok();
        loop {
            let (members, leader) = {
                let now = status.borrow_and_update();
                (others(&now), now.leader)
            };

            // A leader that removes itself still leads for a moment. If its links closed, it would redeliver what this
            // node's clients hold.
            let is_current =
                |id: u64, address: &Arc<str>| members.get(&id).map_or(leader == Some(id), |now| now == address);
            let outdated = tasks.extract_if(.., |id, (address, _)| !is_current(*id, address));
            // A link unregisters by its peer's id, so it must end before another one to that peer opens.
            abort_all(outdated.map(|(_, (_, task))| task).collect()).await;

            for (id, address) in members {
                tasks.entry(id).or_insert_with(|| {
                    let peer = Peer { id, address: Arc::clone(&address) };
                    let task = self.clone().maintain_link(peer);
                    (address, self.0.runtime.tasks.spawn("link-to", OnFailure::Log, task).abort_on_drop())
                });
            }
            if status.changed().await.is_err() {
                return;
            }
        }
    }

    async fn maintain_link(self, peer: Peer) {
        let clock = &self.0.runtime.clock;
        let mut backoff =
            Backoff::new(RECONNECT_BACKOFF.0, RECONNECT_BACKOFF.1).with_jitter(50, self.0.runtime.random.clone());
        // A link that was open shows that the peer was running, and how it ended is found out by the next attempt. So
        // links that keep ending early have a backoff of their own.
        let mut flapping = Backoff::new(RECONNECT_BACKOFF.0, RECONNECT_BACKOFF.1);
        let mut was_running = false;
        let leader_term = |now: &Status| (now.leader == Some(peer.id)).then_some(now.term);
        loop {
            let started_at = clock.now();
            let mut status = self.0.raft.watch();
            let known = leader_term(&status.borrow_and_update());
            let mut incarnations = self.0.incarnations.subscribe();
            let incarnation = incarnations.borrow_and_update().get(&peer.id).copied();
            // A new leader waits for its followers, so reconnect at once. An attempt that started while the peer was
            // unreachable may hang until its timeout.
            let became_leader = async |status: &mut watch::Receiver<Status>| {
                if status.wait_for(|now| leader_term(now) > known).await.is_err() {
                    // Raft has stopped on this node, so no leader change will follow.
                    std::future::pending::<()>().await;
                }
            };

            let ended = self.run_link(&peer, became_leader(&mut status)).await;
            if ended.is_ok() {
                was_running = true;
                self.0.raft.on_connection_lost(peer.id).await;
            }

            let delay = match ended {
                Ok(()) if clock.now().since(started_at) >= STABLE_LINK_AGE => {
                    backoff.reset();
                    flapping.reset();
                    continue;
                }
                Ok(()) => {
                    backoff.reset();
                    flapping.next_delay()
                }
                Err(PeerError::Gone(_)) if was_running && self.has_closed_its_link(peer.id).await => {
                    was_running = false;
                    // The next process must not inherit this backoff, which delays the discovery of its exit.
                    flapping.reset();
                    self.0.exited.lock().insert(peer.id);
                    self.on_peer_exit(&peer);
                    backoff.next_delay()
                }
                Err(_) => backoff.next_delay(),
            };

            // A peer that has restarted may have the only readable copy of a message.
            tokio::select! {
                biased;
                _ = incarnations.wait_for(|now| now.get(&peer.id).copied() != incarnation) => {}
                () = became_leader(&mut status) => {}
                () = clock.sleep(delay) => {}
            }
        }
    }

    /// Returns whether the link from `peer` to this node has ended, or does so in a moment. A process that exits closes all
    /// its connections, whereas a firewall resets only those on which this node sends.
    async fn has_closed_its_link(&self, peer: u64) -> bool {
        self.0.runtime.clock.timeout(EXIT_TIMEOUT, self.0.incoming.wait_until_unlinked(peer)).await.is_ok()
    }

    /// Handles direct evidence that a peer's process has exited. If the peer was the leader, starts an election without
    /// waiting for its lease to expire.
    fn on_peer_exit(&self, peer: &Peer) {
        // A leader behind a firewall gives up its lease when its link ends. One that had no link still relies on it.
        let unlinked_at = self.0.unlinked_at.lock().get(&peer.id).copied();
        if unlinked_at.is_none_or(|at| self.0.runtime.clock.now().since(at) > self.stretch(MAX_EXIT_AGE)) {
            return;
        }

        if self.0.raft.status().leader == Some(peer.id) {
            tracing::info!(node = self.name_of(peer.id), "the leader's process has exited; starting an election");
        }
        // The status does not show a leader whose vote this node is still saving.
        self.0.raft.on_leader_exit(peer.id);
    }

    /// Opens a link, unless `canceled` completes first, and serves it until it ends.
    async fn run_link(&self, peer: &Peer, canceled: impl Future<Output = ()>) -> Result<(), PeerError> {
        let LinksInner { own, peers, observer, runtime, open, incarnations, .. } = &*self.0;
        let mut incarnations = incarnations.subscribe();
        let known_before = incarnations.borrow_and_update().get(&peer.id).copied();
        let sender = Outgoing::new();
        sender.send(LinkMessage::from(Notification::Hello(*own)));
        let opening = async {
            let mut replies = peers.open(peer, StreamKind::Link, sender.frames()).await?;
            let first = runtime.clock.timeout(self.stretch(HELLO_TIMEOUT), replies.next()).await?;
            let first = first.ok_or(PeerError::Malformed)??;
            let messages = outgoing::read::<ServerMessage>(first).ok_or(PeerError::Malformed)?;
            match messages.first() {
                Some((ServerMessage::Hello(hello), _)) if hello.node == peer.id => Ok((hello.incarnation, replies)),
                _ => Err(PeerError::Malformed),
            }
        };
        let (found, replies) = tokio::select! {
            biased;
            opened = opening => opened?,
            () = canceled => return Err(PeerError::Timeout),
        };
        self.0.exited.lock().remove(&peer.id);

        let link = Link::new(peer.id, sender);
        link.record_received(runtime.clock.now());
        let observer = observer.as_ref();
        let _guard = LinkGuard { link: &link, observer, open };
        observer.opened(&link);
        open.send_if_modified(|open| {
            open.insert(peer.id, link.clone());
            true
        });
        tracing::debug!(node = self.name_of(peer.id), "linked");
        let is_later = |incarnation: &u64| *incarnation != found && Some(*incarnation) != known_before;
        tokio::select! {
            biased;
            failure = receive_loop(&link, observer, replies, &runtime.clock) => if let Some(error) = failure {
                tracing::debug!(node = self.name_of(peer.id), %error, "link failed");
            },
            _ = incarnations.wait_for(|incarnations| incarnations.get(&peer.id).is_some_and(is_later)) => {
                tracing::debug!(node = self.name_of(peer.id), "closing a link to a peer that has restarted");
            }
            () = ping_loop(&link, &runtime.clock) => {}
        }
        Ok(())
    }
}

/// Unregisters a link however it ends.
struct LinkGuard<'a> {
    link: &'a Link,
    observer: &'a dyn LinkObserver,
    open: &'a watch::Sender<BTreeMap<u64, Link>>,
}

impl Drop for LinkGuard<'_> {
    fn drop(&mut self) {
        self.open.send_if_modified(|open| open.remove(&self.link.peer()).is_some());
        self.observer.closed(self.link);
        self.link.end();
    }
}

/// Keeps responses arriving on an idle link, and notices a stall; see [`Links::received_within`]. Never completes.
async fn ping_loop(link: &Link, clock: &Clock) {
    let mut silent_pings = 0_u32;
    loop {
        let received_before = link.last_received();
        clock.sleep(PING_INTERVAL).await;
        // `receive_loop` records the response, and notices a broken link.
        clock.timeout(PING_TIMEOUT, link.call(Flush)).await.ok();

        silent_pings = if link.last_received() == received_before { silent_pings.saturating_add(1) } else { 0 };
        link.set_stalled(silent_pings >= MAX_SILENT_PINGS);
    }
}

/// Receives the peer's messages until the link ends.
async fn receive_loop(
    link: &Link,
    observer: &dyn LinkObserver,
    mut replies: Replies,
    clock: &Clock,
) -> Option<PeerError> {
    loop {
        let messages = match replies.next().await {
            Some(Ok(frame)) if frame.is_progress() => {
                link.record_progress(clock.now());
                Some(Vec::new())
            }
            Some(Ok(frame)) => outgoing::read::<ServerMessage>(frame),
            Some(Err(error)) => return Some(error),
            None => return None,
        };
        let Some(messages) = messages else { return Some(PeerError::Malformed) };
        link.record_received(clock.now());
        for (message, payloads) in messages {
            match message {
                ServerMessage::PubSub(sent) => observer.received(link, &sent, payloads),
                message => link.handle(message, payloads),
            }
        }
    }
}

fn others(status: &Status) -> BTreeMap<u64, Arc<str>> {
    let members = status.members().filter(|(id, _)| *id != status.node);
    members.map(|(id, member)| (id, member.address.as_str().into())).collect()
}

#[cfg(test)]
mod tests;

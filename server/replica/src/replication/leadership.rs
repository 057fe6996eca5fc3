//! This node's role in the cluster: it tracks the leader, and takes the node through each leader change.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use kubemq_broker::{ChannelId, Documents, MIN_LEVEL};
use kubemq_raft::{Node, Status};
use kubemq_runtime::Clock;
use kubemq_runtime::sync::{Notify, watch};
use kubemq_status::{Outage, ServiceState};
use parking_lot::Mutex;

use super::leader::{LEADER_RETRY_BACKOFF, LEADER_TIMEOUT, Leader, LeaderConnection, Local, Remote};
use super::outbox::Outbox;
use super::stalls::run_without_stall;
use super::unavailable::Unavailable;
use crate::dispatch::{RetryTurn, SharedState};
use crate::links::followers::CLAIM_TIMEOUT;
use crate::links::message::{Claims, Notification};
use crate::links::request::Transport as _;
use crate::links::requests::{CountConsumers, CountReady, Register, ReserveRetry};
use crate::links::{FollowerRegistry, Link, Links};

/// Tracks which node leads, and switches this node between leading and following.
pub struct Leadership {
    node: u64,
    clock: Clock,
    raft: Node,
    shared_state: SharedState,
    routing: LeaderRouting,
    outbox: Arc<Outbox>,
    documents: watch::Receiver<Documents>,
    /// Whether this node was elected and can propose operations. That starts before `leading`.
    elected: watch::Sender<bool>,
    /// Whether this node is the leader and delivers messages.
    leading: watch::Sender<bool>,
    /// Whether this node is connected to a leader, and can therefore serve calls.
    serving: watch::Sender<bool>,
    /// Whether the outbox has a leader. That starts before `serving`, which also waits for claims and settlements.
    storing: watch::Sender<bool>,
    /// The conclusion of the last health check.
    service: watch::Sender<ServiceState>,
    /// Whether this node has caught up with a leader since it started.
    has_caught_up: AtomicBool,
    /// How many times this node became the leader.
    leaderships: AtomicU64,
    /// How many times the leader connection was lost.
    losses: AtomicU64,
    /// Notified on each loss. Any number of streams may wait on it, repeatedly.
    lost: Notify,
}

/// How this node reaches the leader, and how its followers reach it.
pub(super) struct LeaderRouting {
    /// Points to the current leader.
    leader: LeaderConnection,
    /// The leader within this process.
    local: Arc<Local>,
    links: Links,
    /// The link to the leader while this node is a follower.
    leader_link: Mutex<Option<Link>>,
    followers: FollowerRegistry,
}

impl LeaderRouting {
    pub(super) fn new(leader: LeaderConnection, local: Arc<Local>, links: Links, followers: FollowerRegistry) -> Self {
        Self { leader, local, links, leader_link: Mutex::default(), followers }
    }
}

impl Leadership {
    pub(super) fn new(
        node: u64,
        clock: Clock,
        raft: Node,
        shared_state: SharedState,
        routing: LeaderRouting,
        outbox: Arc<Outbox>,
        documents: watch::Receiver<Documents>,
    ) -> Self {
        Self {
            node,
            clock,
            raft,
            shared_state,
            routing,
            outbox,
            documents,
            elected: watch::channel(false).0,
            leading: watch::channel(false).0,
            serving: watch::channel(false).0,
            storing: watch::channel(false).0,
            service: watch::channel(ServiceState::Starting).0,
            has_caught_up: AtomicBool::new(false),
            leaderships: AtomicU64::new(0),
            losses: AtomicU64::new(0),
            lost: Notify::new(),
        }
    }

    /// Returns how many times this node became the leader.
    #[must_use]
    pub fn leaderships(&self) -> u64 {
        self.leaderships.load(Ordering::Relaxed)
    }

    /// Returns how many times the leader connection was lost. Messages delivered before a loss may have been
    /// redelivered since.
    #[must_use]
    #[inline]
    pub fn losses(&self) -> u64 {
        self.losses.load(Ordering::SeqCst)
    }

    /// Waits until the leader connection was lost more than `losses` times. Cancel safe.
    pub async fn lost_since(&self, losses: u64) {
        loop {
            let lost = self.lost.notified();
            if self.losses() > losses {
                return;
            }
            lost.await;
        }
    }

    /// Returns the current leader.
    #[inline]
    pub fn leader(&self) -> Arc<dyn Leader> {
        self.routing.leader.current()
    }

    /// Returns the link to the leader while this node is a follower.
    pub fn link_to_leader(&self) -> Option<Link> {
        self.routing.leader_link.lock().clone()
    }

    /// Waits until this node can serve calls.
    ///
    /// # Errors
    ///
    /// If it has no leader within ten seconds, or goes out of service meanwhile.
    pub async fn available(&self) -> Result<(), Unavailable> {
        self.wait_for(&self.serving).await
    }

    /// Like [`Self::available`], for a send. It need not wait until a new leader may deliver messages.
    ///
    /// # Errors
    ///
    /// [`Unavailable`] if no leader accepts sends in time.
    pub async fn available_for_sends(&self) -> Result<(), Unavailable> {
        self.wait_for(&self.storing).await
    }

    async fn wait_for(&self, stage: &watch::Sender<bool>) -> Result<(), Unavailable> {
        if *stage.borrow() {
            return Ok(());
        }

        // Boxed, because every send has this future, and few get here.
        if Box::pin(self.reaches_soon(stage)).await { Ok(()) } else { Err(self.why_unavailable()) }
    }

    async fn reaches_soon(&self, stage: &watch::Sender<bool>) -> bool {
        let reached = async {
            stage.subscribe().wait_for(|is_reached| *is_reached).await.ok();
        };

        // A client must learn that nothing was done before its connection is closed. Calls that start during an outage
        // come from this process, and wait so that their retries do not spin.
        let was_in_service = !matches!(self.service(), ServiceState::OutOfService(_));
        let timeout = async {
            run_without_stall(&self.clock, LEADER_TIMEOUT).await;
            self.service.subscribe().wait_for(|service| *service != ServiceState::CatchingUp).await.ok();
        };

        tokio::select! {
            biased;
            () = reached => true,
            () = timeout => false,
            () = self.wait_for_outage(), if was_in_service => false,
        }
    }

    /// Returns the conclusion of the last health check.
    #[inline]
    pub fn service(&self) -> ServiceState {
        *self.service.borrow()
    }

    /// Publishes the conclusion of a health check.
    pub fn set_service(&self, service: ServiceState) {
        self.service.send_if_modified(|current| std::mem::replace(current, service) != service);
    }

    /// Waits until a health check finds this node out of service. Cancel safe.
    pub async fn wait_for_outage(&self) {
        // `self` owns the sender, so this cannot fail.
        self.service.subscribe().wait_for(|service| matches!(service, ServiceState::OutOfService(_))).await.ok();
    }

    /// Returns the error for a call that did nothing because this node is not connected to a leader. A node whose disk
    /// hangs is suspended, and has given up that connection itself.
    pub fn why_unavailable(&self) -> Unavailable {
        match self.service() {
            _ if *self.raft.suspension().borrow() => Unavailable::DiskStalled,
            ServiceState::OutOfService(outage @ (Outage::DiskFull | Outage::Corrupt)) => outage.into(),
            _ => Unavailable::NotLeader,
        }
    }

    /// Returns whether this node can serve calls now.
    #[inline]
    pub fn is_serving(&self) -> bool {
        *self.serving.borrow()
    }

    /// Returns whether this node has applied everything that was committed before it started.
    pub fn has_caught_up(&self) -> bool {
        self.has_caught_up.load(Ordering::Acquire)
    }

    /// Waits until this node can serve calls, without a timeout.
    pub async fn wait_until_serving(&self) {
        let mut serving = self.serving.subscribe();
        // `self` owns the sender, so this cannot fail.
        serving.wait_for(|serving| *serving).await.ok();
    }

    /// Returns a watch of whether this node is the leader.
    #[must_use]
    pub fn leading(&self) -> watch::Receiver<bool> {
        self.leading.subscribe()
    }

    /// Waits until this node is the leader.
    pub async fn wait_until_leader(&self) {
        let mut leading = self.leading.subscribe();
        // `self` owns the sender, so this cannot fail.
        leading.wait_for(|leading| *leading).await.ok();
    }

    /// Waits until this node was elected, even if the protocol level does not let it serve yet.
    pub async fn wait_until_elected(&self) {
        // `self` owns the sender, so this cannot fail.
        self.elected.subscribe().wait_for(|elected| *elected).await.ok();
    }

    /// Returns whether this node is the leader.
    #[inline]
    pub fn is_leader(&self) -> bool {
        *self.leading.borrow()
    }

    /// Waits until this node has applied every write that was acknowledged before this call.
    ///
    /// # Errors
    ///
    /// [`Unavailable`] if no leader confirms the read.
    pub async fn barrier(&self) -> Result<(), Unavailable> {
        self.available().await?;

        let confirming = async {
            while let Err(error) = self.raft.read_barrier().await {
                tracing::debug!(%error, "read barrier failed");
                // The leader is lost, but this node has not noticed yet.
                self.clock.sleep(LEADER_RETRY_BACKOFF).await;
                self.available().await?;
            }
            Ok(())
        };

        tokio::select! {
            biased;
            confirmed = confirming => confirmed,
            () = run_without_stall(&self.clock, LEADER_TIMEOUT) => Err(self.why_unavailable()),
        }
    }

    /// Returns how many messages of a queue are stored and not in flight, including every write that was acknowledged
    /// before this call. Needs level 9.
    ///
    /// # Errors
    ///
    /// [`Unavailable`] if no leader responds in time.
    pub async fn ready_count(&self, queue: ChannelId) -> Result<u64, Unavailable> {
        let counting = async {
            loop {
                self.available().await?;

                // A request to a leader that hangs would not fail.
                let count = tokio::select! {
                    biased;
                    () = self.lost_since(self.losses()) => None,
                    count = self.request_ready_count(queue) => count,
                };
                match count {
                    Some(count) => return Ok(count),
                    None => self.clock.sleep(LEADER_RETRY_BACKOFF).await,
                }
            }
        };

        tokio::select! {
            biased;
            count = counting => count,
            () = run_without_stall(&self.clock, LEADER_TIMEOUT) => Err(self.why_unavailable()),
        }
    }

    async fn request_ready_count(&self, queue: ChannelId) -> Option<u64> {
        match self.link_to_leader() {
            Some(link) => link.call(CountReady { queue }).await.ok(),
            None => self.own_ready_count(queue).await,
        }
    }

    /// Counts the ready messages of a queue, if this node is the leader.
    pub(super) async fn own_ready_count(&self, queue: ChannelId) -> Option<u64> {
        // A follower may have applied and confirmed an entry that this node has not applied yet.
        self.raft.read_barrier().await.ok()?;

        self.shared_state.queues().ready_count(queue).filter(|_| self.is_leader())
    }

    /// Asks the leader how many consumers each queue has. Returns `None` if this node is the leader, or none responds.
    /// Needs level 9.
    pub async fn remote_consumer_counts(&self, queues: &[ChannelId]) -> Option<Vec<usize>> {
        let link = self.link_to_leader()?;

        // A request to a leader that hangs would not fail.
        tokio::select! {
            biased;
            () = self.lost_since(self.losses()) => None,
            counts = link.call(CountConsumers { queues: queues.to_vec() }) => counts.ok(),
        }
    }

    /// Counts the retry of a message that a consumer of this node holds against the rates of its queue, if they allow one
    /// soon. Returns `None` if no leader responds. Needs level 9.
    pub async fn retry_turn(&self, queue: ChannelId, sequence: u64) -> Option<RetryTurn> {
        let Some(link) = self.link_to_leader() else { return self.own_retry_turn(queue, sequence) };

        // A request to a leader that hangs would not fail.
        tokio::select! {
            biased;
            () = self.lost_since(self.losses()) => None,
            turn = link.call(ReserveRetry { queue, sequence }) => turn.ok(),
        }
    }

    /// Like [`Self::retry_turn`], if this node is the leader.
    pub(super) fn own_retry_turn(&self, queue: ChannelId, sequence: u64) -> Option<RetryTurn> {
        let may_deliver = self.is_leader() && self.leader().may_deliver();

        if may_deliver { self.shared_state.queues().retry_turn(queue, sequence) } else { None }
    }

    /// Keeps the outbox and deliveries connected to the current leader until the node stops.
    pub async fn follow_leadership(&self) {
        let mut status = self.raft.watch();
        let mut suspension = self.raft.suspension();
        let mut service = self.service.subscribe();
        let is_full = |service: &ServiceState| *service == ServiceState::OutOfService(Outage::DiskFull);
        loop {
            // A suspended or full node applies no entries, so its calls would never end.
            suspension.wait_for(|is_suspended| !is_suspended).await.ok();
            service.wait_for(|service| !is_full(service)).await.ok();
            let (leader, term) = leadership(&status.borrow_and_update());
            let serving = async {
                match leader {
                    Some(leader) if leader == self.node => self.lead_in(term).await,
                    Some(leader) => self.follow(leader, term).await,
                    None => std::future::pending().await,
                }
            };
            let moved = status.wait_for(|status| leadership(status) != (leader, term));
            let suspended = async {
                tokio::select! {
                    biased;
                    _ = suspension.wait_for(|is_suspended| *is_suspended) => {}
                    _ = service.wait_for(is_full) => {}
                }
                self.withdraw_claims(term);
            };
            tokio::select! {
                biased;
                () = self.outbox.broken() => {}
                () = suspended => {}
                closed = moved => if closed.is_err() { return self.depose() },
                () = serving => {}
            }
            self.depose();
            if leader.is_some() {
                self.clock.sleep(LEADER_RETRY_BACKOFF).await;
            }
        }
    }

    /// Lets the leader redeliver what this node's clients hold, because they cannot settle it here.
    fn withdraw_claims(&self, term: u64) {
        if let Some(link) = self.link_to_leader() {
            link.notify(Notification::Claims(Claims { term, held: Vec::new(), received: Vec::new() }));
        }
    }

    /// Acts as the leader until the future is dropped. Returns if the outbox fails first, so that the caller retries.
    async fn lead_in(&self, term: u64) {
        // Apply everything that earlier leaders committed before starting.
        self.catch_up().await;
        let Self { routing, outbox, .. } = self;
        debug_assert!(self.link_to_leader().is_none(), "a node leaves its former leader before it leads");
        if routing.followers.is_new(term) {
            self.shared_state.failover().prepare_to_lead(self.node);
        }
        routing.followers.begin(term);
        self.open_outbox();
        self.elected.send(true);
        self.start_storing().await;

        // Do not redeliver messages that this node settled under earlier leaders, or that other nodes hold.
        if outbox.applied().await.is_err() {
            return;
        }

        self.wait_for_claims(term).await;
        self.start_leading();
        tracing::info!(term, "this node is now the leader");
        std::future::pending().await
    }

    /// Waits until the other nodes have claimed what their clients hold, except those that seem unreachable.
    async fn wait_for_claims(&self, term: u64) {
        let status = self.raft.status();
        let others: Vec<u64> = status.members().map(|(node, _)| node).filter(|node| *node != self.node).collect();
        // A process that has exited, or is about to, has no clients.
        let is_gone = |node| self.routing.links.has_exited(node) || self.routing.followers.has_left(node);
        let running = others.iter().filter(|node| !is_gone(**node)).count();

        // A node's silence counts from its last response, not from the election. A leader that was replaced because it
        // fell silent has used up most of its time, while one that handed over has all of it.
        let stretch = |timeout| self.raft.stretch(timeout);
        let window = stretch(CLAIM_TIMEOUT);
        let is_responsive =
            |node| self.routing.links.received_within(node, window) || self.raft.responded_within(node, window);
        self.routing.followers.all_claimed(term, others.len(), running, is_responsive, stretch, &self.clock).await;
    }

    /// Follows `leader` until the link to it ends, the outbox fails, or this process stalls.
    async fn follow(&self, leader: u64, term: u64) {
        let Self { routing, outbox, clock, shared_state, node, .. } = self;
        debug_assert!(!*self.elected.borrow() && !*self.leading.borrow(), "a node gives up leading before it follows");
        debug_assert!(!outbox.is_open(), "the outbox sends nothing to a new leader before this node has caught up");

        let link = routing.links.wait_for_link(leader).await;
        if link.call(Register { term }).await.is_err() {
            return;
        }
        let remote = Arc::new(Remote::new(link.clone(), shared_state.clone(), clock.clone(), *node));
        let _guard = RemoteLeaderGuard::new(routing, &link, &remote);
        // The leader waits for these claims before it delivers anything.
        let (held, received) = shared_state.failover().prepare_to_follow(*node);
        remote.claim_all(term, held, received);
        let following = async {
            self.catch_up().await;
            self.open_outbox();
            self.start_storing().await;
            if outbox.applied().await.is_err() {
                return;
            }

            let lost = shared_state.failover().release_unsettled(*node, || outbox.take_unsettled());
            for (channel, sequences) in lost {
                remote.release(*node, channel, &mut sequences.into_iter());
            }

            debug_assert!(self.link_to_leader().is_some(), "a follower serves only while it has a link to its leader");
            self.serving.send(true);
            tracing::info!(term, leader = routing.links.name_of(leader), "this node is now a follower");
            link.ended().await;
        };
        tokio::select! {
            biased;
            () = remote.wait_for_stall() => {
                tracing::info!(leader = routing.links.name_of(leader), "this node stalled; reconnecting to the leader");
                // Otherwise the next batch would go to this node itself, and its rejection would cause another reconnect.
                outbox.close();
            }
            () = following => {}
        }
    }

    /// Waits until this node has applied everything that was committed before the call.
    async fn catch_up(&self) {
        while let Err(error) = self.raft.read_barrier().await {
            tracing::debug!(%error, "no leader is confirmed yet");
            self.clock.sleep(LEADER_RETRY_BACKOFF).await;
        }
    }

    /// Lets the outbox send, continuing after this node's last applied batch.
    fn open_outbox(&self) {
        self.outbox.open(self.shared_state.read(|state| state.last_batch(self.node)));
    }

    /// Accepts sends as soon as the cluster has [`MIN_LEVEL`]. Nothing outside the state machine checks for a lower one.
    async fn start_storing(&self) {
        let is_raised = |documents: &Documents| documents.level() >= MIN_LEVEL;
        if !is_raised(&self.documents.borrow()) {
            let mut documents = self.documents.clone();
            while !matches!(self.clock.timeout(LEADER_TIMEOUT, documents.wait_for(is_raised)).await, Ok(Ok(_))) {
                tracing::warn!("this node serves no clients, because {}", Outage::OldProtocol);
                self.clock.sleep(LEADER_RETRY_BACKOFF).await;
            }
        }

        self.has_caught_up.store(true, Ordering::Release);
        self.storing.send(true);
    }

    /// Starts delivering messages and serving reads.
    fn start_leading(&self) {
        self.shared_state.failover().start_delivering(self.node, || self.outbox.take_unsettled());
        self.leading.send(true);
        self.serving.send(true);
        self.leaderships.fetch_add(1, Ordering::Relaxed);
    }

    /// Resumes after [`Leadership::depose`] while this node is still the Raft leader.
    pub fn resume(&self) {
        self.open_outbox();
        self.elected.send(true);
        self.storing.send(true);
        self.start_leading();
    }

    /// Stops serving calls and wakes every waiting poll.
    pub fn depose(&self) {
        self.losses.fetch_add(1, Ordering::SeqCst);
        self.lost.notify_waiters();
        self.elected.send(false);
        self.leading.send(false);
        self.serving.send(false);
        self.storing.send(false);
        self.routing.followers.end();
        self.outbox.close();
        self.shared_state.failover().stop_delivering();
    }
}

/// Returns the leader and the term.
fn leadership(status: &Status) -> (Option<u64>, u64) {
    // This node does not count as the leader until it has been elected.
    let leads = status.leader.filter(|leader| *leader != status.node || status.is_leader());
    (leads, status.term)
}

/// Points the leader connection to another node until it is dropped.
struct RemoteLeaderGuard<'a> {
    routing: &'a LeaderRouting,
    remote: Arc<Remote>,
}

impl<'a> RemoteLeaderGuard<'a> {
    fn new(routing: &'a LeaderRouting, link: &Link, remote: &Arc<Remote>) -> Self {
        *routing.leader_link.lock() = Some(link.clone());
        routing.leader.switch_to(Arc::clone(remote) as Arc<dyn Leader>);
        Self { routing, remote: Arc::clone(remote) }
    }
}

impl Drop for RemoteLeaderGuard<'_> {
    fn drop(&mut self) {
        *self.routing.leader_link.lock() = None;
        self.routing.leader.switch_to(Arc::clone(&self.routing.local) as Arc<dyn Leader>);
        self.remote.end();
    }
}

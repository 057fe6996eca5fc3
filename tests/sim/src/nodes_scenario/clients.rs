//! Code shared by all queue clients, and the client that purges and deletes a channel.
//!
//! A client runs in the same task of the node that serves its call or stream. It therefore sees each response at the
//! instant it is sent, and dies with the node.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use kubemq_broker::{Kind, Name, Operation};
use kubemq_port_kubemq::api::KubemqApi as _;
use kubemq_proto::kubemq::{AckAllQueueMessagesRequest, QueueMessage, QueueMessagePolicy};
use kubemq_proto::strings::Rejection;
use kubemq_raft::ClockOffset;
use kubemq_replica::connection::Connection;
use kubemq_runtime::Random;
use kubemq_status::Outage;

use super::{CHANNELS, DEAD_LETTERS, Running, SCRATCH, SINGLE_CONSUMER, Scenario, events};
use crate::excuses::Excuse;
use crate::oracle::{
    ChannelNumber, Expiry, Hold, Id, Leadership, Observation, Outcome, PendingSettlement, Recipient, Sent, Settle,
    body, id_of,
};

/// The client id of all queue clients.
pub(super) const CLIENT: &str = "simulated";
/// The longest that a poll of the workload keeps a message before it responds: its wait, and the time to read bodies.
const MAX_POLL_NANOS: u64 = 3_000_000_000;
/// How often a client checks why its node is out of service.
const OUTAGE_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Returns all clients of a run.
pub(super) fn all(scenario: &Scenario, until: u64) -> Vec<BoxFuture<'static, ()>> {
    let mut clients: Vec<BoxFuture<'static, ()>> = Vec::new();
    for number in 1..=3 {
        clients.push(Box::pin(Client::new(scenario, "producer", number, until).produce()));
    }
    for number in 0..4 {
        clients.push(Box::pin(Client::new(scenario, "reader", number, until).consume_queues(None)));
    }
    for channel in [SINGLE_CONSUMER, DEAD_LETTERS] {
        clients.push(Box::pin(Client::new(scenario, "reader of", channel as u64, until).consume_queues(Some(channel))));
    }
    for number in 0..2 {
        clients.push(Box::pin(Client::new(scenario, "receiver", number, until).receive()));
    }
    clients.push(Box::pin(Client::new(scenario, "cleaner", 1, until).clean()));
    clients.extend(events::all(scenario, until));
    clients
}

#[derive(Clone)]
pub(super) struct Client {
    pub(super) scenario: Scenario,
    pub(super) rng: Random,
    pub(super) number: u64,
    until: u64,
}

impl Client {
    pub(super) fn new(scenario: &Scenario, role: &str, number: u64, until: u64) -> Self {
        let rng = scenario.cluster.world().random(&format!("{role} {number}"));
        Self { scenario: scenario.clone(), rng, number, until }
    }

    pub(super) fn below(&self, bound: u64) -> usize {
        usize::try_from(self.rng.below(bound)).unwrap_or(0)
    }

    /// Picks the node to connect to. Half of the time it picks the leader on purpose.
    pub(super) fn node(&self) -> usize {
        let any = self.scenario.cluster.random_node(&self.rng);
        if self.rng.below(2) == 0 { any } else { self.scenario.cluster.leader().unwrap_or(any) }
    }

    pub(super) fn is_running(&self) -> bool {
        self.scenario.cluster.world().now() < self.until
    }

    pub(super) async fn sleep_up_to(&self, max_millis: u64) {
        let delay = Duration::from_micros(self.rng.below(1000 * max_millis) + 1);
        self.scenario.cluster.world().sleep(delay).await;
    }

    /// Consumes from queues over streams, as most clients do. If a channel is given, consumes only from that one.
    pub(super) async fn consume_queues(self, only: Option<ChannelNumber>) {
        while self.is_running() {
            let channel = only.unwrap_or_else(|| self.below(3));
            match self.rng.below(12) {
                0 => self.peek(channel).await,
                // Leaving such a stream counts as a receive, even for a message that the client never saw, so the order
                // could not be checked.
                1..4 if channel != SINGLE_CONSUMER => self.hold_one(channel).await,
                _ => self.consume(channel).await,
            }
            self.sleep_up_to(15).await;
        }
    }

    /// Purges, deletes and recreates the scratch channel, and sometimes receives from it.
    async fn clean(self) {
        while self.is_running() {
            self.sleep_up_to(1_500).await;
            self.scenario.oracle.lock().may_be_purged(SCRATCH);
            let (action, node) = (self.rng.below(4), self.node());
            let done = self.scenario.run_client(node, Duration::from_secs(5), move |context| async move {
                let replica = context.running.node.replica();
                let change = |operation: Operation| replica.proposer().submit(vec![operation.to_bytes()]);
                let channel = Name::new(CHANNELS[SCRATCH]).ok()?;
                match action {
                    0 => {
                        let (client_id, channel) = (CLIENT.to_owned(), CHANNELS[SCRATCH].to_owned());
                        let all = AckAllQueueMessagesRequest { client_id, channel, ..Default::default() };
                        return Some(
                            context.running.node.session().kubemq().ack_all_messages(all).await.ok()?.affected_messages,
                        );
                    }
                    1 => drop(change(Operation::Delete { kind: Kind::Queue, channel }).await.ok()?),
                    2 => drop(change(Operation::Create { kind: Kind::Queue, channel }).await.ok()?),
                    _ => drop(context.receive_auto_ack(SCRATCH, 20).await.ok()?),
                }
                Some(0)
            });
            if let Some(Some(purged)) = done.await {
                self.scenario.oracle.lock().stats.purged += purged;
            }
            // The operation may have removed any message sent so far.
            self.scenario.oracle.lock().may_be_purged(SCRATCH);
        }
    }
}

impl Scenario {
    /// Runs one call or stream at `node`, up to the timeout. Returns `None` if there was no response.
    pub(super) async fn run_client<T, F>(
        &self,
        node: usize,
        timeout: Duration,
        handler: impl FnOnce(ClientContext) -> F,
    ) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let scenario = self.clone();
        self.cluster.call(node, timeout, move |running| handler(ClientContext { scenario, running, node })).await
    }
}

/// A client's context while it is connected to a node.
#[derive(Clone)]
pub(super) struct ClientContext {
    pub(super) scenario: Scenario,
    pub(super) running: Running,
    pub(super) node: usize,
}

/// The state of a node when a client sent it a request for messages.
#[derive(Clone, Copy)]
pub(super) struct Requested {
    pub(super) recipient: Recipient,
    /// Cluster time.
    pub(super) time: u64,
    offset: ClockOffset,
}

/// Settlements that were requested together.
pub(super) struct SettlementBatch {
    settle: Settle,
    pending: Vec<PendingSettlement>,
}

impl ClientContext {
    /// Runs the client's side of a consumer's stream, unless the node goes out of service for a full disk. The node then
    /// gives up the messages of its clients, and its ports close their connections. The simulation has no ports.
    pub(super) async fn until_disconnected<T>(
        &self,
        connection: &Connection,
        client: impl Future<Output = T>,
    ) -> Option<T> {
        let replica = self.running.node.replica();
        let disconnected = async {
            loop {
                replica.leadership().wait_for_outage().await;
                if replica.status().outage() == Some(Outage::DiskFull) {
                    return connection.mark_lost();
                }

                self.running.runtime.clock.sleep(OUTAGE_CHECK_INTERVAL).await;
            }
        };

        tokio::select! {
            biased;
            // The outage ends waiting Gets. Their messages count as delivered, so the client reads them first.
            result = client => Some(result),
            () = disconnected => None,
        }
    }

    /// Returns the leader, as far as this node knows.
    pub(super) fn leadership(&self) -> Leadership {
        self.running.leadership(self.node)
    }

    /// Returns cluster time at this node.
    fn time(&self) -> u64 {
        self.running.node.gateway().time().now().0
    }

    /// Records the state of the node for a request that is sent now.
    pub(super) fn request(&self) -> Requested {
        let requested = self.scenario.cluster.world().now();
        let recipient = Recipient { node: self.node, leadership: self.leadership(), requested };
        Requested { recipient, time: self.time(), offset: self.running.node.gateway().time().offset() }
    }

    /// Fails the run because a client received an impossible response.
    pub(super) fn fail(&self, reason: impl Into<String>) {
        self.scenario.cluster.world().fail(reason);
    }

    /// Returns whether `error` is the one that the manual allows for a corrupt message while another node is unreachable.
    pub(super) fn excuse_unreadable(&self, error: &str) -> bool {
        let cluster = &self.scenario.cluster;
        if !error.ends_with(&Rejection::Unreadable.to_string()) || cluster.corrupt_node() != Some(self.node) {
            return false;
        }

        let now = cluster.world().now();
        let poll = now.saturating_sub(MAX_POLL_NANOS)..=now;
        let is_unreachable = |node| {
            cluster.running(node).is_none()
                || cluster.world().outages().between(node, self.node).any(|outage| outage.overlaps(&poll))
        };

        let is_excused = cluster.nodes().into_iter().filter(|node| *node != self.node).any(is_unreachable);
        if is_excused {
            self.scenario.oracle.lock().excuses.record(Excuse::UnreadableDuringOutage);
        }
        is_excused
    }

    /// Converts the messages of a response from `channel` to observations. Fails the run and returns `None` if one of
    /// them was never sent.
    pub(super) fn observations(
        &self,
        channel: ChannelNumber,
        messages: &[QueueMessage],
        request: Requested,
    ) -> Option<Vec<Observation>> {
        let now = self.scenario.cluster.world().now();
        let offset = self.running.node.gateway().time().offset();
        let received = self.time();
        let at_follower = self.leadership().node != self.node;
        // The node's cluster time may have stepped back if it has heard from another leader since the request.
        let taken = request.time.min(received);
        let expiry = |shown| match shown {
            0 => Expiry::Never,
            _ if offset != request.offset => Expiry::Unchecked(Excuse::ExpiryUncheckedAfterClockStep),
            _ => Expiry::At { expires: offset.to_cluster_time(shown), taken, received, at_follower },
        };
        let observation = |message| observation(channel, message, now, expiry);
        let observations: Option<Vec<Observation>> = messages.iter().map(observation).collect();
        if observations.is_none() {
            self.fail(format!(
                "a response from {} contains a message that was never sent: {messages:?}",
                CHANNELS[channel]
            ));
        }
        observations
    }

    /// Reports delivered messages that the client has to settle to the oracle. Returns `None` if the oracle rejects the
    /// delivery.
    pub(super) fn delivered_for_settlement(
        &self,
        channel: ChannelNumber,
        messages: &[QueueMessage],
        mut request: Requested,
    ) -> Option<Vec<Hold>> {
        // A poll moves on to the next leader, and starts over there.
        request.recipient.leadership = self.leadership();
        let is_current =
            self.scenario.oracle.lock().check_leader(request.recipient, self.scenario.cluster.world().now());
        is_current.map_err(|reason| self.fail(reason)).ok()?;
        self.delivered(channel, messages, request)
    }

    /// Reports the messages of a response to the oracle. Returns `None`, and fails the run, if it rejects one.
    pub(super) fn delivered(
        &self,
        channel: ChannelNumber,
        messages: &[QueueMessage],
        request: Requested,
    ) -> Option<Vec<Hold>> {
        let observations = self.observations(channel, messages, request)?;
        let world = self.scenario.cluster.world();
        if !observations.is_sorted_by(|one, next| one.sequence < next.sequence) {
            let sequences: Vec<u64> = observations.iter().map(|observation| observation.sequence).collect();
            let (name, node) = (CHANNELS[channel], self.node);
            self.fail(format!(
                "a response from {name} at node {node} has duplicate or out-of-order messages: {sequences:?}"
            ));
            return None;
        }
        let deliver = |observation: &Observation| {
            let Observation { id, sequence, count, .. } = observation;
            world.trace(
                self.node,
                format_args!("receive {id:x} from channel {channel} as sequence {sequence} count {count}"),
            );
            let (mut oracle, outages) = (self.scenario.oracle.lock(), world.outages());
            let hold = oracle.delivered(observation, request.recipient, &outages)?;
            if channel == SINGLE_CONSUMER {
                oracle.in_order(&hold, &outages)?;
            }
            Ok(hold)
        };
        let holds: Result<_, String> = observations.iter().map(deliver).collect();
        holds.map_err(|reason| self.fail(reason)).ok()
    }

    /// Moves the time of a request up to the earliest at which its poll can have taken a message. This holds for a
    /// response that waited for nothing but the poll.
    pub(super) fn within_poll(&self, request: Requested) -> Requested {
        let now = self.time();
        // A poll holds its messages while it waits for more, and therefore for as long as its node is stalled.
        if self.scenario.cluster.world().stalled_within(self.node, now.saturating_sub(request.time)) {
            return request;
        }
        Requested { time: now.saturating_sub(MAX_POLL_NANOS).max(request.time), ..request }
    }

    /// Reports to the oracle that messages are about to be settled.
    pub(super) fn settling(&self, settle: Settle, messages: &[Hold]) -> SettlementBatch {
        let now = self.scenario.cluster.world().now();
        let mut oracle = self.scenario.oracle.lock();
        let pending = messages.iter().filter_map(|hold| oracle.settling(hold, settle, now)).collect();
        SettlementBatch { settle, pending }
    }

    /// Reports the outcome of a settlement to the oracle, as far as the client knows it.
    pub(super) fn settled(&self, settling: SettlementBatch, outcome: Outcome) {
        let SettlementBatch { settle, pending } = settling;
        for pending in pending {
            let id = pending.id;
            self.scenario.cluster.world().trace(self.node, format_args!("{settle:?} {id:x}: {outcome:?}"));
            let checked = self.scenario.oracle.lock().settled(&pending, outcome, self.scenario.cluster.world().now());
            self.scenario.check(checked);
        }
    }

    /// Reports to the oracle that messages were released without being settled.
    pub(super) fn released(&self, messages: &[Hold]) {
        let mut oracle = self.scenario.oracle.lock();
        for hold in messages {
            oracle.released(hold);
        }
    }
}

/// Returns the outcome that a client can infer from an error message, or `None` if no client should ever get this
/// error.
pub(super) fn outcome_of(error: &str) -> Option<Outcome> {
    let matches_error = |rejection: Rejection| error.ends_with(&rejection.to_string());
    let not_done = [
        Rejection::NoLeader,
        Rejection::DiskStalled,
        Rejection::CatchingUp,
        Rejection::NoSpace,
        Rejection::IndexFull,
        Rejection::Undelivered,
    ];

    let outages = [Outage::DiskFull, Outage::Corrupt, Outage::NoPeerConnection, Outage::NoKeysOrPolicy];
    let out_of_service = outages.map(|outage| Rejection::OutOfService(outage.to_string()));

    if not_done.into_iter().chain(out_of_service).any(matches_error) {
        Some(Outcome::NotDone)
    } else {
        (matches_error(Rejection::OutcomeUnknown) || matches_error(Rejection::PublishTimeout))
            .then_some(Outcome::Unknown)
    }
}

pub(super) fn to_wire(id: Id, sent: &Sent) -> QueueMessage {
    let policy = QueueMessagePolicy {
        expiration_seconds: i32::try_from(sent.expiration).unwrap_or(0),
        delay_seconds: i32::try_from(sent.delay).unwrap_or(0),
        max_receive_count: i32::try_from(sent.max_receive).unwrap_or(0),
        max_receive_queue: sent.dead_letter.map(|channel| CHANNELS[channel].to_owned()).unwrap_or_default(),
    };
    QueueMessage {
        client_id: CLIENT.to_owned(),
        channel: CHANNELS[sent.channel].to_owned(),
        body: Bytes::from(body(id, sent.size)),
        tags: [("b", "2"), ("a", "1")].map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
        policy: Some(policy),
        ..QueueMessage::default()
    }
}

/// Returns the id of a message, or `None` if it is not an intact message of the workload.
pub(super) fn identify(message: &QueueMessage) -> Option<Id> {
    id_of(&message.body).filter(|_| message.tags.len() == 2 && message.client_id == CLIENT)
}

/// Returns what a client observes about a message from `channel`, or `None` if the message was never sent.
fn observation(
    channel: ChannelNumber,
    message: &QueueMessage,
    now: u64,
    expiry: impl Fn(u64) -> Expiry,
) -> Option<Observation> {
    let id = identify(message).filter(|_| message.channel == CHANNELS[channel])?;
    let attributes = message.attributes.as_ref()?;
    Some(Observation {
        id,
        channel,
        permanent_channel: channel != SCRATCH,
        sequence: attributes.sequence,
        count: u32::try_from(attributes.receive_count).ok()?,
        now,
        expiry: expiry(u64::try_from(attributes.expiration_at).ok()?),
    })
}

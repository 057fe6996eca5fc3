//! Consumers on the downstream stream. They use every kind of settlement and every way to disconnect.
//!
//! A consumer infers only what any client may: a settlement is confirmed once a later Get on the same stream gets its
//! response, or the stream ends cleanly, with no error reported before that.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{join, stream};
use kubemq_gateway::Caller;
use kubemq_gateway::stream::Ended;
use kubemq_port_kubemq::api::{ClientProfile, downstream};
use kubemq_proto::framed::Framed;
use kubemq_proto::kubemq::{
    QueuesDownstreamRequest as Request, QueuesDownstreamRequestType as Type, QueuesDownstreamResponse as Response,
};
use kubemq_replica::connection::Connection;
use kubemq_replica::response_budget::MemoryReservation;
use kubemq_runtime::sync::mpsc;
use kubemq_runtime::{Instant, OnFailure, Runtime};

use super::clients::{CLIENT, Client, ClientContext, Requested, SettlementBatch, outcome_of};
use super::producers::Broken;
use super::receivers::PendingAutoAck;
use super::{AT_MOST_ONCE, CHANNELS, SINGLE_CONSUMER};
use crate::oracle::{ChannelNumber, Hold, Outcome, Settle, ShortPoll};
use crate::run::PlantedBug;

/// The capacity of the request buffer, which is more than any consumer sends.
const REQUEST_BUFFER: usize = 1024;
/// The capacity of the response buffer.
const RESPONSE_BUFFER: usize = 4;
/// The maximum duration of a stream.
const STREAM_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the planted bug delays requests other than Get.
const PLANTED_DELAY: Duration = Duration::from_millis(5);

type Requests = mpsc::Sender<Result<Request, Broken>>;

/// How a consumer behaves on one stream, drawn before the stream starts.
#[derive(Clone, Copy)]
struct Behavior {
    /// The percentages of messages that are acked, nacked and requeued. The rest are not settled.
    ack: u64,
    nack: u64,
    requeue: u64,
    think_time: Duration,
    /// The total number of Gets, and how many are outstanding at a time.
    gets: usize,
    concurrent_gets: usize,
    /// The consumer leaves after this long, even with requests outstanding.
    duration: Duration,
    ending: Ending,
}

/// How a consumer ends its stream.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ending {
    /// It closes its sending side and reads the remaining responses.
    Clean,
    /// It disappears without closing the stream.
    Silent,
    /// Its request stream fails with an error.
    Broken,
}

impl Client {
    /// Opens one stream and sends several Gets on it.
    pub(super) async fn consume(&self, channel: ChannelNumber) {
        let solo = channel == SINGLE_CONSUMER;
        let behavior = Behavior {
            ack: if solo { 80 } else { 60 },
            nack: if solo { 0 } else { 20 },
            requeue: if solo { 0 } else { 8 },
            think_time: match self.rng.below(20) {
                0 => Duration::from_millis(self.rng.below(3_000)),
                _ => Duration::from_micros(self.rng.below(20_000)),
            },
            gets: 1 + self.below(12),
            // Two outstanding Gets may complete in either order.
            concurrent_gets: if solo { 1 } else { 1 + self.below(2) },
            duration: Duration::from_millis(500 + self.rng.below(10_000)),
            ending: match self.rng.below(4) {
                0 => Ending::Silent,
                1 => Ending::Broken,
                _ => Ending::Clean,
            },
        };
        let (client, node) = (self.clone(), self.node());
        self.scenario
            .run_client(node, STREAM_TIMEOUT, move |context| client.run_stream(context, channel, behavior))
            .await;
    }

    async fn run_stream(self, context: ClientContext, channel: ChannelNumber, behavior: Behavior) {
        let (requests, mut incoming) = mpsc::channel(REQUEST_BUFFER);
        let (sender, responses) = mpsc::channel(RESPONSE_BUFFER);
        let incoming = stream::poll_fn(move |cx| incoming.poll_recv(cx));
        let connection = Connection::default();
        let caller = Caller { connection: connection.clone(), ..Caller::default() };
        let session = context.running.node.gateway().session(caller);
        let served = downstream::serve(&session, ClientProfile::default(), incoming, sender, Arc::default());
        let is_planted = context.scenario.planted_bug == PlantedBug::EarlyResponse;
        let others =
            if is_planted { delaying_sender(&context.running.runtime, requests.clone()) } else { requests.clone() };
        let consumer = Consumer {
            client: self,
            context: context.clone(),
            channel,
            behavior,
            connection: connection.clone(),
            taken: Vec::new(),
            requests: Some((requests, others)),
            last: 0,
            gets: BTreeMap::new(),
            open: VecDeque::new(),
            kept: Vec::new(),
            settling: VecDeque::new(),
            expected_offsets: BTreeMap::new(),
        };
        let (ended, consumer) = join!(served, context.until_disconnected(&connection, consumer.run(responses)));
        if let (Ok(Ended::Finished), Some(mut consumer)) = (ended, consumer) {
            consumer.confirm_before(u64::MAX);
            if !consumer.gets.is_empty() {
                context.fail(format!("a stream ended cleanly without responses to Gets {:?}", consumer.gets.keys()));
            }
        }
    }
}

/// The planted bug: returns a sender that delays requests, so that Gets overtake settlements that were sent before
/// them.
fn delaying_sender(runtime: &Runtime, requests: Requests) -> Requests {
    let (sender, mut delayed) = mpsc::channel(REQUEST_BUFFER);
    let clock = runtime.clock.clone();
    let forward = async move {
        while let Some(request) = delayed.recv().await {
            clock.sleep(PLANTED_DELAY).await;
            requests.send(request).await.ok();
        }
    };
    drop(runtime.tasks.spawn("passed by", OnFailure::StopNode, forward));
    sender
}

/// An outstanding Get.
struct Get {
    request: Requested,
    /// How many messages it requests.
    max: usize,
    /// Settlements preceded it, and its response may have waited for them.
    waits: bool,
    /// Set if its messages are acknowledged before the response is sent.
    auto_ack: Option<PendingAutoAck>,
}

/// The messages from one Get, held until the consumer's think time is over.
struct Transaction {
    id: String,
    messages: Vec<Hold>,
    settle_at: Instant,
}

struct Consumer {
    client: Client,
    context: ClientContext,
    channel: ChannelNumber,
    behavior: Behavior,
    connection: Connection,
    /// Every delivery that it has received.
    taken: Vec<Hold>,
    /// The senders for Gets and for all other requests. They are the same unless a bug is planted.
    requests: Option<(Requests, Requests)>,
    /// The number of the last request.
    last: u64,
    gets: BTreeMap<u64, Get>,
    open: VecDeque<Transaction>,
    /// Deliveries that it never settles and holds until the stream ends.
    kept: Vec<Hold>,
    /// Settlements whose outcome it does not know yet, with their request numbers.
    settling: VecDeque<(u64, SettlementBatch)>,
    /// The unsettled sequences that it expects in the response to each `ActiveOffsets` request.
    expected_offsets: BTreeMap<u64, Vec<i64>>,
}

impl Consumer {
    async fn run(mut self, mut responses: mpsc::Receiver<(Framed, MemoryReservation)>) -> Self {
        let clock = self.context.running.runtime.clock.clone();
        let deadline = clock.now() + self.behavior.duration;
        for _ in 0..self.behavior.concurrent_gets {
            self.get();
        }
        while !(self.gets.is_empty() && self.open.is_empty()) {
            let next = self.open.front().map_or(deadline, |oldest| oldest.settle_at.min(deadline));
            tokio::select! {
                biased;
                response = responses.recv() => match response {
                    Some((response, _)) => self.on_encoded_response(&response),
                    None => return self,
                },
                () = clock.sleep_until(next) => {
                    if next == deadline {
                        break;
                    }
                    self.settle_oldest();
                    self.get();
                }
            }
        }
        if self.behavior.ending != Ending::Clean && self.client.rng.below(2) == 0 {
            self.connection.mark_lost();
        }
        match (self.behavior.ending, self.requests.take()) {
            (Ending::Silent, _) => return self,
            // The node reads the earlier requests before it sees the error.
            (Ending::Broken, Some((requests, _))) => drop(requests.try_send(Err(Broken))),
            _ => {}
        }
        while let Some((response, _)) = responses.recv().await {
            self.on_encoded_response(&response);
        }
        self
    }

    /// Sends a request and returns its number.
    fn send_request(&mut self, kind: Type, request: Request) -> u64 {
        self.last += 1;
        let request = Request {
            request_id: self.last.to_string(),
            client_id: CLIENT.to_owned(),
            request_type_data: kind.into(),
            ..request
        };
        if let Some((gets, others)) = &self.requests {
            let sender = if kind == Type::Get { gets } else { others };
            // Requests on a closed stream are dropped.
            sender.try_send(Ok(request)).ok();
        }
        self.last
    }

    fn get(&mut self) {
        if self.behavior.gets == 0 || self.requests.is_none() {
            return;
        }
        self.behavior.gets -= 1;
        let (max, rng) = (1 + self.client.below(12), &self.client.rng);
        let (auto_ack, wait) = (self.channel == AT_MOST_ONCE && rng.below(2) == 0, rng.below(1_500));
        let request = Request {
            channel: CHANNELS[self.channel].to_owned(),
            max_items: i32::try_from(max).unwrap_or(0),
            wait_timeout: i32::try_from(wait).unwrap_or(0),
            auto_ack,
            ..Request::default()
        };
        let get = Get {
            request: self.context.request(),
            max,
            waits: !self.settling.is_empty(),
            auto_ack: auto_ack.then(|| self.context.pending_auto_ack(self.channel, max)),
        };
        let number = self.send_request(Type::Get, request);
        self.gets.insert(number, get);
    }

    fn on_encoded_response(&mut self, response: &Framed) {
        match response.decode() {
            Ok(responses) => responses.iter().for_each(|response| self.on_response(response)),
            Err(error) => self.context.fail(format!("a response does not decode: {error}")),
        }
    }

    fn on_response(&mut self, response: &Response) {
        let number = response.ref_request_id.parse().unwrap_or(0);
        if let Some(get) = self.gets.remove(&number) {
            self.on_get_response(number, get, response);
        } else if let Some(expected) = self.expected_offsets.remove(&number) {
            if response.is_error || response.active_offsets != expected {
                self.context.fail(format!("expected {expected:?} to be unsettled, but the response is {response:?}"));
            }
        } else {
            let at = self.settling.iter().position(|(settling, _)| *settling == number);
            let rejected = at.and_then(|at| self.settling.remove(at));
            match rejected.zip(outcome_of(&response.error).filter(|_| response.is_error)) {
                Some(((_, settling), outcome)) => self.context.settled(settling, outcome),
                None => self.context.fail(format!("unexpected response to request {number}: {response:?}")),
            }
        }
    }

    fn on_get_response(&mut self, number: u64, get: Get, response: &Response) {
        self.poll_ended(&get, Some(response));
        let is_auto_ack = get.auto_ack.is_some();
        if let Some(pending) = get.auto_ack {
            pending.arrived();
        }
        if response.is_error {
            if outcome_of(&response.error).is_none() && !self.context.excuse_unreadable(&response.error) {
                self.context.fail(format!("a Get was rejected: {}", response.error));
            }
            self.behavior.gets = 0;
            return;
        }
        self.confirm_before(number);
        if response.messages.is_empty() {
            // Without a leader there is nothing to receive.
            if !self.context.running.node.gateway().status().is_ready() {
                self.behavior.gets = 0;
            }
            return self.get();
        }
        if is_auto_ack {
            self.context.record_auto_acked(self.channel, &response.messages, get.request);
            return self.get();
        }
        let request = if get.waits { get.request } else { self.context.within_poll(get.request) };
        let Some(messages) = self.context.delivered_for_settlement(self.channel, &response.messages, request) else {
            return;
        };
        self.taken.extend(&messages);
        let settle_at = self.context.running.runtime.clock.now() + self.behavior.think_time;
        self.open.push_back(Transaction { id: response.transaction_id.clone(), messages, settle_at });
    }

    /// Reports a poll of the ordered channel that ended with fewer messages than it requested.
    fn poll_ended(&self, get: &Get, response: Option<&Response>) {
        let received = response.map_or(0, |response| response.messages.len());
        if self.channel == SINGLE_CONSUMER && received < get.max {
            let ended = self.context.scenario.cluster.world().now();
            let poll = ShortPoll {
                recipient: get.request.recipient,
                ended,
                missing: get.max - received,
                is_canceled: response.is_none(),
            };
            self.context.scenario.oracle.lock().polled_short(poll);
        }
    }

    /// Confirms all settlements before request `number`. The node would have reported any failure by now.
    fn confirm_before(&mut self, number: u64) {
        while let Some((_, settling)) = self.settling.pop_front_if(|(settling, _)| *settling < number) {
            self.context.settled(settling, Outcome::Done);
        }
    }

    fn settle_oldest(&mut self) {
        let Some(Transaction { id, messages, .. }) = self.open.pop_front() else {
            return;
        };
        let (rng, Behavior { ack, nack, requeue, .. }) = (self.client.rng.clone(), self.behavior);
        let to = self.client.below(3);
        let mut parts = [(Settle::Ack, Vec::new()), (Settle::Nack, Vec::new()), (Settle::Requeue(to), Vec::new())];
        let mut unsettled = Vec::new();
        for message in messages {
            let drawn = rng.below(100);
            let part = [ack, ack + nack, ack + nack + requeue].iter().position(|threshold| drawn < *threshold);
            part.and_then(|part| parts.get_mut(part)).map_or(&mut unsettled, |(_, part)| part).push(message);
        }
        let one_by_one = rng.below(4) == 0;
        let mut parts = parts.into_iter().filter(|(_, part)| !part.is_empty()).peekable();
        while let Some((settle, part)) = parts.next() {
            let is_rest = parts.peek().is_none() && unsettled.is_empty();
            if is_rest && rng.below(2) == 0 {
                self.settle(&id, settle, &part, true);
            } else {
                for part in part.chunks(if one_by_one { 1 } else { part.len() }) {
                    self.settle(&id, settle, part, false);
                }
            }
        }
        if unsettled.is_empty() {
            return;
        }
        let of_transaction = Request { ref_transaction_id: id, ..Request::default() };
        if rng.below(4) == 0 {
            let number = self.send_request(Type::ActiveOffsets, of_transaction.clone());
            self.expected_offsets.insert(number, sequences(&unsettled));
        }
        if rng.below(2) == 0 {
            self.context.released(&unsettled);
            unsettled.iter().for_each(|hold| self.context.scenario.oracle.lock().closed(hold));
            self.send_request(Type::CloseByClient, of_transaction);
        } else {
            self.kept.extend(unsettled);
        }
    }

    fn settle(&mut self, id: &str, settle: Settle, messages: &[Hold], all: bool) {
        let (kind, re_queue_channel) = match (settle, all) {
            (Settle::Ack, true) => (Type::AckAll, ""),
            (Settle::Ack, false) => (Type::AckRange, ""),
            (Settle::Nack, true) => (Type::NAckAll, ""),
            (Settle::Nack, false) => (Type::NAckRange, ""),
            (Settle::Requeue(to), true) => (Type::ReQueueAll, CHANNELS[to]),
            (Settle::Requeue(to), false) => (Type::ReQueueRange, CHANNELS[to]),
        };
        let request = Request {
            ref_transaction_id: id.to_owned(),
            re_queue_channel: re_queue_channel.to_owned(),
            sequence_range: if all { Vec::new() } else { sequences(messages) },
            ..Request::default()
        };
        let settling = self.context.settling(settle, messages);
        let number = self.send_request(kind, request);
        self.settling.push_back((number, settling));
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.open.iter().for_each(|transaction| self.context.released(&transaction.messages));
        self.context.released(&self.kept);
        self.gets.values().for_each(|get| self.poll_ended(get, None));

        let mut oracle = self.context.scenario.oracle.lock();
        if self.connection.is_lost() {
            self.taken.iter().for_each(|hold| oracle.abandoned(hold));
        } else {
            self.taken.iter().for_each(|hold| oracle.closed(hold));
        }
    }
}

fn sequences(messages: &[Hold]) -> Vec<i64> {
    messages.iter().filter_map(|hold| i64::try_from(hold.sequence).ok()).collect()
}

//! The stream on which a client receives queue messages in transactions and settles them.
//!
//! Settlements take effect in arrival order. A Get starts once all earlier releases and moves are applied, so that it
//! can find those messages. Its response is sent once all earlier settlements are applied: a successful settlement has
//! no response of its own, so this is how the client learns of it. A waiting Get does not block other requests.
//! On a fair queue, a Get of one message also starts that late: see [`Consumer::prefers_late_take`].
//!
//! If a message may exceed the client's size limit, it is auto-acked only after the client has accepted it: see
//! `DeferredAck`.
//!
//! When the stream ends, all unsettled messages return to their queue. If it ends because the connection broke, that
//! counts as a delivery, because the message may have crashed the client. Only leases outlast such an end, and a shutdown.
//! Auto-acked messages are already gone from their queue, so they are sent before the stream ends, even during shutdown.
//! A shutdown also waits for settlements: see the module `stopping`.
//!
//! A bridge puts two keys into the metadata of its Gets. With `x-uncounted`, which the response repeats, only a nack
//! counts against the messages. With `x-consumer`, the stream also replaces earlier ones of that name.
//!
//! Once the caller's credentials have expired, every Get fails, and the stream ends when its transactions are closed.

mod completions;
mod stopping;

use std::collections::VecDeque;
use std::future::Future as _;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{Fuse, FuturesUnordered};
use futures_util::{FutureExt as _, Stream, StreamExt as _};
use kubemq_broker::Outcome;
use kubemq_gateway::receive::{Consumer, DeliveryBatch, Fetch, NamedStream, Replacement, StoredMessages};
use kubemq_gateway::settle::{Held, StreamTransactions};
use kubemq_gateway::stream::{Ended, ResponseSender, Stop, StreamLatencies};
use kubemq_gateway::{Error, Session};
use kubemq_proto::downstream::{CONSUMER_NAME, UNCOUNTED_CLOSE};
use kubemq_proto::framed::Framed;
use kubemq_proto::kubemq::{
    QueuesDownstreamRequest, QueuesDownstreamRequestType as Type, QueuesDownstreamResponse as Response,
};
use kubemq_proto::strings::Rejection;
use kubemq_proto::{id, stored};
use kubemq_replica::Unavailable;
use kubemq_replica::response_budget::MemoryReservation;
use kubemq_runtime::sync::mpsc;
use kubemq_runtime::{Instant, OnFailure};

use self::completions::Completions;
use self::stopping::ended_or_stopping;
use super::queues::check_empty;
use super::settlement::{self, Settling, empty_response};
use super::sizes::{DeferredAck, OversizeWatch};
use super::{ClientProfile, remote_settlement, validate};

/// The maximum number of Gets waiting on one stream. Further Gets are rejected.
pub const MAX_PENDING_GETS: usize = 1024;
/// The maximum number of open transactions on one stream. Further Gets are rejected.
pub const MAX_OPEN_TRANSACTIONS: usize = 64 * 1024;
/// The maximum number of uncommitted settlements on one stream. At the limit the node stops reading the stream.
pub const MAX_PENDING_SETTLEMENTS: usize = 16 * 1024;
/// If a connection breaks within this time after a stream was canceled, the stream counts as broken too.
const DISCONNECT_GRACE_PERIOD: Duration = Duration::from_millis(100);
/// How often a stream with expired credentials checks whether a timeout or another stream has closed its transactions.
const EXPIRED_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Serves one stream until it ends, and records the latency of its requests.
///
/// # Errors
///
/// The error that ended the request stream. The client no longer reads responses then.
pub async fn serve<S, E>(
    session: &Session,
    client: ClientProfile,
    requests: S,
    responses: mpsc::Sender<(Framed, MemoryReservation)>,
    latencies: Arc<StreamLatencies>,
) -> Result<Ended, E>
where
    S: Stream<Item = Result<QueuesDownstreamRequest, E>> + Send + Unpin,
{
    let mut requests = requests.fuse();
    let mut sender = ResponseSender::new(responses, session.caller.stop.clone());
    let transactions = session.settler().transactions();
    let replaced = Stop::new();
    let mut stream = Downstream {
        session: session.clone(),
        settlement_session: session.for_settlements(),
        client,
        has_expired: false,
        last_client_id: String::new(),
        latencies,
        transactions,
        completions: Completions::default(),
        settling: VecDeque::new(),
        settled: 0,
        submitted: 0,
        last_requeue: 0,
        blocked: VecDeque::new(),
        taking: FuturesUnordered::new(),
        acking: FuturesUnordered::new(),
        done: VecDeque::new(),
        oversize_watch: None,
        deferred_acks: VecDeque::new(),
        has_polled: false,
        stopping: Stop::new(),
        replaced: replaced.clone(),
        named: None,
    };

    let ended = tokio::select! {
        biased;
        ended = exchange(&mut stream, &mut requests, &mut sender) => ended,
        // The exchange cannot check this itself, because it may be waiting for a client that no longer reads.
        () = replaced.raised() => Ok(Ended::Disconnected),
    };

    // Acks that arrived before the disconnect still count. Otherwise their messages would be delivered again.
    if matches!(ended, Ok(Ended::Disconnected)) {
        stream.drain_settlements(&mut requests);
    }
    stream.resolve_all_deferred_acks().await;
    ended
}

async fn exchange<S, E>(
    stream: &mut Downstream,
    requests: &mut Fuse<S>,
    sender: &mut ResponseSender<(Framed, MemoryReservation)>,
) -> Result<Ended, E>
where
    S: Stream<Item = Result<QueuesDownstreamRequest, E>> + Send + Unpin,
{
    let mut end = None;
    let mut expiry_check = stream.session.credentials_expiry();
    let mut stop_check = std::future::pending().boxed();

    loop {
        if let Some(ended) = stream.due_end(&mut end) {
            return ended;
        }

        if let Some(get) = stream.pop_ready_get() {
            if let Err(ended) = stream.respond_to_get(get, sender).await {
                return Ok(ended);
            }
            continue;
        }

        let response = tokio::select! {
            biased;
            ended = ended_or_stopping(sender, &mut stop_check) => {
                if ended != Ended::Stopped {
                    return Ok(ended);
                }
                stop_check = stream.continue_stopping(&mut end);
                None
            },
            () = &mut expiry_check => {
                expiry_check = stream.expire();
                None
            },
            result = oldest_settlement(&mut stream.settling), if !stream.settling.is_empty() => stream.finish(result),
            Some((get, is_settled)) = stream.acking.next(), if !stream.acking.is_empty() => {
                if is_settled { stream.done.push_back(get) } else { stream.begin(get) }
                None
            },
            Some((get, taken)) = stream.taking.next(), if !stream.taking.is_empty() => {
                stream.on_taken(get, taken);
                None
            },
            is_accepted = deferred_ack(&mut stream.deferred_acks), if !stream.deferred_acks.is_empty() => {
                stream.resolve_deferred_ack(is_accepted);
                None
            },
            request = requests.next(), if end.is_none() && stream.settling.len() < MAX_PENDING_SETTLEMENTS => match request {
                Some(Ok(request)) => stream.request(request),
                last => {
                    end = Some(stream.end_requests(last.and_then(Result::err)));
                    None
                }
            },
            Some(at) = leader_lost(&stream.done) => {
                stream.restart_done(at);
                None
            },
        };

        if let Some(response) = response
            && let Err(ended) = sender.send((Framed::of(&response), MemoryReservation::default())).await
        {
            return Ok(ended);
        }
    }
}

/// Waits until the oldest Get with messages loses its leader, and returns its index. Returns `None` if no Get has
/// messages. Cancel safe.
async fn leader_lost(gets: &VecDeque<Get>) -> Option<usize> {
    let (at, held) = gets.iter().enumerate().find_map(|(at, get)| Some((at, get.held.as_ref()?)))?;
    held.leader_lost().await;
    Some(at)
}

struct Downstream {
    session: Session,
    /// Authorizes the queues to which settlements move messages.
    settlement_session: Session,
    client: ClientProfile,
    /// Whether the caller's credentials have expired.
    has_expired: bool,
    /// The client id of the last Get.
    last_client_id: String,
    latencies: Arc<StreamLatencies>,
    transactions: StreamTransactions,
    completions: Completions,
    /// Uncommitted settlements in order, each with its response and start time.
    settling: VecDeque<(PendingSettlement, Response, Instant)>,
    /// The numbers of settlements submitted and applied since the stream began.
    submitted: u64,
    settled: u64,
    /// How many settlements must be applied before all messages released or moved so far are in their queues.
    last_requeue: u64,
    /// Gets that have not started, each with the number of settlements that must be applied first.
    blocked: VecDeque<(u64, Get)>,
    /// Gets that wait for messages. Dropping one releases its messages. One yields `None` if the stream is stopping.
    taking: FuturesUnordered<BoxFuture<'static, (Get, Option<Taken>)>>,
    /// Gets whose messages are being auto-acked. Each yields whether the ack took effect.
    acking: FuturesUnordered<BoxFuture<'static, (Get, bool)>>,
    /// Completed Gets whose responses are not sent yet.
    done: VecDeque<Get>,
    /// The last response that may exceed the client's size limit.
    oversize_watch: Option<OversizeWatch>,
    /// Responses whose messages are auto-acked unless the client rejects them as too large.
    deferred_acks: VecDeque<DeferredAck>,
    /// Whether the client has sent a Get. Otherwise it may use the stream only to settle those of other streams.
    has_polled: bool,
    /// Raised when the stream delivers no more. Unlike the node's signal, it has no lock that all streams share.
    stopping: Stop,
    /// Raised when the consumer has opened another stream under the same name.
    replaced: Stop,
    /// The last field, because the successor starts when it is dropped.
    named: Option<NamedStream>,
}

impl Drop for Downstream {
    /// Finishes pending settlements in the background, so that messages whose move the state machine rejects are
    /// released.
    fn drop(&mut self) {
        // If the node is shutting down or out of service, the end of the stream counts against no message.
        let caller = &self.session.caller;
        if caller.stop.is_raised() || caller.connection.is_lost() && !self.session.was_disconnected() {
            self.transactions.keep_leases();
        }
        if !caller.stop.is_raised() && !self.session.is_strict() {
            self.release_unsettled();
        }

        let settling = std::mem::take(&mut self.settling);
        if settling.is_empty() {
            return;
        }

        let session = self.session.clone();
        let finish = async move {
            for (settling, ..) in settling {
                // The other node finishes a forwarded settlement by itself.
                let PendingSettlement::Local(mut settling) = settling else { continue };
                let outcomes = settling.submitted().await;
                settling.finish(&session, outcomes);
            }
        };
        drop(self.session.runtime().tasks.spawn("settle", OnFailure::Log, finish));
    }
}

/// The messages of a Get, or why it has failed.
type Taken = Result<Held, Error>;

/// A settlement in progress.
enum PendingSettlement {
    /// The transaction is on this node.
    Local(Settling),
    /// The transaction is on another node, or does not exist.
    Remote(BoxFuture<'static, remote_settlement::RemoteResult>),
}

/// The result of a [`PendingSettlement`].
enum SettlementResult {
    Local(Result<Vec<Outcome>, Unavailable>),
    Remote(remote_settlement::RemoteResult),
}

/// A validated Get.
struct Get {
    consumer: Consumer,
    fetch: Fetch,
    /// When the wait that the client requested ends.
    wait_end: Instant,
    /// The response without its messages.
    response: Response,
    /// The whole response, if it has messages.
    encoded: Option<Framed>,
    /// Whether the node acknowledges the messages for the client.
    auto_ack: bool,
    is_uncounted: bool,
    /// Messages that the client must settle.
    held: Option<Held>,
    /// The memory reserved for the response.
    memory: MemoryReservation,
    /// The total size of the messages.
    bytes: u64,
    /// How many settlements must be applied before the response may be sent.
    after: u64,
    began: Instant,
}

impl Get {
    async fn take(&mut self, replacement: Option<Replacement>) -> Result<Held, Error> {
        if let Some(replacement) = replacement {
            replacement.await?;
            // That wait must not make the response count as late.
            self.fetch.deadline = self.fetch.deadline.max(self.consumer.session().runtime().clock.now());
        }

        let mut held = self.consumer.take_for_response(self.fetch).await?;
        if self.is_uncounted {
            held.mark_uncounted();
        }
        Ok(held)
    }
}

impl Downstream {
    fn is_idle(&self) -> bool {
        self.in_progress() == 0
    }

    /// Returns how the stream ends, if that is decided and nothing is in progress any more.
    fn due_end<E>(&self, decided: &mut Option<Result<Ended, E>>) -> Option<Result<Ended, E>> {
        if !self.is_idle() {
            return None;
        }

        let has_expired = self.has_expired && self.transactions.are_all_closed();
        decided.take().or_else(|| has_expired.then_some(Ok(Ended::Expired)))
    }

    /// Notes that the credentials have expired. Returns the timer for the next check of the transactions.
    fn expire(&mut self) -> BoxFuture<'static, ()> {
        self.has_expired = true;
        self.session.runtime().clock.sleep(EXPIRED_CHECK_INTERVAL)
    }

    /// Handles the end of the requests, and returns how the stream ends. Without an error, waiting Gets still complete.
    fn end_requests<E>(&mut self, error: Option<E>) -> Result<Ended, E> {
        let Some(error) = error else { return Ok(Ended::Finished) };
        self.cancel_waiting_gets();
        Err(error)
    }

    /// Sends the response to a Get, and the notices that may follow it.
    async fn respond_to_get(
        &mut self,
        get: Get,
        sender: &mut ResponseSender<(Framed, MemoryReservation)>,
    ) -> Result<(), Ended> {
        sender.send(self.build_response(get)).await?;

        for notice in self.completion_notices() {
            sender.send((Framed::of(&notice), MemoryReservation::default())).await?;
        }
        Ok(())
    }

    /// Starts executing a request. Returns the response, if one is due immediately.
    fn request(&mut self, request: QueuesDownstreamRequest) -> Option<Response> {
        let began = self.now();
        let in_progress = self.in_progress();
        let (response, latencies) = if request.request_type_data == i32::from(Type::Get) {
            (self.get(request, began), &self.latencies.gets)
        } else {
            (self.settle(request, began), &self.latencies.settlements)
        };
        if self.in_progress() == in_progress {
            latencies.observe(self.now().since(began));
        }
        response
    }

    fn error_response(&self, response: Response, rejection: &Rejection) -> Response {
        settlement::error_response(&self.session, response, rejection)
    }

    /// Returns the number of requests in progress.
    fn in_progress(&self) -> usize {
        self.settling.len() + self.pending_gets() + self.deferred_acks.len()
    }

    fn pending_gets(&self) -> usize {
        self.blocked.len() + self.taking.len() + self.acking.len() + self.done.len()
    }

    fn now(&self) -> Instant {
        self.session.runtime().clock.now()
    }

    fn settle(&mut self, request: QueuesDownstreamRequest, began: Instant) -> Option<Response> {
        let response = empty_response(&request);
        if self.has_expired && !self.transactions.contains(&request.ref_transaction_id) {
            return self.unknown_transaction(response, &Error::CredentialsExpired.into());
        }

        // Some clients send their client id only in Gets.
        let client = if request.client_id.is_empty() { &self.last_client_id } else { &request.client_id };
        let to = match settlement::destination(&self.settlement_session, client, &request) {
            Ok(to) => to,
            Err(error) => return Some(self.error_response(response, &error.into())),
        };

        let Some(found) = self.transactions.find(&request.ref_transaction_id, &request.client_id) else {
            if let Some(settling) = remote_settlement::forward_settlement(&self.session, &request) {
                self.submit(PendingSettlement::Remote(settling), requeues(&request), response, began);
                return None;
            }
            return self.unknown_transaction(response, &Rejection::UnknownTransaction);
        };

        let (settling, reply) =
            settlement::apply(&self.session, found, &request, to).into_response(&self.session, &response);
        if let Some(settling) = settling {
            self.submit(PendingSettlement::Local(settling), requeues(&request), response, began);
        }
        reply
    }

    /// Tracks a submitted settlement, and whether it puts messages into a queue.
    fn submit(&mut self, settling: PendingSettlement, requeues: bool, response: Response, began: Instant) {
        self.submitted += 1;
        if requeues {
            self.last_requeue = self.submitted;
        }
        self.settling.push_back((settling, response, began));
    }

    /// Returns the error for a transaction that no node has. A close gets none: clients also close transactions that
    /// were never opened.
    fn unknown_transaction(&self, response: Response, rejection: &Rejection) -> Option<Response> {
        let is_silent = response.request_type_data == i32::from(Type::CloseByClient);
        (!is_silent).then(|| self.error_response(response, rejection))
    }

    fn get(&mut self, request: QueuesDownstreamRequest, began: Instant) -> Option<Response> {
        self.has_polled = true;
        let mut response = Response {
            transaction_id: id::uuid(&self.session.runtime().random),
            ref_request_id: request.request_id.clone(),
            request_type_data: Type::Get.into(),
            ..Default::default()
        };

        let checked = validate::get(&request, self.session.limits())
            .and_then(|wanted| Ok((self.session.receiver().consumer(request.client_id, request.channel)?, wanted)));
        let (consumer, wanted) = match checked {
            Ok(checked) => checked,
            Err(rejection) => return Some(self.error_response(response, &rejection)),
        };

        consumer.client().clone_into(&mut self.last_client_id);
        self.client.response_limit.restore_rejection(&consumer);
        if let Err(rejection) = self.client.response_limit.check_queue(&consumer) {
            return Some(self.error_response(response, &rejection));
        }
        if self.pending_gets() >= MAX_PENDING_GETS || self.transactions.is_full(MAX_OPEN_TRANSACTIONS) {
            return Some(self.error_response(response, &Rejection::QueueSubscribe));
        }

        let is_uncounted = request.metadata.contains_key(UNCOUNTED_CLOSE);
        if is_uncounted {
            response.metadata.insert(UNCOUNTED_CLOSE.to_owned(), "true".to_owned());
            if let Some(name) = request.metadata.get(CONSUMER_NAME) {
                self.named.get_or_insert_with(|| consumer.name_stream(name, self.replaced.clone()));
            }
        }

        let wait_end = self.session.receiver().poll_wait_end(began, wanted.wait);
        let is_late = wait_end.is_none() && !self.stopping.is_raised();
        let wait_end = wait_end.unwrap_or(began);
        let fetch = self.client.response_limit.fetch(&consumer, wanted.max, wait_end);

        let auto_ack = request.auto_ack;
        let consumer = if auto_ack || is_uncounted { consumer } else { consumer.leasing() };
        let after = self.submitted;
        let get = Get {
            consumer,
            fetch,
            wait_end,
            response,
            encoded: None,
            auto_ack,
            is_uncounted,
            held: None,
            memory: MemoryReservation::default(),
            bytes: 0,
            after,
            began,
        };

        if is_late {
            self.end_late(get);
        } else if self.settled < after && fetch.max == 1 && get.consumer.prefers_late_take() {
            // A batch is read during the commit instead, because that takes long.
            self.blocked.push_back((after, get));
        } else if self.settled < self.last_requeue {
            // Wait for earlier requeues, so that this Get can receive the messages that they return.
            self.blocked.push_back((self.last_requeue, get));
        } else {
            self.begin(get);
        }
        None
    }

    fn begin(&mut self, mut get: Get) {
        let replacement = self.named.as_ref().map(NamedStream::replacement);
        let stopping = self.stopping.clone();
        self.taking.push(Box::pin(async move {
            let taken = get.take_unless(&stopping, replacement).await;
            if matches!(&taken, Some(Ok(held)) if held.is_settled()) {
                get.consumer.session().finish_cut_wait(get.wait_end).await;
            }
            (get, taken)
        }));
    }

    /// Releases the messages of a Get, which the client has not seen, and restarts it. A late one ends instead.
    fn restart(&mut self, mut get: Get) {
        let late = get.held.take().filter(|held| held.is_late() && !self.stopping.is_raised());
        get.encoded = None;
        get.memory = MemoryReservation::default();
        get.bytes = 0;

        if let Some(held) = late {
            get.consumer.release_late(held);
            get.response = self.error_response(get.response, &Rejection::Undelivered);
            self.done.push_back(get);
        } else {
            self.begin(get);
        }
    }

    /// Restarts a completed Get as soon as it has lost its leader. Otherwise the next leader would be told that the
    /// client has its messages, and would deliver later messages first.
    fn restart_done(&mut self, at: usize) {
        if let Some(get) = self.done.remove(at) {
            self.restart(get);
        }
    }

    /// Ends a Get that was read so late that its client may have given up.
    fn end_late(&mut self, mut get: Get) {
        if let Err(error) = get.consumer.check_nothing_ready() {
            get.response = self.error_response(get.response, &error.into());
        }

        self.done.push_back(get);
    }

    /// Handles a Get that has its messages or has timed out.
    fn on_taken(&mut self, mut get: Get, taken: Option<Result<Held, Error>>) {
        let Some(taken) = taken else { return self.done.push_back(get) };
        let encode = |messages: StoredMessages<'_>| {
            stored::deliver_all(&get.response, messages.channel, messages.iter(), messages.response_bytes()).map(Some)
        };

        match taken.and_then(|held| Ok(DeliveryBatch::encode(held, encode)?)) {
            Ok(batch) if batch.count == 0 => {}
            // If the client may reject the response as too large, the ack is deferred instead: see `build_response`.
            Ok(batch) if get.auto_ack && !self.client.response_limit.may_reject(batch.bytes) => {
                self.acking.push(Box::pin(async move {
                    let settled = batch.auto_ack(&get.consumer).await;
                    let is_settled = settled.is_some();
                    // Without the ack there is nothing to deliver, and `exchange` starts the Get again.
                    (get.encoded, get.memory) = settled.unwrap_or_default();
                    (get, is_settled)
                }));
                return;
            }
            Ok(batch) => {
                batch.record_traffic(&self.session, get.consumer.client());
                get.bytes = batch.bytes;
                get.encoded = batch.messages;
                get.memory = batch.memory;
                get.held = Some(batch.held);
            }
            Err(error) => get.response = self.error_response(get.response, &error.into()),
        }

        self.done.push_back(get);
    }

    /// Releases the messages that the client still holds when the stream ends. They count as delivered if the
    /// connection breaks. Client libraries cancel their streams just before they exit, so the disconnect shows only a
    /// moment later. Otherwise the client has closed the stream: see [`Held::close`].
    fn release_unsettled(&mut self) {
        // Otherwise a waiting Get would be the first to receive them.
        self.taking.clear();

        let mut held = self.transactions.take_all();
        held.retain(|held| !held.is_uncounted());
        if held.is_empty() || self.session.was_disconnected() {
            return;
        }
        let connection = self.session.caller.connection.clone();
        let clock = self.session.runtime().clock.clone();
        let release = async move {
            if !connection.is_lost() && connection.is_over_network() {
                clock.sleep(DISCONNECT_GRACE_PERIOD).await;
            }

            if !connection.is_lost() {
                held.into_iter().filter_map(Held::close).for_each(drop);
                return;
            }

            let abandon = |mut held: Held| {
                held.keep_leases();
                let sequences: Vec<u64> = held.unsettled().collect();
                (held.abandon(&sequences), held, sequences)
            };
            let abandoned: Vec<_> = held.into_iter().map(abandon).collect();
            for (submitted, mut held, sequences) in abandoned {
                // Dropping `held` releases the messages that were not dead-lettered as intended.
                submitted.await.ok();
                held.restore(&sequences);
            }
        };
        drop(self.session.runtime().tasks.spawn("give-back", OnFailure::Log, release));
    }

    /// Cancels the waiting Gets because the stream is ending. Settlements in progress still finish, and auto-acked
    /// messages are still sent.
    fn cancel_waiting_gets(&mut self) {
        self.blocked.clear();
        self.taking.clear();
        self.done.retain(|get| get.held.is_none());
    }

    /// Handles the result of the oldest settlement, and starts the Gets that waited for it.
    fn finish(&mut self, result: SettlementResult) -> Option<Response> {
        let (settling, response, began) = self.settling.pop_front()?;
        self.settled += 1;
        debug_assert_eq!(
            self.submitted - self.settled,
            self.settling.len() as u64,
            "a Get would wait for a settlement that is not tracked"
        );
        self.latencies.settlements.observe(self.now().since(began));
        let reply = match (settling, result) {
            (PendingSettlement::Local(settling), SettlementResult::Local(outcomes)) => {
                settling.finish(&self.session, outcomes).map(|rejection| self.error_response(response, &rejection))
            }
            (_, SettlementResult::Remote(Ok(reply))) => reply,
            (_, SettlementResult::Remote(Err(rejection))) => self.unknown_transaction(response, &rejection),
            // Unreachable: a settlement and its result are both local or both remote.
            (PendingSettlement::Remote(_), SettlementResult::Local(_)) => None,
        };
        while let Some((_, get)) = self.blocked.pop_front_if(|(after, _)| *after <= self.settled) {
            self.begin(get);
        }
        reply
    }

    /// Executes the settlements that the client sent before it disconnected. No responses are sent.
    fn drain_settlements<S, E>(&mut self, requests: &mut S)
    where
        S: Stream<Item = Result<QueuesDownstreamRequest, E>> + Unpin,
    {
        while self.settling.len() < MAX_PENDING_SETTLEMENTS
            && let Some(Some(Ok(request))) = requests.next().now_or_never()
        {
            if request.request_type_data != i32::from(Type::Get) {
                drop(self.request(request));
            }
        }
    }

    /// Resolves the oldest deferred ack. The messages are acknowledged if the client has accepted the response;
    /// otherwise they return to their queue.
    fn resolve_deferred_ack(&mut self, is_accepted: bool) {
        if let Some(deferred_ack) = self.deferred_acks.pop_front()
            && is_accepted
            && let Some(settled) = deferred_ack.settle()
        {
            settled.forget();
        }
    }

    /// Resolves all deferred acks at the end of the stream. The messages stay in their queue if the client rejected a
    /// response, or may have.
    async fn resolve_all_deferred_acks(&mut self) {
        let is_rejected = match self.oversize_watch.take() {
            Some(watch) => watch.was_rejected(&self.session.runtime().clock).await,
            None => false,
        };
        let deferred_acks = std::mem::take(&mut self.deferred_acks);

        if !is_rejected {
            deferred_acks.into_iter().filter_map(DeferredAck::settle_at_end).for_each(|settled| settled.forget());
        }
    }

    /// Removes and returns a Get whose response may be sent now.
    fn pop_ready_get(&mut self) -> Option<Get> {
        loop {
            let at = self.done.iter().position(|get| get.after <= self.settled)?;
            let get = self.done.remove(at)?;

            // While the Get waited for settlements, another leader may have delivered the same messages, or the client
            // may have given up or lost its credentials.
            if get.held.as_ref().is_none_or(|held| held.is_exclusive() && !held.is_late() && !self.has_expired) {
                return Some(get);
            }
            self.restart(get);
        }
    }

    fn completion_notices(&mut self) -> Vec<Response> {
        // After a notice, the client would not report the error of a settlement.
        let is_settling = |id: &str| self.settling.iter().any(|(_, response, _)| response.transaction_id == id);
        self.completions.take_notices(|id| !self.transactions.awaits_settlement(id) && !is_settling(id))
    }

    fn build_response(&mut self, mut get: Get) -> (Framed, MemoryReservation) {
        debug_assert!(
            get.held.is_none() || (get.encoded.is_some() && !get.response.is_error),
            "a client must be sent the messages that it is to hold"
        );

        let now = self.now();
        self.latencies.gets.observe(now.since(get.began));

        if get.encoded.is_none()
            && !get.response.is_error
            && let Err(rejection) = check_empty(&get.consumer, &self.client.response_limit)
        {
            get.response = self.error_response(get.response, &rejection);
        }

        let limit = &self.client.response_limit;
        let oversize_watch = limit.watch(get.consumer.client(), get.bytes, &mut get.memory);
        self.oversize_watch = oversize_watch.or_else(|| self.oversize_watch.take());

        // An auto-ack Get still holds its messages only if the client may reject the response as too large.
        if get.auto_ack
            && let Some(held) = get.held.take()
        {
            let clock = &self.session.runtime().clock;
            let encoded_bytes = get.encoded.as_ref().map_or(0, Framed::largest) as u64;
            let deferred_ack = DeferredAck::on_stream(limit, get.bytes, encoded_bytes, &mut get.memory, clock);
            self.deferred_acks.extend(deferred_ack.map(|deferred_ack| deferred_ack.with_messages(Some(held))));
        }

        if self.client.needs_completions && get.held.is_some() {
            self.completions.track(&get.response);
        }
        if !get.response.is_error {
            self.transactions.open(&get.response.transaction_id, get.consumer.into_client_id(), get.held, now);
        }
        (get.encoded.unwrap_or_else(|| Framed::of(&get.response)), get.memory)
    }
}

/// Returns whether a settlement puts messages into a queue.
fn requeues(request: &QueuesDownstreamRequest) -> bool {
    let settles = [Type::AckAll, Type::AckRange, Type::ActiveOffsets, Type::TransactionStatus];
    !settles.into_iter().any(|kind| request.request_type_data == i32::from(kind))
}

/// Waits for the result of the oldest settlement. Stays pending if there is none. Cancel safe.
async fn oldest_settlement(settling: &mut VecDeque<(PendingSettlement, Response, Instant)>) -> SettlementResult {
    std::future::poll_fn(|cx| match settling.front_mut() {
        Some((PendingSettlement::Local(settling), ..)) => {
            Pin::new(settling.submitted()).poll(cx).map(SettlementResult::Local)
        }
        Some((PendingSettlement::Remote(response), ..)) => response.poll_unpin(cx).map(SettlementResult::Remote),
        None => Poll::Pending,
    })
    .await
}

/// Returns whether the client accepts the response of the oldest deferred ack. Stays pending if there is none. Cancel safe.
async fn deferred_ack(deferred_acks: &mut VecDeque<DeferredAck>) -> bool {
    match deferred_acks.front_mut() {
        Some(deferred_ack) => deferred_ack.is_accepted().await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests;

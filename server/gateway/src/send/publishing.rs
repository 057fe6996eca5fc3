//! The pipeline that all publish streams share. Requests are submitted in batches, and responses are sent in request
//! order.
//!
//! The stream is read while earlier batches commit. Pending requests are bounded: at the limit the node stops reading.
//! It also stops while events that are not stored wait for a full link, and while the client is ahead of its rate. One
//! task does all the work, so the responses to a commit need only one wake-up.

use std::collections::VecDeque;
use std::future::Future as _;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;

use futures_util::stream::Fuse;
use futures_util::{FutureExt as _, Stream, StreamExt as _};
use kubemq_broker::Outcome;
use kubemq_replica::{LeaderScope, Submitted, Unavailable};
use kubemq_runtime::Instant;
use kubemq_runtime::latency::Latency;
use kubemq_runtime::sync::mpsc;

use super::Sending;
use super::producer::PendingResults;
use crate::client_limits::RequestSummary;
use crate::client_limits::streams::{DelayedRequests, Item};
use crate::send::{Producer, Published};
use crate::stream::{Ended, ResponseSender, Stop};
use crate::{Error, Session};

/// The maximum number of requests on one stream that wait for a response.
pub const MAX_PENDING_REQUESTS: usize = 16 * 1024;
/// The maximum size of their operations. One request may exceed it.
pub const MAX_PENDING_BYTES: usize = 32 * 1024 * 1024;
/// The maximum number of operations in a batch. One request may exceed it.
const MAX_BATCH_OPERATIONS: usize = 1024;
/// The maximum size of the operations in a batch. One request may exceed it.
const MAX_BATCH_BYTES: usize = 256 * 1024;

/// The protocol-specific part of a publish stream.
pub trait Publishing {
    /// The client's request.
    type Request: Send;
    /// Why a request that is decoded only when it is staged is not valid.
    type Malformed;
    /// The response to a request, or to a group of them.
    type Response: Send + 'static;
    /// What is needed of a group's requests to build their responses once the outcomes are known.
    type Pending: Default + Send;

    /// How many requests a stream processes before it yields to other tasks.
    const REQUESTS_PER_YIELD: usize;
    /// Whether a request may be an event that is not stored. A route can turn any request into one.
    const HAS_LIVE_EVENTS: bool = false;

    /// Returns whether a request may store a message, and so depends on the channel rules.
    fn stores(_request: &Self::Request) -> bool {
        true
    }

    /// Describes a request. It is called only while a quota limits some client.
    fn summarize(request: &Self::Request) -> RequestSummary;

    /// Passes the messages of a request to `producer`. Returns whether the request will get a response.
    ///
    /// # Errors
    ///
    /// If the request is malformed, which ends the stream. None of its messages was passed on.
    fn stage(
        request: Self::Request,
        producer: &mut Producer<'_>,
        pending: &mut Self::Pending,
    ) -> Result<bool, Self::Malformed>;

    /// Returns the responses to a group of requests, given the results of their messages in order.
    fn responses(session: &Session, pending: Self::Pending, results: Vec<Published>) -> Vec<Self::Response>;
}

/// Requests that are submitted together and get their responses together.
#[derive(Default)]
struct Group<K> {
    /// The number of requests that will get a response.
    requests: usize,
    /// The data needed to build their responses.
    pending: K,
}

impl<K> Group<K> {
    fn is_empty(&self) -> bool {
        self.requests == 0
    }
}

/// Serves one stream until it ends, and records the latency of its requests: until the response, or until the message
/// is passed on if there is no response.
///
/// # Errors
///
/// The error that ended the request stream, or what `on_malformed` returns. The client no longer reads responses then.
pub async fn serve<P, S, E>(
    session: &Session,
    requests: S,
    responses: mpsc::Sender<P::Response>,
    latencies: Arc<Latency>,
    on_malformed: fn(P::Malformed) -> E,
) -> Result<Ended, E>
where
    P: Publishing,
    S: Stream<Item = Result<P::Request, E>> + Send + Unpin,
{
    let sending = &session.gateway.0.sending;
    if P::HAS_LIVE_EVENTS || sending.routing.is_enabled() {
        sending.messaging.wait_for_remote_subscriptions().await;
    }

    // If the stream was canceled or stopped during that wait, the requests that have arrived are read first.
    let mut is_draining = responses.is_closed() || session.caller.stop.is_raised();
    let mut requests = requests.fuse();
    let mut delayed = DelayedRequests::new(session, P::summarize);
    let mut response_sender = ResponseSender::new(responses, session.caller.stop.clone());
    let mut pipeline = Pipeline::<P>::new(session, latencies);
    let mut end = None;

    loop {
        if let Some(end) = end.take_if(|end| pipeline.may_end(end)) {
            return end;
        }

        let may_read = end.is_none() && pipeline.may_read();
        tokio::select! {
            biased;
            ended = response_sender.ended(), if !is_draining => match ended {
                // Requests that were already read still complete and get their responses.
                Ended::Stopped => end = Some(Ok(Ended::Stopped)),
                ended => return Ok(pipeline.abandon(ended)),
            },
            outcomes = oldest_outcomes(&mut pipeline.groups), if !pipeline.groups.is_empty() => {
                for response in pipeline.complete(outcomes) {
                    if let Err(ended) = response_sender.send(response).await {
                        return Ok(pipeline.abandon(ended));
                    }
                }
            }
            () = pipeline.producer.wait_for_links(), if pipeline.producer.is_blocked() => {}
            () = sending.outbox.wait_for_capacity(), if !pipeline.staged.is_empty() => pipeline.submit(),
            (request, rate_error) = next_request(session, &mut requests, &mut delayed), if may_read => {
                pipeline.producer.rate_error = rate_error;
                let stores = matches!(&request, Some(Ok(request)) if P::stores(request));
                if stores && sending.arrivals.require_rules().is_err() {
                    wait_for_rules(sending, &session.caller.stop).await;
                }

                let (ended, more) = pipeline.stage_available(request, &mut requests, &mut delayed, on_malformed);
                end = ended;
                if more {
                    // Yield so that a busy stream does not starve other tasks.
                    tokio::task::yield_now().await;
                }
            }
            () = std::future::ready(()), if is_draining => is_draining = false,
        }
    }
}

/// Returns the next item once its client is within its rates, or with the error that it must be rejected with. Cancel safe.
async fn next_request<S, R, E>(
    session: &Session,
    requests: &mut Fuse<S>,
    delayed: &mut DelayedRequests<'_, R, E>,
) -> (Item<R, E>, Option<Error>)
where
    S: Stream<Item = Result<R, E>> + Unpin,
{
    if delayed.is_empty() {
        let item = requests.next().await;
        let must_wait = matches!(&item, Some(Ok(request)) if session.may_be_limited() && delayed.must_wait(request));
        if !must_wait {
            return (item, None);
        }
        delayed.push(item);
    }

    let rejection = Box::pin(delayed.wait_for_oldest(requests)).await.err();
    (delayed.pop().flatten(), rejection)
}

/// Waits until this node knows the channel rules, unless it stops first.
async fn wait_for_rules(sending: &Sending, stop: &Stop) {
    tokio::select! {
        biased;
        () = sending.arrivals.wait_for_rules() => {}
        () = stop.raised() => {}
    }
}

/// The number and the size of the requests that wait for a response, over all streams of a node.
#[derive(Default)]
pub struct PendingRequests {
    requests: AtomicUsize,
    bytes: AtomicUsize,
}

impl PendingRequests {
    #[inline]
    fn add(&self, requests: usize, bytes: usize) {
        self.requests.fetch_add(requests, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    #[inline]
    fn remove(&self, requests: usize, bytes: usize) {
        let requests_before = self.requests.fetch_sub(requests, Ordering::Relaxed);
        let bytes_before = self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        debug_assert!(requests_before >= requests && bytes_before >= bytes, "a stream removed more than it had added");
    }

    pub(crate) fn get(&self) -> (usize, usize) {
        (self.requests.load(Ordering::Relaxed), self.bytes.load(Ordering::Relaxed))
    }
}

/// The groups of one stream that are being written to the log.
struct Pipeline<'a, P: Publishing> {
    session: &'a Session,
    sending: &'a Sending,
    lane: u64,
    producer: Producer<'a>,
    latencies: Arc<Latency>,
    /// Read and not yet submitted.
    staged: Group<P::Pending>,
    /// When the staged requests were read.
    staged_at: Instant,
    /// Submitted, oldest first.
    groups: VecDeque<InFlight<P::Pending>>,
    pending_requests: usize,
    pending_bytes: usize,
}

/// A group whose operations wait for their commit.
struct InFlight<K> {
    pending: K,
    batch: PendingResults,
    requests: usize,
    bytes: usize,
    submitted: Submitted,
    /// When it was read.
    began: Instant,
}

impl<'a, P: Publishing> Pipeline<'a, P> {
    fn new(session: &'a Session, latencies: Arc<Latency>) -> Self {
        let sending = &session.gateway.0.sending;
        Self {
            session,
            sending,
            lane: sending.outbox.lane(),
            producer: Producer::new(session),
            latencies,
            staged: Group::default(),
            staged_at: sending.runtime.clock.now(),
            groups: VecDeque::new(),
            pending_requests: 0,
            pending_bytes: 0,
        }
    }

    /// Returns whether a stream that reads no more requests has nothing left to wait for.
    fn may_end<E>(&self, end: &Result<Ended, E>) -> bool {
        // Without a leader, pending requests cannot complete before the node has stopped.
        let cannot_complete = matches!(end, Ok(Ended::Stopped)) && !self.sending.outbox.is_open();

        cannot_complete || (self.groups.is_empty() && self.staged.is_empty())
    }

    /// Ends the stream of a client that has disconnected. What it sent before is stored without a response.
    fn abandon(&mut self, ended: Ended) -> Ended {
        self.submit();
        ended
    }

    fn may_read(&self) -> bool {
        self.staged.is_empty() && !self.is_full() && !self.producer.is_blocked()
    }

    fn is_full(&self) -> bool {
        self.pending_requests + self.staged.requests >= MAX_PENDING_REQUESTS
            || self.pending_bytes + self.producer.bytes() >= MAX_PENDING_BYTES
    }

    fn is_batch_full(&self) -> bool {
        self.producer.operations() >= MAX_BATCH_OPERATIONS || self.producer.bytes() >= MAX_BATCH_BYTES
    }

    /// Stages `first` and the requests that are available without waiting. Returns how the stream ended, if it did, and
    /// whether it must yield although more requests may be available.
    fn stage_available<S, E>(
        &mut self,
        first: Item<P::Request, E>,
        requests: &mut Fuse<S>,
        delayed: &mut DelayedRequests<'_, P::Request, E>,
        on_malformed: fn(P::Malformed) -> E,
    ) -> (Option<Result<Ended, E>>, bool)
    where
        S: Stream<Item = Result<P::Request, E>> + Unpin,
    {
        let mut next = Some(first);
        let mut end = None;
        let mut taken = 0;

        debug_assert!(self.staged.is_empty(), "the previous group must be submitted before a new one is staged");
        self.staged_at = self.now();
        while let Some(request) = next {
            match request {
                Some(Ok(request)) => match P::stage(request, &mut self.producer, &mut self.staged.pending) {
                    Ok(has_response) => self.staged.requests += usize::from(has_response),
                    Err(malformed) => end = Some(Err(on_malformed(malformed))),
                },
                // Requests before the error are still executed and get their responses.
                Some(Err(error)) => end = Some(Err(error)),
                None => end = Some(Ok(Ended::Finished)),
            }

            taken += 1;
            if let Some(client) = self.producer.uncounted.count(self.session) {
                delayed.throttle(client);
                break;
            }
            let is_full = self.is_batch_full() || self.is_full() || self.producer.has_full_event_batch();
            if end.is_some() || taken == P::REQUESTS_PER_YIELD || is_full || self.producer.rate_error.is_some() {
                break;
            }
            next = delayed.pop().or_else(|| requests.next().now_or_never());
        }

        self.producer.flush_events();
        // The item that ended the stream is not a request.
        let without_response = (taken - usize::from(end.is_some())).saturating_sub(self.staged.requests);
        if without_response > 0 {
            self.latencies.observe_all(self.now().since(self.staged_at), without_response);
        }
        (end, taken == P::REQUESTS_PER_YIELD)
    }

    fn now(&self) -> Instant {
        self.sending.runtime.clock.now()
    }

    fn submit(&mut self) {
        let Group { requests, pending } = std::mem::take(&mut self.staged);
        if requests == 0 {
            return;
        }

        let bytes = self.producer.bytes();
        let (operations, batch) = self.producer.take_batch();
        self.pending_requests += requests;
        self.pending_bytes += bytes;
        self.sending.pending.add(requests, bytes);

        let submitted = self.sending.outbox.submit(operations, self.lane, LeaderScope::Any);
        self.groups.push_back(InFlight { pending, batch, requests, bytes, submitted, began: self.staged_at });
    }

    /// Returns the responses to the oldest group.
    fn complete(&mut self, outcomes: Result<Vec<Outcome>, Unavailable>) -> Vec<P::Response> {
        let Some(InFlight { pending, batch, requests, bytes, began, .. }) = self.groups.pop_front() else {
            return Vec::new();
        };

        self.latencies.observe_all(self.now().since(began), requests);
        self.pending_requests -= requests;
        self.pending_bytes -= bytes;
        debug_assert!(
            !self.groups.is_empty() || (self.pending_requests == 0 && self.pending_bytes == 0),
            "requests count as pending although every group is complete"
        );
        self.sending.pending.remove(requests, bytes);

        P::responses(self.session, pending, batch.finish(self.sending, outcomes))
    }
}

/// Waits for the outcomes of the oldest group. Cancel safe.
async fn oldest_outcomes<K>(groups: &mut VecDeque<InFlight<K>>) -> Result<Vec<Outcome>, Unavailable> {
    std::future::poll_fn(|cx| match groups.front_mut() {
        Some(group) => Pin::new(&mut group.submitted).poll(cx),
        None => Poll::Pending,
    })
    .await
}

impl<P: Publishing> Drop for Pipeline<'_, P> {
    fn drop(&mut self) {
        self.sending.pending.remove(self.pending_requests, self.pending_bytes);
    }
}

#[cfg(test)]
mod tests {
    use std::convert::{Infallible, identity};
    use std::time::Duration;

    use bytes::Bytes;
    use kubemq_broker::{Channel, Kind};
    use kubemq_formats::Message;
    use kubemq_replica::LEADER_RETRY_BACKOFF;
    use kubemq_storage::fs::MemoryDisk;
    use tokio_stream::wrappers::ReceiverStream;

    use super::*;
    use crate::testing::{TestNode as Node, start};

    const TEST_TIMEOUT: Duration = Duration::from_secs(30);

    /// A minimal protocol: each request is one message to store, and each response is its result.
    struct Plain;

    impl Publishing for Plain {
        type Request = (Kind, Message);
        type Malformed = Infallible;
        type Response = Published;
        type Pending = ();

        const REQUESTS_PER_YIELD: usize = 256;

        fn summarize(_: &Self::Request) -> RequestSummary {
            RequestSummary::default()
        }

        fn stage(request: Self::Request, producer: &mut Producer<'_>, _: &mut ()) -> Result<bool, Infallible> {
            match request {
                (Kind::Queue, message) => producer.enqueue([message.into()]),
                (_, event) => producer.store_event(event),
            }
            Ok(true)
        }

        fn responses(_: &Session, (): (), results: Vec<Published>) -> Vec<Published> {
            results
        }
    }

    fn message(number: usize, channel: &str) -> Message {
        let client = "c".to_owned();
        let channel = channel.to_owned();
        Message { id: number.to_string(), client, channel, body: "x".into(), ..Message::default() }
    }

    fn event(number: usize) -> (Kind, Message) {
        (Kind::EventsStore, message(number, "e"))
    }

    fn request(number: usize) -> (Kind, Message) {
        (Kind::Queue, message(number, "q"))
    }

    /// Sends `requests` on a stream to a node that does not lead, calls `then`, and returns the responses.
    async fn responses_received(
        node: &Node,
        requests: Vec<(Kind, Message)>,
        mut then: impl AsyncFnMut(),
    ) -> Vec<(String, Option<Error>)> {
        let count = requests.len();
        let (sender, receiver) = tokio::sync::mpsc::channel(count);
        for request in requests {
            assert!(sender.try_send(Ok::<_, Infallible>(request)).is_ok());
        }
        drop(sender);
        let (responses, mut responses_received) = mpsc::channel(count);
        node.ready().await;
        node.gateway().leadership().depose();
        let then = async {
            // Long enough for many attempts to find a leader.
            node.gateway().runtime().clock.sleep(20 * LEADER_RETRY_BACKOFF).await;
            assert!(responses_received.try_recv().is_err(), "no response is sent while there is no leader");
            then().await;
        };
        let session = node.session();
        let serving =
            serve::<Plain, _, _>(&session, ReceiverStream::new(receiver), responses, Arc::default(), identity);
        let served = async { tokio::join!(serving, then).0 };
        let served = node.gateway().runtime().clock.timeout(TEST_TIMEOUT, served).await;
        assert_eq!(served, Ok(Ok(Ended::Finished)));
        let results = std::iter::from_fn(|| responses_received.try_recv().ok());
        results.map(|published| (published.id, published.result.err())).collect()
    }

    fn all(count: usize, error: Option<&Error>) -> Vec<(String, Option<Error>)> {
        (0..count).map(|number| (number.to_string(), error.cloned())).collect()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn batches_are_resubmitted_in_order_once_there_is_a_leader() {
        let node = start(&MemoryDisk::default()).await;
        let count = 5_000;
        let mut resume_leadership = async || node.gateway().leadership().resume();
        let mut requests: Vec<_> = (0..count).map(event).collect();
        requests[1_234].1.body.clear();
        let results = responses_received(&node, requests, &mut resume_leadership).await;
        let mut expected = all(count, None);
        expected[1_234].1 = Some(Error::EmptyMessage);
        assert_eq!(results, expected);
        assert_eq!(
            responses_received(&node, (0..count).map(request).collect(), resume_leadership).await,
            all(count, None)
        );
        let stored = node.gateway().state().read_local(|state| {
            let next = |kind, name| state.channel(kind, name).unwrap().next_sequence();
            (next(Kind::EventsStore, "e"), next(Kind::Queue, "q"))
        });
        assert_eq!(stored, (count as u64, count as u64 + 1), "each message is stored once");
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_timeout_without_a_leader_reports_that_nothing_was_stored() {
        let node = start(&MemoryDisk::default()).await;
        let error = Error::from(Unavailable::NotLeader);
        assert_eq!(
            responses_received(&node, (0..2_000).map(event).collect(), async || {}).await,
            all(2_000, Some(&error))
        );
        let stored = node.gateway().state().read_local(|state| state.channel(Kind::EventsStore, "e").is_some());
        assert!(!stored);
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn requests_are_read_if_a_stream_ends_before_it_is_served() {
        for ended in [Ended::Disconnected, Ended::Stopped] {
            let node = start(&MemoryDisk::default()).await;
            node.ready().await;
            let session = node.session();
            let clock = &node.gateway().runtime().clock;

            let requests = futures_util::stream::iter((0..3).map(|number| Ok::<_, Infallible>(event(number))));
            let requests = requests.chain(futures_util::stream::pending());
            let (responses, mut receiver) = mpsc::channel(3);
            if ended == Ended::Stopped {
                session.caller.stop.raise();
            } else {
                receiver.close();
            }

            let serving = serve::<Plain, _, _>(&session, requests, responses, Arc::default(), identity);
            assert_eq!(clock.timeout(TEST_TIMEOUT, serving).await, Ok(Ok(ended)));

            let state = node.replica().shared_state();
            let next = || state.read(|state| state.channel(Kind::EventsStore, "e").map(Channel::next_sequence));
            let stored = async {
                while next() != Some(4) {
                    clock.sleep(LEADER_RETRY_BACKOFF).await;
                }
            };
            assert!(clock.timeout(TEST_TIMEOUT, stored).await.is_ok(), "{ended:?}");
            node.stop().await;
        }
    }

    /// Returns how many of `count` messages of `bytes` are read from a stream while there is no leader.
    async fn read_without_leader(node: &Node, count: usize, bytes: usize) -> usize {
        let (sender, receiver) = tokio::sync::mpsc::channel(count);
        let body = Bytes::from(vec![7; bytes]);
        for number in 0..count {
            let mut request = request(number);
            request.1.body = body.clone();
            assert!(sender.try_send(Ok::<_, Infallible>(request)).is_ok());
        }
        let (responses, _receiver) = mpsc::channel(count);
        let session = node.session();
        node.gateway().leadership().depose();
        let clock = &node.gateway().runtime().clock;
        let watch = async {
            let mut read = (0, 0);
            // Wait until reading has stalled for many attempts to find a leader.
            while read.0 == 0 || read.1 < 50 {
                clock.sleep(LEADER_RETRY_BACKOFF).await;
                let now = count - (sender.max_capacity() - sender.capacity());
                read = if now == read.0 { (now, read.1 + 1) } else { (now, 0) };
            }
            read.0
        };
        let serving =
            serve::<Plain, _, _>(&session, ReceiverStream::new(receiver), responses, Arc::default(), identity);
        tokio::select! {
            biased;
            _ = serving => panic!("ended"),
            read = watch => read,
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn reading_stops_at_the_limit_of_pending_requests() {
        let node = start(&MemoryDisk::default()).await;
        node.ready().await;
        assert_eq!(read_without_leader(&node, MAX_PENDING_REQUESTS + 100, 1).await, MAX_PENDING_REQUESTS);
        let max = MAX_PENDING_BYTES >> 20;
        assert_eq!(read_without_leader(&node, max + 100, 1 << 20).await, max);
        node.stop().await;
    }
}

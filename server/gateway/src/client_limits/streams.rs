//! Holds back the requests of a publish stream while their client is ahead of its rates.
//!
//! The node does not learn when a client stops waiting for a response on a stream. So a request that could not pass in
//! time is rejected, rather than stored after its sender has seen it fail. A client's timeout starts when it sends, so
//! if that timeout is known, the stream is read ahead to learn when each request arrives. Other streams get backpressure.

use std::collections::VecDeque;
use std::pin::pin;
use std::time::Duration;

use futures_util::stream::Fuse;
use futures_util::{Stream, StreamExt as _};
use kubemq_runtime::Instant;
use kubemq_runtime::sync::OwnedSemaphorePermit;

use super::Sent;
use crate::{Deadline, Error, Session};

/// The timeout of a request on a stream, unless its client's is known. No SDK has a longer one.
pub const MAX_STREAM_WAIT: Duration = Duration::from_secs(30);
/// What a request that was read ahead counts for in addition to its size.
const REQUEST_OVERHEAD_BYTES: usize = 512;

/// What the rates need to know about a request.
#[derive(Default)]
pub struct RequestSummary {
    /// The client id of its first message.
    pub client: String,
    /// Its approximate size.
    pub bytes: usize,
    /// Whether its sender waits for a result. Any other request is never rejected, because that would lose it.
    pub awaits_result: bool,
}

/// A request, an error, or the end of the stream.
pub(crate) type Item<R, E> = Option<Result<R, E>>;

/// The requests of one stream that wait for their client's rates. While it has any, later ones must wait behind them.
pub(crate) struct DelayedRequests<'a, R, E> {
    session: &'a Session,
    summarize: fn(&R) -> RequestSummary,
    /// The client whose rates are checked before the next request. Knowing it saves decoding each request twice.
    client: Option<String>,
    /// Read and not yet passed on, oldest first.
    delayed: VecDeque<Delayed<R, E>>,
}

struct Delayed<R, E> {
    item: Item<R, E>,
    client: String,
    /// Until when it may wait.
    until: Option<Instant>,
    /// Without it, the stream is not read beyond this item.
    memory: Option<OwnedSemaphorePermit>,
}

impl<'a, R, E> DelayedRequests<'a, R, E> {
    pub(crate) fn new(session: &'a Session, summarize: fn(&R) -> RequestSummary) -> Self {
        Self { session, summarize, client: None, delayed: VecDeque::new() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.delayed.is_empty()
    }

    /// Takes the oldest item, whatever the rates say.
    #[inline]
    pub(crate) fn pop(&mut self) -> Option<Item<R, E>> {
        self.delayed.pop_front().map(|oldest| oldest.item)
    }

    /// Notes that a request has taken `client` beyond its rates.
    pub(crate) fn throttle(&mut self, client: String) {
        self.client = Some(client);
    }

    /// Returns whether the client of a request is ahead of its rates.
    pub(crate) fn must_wait(&mut self, request: &R) -> bool {
        let client = self.client.get_or_insert_with(|| (self.summarize)(request).client);
        self.session.count_sends(client, Sent::default()).is_some()
    }

    /// Adds an item that has just been read.
    pub(crate) fn push(&mut self, item: Item<R, E>) {
        let session = self.session;
        let request = item.as_ref().and_then(|item| item.as_ref().ok());
        let RequestSummary { client, bytes, awaits_result } = request.map(self.summarize).unwrap_or_default();

        let known_timeout = session.caller.send_timeout;
        let timeout = Deadline::after(known_timeout.unwrap_or(MAX_STREAM_WAIT), session.runtime().clock.now());
        let until = session.latest_turn(timeout).filter(|_| awaits_result);

        let reads_ahead = awaits_result && known_timeout.is_some();
        let memory = reads_ahead.then(|| session.meter(&client).reserve(bytes + REQUEST_OVERHEAD_BYTES)).flatten();
        self.delayed.push_back(Delayed { item, client, until, memory });
    }

    /// Waits for the turn of the oldest item, and reads ahead from `requests` meanwhile. Cancel safe.
    ///
    /// # Errors
    ///
    /// The error that the oldest item must be rejected with.
    pub(crate) async fn wait_for_oldest<S>(&mut self, requests: &mut Fuse<S>) -> Result<(), Error>
    where
        S: Stream<Item = Result<R, E>> + Unpin,
    {
        let Some(Delayed { item: Some(Ok(_)), client, until, .. }) = self.delayed.front() else { return Ok(()) };
        let session = self.session;
        let client = client.clone();
        let mut turn = pin!(session.wait_for_turn(&client, Sent::default(), *until));

        loop {
            let reads_ahead = self.delayed.back().is_some_and(|newest| newest.memory.is_some());
            tokio::select! {
                biased;
                item = requests.next(), if reads_ahead => self.push(item),
                waited = &mut turn => return waited.map(drop),
            }
        }
    }
}

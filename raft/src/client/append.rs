//! Replication to one peer.
//!
//! Entries go through one pipelined stream: any number of requests may be in flight, but the unacknowledged bytes are
//! limited by a window. A stream is reopened only if it makes no progress.
//!
//! A new leader finds the end of a follower's log by a binary search, and openraft puts entries into each probe. Those
//! entries are never sent. A probe within the part that the follower is known to have is answered here, and any other
//! is sent empty.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use kubemq_runtime::Instant;
use kubemq_storage as storage;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::RPCError;
use openraft::network::{NetStreamAppend, RPCOption, RPCTypes};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use openraft::{AsyncRuntime, OptionalSend};

use super::window::Window;
use super::{Client, commit_notices};
use crate::contact::SentAt;
use crate::error::PeerError;
use crate::leader_check::Mismatch;
use crate::network::{Frame, Replies, StreamKind, frame};
use crate::types::{self, Types};

/// The backoff after a replication stream could not be opened.
pub(super) const OPEN_BACKOFF: Duration = Duration::from_millis(50);
/// The stall timeout doubles at most this many times while streams keep stalling.
const MAX_STALL_DOUBLINGS: u32 = 5;

type Request<R> = AppendEntriesRequest<Types<R>>;
type Results<'a, R> = BoxStream<'a, Result<AppendResult<Types<R>>, RPCError<Types<R>>>>;

impl<R: AsyncRuntime> NetStreamAppend<Types<R>> for Client<R> {
    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<Results<'s, R>, RPCError<Types<R>>>>
    where
        S: Stream<Item = Request<R>> + OptionalSend + Unpin + 'static,
    {
        let this = &*self;
        Box::pin(async move {
            let Some(mut first) = input.next().await else { return Ok(stream::empty().boxed()) };
            if !first.entries.is_empty() {
                this.confirm_log_end(&first).await?;
                let known = this.contact.acknowledged(this.peer.id, first.vote.leader_id.term);
                let present = first.entries.iter().map(|entry| entry.log_id).rfind(|id| Some(id.index) <= known);
                if present.is_some() {
                    return Ok(stream::iter([Ok(Ok(present))]).boxed());
                }
                if first.prev_log_id.map(|id| id.index) > known {
                    first.entries.clear();
                    return this.open_stream(stream::iter([first]).boxed()).await;
                }
            }
            let requests = commit_notices::merge(stream::iter([first]).chain(input), this.peer.id, this.clock.clone());
            this.open_stream(requests.boxed()).await
        })
    }
}

impl<R: AsyncRuntime> Client<R> {
    /// If the peer has reported entries that `request` would send again, lets it acknowledge them.
    async fn confirm_log_end(&self, request: &Request<R>) -> Result<(), RPCError<Types<R>>> {
        let known = self.contact.acknowledged(self.peer.id, request.vote.leader_id.term);
        let known = known.max(request.prev_log_id.map(|id| id.index));
        for end in self.contact.take_log_ends(self.peer.id).into_iter().flatten() {
            if Some(end.index) > known && self.has_entry(end).await {
                let prev_log_id = Some(types::raft_id(end));
                let probe = Request::<R> { vote: request.vote, prev_log_id, entries: Vec::new(), leader_commit: None };
                // The stream records an acknowledgment. After a rejection, `request` is sent and rejected too.
                let mut results = self.open_stream(stream::iter([probe]).boxed()).await?;
                return results.next().await.transpose().map(drop);
            }
        }
        Ok(())
    }

    async fn has_entry(&self, id: storage::LogId) -> bool {
        let read = self.log.entries(id.index, id.index.saturating_add(1), 0).await;
        read.is_ok_and(|entries| entries.first().is_some_and(|entry| entry.id == id))
    }

    async fn open_stream(&self, input: BoxStream<'static, Request<R>>) -> Result<Results<'_, R>, RPCError<Types<R>>> {
        let rpc_error = |error| self.rpc_error(error, RPCTypes::AppendEntries, self.options.append_stall_timeout);
        let window = Arc::new(Window::new(self.options.window_bytes));
        let frames = input.map(|request| (request.vote.leader_id.term, frame::encode_append(request)));
        let requests = window.requests(frames, &self.clock);
        let replies = self.peers.open(&self.addresses.current(&self.peer), StreamKind::Append, requests).await;
        if replies.is_err() {
            // openraft backs off only after several errors.
            self.clock.sleep(OPEN_BACKOFF).await;
        }
        let state = Some((replies.map_err(rpc_error)?, window));
        let results = stream::unfold(state, move |state| async move {
            let (mut replies, window) = state?;
            let reply = self.next_reply(&mut replies, &window).await;
            if !matches!(reply, Some(Ok(_))) && !window.is_fully_acknowledged() {
                self.contact.record_broken_transfer(self.peer.id, self.clock.now());
            }
            let recorded = reply?.and_then(|reply| {
                let result = self.decode_append_response(reply)?;
                if let Some(sent) = window.acknowledge(&self.clock) {
                    self.record_response(&result, sent)?;
                }
                Ok(result)
            });
            let rest = matches!(recorded, Ok(Ok(_))).then_some((replies, window));
            Some((recorded.map_err(rpc_error), rest))
        });
        Ok(results.boxed())
    }

    /// Returns the next response, or `None` at the end of the stream.
    ///
    /// A broken stream is not an error if every request has been acknowledged. openraft may already have scheduled the
    /// next request to this peer and would attribute the error to that request, which would let the entries that it
    /// needs be purged.
    async fn next_reply(&self, replies: &mut Replies, window: &Window) -> Option<Result<Frame, PeerError>> {
        loop {
            let reply = tokio::select! {
                biased;
                reply = replies.next() => reply?,
                () = window.finished() => return None,
                () = window.stalled(|progress| self.stall_deadline(progress), &self.clock) => {
                    self.stalls.fetch_add(1, Ordering::Relaxed);
                    return Some(Err(PeerError::Timeout));
                }
            };
            match reply {
                Ok(frame) if frame.is_progress() => window.record_progress(&self.clock),
                Ok(frame) => {
                    self.stalls.store(0, Ordering::Relaxed);
                    return Some(Ok(frame));
                }
                Err(error) if window.is_fully_acknowledged() => {
                    tracing::debug!(%error, "replication stream broke with no requests in flight");
                    return None;
                }
                Err(error) => return Some(Err(error)),
            }
        }
    }

    /// Returns when a stream that last made progress at `progress` counts as stalled. A peer that reports the stream as
    /// open is only slow, because bytes are in transit or it is flushing them, and gets much longer.
    fn stall_deadline(&self, progress: Instant) -> Instant {
        let doublings = self.stalls.load(Ordering::Relaxed).min(MAX_STALL_DOUBLINGS);
        let alive = self.contact.last_receiving(self.peer.id).max(progress);
        (alive + self.options.append_stall_timeout * (1 << doublings)).min(progress + self.options.max_stall)
    }

    fn decode_append_response(&self, reply: Frame) -> Result<AppendResult<Types<R>>, PeerError> {
        Ok(match frame::decode_append_response::<R>(reply)? {
            Err(AppendError::HigherVote(vote)) => Err(AppendError::HigherVote(types::vote_to_adopt(vote, self.node))),
            result => result,
        })
    }

    /// Records the response to the request sent at `sent`, unless the peer has seen a higher vote.
    ///
    /// # Errors
    ///
    /// Fails if the peer lacks an entry that it has acknowledged. openraft assumes that this never happens.
    fn record_response(&self, result: &AppendResult<Types<R>>, sent: SentAt) -> Result<(), PeerError> {
        let peer = self.peer.id;
        let contact = &self.contact;
        match result {
            Err(AppendError::HigherVote(_)) => return Ok(()),
            Err(AppendError::Conflict { log_id, .. })
                if contact.acknowledged(peer, sent.term) >= Some(log_id.index) =>
            {
                return Err(PeerError::Rejected(Mismatch::LostEntries.to_string()));
            }
            Ok(Some(id)) => contact.record_acknowledged(peer, sent.term, id.index),
            Ok(None) | Err(AppendError::Conflict { .. }) => {}
        }
        contact.record_response(peer, sent, self.options.implied_lease());
        Ok(())
    }
}

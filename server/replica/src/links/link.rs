//! The client side of a link: the node that opened it sends requests and receives the peer's messages.

use std::collections::VecDeque;
use std::future::Future;
use std::num::NonZeroU64;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use bytes::Bytes;
use kubemq_runtime::sync::{Notify, mpsc, oneshot, watch};
use kubemq_runtime::{FixedHashMap, Instant};
use parking_lot::Mutex;

use super::message::{EventHeader, LinkMessage, Messages, Notification, PollResponse, Reply, ServerMessage};
use super::outgoing::{Offer, Outgoing};
use super::request::{Request as _, RequestError, Transport};
use super::requests::{EncodedRequest, Flush};
use crate::dispatch::StoredEvent;

/// Called when a batch was rejected or its outcome is unknown.
pub(crate) type OnSubmitError = Box<dyn FnOnce(kubemq_raft::ProposeError) + Send>;

/// A connection to another node. Clones share it.
#[derive(Clone)]
pub struct Link(Arc<LinkInner>);

struct LinkInner {
    peer: u64,
    outgoing: Outgoing<LinkMessage>,
    last_id: AtomicU64,
    /// The calls that wait for the peer. `None` once the link has ended.
    waiting: Mutex<Option<WaitingCalls>>,
    /// Called when the peer rejects a batch or the link ends.
    on_error: Mutex<Option<OnSubmitError>>,
    has_ended: watch::Sender<bool>,
    last_received: Mutex<Instant>,
    /// When the transport last reported that large amounts of data were moving.
    last_progress: Mutex<Instant>,
}

#[derive(Default)]
struct WaitingCalls {
    replies: FixedHashMap<u64, oneshot::Sender<Reply>>,
    polls: FixedHashMap<u64, Arc<PollInbox>>,
    members: FixedHashMap<u64, mpsc::UnboundedSender<Vec<StoredEvent>>>,
    /// The ids of the unanswered flushes that followed canceled polls, oldest first.
    flushes: VecDeque<u64>,
}

/// The messages that the leader has reserved for one remote poll.
#[derive(Default)]
pub struct PollInbox {
    pub served: Mutex<Vec<PollResponse>>,
    /// Notified when messages arrive and when the link ends.
    pub notify: Notify,
}

impl Link {
    /// Returns a link to `peer` that sends through `outgoing`.
    pub fn new(peer: u64, outgoing: Outgoing<LinkMessage>) -> Self {
        Self(Arc::new(LinkInner {
            peer,
            outgoing,
            last_id: AtomicU64::new(0),
            waiting: Mutex::new(Some(WaitingCalls::default())),
            on_error: Mutex::default(),
            has_ended: watch::channel(false).0,
            last_received: Mutex::default(),
            last_progress: Mutex::default(),
        }))
    }

    /// Returns the id of the other node.
    #[inline]
    pub fn peer(&self) -> u64 {
        self.0.peer
    }

    /// See [`Outgoing::offer`].
    pub fn offer(&self, notification: Notification, payloads: Vec<Bytes>) -> Offer<LinkMessage> {
        self.0.outgoing.offer(notification.into(), payloads)
    }

    /// See [`Outgoing::set_stalled`].
    pub(super) fn set_stalled(&self, is_stalled: bool) {
        self.0.outgoing.set_stalled(is_stalled);
    }

    /// Sends a notification, which has no response.
    pub fn notify(&self, notification: Notification) {
        self.0.outgoing.send(notification.into());
    }

    /// Sends a notification with payloads.
    pub(crate) fn notify_with(&self, notification: Notification, payloads: Vec<Bytes>) {
        self.0.outgoing.send_with(notification.into(), payloads);
    }

    /// Sends a batch. `on_error` is called if the batch is rejected or its outcome is unknown. Only the latest callback
    /// is kept, because a failure of one batch also applies to those before it.
    ///
    /// # Errors
    ///
    /// [`kubemq_raft::ProposeError::Unknown`] if the link has ended.
    pub fn submit(
        &self,
        head: Notification,
        operations: Vec<Bytes>,
        on_error: OnSubmitError,
    ) -> Result<(), kubemq_raft::ProposeError> {
        {
            let waiting = self.0.waiting.lock();
            if waiting.is_none() {
                return Err(kubemq_raft::ProposeError::Unknown);
            }
            *self.0.on_error.lock() = Some(on_error);
        }
        self.notify_with(head, operations);
        Ok(())
    }

    /// Registers a new poll. Returns its id and the inbox for its messages.
    pub fn open_poll(&self) -> (u64, Arc<PollInbox>) {
        let poll_id = self.next_id();
        let inbox = Arc::new(PollInbox::default());
        match &mut *self.0.waiting.lock() {
            Some(waiting) => drop(waiting.polls.insert(poll_id, Arc::clone(&inbox))),
            None => inbox.notify.notify_one(),
        }
        (poll_id, inbox)
    }

    /// Joins a group member at the leader, which sends no more events than the member has credit for. The receiver
    /// closes when the link ends or the leader ends the subscription.
    pub fn join(&self, subscribe: Bytes) -> (u64, mpsc::UnboundedReceiver<Vec<StoredEvent>>) {
        let member = self.next_id();
        let (sender, events) = mpsc::unbounded_channel();
        if let Some(waiting) = &mut *self.0.waiting.lock() {
            waiting.members.insert(member, sender);
        }
        self.notify_with(Notification::Join(member), vec![subscribe]);
        (member, events)
    }

    /// Removes a group member.
    pub fn quit(&self, member: u64) {
        if let Some(waiting) = &mut *self.0.waiting.lock() {
            waiting.members.remove(&member);
        }
        self.notify(Notification::Quit(member));
    }

    /// Wakes every poll on this link.
    pub(crate) fn wake_polls(&self) {
        if let Some(waiting) = &*self.0.waiting.lock() {
            waiting.polls.values().for_each(|inbox| inbox.notify.notify_one());
        }
    }

    /// Closes a poll.
    pub(crate) fn close_poll(&self, poll_id: u64) {
        if let Some(waiting) = &mut *self.0.waiting.lock() {
            waiting.polls.remove(&poll_id);
        }
        self.notify(Notification::ClosePoll(poll_id));
    }

    /// Makes later polls wait until the messages that are in transit for a canceled poll have been released.
    pub(crate) fn flush_canceled_poll(&self) {
        let EncodedRequest { mut head, payloads } = Flush.encode();
        let mut waiting = self.0.waiting.lock();
        let Some(waiting) = &mut *waiting else { return };
        // Ids are taken and sent under the lock, so that the responses arrive in their order.
        let call = self.next_id();
        waiting.flushes.push_back(call);
        head.set_call(call);
        self.0.outgoing.send_with(LinkMessage::Request(head), payloads);
    }

    /// Returns whether a poll that was canceled before `poll_id` was opened may still have messages in transit.
    pub(crate) fn is_behind_canceled_poll(&self, poll_id: u64) -> bool {
        let waiting = self.0.waiting.lock();
        waiting.as_ref().and_then(|waiting| waiting.flushes.front()).is_some_and(|call| *call < poll_id)
    }

    fn next_id(&self) -> u64 {
        self.0.last_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Returns whether the link is closed.
    pub fn has_ended(&self) -> bool {
        *self.0.has_ended.borrow()
    }

    /// Waits until the link ends. Cancel safe.
    pub async fn ended(&self) {
        // The link owns the sender, so this cannot fail.
        self.0.has_ended.subscribe().wait_for(|ended| *ended).await.ok();
    }

    /// Records that a frame arrived from the other node.
    pub(super) fn record_received(&self, now: Instant) {
        *self.0.last_received.lock() = now;
    }

    /// Returns when the last frame arrived from the other node.
    pub(super) fn last_received(&self) -> Instant {
        *self.0.last_received.lock()
    }

    /// Records that large amounts of data are moving on this link.
    pub(super) fn record_progress(&self, now: Instant) {
        *self.0.last_progress.lock() = now;
    }

    /// Returns when large amounts of data last moved on this link. A response may be on its way, or wait behind them.
    pub(super) fn last_progress(&self) -> Instant {
        *self.0.last_progress.lock()
    }

    /// Handles a message that concerns only this link.
    pub fn handle(&self, message: ServerMessage, payloads: Vec<Bytes>) {
        match message {
            ServerMessage::Rejected(number) => {
                tracing::debug!(number, node = self.0.peer, "the leader rejected a batch");
                self.fail_batches();
            }
            ServerMessage::Reply(reply) => {
                let waiting = self.0.waiting.lock().as_mut().and_then(|waiting| waiting.replies.remove(&reply.call));
                if let Some(waiting) = waiting {
                    // The caller may have stopped waiting.
                    waiting.send(reply).ok();
                } else {
                    self.end_flush(reply.call);
                }
            }
            ServerMessage::Polled(served) => self.serve(served),
            ServerMessage::Events(events) => {
                let waiting = self.0.waiting.lock();
                let Some(member) = waiting.as_ref().and_then(|waiting| waiting.members.get(&events.member)) else {
                    return;
                };
                let event = |(header, event): (EventHeader, Bytes)| StoredEvent {
                    sequence: header.sequence,
                    time: header.time,
                    wall_time: NonZeroU64::new(header.wall_time),
                    event: Some(event),
                };
                // The member may have left in the meantime.
                member.send(events.headers.into_iter().zip(payloads).map(event).collect()).ok();
            }
            ServerMessage::MemberEnded(member) => {
                if let Some(waiting) = &mut *self.0.waiting.lock() {
                    waiting.members.remove(&member);
                }
            }
            ServerMessage::Hello(_) | ServerMessage::PubSub(_) => {}
        }
    }

    /// Wakes the polls that waited for `call`, if it was the flush after a canceled poll.
    fn end_flush(&self, call: u64) {
        if let Some(waiting) = &mut *self.0.waiting.lock()
            && waiting.flushes.pop_front_if(|oldest| *oldest == call).is_some()
        {
            let later = waiting.polls.iter().filter(|(poll_id, _)| **poll_id > call);
            later.for_each(|(_, inbox)| inbox.notify.notify_one());
        }
    }

    fn serve(&self, served: PollResponse) {
        // Push under the lock, so that a poll that closes sees everything that arrived before.
        if let Some(waiting) = &*self.0.waiting.lock()
            && let Some(inbox) = waiting.polls.get(&served.poll_id)
        {
            inbox.served.lock().push(served);
            inbox.notify.notify_one();
            return;
        }
        // The poll closed while these messages were in transit.
        self.release(served.messages.iter().map(|found| (found.channel, found.sequence)));
    }

    /// Tells the leader that these undelivered messages are released, with one notification for each channel.
    pub fn release(&self, messages: impl Iterator<Item = (u64, u64)>) {
        let mut all: Vec<Messages> = Vec::new();
        for (channel, sequence) in messages {
            match all.last_mut() {
                Some(last) if last.channel == channel => last.sequences.push(sequence),
                _ => all.push(Messages { channel, sequences: vec![sequence], is_undelivered: true }),
            }
        }
        all.into_iter().for_each(|messages| self.notify(Notification::Release(messages)));
    }

    fn fail_batches(&self) {
        let on_error = self.0.on_error.lock().take();
        if let Some(on_error) = on_error {
            on_error(kubemq_raft::ProposeError::Unknown);
        }
    }

    /// Closes the link and fails every call that waits for the peer.
    pub(super) fn end(&self) {
        self.0.outgoing.close();
        let Some(waiting) = self.0.waiting.lock().take() else { return };
        self.0.has_ended.send(true);
        waiting.polls.values().for_each(|inbox| inbox.notify.notify_one());
        drop(waiting);
        self.fail_batches();
    }
}

impl Transport for Link {
    type Request = EncodedRequest;
    type Response = Reply;
    type Pending = PendingReply;

    /// Queues the request at once, in order with everything else that is sent on this link.
    fn send(&self, request: EncodedRequest) -> PendingReply {
        let EncodedRequest { mut head, payloads } = request;
        let call = self.next_id();
        let (sender, reply) = oneshot::channel();
        if let Some(waiting) = &mut *self.0.waiting.lock() {
            waiting.replies.insert(call, sender);
        }
        head.set_call(call);
        self.0.outgoing.send_with(LinkMessage::Request(head), payloads);
        PendingReply { link: self.clone(), call, reply, is_done: false }
    }
}

/// A response that has not arrived yet. Dropping it cancels the request at the other node.
pub struct PendingReply {
    link: Link,
    call: u64,
    reply: oneshot::Receiver<Reply>,
    is_done: bool,
}

impl Future for PendingReply {
    type Output = Result<Reply, RequestError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let reply = std::task::ready!(Pin::new(&mut self.reply).poll(cx));
        self.is_done = true;
        Poll::Ready(match reply {
            Ok(reply) if reply.is_rejected => Err(RequestError::Rejected("the node rejected the request".into())),
            Ok(reply) => Ok(reply),
            Err(_) => Err(RequestError::Failed("the link to the node ended".into())),
        })
    }
}

impl Drop for PendingReply {
    fn drop(&mut self) {
        if self.is_done {
            return;
        }
        if let Some(waiting) = &mut *self.link.0.waiting.lock() {
            waiting.replies.remove(&self.call);
        }
        self.link.notify(Notification::Cancel(self.call));
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::links::message::WireReserved;
    use crate::links::requests::PeekQueue;

    #[tokio::test]
    async fn pending_calls_fail_when_the_link_ends() {
        let link = Link::new(2, Outgoing::new());
        let mut peek = link.call(PeekQueue { queue: "q".to_owned(), from: 1, max: 1 });
        let mut other = link.call(Flush);
        assert!((&mut peek).now_or_never().is_none());
        link.handle(ServerMessage::Reply(Reply { call: 1, applied: 7, ..Reply::default() }), Vec::new());
        assert_eq!(peek.await.map(|reply| reply.applied), Ok(7));
        assert!((&mut other).now_or_never().is_none());
        let (sender, on_error) = oneshot::channel();
        let message = Box::new(|on_error| assert!(sender.send(on_error).is_ok()));
        assert!(link.submit(Notification::ClosePoll(0), Vec::new(), message).is_ok());
        link.end();
        assert!(matches!(other.await, Err(RequestError::Failed(_))));
        assert_eq!(on_error.await, Ok(kubemq_raft::ProposeError::Unknown));
        assert!(matches!(link.call(Flush).await, Err(RequestError::Failed(_))));
        assert!(link.has_ended() && link.ended().now_or_never().is_some());
    }

    #[test]
    fn a_poll_waits_only_for_the_polls_that_were_canceled_before_it_opened() {
        let link = Link::new(2, Outgoing::new());
        let (earlier, _) = link.open_poll();
        link.flush_canceled_poll();
        let (later, inbox) = link.open_poll();
        link.flush_canceled_poll();
        assert!(!link.is_behind_canceled_poll(earlier));
        assert!(link.is_behind_canceled_poll(later));
        link.handle(ServerMessage::Reply(Reply { call: earlier + 1, ..Reply::default() }), Vec::new());
        assert!(!link.is_behind_canceled_poll(later));
        assert!(inbox.notify.notified().now_or_never().is_some());
    }

    #[tokio::test]
    async fn messages_for_a_closed_poll_are_released() {
        use futures_util::StreamExt as _;

        let outgoing = Outgoing::new();
        let mut frames = outgoing.frames();
        let link = Link::new(2, outgoing);
        let (poll_id, inbox) = link.open_poll();
        let found = |sequence| WireReserved { channel: 5, sequence, ..WireReserved::default() };
        let served = |sequence| PollResponse { poll_id, messages: vec![found(sequence)], ..PollResponse::default() };
        link.handle(ServerMessage::Polled(served(1)), Vec::new());
        assert_eq!(inbox.served.lock().len(), 1);
        link.close_poll(poll_id);
        link.handle(ServerMessage::Polled(served(2)), Vec::new());
        let sent = super::super::outgoing::read::<LinkMessage>(frames.next().await.unwrap()).unwrap();
        let back = Notification::Release(Messages { channel: 5, sequences: vec![2], is_undelivered: true });
        assert_eq!(
            sent.into_iter().map(|(message, _)| message).collect::<Vec<_>>(),
            [Notification::ClosePoll(poll_id).into(), back.into()]
        );
    }
}

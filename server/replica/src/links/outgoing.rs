//! The send queue of one end of a link. It is bounded in bytes.
//!
//! The node's own messages are [sent](Outgoing::send), and never wait. Pub/sub messages are [offered](Outgoing::offer).
//! They may take only a small part of the queue, so that they delay the others little. Further ones wait for their
//! [`Turn`] in order, and so do their senders.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use kubemq_raft::network::{PeerFrame, Requests};
use kubemq_runtime::sync::{Notify, oneshot};
use parking_lot::Mutex;

use super::message::LinkCodec;

/// The maximum size of the queue. Above it, the link is closed and reopened.
pub const MAX_QUEUED_BYTES: usize = 256 * 1024 * 1024;
/// Offered messages wait while the queue has more bytes of them than this.
pub const MAX_OFFERED_BYTES: usize = 16 * 1024 * 1024;
/// Offered messages are rejected while more bytes than this are waiting.
pub const MAX_WAITING_BYTES: usize = 128 * 1024 * 1024;
/// The maximum size of a frame, unless a single message is larger.
const MAX_FRAME_BYTES: usize = 1024 * 1024;
/// The bytes charged for each message in addition to its payloads.
const MESSAGE_OVERHEAD_BYTES: usize = 64;

/// The bounded queue of messages that wait to be written to a link. Clones share the queue.
#[derive(Debug)]
pub struct Outgoing<T>(Arc<OutgoingInner<T>>);

impl<T> Clone for Outgoing<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

#[derive(Debug)]
struct OutgoingInner<T> {
    unsent: Mutex<Unsent<T>>,
    work: Notify,
    /// Changes only under the lock.
    is_stalled: AtomicBool,
}

#[derive(Debug)]
struct Unsent<T> {
    messages: VecDeque<Entry<T>>,
    bytes: usize,
    /// The part of `bytes` that was offered.
    offered_bytes: usize,
    /// The offered messages that do not fit yet, by the number of their turn.
    waiting: BTreeMap<u64, Waiting<T>>,
    waiting_bytes: usize,
    last_turn: u64,
    /// The last turn whose message has entered the queue.
    last_queued_turn: u64,
    is_closed: bool,
}

#[derive(Debug)]
struct Entry<T> {
    message: T,
    payloads: Vec<Bytes>,
    bytes: usize,
    is_offered: bool,
}

#[derive(Debug)]
struct Waiting<T> {
    entry: Entry<T>,
    /// Dropping it ends the sender's wait.
    wait: Option<oneshot::Sender<()>>,
}

/// What became of an offered message.
pub enum Offer<T> {
    /// It is in the queue.
    Queued,
    /// It waits until the queue has space.
    Waiting(Turn<T>),
    /// The link has ended, is full and stalled, or has too many messages waiting.
    Rejected,
}

/// The position of a message that waits for capacity. The message is sent even if this is dropped.
pub struct Turn<T> {
    outgoing: Outgoing<T>,
    number: u64,
    wait: Option<oneshot::Receiver<()>>,
}

impl<T: LinkCodec> Default for Outgoing<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T: LinkCodec> Outgoing<T> {
    /// Returns an empty queue.
    pub fn new() -> Self {
        let unsent = Unsent {
            messages: VecDeque::new(),
            bytes: 0,
            offered_bytes: 0,
            waiting: BTreeMap::new(),
            waiting_bytes: 0,
            last_turn: 0,
            last_queued_turn: 0,
            is_closed: false,
        };
        Self(Arc::new(OutgoingInner { unsent: Mutex::new(unsent), work: Notify::new(), is_stalled: false.into() }))
    }

    /// Queues a message without payloads. It never waits.
    pub fn send(&self, message: T) {
        self.send_with(message, Vec::new());
    }

    /// Queues a message with its payloads.
    pub fn send_with(&self, message: T, payloads: Vec<Bytes>) {
        let mut unsent = self.0.unsent.lock();
        if unsent.is_closed {
            return;
        }
        unsent.add(Entry::new(message, payloads));
        unsent.is_closed = unsent.bytes > MAX_QUEUED_BYTES && unsent.messages.len() > 1;
        drop(unsent);
        self.0.work.notify_one();
    }

    /// Queues a pub/sub message, at once or after those that already wait.
    pub fn offer(&self, message: T, payloads: Vec<Bytes>) -> Offer<T> {
        let entry = Entry { is_offered: true, ..Entry::new(message, payloads) };
        let mut unsent = self.0.unsent.lock();
        if unsent.is_closed {
            return Offer::Rejected;
        }

        if unsent.offered_bytes <= MAX_OFFERED_BYTES {
            debug_assert!(unsent.waiting.is_empty(), "no message waits while there is capacity");
            unsent.add(entry);
            drop(unsent);
            self.0.work.notify_one();
            return Offer::Queued;
        }
        if self.is_stalled() || unsent.waiting_bytes > MAX_WAITING_BYTES {
            return Offer::Rejected;
        }

        let (sender, receiver) = oneshot::channel();
        unsent.last_turn += 1;
        unsent.waiting_bytes += entry.bytes;
        let number = unsent.last_turn;
        unsent.waiting.insert(number, Waiting { entry, wait: Some(sender) });
        Offer::Waiting(Turn { outgoing: self.clone(), number, wait: Some(receiver) })
    }

    /// Records whether the other node has fallen silent. No sender waits for such a node.
    pub fn set_stalled(&self, is_stalled: bool) {
        let mut unsent = self.0.unsent.lock();
        self.0.is_stalled.store(is_stalled, Ordering::Relaxed);

        if is_stalled {
            unsent.waiting.values_mut().for_each(|waiting| waiting.wait = None);
        }
    }

    /// Returns whether the other node has stopped reading.
    pub fn is_stalled(&self) -> bool {
        self.0.is_stalled.load(Ordering::Relaxed)
    }

    /// Closes the queue and discards the queued messages.
    pub fn close(&self) {
        let mut unsent = self.0.unsent.lock();
        unsent.is_closed = true;
        let messages = std::mem::take(&mut unsent.messages);
        let waiting = std::mem::take(&mut unsent.waiting);
        drop(unsent);

        drop(messages);
        drop(waiting);
        self.0.work.notify_one();
    }

    /// Returns a stream of frames that ends when the queue is closed. Messages that are queued at the same time share a
    /// frame.
    pub fn frames(&self) -> Requests {
        let outgoing = self.clone();
        stream::unfold(outgoing, |outgoing| async move {
            loop {
                let next = outgoing.0.unsent.lock().take_frame();
                match next {
                    Some(Some(frame)) => return Some((frame, outgoing)),
                    Some(None) => outgoing.0.work.notified().await,
                    None => return None,
                }
            }
        })
        .boxed()
    }
}

impl<T> Turn<T> {
    /// Waits until the message is queued, or the link stalls or ends. Cancel safe.
    pub async fn wait(&mut self) {
        if let Some(wait) = &mut self.wait {
            wait.await.ok();
            self.wait = None;
        }
    }

    /// Takes the message back, unless it is queued already. Returns whether it will never be sent.
    pub fn withdraw(self) -> bool {
        let mut unsent = self.outgoing.0.unsent.lock();
        if let Some(waiting) = unsent.waiting.remove(&self.number) {
            unsent.waiting_bytes -= waiting.entry.bytes;
        }

        self.number > unsent.last_queued_turn
    }
}

impl<T: LinkCodec> Entry<T> {
    fn new(message: T, payloads: Vec<Bytes>) -> Self {
        debug_assert_eq!(message.payload_count(), payloads.len(), "the receiver relies on the payload count");
        let bytes = MESSAGE_OVERHEAD_BYTES + payloads.iter().map(Bytes::len).sum::<usize>();
        Self { message, payloads, bytes, is_offered: false }
    }

    fn offered_bytes(&self) -> usize {
        if self.is_offered { self.bytes } else { 0 }
    }
}

impl<T: LinkCodec> Unsent<T> {
    fn add(&mut self, entry: Entry<T>) {
        self.bytes += entry.bytes;
        self.offered_bytes += entry.offered_bytes();
        self.messages.push_back(entry);
    }

    /// Returns the next frame, `Some(None)` if the queue is empty, or `None` if it is closed.
    fn take_frame(&mut self) -> Option<Option<PeerFrame>> {
        if self.is_closed {
            return None;
        }

        let mut messages = Vec::new();
        let mut bodies = Vec::new();
        let mut bytes = 0;
        while bytes < MAX_FRAME_BYTES
            && let Some(entry) = self.messages.pop_front()
        {
            bytes += entry.bytes;
            self.offered_bytes -= entry.offered_bytes();
            messages.push(entry.message);
            bodies.extend(entry.payloads);
        }
        self.bytes -= bytes;

        while self.offered_bytes <= MAX_OFFERED_BYTES
            && let Some((number, waiting)) = self.waiting.pop_first()
        {
            self.last_queued_turn = number;
            self.waiting_bytes -= waiting.entry.bytes;
            self.add(waiting.entry);
        }
        Some((!messages.is_empty()).then(|| PeerFrame { head: T::encode_head(messages), bodies }))
    }
}

/// Decodes a frame into messages with their payloads. Returns `None` if the frame is malformed.
pub fn read<T: LinkCodec>(frame: PeerFrame) -> Option<Vec<(T, Vec<Bytes>)>> {
    let mut payloads = frame.bodies.into_iter();
    let mut messages = Vec::new();
    // A message that this version does not know must have no payloads, or they would be assigned to the next message.
    for message in T::decode_head(frame.head)?.into_iter().flatten() {
        let own: Vec<Bytes> = payloads.by_ref().take(message.payload_count()).collect();
        if own.len() < message.payload_count() {
            return None;
        }
        messages.push((message, own));
    }
    Some(messages)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::super::message::{LinkMessage, Notification, ResponseToken};
    use super::*;

    fn response(bytes: usize) -> (LinkMessage, Vec<Bytes>) {
        (Notification::Response(ResponseToken { token: "t".to_owned() }).into(), vec![vec![7; bytes].into()])
    }

    #[tokio::test]
    async fn queued_messages_share_a_frame_in_order() {
        let outgoing = Outgoing::<LinkMessage>::new();
        let mut frames = outgoing.frames();
        assert!(frames.next().now_or_never().is_none());
        outgoing.send(Notification::ClosePoll(1).into());
        let (message, payloads) = response(MAX_FRAME_BYTES);
        outgoing.send_with(message.clone(), payloads.clone());
        outgoing.send(Notification::ClosePoll(2).into());
        let first = read::<LinkMessage>(frames.next().await.unwrap()).unwrap();
        assert_eq!(first, vec![(Notification::ClosePoll(1).into(), vec![]), (message, payloads)]);
        assert_eq!(
            read::<LinkMessage>(frames.next().await.unwrap()).unwrap(),
            vec![(Notification::ClosePoll(2).into(), vec![])]
        );
        outgoing.send(Notification::ClosePoll(3).into());
        outgoing.close();
        assert!(frames.next().await.is_none());
    }

    #[test]
    fn the_queue_closes_when_the_peer_stops_reading() {
        let outgoing = Outgoing::new();
        let (message, payloads) = response(MAX_OFFERED_BYTES);
        for _ in 0..=MAX_QUEUED_BYTES / MAX_OFFERED_BYTES {
            outgoing.send_with(message.clone(), payloads.clone());
        }
        assert!(outgoing.0.unsent.lock().is_closed);
    }

    fn offer(outgoing: &Outgoing<LinkMessage>, bytes: usize) -> Offer<LinkMessage> {
        let (message, payloads) = response(bytes);
        outgoing.offer(message, payloads)
    }

    /// Returns a queue that has no capacity for offered messages.
    fn full() -> Outgoing<LinkMessage> {
        let outgoing = Outgoing::new();
        assert!(matches!(offer(&outgoing, MAX_OFFERED_BYTES), Offer::Queued));
        outgoing
    }

    fn turn(outgoing: &Outgoing<LinkMessage>, bytes: usize) -> Turn<LinkMessage> {
        let Offer::Waiting(turn) = offer(outgoing, bytes) else { panic!("the message does not wait") };
        turn
    }

    /// Returns the sizes of the payloads in the next frame.
    fn next_sizes(frames: &mut Requests) -> Vec<usize> {
        frames.next().now_or_never().unwrap().unwrap().bodies.iter().map(Bytes::len).collect()
    }

    #[test]
    fn offered_messages_wait_in_order_unless_they_are_withdrawn() {
        let outgoing = full();
        let mut frames = outgoing.frames();
        let mut first = turn(&outgoing, 1);
        assert!(turn(&outgoing, 2).withdraw());
        drop(turn(&outgoing, 3));
        assert!(first.wait().now_or_never().is_none());

        assert_eq!(next_sizes(&mut frames), [MAX_OFFERED_BYTES]);
        assert!(first.wait().now_or_never().is_some() && !first.withdraw());
        assert_eq!(next_sizes(&mut frames), [1, 3]);
        assert_eq!(outgoing.0.unsent.lock().waiting_bytes, 0);
    }

    #[test]
    fn no_sender_waits_for_a_link_that_stalls_or_ends() {
        let outgoing = full();
        let mut stalled = turn(&outgoing, 1);
        outgoing.set_stalled(true);
        assert!(stalled.wait().now_or_never().is_some() && stalled.withdraw());
        assert!(matches!(offer(&outgoing, 1), Offer::Rejected));

        outgoing.set_stalled(false);
        let mut ended = turn(&outgoing, 1);
        outgoing.close();
        assert!(ended.wait().now_or_never().is_some() && ended.withdraw());
    }

    #[test]
    fn the_waiting_messages_are_bounded() {
        let outgoing = full();
        let (message, payloads) = response(MAX_OFFERED_BYTES);
        let waits = |_: &usize| matches!(outgoing.offer(message.clone(), payloads.clone()), Offer::Waiting(_));
        assert_eq!((0..100).filter(waits).count(), MAX_WAITING_BYTES / MAX_OFFERED_BYTES);
    }

    #[test]
    fn a_frame_with_missing_payloads_is_rejected() {
        let head = LinkMessage::encode_head(vec![response(1).0]);
        assert!(read::<LinkMessage>(PeerFrame { head, bodies: Vec::new() }).is_none());
    }
}

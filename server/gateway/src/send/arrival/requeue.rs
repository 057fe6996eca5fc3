//! Requeuing held messages. A transaction does not keep their tags, so they are read from the log again if the rule of
//! the destination needs them.

use bytes::Bytes;
use kubemq_broker::{ChannelId, MoveItem, MoveMode, Operation, OperationError, Outcome, Step, Stored};
use kubemq_formats::Message;
use kubemq_maintenance::move_operations;
use kubemq_replica::Submitted;
use kubemq_runtime::OnFailure;
use kubemq_runtime::sync::oneshot;
use parking_lot::Mutex;

use super::{Arrivals, WorkQueue};

/// A held message that is requeued.
pub(crate) struct Requeued {
    pub sequence: u64,
    pub stored: Stored,
    /// The TTL that its sender asked for.
    pub(crate) ttl_seconds: u32,
    /// Whether its policy no longer applies.
    pub(crate) is_cleared: bool,
}

/// Makes the requeues that read tags submit their moves in the order of the calls, which is the order within each key.
/// There are at most as many of them as messages in flight.
#[derive(Default)]
pub(super) struct RequeueTurns {
    /// Closes when the latest turn has ended.
    latest: Mutex<Option<oneshot::Receiver<()>>>,
}

impl RequeueTurns {
    /// Returns a future that completes when all earlier turns have ended. Dropping its output ends this turn.
    fn next(&self) -> impl Future<Output = oneshot::Sender<()>> + use<> {
        let (turn, ended) = oneshot::channel();
        let previous = self.latest.lock().replace(ended);
        async move {
            if let Some(previous) = previous {
                previous.await.ok();
            }
            turn
        }
    }
}

impl Arrivals {
    /// Moves messages that are being settled to the queue `to`. If one of them cannot be read, all are rejected.
    /// `token` is that of their leases.
    pub(crate) fn requeue(&self, from: ChannelId, messages: Vec<Requeued>, to: &str, token: Option<u64>) -> Submitted {
        let queue = self.work_queue(to);
        let mode = if queue.has_rule() { MoveMode::Redrive } else { MoveMode::Requeue };
        if !queue.needs_tags() {
            let items: Vec<MoveItem> =
                messages.iter().map(|message| message.item(&queue, &Message::default())).collect();
            return self.0.proposer.submit(under_lease(token, move_operations(from, to, mode, &items)));
        }

        let turn = self.0.requeue_turns.next();
        let arrivals = self.clone();
        let to = to.to_owned();
        let (completion, submitted) = Submitted::pending();
        let read_and_move = async move {
            let turn = turn.await;
            let Some(items) = arrivals.read_items(&queue, &messages).await else {
                return completion.complete(Ok(vec![Outcome::Rejected(OperationError::Malformed)]));
            };

            let moved = arrivals.0.proposer.submit(under_lease(token, move_operations(from, &to, mode, &items)));
            drop(turn);
            completion.complete(moved.await);
        };

        drop(self.0.runtime.tasks.spawn("requeue", OnFailure::Log, read_and_move));
        submitted
    }

    async fn read_items(&self, queue: &WorkQueue, messages: &[Requeued]) -> Option<Vec<MoveItem>> {
        let mut items = Vec::with_capacity(messages.len());
        for message in messages {
            items.push(message.item(queue, &self.read_sent(message.stored).await?.message));
        }
        Some(items)
    }
}

impl Requeued {
    fn item(&self, queue: &WorkQueue, message: &Message) -> MoveItem {
        let item = queue.item(self.sequence, self.stored, self.ttl_seconds, message);
        if self.is_cleared && !queue.has_rule() { MoveItem { expires_at: 0, ..item } } else { item }
    }
}

/// Restricts settlements to the messages whose leases still have `token`, if there is one. A holder whose lease has ended
/// then cannot settle the delivery of another.
#[inline]
pub(crate) fn under_lease(token: Option<u64>, settlements: Vec<Bytes>) -> Vec<Bytes> {
    let Some(token) = token else { return settlements };

    // One that does not decode is passed on, and the state machine rejects it.
    let restrict = |bytes: Bytes| match Operation::decode(&bytes) {
        Ok(operation) => Operation::Chain { steps: vec![Step::Leased { token, operation }] }.to_bytes(),
        Err(_) => bytes,
    };
    settlements.into_iter().map(restrict).collect()
}

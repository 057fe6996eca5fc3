//! How long a poll holds messages back to fill its batch, and when it is too late to send them.
//!
//! SDKs give up shortly after the wait that they requested, and discard a later response without closing their stream.
//! So a late batch is released instead of sent. On a slow node that could happen to every poll. The polls of that queue
//! are therefore *eager* until one has taken messages: they hold nothing back, so one that finds messages is never late.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::Kind;
use kubemq_runtime::Instant;
use kubemq_status::LogLimiter;
use parking_lot::Mutex;

use super::QueueReader;
use super::take::Take;
use crate::Caller;
use crate::settle::Held;

/// How long after its wait a caller still gets messages, unless its transport knows better. SDKs that time out a unary
/// call without a gRPC deadline allow five seconds.
pub const DEFAULT_MAX_LATENESS: Duration = Duration::from_secs(4);
/// The max number of queues whose polls are eager.
pub const MAX_LATE_QUEUES: usize = 10_000;

/// The queues whose last batch at this node was late.
#[derive(Default)]
pub(super) struct LateQueues {
    names: Mutex<BTreeSet<Arc<str>>>,
    log: LogLimiter,
}

impl LateQueues {
    fn insert(&self, queue: Arc<str>) {
        let mut names = self.names.lock();
        if names.len() >= MAX_LATE_QUEUES {
            names.clear();
        }

        names.insert(queue);
    }
}

/// The times of one poll.
pub(super) struct BatchTimer {
    /// When the poll returns with what it has.
    end: Instant,
    /// When the client may have given up.
    send_by: Instant,
    batch_wait: Option<Duration>,
    is_eager: bool,
    /// Whether the current wait began before `end`.
    is_waiting: bool,
    /// Whether the poll has held messages back, has waited for a leader, or has woken after `send_by`. One that only reads
    /// slowly is not late.
    may_be_late: bool,
}

impl BatchTimer {
    /// Notes that the poll has waited for a leader, perhaps until its client gave up.
    pub(super) fn follow_failover(&mut self) {
        self.may_be_late = true;
    }

    /// Returns until when the poll waits for more messages.
    pub(super) fn begin_wait(&mut self, now: Instant, has_messages: bool) -> Instant {
        if has_messages && let Some(batch_wait) = self.batch_wait {
            self.end = self.end.min(now + batch_wait);
        }

        self.is_waiting = now < self.end;
        self.may_be_late |= self.is_waiting && has_messages;
        self.end
    }

    /// Notes when the poll woke. After a stall it must not deliver what another late poll has just released.
    pub(super) fn end_wait(&mut self, now: Instant) {
        self.may_be_late |= self.is_waiting && now > self.send_by;
    }
}

impl QueueReader {
    pub(super) fn start_timer(&self, caller: &Caller, take: &Take) -> BatchTimer {
        let is_eager = self.late_queues.names.lock().contains(take.channel.as_str());
        let settings = self.rules.resolve(Kind::Queue, &take.channel);

        BatchTimer {
            end: take.fetch.deadline,
            send_by: take.fetch.deadline + caller.max_lateness.unwrap_or(DEFAULT_MAX_LATENESS),
            batch_wait: if is_eager { Some(Duration::ZERO) } else { settings.and_then(|it| it.batch_wait) },
            is_eager,
            is_waiting: false,
            may_be_late: false,
        }
    }

    /// Gives a complete batch the time by which it must be sent, if it has one.
    pub(super) fn finish_timer(&self, timer: BatchTimer, held: &mut Held) {
        if held.deliveries.is_empty() {
            return;
        }

        if timer.is_eager {
            self.late_queues.names.lock().remove(held.channel());
        }
        if timer.may_be_late {
            held.send_by = Some(timer.send_by);
        }
    }

    /// Releases messages that are too late to be sent, and makes the next poll of their queue eager.
    pub(super) fn release_late(&self, held: Held) {
        debug_assert!(held.is_late(), "only a late batch may make the polls of its queue eager");
        self.late_queues.insert(Arc::clone(held.shared_channel()));

        let channel = held.channel();
        if let Some(count) = self.late_queues.log.admit(self.clock.now(), channel) {
            tracing::warn!(
                channel,
                count,
                "a poll ended too late for its client, so its messages stay in the queue; check this node's load, or \
                 set batchWait in a rule"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use kubemq_formats::{Dequeued, Message};
    use kubemq_replica::Unavailable;
    use kubemq_storage::fs::MemoryDisk;

    use super::*;
    use crate::Error;
    use crate::testing::start;

    fn at(seconds: u64) -> Instant {
        Instant::default() + Duration::from_secs(seconds)
    }

    fn timer(batch_wait: Option<Duration>) -> BatchTimer {
        BatchTimer { end: at(10), send_by: at(11), batch_wait, is_eager: false, is_waiting: false, may_be_late: false }
    }

    #[test]
    fn batch_wait_counts_from_the_first_message_and_never_extends_the_wait() {
        let batch_wait = Some(Duration::from_secs(2));
        let mut poll = timer(batch_wait);

        assert_eq!(poll.begin_wait(at(0), false), at(10));
        assert_eq!(poll.begin_wait(at(3), true), at(5));
        assert_eq!(poll.begin_wait(at(4), true), at(5));
        assert_eq!(timer(batch_wait).begin_wait(at(9), true), at(10));
        assert_eq!(timer(None).begin_wait(at(3), true), at(10));
    }

    #[test]
    fn only_a_poll_that_held_messages_back_or_woke_late_can_be_late() {
        let may_be_late = |began: u64, has_messages: bool, woke: u64| {
            let mut poll = timer(None);
            poll.begin_wait(at(began), has_messages);
            poll.end_wait(at(woke));
            poll.may_be_late
        };

        assert!(may_be_late(0, true, 10));
        assert!(may_be_late(0, false, 12));
        assert!(!may_be_late(0, false, 10));
        assert!(!may_be_late(10, true, 12), "a poll without a wait");
    }

    #[test]
    fn the_number_of_late_queues_is_bounded() {
        let queues = LateQueues::default();

        for number in 0..=MAX_LATE_QUEUES {
            queues.insert(number.to_string().into());
        }

        assert_eq!(queues.names.lock().len(), 1);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_message_does_not_starve_if_every_wait_ends_late() {
        let node = start(&MemoryDisk::default()).await;
        let session = node.gateway().session(Caller { max_lateness: Some(Duration::ZERO), ..Caller::default() });
        let message = Message { client: "c".into(), channel: "q".into(), body: "x".into(), ..Message::default() };
        session.sender().send(message.into()).await.result.unwrap();
        let consumer = session.receiver().consumer("c".to_owned(), "q".to_owned()).unwrap();

        let receive = || consumer.receive::<Dequeued>(consumer.fetch(10, session.after(Duration::from_secs(3))));
        assert!(matches!(receive().await, Err(Error::Unavailable(Unavailable::Undelivered))));
        assert_eq!(receive().await.unwrap().messages.len(), 1);

        assert!(
            node.gateway().queue_reader().late_queues.names.lock().is_empty(),
            "later polls fill their batches again"
        );
        node.stop().await;
    }
}

//! The deliveries of a channel: their tags, the messages behind them, and their settlement.

mod credit;
mod sending;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use kubemq_gateway::settle::Held;
use kubemq_replica::Submitted;
use kubemq_runtime::Instant;
use kubemq_runtime::sync::Notify;
use parking_lot::Mutex;

pub(super) use self::credit::Credit;
pub(super) use self::sending::Recipient;
use crate::exception::{Code, Exception};
use crate::protocol::Method;
use crate::shared::Connection;

/// What becomes of a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Settlement {
    Ack,
    /// The message keeps its position, and the delivery counts as failed.
    Requeue,
    /// The same, but the delivery is not counted.
    Release,
    /// The message is dead-lettered or dropped.
    Reject,
}

/// A delivery that the client has yet to settle.
pub(super) struct Unsettled {
    tag: u64,
    /// The first tag of the messages that were taken with it.
    batch: u64,
    sequence: u64,
    /// The prefetch that it counts against. One from `basic.get` has none.
    credit: Option<Arc<Credit>>,
}

/// Messages that were taken together.
struct Batch {
    held: Held,
    /// How many of them are unsettled, or wait for a commit that may be rejected.
    open: usize,
    /// When they must be settled.
    deadline: Option<Instant>,
}

/// Shared by a channel and its consumers.
pub(super) struct Deliveries {
    connection: Arc<Connection>,
    channel: u16,
    state: Mutex<State>,
    /// Notified when a requeue or a rejection is committed.
    returned: Notify,
    /// Notified when a batch has the earliest deadline.
    earlier_deadline: Notify,
}

#[derive(Default)]
struct State {
    last_tag: u64,
    unsettled: BTreeMap<u64, Unsettled>,
    batches: BTreeMap<u64, Batch>,
    /// The acks that are not submitted yet. Those that arrive together share their operations.
    acks: Vec<Unsettled>,
    /// The last ack that was submitted. Commits keep their order.
    last_ack: Option<Submitted>,
    /// The number of requeues and rejections that wait for their commits.
    returning: usize,
    /// No batch has an earlier deadline.
    next_deadline: Option<Instant>,
    /// The prefetch of the whole channel, or 0.
    global_prefetch: u16,
    /// How many deliveries count against that.
    in_flight: usize,
    credits: Vec<Weak<Credit>>,
}

impl Deliveries {
    pub(super) fn new(connection: &Arc<Connection>, channel: u16) -> Arc<Self> {
        Arc::new(Self {
            connection: Arc::clone(connection),
            channel,
            state: Mutex::default(),
            returned: Notify::new(),
            earlier_deadline: Notify::new(),
        })
    }

    pub(super) fn connection(&self) -> &Connection {
        &self.connection
    }

    pub(super) fn send(&self, method: impl Into<Method>) {
        self.connection.output.send(self.channel, method);
    }

    /// Removes the delivery with this tag, and with `multiple` all before it. The tag 0 then means all.
    pub(super) fn take(&self, tag: u64, multiple: bool) -> Result<Vec<Unsettled>, Exception> {
        let unsettled = &mut self.state.lock().unsettled;
        if multiple && tag == 0 {
            return Ok(std::mem::take(unsettled).into_values().collect());
        }

        let unknown = || Code::PreconditionFailed.because(format_args!("unknown delivery tag {tag}"));
        let last = unsettled.remove(&tag).ok_or_else(unknown)?;
        if !multiple {
            return Ok(vec![last]);
        }

        let later = unsettled.split_off(&tag);
        Ok(std::mem::replace(unsettled, later).into_values().chain([last]).collect())
    }

    /// Undoes [`Self::take`].
    pub(super) fn put_back(&self, deliveries: impl Iterator<Item = Unsettled>) {
        self.state.lock().unsettled.extend(deliveries.map(|delivery| (delivery.tag, delivery)));
    }

    pub(super) fn settle_all(self: &Arc<Self>, settlement: Settlement) {
        self.settle(self.take(0, true).unwrap_or_default(), settlement);
    }

    /// Starts a settlement. An ack only starts with [`Self::submit_acks`].
    pub(super) fn settle(self: &Arc<Self>, deliveries: Vec<Unsettled>, settlement: Settlement) {
        self.connection.unsettled.fetch_sub(deliveries.len(), Ordering::Relaxed);
        let mut state = self.state.lock();
        if settlement == Settlement::Ack {
            return state.acks.extend(deliveries);
        }

        let mut commits = Vec::new();
        state.for_each_batch(&deliveries, |held, sequences| match settlement {
            Settlement::Requeue => commits.push(held.abandon(sequences)),
            Settlement::Reject => commits.push(held.reject(sequences)),
            Settlement::Release | Settlement::Ack => held.release(sequences),
        });

        if commits.is_empty() {
            return state.finish(&deliveries);
        }
        state.returning += 1;
        self.connection.group.spawn("amqp-return", Box::pin(Arc::clone(self).finish_return(deliveries, commits)));
    }

    /// Frees the prefetch only after the commit, so that the consumer gets these messages before later ones.
    async fn finish_return(self: Arc<Self>, deliveries: Vec<Unsettled>, commits: Vec<Submitted>) {
        for commit in commits {
            if let Err(error) = commit.await {
                self.connection.fail(error.into());
            }
        }

        let mut state = self.state.lock();
        state.for_each_batch(&deliveries, |held, sequences| {
            // A message that could not be dead-lettered stays in its queue.
            held.restore(sequences);
            held.release(sequences);
        });
        state.finish(&deliveries);

        state.returning -= 1;
        self.returned.notify_one();
    }

    pub(super) fn submit_acks(&self) {
        let mut state = self.state.lock();
        let acks = std::mem::take(&mut state.acks);

        let mut last = None;
        state.for_each_batch(&acks, |held, sequences| last = Some(held.ack(sequences)));
        if last.is_some() {
            state.last_ack = last;
            state.finish(&acks);
        }
    }

    /// Waits for the commits of all settlements so far.
    pub(super) async fn wait_for_commits(&self) -> Result<(), Exception> {
        self.submit_acks();
        while self.state.lock().returning > 0 {
            self.returned.notified().await;
        }

        let last_ack = self.state.lock().last_ack.take();
        if let Some(last_ack) = last_ack {
            last_ack.await?;
        }
        Ok(())
    }

    /// Completes when the client has held a message for longer than its queue allows.
    pub(super) async fn overdue(&self) -> Exception {
        let clock = self.connection.amqp.clock();
        loop {
            let next_deadline = {
                let mut state = self.state.lock();
                state.next_deadline = state.batches.values().filter_map(|batch| batch.deadline).min();
                state.next_deadline
            };

            match next_deadline {
                Some(deadline) if deadline <= clock.now() => break,
                Some(deadline) => drop(clock.timeout_at(deadline, self.earlier_deadline.notified()).await),
                None => self.earlier_deadline.notified().await,
            }
        }

        let remedy = "settle messages sooner, or raise x-consumer-timeout or the rule's processingTimeout";
        let channel = self.channel;
        Code::PreconditionFailed
            .because(format_args!("delivery acknowledgement on channel {channel} timed out; {remedy}"))
    }
}

impl State {
    /// Calls `act` with each run of deliveries that were taken together.
    fn for_each_batch(&mut self, deliveries: &[Unsettled], mut act: impl FnMut(&mut Held, &[u64])) {
        for run in deliveries.chunk_by(|earlier, later| earlier.batch == later.batch) {
            let sequences: Vec<u64> = run.iter().map(|delivery| delivery.sequence).collect();
            let batch = self.batches.get_mut(&run[0].batch);
            debug_assert!(batch.is_some(), "a batch stays until its last delivery is finished");

            if let Some(batch) = batch {
                act(&mut batch.held, &sequences);
            }
        }
    }

    /// Forgets settled deliveries, and frees their prefetch.
    fn finish(&mut self, deliveries: &[Unsettled]) {
        for run in deliveries.chunk_by(|earlier, later| earlier.batch == later.batch) {
            let Unsettled { batch: id, credit, .. } = &run[0];
            if let Some(credit) = credit {
                self.free_credit(credit, run.len());
            }

            if let Some(batch) = self.batches.get_mut(id) {
                batch.open -= run.len();
                if batch.open == 0 {
                    debug_assert!(batch.held.is_settled(), "a message would be released although the client holds it");
                    self.batches.remove(id);
                }
            }
        }
        self.wake_consumers();
    }
}

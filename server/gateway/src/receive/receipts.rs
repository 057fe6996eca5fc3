//! What happens to a lease apart from the stream that got it: any node extends or settles it by its receipt, and the
//! leader fails its delivery when it is overdue.

use std::time::Duration;

use futures_util::future::join_all;
use kubemq_broker::{Kind, LeaseGuard, MoveMode, Operation, OperationError, Outcome, Sequences, State, Step};
use kubemq_policy::access::Action;
use kubemq_replica::STALL_THRESHOLD;
use kubemq_replica::dispatch::Reserved;
use kubemq_runtime::Instant;

use super::{QueueReader, Receiver};
use crate::send::{DeadLetter, Origin};
use crate::settle::LeaseReceipt;
use crate::settle::leases::LEASE_CHECK_INTERVAL;
use crate::{Delivery, Error, Gateway};

/// How long a leader ends no lease after its election, a stall or a time without a quorum, so that the extensions which
/// waited for it come first.
const GRACE_PERIOD: Duration = Duration::from_secs(2);
/// The max number of one queue's overdue leases that the leader ends at once.
const MAX_ENDED_AT_ONCE: usize = 1024;
/// How many bytes of a worker's error become the reason of a dead letter.
pub const MAX_REASON_BYTES: usize = 1024;

/// What a worker does with its receipt.
#[derive(Clone, Copy, Debug)]
pub enum LeaseAction<'a> {
    /// Starts the duration of the lease again.
    Extend,
    /// Removes the message.
    Ack,
    /// Counts a failed delivery. If that makes the message a dead letter, this error is its reason, unless it is empty.
    Nack(&'a str),
}

impl Receiver<'_> {
    /// Acts on a lease for `client`. Returns whether it was still held; otherwise nothing was done.
    ///
    /// # Errors
    ///
    /// If the client may not read the receipt's queue, or the change may not have been committed.
    pub async fn use_receipt(
        self,
        client: &str,
        receipt: LeaseReceipt,
        action: LeaseAction<'_>,
    ) -> Result<bool, Error> {
        let gateway = &self.session.gateway;
        let look_up = |state: &State| {
            let queue = state.channel_by_id(receipt.queue).filter(|queue| queue.kind() == Kind::Queue)?;
            let lease = queue.jobs().lease(receipt.sequence).filter(|lease| lease.token == receipt.token);
            Some((queue.name().to_string(), lease))
        };

        // This node may not have applied the lease yet.
        let found = match gateway.state().read_local(look_up) {
            held @ Some((_, Some(_))) => held,
            _ => gateway.state().read(look_up).await?,
        };
        let Some((queue, lease)) = found else { return Ok(false) };
        self.session.check(client, Kind::Queue, &queue, Action::Read)?;
        let Some(lease) = lease else { return Ok(false) };

        let sequences = Sequences::one(receipt.sequence);
        let operations = match action {
            LeaseAction::Extend => {
                // A running job keeps its lease if the rule is removed, as it does on an open stream.
                let duration = self.reader().rules.resolve(Kind::Queue, &queue).and_then(|settings| settings.lease);
                let duration = duration.unwrap_or(Duration::from_millis(lease.duration_ms));
                vec![gateway.settlements().extension(&queue, sequences, receipt.token, duration).on(receipt.queue)]
            }
            LeaseAction::Ack => {
                vec![receipt.end(LeaseGuard::Held), Operation::Ack { channel: receipt.queue, sequences }]
            }
            LeaseAction::Nack(error) => return self.nack(&queue, receipt, error).await,
        };

        was_held(&self.commit(&[chain(operations)]).await?)
    }

    async fn commit(self, operations: &[Operation]) -> Result<Vec<Outcome>, Error> {
        let gateway = &self.session.gateway;
        gateway.leadership().available().await?;

        Ok(gateway.proposer().submit(operations.iter().map(Operation::to_bytes).collect()).await?)
    }

    /// Ends a lease as a failed delivery, and returns whether it was still held.
    async fn nack(self, queue: &str, receipt: LeaseReceipt, error: &str) -> Result<bool, Error> {
        let reader = self.reader();
        let end = receipt.end(LeaseGuard::Held);
        let delivery = match reader.messages.index().message(receipt.queue, receipt.sequence).await? {
            Some(message) => reader.read_message(queue, &message, false).await?,
            None => None,
        };
        let Some(delivery) = delivery else { return was_held(&self.commit(&[end]).await?) };

        let failure = reader.settlements.failure_of(receipt.queue, queue, &delivery);
        let Some(removal) = failure.removal else {
            return was_held(&self.commit(&[chain(vec![end, failure.retry])]).await?);
        };

        // A dead letter can be rejected. So the message is stored with its reason, or else moved without it, or else
        // retried. Whichever succeeds ends the lease, and the later ones then do nothing.
        let mut operations = vec![receipt.check()];
        if let Operation::Move { mode: MoveMode::DeadLetter, to: (_, to), .. } = &removal
            && let Some(publish) = self.dead_letter_with_reason(queue, &delivery, to.as_str(), error)
        {
            let ack = Operation::Ack { channel: receipt.queue, sequences: Sequences::one(receipt.sequence) };
            operations.push(chain(vec![receipt.check(), publish, ack]));
        }

        let leased = |operation| Step::Leased { token: receipt.token, operation };
        let removal_index = operations.len();
        operations.push(Operation::Chain { steps: vec![leased(removal)] });
        operations
            .push(Operation::Chain { steps: vec![leased(failure.retry), Step::Run(receipt.end(LeaseGuard::None))] });

        let outcomes = self.commit(&operations).await?;
        let (checks, settlements) = outcomes.split_at(removal_index.min(outcomes.len()));
        Ok(was_held(checks.get(..1).unwrap_or_default())? && was_held(settlements)?)
    }

    /// Returns the publish of a dead letter that carries `reason` in its tags, as that of a binding does. The state has
    /// no room for a text. Returns `None` if there is no reason, or the message cannot be stored again.
    fn dead_letter_with_reason(self, queue: &str, delivery: &Delivery, to: &str, reason: &str) -> Option<Operation> {
        let reason = reason.get(..reason.floor_char_boundary(MAX_REASON_BYTES)).filter(|reason| !reason.is_empty())?;
        let origin = Origin { kind: Some(Kind::Queue), channel: queue.to_owned(), ..Origin::default() };
        let record = DeadLetter { reason: reason.to_owned(), attempts: Some(delivery.receive_count), origin };

        let mut message = delivery.as_sent(Kind::Queue, queue)?;
        to.clone_into(&mut message.message.channel);
        self.session.sender().prepare_dead_letter(message, &record)
    }
}

impl Gateway {
    /// Renews the leases of this node's streams, and as the leader ends the overdue ones, until the node stops.
    pub async fn keep_leases(self) {
        tokio::join!(self.settlements().renew_leases(), self.queue_reader().end_overdue_leases());
    }
}

impl QueueReader {
    async fn end_overdue_leases(&self) {
        loop {
            self.leadership.wait_until_leader().await;
            let mut service = UnbrokenService::begin(self);
            let grace_end = self.clock.now() + self.time.stretch(GRACE_PERIOD);

            self.clock.sleep(LEASE_CHECK_INTERVAL).await;
            while service.continues() {
                if self.clock.now() < grace_end || self.end_some_overdue(&mut service).await < MAX_ENDED_AT_ONCE {
                    self.clock.sleep(LEASE_CHECK_INTERVAL).await;
                }
            }
        }
    }

    /// Ends overdue leases for as long as `service` continues, and returns how many. Whatever fails is found again.
    ///
    /// The state rejects the end of a lease that an earlier entry has renewed.
    async fn end_some_overdue(&self, service: &mut UnbrokenService<'_>) -> usize {
        let overdue = self.shared_state.queues().overdue_leases(self.time.now().0, MAX_ENDED_AT_ONCE);

        // The quorum may have been lost unnoticed. An end would then wait in the log, ahead of the renewals from other nodes.
        if overdue.is_empty() || self.leadership.barrier().await.is_err() {
            return 0;
        }

        let mut ends = Vec::new();
        for (message, lease) in overdue {
            let end = self.end_of_overdue(&message, lease.token).await;
            if !service.continues() {
                break;
            }
            ends.extend(end.map(|(queue, end)| self.settlements.end_overdue_lease(&queue, &end)));
        }
        join_all(ends).await.into_iter().filter(Result::is_ok).count()
    }

    /// Returns the queue of an overdue lease, and the operation that counts its delivery as failed. Returns `None` if its
    /// message cannot be read now.
    async fn end_of_overdue(&self, message: &Reserved, token: u64) -> Option<(String, Operation)> {
        let Reserved { channel, sequence, .. } = *message;
        let queue = self.shared_state.read(|state| Some(state.channel_by_id(channel)?.name().to_string()))?;
        let delivery = self.read_message(&queue, message, false).await.ok()?;

        let mut operations = vec![LeaseReceipt { queue: channel, sequence, token }.end(LeaseGuard::Overdue)];
        if let Some(delivery) = delivery {
            let failure = self.settlements.failure_of(channel, &queue, &delivery);
            operations.push(failure.removal.unwrap_or(failure.retry));
        }
        Some((queue, chain(operations)))
    }
}

/// A period in which this node could commit renewals: it led a quorum, and did not stall.
struct UnbrokenService<'a> {
    reader: &'a QueueReader,
    losses: u64,
    checked_at: Instant,
    has_ended: bool,
}

impl<'a> UnbrokenService<'a> {
    fn begin(reader: &'a QueueReader) -> Self {
        Self { reader, losses: reader.leadership.losses(), checked_at: reader.clock.now(), has_ended: false }
    }

    /// Returns whether the period still lasts. A long time since the last call counts as a stall.
    fn continues(&mut self) -> bool {
        let leadership = &self.reader.leadership;
        let leads = leadership.is_leader() && leadership.losses() == self.losses && leadership.leader().may_deliver();

        let previous = std::mem::replace(&mut self.checked_at, self.reader.clock.now());
        let has_stalled = self.checked_at.since(previous) >= self.reader.time.stretch(STALL_THRESHOLD);

        self.has_ended |= !leads || has_stalled;
        !self.has_ended
    }
}

/// Returns whether the operations of a receipt found its lease.
fn was_held(outcomes: &[Outcome]) -> Result<bool, Error> {
    match outcomes {
        [Outcome::Rejected(OperationError::Conflict)] => Ok(false),
        _ => Error::first_of(outcomes).map_or(Ok(true), Err),
    }
}

/// Joins operations, so that each runs only if those before it have succeeded.
fn chain(operations: Vec<Operation>) -> Operation {
    Operation::Chain { steps: operations.into_iter().map(Step::Run).collect() }
}

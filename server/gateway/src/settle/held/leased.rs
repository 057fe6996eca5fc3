//! The messages of a consumer whose queue has the rule `lease`.

use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::{ChannelId, JobOperation, Operation, Outcome, Sequences, State, Step};
use kubemq_proto::stored;

use super::Held;
use crate::Delivery;
use crate::send::arrival::millis;
use crate::settle::Settlements;
use crate::settle::leases::HeldLease;
use crate::settle::receipt::{LeaseReceipt, RECEIPT_TAG};
use crate::unsettled::UnsettledMessages;

impl Held {
    /// Declares that the messages will be leased for `duration`. There must be none yet.
    pub(crate) fn prepare_leases(&mut self, duration: Duration) {
        debug_assert!(self.is_settled(), "an earlier message would have no receipt");

        self.lease = Some(HeldLease { token: self.service.0.runtime.random.u64(), duration, renewal: None });
    }

    /// Gives a message that is about to be added its receipt, if it will be leased.
    #[inline]
    pub(crate) fn add_receipt(&self, queue: ChannelId, delivery: &mut Delivery) {
        let Some(lease) = &self.lease else { return };

        let receipt = LeaseReceipt { queue, sequence: delivery.sequence, token: lease.token };
        delivery.message = stored::with_tag(&delivery.message, RECEIPT_TAG, &receipt.to_string());
    }

    /// Returns whether the messages must be leased before they are delivered.
    #[inline]
    pub(crate) fn needs_leases(&self) -> bool {
        self.lease.is_some() && !self.is_settled()
    }

    /// Leases the messages, and returns whether that succeeded. Cancel safe: dropping `self` ends the leases.
    pub(crate) async fn begin_leases(&mut self) -> bool {
        let Some(queue) = self.channel_id else { return false };
        let Some(lease) = &self.lease else { return false };
        let sequences: Sequences = self.unsettled.sequences().collect();

        let duration_ms = millis(lease.duration);
        let begin = JobOperation::BeginLeases { sequences: sequences.clone(), token: lease.token, duration_ms };
        let outcomes = self.service.0.proposer.propose(vec![begin.on(queue).to_bytes()]).await;
        if outcomes.as_deref() != Ok(&[Outcome::Recorded]) {
            return false;
        }

        // After a lost connection this node claims its reservations again, and may do so before it has applied the leases.
        // The leader would then count the messages at this node for good, unless `self` is dropped and releases them.
        // And a node that was frozen meanwhile may deliver nothing, because the leases may have ended.
        if !self.is_exclusive() {
            return false;
        }

        // A snapshot may have skipped both the start and the end of a lease. Then only a release ends the reservation.
        let are_held = |state: &State| sequences.iter().all(|sequence| self.has_lease(state, sequence));
        if !self.service.0.shared_state.read(are_held) {
            return false;
        }

        let Some(lease) = &mut self.lease else { return false };
        lease.renewal = Some(self.service.renew(queue, Arc::clone(&self.channel), sequences, lease));
        true
    }

    /// Returns whether the messages have leases.
    #[must_use]
    #[inline]
    pub fn is_leased(&self) -> bool {
        self.lease.as_ref().is_some_and(|lease| lease.renewal.is_some())
    }

    /// Lets go of leased messages without ending their leases, because their worker may still run. It then needs its
    /// receipts. Messages without leases stay held.
    pub fn keep_leases(&mut self) {
        if self.is_leased() {
            self.unsettled = UnsettledMessages::default();
            self.in_flight.set(0);
        }
    }

    /// Returns the token of the leases, if the messages have any.
    pub(super) fn lease_token(&self) -> Option<u64> {
        self.lease.as_ref().map(|lease| lease.token)
    }

    /// Returns the step that ends a chain unless the lease of a message is still this one, if it had a lease.
    pub(super) fn lease_guard(&self, queue: ChannelId, sequences: &Sequences) -> Option<Step> {
        let lease = self.lease.as_ref()?;

        Some(Step::Run(self.service.extension(&self.channel, sequences.clone(), lease.token, lease.duration).on(queue)))
    }

    /// Returns whether the lease of a message is still this one.
    pub(super) fn has_lease(&self, state: &State, sequence: u64) -> bool {
        let queue = self.channel_id.and_then(|queue| state.channel_by_id(queue));
        let current = queue.and_then(|queue| queue.jobs().lease(sequence));

        current.zip(self.lease.as_ref()).is_some_and(|(current, own)| current.token == own.token)
    }

    /// Returns whether there are unsettled messages that had leases, and none of them has its lease any more.
    pub(in crate::settle) fn have_leases_ended(&self) -> bool {
        let has_any = |state: &State| self.unsettled().any(|sequence| self.has_lease(state, sequence));

        self.is_leased() && !self.is_settled() && !self.service.0.shared_state.read(has_any)
    }
}

/// The operations for a failed delivery of a leased message.
pub(crate) struct FailedDelivery {
    /// Dead-letters or drops the message, if its policy says so.
    pub(crate) removal: Option<Operation>,
    /// Counts the delivery and starts the backoff, if the message stays in its queue.
    pub(crate) retry: Operation,
}

impl Settlements {
    /// Applies the policy of a leased message whose delivery has failed.
    pub(crate) fn failure_of(&self, channel: ChannelId, queue: &str, delivery: &Delivery) -> FailedDelivery {
        // Without a queue id or unsettled messages, dropping it releases nothing.
        let mut held = Held::new(self, queue);
        let message = held.policies.remember(delivery);

        let settings = held.settings();
        let deferral = held.deferral(&message, held.backoff(settings.as_deref()));
        let (_, removals) = held.apply_policies(channel, vec![message], settings.as_deref());

        FailedDelivery {
            removal: removals.first().and_then(|bytes| Operation::decode(bytes).ok()),
            retry: Operation::Defer { channel, items: vec![deferral] },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;
    use kubemq_broker::LeaseGuard;
    use kubemq_formats::Message;
    use kubemq_storage::fs::MemoryDisk;

    use super::*;
    use crate::receive::Take;
    use crate::testing::start;

    #[tokio::test]
    async fn a_lease_that_has_ended_before_its_start_is_confirmed_delivers_nothing() {
        let node = start(&MemoryDisk::default()).await;
        let session = node.session();
        let proposer = node.gateway().proposer();
        let message = Message { client: "c".into(), channel: "q".into(), body: "x".into(), ..Message::default() };
        session.sender().send(message.into()).await.result.unwrap();
        proposer.submit(vec![Operation::Raise { level: kubemq_broker::NEWEST_LEVEL }.to_bytes()]).await.unwrap();

        let hour = Duration::from_secs(3600);
        let mut held = session.receiver().take(Take::new("q", 1, session.after(hour))).await.unwrap();
        held.lease = Some(HeldLease { token: 7, duration: hour, renewal: None });
        let receipt = LeaseReceipt { queue: held.channel_id().unwrap(), sequence: 1, token: 7 };

        let mut beginning = pin!(held.begin_leases());
        assert_eq!(beginning.as_mut().now_or_never(), None);
        let ended = proposer.submit(vec![receipt.end(LeaseGuard::Held).to_bytes()]).await;
        assert_eq!(ended, Ok(vec![Outcome::Recorded]));

        assert!(!beginning.await);
        node.stop().await;
    }
}

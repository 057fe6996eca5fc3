//! Ack and send: removing a held message and storing another one in a single step.

use kubemq_broker::Kind;
use kubemq_formats::Enqueue;
use kubemq_policy::rules::RuleSet;
use kubemq_proto::validate::QueueLimits;

use super::Settler;
use crate::Error;
use crate::send::Published;
use crate::send::arrival::limits_under;
use crate::settle::Held;

impl Settler<'_> {
    /// Returns the limits for the policies of a queue's messages, if its rules change them.
    #[must_use]
    pub fn limits_of_queue(self, queue: &str) -> Option<QueueLimits> {
        limits_under(&*self.session.gateway.settlements().0.rules.resolve(Kind::Queue, queue)?, self.session.limits())
    }

    /// Like [`Self::limits_of_queue`], under rules that need not be in force yet.
    #[must_use]
    pub fn limits_by_rules(self, rules: &RuleSet, queue: &str) -> Option<QueueLimits> {
        limits_under(&*rules.resolve(Kind::Queue, queue)?, self.session.limits())
    }

    /// Stores `message` and acknowledges the held message `sequence`, both or neither.
    ///
    /// After an error, the old message is still held unless the outcome is unknown or it is gone, as it is when another
    /// consumer has settled it after a failover.
    pub async fn replace(self, held: &mut Held, sequence: u64, message: Enqueue) -> Published {
        let gateway = &self.session.gateway;
        let (mut publish, pending) = match self.session.sender().prepare_send(Kind::Queue, message) {
            Ok(prepared) => prepared,
            Err(rejected) => return rejected,
        };

        gateway.arrivals().exempt_replacement(&mut publish, held.channel(), held.location(sequence)).await;
        gateway.wait_for_capacity().await;
        let outcomes = match held.service.0.leadership.available().await {
            Ok(()) => held.ack_with(sequence, publish).await,
            Err(unavailable) => Err(unavailable),
        };

        if outcomes.as_deref().is_ok_and(|outcomes| Error::first_of(outcomes).is_some()) {
            held.restore(&[sequence]);
        }
        pending.finish(gateway, outcomes)
    }
}

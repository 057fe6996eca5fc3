//! Stores the first messages of a list with one commit, so that none overtakes one that is rejected.
//!
//! The state machine judges each publish by itself, but it applies a batch without interruption, and a rejected publish
//! changes nothing. So it is enough to submit, as one batch, only publishes that are rejected whenever an earlier one is:
//!
//! | Rejection | Why the later ones are rejected too |
//! |---|---|
//! | The channel limit, or a channel that is a partition | All go to the same channel |
//! | `maxMessages` | All have the same bound. Only the first may replace a delayed message, which needs no free space |
//! | `maxBytes` | Each requires as much free space as the largest one up to it |
//! | A quota, `maxMessagesPerKey` | An [`Operation::InOrder`] precedes them |
//!
//! A later duplicate succeeds, but stores nothing.

use kubemq_broker::{Kind, Operation, Outcome, PublishOptions};
use kubemq_formats::Enqueue;
use kubemq_raft::batch::exceeds_limits;
use kubemq_replica::Unavailable;

use super::{PendingResults, Producer, Published};
use crate::send::Sender;
use crate::send::arrival::PublishPlan;

impl Sender<'_> {
    /// Stores the first of these queue messages or events, and returns their results. Only the last result can be an
    /// error. The messages without a result are not stored, unless that error is
    /// [`Unconfirmed`](crate::error::Error::Unconfirmed): then any prefix may be.
    ///
    /// The first message always gets a result. The caller sends the others again, because the results also end where
    /// the channel changes or the commit is full.
    pub async fn store_in_order(self, kind: Kind, messages: Vec<Enqueue>) -> Vec<Published> {
        self.sending.arrivals.wait_for_rules().await;
        let mut producer = Producer::new(self.session);
        producer.add_in_order(kind, messages);

        let outcomes = producer.submit_in_order().await;
        let mut batch = producer.batch;
        let is_rejected = |outcome: &Outcome| matches!(outcome, Outcome::Rejected(_));
        if let Some(index) = outcomes.as_ref().map_or(Some(0), |outcomes| outcomes.iter().position(is_rejected)) {
            // A later message may have been rejected only for the size of an earlier one. It is judged when it is first.
            batch.truncate(index.max(1));
        }
        batch.finish(self.sending, outcomes)
    }
}

impl Producer<'_> {
    /// Submits the publishes as one batch, and returns their outcomes.
    async fn submit_in_order(&mut self) -> Result<Vec<Outcome>, Unavailable> {
        let proposer = &self.sending.proposer;
        let count = u16::try_from(self.operations.len()).unwrap_or(u16::MAX);
        let has_head = count > 1;
        if has_head {
            self.operations.insert(0, Operation::InOrder { count }.to_bytes());
        }

        let outcomes = self.submit(|operations| proposer.submit_together(operations)).await?;
        Ok(outcomes.into_iter().skip(usize::from(has_head)).collect())
    }

    /// Adds messages up to the first that is rejected, or that could overtake a rejected one.
    fn add_in_order(&mut self, kind: Kind, messages: Vec<Enqueue>) {
        let Some(channel) = messages.first().map(|first| first.message.channel.clone()) else { return };
        let no_space = self.sending.arrivals.no_space_error();
        let mut first_options = None;
        self.largest_in_order = Some(0);

        for mut message in messages.into_iter().take_while(|next| next.message.channel == channel) {
            if kind == Kind::Queue {
                let plan = self.may_send(&message).and_then(|()| self.plan_enqueue(&mut message));
                let options = plan.as_ref().ok().map(|plan| plan.options.unwrap_or_default());
                if first_options.zip(options).is_some_and(|(first, next)| could_overtake(&first, &next)) {
                    break;
                }
                first_options = first_options.or(options);

                self.trace(Kind::Queue, &message.message);
                self.add(message, plan, no_space.as_ref());
            } else {
                self.store_event(message.message);
            }

            let is_rejected = self.batch.results.len() > self.operations.len();
            if is_rejected || exceeds_limits(self.operations.len(), self.bytes) {
                break;
            }
        }
    }

    /// Lowers the `maxBytes` of a message of this size by as much as an earlier one is larger, if they are in order.
    #[inline]
    pub(super) fn keep_behind_larger(&mut self, plan: &mut PublishPlan, bytes: u64) {
        let Some(largest) = &mut self.largest_in_order else { return };
        *largest = bytes.max(*largest);

        if let Some(PublishOptions { max_bytes: Some(max_bytes), .. }) = &mut plan.options {
            *max_bytes = max_bytes.saturating_sub(*largest - bytes);
        }
    }
}

/// Returns whether a queue that is too full for one publish could accept a later one. Their bounds differ if the rules
/// have changed in between.
fn could_overtake(first: &PublishOptions, later: &PublishOptions) -> bool {
    later.max_messages != first.max_messages
        || later.max_bytes != first.max_bytes
        || later.max_messages.is_some() && later.delay_key.is_some()
}

impl PendingResults {
    /// Keeps the first `count` messages. The others are neither counted nor logged as rejected by the state machine.
    fn truncate(&mut self, count: usize) {
        self.results.truncate(count);
        self.waiting.truncate(count);
    }
}

#[cfg(test)]
mod tests;

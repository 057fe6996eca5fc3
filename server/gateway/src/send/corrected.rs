//! Corrections: a changed message is stored and its original is removed, both or neither. It is
//! [returned to work](super::arrival::WorkQueue), so no rule can keep it out.

use std::time::Duration;

use kubemq_broker::{ChannelId, Delayed, Kind, MoveItem, MoveMode, Name, Operation, PublishOptions, Sequences, Step};
use kubemq_formats::Enqueue;

use super::Sender;
use super::arrival::PublishPlan;
use crate::idempotency::key_hash;
use crate::send::Published;
use crate::{Error, Role};

/// The message that a correction replaces.
#[derive(Clone, Debug)]
pub enum Original {
    /// A message that has a sequence.
    Stored {
        /// Its queue.
        queue: ChannelId,
        /// Its sequence.
        sequence: u64,
        /// The cluster time at which the corrected message expires, unless its TTL starts again.
        expires_at: Option<u64>,
        /// The later messages of its key, if it stays in its queue. They are moved behind it.
        successors: Vec<MoveItem>,
    },
    /// A message that is not due yet. Needs level 9.
    Delayed(Delayed),
}

impl Sender<'_> {
    /// Stores `corrected` and removes `original`, both or neither. The management layer checks the permissions and the
    /// name of the queue before it calls this, and that all members support it.
    pub async fn store_correction(self, original: Original, mut corrected: Enqueue) -> Published {
        if self.session.caller.role != Role::Admin {
            // Otherwise a user could send any content under the name of a client that has once sent to its queue.
            self.session.set_sender(&mut corrected.message.client);
        }

        let (plan, name) = match self.plan_correction(&original, &corrected) {
            Ok(planned) => planned,
            Err(error) => return Published { id: corrected.message.id, result: Err(error) },
        };
        let (publish, pending) = match self.prepare_planned(corrected, &plan) {
            Ok(prepared) => prepared,
            Err(rejected) => return rejected,
        };

        let steps = original.replace_with(publish, name);
        self.sending.outbox.wait_for_capacity().await;
        let outcomes = self.sending.proposer.submit(vec![Operation::Chain { steps }.to_bytes()]).await;
        Published::only(pending.0.finish(self.sending, outcomes))
    }

    /// Returns how the corrected message is published, and the name of its queue.
    fn plan_correction(self, original: &Original, corrected: &Enqueue) -> Result<(PublishPlan, Name), Error> {
        let sending = self.sending;
        let message = &corrected.message;
        let mut plan = sending.arrivals.work_queue(&message.channel).plan(corrected);

        match original {
            Original::Stored { expires_at: None, .. } => {}
            Original::Stored { expires_at: Some(time), .. } => {
                // A TTL of zero would mean that it never expires.
                plan.expiration = Duration::from_nanos(time.saturating_sub(sending.time.now().0).max(1));
            }
            Original::Delayed(delayed) => {
                let mut options = PublishOptions { due_at: Some(delayed.due), ..plan.options.unwrap_or_default() };
                if let Some(settings) = sending.rules.resolve(Kind::Queue, &message.channel) {
                    options.due_at = options.due_at.max(sending.arrivals.due_at(&settings, message)?);
                    options.delay_key = settings.delay_key.as_ref().and_then(|tag| tag.value(message)).map(key_hash);
                }
                plan.options = Some(options);
            }
        }

        Ok((plan, Name::new(&message.channel).map_err(|_| Error::QueueName)?))
    }
}

impl Original {
    /// Returns the steps of the chain, given the operation that stores the corrected message in the queue `target`.
    fn replace_with(self, publish: Operation, target: Name) -> Vec<Step> {
        match self {
            Self::Delayed(delayed) => vec![Step::Replaces { timers: vec![delayed.timer()] }, Step::Run(publish)],
            Self::Stored { queue, sequence, successors, .. } => {
                let sequences: Sequences = [sequence].into_iter().collect();
                let mut steps = vec![
                    Step::Alive { channel: queue, sequences: sequences.clone() },
                    Step::Run(publish),
                    Step::Run(Operation::Ack { channel: queue, sequences }),
                ];

                if !successors.is_empty() {
                    let to = (Kind::Queue, target);
                    steps.push(Step::Run(Operation::Move {
                        from: queue,
                        to,
                        mode: MoveMode::Return,
                        items: successors,
                    }));
                }
                steps
            }
        }
    }
}

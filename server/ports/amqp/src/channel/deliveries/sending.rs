//! Writes taken messages to the client.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use kubemq_formats::Dequeued;
use kubemq_gateway::settle::Held;
use kubemq_replica::response_budget::MemoryReservation;
use kubemq_runtime::group::yield_to_members;

use super::{Batch, Credit, Deliveries, State, Unsettled};
use crate::channel::source::{Source, is_redelivered};
use crate::exception::{Code, Exception};
use crate::protocol::{BasicDeliver, BasicGetOk, Method};
use crate::publishing::Publication;

/// How long a client may read nothing while other consumers wait for the memory of its messages.
const CONTENDED_WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// What has asked for messages.
#[derive(Clone, Copy)]
pub(in crate::channel) enum Recipient<'a> {
    Consumer { tag: &'a Bytes, credit: Option<&'a Arc<Credit>> },
    Get { remaining: u32 },
}

impl Recipient<'_> {
    fn method(self, delivery_tag: u64, redelivered: bool, message: &Publication) -> Method {
        let exchange = message.envelope.exchange.clone();
        let routing_key = message.envelope.routing_key.clone();

        match self {
            Self::Consumer { tag, .. } => {
                BasicDeliver { consumer_tag: tag.clone(), delivery_tag, redelivered, exchange, routing_key }.into()
            }
            Self::Get { remaining } => {
                BasicGetOk { delivery_tag, redelivered, exchange, routing_key, message_count: remaining }.into()
            }
        }
    }
}

/// Messages that are on their way to the socket.
pub(in crate::channel) struct Sending<'a> {
    deliveries: &'a Deliveries,
    /// The position after their last frame.
    end: u64,
    memory: MemoryReservation,
    /// The messages, if they need no acknowledgment.
    auto_acked: Option<Held>,
}

impl Deliveries {
    /// Gives tags to the messages, and adds them to the output.
    pub(in crate::channel) fn deliver(
        &self,
        mut held: Held,
        source: &Source,
        recipient: Recipient<'_>,
        no_ack: bool,
    ) -> Result<Sending<'_>, Exception> {
        source.record(&mut held);
        let memory = std::mem::take(&mut held.memory);
        let marks: Vec<(u64, bool)> = held.deliveries.iter().map(|it| (it.sequence, is_redelivered(it))).collect();
        let messages = held.messages::<Dequeued>()?;

        let mut state = self.state.lock();
        let first_tag = state.last_tag + 1;
        state.last_tag += marks.len() as u64;

        let end = self.connection.output.add(|frames| {
            for ((tag, (_, redelivered)), dequeued) in (first_tag..).zip(&marks).zip(messages) {
                let message = source.publication(dequeued);
                frames.message(self.channel, recipient.method(tag, *redelivered, &message), &message);
            }
        });
        if no_ack {
            return Ok(Sending { deliveries: self, end, memory, auto_acked: Some(held) });
        }

        let credit = if let Recipient::Consumer { credit, .. } = recipient { credit } else { None };
        for (tag, (sequence, _)) in (first_tag..).zip(&marks) {
            let delivery = Unsettled { tag, batch: first_tag, sequence: *sequence, credit: credit.cloned() };
            state.unsettled.insert(tag, delivery);
        }
        if let Some(credit) = credit {
            state.use_credit(credit, marks.len());
        }

        self.keep(&mut state, first_tag, held, marks.len());
        Ok(Sending { deliveries: self, end, memory, auto_acked: None })
    }

    /// Keeps messages until the client settles them.
    fn keep(&self, state: &mut State, id: u64, held: Held, count: usize) {
        let deadline = held.processing_timeout().map(|timeout| self.connection.amqp.clock().now() + timeout);
        if deadline.is_some_and(|deadline| state.next_deadline.is_none_or(|next| deadline < next)) {
            state.next_deadline = deadline;
            self.earlier_deadline.notify_one();
        }

        self.connection.unsettled.fetch_add(count, Ordering::Relaxed);
        state.batches.insert(id, Batch { held, open: count, deadline });
    }
}

impl Sending<'_> {
    /// Waits until the socket has taken the messages, so that a client that does not read gets no more. It then
    /// acknowledges those that the client will not.
    pub(in crate::channel) async fn finish(self) {
        // The writer has usually finished then, which spares the lock that all waiting responses share.
        yield_to_members().await;

        let is_written = tokio::select! {
            biased;
            is_written = self.deliveries.connection.output.written(self.end) => is_written,
            () = self.starves_others() => false,
        };

        if let Some(mut held) = self.auto_acked.filter(|_| is_written) {
            self.deliveries.state.lock().last_ack = Some(held.ack_all());
        }
    }

    /// Closes the connection if it stalls while it holds memory that other consumers need.
    async fn starves_others(&self) {
        let connection = &self.deliveries.connection;
        loop {
            self.memory.blocks_others().await;
            let position = connection.output.position();

            connection.amqp.clock().sleep(CONTENDED_WRITE_TIMEOUT).await;
            if connection.output.position() == position {
                let reason = "the client does not read its messages, and others need their memory; lower its prefetch";
                return connection.fail(Code::ConnectionForced.because(reason));
            }
        }
    }
}

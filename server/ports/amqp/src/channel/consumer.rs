//! A consumer: a loop that takes as many messages as its prefetch allows, and writes them to the client.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kubemq_gateway::Error;
use kubemq_gateway::settle::Held;
use kubemq_runtime::sync::{Seldom, oneshot};

use super::deliveries::{Credit, Deliveries, Recipient};
use super::source::{Source, is_transient};
use crate::exception::Exception;
use crate::protocol::BasicCancel;
use crate::topology::RecordedConsumer;

/// The max number of messages that a consumer takes at once.
const MAX_TAKE: usize = 1_024;
/// How long one take waits for a message.
const TAKE_TIMEOUT: Duration = Duration::from_secs(3_600);
/// The backoff while the node cannot deliver.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);

/// A running consumer.
pub(super) struct Consumer {
    deliveries: Arc<Deliveries>,
    tag: Bytes,
    recorded: RecordedConsumer,
    /// `None` if its deliveries need no acknowledgment.
    credit: Option<Arc<Credit>>,
}

impl Consumer {
    pub(super) fn new(
        deliveries: Arc<Deliveries>,
        tag: Bytes,
        recorded: RecordedConsumer,
        prefetch: Option<u16>,
    ) -> Self {
        let credit = prefetch.map(|prefetch| deliveries.add_credit(prefetch));

        Self { deliveries, tag, recorded, credit }
    }

    /// Delivers messages until `stopping` closes, or the queue is deleted.
    pub(super) async fn run(self, stopping: oneshot::Receiver<()>) {
        let connection = self.deliveries.connection();
        let deleted = connection.amqp.gateway().state().deleted(self.recorded.queue.id);
        let mut ended = Seldom::new(async {
            tokio::select! {
                biased;
                _ = stopping => {}
                () = deleted => if connection.capabilities.cancel_notifications {
                    self.deliveries.send(BasicCancel { consumer_tag: self.tag.clone(), no_wait: true });
                }
            }
        });

        let node_stop = connection.client().session.caller.stop.clone();
        let mut node_stop = pin!(node_stop.raised());
        let mut source = None;
        loop {
            let next = tokio::select! {
                biased;
                () = &mut ended => return,
                () = &mut node_stop => return ended.await,
                next = self.next(&mut source) => next,
            };

            let recipient = Recipient::Consumer { tag: &self.tag, credit: self.credit.as_ref() };
            match next
                .and_then(|(held, source)| self.deliveries.deliver(held, source, recipient, self.credit.is_none()))
            {
                Ok(sending) => sending.finish().await,
                Err(error) => return connection.fail(error),
            }
        }
    }

    /// Waits for messages that the consumer may get. Cancel safe.
    async fn next<'a>(&self, source: &'a mut Option<Source>) -> Result<(Held, &'a Source), Exception> {
        let connection = self.deliveries.connection();
        let source = match source {
            Some(source) => source,
            None => {
                Box::pin(self.wait_until_active()).await;
                source.insert(Source::new(&connection.client(), &self.recorded.queue)?)
            }
        };

        loop {
            match self.take(source).await {
                Ok(Some(held)) => return Ok((held, source)),
                Ok(None) => {}
                Err(Error::CredentialsExpired) => *source = Source::new(&connection.client(), &self.recorded.queue)?,
                Err(error) if is_transient(&error) => connection.amqp.clock().sleep(RETRY_BACKOFF).await,
                Err(error) => return Err(error.into()),
            }
        }
    }

    async fn take(&self, source: &Source) -> Result<Option<Held>, Error> {
        let Some(credit) = &self.credit else { return source.take(MAX_TAKE, TAKE_TIMEOUT).await };
        let max = self.deliveries.wait_for_credit(credit, true).await;

        let taken = tokio::select! {
            biased;
            taken = source.take(max.min(MAX_TAKE), TAKE_TIMEOUT) => taken?,
            _ = self.deliveries.wait_for_credit(credit, false) => None,
        };
        let Some(mut held) = taken else { return Ok(None) };

        // Under a global prefetch, the channel's other consumers may have used the credit meanwhile.
        let allowed = self.deliveries.credit(credit).min(held.deliveries.len());
        let excess: Vec<u64> = held.deliveries.drain(allowed..).map(|delivery| delivery.sequence).collect();
        if !excess.is_empty() {
            held.release_undelivered(&excess);
        }
        Ok(Some(held).filter(|held| !held.is_settled()))
    }

    /// Waits while another consumer is the single active one. An active consumer stays so until it ends.
    async fn wait_until_active(&self) {
        let amqp = &self.deliveries.connection().amqp;
        let queue = self.recorded.queue.id;
        let mut changes = amqp.gateway().state().watch_documents(queue);

        while amqp.read(|state| state.channel_by_id(queue).is_some_and(|queue| !self.recorded.is_active_in(queue))) {
            changes.changed().await;
        }
    }
}

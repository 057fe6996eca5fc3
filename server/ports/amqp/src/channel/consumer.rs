//! A consumer: a loop that takes as many messages as its prefetch allows, and writes them to the client.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::ChannelId;
use kubemq_formats::Dequeued;
use kubemq_gateway::receive::{self, Fetch};
use kubemq_gateway::settle::Held;
use kubemq_gateway::{Delivery, Error};
use kubemq_proto::amqp::{Envelope, Table, Value};
use kubemq_replica::Unavailable;
use kubemq_runtime::sync::oneshot;

use super::deliveries::{Credit, Deliveries, Recipient};
use crate::exception::Exception;
use crate::protocol::BasicCancel;
use crate::publishing::Publication;
use crate::topology::{Client, Queue, RecordedConsumer};

/// The max number of messages that a consumer takes at once.
const MAX_TAKE: usize = 1_024;
/// The size at which it stops, after at least one message.
const MAX_TAKE_BYTES: u64 = 256 << 10;
/// How long one take waits for a message.
const TAKE_TIMEOUT: Duration = Duration::from_secs(3_600);
/// The backoff while the node cannot deliver.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);

/// The header that has the metadata of a native message.
const METADATA: &str = "x-kubemq-metadata";
/// The header that counts the earlier deliveries from a queue with a delivery limit.
const DELIVERY_COUNT: &str = "x-delivery-count";

/// One client's access to the messages of one queue.
pub(super) struct Source {
    client: Arc<Client>,
    reader: receive::Consumer,
    queue: ChannelId,
    /// The queue's name in its virtual host.
    name: Bytes,
    counts_deliveries: bool,
}

impl Source {
    pub(super) fn new(client: &Arc<Client>, queue: &Queue) -> Result<Self, Error> {
        let reader =
            client.session_for(queue).receiver().consumer(client.name.to_string(), queue.channel().to_owned())?;

        Ok(Self {
            client: Arc::clone(client),
            reader: reader.streaming(),
            queue: queue.id,
            name: client.host.name_of(queue.channel()),
            counts_deliveries: queue.declared.counts_deliveries,
        })
    }

    /// Takes up to `max` messages as soon as there is one. Cancel safe.
    pub(super) async fn take(&self, max: usize, wait: Duration) -> Result<Option<Held>, Error> {
        let fetch = self.reader.fetch(max, self.client.session.after(wait));
        let mut held = self.reader.take(Fetch { max_bytes: fetch.max_bytes.min(MAX_TAKE_BYTES), ..fetch }).await?;

        if held.channel_id() != Some(self.queue) {
            // These belong to a newer queue of the same name.
            held.release_undelivered(&held.unsettled().collect::<Vec<_>>());
        }
        Ok(Some(held).filter(|held| !held.is_settled()))
    }

    /// Shows the client to operators as the holder of these messages, and counts them as received.
    pub(super) fn record(&self, held: &mut Held) {
        let session = &self.client.session;
        held.register_holder(&session.caller, &self.client.name);

        let bytes = held.deliveries.iter().map(|delivery| delivery.message.len() as u64).sum();
        self.reader.traffic().add(held.deliveries.len() as u64, bytes, session.runtime().clock.wall());
    }

    /// Returns a message as the client gets it.
    pub(super) fn publication(&self, dequeued: Dequeued) -> Publication {
        let message = dequeued.message;
        let mut envelope = Envelope::from_message(&message.tags, &self.name, &message.id);
        let headers = &mut envelope.properties.headers;

        if !message.metadata.is_empty() {
            headers.get_or_insert_with(Table::default).insert(METADATA, Value::Text(message.metadata.into()));
        }
        if self.counts_deliveries && dequeued.receive_count > 1 {
            headers.get_or_insert_with(Table::default).insert(DELIVERY_COUNT, i64::from(dequeued.receive_count - 1));
        }
        Publication { envelope, body: message.body }
    }
}

/// Returns whether a delivery gets the flag `redelivered`.
pub(super) fn is_redelivered(delivery: &Delivery) -> bool {
    delivery.is_redelivered || delivery.receive_count > 1
}

/// Returns whether a take may succeed when it is tried again. A longer outage closes the connection anyway.
pub(super) fn is_transient(error: &Error) -> bool {
    matches!(error, Error::Unavailable(cause) if !matches!(cause, Unavailable::Unreadable(_)))
}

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
        let mut ended = pin!(async {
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

//! Takes messages from a queue, for a consumer or for `basic.get`.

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

use crate::publishing::Publication;
use crate::topology::{Client, Queue};

/// The size at which a take stops, after at least one message.
const MAX_TAKE_BYTES: u64 = 256 << 10;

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

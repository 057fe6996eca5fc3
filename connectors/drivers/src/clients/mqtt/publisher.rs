//! Publishes on an MQTT connection, and matches confirmations to their messages.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use kubemq_connectors::Failure;
use parking_lot::Mutex;
use rumqttc::v5::mqttbytes::QoS;
use rumqttc::v5::mqttbytes::v5::{PubAckReason, Publish, PublishProperties};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::task::JoinHandle;

use super::connection::{Client, ConnectionEvent, Events, Options, Version};
use super::{MAX_PENDING_PUBLISHES, has_disallowed_characters};
use crate::chosen_by::ChosenBy;

/// A message to publish.
#[derive(Clone)]
pub(crate) struct Publication {
    pub(crate) topic: String,
    pub(crate) qos: i64,
    pub(crate) retain: bool,
    pub(crate) data: Bytes,
    /// MQTT 3.1.1 ignores these.
    pub(crate) properties: PublishProperties,
}

/// What became of a message.
pub(crate) enum Outcome {
    /// The broker has it or, with QoS 0, it was written.
    Confirmed,
    /// The connection ended before the message was sent, so it can be sent on a new one.
    NotSent,
}

/// A publishing connection. It never reconnects: the caller creates a new one, so that no message is sent after its
/// sender gave up.
pub(crate) struct Publisher {
    client: Client,
    waiting: Arc<Mutex<PendingPublishes>>,
    permits: Arc<Semaphore>,
    /// Limits the messages with QoS 2. A broker may drop those beyond its own limit, and cannot state that limit in
    /// MQTT 3.1.1.
    qos2_permits: Arc<Semaphore>,
    max_packet_bytes: usize,
    task: JoinHandle<()>,
}

/// Publishers that are waiting: first for a packet id, then for the confirmation of that id.
#[derive(Default)]
struct PendingPublishes {
    awaiting_id: VecDeque<Pending>,
    by_packet_id: HashMap<u16, Pending>,
    is_closed: bool,
}

struct Pending {
    sender: oneshot::Sender<Result<Outcome, PubAckReason>>,
    /// Held until the broker responds, even if the publisher stops waiting.
    _permits: (OwnedSemaphorePermit, Option<OwnedSemaphorePermit>),
}

impl Pending {
    fn finish(self, outcome: Result<Outcome, PubAckReason>) {
        if self.sender.send(outcome).is_err() {
            tracing::trace!("message was confirmed after its sender stopped waiting");
        }
    }
}

impl PendingPublishes {
    fn close(&mut self) {
        *self = Self { is_closed: true, ..Self::default() };
    }
}

impl Publisher {
    /// Connects.
    pub(crate) async fn connect(options: Options, max_qos2_in_flight: usize) -> Result<Self, Failure> {
        let (client, events, session) = options.connect().await?;
        let waiting = Arc::new(Mutex::new(PendingPublishes::default()));
        Ok(Self {
            client,
            task: tokio::spawn(confirm(events, waiting.clone())),
            waiting,
            permits: Arc::new(Semaphore::new(MAX_PENDING_PUBLISHES)),
            qos2_permits: Arc::new(Semaphore::new(max_qos2_in_flight)),
            max_packet_bytes: session.max_packet_bytes,
        })
    }

    /// Returns the options for the connection that replaces this one. If the broker has shown that it supports version
    /// 5, a handshake that fails is an outage and no reason to fall back.
    pub(crate) fn successor_options(&self, options: Options) -> Options {
        match self.client {
            Client::V5(_) => Options { version: Version::V5, ..options },
            Client::V3(_) => options,
        }
    }

    /// Returns whether the connection is still usable.
    pub(crate) fn is_open(&self) -> bool {
        !self.waiting.lock().is_closed && !self.task.is_finished()
    }

    /// Closes the connection after a timeout, because it may be half-open. Queued messages are never sent.
    pub(crate) fn abandon(&self) {
        self.task.abort();
        self.waiting.lock().close();
    }

    /// Publishes a message, and waits for the broker's response.
    pub(crate) async fn publish(&self, publication: Publication, chosen_by: ChosenBy) -> Result<Outcome, Failure> {
        let Publication { topic, qos, retain, data, properties } = publication;
        let packet = Publish::new(&topic, QoS::AtLeastOnce, data.clone(), Some(properties.clone()));
        if (Publish { pkid: 1, ..packet }).size() > self.max_packet_bytes {
            let limit = self.max_packet_bytes;
            return Err(Failure::permanent(format_args!("the MQTT broker accepts packets of at most {limit} bytes")));
        }
        let is_suspect = may_close_connection(&properties);
        let qos2_permit = if qos == 2 { Some(acquire(&self.qos2_permits).await?) } else { None };
        let permits = (acquire(&self.permits).await?, qos2_permit);
        let (sender, response) = oneshot::channel();
        {
            // Packet ids are assigned in send order, which is how they are matched to their publishers.
            let mut waiting = self.waiting.lock();
            if waiting.is_closed {
                return Ok(Outcome::NotSent);
            }
            self.client.publish(&topic, qos, retain, data, properties).map_err(|()| disconnected())?;
            waiting.awaiting_id.push_back(Pending { sender, _permits: permits });
        }
        match response.await {
            Ok(outcome) => outcome.map_err(|reason| classify(reason, chosen_by)),
            Err(_) if is_suspect => Err(Failure::retryable(
                "the MQTT broker closed the connection, probably because a tag contains a control character",
            )),
            // MQTT 3.1.1 has no other way to reject a message, such as one that is too large.
            Err(_) => Err(Failure::ambiguous(disconnected())),
        }
    }

    /// Disconnects.
    pub(crate) async fn close(&self) {
        if !self.client.disconnect().await {
            tracing::debug!("MQTT connection was already closed at disconnect");
        }
    }
}

impl Drop for Publisher {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn acquire(permits: &Arc<Semaphore>) -> Result<OwnedSemaphorePermit, Failure> {
    Arc::clone(permits).acquire_owned().await.map_err(Failure::unavailable)
}

/// Some brokers close the connection over such properties and others accept them, so they are not rejected in advance.
fn may_close_connection(properties: &PublishProperties) -> bool {
    let user_properties = properties.user_properties.iter().flat_map(|(name, value)| [name, value]);
    let mut all = user_properties.chain(&properties.content_type).chain(&properties.response_topic);
    all.any(|text| has_disallowed_characters(text))
}

fn disconnected() -> Failure {
    Failure::unavailable("the MQTT connection broke before the message was confirmed")
}

fn classify(reason: PubAckReason, chosen_by: ChosenBy) -> Failure {
    let text = format!("the MQTT broker rejected the message: {reason:?}");
    match reason {
        PubAckReason::PayloadFormatInvalid => Failure::permanent(text),
        PubAckReason::NotAuthorized | PubAckReason::TopicNameInvalid => chosen_by.failure(text),
        PubAckReason::QuotaExceeded | PubAckReason::PacketIdentifierInUse => Failure::unavailable(text),
        _ => Failure::ambiguous(text),
    }
}

/// Dispatches confirmations until the connection closes, then drops all waiting publishers.
async fn confirm(mut events: Events, waiting: Arc<Mutex<PendingPublishes>>) {
    let mut has_rejection = false;
    loop {
        let event = events.next().await;
        let mut waiting = waiting.lock();
        match event {
            Ok(ConnectionEvent::Sent(packet_id)) => match waiting.awaiting_id.pop_front() {
                Some(pending) if packet_id == 0 => pending.finish(Ok(Outcome::Confirmed)),
                Some(pending) => drop(waiting.by_packet_id.insert(packet_id, pending)),
                None => {}
            },
            Ok(ConnectionEvent::Confirmed(packet_id, confirmation)) => {
                has_rejection |= confirmation.is_err();
                if let Some(pending) = waiting.by_packet_id.remove(&packet_id) {
                    pending.finish(confirmation.map(|()| Outcome::Confirmed));
                }
                // The client library may count a rejected message as in flight forever, and would soon stop sending.
                // Replace the connection, at a moment when that fails no other message.
                if has_rejection && waiting.by_packet_id.is_empty() {
                    waiting.awaiting_id.drain(..).for_each(|pending| pending.finish(Ok(Outcome::NotSent)));
                    return waiting.close();
                }
            }
            Ok(ConnectionEvent::Disconnected) => return waiting.close(),
            Ok(_) => {}
            Err(error) => {
                tracing::debug!(%error, "MQTT connection closed");
                return waiting.close();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kubemq_connectors::FailureClass::{Permanent, Retryable, Unavailable};

    #[test]
    fn errors_are_classified() {
        let table = [
            (PubAckReason::PayloadFormatInvalid, Permanent, Permanent),
            (PubAckReason::UnspecifiedError, Unavailable, Unavailable),
            (PubAckReason::ImplementationSpecificError, Unavailable, Unavailable),
            (PubAckReason::NotAuthorized, Retryable, Unavailable),
            (PubAckReason::TopicNameInvalid, Retryable, Unavailable),
            (PubAckReason::QuotaExceeded, Unavailable, Unavailable),
            (PubAckReason::PacketIdentifierInUse, Unavailable, Unavailable),
        ];
        for (reason, by_message, by_binding) in table {
            assert_eq!(classify(reason, ChosenBy::Message).class(), by_message, "{reason:?}");
            assert_eq!(classify(reason, ChosenBy::Binding).class(), by_binding, "{reason:?}");
        }
    }
}

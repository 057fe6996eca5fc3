//! One interface to connections of either protocol version.

use bytes::Bytes;
use futures_util::FutureExt as _;
use kubemq_connectors::Failure;
use rumqttc::v5::mqttbytes::v5::{self as new, ConnectReturnCode, PubAckReason, PubRecReason, PublishProperties};
use rumqttc::v5::{self, mqttbytes::QoS as NewQoS};
use rumqttc::{self as old, NetworkOptions, Outgoing, QoS, Transport};

use super::{KEEP_ALIVE, MAX_PACKET_BYTES, MAX_PENDING_PUBLISHES, PACKET_IDS};

/// A version of the protocol.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Version {
    V3,
    V5,
    /// Version 5, or 3.1.1 if the broker does not support it.
    Newest,
}

/// The broker's address and the connection settings.
pub(crate) struct Options {
    pub(super) version: Version,
    pub(super) id: String,
    pub(super) address: (String, u16),
    pub(super) transport: Transport,
    pub(super) login: Option<(String, String)>,
    /// If set, the session is persistent (the broker keeps messages while we are disconnected), we acknowledge messages
    /// manually, and this many may be unacknowledged.
    pub(super) persistent_window: Option<u16>,
}

/// Sends requests on a connection.
pub(crate) enum Client {
    V3(old::AsyncClient),
    V5(v5::AsyncClient),
}

/// Reads a connection's incoming packets and keeps it alive.
pub(crate) enum Events {
    V3(Box<old::EventLoop>),
    V5(Box<v5::EventLoop>),
}

/// What the broker said when it accepted the connection.
pub(crate) struct Session {
    /// Whether it still had this client's subscriptions and messages.
    pub(crate) is_resumed: bool,
    pub(super) max_packet_bytes: usize,
}

/// An event on a connection.
pub(crate) enum ConnectionEvent {
    /// The broker accepted the connection.
    Connected(Session),
    /// A message was sent with this packet id. Id 0 means that no confirmation will follow.
    Sent(u16),
    /// The broker accepted or rejected the message with this packet id.
    Confirmed(u16, Result<(), PubAckReason>),
    /// A message arrived.
    Message(MqttMessage),
    /// The broker accepted the subscription.
    Subscribed,
    /// The broker rejected the subscription.
    SubscribeRejected,
    /// Our DISCONNECT packet was sent.
    Disconnected,
    /// An event that is irrelevant here.
    Other,
}

/// A received message.
pub(crate) struct MqttMessage {
    pub(crate) topic: String,
    pub(crate) data: Bytes,
    pub(crate) is_retained: bool,
    pub(crate) is_duplicate: bool,
    pub(crate) receipt: Receipt,
    /// The properties (MQTT 5 only).
    pub(crate) properties: PublishProperties,
}

/// The handle with which a message is acknowledged.
#[derive(Clone, Copy)]
pub(crate) struct Receipt {
    pub(crate) packet_id: u16,
    pub(crate) qos: u8,
}

impl Options {
    /// Connects, and returns once the broker has accepted the connection.
    pub(crate) async fn connect(self) -> Result<(Client, Events, Session), Failure> {
        kubemq_connectors::check::before_connecting()?;

        if self.version != Version::V3 {
            let (client, mut events) = self.v5_client();
            match events.poll().await {
                Err(error) if self.version == Version::Newest && may_lack_v5(&error) => {
                    tracing::info!(%error, "MQTT broker did not accept version 5; trying 3.1.1");
                }
                first => return established(Client::V5(client), Events::V5(events), first.map(from_v5_event)),
            }
        }

        let (client, mut events) = self.v3_client();
        let first = events.poll().await;
        established(Client::V3(client), Events::V3(events), first.map(from_v3_event))
    }

    fn v5_client(&self) -> (v5::AsyncClient, Box<v5::EventLoop>) {
        let mut options = v5::MqttOptions::new(&self.id, &self.address.0, self.address.1);
        options
            .set_keep_alive(KEEP_ALIVE)
            .set_transport(self.transport.clone())
            .set_clean_start(self.persistent_window.is_none());
        options.set_max_packet_size(u32::try_from(MAX_PACKET_BYTES).ok()).set_outgoing_inflight_upper_limit(PACKET_IDS);
        options
            .set_receive_maximum(self.persistent_window)
            .set_manual_acks(self.persistent_window.is_some())
            .set_network_options(network_options());
        // Keep the session for as long as the broker allows.
        options.set_session_expiry_interval(self.persistent_window.map(|_| u32::MAX));
        if let Some((user, password)) = &self.login {
            options.set_credentials(user, password);
        }

        let (client, events) = v5::AsyncClient::new(options, 2 * MAX_PENDING_PUBLISHES);
        (client, Box::new(events))
    }

    fn v3_client(&self) -> (old::AsyncClient, Box<old::EventLoop>) {
        let mut options = old::MqttOptions::new(&self.id, &self.address.0, self.address.1);
        options
            .set_keep_alive(KEEP_ALIVE)
            .set_transport(self.transport.clone())
            .set_clean_session(self.persistent_window.is_none());
        options.set_max_packet_size(MAX_PACKET_BYTES, MAX_PACKET_BYTES).set_inflight(PACKET_IDS);
        options.set_manual_acks(self.persistent_window.is_some());
        if let Some((user, password)) = &self.login {
            options.set_credentials(user, password);
        }

        let (client, mut events) = old::AsyncClient::new(options, 2 * MAX_PENDING_PUBLISHES);
        events.set_network_options(network_options());
        (client, Box::new(events))
    }
}

fn network_options() -> NetworkOptions {
    let mut network = NetworkOptions::new();
    // Each message awaits a response, so it must not be delayed until the next one is written.
    network.set_tcp_nodelay(true);
    network
}

/// Returns whether a handshake failed as it does with a broker that knows only 3.1.1. Such a broker closes the
/// connection, possibly after a rejection in the older format, which does not decode.
fn may_lack_v5(error: &v5::ConnectionError) -> bool {
    matches!(
        error,
        v5::ConnectionError::MqttState(_)
            | v5::ConnectionError::ConnectionRefused(ConnectReturnCode::UnsupportedProtocolVersion)
    )
}

/// Returns a connection if its first event shows that the broker has accepted it.
fn established(
    client: Client,
    events: Events,
    first: Result<ConnectionEvent, impl std::fmt::Display>,
) -> Result<(Client, Events, Session), Failure> {
    match first {
        Ok(ConnectionEvent::Connected(session)) => Ok((client, events, session)),
        Ok(_) => Err(Failure::unavailable("cannot connect to MQTT: the broker did not acknowledge the connection")),
        Err(error) => Err(Failure::unavailable(error).with_context("cannot connect to MQTT")),
    }
}

impl Client {
    /// Queues a message for publishing, or fails if the queue is full. MQTT 3.1.1 ignores `properties`.
    pub(super) fn publish(
        &self,
        topic: &str,
        qos: i64,
        retain: bool,
        data: Bytes,
        properties: PublishProperties,
    ) -> Result<(), ()> {
        let is_sent = match self {
            Self::V3(client) => {
                let qos = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce][level(qos)];
                client.publish_bytes(topic, qos, retain, data).now_or_never().is_some_and(|sent| sent.is_ok())
            }
            Self::V5(client) => {
                let qos = [NewQoS::AtMostOnce, NewQoS::AtLeastOnce, NewQoS::ExactlyOnce][level(qos)];
                let sent = client.publish_bytes_with_properties(topic, qos, retain, data, properties);
                sent.now_or_never().is_some_and(|sent| sent.is_ok())
            }
        };
        if is_sent { Ok(()) } else { Err(()) }
    }

    /// Subscribes to a topic, with QoS 1 if messages are to be acknowledged and QoS 0 otherwise.
    ///
    /// # Errors
    ///
    /// A permanent failure if `topic` is not a valid topic filter.
    pub(crate) async fn subscribe(&self, topic: &str, is_at_least_once: bool) -> Result<(), Failure> {
        // QoS 2 would not help: a message is acknowledged only after it is durable here, so it may be duplicated
        // anyway.
        let is_sent = match self {
            Self::V3(client) => {
                client.subscribe(topic, if is_at_least_once { QoS::AtLeastOnce } else { QoS::AtMostOnce }).await.is_ok()
            }
            Self::V5(client) => {
                let filter = new::Filter {
                    retain_forward_rule: new::RetainForwardRule::OnNewSubscribe,
                    ..new::Filter::new(topic, if is_at_least_once { NewQoS::AtLeastOnce } else { NewQoS::AtMostOnce })
                };
                client.subscribe_many([filter]).await.is_ok()
            }
        };
        if is_sent {
            return Ok(());
        }
        Err(Failure::permanent(format_args!(
            "`topic: {topic}` is not a valid filter: `+` and `#` must each be a whole topic level"
        )))
    }

    /// Removes a subscription from the session.
    pub(crate) async fn unsubscribe(&self, topic: &str) -> Result<(), Failure> {
        let is_sent = match self {
            Self::V3(client) => client.unsubscribe(topic).await.is_ok(),
            Self::V5(client) => client.unsubscribe(topic).await.is_ok(),
        };
        if is_sent { Ok(()) } else { Err(Failure::unavailable("the MQTT connection closed")) }
    }

    /// Acknowledges a message.
    pub(crate) async fn acknowledge(&self, Receipt { packet_id, qos }: Receipt) -> Result<(), Failure> {
        let is_sent = match self {
            Self::V3(client) => {
                let qos = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce][level(qos.into())];
                let message = old::Publish { pkid: packet_id, ..old::Publish::new("", qos, Vec::new()) };
                client.ack(&message).await.is_ok()
            }
            Self::V5(client) => {
                let qos = [NewQoS::AtMostOnce, NewQoS::AtLeastOnce, NewQoS::ExactlyOnce][level(qos.into())];
                client.ack(&new::Publish { pkid: packet_id, qos, ..new::Publish::default() }).await.is_ok()
            }
        };
        if is_sent { Ok(()) } else { Err(Failure::unavailable("cannot acknowledge the message to the MQTT broker")) }
    }

    /// Disconnects. Returns whether the connection was still open.
    pub(crate) async fn disconnect(&self) -> bool {
        match self {
            Self::V3(client) => client.disconnect().await.is_ok(),
            Self::V5(client) => client.disconnect().await.is_ok(),
        }
    }
}

fn level(qos: i64) -> usize {
    usize::try_from(qos).unwrap_or(0).min(2)
}

impl Events {
    /// Waits for the next event.
    ///
    /// # Errors
    ///
    /// Fails as unavailable if the connection has closed. Calling this again would reconnect.
    pub(crate) async fn next(&mut self) -> Result<ConnectionEvent, Failure> {
        match self {
            Self::V3(events) => events.poll().await.map(from_v3_event).map_err(Failure::unavailable),
            Self::V5(events) => events.poll().await.map(from_v5_event).map_err(Failure::unavailable),
        }
    }
}

fn from_v3_event(event: old::Event) -> ConnectionEvent {
    match event {
        old::Event::Outgoing(event) => sent(&event),
        old::Event::Incoming(old::Packet::ConnAck(ack)) => {
            ConnectionEvent::Connected(Session { is_resumed: ack.session_present, max_packet_bytes: MAX_PACKET_BYTES })
        }
        old::Event::Incoming(old::Packet::PubAck(ack)) => ConnectionEvent::Confirmed(ack.pkid, Ok(())),
        old::Event::Incoming(old::Packet::PubComp(ack)) => ConnectionEvent::Confirmed(ack.pkid, Ok(())),
        old::Event::Incoming(old::Packet::SubAck(ack)) => {
            let is_rejected = ack.return_codes.contains(&old::SubscribeReasonCode::Failure);
            if is_rejected { ConnectionEvent::SubscribeRejected } else { ConnectionEvent::Subscribed }
        }
        old::Event::Incoming(old::Packet::Publish(message)) => ConnectionEvent::Message(MqttMessage {
            receipt: Receipt { packet_id: message.pkid, qos: message.qos as u8 },
            topic: message.topic,
            data: message.payload,
            is_retained: message.retain,
            is_duplicate: message.dup,
            properties: PublishProperties::default(),
        }),
        old::Event::Incoming(_) => ConnectionEvent::Other,
    }
}

fn from_v5_event(event: v5::Event) -> ConnectionEvent {
    match event {
        v5::Event::Outgoing(event) => sent(&event),
        v5::Event::Incoming(new::Packet::ConnAck(ack)) => {
            let limit = ack.properties.and_then(|properties| usize::try_from(properties.max_packet_size?).ok());
            let max_packet_bytes = limit.unwrap_or(MAX_PACKET_BYTES);
            ConnectionEvent::Connected(Session { is_resumed: ack.session_present, max_packet_bytes })
        }
        v5::Event::Incoming(new::Packet::PubAck(ack)) => match ack.reason {
            PubAckReason::Success | PubAckReason::NoMatchingSubscribers => ConnectionEvent::Confirmed(ack.pkid, Ok(())),
            reason => ConnectionEvent::Confirmed(ack.pkid, Err(reason)),
        },
        // With QoS 2, the broker rejects a message in PUBREC, and has accepted it once PUBCOMP arrives.
        v5::Event::Incoming(new::Packet::PubRec(ack)) => match rejection(ack.reason) {
            Some(reason) => ConnectionEvent::Confirmed(ack.pkid, Err(reason)),
            None => ConnectionEvent::Other,
        },
        v5::Event::Incoming(new::Packet::PubComp(ack)) => ConnectionEvent::Confirmed(ack.pkid, Ok(())),
        v5::Event::Incoming(new::Packet::SubAck(ack)) => {
            let is_granted = |code: &new::SubscribeReasonCode| matches!(code, new::SubscribeReasonCode::Success(_));
            if ack.return_codes.iter().all(is_granted) {
                ConnectionEvent::Subscribed
            } else {
                ConnectionEvent::SubscribeRejected
            }
        }
        v5::Event::Incoming(new::Packet::Publish(message)) => ConnectionEvent::Message(MqttMessage {
            receipt: Receipt { packet_id: message.pkid, qos: message.qos as u8 },
            topic: String::from_utf8_lossy(&message.topic).into_owned(),
            data: message.payload,
            is_retained: message.retain,
            is_duplicate: message.dup,
            properties: message.properties.unwrap_or_default(),
        }),
        v5::Event::Incoming(_) => ConnectionEvent::Other,
    }
}

/// PUBREC has the same reason codes as PUBACK, but the library has a separate type for them.
fn rejection(reason: PubRecReason) -> Option<PubAckReason> {
    Some(match reason {
        PubRecReason::Success | PubRecReason::NoMatchingSubscribers => return None,
        PubRecReason::UnspecifiedError => PubAckReason::UnspecifiedError,
        PubRecReason::ImplementationSpecificError => PubAckReason::ImplementationSpecificError,
        PubRecReason::NotAuthorized => PubAckReason::NotAuthorized,
        PubRecReason::TopicNameInvalid => PubAckReason::TopicNameInvalid,
        PubRecReason::PacketIdentifierInUse => PubAckReason::PacketIdentifierInUse,
        PubRecReason::QuotaExceeded => PubAckReason::QuotaExceeded,
        PubRecReason::PayloadFormatInvalid => PubAckReason::PayloadFormatInvalid,
    })
}

fn sent(event: &Outgoing) -> ConnectionEvent {
    match event {
        Outgoing::Publish(packet_id) => ConnectionEvent::Sent(*packet_id),
        Outgoing::Disconnect => ConnectionEvent::Disconnected,
        _ => ConnectionEvent::Other,
    }
}

//! A connection in either version of the protocol: what is asked of it and what it tells are the same.

use bytes::Bytes;
use futures_util::FutureExt as _;
use rumqttc::v5::mqttbytes::v5::{self as new, PubAckReason, PubRecReason, PublishProperties};
use rumqttc::v5::{self, mqttbytes::QoS as NewQoS};
use rumqttc::{self as old, NetworkOptions, Outgoing, QoS, Transport};

use super::{KEEP_ALIVE, MOST_BYTES, MOST_WAITING, NUMBERS};
use crate::Failure;

/// Where a broker is, and how to connect.
pub(crate) struct Options {
    /// Whether it is MQTT 5, and not 3.1.1.
    pub(super) is_new: bool,
    pub(super) id: String,
    pub(super) address: (String, u16),
    pub(super) transport: Transport,
    pub(super) login: Option<(String, String)>,
    /// Whether the broker keeps messages for us while we are away, and how many of them may wait for us to acknowledge them:
    /// then we say which were taken.
    pub(super) kept: Option<u16>,
}

/// Asks something of a connection.
pub(crate) enum Client {
    Old(old::AsyncClient),
    New(v5::AsyncClient),
}

/// Reads what comes over a connection, and keeps it alive.
pub(crate) enum Events {
    Old(Box<old::EventLoop>),
    New(Box<v5::EventLoop>),
}

/// What a connection tells.
pub(crate) enum Told {
    /// A message is on its way to the broker, with this number; without one it is not confirmed.
    Sent(u16),
    /// The broker has the message of this number, or refuses it.
    Confirmed(u16, Result<(), Failure>),
    /// A message came.
    Message(MqttMessage),
    /// The broker does not let us subscribe.
    NotSubscribed,
    /// Our good-bye was sent.
    Left,
    /// Nothing that matters here.
    Other,
}

/// A message that came.
pub(crate) struct MqttMessage {
    pub(crate) topic: String,
    pub(crate) data: Bytes,
    pub(crate) is_retained: bool,
    pub(crate) is_duplicate: bool,
    pub(crate) receipt: Receipt,
    /// What only MQTT 5 has.
    pub(crate) properties: PublishProperties,
}

/// What a message is acknowledged with.
#[derive(Clone, Copy)]
pub(crate) struct Receipt {
    pub(crate) number: u16,
    pub(crate) qos: u8,
}

impl Options {
    /// Connects, and returns once the broker has let us in.
    pub(crate) async fn connect(self) -> Result<(Client, Events), Failure> {
        let mut network = NetworkOptions::new();
        // Each message waits for an answer, and must not wait for the next one before it is sent.
        network.set_tcp_nodelay(true);
        let (host, port) = self.address;
        let (client, mut events) = if self.is_new {
            let mut options = v5::MqttOptions::new(self.id, host, port);
            options.set_keep_alive(KEEP_ALIVE).set_transport(self.transport).set_clean_start(self.kept.is_none());
            options.set_max_packet_size(u32::try_from(MOST_BYTES).ok()).set_outgoing_inflight_upper_limit(NUMBERS);
            options.set_receive_maximum(self.kept).set_manual_acks(self.kept.is_some()).set_network_options(network);
            // For as long as the broker likes.
            options.set_session_expiry_interval(self.kept.map(|_| u32::MAX));
            if let Some((user, password)) = self.login {
                options.set_credentials(user, password);
            }
            let (client, events) = v5::AsyncClient::new(options, 2 * MOST_WAITING);
            (Client::New(client), Events::New(Box::new(events)))
        } else {
            let mut options = old::MqttOptions::new(self.id, host, port);
            options.set_keep_alive(KEEP_ALIVE).set_transport(self.transport).set_clean_session(self.kept.is_none());
            options.set_max_packet_size(MOST_BYTES, MOST_BYTES).set_inflight(NUMBERS);
            options.set_manual_acks(self.kept.is_some());
            if let Some((user, password)) = self.login {
                options.set_credentials(user, password);
            }
            let (client, mut events) = old::AsyncClient::new(options, 2 * MOST_WAITING);
            events.set_network_options(network);
            (Client::Old(client), Events::Old(Box::new(events)))
        };
        events.next().await.map_err(|failure| failure.while_doing("no connection to MQTT"))?;
        Ok((client, events))
    }
}

impl Client {
    /// Has a message published, unless there is no room to wait in. MQTT 3.1.1 leaves `properties` out.
    pub(super) fn publish(
        &self,
        topic: &str,
        qos: i64,
        retain: bool,
        data: Bytes,
        properties: PublishProperties,
    ) -> Result<(), ()> {
        let is_sent = match self {
            Self::Old(client) => {
                let qos = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce][level(qos)];
                client.publish_bytes(topic, qos, retain, data).now_or_never().is_some_and(|sent| sent.is_ok())
            }
            Self::New(client) => {
                let qos = [NewQoS::AtMostOnce, NewQoS::AtLeastOnce, NewQoS::ExactlyOnce][level(qos)];
                let sent = client.publish_bytes_with_properties(topic, qos, retain, data, properties);
                sent.now_or_never().is_some_and(|sent| sent.is_ok())
            }
        };
        if is_sent { Ok(()) } else { Err(()) }
    }

    /// Subscribes to a topic; whether messages are acknowledged is said with `is_sure`.
    ///
    /// # Errors
    ///
    /// `Invalid`: that is no filter of topics.
    pub(crate) async fn subscribe(&self, topic: &str, is_sure: bool) -> Result<(), Failure> {
        // What is acknowledged once it is durable here may come twice: `exactly once` between the brokers would not help.
        let is_asked = match self {
            Self::Old(client) => {
                client.subscribe(topic, if is_sure { QoS::AtLeastOnce } else { QoS::AtMostOnce }).await.is_ok()
            }
            Self::New(client) => {
                client.subscribe(topic, if is_sure { NewQoS::AtLeastOnce } else { NewQoS::AtMostOnce }).await.is_ok()
            }
        };
        if is_asked {
            return Ok(());
        }
        Err(Failure::invalid(format_args!("`topic: {topic}` is no filter: `+` and `#` stand alone between slashes")))
    }

    /// Acknowledges a message.
    pub(crate) async fn acknowledge(&self, Receipt { number, qos }: Receipt) -> Result<(), Failure> {
        let is_told = match self {
            Self::Old(client) => {
                let qos = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce][level(qos.into())];
                let message = old::Publish { pkid: number, ..old::Publish::new("", qos, Vec::new()) };
                client.ack(&message).await.is_ok()
            }
            Self::New(client) => {
                let qos = [NewQoS::AtMostOnce, NewQoS::AtLeastOnce, NewQoS::ExactlyOnce][level(qos.into())];
                client.ack(&new::Publish { pkid: number, qos, ..new::Publish::default() }).await.is_ok()
            }
        };
        if is_told { Ok(()) } else { Err(Failure::unavailable("MQTT cannot be told that a message was taken")) }
    }

    /// Says good-bye. Returns whether there was still somebody to say it to.
    pub(crate) async fn leave(&self) -> bool {
        match self {
            Self::Old(client) => client.disconnect().await.is_ok(),
            Self::New(client) => client.disconnect().await.is_ok(),
        }
    }
}

fn level(qos: i64) -> usize {
    usize::try_from(qos).unwrap_or(0).min(2)
}

impl Events {
    /// Waits for what comes next.
    ///
    /// # Errors
    ///
    /// `Unavailable`: the connection has ended. Asked again, it would begin anew.
    pub(crate) async fn next(&mut self) -> Result<Told, Failure> {
        match self {
            Self::Old(events) => events.poll().await.map(told_by_old).map_err(Failure::unavailable),
            Self::New(events) => events.poll().await.map(told_by_new).map_err(Failure::unavailable),
        }
    }
}

fn told_by_old(event: old::Event) -> Told {
    match event {
        old::Event::Outgoing(event) => sent(&event),
        old::Event::Incoming(old::Packet::PubAck(answer)) => Told::Confirmed(answer.pkid, Ok(())),
        old::Event::Incoming(old::Packet::PubComp(answer)) => Told::Confirmed(answer.pkid, Ok(())),
        old::Event::Incoming(old::Packet::SubAck(answer)) => {
            let is_refused = answer.return_codes.contains(&old::SubscribeReasonCode::Failure);
            if is_refused { Told::NotSubscribed } else { Told::Other }
        }
        old::Event::Incoming(old::Packet::Publish(message)) => Told::Message(MqttMessage {
            receipt: Receipt { number: message.pkid, qos: message.qos as u8 },
            topic: message.topic,
            data: message.payload,
            is_retained: message.retain,
            is_duplicate: message.dup,
            properties: PublishProperties::default(),
        }),
        old::Event::Incoming(_) => Told::Other,
    }
}

fn told_by_new(event: v5::Event) -> Told {
    match event {
        v5::Event::Outgoing(event) => sent(&event),
        v5::Event::Incoming(new::Packet::PubAck(answer)) => {
            let is_invalid =
                matches!(answer.reason, PubAckReason::TopicNameInvalid | PubAckReason::PayloadFormatInvalid);
            match answer.reason {
                PubAckReason::Success | PubAckReason::NoMatchingSubscribers => Told::Confirmed(answer.pkid, Ok(())),
                reason => Told::Confirmed(answer.pkid, Err(refused(is_invalid, reason))),
            }
        }
        // With quality 2 the broker has the message once the second of its two answers comes, and refuses it with the first.
        v5::Event::Incoming(new::Packet::PubRec(answer)) => {
            let is_invalid =
                matches!(answer.reason, PubRecReason::TopicNameInvalid | PubRecReason::PayloadFormatInvalid);
            match answer.reason {
                PubRecReason::Success | PubRecReason::NoMatchingSubscribers => Told::Other,
                reason => Told::Confirmed(answer.pkid, Err(refused(is_invalid, reason))),
            }
        }
        v5::Event::Incoming(new::Packet::PubComp(answer)) => Told::Confirmed(answer.pkid, Ok(())),
        v5::Event::Incoming(new::Packet::SubAck(answer)) => {
            let is_taken = |code: &new::SubscribeReasonCode| matches!(code, new::SubscribeReasonCode::Success(_));
            if answer.return_codes.iter().all(is_taken) { Told::Other } else { Told::NotSubscribed }
        }
        v5::Event::Incoming(new::Packet::Publish(message)) => Told::Message(MqttMessage {
            receipt: Receipt { number: message.pkid, qos: message.qos as u8 },
            topic: String::from_utf8_lossy(&message.topic).into_owned(),
            data: message.payload,
            is_retained: message.retain,
            is_duplicate: message.dup,
            properties: message.properties.unwrap_or_default(),
        }),
        v5::Event::Incoming(_) => Told::Other,
    }
}

fn refused(is_invalid: bool, reason: impl std::fmt::Debug) -> Failure {
    let text = format!("MQTT refused a message: {reason:?}");
    if is_invalid { Failure::invalid(text) } else { Failure::refused(text) }
}

fn sent(event: &Outgoing) -> Told {
    match event {
        Outgoing::Publish(number) => Told::Sent(*number),
        Outgoing::Disconnect => Told::Left,
        _ => Told::Other,
    }
}

//! A queue message as it is delivered: its stored bytes, and the attributes that the state has for it.

use std::sync::Arc;

use bytes::Bytes;
use kubemq_broker::{Death, DeliveryOrder, Operation, Stored};
use kubemq_formats::Dequeued;
use kubemq_proto::stored::{self, Attributes};
use kubemq_replica::dispatch::Reserved;
use kubemq_replica::reads::Unreadable;
use kubemq_replica::{Unavailable, WallClock};
use kubemq_runtime::UnixNanos;
use prost::DecodeError;

/// The size of a message's attributes in a response. It excludes the stored bytes and the channel names.
pub(super) const ENVELOPE_BYTES: u64 = 96;

/// One delivery of a message.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// The position in the channel.
    pub sequence: u64,
    /// The number of deliveries, including this one.
    pub receive_count: u32,
    /// When the message was stored, in nanoseconds of cluster time.
    pub time: u64,
    /// When the message expires, in nanoseconds of cluster time; 0 means never.
    pub expires_at: u64,
    /// The channel that it was dead-lettered from.
    pub rerouted_from: Option<Arc<str>>,
    /// Whether its policy no longer applies, as in a dead-letter channel.
    pub cleared_policy: bool,
    /// Whether it was dead-lettered because it expired, instead of at its receive limit.
    pub died_by_expiry: bool,
    /// The record of a dead letter.
    pub death: Option<Death>,
    /// Its key or priority.
    pub order: DeliveryOrder,
    /// The stored message, encoded without channel and attributes.
    pub message: Bytes,
    /// The location in the log.
    pub stored: Stored,
}

impl Delivery {
    /// Builds a delivery from the log's operation and, for a moved message, the attributes of its copy in the state.
    ///
    /// # Errors
    ///
    /// If the operation is not a readable message.
    pub fn decode(reserved: &Reserved, time: u64, operation: &Bytes) -> Result<Self, Unreadable> {
        let operation = Operation::decode_message(operation).map_err(|error| Unreadable::Content(error.to_string()))?;
        let Some(Operation::Publish { expiration_ms, message, .. }) = operation else {
            return Err(Unreadable::Content("an operation other than a publish".to_owned()));
        };

        Ok(Self::new(reserved, time, expiration_ms, message))
    }

    /// Returns the delivery of a message that was published at `time`.
    pub fn new(reserved: &Reserved, time: u64, expiration_ms: u64, message: Bytes) -> Self {
        let bytes = u32::try_from(reserved.bytes).unwrap_or(u32::MAX);
        let stored = Stored { entry: reserved.entry, part: reserved.part, bytes };
        let Some(copy) = &reserved.copy else {
            let expires_at = if expiration_ms == 0 { 0 } else { time + expiration_ms * 1_000_000 };
            return Self {
                sequence: reserved.sequence,
                receive_count: reserved.receive_count + 1,
                time,
                expires_at,
                rerouted_from: None,
                cleared_policy: false,
                died_by_expiry: false,
                death: None,
                order: DeliveryOrder::Arrival,
                message,
                stored,
            };
        };

        Self {
            sequence: reserved.sequence,
            receive_count: reserved.receive_count + 1,
            time: copy.time,
            expires_at: copy.expires_at,
            rerouted_from: copy.rerouted_from.clone(),
            cleared_policy: copy.cleared_policy,
            died_by_expiry: copy.has_expired,
            death: copy.death,
            order: copy.order,
            message,
            stored,
        }
    }

    /// Returns an upper bound of the message's size in a response.
    #[must_use]
    #[inline]
    pub fn bytes(&self, channel: &str) -> u64 {
        let names = channel.len() + self.rerouted_from.as_ref().map_or(0, |channel| channel.len());
        (self.message.len() + names) as u64 + ENVELOPE_BYTES
    }

    /// Returns whether the message has expired at the cluster time `now`.
    #[inline]
    #[must_use]
    pub fn has_expired(&self, now: UnixNanos) -> bool {
        self.expires_at != 0 && self.expires_at < now.0
    }

    /// Returns the attributes that clients see.
    #[inline]
    pub(super) fn attributes(&self, clock: &WallClock) -> Attributes<'_> {
        Attributes {
            sequence: self.sequence,
            time: clock.past(self.time),
            receive_count: self.receive_count,
            expires_at: clock.future(self.expires_at),
            rerouted_from: self.rerouted_from.as_deref(),
            cleared_policy: self.cleared_policy,
        }
    }
}

/// Converts deliveries to the form that clients see.
pub(super) fn decode_all<M: From<Dequeued>>(
    channel: &str,
    deliveries: Vec<Delivery>,
    clock: &WallClock,
) -> Result<Vec<M>, Unavailable> {
    deliveries.into_iter().map(|delivery| decode_one(channel, &delivery, clock).map(M::from)).collect()
}

/// Converts one delivery to the form that clients see.
fn decode_one(channel: &str, delivery: &Delivery, clock: &WallClock) -> Result<Dequeued, Unavailable> {
    stored::deliver(delivery.message.clone(), channel, &delivery.attributes(clock))
        .map(Dequeued::from)
        .map_err(|error| unreadable(channel, delivery.sequence, &error))
}

pub(super) fn unreadable(channel: &str, sequence: u64, error: &DecodeError) -> Unavailable {
    Unavailable::Unreadable(format!("message {sequence} of queue {channel}: {error}"))
}

//! A queue message as it is delivered: its stored bytes, and the attributes that the state has for it.

use std::sync::Arc;

use bytes::Bytes;
use kubemq_broker::{Death, DeliveryOrder, Stored};
use kubemq_formats::Dequeued;
use kubemq_proto::stored::{self, Attributes};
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
    /// Whether the message may have been delivered before, even if that was not counted. It is false for a first
    /// delivery, unless the message was stored before the last leader change or was reserved for a node that died.
    pub is_redelivered: bool,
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

//! What a message is in the queue that it arrives in: work with a delivery order, or a dead letter.

use bytes::{Bytes, BytesMut};

use super::{ArrivalParts, DeliveryOrder};
use crate::codec::Malformed;
use crate::limits::MAX_RULE_PRIORITY;

/// Why a message became a dead letter. The numbers are tags that no [`DeliveryOrder`] has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Cause {
    /// Its last allowed delivery failed, so its attempts are its receive limit.
    ReceiveLimit = 128,
    /// A delivery failed after its receive limit was lowered below its attempts.
    OverLimit = 129,
    /// It expired.
    Expired = 130,
    /// A binding gave up on it. The stored message has the reason and the origin.
    Binding = 131,
    /// A consumer rejected it. Needs level 9.
    Rejected = 132,
    /// It was the oldest in a queue that exceeded its bounds. Needs level 9.
    Overflow = 133,
}

impl Cause {
    /// All causes.
    pub const ALL: [Self; 6] =
        [Self::ReceiveLimit, Self::OverLimit, Self::Expired, Self::Binding, Self::Rejected, Self::Overflow];
}

/// What is recorded when a message becomes a dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Death {
    /// Why it died.
    pub cause: Cause,
    /// How many times it was delivered.
    pub attempts: u32,
}

/// Whether a message enters a queue as work or as a dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// It was sent or returned to work.
    Work(DeliveryOrder),
    /// It is a dead letter, which has no policy, no key and no priority. Needs level 5.
    DeadLetter(Death),
}

impl Default for Arrival {
    fn default() -> Self {
        Self::Work(DeliveryOrder::Arrival)
    }
}

impl Arrival {
    /// Returns the delivery order.
    #[must_use]
    pub fn order(self) -> DeliveryOrder {
        if let Self::Work(order) = self { order } else { DeliveryOrder::Arrival }
    }

    /// Returns the record of a dead letter.
    #[must_use]
    pub fn death(self) -> Option<Death> {
        if let Self::DeadLetter(death) = self { Some(death) } else { None }
    }

    /// Returns whether it has a priority or a cause that [`Feature::Topology`](crate::Feature::Topology) added.
    pub(crate) fn needs_topology(self) -> bool {
        match self {
            Self::Work(order) => order.priority() > MAX_RULE_PRIORITY,
            Self::DeadLetter(death) => matches!(death.cause, Cause::Rejected | Cause::Overflow),
        }
    }

    /// Returns it as plain numbers.
    #[must_use]
    pub fn to_parts(self) -> ArrivalParts {
        match self {
            Self::Work(order) => order.to_parts(),
            Self::DeadLetter(Death { cause, attempts }) => {
                ArrivalParts { tag: cause as u8, value: attempts, key_rest: 0 }
            }
        }
    }

    /// The inverse of [`Arrival::to_parts`]. Returns `None` for an unknown tag.
    #[must_use]
    pub fn from_parts(parts: ArrivalParts) -> Option<Self> {
        DeliveryOrder::from_parts(parts).map(Self::Work).or_else(|| {
            let cause = Cause::ALL.into_iter().find(|cause| *cause as u8 == parts.tag)?;
            Some(Self::DeadLetter(Death { cause, attempts: parts.value }))
        })
    }

    pub(crate) fn encode(self, out: &mut BytesMut) {
        self.to_parts().encode(out);
    }

    pub(crate) fn decode(from: &mut Bytes) -> Result<Self, Malformed> {
        Self::from_parts(ArrivalParts::decode(from)?).ok_or(Malformed::Number)
    }
}

//! What is known of one message: where it may be, which consumers hold it, and which settlements may still apply.

use std::collections::BTreeSet;
use std::fmt;

use super::settlements::Attempt;
use super::{ChannelNumber, Hold, Id, Settle};

/// Where a message may be.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Location {
    /// Nowhere: never stored, or settled.
    Gone,
    /// In a channel.
    At {
        /// The channel.
        channel: ChannelNumber,
        /// The receive count that the next delivery will show.
        count: u32,
        /// Its policy no longer applies, because it was dead-lettered.
        cleared: bool,
    },
}

impl fmt::Debug for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Gone => f.write_str("gone"),
            Self::At { channel, count, cleared } => {
                write!(f, "channel {channel} count {count}{}", if *cleared { " cleared" } else { "" })
            }
        }
    }
}

/// The properties of a message that was sent.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sent {
    /// The destination channel.
    pub channel: ChannelNumber,
    /// True time (ns) when it was submitted.
    pub at: u64,
    /// Seconds of delay.
    pub delay: u64,
    /// The TTL in seconds, counted from when it becomes visible; 0 means none.
    pub expiration: u64,
    /// The number of deliveries after which it is dead-lettered; 0 means no limit.
    pub max_receive: u32,
    /// Its dead-letter channel, if it names one.
    pub dead_letter: Option<ChannelNumber>,
    /// The size of the body in bytes, not counting the id at its start.
    pub size: usize,
    /// The stream that it was sent on. Messages of one stream are stored in order even if their outcomes are unknown.
    pub stream_id: u64,
}

pub(super) struct Message {
    pub(super) sent: Sent,
    /// The producer received confirmation that it is stored.
    pub(super) acked: bool,
    pub(super) possible: BTreeSet<Location>,
    /// Incremented by each settlement attempt and each delivery.
    pub(super) version: u64,
    /// Every settlement that was submitted, in order.
    pub(super) attempts: Vec<Attempt>,
    /// The deliveries whose consumer closed its stream or transaction, if the message has a dead-letter channel.
    pub(super) closed: Vec<Hold>,
    /// The deliveries that may have counted as a receive, because of a broken connection or a repeated close.
    pub(super) abandoned: Vec<Hold>,
    /// Where those receives may put the message. The node may count them late.
    pub(super) after_abandoned: BTreeSet<Location>,
    /// The locations that it was delivered from, in order.
    pub(super) seen: Vec<Location>,
    /// The deliveries that are neither settled nor released.
    pub(super) holds: Vec<Hold>,
    /// True time (ns) when a settlement was last confirmed.
    pub(super) last_settled: u64,
    /// Its latest delivery was auto-acknowledged, with an unknown outcome.
    pub(super) is_auto_acked: bool,
    /// The latest delivery.
    pub(super) latest: Option<Hold>,
    /// The earliest true time at which it may expire, in nanoseconds.
    pub(super) expires: u64,
    /// The earliest true time at which it may be seen, in nanoseconds.
    pub(super) due: u64,
    /// Nanoseconds by which cold starts may have moved cluster time forward since it was sent.
    pub(super) clock_error: u64,
    /// The sequence of its first publish, once seen.
    pub(super) sequence: Option<u64>,
}

impl Message {
    pub(super) fn new(sent: Sent) -> Self {
        Self {
            sent,
            acked: false,
            possible: BTreeSet::from([
                Location::Gone,
                Location::At { channel: sent.channel, count: 1, cleared: false },
            ]),
            version: 0,
            attempts: Vec::new(),
            closed: Vec::new(),
            abandoned: Vec::new(),
            after_abandoned: BTreeSet::new(),
            seen: Vec::new(),
            holds: Vec::new(),
            last_settled: 0,
            is_auto_acked: false,
            latest: None,
            expires: expires(sent.at, sent.delay, sent.expiration),
            due: sent.at + sent.delay * 985_000_000,
            clock_error: 0,
            sequence: None,
        }
    }

    /// Ends a hold. Returns whether the consumer still had the message.
    pub(super) fn release(&mut self, hold: &Hold) -> bool {
        let before = self.holds.len();
        self.holds.retain(|other| other != hold);
        self.holds.len() < before
    }

    /// Returns true nanoseconds when it was last delivered, or sent.
    pub(super) fn last_active(&self) -> u64 {
        self.latest.map_or(self.sent.at, |hold| hold.received)
    }

    pub(super) fn may_be_in(&self, channel: ChannelNumber) -> bool {
        self.possible.iter().any(|location| matches!(location, Location::At { channel: at, .. } if *at == channel))
    }
}

pub(super) fn expires(at: u64, delay: u64, expiration: u64) -> u64 {
    if expiration == 0 { u64::MAX } else { at + delay * 985_000_000 + expiration * 985_000_000 }
}

impl Sent {
    /// Returns where a message may be after a settlement. An expired message is dropped instead of dead-lettered.
    pub(super) fn may_be_after(&self, location: Location, settle: Settle) -> impl Iterator<Item = Location> + use<> {
        let is_cleared = matches!(location, Location::At { cleared: true, .. });
        let may_end = settle == Settle::Nack && self.expiration > 0 && !is_cleared;
        [Some(self.after(location, settle)), may_end.then_some(Location::Gone)].into_iter().flatten()
    }

    /// Returns where a settlement moves a message from the given location.
    fn after(&self, location: Location, settle: Settle) -> Location {
        let Location::At { channel, count, cleared } = location else { return Location::Gone };
        match settle {
            Settle::Ack => Location::Gone,
            Settle::Requeue(to) => Location::At { channel: to, count: 1, cleared },
            Settle::Nack if cleared || self.max_receive == 0 || count < self.max_receive => {
                Location::At { channel, count: count + 1, cleared }
            }
            Settle::Nack => {
                let dead = self.dead_letter.unwrap_or(channel + super::DEFAULT_DEAD_LETTERS);
                Location::At { channel: dead, count: 1, cleared: true }
            }
        }
    }
}

/// Returns the body of a message.
#[must_use]
pub fn body(id: Id, size: usize) -> Vec<u8> {
    let mut body = id.to_le_bytes().to_vec();
    body.resize(8 + size, u8::try_from(id % 251).unwrap_or(0));
    body
}

/// Returns the id of the message with this body, or `None` if the body is not valid.
#[must_use]
pub fn id_of(bytes: &[u8]) -> Option<Id> {
    let id = u64::from_le_bytes(bytes.get(..8)?.try_into().ok()?);
    (bytes == body(id, bytes.len() - 8)).then_some(id)
}

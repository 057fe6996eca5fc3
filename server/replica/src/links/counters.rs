//! The wire form of a node's counters for pub/sub channels.

use kubemq_status::ChannelCounters;
use prost::Message;

/// All channels of one pattern.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Channels {
    #[prost(message, repeated, tag = "1")]
    all: Vec<Channel>,
}

#[derive(Clone, PartialEq, Message)]
struct Channel {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(uint64, tag = "2")]
    sent: u64,
    #[prost(uint64, tag = "3")]
    sent_bytes: u64,
    #[prost(uint64, tag = "4")]
    delivered: u64,
    #[prost(uint64, tag = "5")]
    delivered_bytes: u64,
    #[prost(uint64, tag = "6")]
    dropped: u64,
    #[prost(uint64, tag = "7")]
    responses: u64,
    #[prost(uint64, tag = "8")]
    subscribers: u64,
    #[prost(uint64, tag = "9")]
    last_seen: u64,
}

impl Channels {
    pub(super) fn new(counted: impl Iterator<Item = (Box<str>, ChannelCounters)>) -> Self {
        let channel = |(name, counted): (Box<str>, ChannelCounters)| Channel {
            name: name.into(),
            sent: counted.sent,
            sent_bytes: counted.sent_bytes,
            delivered: counted.delivered,
            delivered_bytes: counted.delivered_bytes,
            dropped: counted.dropped,
            responses: counted.responses,
            subscribers: counted.subscribers,
            last_seen: counted.last_seen,
        };
        Self { all: counted.map(channel).collect() }
    }

    /// Returns the counters by channel name.
    pub(super) fn into_counters(self) -> Vec<(Box<str>, ChannelCounters)> {
        let counters = |channel: Channel| {
            let counted = ChannelCounters {
                sent: channel.sent,
                sent_bytes: channel.sent_bytes,
                delivered: channel.delivered,
                delivered_bytes: channel.delivered_bytes,
                dropped: channel.dropped,
                responses: channel.responses,
                subscribers: channel.subscribers,
                last_seen: channel.last_seen,
            };
            (channel.name.into(), counted)
        };
        self.all.into_iter().map(counters).collect()
    }
}

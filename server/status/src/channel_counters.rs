//! The counters of a pub/sub channel, which nodes also send to each other.

/// The counters of one channel.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChannelCounters {
    /// Messages received from senders.
    pub sent: u64,
    /// Their bytes on the wire.
    pub sent_bytes: u64,
    /// Messages delivered to subscribers. Each copy counts.
    pub delivered: u64,
    /// Their bytes on the wire.
    pub delivered_bytes: u64,
    /// Copies that did not fit into a subscriber's queue.
    pub dropped: u64,
    /// Requests that got a response.
    pub responses: u64,
    /// Subscriptions that name this channel or pattern.
    pub subscribers: u64,
    /// When the last message was sent, in nanoseconds since the Unix epoch.
    pub last_seen: u64,
}

impl ChannelCounters {
    /// Adds the counters of `other`.
    pub fn add(&mut self, other: &Self) {
        self.sent += other.sent;
        self.sent_bytes += other.sent_bytes;
        self.delivered += other.delivered;
        self.delivered_bytes += other.delivered_bytes;
        self.dropped += other.dropped;
        self.responses += other.responses;
        self.subscribers += other.subscribers;
        self.last_seen = self.last_seen.max(other.last_seen);
    }
}

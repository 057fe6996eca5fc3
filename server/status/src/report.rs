//! What only one node knows, and reports to the node that an operator asks: its clients, counters and disk.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use kubemq_broker::Kind;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::certificates::CertificateExpiry;
use super::channel_counters::ChannelCounters;
use super::protections::ProtectionReport;
use super::quarantine::Quarantine;
use super::traffic::ExchangeCounts;

/// One node's report. It travels as JSON, so that later versions can add to it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeReport {
    /// The version of the program.
    pub version: String,
    /// The free space on the disk in bytes, if it is known.
    pub disk_free: Option<u64>,
    /// Whether the disk has no space for sends.
    pub is_disk_full: bool,
    /// Whether the disk will soon be that full.
    pub is_disk_low: bool,
    /// Whether the disk has few inodes left, or none.
    pub lacks_inodes: bool,
    /// Whether the index is so large that sends are rejected.
    pub is_index_full: bool,
    /// Whether it leads, and has no memory to release the delayed messages that are due.
    pub holds_back_delayed: bool,
    /// Whether keys use so much memory that sends with a key are rejected.
    pub is_full_of_keys: bool,
    /// How long its worker threads have been fully busy.
    pub workers_saturated_for: Duration,
    /// When the certificates that the node uses expire.
    pub certificates: Vec<CertificateExpiry>,
    /// Whether its keys and its policy are in force.
    pub protections: ProtectionReport,
    /// What keeps it from using the bucket.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bucket_problem: Option<BucketProblem>,
    /// The directories with files that a resync has replaced.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub quarantines: Vec<Quarantine>,
    /// The channels that have consumers or pub/sub traffic on the node.
    pub channels: Vec<ChannelReport>,
    /// The recent rejections and losses of messages.
    pub incidents: Vec<Incident>,
    /// The clients that a quota has delayed or rejected in the last minute.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub throttled: Vec<ThrottledClient>,
    /// The oldest overdue message of each queue that has one.
    pub overdue: Vec<OverdueMessage>,
    /// The overdue jobs on packs, the oldest first. Only the leader has any.
    pub pack_jobs: Vec<OverduePackJob>,
    /// The channels in which offsets hold events beyond the default age. Only the leader has any.
    pub spared_events: Vec<SparedEvents>,
    /// The counters of exchanges, by name.
    pub exchanges: BTreeMap<String, ExchangeCounts>,
    /// The node's clients, if they were asked for.
    pub clients: Vec<ClientReport>,
}

/// What keeps a node from using the bucket.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BucketProblem {
    /// What is affected.
    pub kind: BucketProblemKind,
    /// The cause, without credentials.
    pub cause: String,
}

/// What a [`BucketProblem`] affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum BucketProblemKind {
    /// Requests fail.
    Access,
    /// The bucket works, but the cluster does not own it.
    Ownership,
    /// The bucket works, but a reader has met an object that is missing, corrupt or forbidden.
    Object,
}

/// Messages of one channel that were rejected or lost a moment ago.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incident {
    /// The kind of the channel.
    #[serde(serialize_with = "write_kind", deserialize_with = "read_kind")]
    pub kind: Kind,
    /// The name of the channel. It is empty if it is invalid or unknown.
    pub channel: String,
    /// Whether the messages were lost after the broker had accepted them.
    pub is_loss: bool,
    /// Why the last one was rejected or lost.
    pub cause: String,
    /// For how much longer it is reported, unless it happens again.
    pub remaining: Duration,
}

/// A client that a limit of a quota has delayed or rejected in the last minute.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ThrottledClient {
    /// Its identity, or its client id if it has none.
    pub client: String,
    /// The name of the quota.
    pub quota: String,
    /// The setting that holds the limit.
    pub limit: String,
    /// Whether a send or a connection was rejected, and not only delayed.
    pub is_rejected: bool,
}

/// A message that a consumer has held much longer than its others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OverdueMessage {
    /// The name of its queue.
    pub queue: String,
    /// Its position in the queue.
    pub sequence: u64,
    /// The time since its delivery.
    pub held_for: Duration,
}

/// A job on the packs of a channel that has been due for a minute or more.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OverduePackJob {
    /// The job's [name](super::packing::PackJob::name). It is text, so that later versions can add jobs.
    pub job: String,
    /// The name of the channel.
    pub channel: String,
    /// For how long it has been due.
    pub lag: Duration,
    /// Why its last attempt failed, or why it waits.
    pub problem: Option<String>,
}

/// Events that are older than the default retention, and stay because a subscriber has not read them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SparedEvents {
    /// The name of the channel.
    pub channel: String,
    /// The client or group whose offset holds the most.
    pub holder: String,
    /// Whether that is a group.
    pub is_group: bool,
    /// How many it holds.
    pub events: u64,
    /// How many other offsets hold some.
    pub other_holders: u64,
}

/// A node's part of a channel's figures.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelReport {
    /// The kind.
    #[serde(serialize_with = "write_kind", deserialize_with = "read_kind")]
    pub kind: Kind,
    /// The name.
    pub name: String,
    /// The figures.
    pub activity: ChannelActivity,
}

/// The figures of a channel that are not in the replicated state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ChannelActivity {
    /// Consumers or subscribers.
    pub consumers: u64,
    /// Queue messages that consumers have not settled.
    pub in_flight: u64,
    /// Those of them for which their consumer has asked for more time, and so shown that it is working.
    pub extended: u64,
    /// Pub/sub messages that were sent.
    pub sent: u64,
    /// Copies of them that were delivered, or stored events that Kafka consumers fetched.
    pub delivered: u64,
    /// Copies that slow subscribers missed.
    pub dropped: u64,
}

impl ChannelActivity {
    /// Adds the figures of another node.
    pub fn add(&mut self, other: &Self) {
        self.consumers += other.consumers;
        self.in_flight += other.in_flight;
        self.extended += other.extended;
        self.sent += other.sent;
        self.delivered += other.delivered;
        self.dropped += other.dropped;
    }
}

impl From<&ChannelCounters> for ChannelActivity {
    fn from(counters: &ChannelCounters) -> Self {
        let ChannelCounters { sent, delivered, dropped, subscribers, .. } = *counters;
        Self { consumers: subscribers, in_flight: 0, extended: 0, sent, delivered, dropped }
    }
}

/// One client id on one connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientReport {
    /// The identity, or else the client id.
    pub client: String,
    /// The client id, if it differs from the identity.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub client_id: String,
    /// Whether retiring a user's previous password would close the connection.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub uses_previous_password: bool,
    /// The IP address. A binding has none.
    pub address: Option<IpAddr>,
    /// The channels that it uses.
    pub channels: Vec<ClientChannel>,
}

/// A client's use of a channel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientChannel {
    /// The kind.
    #[serde(serialize_with = "write_kind", deserialize_with = "read_kind")]
    pub kind: Kind,
    /// The name.
    pub name: String,
    /// Whether the client has sent to it.
    pub sends: bool,
    /// Whether the client is receiving from it.
    pub receives: bool,
    /// The messages that it has not settled.
    pub in_flight: u64,
}

/// The client that holds a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    /// The client's full name.
    pub client: String,
    /// The id of the node that it is connected to.
    pub node: u64,
    /// The IP address. A binding has none.
    pub address: Option<IpAddr>,
    /// The time since the delivery.
    pub held_for: Duration,
    /// The time until the next attempt, if a binding holds the message during a backoff.
    pub retry_in: Option<Duration>,
    /// Whether it is a binding that discards the message if a purge or a job removes it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_prefetched: bool,
}

/// What a node knows about the deliveries of a queue and of some of its keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueDeliveries {
    /// Those of the whole queue.
    pub queue: Deliveries,
    /// Those of each key, in the order of the request.
    pub keys: Vec<Deliveries>,
}

/// The deliveries of a queue or of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deliveries {
    /// The number of messages in flight.
    pub in_flight: u64,
    /// The cluster time at which its rate allows the next delivery, or 0.
    pub next_due: u64,
}

impl QueueDeliveries {
    /// Keeps the higher of each figure.
    pub fn merge(&mut self, other: &Self) {
        for (own, other) in self.keys.iter_mut().zip(&other.keys).chain([(&mut self.queue, &other.queue)]) {
            own.in_flight = own.in_flight.max(other.in_flight);
            own.next_due = own.next_due.max(other.next_due);
        }
    }
}

fn write_kind<S: Serializer>(kind: &Kind, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(kind.name())
}

fn read_kind<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Kind, D::Error> {
    let name = <&str>::deserialize(deserializer)?;
    Kind::ALL.into_iter().find(|kind| kind.name() == name).ok_or_else(|| serde::de::Error::custom("unknown kind"))
}

//! The messages that two nodes exchange over a link.
//!
//! The node that opened the link sends [`LinkMessage`]s, and the node that serves it sends [`ServerMessage`]s. Each
//! frame carries many messages in order, followed by their payloads as raw bytes. Messages added by a later version are
//! skipped.

use std::sync::Arc;

use bytes::Bytes;
use kubemq_broker::{Arrival, ArrivalParts, ChannelId, Name, SubscriberKey};
use prost::{Message, Oneof};

use crate::dispatch::{CopyMetadata, ReceivedEvents, Reserved, Span, UnreadEvents};

/// Encodes and decodes the messages of one direction.
pub trait LinkCodec: Clone + Send + Sync + 'static {
    /// Encodes messages as the head of a frame.
    fn encode_head(all: Vec<Self>) -> Bytes;
    /// Decodes the head of a frame. A message that this version does not know becomes `None`.
    fn decode_head(head: Bytes) -> Option<Vec<Option<Self>>>;
    /// Returns how many payloads belong to this message.
    fn payload_count(&self) -> usize;
}

/// What the node that opened a link sends on it.
#[derive(Clone, PartialEq, Debug)]
pub enum LinkMessage {
    /// A message that gets no response.
    Notification(Notification),
    /// A message that the other node responds to.
    Request(WireRequest),
}

/// A [`LinkMessage`] on the wire. The two fields share one range of tags, and exactly one of them is set.
#[derive(Clone, PartialEq, Message)]
struct WireMessage {
    #[prost(
        oneof = "Notification",
        tags = "1, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 16, 18, 20, 21, 22, 23, 26, 28, 95, 96"
    )]
    notification: Option<Notification>,
    #[prost(
        oneof = "WireRequest",
        tags = "2, 13, 14, 15, 17, 19, 24, 25, 27, 30, 32, 40, 50, 51, 52, 53, 54, 60, 71, 81"
    )]
    request: Option<WireRequest>,
}

#[derive(Clone, PartialEq, Message)]
struct WireMessages {
    #[prost(message, repeated, tag = "1")]
    all: Vec<WireMessage>,
}

#[derive(Clone, PartialEq, Message)]
struct WireServerMessage {
    #[prost(oneof = "ServerMessage", tags = "1, 2, 3, 4, 5, 6, 7")]
    message: Option<ServerMessage>,
}

#[derive(Clone, PartialEq, Message)]
struct WireServerMessages {
    #[prost(message, repeated, tag = "1")]
    all: Vec<WireServerMessage>,
}

/// The wire form of the [requests](super::requests). Each has a call number, which its [`Reply`] repeats.
#[derive(Clone, PartialEq, Oneof)]
pub enum WireRequest {
    #[prost(message, tag = "2")]
    Register(WireRegister),
    #[prost(message, tag = "13")]
    PeekQueue(Peek),
    #[prost(message, tag = "14")]
    AwaitArrival(QueueRequest),
    #[prost(message, tag = "15")]
    PreparePurge(QueueRequest),
    #[prost(message, tag = "17")]
    ReadPart(Part),
    #[prost(uint64, tag = "19")]
    Flush(u64),
    /// The client's request follows as a payload.
    #[prost(message, tag = "24")]
    Settle(Settle),
    #[prost(message, tag = "25")]
    ReadCounters(PatternRequest),
    #[prost(message, tag = "30")]
    CountMembers(QueueRequest),
    /// Only the entry is set.
    #[prost(message, tag = "27")]
    AwaitEntry(Part),
    #[prost(message, tag = "32")]
    ReadReport(ReportRequest),
    #[prost(uint64, tag = "40")]
    ReadHealth(u64),
    #[prost(message, tag = "50")]
    ReadHolders(HoldersRequest),
    #[prost(message, tag = "51")]
    ReadDeliveries(KeysRequest),
    /// It lists no sequences.
    #[prost(message, tag = "52")]
    CountReady(HoldersRequest),
    /// It lists one sequence.
    #[prost(message, tag = "53")]
    ReserveRetry(HoldersRequest),
    /// It lists the ids of queues in place of sequences.
    #[prost(message, tag = "54")]
    CountConsumers(HoldersRequest),
    #[prost(message, tag = "60")]
    Routed(RoutedRequest),
    #[prost(message, tag = "71")]
    ReplaceStream(StreamRequest),
    #[prost(message, tag = "81")]
    DisconnectClient(ClientRequest),
}

impl WireRequest {
    pub(super) fn set_call(&mut self, number: u64) {
        let (Self::Register(WireRegister { call, .. })
        | Self::PeekQueue(Peek { call, .. })
        | Self::AwaitArrival(QueueRequest { call, .. })
        | Self::PreparePurge(QueueRequest { call, .. })
        | Self::CountMembers(QueueRequest { call, .. })
        | Self::ReadPart(Part { call, .. })
        | Self::AwaitEntry(Part { call, .. })
        | Self::Flush(call)
        | Self::ReadHealth(call)
        | Self::Routed(RoutedRequest { call, .. })
        | Self::ReadHolders(HoldersRequest { call, .. })
        | Self::CountReady(HoldersRequest { call, .. })
        | Self::CountConsumers(HoldersRequest { call, .. })
        | Self::ReserveRetry(HoldersRequest { call, .. })
        | Self::ReadDeliveries(KeysRequest { call, .. })
        | Self::ReplaceStream(StreamRequest { call, .. })
        | Self::DisconnectClient(ClientRequest { call, .. })
        | Self::ReadReport(ReportRequest { call, .. })
        | Self::Settle(Settle { call, .. })
        | Self::ReadCounters(PatternRequest { call, .. })) = self;
        *call = number;
    }
}

/// A one-way message to another node. Unlike a request it has no response of its own.
#[derive(Clone, PartialEq, Oneof)]
pub enum Notification {
    /// The handshake, which identifies the sender. Always the first message.
    #[prost(message, tag = "1")]
    Hello(Hello),
    /// Operations to commit. Their bytes follow as payloads.
    #[prost(message, tag = "3")]
    Batch(Operations),
    /// All queue messages that the sender's consumers hold.
    #[prost(message, tag = "4")]
    Claims(Claims),
    /// Opens a poll on a queue.
    #[prost(message, tag = "5")]
    OpenPoll(OpenPoll),
    /// Grants a poll credit for a number of messages.
    #[prost(message, tag = "6")]
    PollCredit(PollCredit),
    /// Closes a poll.
    #[prost(uint64, tag = "7")]
    ClosePoll(u64),
    /// Releases messages, which become ready again.
    #[prost(message, tag = "8")]
    Release(Messages),
    /// A message is too large for its consumer.
    #[prost(message, tag = "9")]
    SkipOversized(Oversized),
    /// A settlement of these messages is in progress. If they are undelivered, they have expired.
    #[prost(message, tag = "10")]
    Settling(Messages),
    /// The sender's consumers hold these messages again.
    #[prost(message, tag = "11")]
    Claim(Messages),
    /// The body of a message cannot be read on any node.
    #[prost(message, tag = "12")]
    Corrupt(WireReserved),
    /// Cancels a request.
    #[prost(uint64, tag = "16")]
    Cancel(u64),
    /// The sender's subscribers start or stop subscribing to a pub/sub channel.
    #[prost(message, tag = "18")]
    Interest(Interest),
    /// The response to a command or query from a client of the receiver. Its bytes follow as a payload.
    #[prost(message, tag = "20")]
    Response(ResponseToken),
    /// A group member subscribes to stored events. Its subscribe request follows as a payload.
    #[prost(uint64, tag = "21")]
    Join(u64),
    /// Grants a group member more credit, and reports how many earlier events reached its client.
    #[prost(message, tag = "22")]
    MemberCredit(MemberCredit),
    /// A group member leaves.
    #[prost(uint64, tag = "23")]
    Quit(u64),
    /// A channel was deleted, so the receiver drops its counters.
    #[prost(message, tag = "26")]
    ForgetCounters(Interest),
    /// No responder at the sender had buffer space for a command or query from a client of the receiver.
    #[prost(message, tag = "28")]
    RequestDropped(ResponseToken),
    /// A group member at the sender is lost, and may not have read these events.
    #[prost(message, tag = "95")]
    Unread(GroupClaim),
    /// A subscription to stored events without a group has ended at the sender, or has been resumed there.
    #[prost(message, tag = "96")]
    Departure(Departure),
}

/// What the node that serves a link sends on it.
#[derive(Clone, PartialEq, Oneof)]
pub enum ServerMessage {
    /// The handshake, which identifies the sender. Always the first message.
    #[prost(message, tag = "1")]
    Hello(Hello),
    /// Batches were rejected, or their outcome is unknown.
    #[prost(uint64, tag = "2")]
    Rejected(u64),
    /// Messages were reserved for a poll.
    #[prost(message, tag = "3")]
    Polled(PollResponse),
    /// The response to the request with the same call number.
    #[prost(message, tag = "4")]
    Reply(Reply),
    /// Pub/sub messages for the receiver's subscribers. Each has two payloads.
    #[prost(message, tag = "5")]
    PubSub(PubSubBatch),
    /// Stored events for a group member. Their bytes follow as payloads.
    #[prost(message, tag = "6")]
    Events(MemberEvents),
    /// A group member's subscription has ended.
    #[prost(uint64, tag = "7")]
    MemberEnded(u64),
}

impl LinkCodec for LinkMessage {
    fn encode_head(all: Vec<Self>) -> Bytes {
        let encode = |message| match message {
            Self::Notification(notification) => WireMessage { notification: Some(notification), request: None },
            Self::Request(request) => WireMessage { notification: None, request: Some(request) },
        };
        WireMessages { all: all.into_iter().map(encode).collect() }.encode_to_vec().into()
    }

    fn decode_head(head: Bytes) -> Option<Vec<Option<Self>>> {
        let decode =
            |WireMessage { notification, request }| notification.map(Self::Notification).or(request.map(Self::Request));
        Some(WireMessages::decode(head).ok()?.all.into_iter().map(decode).collect())
    }

    fn payload_count(&self) -> usize {
        match self {
            Self::Notification(Notification::Batch(batch)) => batch.count as usize,
            Self::Notification(Notification::Response(_) | Notification::Join(_))
            | Self::Request(WireRequest::Settle(_)) => 1,
            _ => 0,
        }
    }
}

impl From<Notification> for LinkMessage {
    fn from(notification: Notification) -> Self {
        Self::Notification(notification)
    }
}

impl LinkCodec for ServerMessage {
    fn encode_head(all: Vec<Self>) -> Bytes {
        WireServerMessages {
            all: all.into_iter().map(|message| WireServerMessage { message: Some(message) }).collect(),
        }
        .encode_to_vec()
        .into()
    }

    fn decode_head(head: Bytes) -> Option<Vec<Option<Self>>> {
        Some(WireServerMessages::decode(head).ok()?.all.into_iter().map(|one| one.message).collect())
    }

    fn payload_count(&self) -> usize {
        match self {
            Self::PubSub(batch) => 2 * batch.count as usize,
            Self::Events(events) => events.headers.len(),
            _ => 0,
        }
    }
}

/// How a node introduces itself when it opens a link.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Hello {
    /// The node's id.
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// Differs for each start of the process.
    #[prost(uint64, tag = "2")]
    pub incarnation: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct WireRegister {
    #[prost(uint64, tag = "1")]
    pub(super) call: u64,
    #[prost(uint64, tag = "2")]
    pub(super) term: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct Operations {
    #[prost(uint64, tag = "1")]
    pub epoch: u64,
    #[prost(uint64, tag = "2")]
    pub number: u64,
    #[prost(uint32, tag = "3")]
    pub count: u32,
    /// How long the operations may wait for the leader's lease, in milliseconds.
    #[prost(uint32, tag = "4")]
    pub timeout_ms: u32,
}

#[derive(Clone, PartialEq, Message)]
pub struct Claims {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    #[prost(message, repeated, tag = "2")]
    pub held: Vec<Messages>,
    /// The stored events that the sender's group members have received.
    #[prost(message, repeated, tag = "3")]
    pub received: Vec<GroupClaim>,
}

/// The stored events that the members of one group have received.
#[derive(Clone, PartialEq, Message)]
pub struct GroupClaim {
    #[prost(uint64, tag = "1")]
    pub channel: u64,
    #[prost(string, tag = "2")]
    pub group: String,
    /// Pairs of first sequence and event count.
    #[prost(uint64, repeated, tag = "3")]
    pub ranges: Vec<u64>,
    /// The generation of the group's cursor.
    #[prost(uint64, tag = "4")]
    pub generation: u64,
}

/// Extra fields that follow the subscription in the payload of a [`Notification::Join`].
#[derive(Clone, Copy, PartialEq, Message)]
pub struct JoinFields {
    /// The generation of the group's cursor when the member subscribed.
    #[prost(uint64, tag = "100")]
    pub generation: u64,
}

impl From<ReceivedEvents> for GroupClaim {
    fn from(received: ReceivedEvents) -> Self {
        Self {
            channel: received.channel.0,
            group: received.group.name().to_owned(),
            ranges: encode_spans(&received.events),
            generation: received.generation,
        }
    }
}

impl From<UnreadEvents> for GroupClaim {
    fn from(unread: UnreadEvents) -> Self {
        let UnreadEvents { channel, subscriber: group, events, generation } = unread;
        ReceivedEvents { channel, group, events, generation }.into()
    }
}

/// Encodes spans as pairs of first sequence and event count.
pub fn encode_spans(spans: &[Span]) -> Vec<u64> {
    spans.iter().flat_map(|(first, end)| [*first, end - first]).collect()
}

/// Decodes spans from pairs of first sequence and event count.
pub fn decode_spans(ranges: &[u64]) -> Vec<Span> {
    ranges.chunks_exact(2).map(|range| (range[0], range[0].saturating_add(range[1]))).collect()
}

impl GroupClaim {
    /// Decodes a [`Notification::Unread`]. Returns `None` if the group name is invalid.
    pub(crate) fn into_unread(self) -> Option<UnreadEvents> {
        let ReceivedEvents { channel, group: subscriber, events, generation } = self.into_received()?;
        Some(UnreadEvents { channel, subscriber, events, generation })
    }

    /// Decodes the message. Returns `None` if the group name is invalid.
    pub(crate) fn into_received(self) -> Option<ReceivedEvents> {
        let group = SubscriberKey::group(&Name::new(&self.group).ok()?);
        Some(ReceivedEvents {
            channel: ChannelId(self.channel),
            group,
            events: decode_spans(&self.ranges),
            generation: self.generation,
        })
    }
}

/// Where a client without a group has ended its subscription to stored events.
#[derive(Clone, PartialEq, Message)]
pub struct Departure {
    /// The id of the channel.
    #[prost(uint64, tag = "1")]
    pub channel: u64,
    /// The name of its offset.
    #[prost(string, tag = "2")]
    pub client: String,
    /// The generation of that offset.
    #[prost(uint64, tag = "3")]
    pub generation: u64,
    /// The last event that it has received.
    #[prost(uint64, tag = "4")]
    pub after: u64,
    /// Whether a new subscription has taken the place of one that ended.
    #[prost(bool, tag = "5")]
    pub is_resumed: bool,
}

/// The wire form of a [`PortRequest`](super::ports::PortRequest), unless it is a [`Settle`].
#[derive(Clone, PartialEq, Message)]
pub struct RoutedRequest {
    #[prost(uint64, tag = "1")]
    pub(super) call: u64,
    /// The body of route 0. Version 0.7.0 knows no later field, so it finds this one empty and rejects any other route.
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) groups_body: Bytes,
    #[prost(uint32, tag = "3")]
    pub(super) route: u32,
    #[prost(string, optional, tag = "4")]
    pub(super) identity: Option<String>,
    /// The body of any other route.
    #[prost(bytes = "bytes", tag = "5")]
    pub(super) body: Bytes,
}

/// The wire form of [`DisconnectClient`](super::requests::DisconnectClient).
#[derive(Clone, PartialEq, Message)]
pub struct ClientRequest {
    #[prost(uint64, tag = "1")]
    pub(super) call: u64,
    #[prost(string, tag = "2")]
    pub(super) client: String,
}

/// The wire form of [`ReplaceStream`](super::requests::ReplaceStream).
#[derive(Clone, PartialEq, Message)]
pub struct StreamRequest {
    #[prost(uint64, tag = "1")]
    pub(super) call: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) key: Bytes,
    #[prost(uint64, tag = "3")]
    pub(super) successor_node: u64,
    #[prost(bool, tag = "4")]
    pub(super) is_for_leader: bool,
}

/// A request about some messages of one queue.
#[derive(Clone, PartialEq, Message)]
pub struct HoldersRequest {
    #[prost(uint64, tag = "1")]
    pub call: u64,
    #[prost(uint64, tag = "2")]
    pub channel: u64,
    #[prost(uint64, repeated, tag = "3")]
    pub sequences: Vec<u64>,
}

/// A request about some keys of one queue. Each key has an element in both lists.
#[derive(Clone, PartialEq, Message)]
pub struct KeysRequest {
    #[prost(uint64, tag = "1")]
    pub call: u64,
    #[prost(uint64, tag = "2")]
    pub channel: u64,
    #[prost(uint32, repeated, tag = "3")]
    pub firsts: Vec<u32>,
    #[prost(uint64, repeated, tag = "4")]
    pub rests: Vec<u64>,
}

/// Messages of one queue, by sequence, ascending.
#[derive(Clone, PartialEq, Message)]
pub struct Messages {
    #[prost(uint64, tag = "1")]
    pub channel: u64,
    #[prost(uint64, repeated, tag = "2")]
    pub sequences: Vec<u64>,
    /// In a release or a settlement: whether it is certain that no consumer has seen them.
    #[prost(bool, tag = "3")]
    pub is_undelivered: bool,
}

impl Messages {
    pub fn new(channel: ChannelId, sequences: Vec<u64>) -> Self {
        Self { channel: channel.0, sequences, is_undelivered: false }
    }

    pub fn channel(&self) -> ChannelId {
        ChannelId(self.channel)
    }
}

#[derive(Clone, PartialEq, Message)]
pub struct OpenPoll {
    #[prost(uint64, tag = "1")]
    pub(crate) poll_id: u64,
    #[prost(string, tag = "2")]
    pub queue: String,
    /// The maximum message size that the consumer accepts, in bytes.
    #[prost(uint64, tag = "3")]
    pub max_bytes: u64,
    /// Whether the poll ends with its first messages.
    #[prost(bool, tag = "4")]
    pub is_streaming: bool,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct PollCredit {
    #[prost(uint64, tag = "1")]
    pub(crate) poll_id: u64,
    #[prost(uint64, tag = "2")]
    pub messages: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct Oversized {
    #[prost(uint64, tag = "1")]
    pub channel: u64,
    #[prost(uint64, tag = "2")]
    pub sequence: u64,
    #[prost(uint64, tag = "3")]
    pub bytes: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct Peek {
    #[prost(uint64, tag = "1")]
    pub(super) call: u64,
    #[prost(string, tag = "2")]
    pub(super) queue: String,
    #[prost(uint64, tag = "3")]
    pub(super) from: u64,
    #[prost(uint64, tag = "4")]
    pub(super) max: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct QueueRequest {
    #[prost(uint64, tag = "1")]
    pub(super) call: u64,
    #[prost(string, tag = "2")]
    pub(super) queue: String,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct Part {
    #[prost(uint64, tag = "1")]
    pub(super) call: u64,
    #[prost(uint64, tag = "2")]
    pub(super) entry: u64,
    #[prost(uint32, tag = "3")]
    pub(super) part: u32,
}

/// A subscription to a pub/sub channel, as announced to other nodes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct Interest {
    /// The index of the messaging pattern.
    #[prost(uint32, tag = "1")]
    pub pattern: u32,
    /// The name of the channel.
    #[prost(string, tag = "2")]
    pub channel: String,
    /// Empty for subscribers without a group, each of which gets a copy.
    #[prost(string, tag = "3")]
    pub group: String,
    /// Whether the subscription ends rather than starts.
    #[prost(bool, tag = "4")]
    pub ends: bool,
    /// The one member of the group that this is about. Without it, the interest stands for all members at the node.
    #[prost(message, optional, tag = "5")]
    pub member: Option<GroupMember>,
}

/// A member of a pub/sub group. It is announced again whenever `is_behind` changes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct GroupMember {
    /// Unique within the node's process, and never 0.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// Whether its buffer is so full that the other members should be preferred.
    #[prost(bool, tag = "2")]
    pub is_behind: bool,
    /// Its client id, if the policy may allow it only some of the channels that its pattern matches.
    #[prost(string, optional, tag = "3")]
    pub client: Option<String>,
    /// The groups that the identity provider gives that client.
    #[prost(string, repeated, tag = "4")]
    pub client_groups: Vec<String>,
    /// Whether that client is a user, which has grants.
    #[prost(bool, tag = "5")]
    pub is_user: bool,
}

/// Identifies the request that was responded to or dropped.
#[derive(Clone, PartialEq, Message)]
pub struct ResponseToken {
    /// The token that came with the request.
    #[prost(string, tag = "1")]
    pub token: String,
}

/// Lets the leader assign more events to a member of a consumer group on another node, and reports the member's progress.
#[derive(Clone, PartialEq, Message)]
pub struct MemberCredit {
    /// The member's id on its link.
    #[prost(uint64, tag = "1")]
    pub member: u64,
    /// How many more events it accepts.
    #[prost(uint64, tag = "2")]
    pub events: u64,
    /// How many of the events that the member received, counted from the first, have reached its client.
    #[prost(uint64, tag = "3")]
    pub arrived: u64,
    /// The events that the member received under the previous leader, as encoded spans. Sent only in the first message.
    #[prost(uint64, repeated, tag = "4")]
    pub before: Vec<u64>,
    /// The member leaves cleanly, so its client has the events that arrived. A member that disappears without this flag
    /// counts as lost.
    #[prost(bool, tag = "5")]
    pub leaves: bool,
    /// Set with `leaves` if the member stays in the group and will join again: how many events its connection has
    /// taken, counted as in `arrived`.
    #[prost(uint64, tag = "6")]
    pub kept: u64,
}

/// Stored events for a member of a consumer group. Their bodies are the payloads.
#[derive(Clone, PartialEq, Message)]
pub struct MemberEvents {
    /// The member's id on its link.
    #[prost(uint64, tag = "1")]
    pub member: u64,
    /// One header for each payload.
    #[prost(message, repeated, tag = "2")]
    pub headers: Vec<EventHeader>,
}

/// The metadata of a stored event that is sent over a link.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct EventHeader {
    /// The position in the channel.
    #[prost(uint64, tag = "1")]
    pub sequence: u64,
    /// When it was stored, in cluster time.
    #[prost(uint64, tag = "2")]
    pub time: u64,
    /// The time that clients see.
    #[prost(uint64, tag = "3")]
    pub wall_time: u64,
}

/// A message and the location of its body.
#[derive(Clone, PartialEq, Message)]
pub struct WireReserved {
    #[prost(uint64, tag = "1")]
    pub channel: u64,
    #[prost(uint64, tag = "2")]
    pub sequence: u64,
    #[prost(uint64, tag = "3")]
    pub entry: u64,
    #[prost(uint32, tag = "4")]
    pub part: u32,
    #[prost(uint64, tag = "5")]
    pub bytes: u64,
    #[prost(uint32, tag = "6")]
    pub receive_count: u32,
    #[prost(message, optional, tag = "7")]
    pub copy: Option<WireCopy>,
    #[prost(bool, tag = "8")]
    pub may_be_redelivered: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct WireCopy {
    #[prost(uint64, tag = "1")]
    time: u64,
    #[prost(uint64, tag = "2")]
    expires_at: u64,
    #[prost(string, optional, tag = "3")]
    rerouted_from: Option<String>,
    #[prost(bool, tag = "4")]
    cleared_policy: bool,
    #[prost(bool, tag = "5")]
    has_expired: bool,
    /// See [`Arrival::to_parts`].
    #[prost(uint32, tag = "6")]
    arrival_tag: u32,
    #[prost(uint32, tag = "7")]
    arrival_value: u32,
    #[prost(fixed64, tag = "8")]
    key_rest: u64,
}

impl From<&Reserved> for WireReserved {
    fn from(reserved: &Reserved) -> Self {
        Self {
            channel: reserved.channel.0,
            sequence: reserved.sequence,
            entry: reserved.entry,
            part: reserved.part.into(),
            bytes: reserved.bytes,
            receive_count: reserved.receive_count,
            may_be_redelivered: reserved.may_be_redelivered,
            copy: reserved.copy.as_ref().map(WireCopy::from),
        }
    }
}

impl From<WireReserved> for Reserved {
    fn from(found: WireReserved) -> Self {
        Self {
            channel: ChannelId(found.channel),
            sequence: found.sequence,
            entry: found.entry,
            part: u16::try_from(found.part).unwrap_or(u16::MAX),
            bytes: found.bytes,
            receive_count: found.receive_count,
            may_be_redelivered: found.may_be_redelivered,
            copy: found.copy.map(CopyMetadata::from),
        }
    }
}

impl From<&CopyMetadata> for WireCopy {
    fn from(copy: &CopyMetadata) -> Self {
        let parts = copy.death.map_or(Arrival::Work(copy.order), Arrival::DeadLetter).to_parts();
        Self {
            time: copy.time,
            expires_at: copy.expires_at,
            rerouted_from: copy.rerouted_from.as_deref().map(str::to_owned),
            cleared_policy: copy.cleared_policy,
            has_expired: copy.has_expired,
            arrival_tag: parts.tag.into(),
            arrival_value: parts.value,
            key_rest: parts.key_rest,
        }
    }
}

impl From<WireCopy> for CopyMetadata {
    fn from(copy: WireCopy) -> Self {
        let tag = u8::try_from(copy.arrival_tag).ok();
        let parts = tag.map(|tag| ArrivalParts { tag, value: copy.arrival_value, key_rest: copy.key_rest });
        let arrival = parts.and_then(Arrival::from_parts).unwrap_or_default();
        Self {
            time: copy.time,
            expires_at: copy.expires_at,
            rerouted_from: copy.rerouted_from.map(Arc::from),
            cleared_policy: copy.cleared_policy,
            has_expired: copy.has_expired,
            order: arrival.order(),
            death: arrival.death(),
        }
    }
}

/// The leader's response to a poll.
#[derive(Clone, PartialEq, Message)]
pub struct PollResponse {
    #[prost(uint64, tag = "1")]
    pub(crate) poll_id: u64,
    #[prost(message, repeated, tag = "2")]
    pub messages: Vec<WireReserved>,
    /// More messages exist, but their index blocks must be loaded first.
    #[prost(bool, tag = "3")]
    pub has_more: bool,
    /// The entry up to which the leader had applied the log.
    #[prost(uint64, tag = "4")]
    pub applied: u64,
    /// A message that is larger than the consumer accepts. Its sequence is 0 if there is none.
    #[prost(message, optional, tag = "5")]
    pub(crate) oversized: Option<Oversized>,
    /// The leader delivers no messages at the moment, so a response without any does not mean that the queue is empty.
    #[prost(bool, tag = "6")]
    pub(crate) is_withheld: bool,
    /// The rest of the poll's credit has lapsed.
    #[prost(bool, tag = "7")]
    pub(crate) ends_credit: bool,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct PatternRequest {
    #[prost(uint64, tag = "1")]
    pub(super) call: u64,
    /// The index of the messaging pattern.
    #[prost(uint32, tag = "2")]
    pub(super) pattern: u32,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct ReportRequest {
    #[prost(uint64, tag = "1")]
    pub(super) call: u64,
    #[prost(bool, tag = "2")]
    pub(super) with_clients: bool,
}

/// The wire form of a request to [`Route::SETTLEMENTS`](super::ports::Route::SETTLEMENTS).
#[derive(Clone, PartialEq, Message)]
pub struct Settle {
    #[prost(uint64, tag = "1")]
    pub(super) call: u64,
    /// The client's authenticated id.
    #[prost(string, optional, tag = "2")]
    pub(super) client: Option<String>,
}

/// The wire form of every response. Only the [requests](super::requests) know which fields they use.
#[derive(Clone, PartialEq, Message)]
pub struct Reply {
    #[prost(uint64, tag = "1")]
    pub(super) call: u64,
    #[prost(bool, tag = "2")]
    pub(super) is_rejected: bool,
    #[prost(message, repeated, tag = "3")]
    pub(super) messages: Vec<WireReserved>,
    /// The entry up to which the responding node had applied the log.
    #[prost(uint64, tag = "4")]
    pub(super) applied: u64,
    #[prost(bytes = "bytes", optional, tag = "5")]
    pub(super) bytes: Option<Bytes>,
    /// When the returned bytes were stored.
    #[prost(uint64, tag = "6")]
    pub(super) time: u64,
}

/// Events or requests that were sent together to one subject.
#[derive(Clone, PartialEq, Message)]
pub struct PubSubBatch {
    /// The number of the messaging pattern.
    #[prost(uint32, tag = "1")]
    pub pattern: u32,
    /// The subject to which they were sent.
    #[prost(string, tag = "2")]
    pub subject: String,
    /// Whether each subscriber without a group receives them.
    #[prost(bool, tag = "3")]
    pub for_each: bool,
    /// The groups in which one member receives them.
    #[prost(string, repeated, tag = "4")]
    pub groups: Vec<String>,
    /// How many there are.
    #[prost(uint32, tag = "5")]
    pub count: u32,
}

#[cfg(test)]
mod tests {
    use kubemq_broker::{Cause, Death, DeliveryOrder, QueueKey};

    use super::*;

    #[test]
    fn messages_round_trip_and_unknown_ones_are_skipped() {
        let batch = Operations { epoch: 1, number: 2, count: 3, timeout_ms: 4 };
        let sent = vec![Notification::ClosePoll(7).into(), Notification::Batch(batch).into()];
        let decoded = LinkMessage::decode_head(LinkMessage::encode_head(sent.clone())).unwrap();
        assert_eq!(decoded, sent.into_iter().map(Some).collect::<Vec<_>>());
        // A message with a tag that this version does not know.
        #[derive(Clone, PartialEq, Message)]
        struct Unknown {
            #[prost(uint64, tag = "1000")]
            message: u64,
        }
        #[derive(Clone, PartialEq, Message)]
        struct UnknownList {
            #[prost(message, repeated, tag = "1")]
            all: Vec<Unknown>,
        }
        let later = UnknownList { all: vec![Unknown { message: 1 }] }.encode_to_vec();
        assert_eq!(LinkMessage::decode_head(later.into()), Some(vec![None]));
        assert_eq!(LinkMessage::decode_head(Bytes::from_static(b"\xff\xff")), None);
    }

    #[test]
    fn a_reserved_message_round_trips() {
        let copy = CopyMetadata {
            time: 1,
            expires_at: 2,
            rerouted_from: Some("q".into()),
            cleared_policy: true,
            has_expired: true,
            order: DeliveryOrder::Key(QueueKey::new(9, 8)),
            death: None,
        };
        let death = Some(Death { cause: Cause::OverLimit, attempts: 7 });
        let dead = CopyMetadata { order: DeliveryOrder::Arrival, death, ..copy.clone() };
        for copy in [None, Some(copy), Some(dead)] {
            let reserved = Reserved {
                may_be_redelivered: true,
                channel: ChannelId(3),
                sequence: 4,
                entry: 5,
                part: u16::MAX,
                bytes: 6,
                receive_count: 7,
                copy,
            };
            let back = Reserved::from(WireReserved::from(&reserved));
            assert_eq!(format!("{back:?}"), format!("{reserved:?}"));
        }
    }
}

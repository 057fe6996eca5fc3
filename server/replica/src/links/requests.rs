//! The requests that links carry, each with its response and its wire form.
//!
//! To add one: define its type and implement [`Request`], give it a new tag in [`WireRequest`], and add it to
//! [`Incoming`]. A new type of response also needs a [`ResponseCodec`]. A node of an older version ignores the request
//! and never responds. A port adds none: it uses a route of the [port request](super::ports).

use std::collections::BTreeMap;
use std::marker::PhantomData;

use bytes::Bytes;
use kubemq_broker::{ChannelId, Name, Operation, QueueKey, SubscriberKey};
use kubemq_status::ChannelCounters;
use kubemq_status::health::HealthReport;
use kubemq_status::report::{Holder, NodeReport, QueueDeliveries};
use kubemq_storage::log::PartRead;
use prost::Message as _;

use super::Link;
use super::counters::Channels;
use super::message::{
    ClientRequest, HoldersRequest, KeysRequest, Part, PatternRequest, Peek, QueueRequest, Reply, ReportRequest,
    ServerMessage, Settle, StreamRequest, WireRegister, WireRequest, WireReserved,
};
use super::ports::{PortRequest, Route};
use super::request::{Request, RequestError, ResponseCodec};
use crate::dispatch::{Reserved, RetryTurn};

/// A request in its wire form, with its payloads. The link sets the call number.
pub struct EncodedRequest {
    pub(super) head: WireRequest,
    pub(super) payloads: Vec<Bytes>,
}

impl From<WireRequest> for EncodedRequest {
    fn from(head: WireRequest) -> Self {
        Self { head, payloads: Vec::new() }
    }
}

const MALFORMED: RequestError = RequestError::Failed(std::borrow::Cow::Borrowed("the response is malformed"));

impl ResponseCodec<()> for Link {
    fn encode((): ()) -> Reply {
        Reply::default()
    }

    fn decode(_: Reply) -> Result<(), RequestError> {
        Ok(())
    }
}

/// A response that links carry as JSON.
trait JsonResponse: serde::Serialize + serde::de::DeserializeOwned {}

impl<T: JsonResponse> ResponseCodec<T> for Link {
    fn encode(response: T) -> Reply {
        Reply { bytes: serde_json::to_vec(&response).ok().map(Bytes::from), ..Reply::default() }
    }

    fn decode(reply: Reply) -> Result<T, RequestError> {
        reply.bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).ok_or(MALFORMED)
    }
}

/// Registers a follower. The leader responds once it leads in `term`, and rejects the request if it does not soon.
#[derive(Clone, Debug, PartialEq)]
pub struct Register {
    pub term: u64,
}

impl Request for Register {
    type Response = ();
    type Transport = Link;

    fn encode(self) -> EncodedRequest {
        WireRequest::Register(WireRegister { call: 0, term: self.term }).into()
    }
}

/// Asks the leader for up to `max` ready messages from sequence `from` on, without reserving them.
#[derive(Clone, Debug, PartialEq)]
pub struct PeekQueue {
    pub queue: String,
    pub from: u64,
    pub max: usize,
}

/// The response to [`PeekQueue`].
#[derive(Debug)]
pub struct PeekedMessages {
    pub messages: Vec<Reserved>,
    /// The entry that a node must have applied before it can read their bodies.
    pub applied: u64,
}

impl Request for PeekQueue {
    type Response = PeekedMessages;
    type Transport = Link;

    fn encode(self) -> EncodedRequest {
        let max = u64::try_from(self.max).unwrap_or(u64::MAX);
        WireRequest::PeekQueue(Peek { call: 0, queue: self.queue, from: self.from, max }).into()
    }
}

impl ResponseCodec<PeekedMessages> for Link {
    fn encode(response: PeekedMessages) -> Reply {
        let messages = response.messages.iter().map(WireReserved::from).collect();
        Reply { messages, applied: response.applied, ..Reply::default() }
    }

    fn decode(reply: Reply) -> Result<PeekedMessages, RequestError> {
        Ok(PeekedMessages {
            messages: reply.messages.into_iter().map(Reserved::from).collect(),
            applied: reply.applied,
        })
    }
}

/// Asks the leader to respond when the next message becomes ready in a queue.
#[derive(Clone, Debug, PartialEq)]
pub struct AwaitArrival {
    /// The name of the queue.
    pub queue: String,
}

impl Request for AwaitArrival {
    type Response = ();
    type Transport = Link;

    fn encode(self) -> EncodedRequest {
        WireRequest::AwaitArrival(QueueRequest { call: 0, queue: self.queue }).into()
    }
}

/// Asks the leader for the operation that purges a queue. The response is `None` if there is no such queue.
#[derive(Clone, Debug, PartialEq)]
pub struct PreparePurge {
    pub queue: String,
}

impl Request for PreparePurge {
    type Response = Option<Operation>;
    type Transport = Link;

    fn encode(self) -> EncodedRequest {
        WireRequest::PreparePurge(QueueRequest { call: 0, queue: self.queue }).into()
    }
}

impl ResponseCodec<Option<Operation>> for Link {
    fn encode(response: Option<Operation>) -> Reply {
        Reply { bytes: response.map(|operation| operation.to_bytes()), ..Reply::default() }
    }

    fn decode(reply: Reply) -> Result<Option<Operation>, RequestError> {
        Ok(reply.bytes.and_then(|operation| Operation::decode(&operation).ok()))
    }
}

/// Counts the subscriptions that a node's clients have to a channel of stored events, by subscriber.
#[derive(Clone, Debug, PartialEq)]
pub struct CountMembers {
    /// The name of the channel.
    pub channel: String,
}

impl Request for CountMembers {
    type Response = Vec<(SubscriberKey, u64)>;
    type Transport = Link;

    fn encode(self) -> EncodedRequest {
        WireRequest::CountMembers(QueueRequest { call: 0, queue: self.channel }).into()
    }
}

impl ResponseCodec<Vec<(SubscriberKey, u64)>> for Link {
    fn encode(response: Vec<(SubscriberKey, u64)>) -> Reply {
        let rows: Vec<_> = response.iter().map(|(key, members)| (key.is_group(), key.name(), members)).collect();
        Reply { bytes: serde_json::to_vec(&rows).ok().map(Bytes::from), ..Reply::default() }
    }

    fn decode(reply: Reply) -> Result<Vec<(SubscriberKey, u64)>, RequestError> {
        let rows: Vec<(bool, String, u64)> =
            reply.bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).ok_or(MALFORMED)?;
        let counts = rows.into_iter().map(|(is_group, name, members)| {
            let name = Name::new(&name).map_err(|_| MALFORMED)?;
            Ok((if is_group { SubscriberKey::group(&name) } else { SubscriberKey::client(&name) }, members))
        });
        counts.collect()
    }
}

/// Asks a node which of some messages of a queue are in flight, and which of its clients hold them.
#[derive(Clone, Debug, PartialEq)]
pub struct ReadHolders {
    /// The queue of the messages.
    pub queue: ChannelId,
    /// The sequences of the messages.
    pub sequences: Vec<u64>,
}

impl Request for ReadHolders {
    type Response = BTreeMap<u64, Option<Holder>>;
    type Transport = Link;

    fn encode(self) -> EncodedRequest {
        WireRequest::ReadHolders(HoldersRequest { call: 0, channel: self.queue.0, sequences: self.sequences }).into()
    }
}

impl JsonResponse for BTreeMap<u64, Option<Holder>> {}

/// Asks a node what it knows about the deliveries of a queue and of some of its keys. Needs protocol level 9.
#[derive(Clone, Debug, PartialEq)]
pub struct ReadDeliveries {
    /// The queue.
    pub queue: ChannelId,
    /// The keys.
    pub keys: Vec<QueueKey>,
}

impl Request for ReadDeliveries {
    type Response = QueueDeliveries;
    type Transport = Link;

    fn encode(self) -> EncodedRequest {
        let (firsts, rests) = self.keys.iter().map(|key| (key.first(), key.rest())).unzip();
        WireRequest::ReadDeliveries(KeysRequest { call: 0, channel: self.queue.0, firsts, rests }).into()
    }
}

impl JsonResponse for QueueDeliveries {}

/// Asks the leader how many messages of a queue are ready. Any other node rejects the request. Needs protocol level 9.
#[derive(Clone, Debug, PartialEq)]
pub struct CountReady {
    /// The queue.
    pub queue: ChannelId,
}

impl Request for CountReady {
    type Response = u64;
    type Transport = Link;

    fn encode(self) -> EncodedRequest {
        WireRequest::CountReady(HoldersRequest { call: 0, channel: self.queue.0, sequences: Vec::new() }).into()
    }
}

impl JsonResponse for u64 {}

/// Asks the leader how many consumers each of some queues has. Needs protocol level 9.
#[derive(Clone, Debug, PartialEq)]
pub struct CountConsumers {
    /// The queues.
    pub queues: Vec<ChannelId>,
}

impl Request for CountConsumers {
    type Response = Vec<usize>;
    type Transport = Link;

    fn encode(self) -> EncodedRequest {
        let sequences = self.queues.iter().map(|queue| queue.0).collect();
        WireRequest::CountConsumers(HoldersRequest { call: 0, channel: 0, sequences }).into()
    }
}

impl JsonResponse for Vec<usize> {}

/// Asks the leader to count the retry of a held message against the rates of its queue. Any other node rejects the request.
/// Needs protocol level 9.
#[derive(Clone, Debug, PartialEq)]
pub struct ReserveRetry {
    /// The queue.
    pub queue: ChannelId,
    /// The message.
    pub sequence: u64,
}

impl Request for ReserveRetry {
    type Response = RetryTurn;
    type Transport = Link;

    fn encode(self) -> EncodedRequest {
        let sequences = vec![self.sequence];
        WireRequest::ReserveRetry(HoldersRequest { call: 0, channel: self.queue.0, sequences }).into()
    }
}

impl JsonResponse for RetryTurn {}

/// Asks a node to end the queue streams of a consumer that has opened a new one. The node rejects the request unless the
/// leader has their messages back.
#[derive(Clone, Debug, PartialEq)]
pub struct ReplaceStream {
    /// Identifies the consumer.
    pub key: Bytes,
    /// The node with the new stream, which ends its older ones itself.
    pub successor_node: u64,
    /// Whether the node must be the leader, and pass the request on to all others.
    pub is_for_leader: bool,
}

impl Request for ReplaceStream {
    type Response = ();
    type Transport = Link;

    fn encode(self) -> EncodedRequest {
        let Self { key, successor_node, is_for_leader } = self;
        WireRequest::ReplaceStream(StreamRequest { call: 0, key, successor_node, is_for_leader }).into()
    }
}

/// Asks a node to close the connections of a client, and to respond with their number.
#[derive(Clone, Debug, PartialEq)]
pub struct DisconnectClient {
    /// The name of the client.
    pub client: String,
}

impl Request for DisconnectClient {
    type Response = usize;
    type Transport = Link;

    fn encode(self) -> EncodedRequest {
        WireRequest::DisconnectClient(ClientRequest { call: 0, client: self.client }).into()
    }
}

impl JsonResponse for usize {}

/// Reads a part of a log entry at another node, which rejects the request if it cannot read it either.
#[derive(Clone, Debug, PartialEq)]
pub struct ReadPart {
    pub entry: u64,
    pub part: u16,
}

impl Request for ReadPart {
    type Response = PartRead;
    type Transport = Link;

    fn encode(self) -> EncodedRequest {
        WireRequest::ReadPart(Part { call: 0, entry: self.entry, part: self.part.into() }).into()
    }
}

impl ResponseCodec<PartRead> for Link {
    fn encode(response: PartRead) -> Reply {
        Reply { bytes: Some(response.bytes), time: response.time, ..Reply::default() }
    }

    fn decode(reply: Reply) -> Result<PartRead, RequestError> {
        Ok(PartRead { time: reply.time, bytes: reply.bytes.ok_or(MALFORMED)? })
    }
}

/// Does nothing. Its response shows that the other node has processed everything sent before it on the link.
#[derive(Clone, Debug, PartialEq)]
pub struct Flush;

impl Request for Flush {
    type Response = ();
    type Transport = Link;

    fn encode(self) -> EncodedRequest {
        WireRequest::Flush(0).into()
    }
}

/// Reads a node's counters of the pub/sub channels of one pattern.
#[derive(Clone, Debug, PartialEq)]
pub struct ReadCounters {
    /// The index of the pattern. A node that does not know it rejects the request.
    pub pattern: u32,
}

impl Request for ReadCounters {
    type Response = Vec<(Box<str>, ChannelCounters)>;
    type Transport = Link;

    fn encode(self) -> EncodedRequest {
        WireRequest::ReadCounters(PatternRequest { call: 0, pattern: self.pattern }).into()
    }
}

impl ResponseCodec<Vec<(Box<str>, ChannelCounters)>> for Link {
    fn encode(response: Vec<(Box<str>, ChannelCounters)>) -> Reply {
        Reply { bytes: Some(Channels::new(response.into_iter()).encode_to_vec().into()), ..Reply::default() }
    }

    fn decode(reply: Reply) -> Result<Vec<(Box<str>, ChannelCounters)>, RequestError> {
        let channels = reply.bytes.and_then(|bytes| Channels::decode(bytes).ok());
        channels.map(Channels::into_counters).ok_or(MALFORMED)
    }
}

/// Asks a node to respond once it has applied an entry.
#[derive(Clone, Debug, PartialEq)]
pub struct AwaitEntry {
    /// The index of the entry.
    pub entry: u64,
}

impl Request for AwaitEntry {
    type Response = ();
    type Transport = Link;

    fn encode(self) -> EncodedRequest {
        WireRequest::AwaitEntry(Part { call: 0, entry: self.entry, part: 0 }).into()
    }
}

/// Reads a node's report, with either its clients or its channels.
#[derive(Clone, Debug, PartialEq)]
pub struct ReadReport {
    /// Whether the report lists the clients instead of the channels.
    pub with_clients: bool,
}

impl Request for ReadReport {
    type Response = NodeReport;
    type Transport = Link;

    fn encode(self) -> EncodedRequest {
        WireRequest::ReadReport(ReportRequest { call: 0, with_clients: self.with_clients }).into()
    }
}

impl JsonResponse for NodeReport {}

/// Asks a node what it has observed about its own health and that of its peers.
#[derive(Clone, Debug, PartialEq)]
pub struct ReadHealth;

impl Request for ReadHealth {
    type Response = HealthReport;
    type Transport = Link;

    fn encode(self) -> EncodedRequest {
        WireRequest::ReadHealth(0).into()
    }
}

impl JsonResponse for HealthReport {}

/// A request that arrived on a link, with the means to respond to it.
#[derive(Debug)]
pub enum Incoming {
    /// A follower registers with the leader.
    Register(Register, Responder<Register>),
    /// Lists ready messages of a queue.
    PeekQueue(PeekQueue, Responder<PeekQueue>),
    /// Waits for the next ready message of a queue.
    AwaitArrival(AwaitArrival, Responder<AwaitArrival>),
    /// Returns the operation that purges a queue.
    PreparePurge(PreparePurge, Responder<PreparePurge>),
    /// Counts the subscriptions to a channel of stored events.
    CountMembers(CountMembers, Responder<CountMembers>),
    /// Finds the clients that hold some messages.
    ReadHolders(ReadHolders, Responder<ReadHolders>),
    /// Counts the messages in flight of a queue and of some of its keys.
    ReadDeliveries(ReadDeliveries, Responder<ReadDeliveries>),
    /// Counts the ready messages of a queue.
    CountReady(CountReady, Responder<CountReady>),
    /// Counts the consumers of some queues.
    CountConsumers(CountConsumers, Responder<CountConsumers>),
    /// Counts a retry against the rates of a queue.
    ReserveRetry(ReserveRetry, Responder<ReserveRetry>),
    /// Ends a stream that its client has opened again on another node.
    ReplaceStream(ReplaceStream, Responder<ReplaceStream>),
    /// Closes the connections of a client.
    DisconnectClient(DisconnectClient, Responder<DisconnectClient>),
    /// Reads a part of the log.
    ReadPart(ReadPart, Responder<ReadPart>),
    /// Responds once the earlier messages on the link have been handled.
    Flush(Flush, Responder<Flush>),
    /// Reads the counters of pub/sub channels.
    ReadCounters(ReadCounters, Responder<ReadCounters>),
    /// Waits until an entry is applied.
    AwaitEntry(AwaitEntry, Responder<AwaitEntry>),
    /// Reads the node's report.
    ReadReport(ReadReport, Responder<ReadReport>),
    /// Reads the node's health.
    ReadHealth(ReadHealth, Responder<ReadHealth>),
    /// A request of a port, which only that port can decode.
    Port(PortRequest, Responder<PortRequest>),
}

impl Incoming {
    /// Decodes a request. [`read`](super::outgoing::read) has checked that `payloads` are complete.
    pub fn decode(request: WireRequest, mut payloads: Vec<Bytes>) -> Self {
        match request {
            WireRequest::Register(WireRegister { call, term }) => {
                Self::Register(Register { term }, Responder::new(call))
            }
            WireRequest::PeekQueue(Peek { call, queue, from, max: wire_max }) => {
                let max = usize::try_from(wire_max).unwrap_or(usize::MAX);
                Self::PeekQueue(PeekQueue { queue, from, max }, Responder::new(call))
            }
            WireRequest::AwaitArrival(QueueRequest { call, queue }) => {
                Self::AwaitArrival(AwaitArrival { queue }, Responder::new(call))
            }
            WireRequest::PreparePurge(QueueRequest { call, queue }) => {
                Self::PreparePurge(PreparePurge { queue }, Responder::new(call))
            }
            WireRequest::CountMembers(QueueRequest { call, queue }) => {
                Self::CountMembers(CountMembers { channel: queue }, Responder::new(call))
            }
            WireRequest::ReadHolders(HoldersRequest { call, channel, sequences }) => {
                Self::ReadHolders(ReadHolders { queue: ChannelId(channel), sequences }, Responder::new(call))
            }
            WireRequest::ReadDeliveries(KeysRequest { call, channel, firsts, rests }) => {
                let keys = firsts.into_iter().zip(rests).map(|(first, rest)| QueueKey::new(first, rest)).collect();
                Self::ReadDeliveries(ReadDeliveries { queue: ChannelId(channel), keys }, Responder::new(call))
            }
            WireRequest::CountReady(HoldersRequest { call, channel, .. }) => {
                Self::CountReady(CountReady { queue: ChannelId(channel) }, Responder::new(call))
            }
            WireRequest::CountConsumers(HoldersRequest { call, sequences, .. }) => {
                let queues = sequences.into_iter().map(ChannelId).collect();
                Self::CountConsumers(CountConsumers { queues }, Responder::new(call))
            }
            WireRequest::ReserveRetry(HoldersRequest { call, channel, sequences }) => {
                let sequence = sequences.first().copied().unwrap_or(0);
                Self::ReserveRetry(ReserveRetry { queue: ChannelId(channel), sequence }, Responder::new(call))
            }
            WireRequest::ReplaceStream(StreamRequest { call, key, successor_node, is_for_leader }) => {
                Self::ReplaceStream(ReplaceStream { key, successor_node, is_for_leader }, Responder::new(call))
            }
            WireRequest::DisconnectClient(ClientRequest { call, client }) => {
                Self::DisconnectClient(DisconnectClient { client }, Responder::new(call))
            }
            WireRequest::ReadPart(Part { call, entry, part }) => {
                let part = u16::try_from(part).unwrap_or(u16::MAX);
                Self::ReadPart(ReadPart { entry, part }, Responder::new(call))
            }
            WireRequest::AwaitEntry(Part { call, entry, .. }) => {
                Self::AwaitEntry(AwaitEntry { entry }, Responder::new(call))
            }
            WireRequest::ReadReport(ReportRequest { call, with_clients }) => {
                Self::ReadReport(ReadReport { with_clients }, Responder::new(call))
            }
            WireRequest::ReadHealth(call) => Self::ReadHealth(ReadHealth, Responder::new(call)),
            WireRequest::Routed(routed) => {
                let responder = Responder::new(routed.call);
                Self::Port(routed.into(), responder)
            }
            WireRequest::Flush(call) => Self::Flush(Flush, Responder::new(call)),
            WireRequest::Settle(Settle { call, client }) => {
                let body = payloads.pop().unwrap_or_default();
                Self::Port(PortRequest { route: Route::SETTLEMENTS, identity: client, body }, Responder::new(call))
            }
            WireRequest::ReadCounters(PatternRequest { call, pattern }) => {
                Self::ReadCounters(ReadCounters { pattern }, Responder::new(call))
            }
        }
    }
}

/// Builds the one response to a request of type `R`.
#[derive(Debug)]
pub struct Responder<R> {
    call: u64,
    request: PhantomData<fn(R)>,
}

impl<R: Request<Transport = Link>> Responder<R> {
    fn new(call: u64) -> Self {
        Self { call, request: PhantomData }
    }

    /// Returns the number under which the caller may cancel the request.
    pub fn call(&self) -> u64 {
        self.call
    }

    /// Returns the message that carries `response`.
    pub fn respond(self, response: R::Response) -> ServerMessage {
        ServerMessage::Reply(Reply { call: self.call, ..R::encode_response(response) })
    }

    /// Returns the message that rejects the request.
    pub fn reject(self) -> ServerMessage {
        ServerMessage::Reply(Reply { call: self.call, is_rejected: true, ..Reply::default() })
    }
}

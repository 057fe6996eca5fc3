//! The requests that links carry, each with its response and its wire form.
//!
//! To add one: define its type and implement [`Request`], give it a new tag in [`WireRequest`], and add it to
//! [`Incoming`]. A new type of response also needs a [`ResponseCodec`]. A node of an older version ignores the request
//! and never responds.

use std::collections::BTreeMap;
use std::marker::PhantomData;

use bytes::Bytes;
use kubemq_broker::{ChannelId, Name, Operation, SubscriberKey};
use kubemq_storage::log::PartRead;
use prost::Message as _;

use super::Link;
use super::counters::Channels;
use super::message::{
    ClientRequest, HoldersRequest, JsonRequest, Part, PatternRequest, Peek, QueueRequest, Reply, ReportRequest,
    ServerMessage, Settle, StreamRequest, WireRegister, WireRequest, WireReserved,
};
use super::request::{Request, RequestError, ResponseCodec};
use crate::dispatch::Reserved;
use crate::status::channel_counters::ChannelCounters;
use crate::status::health::HealthReport;
use crate::status::report::{Holder, NodeReport};
use crate::types::kafka::KafkaResult;
use crate::types::kafka::coordinator::{GroupRequest, GroupResponse};

/// A request in its wire form, with its payloads. The link sets the call number.
pub(crate) struct EncodedRequest {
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
pub(crate) struct Register {
    pub(crate) term: u64,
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
pub(crate) struct PeekQueue {
    pub(crate) queue: String,
    pub(crate) from: u64,
    pub(crate) max: usize,
}

/// The response to [`PeekQueue`].
#[derive(Debug)]
pub(crate) struct PeekedMessages {
    pub(crate) messages: Vec<Reserved>,
    /// The entry that a node must have applied before it can read their bodies.
    pub(crate) applied: u64,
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
pub(crate) struct AwaitArrival {
    pub(crate) queue: String,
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
pub(crate) struct PreparePurge {
    pub(crate) queue: String,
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
pub(crate) struct CountMembers {
    pub(crate) channel: String,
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

/// Asks a node which of some messages of a queue are in flight, and which of its clients hold them. Needs protocol
/// level 5.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ReadHolders {
    pub(crate) queue: ChannelId,
    pub(crate) sequences: Vec<u64>,
}

impl Request for ReadHolders {
    type Response = BTreeMap<u64, Option<Holder>>;
    type Transport = Link;

    fn encode(self) -> EncodedRequest {
        WireRequest::ReadHolders(HoldersRequest { call: 0, channel: self.queue.0, sequences: self.sequences }).into()
    }
}

impl JsonResponse for BTreeMap<u64, Option<Holder>> {}

/// Asks a node to end the queue streams of a consumer that has opened a new one. The node rejects the request unless the
/// leader has their messages back.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ReplaceStream {
    /// Identifies the consumer.
    pub(crate) key: Bytes,
    /// The node with the new stream, which ends its older ones itself.
    pub(crate) successor_node: u64,
    /// Whether the node must be the leader, and pass the request on to all others.
    pub(crate) is_for_leader: bool,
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
pub(crate) struct DisconnectClient {
    pub(crate) client: String,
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
pub(crate) struct ReadPart {
    pub(crate) entry: u64,
    pub(crate) part: u16,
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
pub(crate) struct Flush;

impl Request for Flush {
    type Response = ();
    type Transport = Link;

    fn encode(self) -> EncodedRequest {
        WireRequest::Flush(0).into()
    }
}

/// Forwards a client's settlement to the node that may have its transaction.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SettleTransaction {
    /// The client's authenticated id.
    pub(crate) client: Option<String>,
    /// The client's request, encoded.
    pub(crate) request: Bytes,
}

/// The response to [`SettleTransaction`].
#[derive(Debug, PartialEq)]
pub(crate) enum SettleOutcome {
    /// The node does not have the transaction.
    UnknownTransaction,
    /// The node executed the request. Holds the encoded response for the client; empty if the client gets none.
    Executed(Bytes),
}

impl Request for SettleTransaction {
    type Response = SettleOutcome;
    type Transport = Link;

    fn encode(self) -> EncodedRequest {
        let head = WireRequest::SettleTransaction(Settle { call: 0, client: self.client });
        EncodedRequest { head, payloads: vec![self.request] }
    }
}

impl ResponseCodec<SettleOutcome> for Link {
    fn encode(response: SettleOutcome) -> Reply {
        match response {
            SettleOutcome::UnknownTransaction => Reply::default(),
            SettleOutcome::Executed(bytes) => Reply { bytes: Some(bytes), ..Reply::default() },
        }
    }

    fn decode(reply: Reply) -> Result<SettleOutcome, RequestError> {
        Ok(reply.bytes.map_or(SettleOutcome::UnknownTransaction, SettleOutcome::Executed))
    }
}

/// Reads a node's counters of the pub/sub channels of one pattern.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ReadCounters {
    /// The index of the pattern. A node that does not know it rejects the request.
    pub(crate) pattern: u32,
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
pub(crate) struct AwaitEntry {
    pub(crate) entry: u64,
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
pub(crate) struct ReadReport {
    pub(crate) with_clients: bool,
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
pub(crate) struct ReadHealth;

impl Request for ReadHealth {
    type Response = HealthReport;
    type Transport = Link;

    fn encode(self) -> EncodedRequest {
        WireRequest::ReadHealth(0).into()
    }
}

impl JsonResponse for HealthReport {}

/// Forwards a request about a Kafka group to the coordinator on the leader.
#[derive(Debug)]
pub(crate) struct Coordinate(pub(crate) GroupRequest);

impl Request for Coordinate {
    type Response = KafkaResult<GroupResponse>;
    type Transport = Link;

    fn encode(self) -> EncodedRequest {
        let json = serde_json::to_vec(&self.0).unwrap_or_default().into();
        WireRequest::Coordinate(JsonRequest { call: 0, json }).into()
    }
}

impl JsonResponse for KafkaResult<GroupResponse> {}

/// A request that arrived on a link, with the means to respond to it.
#[derive(Debug)]
pub(crate) enum Incoming {
    Register(Register, Responder<Register>),
    PeekQueue(PeekQueue, Responder<PeekQueue>),
    AwaitArrival(AwaitArrival, Responder<AwaitArrival>),
    PreparePurge(PreparePurge, Responder<PreparePurge>),
    CountMembers(CountMembers, Responder<CountMembers>),
    ReadHolders(ReadHolders, Responder<ReadHolders>),
    ReplaceStream(ReplaceStream, Responder<ReplaceStream>),
    DisconnectClient(DisconnectClient, Responder<DisconnectClient>),
    ReadPart(ReadPart, Responder<ReadPart>),
    Flush(Flush, Responder<Flush>),
    SettleTransaction(SettleTransaction, Responder<SettleTransaction>),
    ReadCounters(ReadCounters, Responder<ReadCounters>),
    AwaitEntry(AwaitEntry, Responder<AwaitEntry>),
    ReadReport(ReadReport, Responder<ReadReport>),
    ReadHealth(ReadHealth, Responder<ReadHealth>),
    /// The request is `None` if it cannot be decoded.
    Coordinate(Option<Box<GroupRequest>>, Responder<Coordinate>),
}

impl Incoming {
    /// Decodes a request. [`read`](super::outgoing::read) has checked that `payloads` are complete.
    pub(crate) fn decode(request: WireRequest, mut payloads: Vec<Bytes>) -> Self {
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
            WireRequest::Coordinate(JsonRequest { call, json }) => {
                Self::Coordinate(serde_json::from_slice(&json).ok(), Responder::new(call))
            }
            WireRequest::Flush(call) => Self::Flush(Flush, Responder::new(call)),
            WireRequest::SettleTransaction(Settle { call, client }) => {
                let request = payloads.pop().unwrap_or_default();
                Self::SettleTransaction(SettleTransaction { client, request }, Responder::new(call))
            }
            WireRequest::ReadCounters(PatternRequest { call, pattern }) => {
                Self::ReadCounters(ReadCounters { pattern }, Responder::new(call))
            }
        }
    }
}

/// Builds the one response to a request of type `R`.
#[derive(Debug)]
pub(crate) struct Responder<R> {
    call: u64,
    request: PhantomData<fn(R)>,
}

impl<R: Request<Transport = Link>> Responder<R> {
    fn new(call: u64) -> Self {
        Self { call, request: PhantomData }
    }

    /// Returns the number under which the caller may cancel the request.
    pub(crate) fn call(&self) -> u64 {
        self.call
    }

    /// Returns the message that carries `response`.
    pub(crate) fn respond(self, response: R::Response) -> ServerMessage {
        ServerMessage::Reply(Reply { call: self.call, ..R::encode_response(response) })
    }

    /// Returns the message that rejects the request.
    pub(crate) fn reject(self) -> ServerMessage {
        ServerMessage::Reply(Reply { call: self.call, is_rejected: true, ..Reply::default() })
    }
}

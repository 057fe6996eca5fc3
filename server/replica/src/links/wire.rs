//! The messages and requests that other crates send or serve over links.
//!
//! The node that opened a link sends [`LinkMessage`]s, and the node that serves it sends [`ServerMessage`]s. The serving
//! node receives a request as an [`Incoming`].

pub use super::message::{
    Departure, EventHeader, GroupMember, Hello, Interest, JoinFields, LinkMessage, MemberCredit, MemberEvents,
    Notification, PubSubBatch, ResponseToken, ServerMessage, decode_spans, encode_spans,
};
pub use super::requests::{
    AwaitArrival, AwaitEntry, CountMembers, DisconnectClient, Flush, Incoming, ReadCounters, ReadDeliveries,
    ReadHealth, ReadHolders, ReadReport, ReplaceStream, Responder,
};

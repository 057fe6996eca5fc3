//! Every error message that a client can see, each defined once.
//!
//! The messages taken from KubeMQ, both the numbered ones and the lowercase ones without a number, are part of the API:
//! clients and tests compare them byte for byte, including the odd spaces. Our own few messages state plainly what
//! happened. They avoid words like "connection" and "transport", which make SDKs assume that the connection was lost.

#[cfg(feature = "grpc")]
use tonic::{Code, Status};

/// Why a client's request was rejected. [`Display`](std::fmt::Display) writes the error message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// A required client id is missing.
    #[error("Error 101: invalid clientID value, cannot be empty")]
    EmptyClientId,
    /// A channel name is missing, or cannot be used here.
    #[error("Error 102: invalid channel value, cannot be empty")]
    EmptyChannel,
    /// A channel name contains a wildcard where none is allowed.
    #[error("Error 107: invalid channel value, no wildcards are allowed")]
    ChannelWildcard,
    /// A channel name contains whitespace or a control character.
    #[error("Error 108: invalid channel value, no white spaces are allowed")]
    ChannelWhiteSpace,
    /// A request's timeout is zero or negative.
    #[error("Error 109: invalid set timeout value, cannot be 0 or negative")]
    RequestTimeout,
    /// A message has neither metadata nor body.
    #[error("Error 110: invalid message, cannot be empty")]
    EmptyMessage,
    /// An events-store subscription has no start position.
    #[error("Error 111: invalid subscription type, cannot be undefined or 0")]
    StartUndefined,
    /// An events-store subscription has a start sequence that is zero or negative.
    #[error("Error 112: invalid subscription type start at sequence value, cannot by 0 or negative")]
    StartSequence,
    /// An events-store subscription has a start time that is zero or negative.
    #[error("Error 113: invalid subscription type start at time value, cannot by 0 or negative")]
    StartTime,
    /// An events-store subscription has a time delta that is zero or negative.
    #[error("Error 114: invalid subscription type start at time delta value, cannot by 0 or negative")]
    StartTimeDelta,
    /// A request has neither metadata nor body.
    #[error("Error 115: invalid request, cannot be empty")]
    EmptyRequest,
    /// A request has a cache key but no TTL.
    #[error("Error 116: invalid cache ttl value, cannot be 0 or negative")]
    CacheTtl,
    /// A response has no request id.
    #[error("Error 117: invalid request id, cannot be empty")]
    EmptyRequestId,
    /// A pub/sub subscription has an events-store start position.
    #[error("Error 118: event store parameters were set but subscribe type is not event store")]
    StartWithoutStore,
    /// A channel name ends with a dot.
    #[error("Error 119: invalid channel value, cannot end with `.`")]
    ChannelEndsWithDot,
    /// A queue name is malformed.
    #[error("Error 120: invalid queue name value, cannot be empty, contains wildcards ,white spaces and end with dot")]
    QueueName,
    /// A name exceeds this many bytes. The text starts with KubeMQ's error for an invalid name, which programs look for.
    #[error("{0}; this name is too long: the limit is {1} bytes")]
    NameTooLong(Box<Rejection>, usize),
    /// Receiving from the queue is not possible.
    #[error("Error 121: cannot subscribe to a queue")]
    QueueSubscribe,
    /// The requested number of messages is out of range.
    #[error("Error 122: max messages should be between 1 and max message setting in kubemq config  ")]
    MaxMessages,
    /// A message could not be acknowledged.
    #[error("Error 123: cannot ack the current message")]
    AckFailed,
    /// There is no message to acknowledge.
    #[error("Error 124: no active message to ack")]
    NothingToAck,
    /// The sequence is zero or does not match the current message.
    #[error("Error 125: ack sequence cannot be 0 or negative")]
    AckSequence,
    /// There is no message to resend.
    #[error("Error 126: no active message to send")]
    NothingToSend,
    /// A visibility timeout is out of range.
    #[error("Error 127: invalid visibility time, cannot be negative or exceed setting in kubemq config")]
    Visibility,
    /// The stream is already waiting for a message or has one in flight.
    #[error("Error 128: subscription to queue is already active")]
    AlreadyActive,
    /// The message's visibility timeout expired.
    #[error("Error 129: current visibility timer expired")]
    VisibilityExpired,
    /// A copy of the message could not be sent.
    #[error("Error 130: error during send message to queue")]
    SendFailed,
    /// The modified message is missing.
    #[error("Error 131: invalid queue message")]
    NoModifiedMessage,
    /// The type of a stream request is unknown.
    #[error("Error 132: invalid stream queue messages request type")]
    StreamRequestType,
    /// A policy's expiration is out of range.
    #[error("Error 133: invalid expiration seconds, exceed max expiration seconds setting in kubemq config")]
    Expiration,
    /// A policy's max receive count is out of range.
    #[error(
        "Error 134: invalid max received count, cannot be negative or exceed max receive count setting in kubemq config"
    )]
    ReceiveCount,
    /// A policy's delay is out of range.
    #[error("Error 135: invalid delay seconds, exceed max delay seconds setting in kubemq config")]
    Delay,
    /// A wait timeout is out of range.
    #[error(
        "Error 136: invalid wait timeout, value cannot be negative or exceed max wait timeout seconds setting in \
         kubemq config"
    )]
    WaitTimeout,
    /// There is no message to reject.
    #[error("Error 137: no active message to reject")]
    NothingToReject,
    /// No message arrived before the stream's wait timeout.
    #[error("Error 138: no new message in queue, wait time expired")]
    WaitExpired,
    /// The call failed because of a bug in the server.
    #[error("Error 200: server crushed and recovered")]
    Crashed,
    /// The type of a request is unknown.
    #[error("Error 206: invalid request type")]
    RequestType,
    /// The subscription type is unknown, or not valid for this method.
    #[error("Error 207: invalid subscribe type")]
    SubscribeType,
    /// No responder replied before the request's timeout.
    #[error("Error 301: timeout for request message")]
    RequestTimedOut,
    /// The node is stopping.
    #[error("Error 409: server is in shutdown mode")]
    Shutdown,
    /// The caller is not permitted to perform this action on this channel.
    #[error("Error 412: access denied to resource")]
    AccessDenied,
    /// The call requires a token but has none.
    #[error("Authorization token is not supplied")]
    NoToken,
    /// The authorization header is malformed.
    #[error("invalid authentication header")]
    TokenHeader,
    /// The caller failed authentication.
    #[error("Error 421: authentication verification failed, {0}")]
    AuthenticationFailed(String),
    /// A batch without messages.
    #[error("empty messages batch")]
    EmptyBatch,
    /// An upstream request without messages.
    #[error("no messages to send")]
    NoMessages,
    /// The transaction does not belong to this stream.
    #[error("transaction is completed or transaction id not found")]
    UnknownTransaction,
    /// The downstream request type is unknown.
    #[error("request unknown")]
    UnknownRequest,
    /// All messages of the transaction are already settled.
    #[error("cannot {0} messages with closed response ")]
    ClosedTransaction(SettleAction),
    /// All messages of the transaction are already settled, so there are no offsets to list.
    #[error("cannot get active offsets with closed response ")]
    ClosedOffsets,
    /// A range settlement lists no sequences.
    #[error("cannot {0} empty list of of offsets")]
    EmptyRange(SettleAction),
    /// A requeue has no destination channel.
    #[error("cannot requeue messages with empty channel destination ")]
    EmptyDestination,
    /// The sequence is not, or no longer, in the transaction.
    #[error("invalid ack sequence id {0}")]
    InvalidAckSequence(i64),
    /// The sequence is not, or no longer, in the transaction.
    #[error("invalid nack sequence id {0}")]
    InvalidNackSequence(i64),
    /// A message could not be stored again at the tail of its queue.
    #[error("nack message with seq {0} failed, {1}")]
    NackFailed(u64, Box<Rejection>),
    /// A message could not be stored in its destination queue.
    #[error("re-queue message with seq {0} failed, {1}")]
    RequeueFailed(u64, Box<Rejection>),
    /// The client already subscribes to this events-store channel outside a consumer group.
    #[error("stan: clientID already registered")]
    StoreClientRegistered,
    /// A subscription's event limit is not a positive number.
    #[error("the kubemq-most-events metadata must be a whole number of at least 1")]
    MaxEvents,
    /// The client id is not valid for the events store.
    #[error("stan: invalid clientID: only alphanumeric and `-` or `_` characters allowed")]
    StoreClientId,
    /// The channel name is not valid for an events-store subscription.
    #[error("stan: invalid subject")]
    StoreSubject,
    /// The channel has reached its limit of subscriber offsets.
    #[error("too many subscriptions per channel")]
    TooManySubscriptions,
    /// The channel name is not valid for storing messages.
    #[error("stan: invalid publish request")]
    PublishName,
    /// A subject has an empty token.
    #[error("nats: invalid subject")]
    Subject,
    /// A group name contains whitespace.
    #[error("nats: invalid queue name")]
    GroupName,
    /// The limit of requests that are waiting for a response has been reached.
    #[error("too many requests wait for an answer")]
    TooManyRequests,
    /// A request or a response reached no client, and can be sent again.
    #[error(
        "the message was not passed on, because its receiver or the connection to that node is not keeping up; send it again"
    )]
    NotPassedOn,
    /// The channel limit has been reached.
    #[error("too many channels")]
    TooManyChannels,
    /// A message exceeds the size limit.
    #[error("nats: maximum payload exceeded")]
    PayloadTooLarge,
    /// It is not known whether the message was stored.
    #[error("stan: publish ack timeout")]
    PublishTimeout,
    /// The disk is nearly full: sends are rejected, settlements are not.
    #[error("no space left to store messages")]
    NoSpace,
    /// The index has reached its memory limit. The text starts like that of [`Self::NoSpace`], which clients may look for.
    #[error(
        "no space left to store messages: the index has reached its memory limit; raise limits.index, or remove \
         messages or channels"
    )]
    IndexFull,
    /// The queue has reached a bound of its rule.
    #[error("queue is full")]
    QueueFull,
    /// This key has reached its bound.
    #[error("queue is full for key {0}")]
    KeyFull(String),
    /// The message's key, which is empty or unknown here, has reached its bound.
    #[error("queue is full for this message's key")]
    OwnKeyFull,
    /// A requeue to a reserved name cannot postpone its messages.
    #[error("cannot postpone the message: {0}")]
    Postponement(String),
    /// A request on a lease does not have a whole receipt.
    #[error(r#"invalid receipt: send {{"receipt": "…"}} with the whole value of the message's tag x-kubemq-receipt"#)]
    MalformedReceipt,
    /// A limit of a quota has been reached.
    #[error("quota exceeded: {quota} ({setting})")]
    QuotaExceeded {
        /// The quota's name.
        quota: String,
        /// The setting that holds the limit.
        setting: &'static str,
    },
    /// The message alone exceeds the `maxBytes` of its queue's rule.
    #[error("message is larger than the {0} bytes that its queue may hold (maxBytes in the queue's rule)")]
    LargerThanQueue(u64),
    /// The memory for keys is used up, and the message would add one.
    #[error("no memory left for messages with a key or a priority; consume the backlog or raise limits.keys")]
    TooManyKeys,
    /// A tag to which a rule gives a meaning has a malformed value.
    #[error("{0}")]
    InvalidTag(String),
    /// A message cannot be sent to the destinations of its route.
    #[error("{0}")]
    Route(String),
    /// The node is not ready to serve requests yet.
    #[error("grpc server is not ready to accept requests")]
    NotReady,
    /// There is no leader. The request was definitely not executed.
    #[error("no leader is known, the request was not executed")]
    NoLeader,
    /// The node's own disk hangs. The request was definitely not executed.
    #[error("this node's disk hangs, the request was not executed; use another node")]
    DiskStalled,
    /// The node is far behind the leader. The request was definitely not executed.
    #[error("this node is catching up with the cluster, the request was not executed; use another node")]
    CatchingUp,
    /// The node has this fault, such as a full disk. The request was definitely not executed.
    #[error("this node is out of service because {0}, the request was not executed; use another node")]
    OutOfService(String),
    /// The request depends on the stored document with this name. It was definitely not executed.
    #[error(
        "the stored document `{0}` cannot be read, the request was not executed; an admin finds the remedy in the overview"
    )]
    UnreadableDocument(String),
    /// A named consumer's previous stream may still hold earlier messages.
    #[error("timed out waiting for this consumer's previous stream to release its messages; open a new stream")]
    ReplacementTimedOut,
    /// A receive has no messages, although its queue may have some. Nothing was taken.
    #[error("the queue is not empty, but no message could be delivered in time; receive again")]
    Undelivered,
    /// The request was forwarded, and it is unknown whether it was executed.
    #[error("the outcome of the request did not become known")]
    OutcomeUnknown,
    /// A stored message could not be read back.
    #[error("a stored message could not be read")]
    Unreadable,
    /// The bucket cannot deliver offloaded events now. The text names their object.
    #[error("offloaded events could not be read: {0}")]
    Offloaded(String),
    /// A partition of a topic can be neither written nor deleted.
    #[error(
        "the channel is a partition (TOPIC~NUMBER) and can only be read; send to TOPIC with the tag kafka.partition \
         set to NUMBER, or delete TOPIC as a whole"
    )]
    IsPartition,
    /// The channel is a topic that keeps the offsets of another cluster.
    #[error(
        "the topic is a mirror and accepts only copies from its source; write to the source, or end the mirror by \
         setting kubemq.mirror=false"
    )]
    IsMirror,
    /// A consumer group has either native or Kafka members on one channel.
    #[error("the group has Kafka members on this channel; stop them, or use another group")]
    GroupHasKafkaMembers,
    /// A Kafka producer is about to move the group's offset.
    #[error("an open Kafka transaction has sent an offset of this group; wait until it ends, or abort it")]
    OffsetPending,
    /// An operator reset or deleted the offset of a subscriber to stored events.
    #[error("the subscriber's offset was reset; subscribe again to continue at the new offset")]
    OffsetReset,
    /// A message stays in its queue because the response would exceed the client's receive limit.
    #[error(
        "message {sequence} has {bytes} bytes, which exceeds this client's receive limit; it stays in the queue; to \
         receive it, raise {setting}"
    )]
    ExceedsReceiveLimit {
        /// The message's sequence in the queue.
        sequence: u64,
        /// The message's size.
        bytes: u64,
        /// The setting to raise so that the client can receive it.
        setting: &'static str,
    },
    /// The caller's deadline passed.
    #[error("the call's deadline was exceeded")]
    DeadlineExceeded,
    /// The node is shutting down and closes its streams.
    #[error("the server is shutting down; reopen the stream on another node")]
    StreamClosedForShutdown,
    /// The node is out of service for this reason, and closes its streams.
    #[error("the server is out of service because {0}; reopen the stream on another node")]
    StreamClosedForOutage(String),
    /// A message in a request or a response exceeds the configured size limit.
    #[error("message larger than the configured limit of {0} bytes")]
    MessageTooLarge(usize),
    /// The upload of a large message stalled while other uploads were waiting for memory.
    #[error("the upload of this message stalled for too long while other uploads were waiting")]
    UploadStalled,
    /// This version does not support the method.
    #[error("{0} is not supported by this version")]
    Unsupported(&'static str),
    /// A management request has an unknown operation.
    #[error("unknown operation; expected create-channel, delete-channel or list-channels")]
    UnknownOperation,
    /// A management request has an unknown channel type.
    #[error("unknown channel type; expected events, events_store, commands, queries or queues")]
    UnknownChannelType,
    /// The channels cannot be listed yet.
    #[error("cluster snapshot not ready yet")]
    SnapshotNotReady,
}

/// The kind of a settlement, as error messages name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettleAction {
    /// Removes messages.
    Ack,
    /// Stores messages again at the tail.
    Nack,
    /// Stores messages in a queue as if they were newly sent.
    Requeue,
}

impl std::fmt::Display for SettleAction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Ack => "ack",
            Self::Nack => "nack",
            Self::Requeue => "requeue",
        })
    }
}

impl Rejection {
    /// Returns the gRPC status code to use when the error fails the call instead of being reported inside a response.
    #[must_use]
    #[cfg(feature = "grpc")]
    pub fn code(&self) -> Code {
        match self {
            Self::EmptyBatch | Self::Crashed => Code::Unknown,
            Self::NotReady
            | Self::NoLeader
            | Self::DiskStalled
            | Self::CatchingUp
            | Self::OutOfService(_)
            | Self::ReplacementTimedOut
            | Self::Undelivered
            | Self::Shutdown
            | Self::NotPassedOn
            | Self::Offloaded(_)
            | Self::OffsetReset => Code::Unavailable,
            Self::DeadlineExceeded | Self::UploadStalled => Code::DeadlineExceeded,
            Self::StreamClosedForShutdown | Self::StreamClosedForOutage(_) => Code::Aborted,
            Self::MessageTooLarge(_)
            | Self::ExceedsReceiveLimit { .. }
            | Self::QuotaExceeded { .. }
            | Self::TooManyRequests => Code::ResourceExhausted,
            Self::Unsupported(_) => Code::Unimplemented,
            Self::AccessDenied => Code::PermissionDenied,
            Self::NoToken | Self::TokenHeader | Self::AuthenticationFailed(_) => Code::Unauthenticated,
            Self::Unreadable => Code::DataLoss,
            Self::UnreadableDocument(_) => Code::FailedPrecondition,
            _ => Code::Internal,
        }
    }

    /// Returns the error number in the message, if it has one.
    #[must_use]
    pub fn number(&self) -> Option<u16> {
        self.to_string().strip_prefix("Error ")?.split(':').next()?.parse().ok()
    }
}

#[cfg(feature = "grpc")]
impl From<Rejection> for Status {
    fn from(rejection: Rejection) -> Self {
        Self::new(rejection.code(), rejection.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The messages are repeated here so that a typo has to be made twice to go unnoticed.
    #[test]
    fn error_messages_match_kubemq_byte_for_byte() {
        let rows: &[(Rejection, &str)] = &[
            (Rejection::EmptyClientId, "Error 101: invalid clientID value, cannot be empty"),
            (Rejection::EmptyChannel, "Error 102: invalid channel value, cannot be empty"),
            (Rejection::ChannelWildcard, "Error 107: invalid channel value, no wildcards are allowed"),
            (Rejection::ChannelWhiteSpace, "Error 108: invalid channel value, no white spaces are allowed"),
            (Rejection::RequestTimeout, "Error 109: invalid set timeout value, cannot be 0 or negative"),
            (Rejection::EmptyMessage, "Error 110: invalid message, cannot be empty"),
            (Rejection::StartUndefined, "Error 111: invalid subscription type, cannot be undefined or 0"),
            (
                Rejection::StartSequence,
                "Error 112: invalid subscription type start at sequence value, cannot by 0 or negative",
            ),
            (Rejection::StartTime, "Error 113: invalid subscription type start at time value, cannot by 0 or negative"),
            (
                Rejection::StartTimeDelta,
                "Error 114: invalid subscription type start at time delta value, cannot by 0 or negative",
            ),
            (Rejection::StoreClientRegistered, "stan: clientID already registered"),
            (Rejection::StoreClientId, "stan: invalid clientID: only alphanumeric and `-` or `_` characters allowed"),
            (Rejection::StoreSubject, "stan: invalid subject"),
            (Rejection::TooManySubscriptions, "too many subscriptions per channel"),
            (Rejection::EmptyRequest, "Error 115: invalid request, cannot be empty"),
            (Rejection::CacheTtl, "Error 116: invalid cache ttl value, cannot be 0 or negative"),
            (Rejection::EmptyRequestId, "Error 117: invalid request id, cannot be empty"),
            (
                Rejection::StartWithoutStore,
                "Error 118: event store parameters were set but subscribe type is not event store",
            ),
            (Rejection::ChannelEndsWithDot, "Error 119: invalid channel value, cannot end with `.`"),
            (
                Rejection::QueueName,
                "Error 120: invalid queue name value, cannot be empty, contains wildcards ,white spaces and end with \
                 dot",
            ),
            (Rejection::QueueSubscribe, "Error 121: cannot subscribe to a queue"),
            (
                Rejection::MaxMessages,
                concat!("Error 122: max messages should be between 1 and max message setting in kubemq config", "  "),
            ),
            (Rejection::AckFailed, "Error 123: cannot ack the current message"),
            (Rejection::NothingToAck, "Error 124: no active message to ack"),
            (Rejection::AckSequence, "Error 125: ack sequence cannot be 0 or negative"),
            (Rejection::NothingToSend, "Error 126: no active message to send"),
            (
                Rejection::Visibility,
                "Error 127: invalid visibility time, cannot be negative or exceed setting in kubemq config",
            ),
            (Rejection::AlreadyActive, "Error 128: subscription to queue is already active"),
            (Rejection::VisibilityExpired, "Error 129: current visibility timer expired"),
            (Rejection::SendFailed, "Error 130: error during send message to queue"),
            (Rejection::NoModifiedMessage, "Error 131: invalid queue message"),
            (Rejection::StreamRequestType, "Error 132: invalid stream queue messages request type"),
            (
                Rejection::Expiration,
                "Error 133: invalid expiration seconds, exceed max expiration seconds setting in kubemq config",
            ),
            (
                Rejection::ReceiveCount,
                "Error 134: invalid max received count, cannot be negative or exceed max receive count setting in \
                 kubemq config",
            ),
            (Rejection::Delay, "Error 135: invalid delay seconds, exceed max delay seconds setting in kubemq config"),
            (
                Rejection::WaitTimeout,
                "Error 136: invalid wait timeout, value cannot be negative or exceed max wait timeout seconds \
                 setting in kubemq config",
            ),
            (Rejection::NothingToReject, "Error 137: no active message to reject"),
            (Rejection::WaitExpired, "Error 138: no new message in queue, wait time expired"),
            (Rejection::RequestType, "Error 206: invalid request type"),
            (Rejection::SubscribeType, "Error 207: invalid subscribe type"),
            (Rejection::RequestTimedOut, "Error 301: timeout for request message"),
            (Rejection::Subject, "nats: invalid subject"),
            (Rejection::GroupName, "nats: invalid queue name"),
            (Rejection::Shutdown, "Error 409: server is in shutdown mode"),
            (Rejection::AccessDenied, "Error 412: access denied to resource"),
            (Rejection::NoToken, "Authorization token is not supplied"),
            (Rejection::TokenHeader, "invalid authentication header"),
            (Rejection::AuthenticationFailed("why".to_owned()), "Error 421: authentication verification failed, why"),
            (Rejection::ClosedTransaction(SettleAction::Ack), "cannot ack messages with closed response "),
            (Rejection::ClosedTransaction(SettleAction::Nack), "cannot nack messages with closed response "),
            (Rejection::ClosedTransaction(SettleAction::Requeue), "cannot requeue messages with closed response "),
            (Rejection::ClosedOffsets, "cannot get active offsets with closed response "),
            (Rejection::EmptyRange(SettleAction::Ack), "cannot ack empty list of of offsets"),
            (Rejection::EmptyRange(SettleAction::Nack), "cannot nack empty list of of offsets"),
            (Rejection::EmptyRange(SettleAction::Requeue), "cannot requeue empty list of of offsets"),
            (Rejection::EmptyDestination, "cannot requeue messages with empty channel destination "),
            (Rejection::InvalidAckSequence(-1), "invalid ack sequence id -1"),
            (Rejection::InvalidNackSequence(99), "invalid nack sequence id 99"),
            (
                Rejection::RequeueFailed(7, Box::new(Rejection::PublishName)),
                "re-queue message with seq 7 failed, stan: invalid publish request",
            ),
        ];
        for (rejection, text) in rows {
            assert_eq!(rejection.to_string(), *text);
        }
    }

    #[test]
    fn error_numbers_match_the_messages() {
        assert_eq!(Rejection::EmptyClientId.number(), Some(101));
        assert_eq!(Rejection::Shutdown.number(), Some(409));
        assert_eq!(Rejection::EmptyBatch.number(), None);
    }

    #[cfg(feature = "grpc")]
    #[test]
    fn rejections_have_the_status_codes_that_clients_expect() {
        assert_eq!(Status::from(Rejection::EmptyBatch).code(), Code::Unknown);
        assert_eq!(Status::from(Rejection::NotReady).code(), Code::Unavailable);
        assert_eq!(Status::from(Rejection::StreamClosedForShutdown).code(), Code::Aborted);
        assert_eq!(Status::from(Rejection::AccessDenied).code(), Code::PermissionDenied);
        assert_eq!(Status::from(Rejection::NoToken).code(), Code::Unauthenticated);
        assert_eq!(Status::from(Rejection::MessageTooLarge(5)).code(), Code::ResourceExhausted);
        assert_eq!(Status::from(Rejection::EmptyChannel).code(), Code::Internal);
        // SDKs recognize a request timeout only by this code together with this message.
        assert_eq!(Status::from(Rejection::RequestTimedOut).code(), Code::Internal);
    }
}

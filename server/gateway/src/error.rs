//! The errors of session operations. Each protocol maps these to its own codes and strings.

use kubemq_broker::{self as broker, Outcome};
use kubemq_policy::access::Action;
use kubemq_policy::routing::RouteError;
use kubemq_replica::Unavailable;

/// An error of a [`Session`](super::Session).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The client id is empty.
    #[error("the client id is empty")]
    EmptyClientId,
    /// The client id of a subscriber to stored events is too long.
    #[error("the client id of a subscriber to stored events is too long")]
    SubscriberId,
    /// The channel name is empty, reserved or has an empty segment.
    #[error("the channel name is empty, reserved or has an empty segment")]
    ChannelName,
    /// The channel name has a wildcard.
    #[error("the channel name has a wildcard")]
    ChannelWildcard,
    /// The channel name has white space.
    #[error("the channel name has white space")]
    ChannelWhiteSpace,
    /// The channel name ends with a dot.
    #[error("the channel name ends with a dot")]
    ChannelEndsWithDot,
    /// The queue name is invalid.
    #[error("the queue name is invalid")]
    QueueName,
    /// A name exceeds this many bytes. The inner error says which name.
    #[error("the name is too long: the limit is {1} bytes")]
    NameTooLong(Box<Error>, usize),
    /// No queue of this name can be received from.
    #[error("no queue of this name can be received from")]
    SourceQueue,
    /// Nothing can be stored under this channel name.
    #[error("nothing can be stored under this channel name")]
    Destination,
    /// The subscribed channel has an empty segment.
    #[error("the subscribed channel has an empty segment")]
    SubscriptionPattern,
    /// No stored events can be read under this channel name.
    #[error("no stored events can be read under this channel name")]
    StoredChannel,
    /// The group name is invalid.
    #[error("the group name is invalid")]
    GroupName,
    /// The message has neither metadata nor a body.
    #[error("the message has neither metadata nor a body")]
    EmptyMessage,
    /// The message exceeds the size limit.
    #[error("the message exceeds the size limit")]
    MessageTooLarge,
    /// The expiration exceeds its limit.
    #[error("the expiration exceeds its limit")]
    Expiration,
    /// The maximum receive count exceeds its limit.
    #[error("the maximum receive count exceeds its limit")]
    ReceiveCount,
    /// The delay exceeds its limit.
    #[error("the delay exceeds its limit")]
    Delay,
    /// The request has neither metadata nor a body.
    #[error("the request has neither metadata nor a body")]
    EmptyRequest,
    /// The response has no request id.
    #[error("the response has no request id")]
    EmptyRequestId,
    /// The request has no timeout.
    #[error("the request has no timeout")]
    ZeroTimeout,
    /// The request has a cache key but no positive cache TTL.
    #[error("the request has a cache key but no positive cache TTL")]
    CacheTtl,
    /// The start sequence is zero.
    #[error("the start sequence is zero")]
    StartSequence,
    /// The start time is zero.
    #[error("the start time is zero")]
    StartTime,
    /// The start is zero seconds ago.
    #[error("the start is zero seconds ago")]
    StartAge,
    /// Neither a grant nor the access policy allows this.
    #[error("the client has no permission to do this")]
    AccessDenied,
    /// As [`Self::AccessDenied`], for a caller that gets the details. It has the channel if the caller may see that.
    #[error("the client lacks the right `{}`", .0.name())]
    MissingRight(Action, Option<Box<str>>),
    /// The caller has the role `ViewOnly`.
    #[error("the caller may only view")]
    ViewOnly,
    /// The caller is not an admin.
    #[error("only an admin may do this")]
    NotAdmin,
    /// The caller's credentials have expired.
    #[error("the caller's credentials have expired")]
    CredentialsExpired,
    /// The client already subscribes to these stored events.
    #[error("the client already subscribes to these stored events")]
    AlreadySubscribed,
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
    /// The node has reached its limit of channels.
    #[error("the node has reached its limit of channels")]
    TooManyChannels,
    /// The channel has reached its limit of subscriptions.
    #[error("the channel has reached its limit of subscriptions")]
    TooManySubscriptions,
    /// The node has reached its limit of pending requests.
    #[error("the node has reached its limit of pending requests")]
    TooManyRequests,
    /// A request or a response reached no client, because a buffer or a link was full or the link was down.
    #[error("the message could not be passed on to its receiver; send it again")]
    NotPassedOn,
    /// The node has no space left to store messages.
    #[error("the node has no space left to store messages")]
    NoSpace,
    /// The index has reached its memory limit.
    #[error("the node's index has reached its memory limit; raise limits.index, or remove messages or channels")]
    IndexFull,
    /// The queue has reached a bound of its rule.
    #[error("the queue is full")]
    QueueFull,
    /// The message's key has reached its bound. It has the key, if the message has one and it is known.
    #[error("the queue is full for the message's key")]
    KeyFull(Option<Box<str>>),
    /// A limit of a quota has been reached.
    #[error(transparent)]
    Quota(#[from] broker::QuotaExceeded),
    /// The message alone exceeds this `maxBytes` of its queue's rule.
    #[error("the message is larger than the {0} bytes that its queue may hold (maxBytes in the queue's rule)")]
    LargerThanQueue(u64),
    /// The node has reached its memory limit for keys, and the message would add one.
    #[error("the node has reached its memory limit for keys")]
    TooManyKeys,
    /// A rule in a configuration file has this setting, which some members of the cluster do not know.
    #[error("the queue's rule has {0}, which needs the new version on every node; finalize the upgrade, or remove it")]
    RuleNeedsUpgrade(&'static str),
    /// A member may not know exchanges and routed messages yet.
    #[error("exchanges need the new version on every node; finalize the upgrade")]
    NeedsUpgrade,
    /// The queue does not exist, and only the broker creates queues of such names.
    #[error("the queue does not exist, and only the broker chooses names with `amq.gen-`; use another name")]
    ReservedQueue,
    /// A routed message has more than this many queues, or its delay needs more than this many copies of its body.
    #[error(
        "the message is routed to more than {0} queues, which is the limit for its delay and size; no queue has stored it"
    )]
    TooManyQueues(usize),
    /// A tag to which a rule gives a meaning has a malformed value. The text names the tag and the rule.
    #[error("{0}")]
    InvalidTag(String),
    /// A message cannot be sent to the destinations of its route.
    #[error(transparent)]
    Route(#[from] RouteError),
    /// The message that was to be replaced is no longer in its queue, so the new one was not stored.
    #[error("the message to replace is no longer in its queue")]
    AlreadySettled,
    /// The channel that the caller saw no longer exists. Another one may have its name.
    #[error("the channel was deleted or created again after you looked at it, so nothing was done")]
    ChannelReplaced,
    /// A requeue to a reserved name cannot postpone its messages, for this reason.
    #[error("the message cannot be postponed: {0}")]
    Postponement(Box<str>),
    /// The text is not a receipt.
    #[error("the receipt is malformed")]
    MalformedReceipt,
    /// No node has this transaction.
    #[error("no node has this transaction")]
    UnknownTransaction,
    /// No responder responded in time.
    #[error("no responder responded in time")]
    RequestTimedOut,
    /// The request exceeds the size limit.
    #[error("the request exceeds the size limit")]
    RequestTooLarge,
    /// The write was not confirmed; the message may have been stored.
    #[error("the write was not confirmed; the message may have been stored")]
    Unconfirmed,
    /// The node stopped before the response arrived; the request may have been executed.
    #[error("the node stopped before the response arrived; the request may have been executed")]
    Interrupted,
    /// The node is shutting down.
    #[error("the node is shutting down")]
    ShuttingDown,
    /// The node cannot serve the call now.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

impl Error {
    /// Returns the error for the first operation that the state machine rejected, if there is one.
    #[must_use]
    pub fn first_of(outcomes: &[Outcome]) -> Option<Self> {
        outcomes.iter().find_map(|outcome| match outcome {
            Outcome::Rejected(reason) => Some(Self::from(*reason)),
            _ => None,
        })
    }
}

impl From<broker::OperationError> for Error {
    fn from(reason: broker::OperationError) -> Self {
        match reason {
            broker::OperationError::TooManyChannels => Self::TooManyChannels,
            broker::OperationError::TooManyCursors => Self::TooManySubscriptions,
            broker::OperationError::QueueFull => Self::QueueFull,
            broker::OperationError::KeyFull => Self::KeyFull(None),
            broker::OperationError::Quota(exceeded) => Self::Quota(exceeded),
            broker::OperationError::NoSpace
            | broker::OperationError::Exhausted
            | broker::OperationError::CatalogFull => Self::NoSpace,
            broker::OperationError::HasKafkaMembers => Self::GroupHasKafkaMembers,
            broker::OperationError::OffsetPending => Self::OffsetPending,
            broker::OperationError::IsPartition => Self::IsPartition,
            broker::OperationError::IsMirror => Self::IsMirror,
            broker::OperationError::Malformed
            | broker::OperationError::UnknownPartition
            | broker::OperationError::NotMirror
            | broker::OperationError::HasRecords
            | broker::OperationError::UnknownProducer
            | broker::OperationError::NoTransaction
            | broker::OperationError::TransactionLimit
            | broker::OperationError::OlderConnection
            | broker::OperationError::PartitionCount
            | broker::OperationError::StaleProducerEpoch
            | broker::OperationError::OutOfOrderSequence
            | broker::OperationError::Fenced
            | broker::OperationError::GroupLimit
            | broker::OperationError::Conflict
            | broker::OperationError::Name
            | broker::OperationError::NotStored => Self::Destination,
        }
    }
}

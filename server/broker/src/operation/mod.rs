//! Operations are the changes that log entries contain.

mod chain;
mod codes;
mod decode;
mod documents;
mod encode;
mod job;
mod kafka;
mod mirror;
mod pack;
mod quota;
mod reject;
mod route;
#[cfg(test)]
mod tests;
mod transaction;

use std::num::NonZeroU16;

use bytes::Bytes;

pub use self::chain::Step;
pub use self::documents::Condition;
pub use self::encode::put_publish_header;
pub use self::job::{JobOperation, LeaseGuard, WaitScope};
pub(crate) use self::job::{put_key, take_key};
pub use self::kafka::{Append, BatchCodec, BatchId, KafkaOperation, SetCursor, SetTopic};
pub use self::mirror::CopyRecords;
pub use self::pack::{
    AddPack, Freed, NewPack, Offload, PACK_PART_HEADER, PackOperation, PackShare, ReplacePacks, SplitSpan,
};
pub use self::quota::SetQuota;
pub use self::route::{RouteHeader, Target, Targets, put_route_header};
pub use self::transaction::{OffsetSender, ProducerEpoch, RequestOrigin, TransactionOperation};
use crate::cursors::{Start, StartRequest, SubscriberKey};
use crate::name::{ChannelId, Kind, Name};
use crate::options::{Arrival, KeyHash, PublishOptions};
use crate::reference::Stored;
use crate::sequences::Sequences;
use crate::timer::TimerRef;

/// How an [`Operation::Move`] treats the copies that it stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum MoveMode {
    /// A nack, a reject or an expired visibility timeout: the message returns to the queue and keeps its policy and its
    /// dead-letter source.
    Return = 1,
    /// The receive limit was reached: the policy is cleared and the copy records the channel that it came from.
    DeadLetter = 2,
    /// A requeue or resend: the copy counts as newly sent, and any earlier dead-letter source is cleared.
    Requeue = 3,
    /// A message is returned to work: like a requeue, but the policy of a dead letter applies again. Needs level 3.
    Redrive = 4,
    /// An operator moves the message to another queue. It keeps its policy and its dead-letter source. Needs level 3.
    Transfer = 5,
    /// Like a dead letter, but the message expired. Needs level 4.
    Expired = 6,
}

/// Why messages are removed without having been processed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum DropReason {
    /// Their TTL expired.
    Expired = 1,
    /// They reached their receive limit, and a rule or strict compatibility asks to drop them.
    ReceiveLimit = 2,
    /// Their channel was purged.
    Purged = 3,
    /// Their channel was deleted.
    Deleted = 4,
    /// They were the oldest in a queue that exceeded its bounds. Needs level 4.
    Overflow = 5,
    /// They were delayed, and were canceled or replaced by their key. Needs level 4.
    Canceled = 6,
    /// A consumer rejected them, and they have no dead-letter queue. Needs level 9.
    Rejected = 7,
}

impl DropReason {
    /// All reasons, in the order of their numbers.
    pub const ALL: [Self; 7] = [
        Self::Expired,
        Self::ReceiveLimit,
        Self::Purged,
        Self::Deleted,
        Self::Overflow,
        Self::Canceled,
        Self::Rejected,
    ];

    /// The reason's name in metrics and logs.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Expired => "expired",
            Self::ReceiveLimit => "receive_limit",
            Self::Purged => "purged",
            Self::Deleted => "deleted",
            Self::Overflow => "overflow",
            Self::Canceled => "cancelled",
            Self::Rejected => "rejected",
        }
    }
}

/// One message of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MoveItem {
    /// Its sequence in the source channel.
    pub sequence: u64,
    /// The receive count to store in the copy.
    pub receive_count: u32,
    /// When the copy expires, in nanoseconds; 0 means never.
    pub expires_at: u64,
    /// The location of the first publish, as the proposer looked it up. It is included because a node that applies the
    /// move may have evicted the block that holds it. Not needed if the message is already a copy. Version 1 did not
    /// have this field.
    pub stored: Option<Stored>,
    /// What the message is in the destination. Without it, the message keeps its key or priority, and a dead letter that
    /// stays one keeps its record. Needs level 5.
    pub arrival: Option<Arrival>,
    /// Its unique key in the destination, whether or not other messages hold that. Without it, only a message that
    /// returns to its own queue keeps its key. Needs level 9.
    pub unique_key: Option<KeyHash>,
}

/// One message of a [`Operation::Defer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deferral {
    /// Its sequence.
    pub sequence: u64,
    /// The number of its deliveries, including the one that failed. It is absolute, so that two consumers that hold the
    /// same delivery count once.
    pub deliveries: u32,
    /// How long it must not be delivered, in milliseconds.
    pub delay_ms: u64,
}

/// The message of an [`Operation::Publish`] or an [`Operation::Route`], as its readers need it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoggedMessage {
    /// The channel that it was published to. A route names none.
    pub channel: Option<Name>,
    /// Its TTL in milliseconds, wherever it is not a copy; 0 means that it never expires.
    pub expiration_ms: u64,
    /// Whether it was published as a dead letter, with its record in its tags.
    pub is_dead_letter: bool,
    /// The encoded message.
    pub message: Bytes,
}

/// One change to the state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Stores a message at the tail, or sets a timer if it has a delay. Creates the channel if needed.
    Publish {
        /// Kind of the channel. Only stored kinds are accepted.
        kind: Kind,
        /// Name of the channel.
        channel: Name,
        /// Delay in milliseconds; 0 for none.
        delay_ms: u64,
        /// TTL in milliseconds, counted from when the message becomes visible; 0 means that it never expires.
        expiration_ms: u64,
        /// What the channel's rules require. Needs level 4.
        options: Option<Box<PublishOptions>>,
        /// The encoded message. It stays in the log; the state records only its length.
        message: Bytes,
    },
    /// Stores one message in each of several queues. It skips those that do not exist or are at a bound, and a quota rejects
    /// it as a whole. Needs level 9.
    Route {
        /// What applies to all queues.
        header: RouteHeader,
        /// The queues.
        targets: Targets,
        /// The encoded message. It stays in the log, once for all queues.
        message: Bytes,
    },
    /// Settles messages. Messages that are already gone are ignored.
    Ack {
        /// The channel.
        channel: ChannelId,
        /// The sequences of the messages.
        sequences: Sequences,
    },
    /// Atomically settles messages in one channel and stores copies in another. Messages that are already gone are
    /// ignored.
    Move {
        /// The source channel.
        from: ChannelId,
        /// Kind and name of the destination channel, which may be the source channel.
        to: (Kind, Name),
        /// How the copies are treated.
        mode: MoveMode,
        /// The messages, in the order in which they are stored.
        items: Vec<MoveItem>,
    },
    /// Removes messages that were not processed and never will be. Messages that are already gone are ignored.
    Drop {
        /// The channel.
        channel: ChannelId,
        /// The sequences of the messages.
        sequences: Sequences,
        /// Why they are dropped.
        reason: DropReason,
    },
    /// Stores delayed messages that are due. Messages that were already released, or are not due at the entry's time,
    /// are ignored.
    Release {
        /// The messages, in the order in which they are stored.
        timers: Vec<TimerRef>,
    },
    /// Creates a channel, or marks an existing one as explicitly created.
    Create {
        /// Its kind.
        kind: Kind,
        /// Its name.
        channel: Name,
    },
    /// Deletes a channel with all its messages.
    Delete {
        /// Its kind.
        kind: Kind,
        /// Its name.
        channel: Name,
    },
    /// Settles all messages up to a sequence, except those in flight.
    Purge {
        /// Kind of the channel.
        kind: Kind,
        /// Name of the channel.
        channel: Name,
        /// The last sequence to purge.
        upto: u64,
        /// The messages in flight, which are kept.
        in_flight: Sequences,
    },
    /// Only advances the state's time to the entry's time.
    Tick,
    /// Deletes an implicitly created channel if it is still empty and has not been used since the proposer checked it.
    DeleteIfIdle {
        /// The channel.
        channel: ChannelId,
        /// The last activity that the proposer saw. Any later activity keeps the channel.
        last_activity: u64,
    },
    /// Removes the oldest events of an events-store channel, and counts them as expired.
    Trim {
        /// The channel. A channel of another kind is left unchanged.
        channel: ChannelId,
        /// The last sequence to remove.
        upto: u64,
    },
    /// Creates a cursor for an events-store subscriber unless it has one. Creates the channel if needed.
    OpenCursor {
        /// Name of the events-store channel.
        channel: Name,
        /// The subscriber.
        subscriber: SubscriberKey,
        /// Where the subscriber starts if it has no cursor yet.
        start: Start,
    },
    /// Like [`Operation::OpenCursor`], but moves an existing cursor back if the subscriber resumes at an earlier
    /// sequence. Needs level 6.
    ResumeCursor {
        /// Name of the events-store channel.
        channel: Name,
        /// The subscriber.
        subscriber: SubscriberKey,
        /// Where the subscriber asks to start.
        request: StartRequest,
    },
    /// Records the start position of a subscription that began below level 6. It neither creates nor moves a cursor.
    /// Needs level 6.
    RecordStart {
        /// The channel.
        channel: ChannelId,
        /// The subscriber.
        subscriber: SubscriberKey,
        /// The sequence that it asked for, or 0 for another kind of position.
        sequence: u64,
    },
    /// Advances the cursor of an events-store subscriber. It never moves a cursor backward.
    MoveCursor {
        /// The channel.
        channel: ChannelId,
        /// The subscriber.
        subscriber: SubscriberKey,
        /// The sequence up to which the subscriber has received everything.
        after: u64,
        /// Number of events delivered since the cursor was last advanced.
        events: u64,
        /// Total size of those events.
        bytes: u64,
        /// The cursor's [generation](crate::Channel::cursor_generation) when the subscription started. The move is
        /// ignored if the cursor has a later one.
        generation: u64,
    },
    /// Moves a cursor back before events that a lost client may not have read. It never advances or creates a cursor.
    /// Needs level 9.
    RewindCursor {
        /// The channel.
        channel: ChannelId,
        /// The subscriber.
        subscriber: SubscriberKey,
        /// The sequence before the first of those events.
        after: u64,
        /// As in [`Self::MoveCursor`].
        generation: u64,
    },
    /// Moves a cursor in either direction, or removes it, and starts a new generation of it. It is rejected as a
    /// conflict if there is no such cursor. Needs level 3.
    ResetCursor {
        /// The channel.
        channel: ChannelId,
        /// The subscriber.
        subscriber: SubscriberKey,
        /// The next event to deliver, or `None` to remove the cursor.
        to: Option<Start>,
    },
    /// Removes cursors that have long been unused and cannot be resumed from, because the events after them have been
    /// trimmed.
    RemoveStaleCursors {
        /// The channel. A channel of another kind is left unchanged.
        channel: ChannelId,
        /// Cursors used at or after this time (in nanoseconds) are kept.
        before: u64,
    },
    /// Counts a failed delivery for messages whose consumer lost its connection. They keep their positions. Messages
    /// that are already gone are ignored.
    FailDelivery {
        /// The channel.
        channel: ChannelId,
        /// The sequences of the messages.
        sequences: Sequences,
    },
    /// Raises the protocol level. It may be proposed only once every member supports that level.
    Raise {
        /// The new level.
        level: u32,
    },
    /// Writes or removes a catalog document. Needs level 3.
    Put {
        /// The document's name.
        name: Name,
        /// The revision that it must have, where 0 means that it must not exist. `None` accepts any.
        revision: Option<u64>,
        /// The new content. An empty value removes the document.
        value: Bytes,
    },
    /// Writes or removes documents of a channel: all or none. It is rejected as a conflict if the channel does not exist.
    /// Needs level 9.
    PutDocuments {
        /// Kind of the channel.
        kind: Kind,
        /// Name of the channel.
        channel: Name,
        /// Their names and new values. An empty value removes the document.
        documents: Vec<(Bytes, Bytes)>,
    },
    /// Runs operations and guards in order, up to the first rejection. The outcome is that rejection, or else the
    /// outcome of the first operation. Needs level 3.
    Chain {
        /// The steps.
        steps: Vec<Step>,
    },
    /// Sets the max number of channels. Existing channels stay, even beyond it. Needs level 3.
    LimitChannels {
        /// The new limit.
        channels: u64,
    },
    /// Counts failed deliveries and makes the messages back off. They keep their positions. Messages that are already
    /// gone are ignored. Needs level 4.
    Defer {
        /// The queue.
        channel: ChannelId,
        /// The messages.
        items: Vec<Deferral>,
    },
    /// Postpones or leases messages. Needs level 9.
    Job {
        /// The queue.
        channel: ChannelId,
        /// The change.
        operation: Box<JobOperation>,
    },
    /// Removes the delayed message that has a key, if there is one. Needs level 4.
    Cancel {
        /// Name of the queue.
        channel: Name,
        /// The message's [`PublishOptions::delay_key`].
        key: KeyHash,
    },
    /// Frees the memory of some expired de-duplication keys. Needs level 4.
    ForgetKeys,
    /// Makes the publishes that follow it in the same batch atomic: if one of them would be rejected, this operation
    /// and all of them are rejected for that reason. They must go to different channels. Needs level 4. From
    /// level 9, they may all be routes instead.
    AllOrNone {
        /// The number of those publishes.
        count: u16,
    },
    /// Stores or removes delayed messages, whether or not they are due. It is rejected as a conflict if one of them is
    /// no longer delayed, so that a job can count them beforehand. Needs level 5.
    EndDelays {
        /// The messages, in the order in which they are stored.
        timers: Vec<TimerRef>,
        /// Whether they are removed instead of stored.
        cancels: bool,
    },
    /// An operation behind Kafka's topics, producers and groups. Needs level 5.
    Kafka(Box<KafkaOperation>),
    /// An operation that stores or replaces packs. Needs level 6.
    Pack(Box<PackOperation>),
    /// Sets or removes a quota. Existing channels and messages stay, even beyond it. Needs level 8.
    SetQuota(Box<SetQuota>),
    /// Keeps the publishes and routes that follow it in the same batch in order: once a quota or the bound of a key
    /// rejects one, the later ones are rejected too, even if they would fit. Needs level 8.
    InOrder {
        /// The number of those operations, including any [`Operation::AllOrNone`] among them.
        count: u16,
    },
    /// Stands in for consecutive operations of a batch that the leader found no disk space for. Each of them gets the
    /// outcome [`NoSpace`](crate::OperationError::NoSpace). Needs level 8.
    Reject {
        /// The number of those operations.
        count: NonZeroU16,
    },
    /// Leaves a gap after the last event of every events-store channel but a mirror, and makes future ones start as much
    /// higher. A restore begins with it, so that no sequence of a lost event is assigned again. Needs level 9.
    SkipSequences {
        /// The length of the gap.
        count: u64,
    },
}

impl JobOperation {
    /// Returns the operation that makes this change to a queue.
    #[must_use]
    pub fn on(self, channel: ChannelId) -> Operation {
        Operation::Job { channel, operation: Box::new(self) }
    }
}

impl From<PackOperation> for Operation {
    fn from(operation: PackOperation) -> Self {
        Self::Pack(Box::new(operation))
    }
}

impl From<TransactionOperation> for Operation {
    fn from(operation: TransactionOperation) -> Self {
        KafkaOperation::Transaction(operation).into()
    }
}

impl From<KafkaOperation> for Operation {
    fn from(operation: KafkaOperation) -> Self {
        Self::Kafka(Box::new(operation))
    }
}

//! Every way in which a message enters a queue. The queue's rules are applied here and nowhere else.
//!
//! | | [`sent`] | [`returned`] to work | [`dead_letter`] |
//! |---|---|---|---|
//! | De-duplication | Applies, except against the message that it replaces | Never | Never |
//! | Unique key | Held; a duplicate in the same way | Held, and never a duplicate | None |
//! | Bounds | Apply | Never rejected | Never rejected or dropped |
//! | Key, priority | From this queue's rule | From this queue's rule | None |
//! | Receive limit, `maxAge` | Apply | This queue's rule applies afresh | Exempt |
//!
//! A [`routed`] message takes one of these ways into each of its queues.

mod dead_letter;
mod requeue;
mod reread;
mod returned;
mod routed;
mod sent;

use std::time::Duration;

use kubemq_broker::{Kind, PublishOptions};
use kubemq_policy::rules::Rules;
use kubemq_proto::validate::QueueLimits;
use kubemq_replica::{ClusterClock, Leadership, MessageStore, NodeStatus, Proposer, Replica, StateReader, Unavailable};
use kubemq_runtime::Runtime;
use kubemq_runtime::sync::SyncArc;

pub(crate) use self::dead_letter::Verdict;
pub use self::dead_letter::{DeadLetter, Origin};
use self::requeue::RequeueTurns;
pub(crate) use self::requeue::{Requeued, under_lease};
pub use self::returned::WorkQueue;
pub(super) use self::sent::MAX_QUOTED_CHARS;
pub(crate) use self::sent::limits_under;
use crate::Error;
use crate::common::Common;
use crate::pubsub::PubSub;

/// How a message is to be published.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PublishPlan {
    pub delay: Duration,
    /// Zero means that the message never expires.
    pub expiration: Duration,
    /// The priority that the sender states, for a queue that was declared with priorities.
    pub priority: Option<u8>,
    pub options: Option<PublishOptions>,
    /// The queue's `maxBytes`, whatever it does on overflow.
    pub max_bytes: Option<u64>,
    /// Whether the caller has checked the queue's name, which may then be one that clients cannot send to.
    pub(super) is_queue_checked: bool,
}

/// Returns a duration in milliseconds, rounded up so that nothing happens early.
pub(crate) fn millis(duration: Duration) -> u64 {
    duration.as_secs().saturating_mul(1000).saturating_add(duration.subsec_nanos().div_ceil(1_000_000).into())
}

/// Applies a queue's rules to the messages that enter it. Clones share the order of requeues.
#[derive(Clone)]
pub struct Arrivals(SyncArc<ArrivalsInner>);

struct ArrivalsInner {
    requeue_turns: RequeueTurns,
    limits: QueueLimits,
    is_strict: bool,
    rules: Rules,
    messages: MessageStore,
    proposer: Proposer,
    leadership: SyncArc<Leadership>,
    state: StateReader,
    status: NodeStatus,
    time: ClusterClock,
    runtime: Runtime,
    pubsub: PubSub,
}

impl Arrivals {
    pub(super) fn new(replica: &Replica, common: &Common) -> Self {
        Self(SyncArc::new(ArrivalsInner {
            requeue_turns: RequeueTurns::default(),
            limits: common.limits.clone(),
            is_strict: common.is_strict,
            rules: replica.rules().clone(),
            messages: replica.messages(),
            proposer: replica.proposer(),
            leadership: replica.leadership().clone(),
            state: replica.state(),
            status: replica.status(),
            time: replica.clock(),
            runtime: replica.runtime().clone(),
            pubsub: common.messaging.pubsub.clone(),
        }))
    }

    pub(super) fn limits(&self) -> &QueueLimits {
        &self.0.limits
    }

    /// Returns an error if the disks are known to be nearly full, or the index memory is. The remaining space is reserved
    /// for settlements, which free space.
    #[must_use]
    pub fn no_space_error(&self) -> Option<Error> {
        if self.0.proposer.rejects_sends() { Some(Error::NoSpace) } else { self.full_index_error() }
    }

    /// Returns an error if the index has no memory for anything new, such as a subscriber's first offset. A full disk
    /// still takes offsets, so that its events can be read before they are deleted.
    #[must_use]
    pub fn full_index_error(&self) -> Option<Error> {
        self.0.status.index_memory().is_full().then_some(Error::IndexFull)
    }

    /// Checks that this node knows the stored rules. A member that has restarted learns them only
    /// when it catches up with a leader, and would until then store messages without their guarantees.
    ///
    /// # Errors
    ///
    /// [`Unavailable::NotLeader`] until it does.
    #[inline]
    pub fn require_rules(&self) -> Result<(), Error> {
        let is_known = self.0.leadership.has_caught_up() || !self.0.pubsub.is_clustered();
        if is_known { Ok(()) } else { Err(Unavailable::NotLeader.into()) }
    }

    /// Fails if a stored rule for this channel is unreadable.
    #[inline]
    pub(super) fn check_rules(&self, kind: Kind, channel: &str) -> Result<(), Error> {
        self.0.rules.check(kind, channel).map_err(|error| Unavailable::from(error).into())
    }

    /// Like [`Self::require_rules`], and checks that those of this channel are readable.
    #[inline]
    pub(super) fn require_rules_of(&self, kind: Kind, channel: &str) -> Result<(), Error> {
        self.require_rules()?;
        self.check_rules(kind, channel)
    }

    /// Waits until [`Self::require_rules`] passes, for as long as a call waits for a leader. Cancel safe.
    pub(super) async fn wait_for_rules(&self) {
        if self.require_rules().is_err() {
            // After a timeout, each message is rejected when it is checked.
            Box::pin(self.0.leadership.available()).await.ok();
        }
    }
}

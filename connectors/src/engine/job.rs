//! A message on its way to the target, and the history of its attempts.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use super::held::{Blocker, Hold, MAX_PREVIEW_BYTES};
use super::waits::WaitGroup;
use crate::binding::Order;
use crate::broker::{HeldMessage, QueueRule};
use crate::runtime::Instant;
use crate::source::OnError;
use crate::{Failure, Message, Progress, Request};

/// A message in the form in which its source holds it until it is settled.
pub(super) trait Payload: Send + 'static {
    fn message(&self) -> &Arc<Message>;

    /// Builds the request for one attempt at the message, or at one of the outputs that a transform made of it.
    fn request_for(&self, message: Arc<Message>) -> Result<Request, Failure>;

    /// Builds the request for one attempt.
    fn request(&self) -> Result<Request, Failure> {
        self.request_for(Arc::clone(self.message()))
    }

    /// Returns the key that its source gives it, as for [`Order::SourceKey`].
    fn source_key(&self) -> Option<&str> {
        None
    }

    /// Returns what the rule of its queue says after this many failures, as far as the binding follows it.
    fn queue_rule(&self, _attempts: u32) -> QueueRule {
        QueueRule::default()
    }

    /// Returns its consumer and its sequence, if it is a stored message.
    fn held(&self) -> Option<HeldMessage<'_>> {
        None
    }

    /// Makes its queue wait too. `id` is its fingerprint.
    fn share_wait(&self, _id: u64, _group: &WaitGroup, _delay: Duration) {}

    /// Ends such a wait.
    fn end_shared_wait(&self, _id: u64) {}

    /// Returns whether its id stays the same when its source delivers it again.
    fn has_stable_id(&self) -> bool {
        true
    }

    /// Returns whether the source has stopped waiting for the outcome.
    fn is_withdrawn(&self) -> bool {
        false
    }
}

/// What happens to a message that the target rejects.
#[derive(Clone, Copy)]
pub(super) struct RetryRule {
    pub(super) on_error: OnError,
    /// How many failed attempts it takes until `on_error` applies, unless the rule of its queue has a limit.
    pub(super) max_attempts: u32,
    /// The failed attempts of earlier deliveries.
    pub(super) earlier_attempts: u32,
}

/// The value by which waiting messages are sorted.
pub(super) type Rank = (Reverse<u8>, u64);

pub(super) struct Job<P> {
    pub(super) payload: P,
    pub(super) rule: RetryRule,
    /// Its position in the order of arrival.
    pub(super) position: u64,
    pub(super) arrived_at: Instant,
    /// How many attempts of this delivery count against its retry limit.
    pub(super) failures: u32,
    /// Whether the target has rejected it outside a long run of rejections.
    pub(super) is_at_fault: bool,
    /// Set while it is retried without a limit.
    pub(super) hold: Option<Hold>,
    /// How many attempts found the target unavailable.
    pub(super) stalls: u32,
    /// Whether its next attempt is a retry that the rate limits of its queue have not counted yet.
    pub(super) needs_retry_turn: bool,
    /// What a `Retry-After` for its last request covers.
    pub(super) wait_group: WaitGroup,
    /// Whether such a wait is also for the other consumers of its queue.
    pub(super) shares_wait: bool,
    /// Its priority in a local queue. It waits before all messages of a lower one.
    pub(super) priority: u8,
    /// The size of the largest batch that it may join. It is halved each time its batch fails.
    pub(super) max_batch: usize,
    pub(super) progress: Progress,
    /// The outputs of a transform, if they are kept for the next attempt.
    pub(super) outputs: Vec<Arc<Message>>,
    /// The positions of those outputs of a transform that the target has confirmed.
    pub(super) confirmed_outputs: BTreeSet<usize>,
}

impl<P: Payload> Job<P> {
    pub(super) fn new(payload: P, rule: RetryRule, position: u64) -> Self {
        Self {
            payload,
            rule,
            position,
            arrived_at: Instant::now(),
            failures: 0,
            is_at_fault: false,
            hold: None,
            stalls: 0,
            needs_retry_turn: false,
            wait_group: WaitGroup::All,
            shares_wait: false,
            priority: 0,
            max_batch: usize::MAX,
            progress: Progress::default(),
            outputs: Vec::new(),
            confirmed_outputs: BTreeSet::new(),
        }
    }

    /// Returns a hash by which the message is recognized, also when its source delivers it again.
    pub(super) fn fingerprint(&self) -> u64 {
        let message = self.payload.message();
        let mut hasher = DefaultHasher::new();
        self.payload.has_stable_id().then_some(&message.id).hash(&mut hasher);
        message.body.hash(&mut hasher);
        hasher.finish()
    }

    pub(super) fn to_blocker(&self, failure: &Failure) -> Blocker {
        let Message { id, body, .. } = &**self.payload.message();
        Blocker {
            id: id.clone(),
            failure: failure.clone(),
            preview: body[..body.len().min(MAX_PREVIEW_BYTES)].to_vec(),
            size: body.len(),
            fingerprint: self.fingerprint(),
        }
    }

    pub(super) fn rank(&self) -> Rank {
        (Reverse(self.priority), self.position)
    }

    pub(super) fn bytes(&self) -> usize {
        self.payload.message().body.len()
    }

    /// Returns how many attempts have failed, including those of earlier deliveries.
    pub(super) fn attempts(&self) -> u32 {
        self.rule.earlier_attempts.saturating_add(self.failures)
    }

    /// Returns whether this many failed attempts reach its receive limit.
    pub(super) fn is_limit(&self, attempts: u32) -> bool {
        attempts >= self.payload.queue_rule(attempts).max_receive_count.unwrap_or(self.rule.max_attempts)
    }

    pub(super) fn has_failed(&self) -> bool {
        self.stalls > 0 || self.failures > 0
    }

    /// Returns the key that it shares with the messages that it must not overtake; `None` if there are none.
    pub(super) fn ordering_key(&self, order: &Order) -> Option<&str> {
        match order {
            Order::Key(tag) => Some(self.payload.message().tags.get(tag).map_or("", String::as_str)),
            Order::SourceKey => self.payload.source_key(),
            Order::Strict => Some(""),
            Order::Unordered => None,
        }
    }
}

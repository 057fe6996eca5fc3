//! The state that a transaction keeps for each unsettled message: 40 bytes, whatever the size of the message.
//!
//! Consecutive messages with the same policy share one copy of it. Messages from one sender usually have the same
//! policy.

use std::collections::VecDeque;
use std::sync::Arc;

use kubemq_broker::{Arrival, Cause, Death, DeliveryOrder, MoveItem, Stored};
use kubemq_policy::rules::Settings;
use kubemq_proto::stored;
use kubemq_proto::view::PolicyView;

use super::delivery::Delivery;

/// The parts of a message's policy that apply to a nack or a requeue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ReturnPolicy {
    pub(super) max_receive_count: u32,
    pub(super) max_receive_queue: Option<Arc<str>>,
    /// The TTL that the sender asked for, also for a dead letter.
    pub(super) expiration_seconds: u32,
    /// Whether the message is a dead letter, to which no receive limit applies.
    pub(super) is_cleared: bool,
    /// Whether the message has a key, and so must keep its position.
    pub(super) has_key: bool,
}

impl ReturnPolicy {
    /// Used for a message whose own policy no longer applies.
    const CLEARED: Self = Self {
        max_receive_count: u32::MAX,
        max_receive_queue: None,
        expiration_seconds: 0,
        is_cleared: true,
        has_key: false,
    };

    /// Returns the dead-letter queue that the arguments of `queue`, the sender or a rule name, in that order. Only the
    /// arguments apply to a message that is a dead letter already.
    pub(super) fn dead_letter_queue(&self, queue: &str, settings: Option<&Settings>) -> Option<Arc<str>> {
        let named = || self.max_receive_queue.clone().or_else(|| settings?.dead_letter_queue.clone());

        settings.and_then(|it| it.forward_queue(queue)).or_else(|| named().filter(|_| !self.is_cleared))
    }

    /// Returns the policy of a delivery. It shares the name of its dead-letter queue with `previous`, if that is equal.
    fn of(delivery: &Delivery, previous: Option<&Self>) -> Self {
        let decoded;
        let policy = match PolicyView::of_message(&delivery.message) {
            Some(policy) => policy,
            None => {
                // A corrupt message is reported when it is decoded for the client. Until then it must be held like any
                // other, so that it is released.
                decoded = stored::policy(&delivery.message).unwrap_or_default();
                PolicyView::from(&decoded)
            }
        };

        let expiration_seconds = u32::try_from(policy.expiration_seconds).unwrap_or(0);
        if delivery.cleared_policy {
            return Self { expiration_seconds, ..Self::CLEARED };
        }

        let max_receive_count = u32::try_from(policy.max_receive_count).unwrap_or(0);
        let max_receive_queue = match previous.and_then(|previous| previous.max_receive_queue.as_ref()) {
            _ if policy.max_receive_queue.is_empty() => None,
            Some(queue) if **queue == *policy.max_receive_queue => Some(Arc::clone(queue)),
            _ => Some(policy.max_receive_queue.into()),
        };

        Self {
            max_receive_count: if max_receive_count == 0 { u32::MAX } else { max_receive_count },
            max_receive_queue,
            expiration_seconds,
            is_cleared: false,
            has_key: matches!(delivery.order, DeliveryOrder::Key(_)),
        }
    }
}

/// The state kept for one message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Unsettled {
    pub(super) sequence: u64,
    pub(super) expires_at: u64,
    pub(super) stored: Stored,
    pub(super) receive_count: u32,
    /// The index of its policy in [`Policies`].
    policy: u32,
}

impl Unsettled {
    /// Returns the item that moves the message to a dead-letter queue, where it does not expire.
    pub(super) fn to_dead_letter(self, cause: Cause) -> MoveItem {
        MoveItem {
            sequence: self.sequence,
            receive_count: 0,
            expires_at: 0,
            stored: Some(self.stored),
            arrival: Some(Arrival::DeadLetter(Death { cause, attempts: self.receive_count })),
            unique_key: None,
        }
    }
}

/// Messages sorted by sequence. Removing them in order from either end shifts no other element.
#[derive(Debug, Default)]
pub(super) struct UnsettledMessages(VecDeque<Unsettled>);

impl UnsettledMessages {
    fn search(&self, sequence: u64) -> Result<usize, usize> {
        self.0.binary_search_by_key(&sequence, |message| message.sequence)
    }

    pub(super) fn insert(&mut self, message: Unsettled) {
        if self.0.back().is_none_or(|last| last.sequence < message.sequence) {
            return self.0.push_back(message);
        }
        match self.search(message.sequence) {
            Ok(index) => self.0[index] = message,
            Err(index) => self.0.insert(index, message),
        }
    }

    /// Removes and returns the messages with these sequences. Unknown sequences are ignored.
    pub(super) fn take(&mut self, sequences: &[u64]) -> Vec<Unsettled> {
        let mut taken = Vec::with_capacity(sequences.len().min(self.0.len()));
        for &sequence in sequences {
            let first = self.0.pop_front_if(|first| first.sequence == sequence);
            taken.extend(first.or_else(|| self.0.remove(self.search(sequence).ok()?)));
        }
        taken
    }

    pub(super) fn get(&self, sequence: u64) -> Option<&Unsettled> {
        self.0.get(self.search(sequence).ok()?)
    }

    pub(super) fn holds(&self, sequence: u64) -> bool {
        self.search(sequence).is_ok()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the sequences, ascending.
    pub(super) fn sequences(&self) -> impl Iterator<Item = u64> + '_ {
        self.0.iter().map(|message| message.sequence)
    }
}

/// The policies of the messages of one transaction.
#[derive(Debug, Default)]
pub(super) struct Policies(Vec<ReturnPolicy>);

impl Policies {
    /// Records the policy of a delivery and returns the state to keep for it.
    pub(super) fn remember(&mut self, delivery: &Delivery) -> Unsettled {
        let policy = ReturnPolicy::of(delivery, self.0.last());
        if self.0.last() != Some(&policy) {
            self.0.push(policy);
        }
        Unsettled {
            sequence: delivery.sequence,
            expires_at: delivery.expires_at,
            stored: delivery.stored,
            receive_count: delivery.receive_count,
            // There are at most as many policies as messages in one response.
            policy: u32::try_from(self.0.len()).map_or(u32::MAX, |policies| policies - 1),
        }
    }

    pub(super) fn of(&self, message: &Unsettled) -> &ReturnPolicy {
        debug_assert!((message.policy as usize) < self.0.len(), "the message belongs to another transaction");
        self.0.get(message.policy as usize).unwrap_or(&ReturnPolicy::CLEARED)
    }
}

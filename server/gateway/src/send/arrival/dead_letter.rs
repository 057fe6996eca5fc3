//! Dead letters. No rule of their queue reaches them, and each records why, when and where it died.
//!
//! The state holds the cause and the attempts, and for the broker's own dead letters the queue that they came from. A
//! binding's reason and origin are tags of the stored message, so they take no memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use kubemq_broker::{Cause, Death, Kind, MoveItem, PublishOptions};
use kubemq_formats::names::default_dead_letter_queue;
use kubemq_formats::{Enqueue, Message, Policy};
use kubemq_policy::rules::Settings;
use kubemq_proto::stored;

use super::{Arrivals, PublishPlan};
use crate::Delivery;
use crate::unsettled::{ReturnPolicy, Unsettled};

const REASON_TAG: &str = "x-error";
const ATTEMPTS_TAG: &str = "x-attempts";
const CHANNEL_TAG: &str = "x-source";
const BINDING_TAG: &str = "x-binding";
const KIND_TAG: &str = "x-source-kind";
/// The value of [`KIND_TAG`] for a source outside this broker.
const EXTERNAL: &str = "external";

/// Why and where a message died.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeadLetter {
    /// The reason, for people.
    pub reason: String,
    /// How many times it was delivered. The broker did not record that below level 5.
    pub attempts: Option<u32>,
    /// Where it came from.
    pub origin: Origin,
}

/// Where a dead letter came from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    /// The kind of the channel. It is `None` for a source outside this broker, and if it is unknown.
    pub kind: Option<Kind>,
    /// The channel, or the name of the external source.
    pub channel: String,
    /// The binding that gave up on it.
    pub binding: Option<String>,
    /// Whether the kind is unknown, because the dead letter has only the tags that a binding wrote below level 5.
    pub is_kind_unknown: bool,
}

/// What becomes of a message whose delivery failed.
pub(crate) enum Verdict {
    /// It is delivered again.
    Retry,
    /// It reached its receive limit after it had expired. The item dead-letters it, if a rule asks for that.
    Expired(MoveItem),
    /// It reached its receive limit, and goes to this queue.
    DeadLetter(Arc<str>, MoveItem),
    /// It reached its receive limit, and a rule or strict compatibility asks to drop it.
    Discard,
}

/// Returns whether a message is or was the dead letter of a binding that may have taken it from `queue`.
pub(super) fn is_from_queue(message: &Message, queue: &str) -> bool {
    message.tags.get(CHANNEL_TAG).is_some_and(|channel| channel == queue)
        && message.tags.get(KIND_TAG).is_none_or(|kind| kind == Kind::Queue.name())
}

impl DeadLetter {
    /// The tags that hold the record of a binding's dead letter.
    pub const TAGS: [&str; 5] = [REASON_TAG, ATTEMPTS_TAG, CHANNEL_TAG, BINDING_TAG, KIND_TAG];

    /// Writes this record into the tags of a message, and returns how it is stored as a dead letter.
    pub(in crate::send) fn plan(&self, message: &mut Enqueue) -> PublishPlan {
        self.write_tags(&mut message.message.tags);

        let death = Some(Death { cause: Cause::Binding, attempts: self.attempts.unwrap_or(0) });
        PublishPlan { options: Some(PublishOptions { death, ..PublishOptions::default() }), ..PublishPlan::default() }
    }

    /// Removes the record of a worker's nack from a message that was published as a dead letter, once it has left that
    /// state. A move keeps the stored tags, so this happens on every read.
    #[cold]
    pub(crate) fn remove_outdated_record(delivery: &mut Delivery) {
        let is_current = delivery.death.is_some_and(|death| death.cause == Cause::Binding);

        if !is_current && let Some(message) = stored::with_changed_tags(&delivery.message, Self::remove_worker_record) {
            delivery.message = message;
        }
    }

    /// Removes the record from the tags of a dead letter, unless a binding wrote it. A binding needs its record to find
    /// the origin of a redriven message.
    pub fn remove_worker_record(tags: &mut BTreeMap<String, String>) {
        if !tags.contains_key(BINDING_TAG) {
            tags.retain(|name, _| !Self::TAGS.contains(&name.as_str()));
        }
    }

    fn write_tags(&self, tags: &mut BTreeMap<String, String>) {
        let Self { reason, attempts, origin } = self;
        let values = [
            (REASON_TAG, Some(reason.clone())),
            (ATTEMPTS_TAG, attempts.map(|attempts| attempts.to_string())),
            (CHANNEL_TAG, Some(origin.channel.clone())),
            (BINDING_TAG, origin.binding.clone()),
            (KIND_TAG, Some(origin.kind.map_or(EXTERNAL, Kind::name).to_owned())),
        ];
        for (name, value) in values {
            tags.remove(name);
            tags.extend(value.map(|value| (name.to_owned(), value)));
        }
    }

    fn read_tags(tags: &BTreeMap<String, String>) -> Option<Self> {
        let kind = tags.get(KIND_TAG).and_then(|name| Kind::NATIVE.into_iter().find(|kind| kind.name() == name));
        Some(Self {
            reason: tags.get(REASON_TAG)?.clone(),
            attempts: tags.get(ATTEMPTS_TAG).and_then(|attempts| attempts.parse().ok()),
            origin: Origin {
                kind,
                channel: tags.get(CHANNEL_TAG)?.clone(),
                binding: tags.get(BINDING_TAG).cloned(),
                is_kind_unknown: !tags.contains_key(KIND_TAG),
            },
        })
    }
}

impl Arrivals {
    /// Applies the policy of a message of `queue` and that queue's `settings` after a failed delivery at `now`.
    pub(crate) fn judge_failure(
        &self,
        queue: &str,
        message: &Unsettled,
        policy: &ReturnPolicy,
        settings: Option<&Settings>,
        now: u64,
    ) -> Verdict {
        let attempts = message.receive_count;
        let limit = policy.max_receive_count.min(settings.and_then(|it| it.max_receive_count).unwrap_or(u32::MAX));
        let forwards = settings.is_some_and(|it| it.forwards);
        if (policy.is_cleared && !forwards) || attempts < limit {
            return Verdict::Retry;
        }

        let item = |cause, expires_at| MoveItem { expires_at, ..message.to_dead_letter(cause) };
        if message.expires_at != 0 && message.expires_at < now {
            return Verdict::Expired(item(Cause::Expired, 0));
        }

        let to = match policy.dead_letter_queue(queue, settings) {
            Some(named) => named,
            None if settings.and_then(|it| it.drops_at_receive_limit).unwrap_or(self.0.is_strict) => {
                return Verdict::Discard;
            }
            None => default_dead_letter_queue(queue).into(),
        };

        // A rejected move would leave the message with a consumer that has already settled it.
        if !self.can_store_in(&to) {
            if attempts == limit {
                tracing::warn!(
                    queue,
                    dead_letter_queue = &*to,
                    "a message is delivered beyond its receive limit, because its dead-letter queue cannot be created; \
                 delete unused channels, or raise store.maxQueues"
                );
            }
            return Verdict::Retry;
        }

        // In KubeMQ a dead letter keeps the expiration that its sender asked for.
        let keeps_expiration = self.0.is_strict
            && !forwards
            && policy.expiration_seconds > 0
            && settings.is_none_or(|it| it.max_age.is_none());
        let cause = if attempts == limit { Cause::ReceiveLimit } else { Cause::OverLimit };
        Verdict::DeadLetter(to, item(cause, if keeps_expiration { message.expires_at } else { 0 }))
    }

    /// Returns whether the queue exists, or the limit on channels allows it to be created.
    pub(crate) fn can_store_in(&self, queue: &str) -> bool {
        self.0.state.read_local(|state| {
            state.channel(Kind::Queue, queue).is_some() || state.channel_count() < state.limits().channels
        })
    }

    /// Returns the record of a message of `queue` that was sent with this policy and these tags, if it is a dead letter.
    #[must_use]
    pub fn dead_letter(
        &self,
        queue: &str,
        delivery: &Delivery,
        policy: &Policy,
        tags: &BTreeMap<String, String>,
    ) -> Option<DeadLetter> {
        let Some(channel) = &delivery.rerouted_from else {
            // A binding's dead letter keeps its tags when it is returned to work. Below level 5 they are all that marks
            // it, so it counts as one anywhere but in the queue that it came from.
            let is_unrecorded = |letter: &DeadLetter| letter.origin.is_kind_unknown && letter.origin.channel != queue;
            return DeadLetter::read_tags(tags).filter(|letter| delivery.death.is_some() || is_unrecorded(letter));
        };

        let reason = match delivery.death {
            _ if delivery.died_by_expiry => "expired".to_owned(),
            Some(Death { cause: Cause::OverLimit, attempts }) => {
                format!("receive limit exceeded after {attempts} deliveries")
            }
            Some(Death { cause: Cause::Rejected, .. }) => "rejected by a consumer".to_owned(),
            Some(Death { cause: Cause::Overflow, .. }) => "oldest message of a full queue".to_owned(),
            Some(Death { attempts, .. }) => format!("receive limit of {attempts} reached"),
            None => {
                let rule = self.0.rules.resolve(Kind::Queue, channel).and_then(|it| it.max_receive_count);
                format!("receive limit of {} reached", policy.max_receive_count.min(rule.unwrap_or(u32::MAX)))
            }
        };

        let origin = Origin { kind: Some(Kind::Queue), channel: channel.to_string(), ..Origin::default() };
        Some(DeadLetter { reason, attempts: delivery.death.map(|death| death.attempts), origin })
    }
}

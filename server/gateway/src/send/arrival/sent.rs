//! Messages that are sent: the channel's rules and the message's tags become the delay, the TTL and the options of its
//! publish operation.

use std::time::Duration;

use kubemq_broker::limits::MAX_RULE_PRIORITY;
use kubemq_broker::{Dedup, DeliveryOrder, Feature, KeyHash, Kind, Operation, PublishOptions, Stored, Unique};
use kubemq_formats::Message;
use kubemq_policy::rules::{DedupSource, OrderSource, Settings, Tag};
use kubemq_proto::validate::QueueLimits;

use super::dead_letter::is_from_queue;
use super::{Arrivals, PublishPlan, millis};
use crate::idempotency::{key_hash, queue_key};
use crate::{Error, IdempotencyKey};

/// How many characters of a value an error repeats.
pub(in crate::send) const MAX_QUOTED_CHARS: usize = 64;

/// Returns the limits for the policies of a queue's messages, if its rules change them.
pub(crate) fn limits_under(settings: &Settings, limits: &QueueLimits) -> Option<QueueLimits> {
    let max_delay = settings.max_delay.and_then(|max| i32::try_from(max.as_secs()).ok());
    // A lower receive limit is not stored with the message. It is read when a delivery fails.
    let max_receive_count = settings.max_receive_count.and_then(|max| i32::try_from(max).ok());
    let max_receive_count = max_receive_count.filter(|max| *max > limits.max_receive_count);
    max_delay.or(max_receive_count).map(|_| QueueLimits {
        max_delay_seconds: max_delay.unwrap_or(limits.max_delay_seconds),
        max_receive_count: max_receive_count.unwrap_or(limits.max_receive_count),
        ..limits.clone()
    })
}

impl Arrivals {
    /// Applies a channel's rules to `plan`, which has the delay and the TTL that the sender asked for. The message's id
    /// must be the sender's own, or empty. `call_key` is what its call gives it as a de-duplication key.
    pub(crate) fn apply_rules(
        &self,
        settings: &Settings,
        kind: Kind,
        message: &Message,
        call_key: Option<IdempotencyKey>,
        plan: PublishPlan,
    ) -> Result<PublishPlan, Error> {
        let plan = self.plan_sent(settings, kind, message, call_key, plan)?;

        if plan.options.is_some_and(|options| options.adds_keys()) {
            self.check_key_memory()?;
        }
        Ok(plan)
    }

    /// Checks that the node has memory for the keys of another message.
    pub(in crate::send) fn check_key_memory(&self) -> Result<(), Error> {
        if self.0.status.index_memory().is_full_of_keys() { Err(Error::TooManyKeys) } else { Ok(()) }
    }

    /// Like [`Self::apply_rules`], but does not check the memory for keys.
    #[inline]
    pub(super) fn plan_sent(
        &self,
        settings: &Settings,
        kind: Kind,
        message: &Message,
        call_key: Option<IdempotencyKey>,
        mut plan: PublishPlan,
    ) -> Result<PublishPlan, Error> {
        let mut options = PublishOptions { dedup: dedup(settings, message, call_key), ..PublishOptions::default() };
        if kind == Kind::Queue {
            options.due_at = self.due_at(settings, message)?;
            plan.expiration = settings.cap_expiration(plan.expiration);
            plan.max_bytes = settings.max_bytes;
            let has_full_keys = settings.key_by().is_some() && self.0.state.supports(Feature::Jobs);
            options.order = order(settings, message, priority(settings, message, plan.priority)?, has_full_keys);
            options.max_messages_per_key = settings.max_messages_per_key.filter(|_| has_full_keys);

            options.unique = unique_key(settings, message).map(|key| Unique { key, is_checked: true });
            if options.unique.is_some() && !self.0.state.supports(Feature::UniqueKeys) {
                return Err(Error::RuleNeedsUpgrade("uniqueBy"));
            }

            // A message that is rescheduled to a past time must still replace its predecessor.
            let is_scheduled = options.due_at.is_some() || !plan.delay.is_zero();
            let delay_key = if is_scheduled { settings.delay_key.as_ref() } else { None };
            options.delay_key = delay_key.and_then(|tag| tag.value(message)).map(key_hash);

            if !settings.drops_oldest {
                options.max_messages = settings.max_messages;
                options.max_bytes = settings.max_bytes;
            }
        }

        if options == PublishOptions::default() {
            return Ok(plan);
        }
        Ok(PublishPlan { options: Some(options), ..plan })
    }

    /// Keeps `publish` from being a duplicate of the held message that it replaces, which is in the queue `held_in` and
    /// at `stored` in the log. For de-duplication that covers this queue, the one that the message was sent to, and the
    /// one that a binding dead-lettered it from.
    pub(crate) async fn exempt_replacement(&self, publish: &mut Operation, held_in: &str, stored: Option<Stored>) {
        let Operation::Publish { channel, options: Some(options), .. } = publish else { return };
        let Some(stored) = stored.filter(|_| options.dedup.is_some() || options.unique.is_some()) else { return };

        let queue = channel.as_str();
        let replaced = self.read_sent(stored).await.map(|replaced| replaced.message);
        let settings = self.0.rules.resolve(Kind::Queue, queue).unwrap_or_default();

        // If the message cannot be read, a duplicate is better than a lost message.
        options.dedup.take_if(|new| {
            replaced.as_ref().is_none_or(|old| {
                let was_here = held_in == queue || old.channel == queue || is_from_queue(old, queue);
                was_here && dedup(&settings, old, None).is_some_and(|it| it.key == new.key)
            })
        });
        if let Some(unique) = options.unique.as_mut().filter(|_| held_in == queue) {
            unique.is_checked = replaced.is_some_and(|old| unique_key(&settings, &old) != Some(unique.key));
        }
    }

    /// Returns the time until a cluster time, which is zero if that has passed.
    fn time_until(&self, time: u64) -> Duration {
        Duration::from_nanos(time.saturating_sub(self.0.time.now().0))
    }

    /// Returns a message's `deliverAt` in cluster time. All nodes have the same clock offset, and so the same result.
    pub(in crate::send) fn due_at(&self, settings: &Settings, message: &Message) -> Result<Option<u64>, Error> {
        let Some((tag, value)) = settings.deliver_at.as_ref().and_then(|tag| Some((tag, tag.value(message)?))) else {
            return Ok(None);
        };

        let invalid = |problem: &str| invalid_tag(tag, "deliverAt", value, problem);
        let due: jiff::Timestamp = value
            .trim()
            .parse()
            .map_err(|_| invalid("is not an RFC 3339 time with an offset, such as 2030-01-31T09:00:00Z"))?;
        let wall_time = u64::try_from(due.as_nanosecond().max(0)).unwrap_or(u64::MAX);
        let due_at = self.0.time.offset().to_cluster_time(wall_time);

        let max = settings.max_delay.map_or(self.0.limits.max_delay_seconds.unsigned_abs().into(), |max| max.as_secs());
        if self.time_until(due_at) > Duration::from_secs(max) {
            return Err(invalid(&format!("is more than {max} seconds from now; the rule's maxDelay can allow 366d")));
        }
        Ok(Some(due_at))
    }
}

fn dedup(settings: &Settings, message: &Message, call_key: Option<IdempotencyKey>) -> Option<Dedup> {
    let (source, key) = match settings.dedup_by.as_ref()? {
        DedupSource::Tag(tag) => (source_name(tag), tag.value(message)),
        DedupSource::MessageId if call_key.is_some_and(|key| key.has_generated_ids) => ("", None),
        DedupSource::MessageId => ("", Some(message.id.as_str()).filter(|id| !id.is_empty())),
    };
    let key = key.map(key_hash).or(call_key.map(IdempotencyKey::hash))?;
    Some(Dedup { key: salted(key, source), window_ms: millis(settings.dedup_window()) })
}

/// Returns the key that a message holds in a queue with these settings.
pub(super) fn unique_key(settings: &Settings, message: &Message) -> Option<KeyHash> {
    let tag = settings.unique_by.as_ref()?;
    Some(salted(key_hash(tag.value(message)?), source_name(tag)))
}

fn source_name(tag: &Tag) -> &str {
    tag.name.as_deref().unwrap_or("<metadata>")
}

/// After a rule has named another tag, invoice 17 must not count as a duplicate of order 17. Stored keys depend on this sum.
fn salted(KeyHash([low, high]): KeyHash, source: &str) -> KeyHash {
    let salt = source.bytes().fold(0_u64, |sum, byte| sum.wrapping_mul(257).wrapping_add(byte.into()));
    KeyHash([low ^ salt, high])
}

/// Returns the order that a queue's rule gives a message with this priority. Until every member
/// `has_full_keys`, a key is short and serves only `orderBy`.
pub(super) fn order(settings: &Settings, message: &Message, priority: u8, has_full_keys: bool) -> DeliveryOrder {
    let value = settings.key_by().and_then(|tag| tag.value(message));
    let key = || queue_key(value.unwrap_or_default());

    if value.is_some() && matches!(settings.order, Some(OrderSource::Key(_))) {
        DeliveryOrder::Key(if has_full_keys { key() } else { key().shortened() })
    } else if settings.fair_by.is_some() && has_full_keys {
        DeliveryOrder::Fair { key: key(), priority: priority.min(MAX_RULE_PRIORITY) }
    } else if priority > 0 {
        DeliveryOrder::Priority(priority)
    } else {
        DeliveryOrder::Arrival
    }
}

/// Returns the priority by the queue's rule, or else the level that its declaration gives to the `stated` one.
pub(super) fn priority(settings: &Settings, message: &Message, stated: Option<u8>) -> Result<u8, Error> {
    let Some(OrderSource::Priority(tag)) = &settings.order else {
        return Ok(settings.priorities.map_or(0, |priorities| priorities.level(stated)));
    };
    let Some(value) = tag.value(message) else { return Ok(0) };

    let priority = value.trim().parse().ok().filter(|priority| *priority <= MAX_RULE_PRIORITY);
    priority.ok_or_else(|| {
        invalid_tag(tag, "priorityBy", value, &format!("is not a whole number from 0 to {MAX_RULE_PRIORITY}"))
    })
}

fn invalid_tag(Tag { name, rule }: &Tag, setting: &str, value: &str, problem: &str) -> Error {
    let value: String = value.chars().take(MAX_QUOTED_CHARS).collect();
    let source = name.as_ref().map_or_else(|| "metadata".to_owned(), |name| format!("tag {name}"));
    Error::InvalidTag(format!("invalid {source} ({setting} in the rule for {rule}): {value:?} {problem}"))
}

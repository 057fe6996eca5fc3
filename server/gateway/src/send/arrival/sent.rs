//! Messages that are sent: the channel's rules and the message's tags become the delay, the TTL and the options of its
//! publish operation.

use std::collections::BTreeMap;
use std::time::Duration;

use kubemq_broker::limits::MAX_PRIORITY;
use kubemq_broker::{Dedup, DeliveryOrder, KeyHash, Kind, Operation, PublishOptions, Stored};
use kubemq_formats::Message;
use kubemq_policy::rules::{DedupSource, OrderSource, Settings, Tag};
use kubemq_proto::validate::QueueLimits;

use super::dead_letter::is_from_queue;
use super::{Arrivals, PublishPlan, millis};
use crate::idempotency::key_hash;
use crate::{Error, IdempotencyKey};

/// How many characters of a malformed value an error repeats.
const MAX_QUOTED_CHARS: usize = 64;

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
        mut plan: PublishPlan,
    ) -> Result<PublishPlan, Error> {
        let mut options = PublishOptions { dedup: dedup(settings, message, call_key), ..PublishOptions::default() };
        if kind == Kind::Queue {
            options.due_at = self.due_at(settings, message)?;
            plan.expiration = settings.cap_expiration(plan.expiration);
            plan.max_bytes = settings.max_bytes;
            options.order = order(settings, &message.tags)?;

            // A message that is rescheduled to a past time must still replace its predecessor.
            let is_scheduled = options.due_at.is_some() || !plan.delay.is_zero();
            let delay_key = if is_scheduled { settings.delay_key.as_ref() } else { None };
            options.delay_key = delay_key.and_then(|tag| tag.value(&message.tags)).map(key_hash);

            if !settings.drops_oldest {
                options.max_messages = settings.max_messages;
                options.max_bytes = settings.max_bytes;
            }
        }

        if options == PublishOptions::default() {
            return Ok(plan);
        }
        if options.adds_keys() && self.0.status.index_memory().is_full_of_keys() {
            return Err(Error::TooManyKeys);
        }

        Ok(PublishPlan { options: Some(options), ..plan })
    }

    /// Exempts `publish` from de-duplication if it would be a duplicate of the held message that it replaces, which is
    /// in the queue `held_in` and at `stored` in the log. That covers this queue, the one that the message was sent to,
    /// and the one that a binding dead-lettered it from.
    pub(crate) async fn exempt_replacement(&self, publish: &mut Operation, held_in: &str, stored: Option<Stored>) {
        let Operation::Publish { channel, options: Some(options), .. } = publish else { return };
        let Some(key) = options.dedup.map(|dedup| dedup.key) else { return };
        let Some(stored) = stored else { return };

        let queue = channel.as_str();
        let is_own_key = match self.read_sent(stored).await {
            Some(replaced) => {
                let message = &replaced.message;
                let was_here = held_in == queue || message.channel == queue || is_from_queue(message, queue);
                let settings = self.0.rules.resolve(Kind::Queue, queue);
                was_here
                    && settings.and_then(|settings| dedup(&settings, message, None)).is_some_and(|it| it.key == key)
            }
            // In doubt, a duplicate is better than a lost message.
            None => true,
        };

        if is_own_key {
            options.dedup = None;
        }
    }

    /// Returns the time until a cluster time, which is zero if that has passed.
    fn time_until(&self, time: u64) -> Duration {
        Duration::from_nanos(time.saturating_sub(self.0.time.now().0))
    }

    /// Returns a message's `deliverAt` in cluster time. All nodes have the same clock offset, and so the same result.
    pub(in crate::send) fn due_at(&self, settings: &Settings, message: &Message) -> Result<Option<u64>, Error> {
        let Some((tag, value)) = settings.deliver_at.as_ref().and_then(|tag| Some((tag, tag.value(&message.tags)?)))
        else {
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
        DedupSource::Tag(tag) => (tag.name.as_str(), tag.value(&message.tags)),
        DedupSource::MessageId if call_key.is_some_and(|key| key.has_generated_ids) => ("", None),
        DedupSource::MessageId => ("", Some(message.id.as_str()).filter(|id| !id.is_empty())),
    };
    let KeyHash([low, high]) = key.map(key_hash).or(call_key.map(IdempotencyKey::hash))?;
    // After a change of `dedupBy`, invoice 17 must not count as a duplicate of order 17. Stored keys depend on this sum.
    let salt = source.bytes().fold(0_u64, |sum, byte| sum.wrapping_mul(257).wrapping_add(byte.into()));
    Some(Dedup { key: KeyHash([low ^ salt, high]), window_ms: millis(settings.dedup_window()) })
}

/// Returns the key or the priority that a queue's rule gives a message with these tags.
pub(super) fn order(settings: &Settings, tags: &BTreeMap<String, String>) -> Result<DeliveryOrder, Error> {
    let Some(source @ (OrderSource::Key(tag) | OrderSource::Priority(tag))) = &settings.order else {
        return Ok(DeliveryOrder::Arrival);
    };
    let Some(value) = tag.value(tags) else { return Ok(DeliveryOrder::Arrival) };
    if matches!(source, OrderSource::Key(_)) {
        // 32 bits are all that a message has room for.
        return Ok(DeliveryOrder::Key(key_hash(value).0[0] as u32));
    }
    match value.trim().parse() {
        Ok(0) => Ok(DeliveryOrder::Arrival),
        Ok(priority @ ..=MAX_PRIORITY) => Ok(DeliveryOrder::Priority(priority)),
        _ => Err(invalid_tag(tag, "priorityBy", value, &format!("is not a whole number from 0 to {MAX_PRIORITY}"))),
    }
}

fn invalid_tag(Tag { name, rule }: &Tag, setting: &str, value: &str, problem: &str) -> Error {
    let value: String = value.chars().take(MAX_QUOTED_CHARS).collect();
    Error::InvalidTag(format!("invalid tag {name} ({setting} in the rule for {rule}): {value:?} {problem}"))
}

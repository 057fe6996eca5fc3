//! The settings that rules give a channel, and the parser for each.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::Kind;
use kubemq_broker::limits::MAX_NAME_BYTES;
use kubemq_formats::Message;
use kubemq_formats::names::{default_dead_letter_queue, forward_queue};
use kubemq_proto::amqp::json_tag;
use kubemq_proto::validate::MANAGEMENT_CHANNEL;
use kubemq_runtime::Random;
use kubemq_schema::quantities;
use serde_json::Value;

use super::arguments::{Priorities, ReadyBounds};
use super::delivery::{DeliveryLimits, Rate};
use super::rule::{check_pattern, precedence};
use crate::filter::Filter;
use crate::pattern_list::PatternList;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// The prefix of the groups in which a binding without a `group` moves between nodes. No filter applies to them.
const OWNER_GROUP_PREFIX: &str = "kubemq-owner-";

/// The longest backoff.
pub const MAX_BACKOFF: Duration = DAY;
/// The longest de-duplication window.
pub const MAX_DEDUP_WINDOW: Duration = DAY;
/// The longest processing timeout.
pub const MAX_PROCESSING_TIMEOUT: Duration = DAY.saturating_mul(7);
/// The longest lease.
pub const MAX_LEASE: Duration = DAY;
/// The longest `batchWait`.
pub const MAX_BATCH_WAIT: Duration = DAY;
/// The highest `maxDelay`.
pub const MAX_DELAY: Duration = DAY.saturating_mul(366);

const DEFAULT_DEDUP_WINDOW: Duration = Duration::from_secs(120);
const DEFAULT_BACKOFF: Backoff = Backoff { first: Duration::from_secs(1), factor: 2.0, max: Duration::from_secs(300) };

/// Stands for the channel's own name in `deadLetterQueue`.
pub(super) const CHANNEL_PLACEHOLDER: &str = "{channel}";

/// The setting that lists the settings which a channel does not take from less specific rules.
pub(super) const WITHOUT: &str = "without";

const QUEUES: &[Kind] = &[Kind::Queue];
const STORED: &[Kind] = &[Kind::Queue, Kind::EventsStore];

/// The name of each setting, and the kinds of channels that can have it.
pub const SETTINGS: [(&str, &[Kind]); 31] = [
    ("maxReceiveCount", QUEUES),
    ("deadLetterQueue", QUEUES),
    ("onReceiveLimit", QUEUES),
    ("maxAge", STORED),
    ("onExpiry", QUEUES),
    ("maxMessages", STORED),
    ("maxBytes", STORED),
    ("overflow", QUEUES),
    ("maxDelay", QUEUES),
    ("backoff", QUEUES),
    ("processingTimeout", QUEUES),
    ("batchWait", QUEUES),
    ("dedupBy", STORED),
    ("dedupWindow", STORED),
    ("uniqueBy", QUEUES),
    ("orderBy", QUEUES),
    ("priorityBy", QUEUES),
    ("fairBy", QUEUES),
    ("maxInFlight", QUEUES),
    ("maxInFlightPerKey", QUEUES),
    ("maxMessagesPerKey", QUEUES),
    ("maxDeliveryRate", QUEUES),
    ("maxDeliveryRatePerKey", QUEUES),
    ("lease", QUEUES),
    ("deliverAt", QUEUES),
    ("delayKey", QUEUES),
    ("compactBy", &[Kind::EventsStore]),
    ("offloadAfter", &[Kind::EventsStore]),
    ("startPosition", &[Kind::EventsStore]),
    ("filters", &[Kind::Events, Kind::EventsStore]),
    ("without", &[Kind::Queue, Kind::EventsStore, Kind::Events]),
];

/// The merged settings of one channel. What neither a rule nor an argument sets is `None`, false or empty.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Settings {
    /// `maxReceiveCount`.
    pub max_receive_count: Option<u32>,
    /// `deadLetterQueue`, with the channel's name filled in.
    pub dead_letter_queue: Option<Arc<str>>,
    /// Whether `onReceiveLimit` is `drop`, if it is set.
    pub drops_at_receive_limit: Option<bool>,
    /// `maxAge`.
    pub max_age: Option<Duration>,
    /// Whether `onExpiry` is `dead_letter`.
    pub dead_letters_expired: bool,
    /// `maxMessages`.
    pub max_messages: Option<u64>,
    /// `maxBytes`.
    pub max_bytes: Option<u64>,
    /// Whether `overflow` is `drop_oldest`.
    pub drops_oldest: bool,
    /// `maxDelay`.
    pub max_delay: Option<Duration>,
    /// `backoff`.
    pub backoff: Option<Backoff>,
    /// `processingTimeout`.
    pub processing_timeout: Option<Duration>,
    /// `batchWait`.
    pub batch_wait: Option<Duration>,
    /// `dedupBy`.
    pub dedup_by: Option<DedupSource>,
    dedup_window: Option<Duration>,
    /// `uniqueBy`.
    pub unique_by: Option<Tag>,
    /// `orderBy` or `priorityBy`, whichever the more specific rule has.
    pub order: Option<OrderSource>,
    /// `fairBy`.
    pub fair_by: Option<Tag>,
    /// `maxInFlight`, `maxDeliveryRate`, and the same for each key.
    pub delivery_limits: DeliveryLimits,
    /// `maxMessagesPerKey`.
    pub max_messages_per_key: Option<u64>,
    /// `lease`.
    pub lease: Option<Duration>,
    /// `deliverAt`.
    pub deliver_at: Option<Tag>,
    /// `delayKey`.
    pub delay_key: Option<Tag>,
    /// `compactBy`.
    pub compact_by: Option<Tag>,
    /// `offloadAfter`, which is `Some(None)` if it is `off`.
    pub offload_after: Option<Option<Duration>>,
    /// `startPosition`.
    pub start_position: StartPolicy,
    /// The priorities that the queue was declared with. `priorityBy` wins over them.
    pub priorities: Option<Priorities>,
    /// The bounds that the queue was declared with, if its oldest messages make way.
    pub ready_bounds: Option<ReadyBounds>,
    /// Whether the queue was declared to move every message that dies to its forward queue.
    pub forwards: bool,
    /// `filters` by group pattern. A filter wins over those after it.
    filters: PatternList<Arc<Filter>>,
}

/// Whether a subscriber's start position or its saved offset wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StartPolicy {
    /// The saved offset, unless a subscriber without a group resumes at an earlier sequence.
    #[default]
    Auto,
    /// The start position. A member of a group can only resume at an earlier sequence.
    Requested,
    /// The saved offset.
    Saved,
}

/// A tag to which a rule gives a meaning, or the metadata in its place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tag {
    /// The name of the tag, or `None` for the metadata.
    pub name: Option<String>,
    /// The pattern of the rule.
    pub rule: Arc<str>,
}

/// Where the de-duplication key of a message comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DedupSource {
    /// A tag.
    Tag(Tag),
    /// The message id, if the sender gave one.
    MessageId,
}

/// The tag that decides the delivery order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OrderSource {
    /// Messages with the same value are delivered one at a time.
    Key(Tag),
    /// The value is a priority.
    Priority(Tag),
}

/// How long a message waits after a failed delivery.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Backoff {
    first: Duration,
    factor: f64,
    max: Duration,
}

impl Backoff {
    /// Returns the delay after the delivery with this number, starting at 1, has failed. It excludes the random part.
    #[must_use]
    pub fn after(self, delivery: u32) -> Duration {
        let growth = self.factor.powi(i32::try_from(delivery.saturating_sub(1)).unwrap_or(i32::MAX));
        Duration::try_from_secs_f64(self.first.as_secs_f64() * growth).map_or(self.max, |delay| delay.min(self.max))
    }

    /// Like [`Self::after`], plus up to a fifth. That keeps messages that failed together from being retried together.
    #[must_use]
    pub fn with_jitter(self, delivery: u32, random: &Random) -> Duration {
        let millis = u64::try_from(self.after(delivery).as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
        Duration::from_millis(millis.saturating_add(random.below(millis / 5 + 1)))
    }
}

impl Tag {
    /// Returns the tag's value in a message, or else that of an AMQP header of its name, such as a number. An empty
    /// value counts as missing.
    #[must_use]
    pub fn value<'a>(&self, message: &'a Message) -> Option<&'a str> {
        let header = |name: &str| message.tags.get(&json_tag(name)).filter(|json| *json != "null");
        let value = match &self.name {
            Some(name) => message.tags.get(name).or_else(|| header(name))?,
            None => &message.metadata,
        };

        Some(value.as_str()).filter(|value| !value.is_empty())
    }
}

impl Settings {
    /// Returns `dedupWindow` or its default.
    #[must_use]
    #[inline]
    pub fn dedup_window(&self) -> Duration {
        self.dedup_window.unwrap_or(DEFAULT_DEDUP_WINDOW)
    }

    /// Returns the tags that can change how a queue message is stored.
    #[inline]
    pub fn tags_on_arrival(&self) -> impl Iterator<Item = &Tag> {
        let dedup = if let Some(DedupSource::Tag(tag)) = &self.dedup_by { Some(tag) } else { None };
        let order = self.order.as_ref().map(|(OrderSource::Key(tag) | OrderSource::Priority(tag))| tag);

        let others = [&self.fair_by, &self.unique_by, &self.deliver_at, &self.delay_key];
        [dedup, order].into_iter().flatten().chain(others.into_iter().flatten())
    }

    /// Returns whether any setting reads the metadata in place of a tag.
    pub(super) fn reads_metadata(&self) -> bool {
        self.tags_on_arrival().chain(&self.compact_by).any(|tag| tag.name.is_none())
    }

    /// Returns the tag that holds the key of a message. If two rules disagree, `orderBy` wins, because order is a promise.
    #[must_use]
    #[inline]
    pub fn key_by(&self) -> Option<&Tag> {
        if let Some(OrderSource::Key(tag)) = &self.order { Some(tag) } else { self.fair_by.as_ref() }
    }

    /// Returns the queue that takes every message that dies in `queue`, if it has one.
    #[must_use]
    #[inline]
    pub fn forward_queue(&self, queue: &str) -> Option<Arc<str>> {
        self.forwards.then(|| forward_queue(queue).into())
    }

    /// Returns the queue that the expired messages of `queue` are moved to, or `None` if they are dropped.
    #[must_use]
    #[inline]
    pub fn expiry_queue(&self, queue: &str) -> Option<Arc<str>> {
        if self.forwards {
            return self.forward_queue(queue);
        }

        let named = self.dead_letter_queue.clone();
        self.dead_letters_expired.then(|| named.unwrap_or_else(|| default_dead_letter_queue(queue).into()))
    }

    /// Applies `maxAge` to the TTL of a queue message, where zero means that it never expires.
    #[must_use]
    #[inline]
    pub fn cap_expiration(&self, ttl: Duration) -> Duration {
        match self.max_age {
            Some(max) if ttl.is_zero() || ttl > max => max,
            _ => ttl,
        }
    }

    /// Returns whether nothing but a consumer moves a message out of the queue, or keeps one from entering it.
    #[must_use]
    #[inline]
    pub fn has_no_ttl_bound_or_forwarding(&self) -> bool {
        let has_bound = self.max_messages.or(self.max_bytes).is_some() || self.ready_bounds.is_some();

        self.max_age.is_none() && !has_bound && !self.forwards
    }

    /// Returns whether any group has a filter.
    #[must_use]
    #[inline]
    pub fn has_filters(&self) -> bool {
        !self.filters.is_empty()
    }

    /// Returns the filter of a group. A subscriber without a group has none.
    #[must_use]
    pub fn filter_for(&self, group: &str) -> Option<&Arc<Filter>> {
        let is_chosen = !group.is_empty() && !group.starts_with(OWNER_GROUP_PREFIX);

        self.filters.first_match(group).filter(|_| is_chosen).map(|(_, filter)| filter)
    }

    /// Parses the setting `name` of the rule with this `kind` and `pattern`. The error says which values are allowed.
    pub(super) fn set(&mut self, kind: Kind, pattern: &Arc<str>, name: &str, value: &Value) -> Result<(), String> {
        let tag = || tag(value, pattern);
        let millisecond = Duration::from_millis(1);
        let second = Duration::from_secs(1);

        match name {
            "maxReceiveCount" => self.max_receive_count = u32::try_from(count(value, i32::MAX as u64)?).ok(),
            "deadLetterQueue" => self.dead_letter_queue = Some(dead_letter_queue(&text(value)?)?),
            "onReceiveLimit" => self.drops_at_receive_limit = Some(is_second_choice(value, ["dead_letter", "drop"])?),
            "maxAge" => self.max_age = Some(duration(value, second..=DAY.saturating_mul(36_600))?),
            "onExpiry" => self.dead_letters_expired = is_second_choice(value, ["drop", "dead_letter"])?,
            "maxMessages" => self.max_messages = Some(count(value, i64::MAX as u64)?),
            "maxBytes" => self.max_bytes = Some(size(value)?),
            "overflow" => self.drops_oldest = is_second_choice(value, ["reject", "drop_oldest"])?,
            "maxDelay" => self.max_delay = Some(duration(value, Duration::ZERO..=MAX_DELAY)?),
            "backoff" => self.backoff = Some(backoff(value)?),
            "processingTimeout" => self.processing_timeout = Some(duration(value, second..=MAX_PROCESSING_TIMEOUT)?),
            "batchWait" => self.batch_wait = Some(duration(value, Duration::ZERO..=MAX_BATCH_WAIT)?),
            "dedupBy" if value == "message_id" && kind == Kind::Queue => self.dedup_by = Some(DedupSource::MessageId),
            "dedupBy" if value == "message_id" => {
                return Err("stored events need a tag, such as tags.request, because some SDKs reuse event ids".into());
            }
            "dedupBy" if kind == Kind::Queue => {
                self.dedup_by = Some(DedupSource::Tag(tag().map_err(|problem| problem + ", or use message_id")?));
            }
            "dedupBy" => self.dedup_by = Some(DedupSource::Tag(tag()?)),
            "dedupWindow" => self.dedup_window = Some(duration(value, millisecond..=MAX_DEDUP_WINDOW)?),
            "uniqueBy" => self.unique_by = Some(tag()?),
            "orderBy" => self.order = Some(OrderSource::Key(tag()?)),
            "priorityBy" => self.order = Some(OrderSource::Priority(tag()?)),
            "fairBy" => self.fair_by = Some(tag()?),
            "maxInFlight" => self.delivery_limits.max_in_flight = Some(count(value, i32::MAX as u64)?),
            "maxInFlightPerKey" => self.delivery_limits.max_in_flight_per_key = Some(count(value, i32::MAX as u64)?),
            "maxMessagesPerKey" => self.max_messages_per_key = Some(count(value, i64::MAX as u64)?),
            "maxDeliveryRate" => self.delivery_limits.rate = Some(Rate::parse(&text(value)?)?),
            "maxDeliveryRatePerKey" => self.delivery_limits.rate_per_key = Some(Rate::parse(&text(value)?)?),
            "lease" => self.lease = Some(duration(value, second..=MAX_LEASE)?),
            "deliverAt" => self.deliver_at = Some(tag()?),
            "delayKey" => self.delay_key = Some(tag()?),
            "compactBy" => self.compact_by = Some(tag()?),
            "offloadAfter" => self.offload_after = Some(offload_after(value)?),
            "startPosition" => self.start_position = start_policy(value)?,
            "filters" => self.filters = filters(value)?,
            // It decides which settings are merged, and is none of them.
            WITHOUT => {}
            _ => return Err("unknown setting".into()),
        }
        Ok(())
    }

    /// Fills in the channel's name. If the dead-letter queue's name would be too long, the end of the channel's name is
    /// left out.
    pub(super) fn for_channel(self: &Arc<Self>, channel: &str) -> Arc<Self> {
        let Some(template) = self.dead_letter_queue.as_ref().filter(|it| it.contains(CHANNEL_PLACEHOLDER)) else {
            return Arc::clone(self);
        };

        let room = MAX_NAME_BYTES + CHANNEL_PLACEHOLDER.len() - template.len();
        let channel = channel.get(..channel.floor_char_boundary(room)).unwrap_or_default();
        let queue = template.replace(CHANNEL_PLACEHOLDER, channel.trim_end_matches('.'));

        Arc::new(Self { dead_letter_queue: Some(queue.into()), ..Self::clone(self) })
    }
}

/// Parses how long a message is postponed. A wait of more than [`MAX_BACKOFF`] is shortened to that.
///
/// # Errors
///
/// What is wrong with the text.
pub fn parse_wait(text: &str) -> Result<Duration, String> {
    let has_unit = text.parse::<f64>().is_err();

    match quantities::duration(text, "seconds") {
        // The wait often comes from a third party, whose longer one is no mistake of the consumer.
        Ok(wait) if has_unit => Ok(wait.min(MAX_BACKOFF)),
        Err(quantities::QuantityError::TooLong(_)) if has_unit => Ok(MAX_BACKOFF),
        _ => duration(&text.into(), Duration::ZERO..=MAX_BACKOFF),
    }
}

fn text(value: &Value) -> Result<String, String> {
    match value {
        Value::String(text) => Ok(text.trim().to_owned()),
        Value::Number(number) => Ok(number.to_string()),
        Value::Null => Err("the value is missing".into()),
        other => Err(format!("{other} is not a single text or number")),
    }
}

fn tag(value: &Value, rule: &Arc<str>) -> Result<Tag, String> {
    let text = text(value)?;
    match text.strip_prefix("tags.") {
        Some(name) if !name.is_empty() => Ok(Tag { name: Some(name.to_owned()), rule: Arc::clone(rule) }),
        None if text == "metadata" => Ok(Tag { name: None, rule: Arc::clone(rule) }),
        _ => Err(format!("{text:?} does not name a tag: write tags.NAME or metadata")),
    }
}

fn offload_after(value: &Value) -> Result<Option<Duration>, String> {
    // Some YAML tools turn `off` into false.
    if value == "off" || value.as_bool() == Some(false) {
        return Ok(None);
    }

    let age = duration(value, Duration::from_secs(1)..=DAY.saturating_mul(365));
    age.map(Some).map_err(|problem| problem + "; to keep the events on the disks, use off")
}

fn count(value: &Value, max: u64) -> Result<u64, String> {
    let text = text(value)?;
    let count = quantities::integer(&text, "messages").ok().filter(|count| (1..=max).contains(count));
    count.ok_or_else(|| format!("{text:?} is not a whole number from 1 to {max}"))
}

fn size(value: &Value) -> Result<u64, String> {
    Some(quantities::size(&text(value)?)?).filter(|bytes| *bytes > 0).ok_or_else(|| "must be at least 1 byte".into())
}

fn duration(value: &Value, allowed: RangeInclusive<Duration>) -> Result<Duration, String> {
    let text = text(value)?;
    // Other brokers read a bare number as milliseconds, and KubeMQ as seconds or minutes.
    if text != "0" && text.parse::<f64>().is_ok() {
        return Err(format!("{text} needs a unit: write {text}ms, {text}s, {text}m, {text}h or {text}d"));
    }
    let min = allowed.start();
    let days = allowed.end().as_secs() / DAY.as_secs();
    let duration = quantities::duration(&text, "seconds")
        .map_err(|_| format!("{text:?} is not a duration of up to {days}d, such as 90s, 15m, 12h or 1h30m"))?;
    if allowed.contains(&duration) { Ok(duration) } else { Err(format!("{text} is not between {min:?} and {days}d")) }
}

fn start_policy(value: &Value) -> Result<StartPolicy, String> {
    match text(value)?.as_str() {
        "auto" => Ok(StartPolicy::Auto),
        "requested" => Ok(StartPolicy::Requested),
        "saved" => Ok(StartPolicy::Saved),
        other => Err(format!("{other:?} is not one of auto, requested, saved")),
    }
}

fn is_second_choice(value: &Value, [first, second]: [&str; 2]) -> Result<bool, String> {
    match text(value)? {
        text if text == first || text == second => Ok(text == second),
        text => Err(format!("{text:?} is not one of {first}, {second}")),
    }
}

fn dead_letter_queue(template: &str) -> Result<Arc<str>, String> {
    let name = template.replacen(CHANNEL_PLACEHOLDER, "x", 1);
    let is_valid = check_pattern(&name).is_ok() && !name.contains(['*', '>', '{', '}']) && name != MANAGEMENT_CHANNEL;
    if !is_valid || template == CHANNEL_PLACEHOLDER {
        return Err(format!(
            "{template:?} is not the name of another queue, such as dead or {CHANNEL_PLACEHOLDER}.dead"
        ));
    }
    Ok(template.into())
}

fn backoff(value: &Value) -> Result<Backoff, String> {
    let Value::Object(fields) = value else {
        return Err(format!("{value} is not of the form {{first: 1s, factor: 2, max: 5m}}"));
    };
    let delay = |value: &Value| duration(value, Duration::from_millis(1)..=MAX_BACKOFF);
    let factor = |value: &Value| {
        let factor = text(value)?.parse::<f64>().ok().filter(|factor| (1.0..=100.0).contains(factor));
        factor.ok_or_else(|| format!("{value} is not a number from 1 to 100"))
    };
    let mut backoff = DEFAULT_BACKOFF;
    for (name, value) in fields {
        let parsed = match name.as_str() {
            "first" => delay(value).map(|first| backoff.first = first),
            "factor" => factor(value).map(|factor| backoff.factor = factor),
            "max" => delay(value).map(|max| backoff.max = max),
            _ => Err("not one of first, factor, max".to_owned()),
        };
        parsed.map_err(|problem| format!("{name}: {problem}"))?;
    }
    if backoff.max >= backoff.first {
        Ok(backoff)
    } else if !fields.contains_key("max") {
        Ok(Backoff { max: backoff.first, ..backoff })
    } else {
        Err(format!("max must be at least first, which is {:?}", backoff.first))
    }
}

fn filters(value: &Value) -> Result<PatternList<Arc<Filter>>, String> {
    let Value::Object(by_group) = value else {
        return Err(format!("{value} is not of the form {{GROUP: {{tags.NAME: VALUE}}}}"));
    };
    let mut filters = Vec::with_capacity(by_group.len());
    for (group, conditions) in by_group {
        check_pattern(group)?;
        let Value::Object(conditions) = conditions else {
            return Err(format!("{group}: {conditions} is not of the form {{tags.NAME: VALUE}}"));
        };
        if let Some(field) = ["origin", "reason", "cause"].into_iter().find(|field| conditions.contains_key(*field)) {
            return Err(format!("{group}: only dead letters have `{field}`: use `tags.NAME`, `id` or `metadata`"));
        }
        let conditions: BTreeMap<String, Value> = conditions.clone().into_iter().collect();
        let filter = Filter::try_from(conditions).map_err(|error| format!("{group}: {error}"))?;
        filters.push((group.clone(), Arc::new(filter)));
    }
    filters.sort_by(|(one, _), (other, _)| precedence(one).cmp(&precedence(other)));
    Ok(filters.into())
}

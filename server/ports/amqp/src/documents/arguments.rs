//! What the arguments of a queue or a consumer mean. An `x-` argument that would have no effect is rejected.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use kubemq_policy::rules::{Priorities, QueueArguments};
use kubemq_proto::amqp::{Table, Value};

use super::QueueDeclaration;
use crate::exception::{Code, Exception, shown};

/// The longest time that an argument or a message may state: ten years.
const MAX_MILLIS: u64 = 315_360_000_000;
/// The TTL in place of zero. It lets a waiting consumer get the message.
const SHORTEST_TTL_MILLIS: u64 = 100;
/// How often a quorum queue delivers a message again, unless it has `x-delivery-limit`.
const QUORUM_DELIVERY_LIMIT: i64 = 20;
/// The max size of the name of an exchange, or of a routing key.
const MAX_SHORT_STRING_BYTES: usize = 255;

const QUEUE_TYPE: &str = "x-queue-type";

/// The arguments of a queue that have an effect.
const KNOWN: [&str; 13] = [
    "x-message-ttl",
    "x-expires",
    "x-max-length",
    "x-max-length-bytes",
    "x-overflow",
    "x-delivery-limit",
    "x-max-priority",
    "x-consumer-timeout",
    "x-single-active-consumer",
    "x-dead-letter-exchange",
    "x-dead-letter-routing-key",
    "x-dead-letter-strategy",
    QUEUE_TYPE,
];

/// Arguments about where and how RabbitMQ stores a queue, whose effect a client cannot observe.
const HINTS: [&str; 9] = [
    "x-queue-mode",
    "x-queue-version",
    "x-queue-leader-locator",
    "x-queue-master-locator",
    "x-quorum-initial-group-size",
    "x-quorum-target-group-size",
    "x-max-in-memory-length",
    "x-max-in-memory-bytes",
    "x-ha-policy",
];

/// The meaning of a queue's arguments.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Declared {
    /// What the rules enforce.
    pub rules: QueueArguments,
    /// After how long without use the queue is deleted.
    pub expires: Option<Duration>,
    pub has_single_active_consumer: bool,
    /// Whether redeliveries have the header `x-delivery-count`.
    pub counts_deliveries: bool,
    pub dead_letter_exchange: Option<DeadLetterExchange>,
}

/// Where a queue's dead letters are published.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DeadLetterExchange {
    pub exchange: Bytes,
    pub routing_key: Option<Bytes>,
    /// Whether one that reaches no queue is kept as our own dead letter.
    pub keeps_unroutable: bool,
}

impl Declared {
    pub(super) fn parse(declaration: &QueueDeclaration, queue: &str) -> Result<Self, Exception> {
        let arguments = Arguments { tables: [&declaration.arguments, &declaration.defaults], queue };
        let is_accepted = |name: &[u8]| KNOWN.iter().chain(&HINTS).any(|known| known.as_bytes() == name);
        for (name, _) in arguments.tables.into_iter().flat_map(Table::iter) {
            if name.starts_with(b"x-") && !is_accepted(name) {
                return Err(unsupported(name, queue));
            }
        }

        let is_quorum = arguments.choice(QUEUE_TYPE, &["classic", "quorum"])? == Some("quorum");
        if is_quorum {
            check_quorum_queue(declaration, queue)?;
        }

        let max_priority = arguments.number("x-max-priority", 0, u8::MAX.into())?;
        let max_priority = max_priority.and_then(|max| u8::try_from(max).ok()).filter(|max| *max > 0);
        let max_messages = arguments.number("x-max-length", 0, u64::MAX)?;
        let max_bytes = arguments.number("x-max-length-bytes", 0, u64::MAX)?;
        let rejects = arguments.choice("x-overflow", &["drop-head", "reject-publish"])? == Some("reject-publish");
        let limit = arguments.integer("x-delivery-limit")?.or(is_quorum.then_some(QUORUM_DELIVERY_LIMIT));
        let dead_letter_exchange = arguments.dead_letter_exchange()?;

        let rules = QueueArguments {
            max_age_ms: arguments.number("x-message-ttl", 0, MAX_MILLIS)?.map(Self::ttl_millis),
            max_messages,
            max_bytes,
            drops_oldest: !rejects && max_messages.or(max_bytes).is_some(),
            // A negative limit means none.
            max_receive_count: limit.and_then(|limit| u32::try_from(limit).ok()?.checked_add(1)),
            priorities: max_priority.map(Priorities::UpTo).or(is_quorum.then_some(Priorities::Two)),
            processing_timeout_ms: arguments.number("x-consumer-timeout", 1, MAX_MILLIS)?,
            forwards: dead_letter_exchange.is_some(),
        };
        Ok(Self {
            rules,
            expires: arguments.number("x-expires", 1, MAX_MILLIS)?.map(Duration::from_millis),
            has_single_active_consumer: arguments.switch("x-single-active-consumer")?,
            counts_deliveries: limit.is_some(),
            dead_letter_exchange,
        })
    }

    /// Returns whether an argument must be the same in every declaration.
    pub(crate) fn is_compared(name: &[u8]) -> bool {
        name != QUEUE_TYPE.as_bytes() && KNOWN.iter().any(|known| known.as_bytes() == name)
    }

    /// Reads the property `expiration` of a message.
    pub(crate) fn message_ttl(expiration: &[u8]) -> Result<Duration, Exception> {
        let millis = str::from_utf8(expiration).ok().and_then(|text| text.parse().ok());
        let millis = millis.filter(|millis| *millis <= MAX_MILLIS).ok_or_else(|| {
            let remedy = format!("it must be a number of milliseconds from 0 to {MAX_MILLIS}");
            Code::PreconditionFailed.because(format_args!("invalid expiration '{}': {remedy}", shown(expiration)))
        })?;

        Ok(Duration::from_millis(Self::ttl_millis(millis)))
    }

    fn ttl_millis(stated: u64) -> u64 {
        if stated == 0 { SHORTEST_TTL_MILLIS } else { stated }
    }
}

fn check_quorum_queue(declaration: &QueueDeclaration, queue: &str) -> Result<(), Exception> {
    let properties = [
        (declaration.exclusive, "property 'exclusive-owner'"),
        (declaration.auto_delete, "property 'auto-delete'"),
        (!declaration.durable, "property 'non-durable'"),
        (declaration.arguments.get("x-max-priority").is_some(), "arg 'x-max-priority'"),
    ];

    match properties.into_iter().find(|(is_set, _)| *is_set) {
        Some((_, what)) => Err(Code::PreconditionFailed.because(format_args!("invalid {what} for quorum {queue}"))),
        None => Ok(()),
    }
}

/// The arguments of one queue, and then its defaults.
struct Arguments<'a> {
    tables: [&'a Table; 2],
    queue: &'a str,
}

impl<'a> Arguments<'a> {
    fn values(&self, name: &'a str) -> impl Iterator<Item = &'a Value> {
        self.tables.into_iter().filter_map(|table| table.get(name))
    }

    fn invalid(&self, name: &str, remedy: impl fmt::Display) -> Exception {
        Code::PreconditionFailed.because(format_args!("invalid arg '{name}' for {}: {remedy}", self.queue))
    }

    fn integer(&self, name: &'a str) -> Result<Option<i64>, Exception> {
        let numbers: Option<Vec<i64>> = self.values(name).map(Value::as_integer).collect();

        Ok(numbers.ok_or_else(|| self.invalid(name, "it must be an integer"))?.into_iter().min())
    }

    fn number(&self, name: &'a str, min: u64, max: u64) -> Result<Option<u64>, Exception> {
        let Some(number) = self.integer(name)? else { return Ok(None) };

        match u64::try_from(number) {
            Ok(number) if number > max => Err(self.invalid(name, format_args!("it must be at most {max}"))),
            Ok(number) if number >= min => Ok(Some(number)),
            _ => Err(self.invalid(name, format_args!("it must be at least {min}"))),
        }
    }

    fn switch(&self, name: &'a str) -> Result<bool, Exception> {
        match self.values(name).next() {
            None => Ok(false),
            Some(Value::Bool(is_on)) => Ok(*is_on),
            Some(_) => Err(self.invalid(name, "it must be a boolean")),
        }
    }

    fn text(&self, name: &'a str) -> Result<Option<Bytes>, Exception> {
        match self.values(name).next() {
            None => Ok(None),
            Some(Value::Text(text)) if text.len() <= MAX_SHORT_STRING_BYTES => Ok(Some(text.clone())),
            Some(_) => {
                Err(self.invalid(name, format_args!("it must be a string of up to {MAX_SHORT_STRING_BYTES} bytes")))
            }
        }
    }

    fn choice(&self, name: &'a str, choices: &[&'static str]) -> Result<Option<&'static str>, Exception> {
        let Some(text) = self.text(name)? else { return Ok(None) };
        let unknown =
            || self.invalid(name, format!("'{}' is not supported; use {}", shown(&text), choices.join(" or ")));

        choices.iter().find(|choice| text == **choice).copied().ok_or_else(unknown).map(Some)
    }

    fn dead_letter_exchange(&self) -> Result<Option<DeadLetterExchange>, Exception> {
        let routing_key = self.text("x-dead-letter-routing-key")?;
        let strategy = self.choice("x-dead-letter-strategy", &["at-most-once", "at-least-once"])?;
        let keeps_unroutable = strategy == Some("at-least-once");

        match self.text("x-dead-letter-exchange")? {
            Some(exchange) => Ok(Some(DeadLetterExchange { exchange, routing_key, keeps_unroutable })),
            None if routing_key.is_none() => Ok(None),
            None => Err(self.invalid("x-dead-letter-routing-key", "it needs x-dead-letter-exchange")),
        }
    }
}

/// Checks the arguments of `basic.consume`.
pub(crate) fn check_consumer_arguments(arguments: &Table, queue: &str) -> Result<(), Exception> {
    for (name, value) in arguments.iter() {
        let is_default_priority = name == "x-priority" && value.as_integer() == Some(0);
        // A change of leader never cancels a consumer, and loses none of its acknowledgments.
        let has_no_effect = is_default_priority || name == "x-cancel-on-ha-failover";

        if name.starts_with(b"x-") && !has_no_effect {
            return Err(unsupported(name, queue));
        }
    }
    Ok(())
}

pub(super) fn unsupported(name: &[u8], subject: &str) -> Exception {
    let name = shown(name);

    Code::PreconditionFailed.because(format_args!("invalid arg '{name}' for {subject}: it is not supported; remove it"))
}

/// Returns the name of a compared argument that differs, with its two values as text. The width of an integer does not count.
pub(crate) fn first_difference(
    received: &Table,
    current: &Table,
    is_compared: fn(&[u8]) -> bool,
) -> Option<(String, [String; 2])> {
    let names = received.iter().chain(current.iter()).map(|(name, _)| name).filter(|name| is_compared(name));
    let text = |value: Option<&Value>| value.map_or_else(|| "none".to_owned(), |value| value.to_json().to_string());

    names.map(|name| shown(name)).find_map(|name| {
        let values = [received, current].map(|table| text(table.get(&name)));
        (values[0] != values[1]).then(|| (name.into_owned(), values))
    })
}

//! Finds the policy that RabbitMQ applies to a queue or an exchange, and turns it into arguments.

use std::cmp::Reverse;

use regex::Regex;
use serde_json::{Map, Value};

use super::file::Policy;
use super::report::Omission;

const EXCHANGE: &str = "exchange";
const ALTERNATE_EXCHANGE: &str = "alternate-exchange";

/// The keys that become the queue argument of the same name after `x-`.
const QUEUE_KEYS: [&str; 10] = [
    "message-ttl",
    "expires",
    "max-length",
    "max-length-bytes",
    "overflow",
    "delivery-limit",
    "consumer-timeout",
    "dead-letter-exchange",
    "dead-letter-routing-key",
    "dead-letter-strategy",
];

/// The starts of the keys about where and how RabbitMQ stores a queue, whose effect a client cannot observe.
const HINTS: [&str; 7] = [
    "ha-",
    "queue-mode",
    "queue-version",
    "queue-leader-locator",
    "queue-master-locator",
    "target-group-size",
    "max-in-memory-",
];

/// RabbitMQ does not apply a policy with one of these keys to a classic queue.
const NOT_FOR_CLASSIC: [&str; 4] = ["delivery-limit", "dead-letter-strategy", "target-group-size", "max-age"];
/// Nor one with one of these to a quorum queue.
const NOT_FOR_QUORUM: [&str; 2] = ["queue-mode", "max-age"];

/// The policies of one virtual host, the highest priority first.
pub(super) struct Policies<'a>(Vec<(&'a Policy, Pattern)>);

impl<'a> Policies<'a> {
    /// Compiles the policies, and reports what they have that cannot be imported.
    pub(super) fn new(policies: impl Iterator<Item = &'a Policy>, omissions: &mut Vec<Omission>) -> Self {
        let mut usable = Vec::new();
        for policy in policies {
            let mut omit = |reason| omissions.push(Omission::new("policy", &policy.name, &policy.vhost, reason));
            for key in policy.definition.keys().filter(|key| !is_known(key)) {
                omit(format!("its key '{key}' is not supported"));
            }

            match Pattern::new(&policy.pattern) {
                Some(pattern) => usable.push((policy, pattern)),
                None => omit(format!("its pattern '{}' is not supported, so nothing gets it", policy.pattern)),
            }
        }

        usable.sort_by_key(|(policy, _)| Reverse(policy.priority));
        Self(usable)
    }

    /// Returns the defaults of an exchange.
    pub(super) fn of_exchange(&self, name: &str) -> Map<String, Value> {
        let values = self.definition(name, EXCHANGE).filter(|(key, _)| *key == ALTERNATE_EXCHANGE);

        values.map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    /// Returns the defaults of a queue of this type.
    pub(super) fn of_queue(&self, name: &str, kind: &str) -> Map<String, Value> {
        let values = self.definition(name, kind).filter(|(key, _)| QUEUE_KEYS.contains(&key.as_str()));

        values.map(|(key, value)| (format!("x-{key}"), value.clone())).collect()
    }

    /// Only one policy applies. `kind` is [`EXCHANGE`] or the type of a queue.
    fn definition(&self, name: &str, kind: &str) -> impl Iterator<Item = (&'a String, &'a Value)> + use<'a> {
        let found = self.0.iter().find(|(policy, pattern)| applies_to(policy, kind) && pattern.matches(name));

        found.map(|(policy, _)| *policy).into_iter().flat_map(|policy| &policy.definition)
    }
}

fn is_known(key: &str) -> bool {
    key == ALTERNATE_EXCHANGE || QUEUE_KEYS.contains(&key) || HINTS.iter().any(|hint| key.starts_with(hint))
}

fn applies_to(policy: &Policy, kind: &str) -> bool {
    let is_selected = match policy.apply_to.as_deref().unwrap_or("all") {
        "all" => true,
        "exchanges" => kind == EXCHANGE,
        "queues" => kind != EXCHANGE,
        other => other.strip_suffix("_queues") == Some(kind),
    };
    let excluded: &[&str] = match kind {
        "classic" => &NOT_FOR_CLASSIC,
        "quorum" => &NOT_FOR_QUORUM,
        _ => &[],
    };

    is_selected && !excluded.iter().any(|key| policy.definition.contains_key(*key))
}

/// A regular expression. Of look-arounds it supports the usual one, which excludes names by their start: `^(?!amq\.)`.
struct Pattern {
    excluded: Option<Regex>,
    required: Regex,
}

impl Pattern {
    fn new(text: &str) -> Option<Self> {
        let Some(rest) = text.strip_prefix("^(?!") else {
            return Some(Self { excluded: None, required: Regex::new(text).ok()? });
        };

        // The look-ahead ends at the first parenthesis that leaves a valid expression before it.
        let split =
            |(end, _): (usize, &str)| Regex::new(&rest[..end]).is_ok().then(|| (&rest[..end], &rest[end + 1..]));
        let (excluded, required) = rest.match_indices(')').find_map(split)?;
        // An alternative after it would not be subject to it.
        if required.contains('|') {
            return None;
        }

        let excluded = Regex::new(&format!("^(?:{excluded})")).ok()?;
        Some(Self { excluded: Some(excluded), required: Regex::new(&format!("^{required}")).ok()? })
    }

    fn matches(&self, name: &str) -> bool {
        self.required.is_match(name) && !self.excluded.as_ref().is_some_and(|excluded| excluded.is_match(name))
    }
}

//! One rule as it was written, checked when it is created.

use std::cmp::Reverse;
use std::sync::Arc;

use kubemq_broker::{Feature, Kind, wildcard};
use kubemq_formats::names;
use kubemq_schema::spelling::did_you_mean;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::settings::{SETTINGS, Settings, WITHOUT};
use super::{DOCUMENT_PREFIX, delivery};

/// The kinds of channels that can have rules.
pub const KINDS: [Kind; 3] = [Kind::Queue, Kind::EventsStore, Kind::Events];

/// The max length of a pattern, which must fit into the name of a catalog document.
pub const MAX_PATTERN_BYTES: usize = 230;

/// The settings of a rule by name, as they were written. A number may be given as a string.
pub type Spec = serde_json::Map<String, Value>;

/// Why a rule is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {problem}")]
pub struct RuleError {
    /// `kind`, `pattern` or the name of a setting.
    pub key: String,
    /// What is wrong, and which values are allowed.
    pub problem: String,
}

impl RuleError {
    fn new(key: &str, problem: impl Into<String>) -> Self {
        Self { key: key.to_owned(), problem: problem.into() }
    }
}

/// A validated rule: the settings for the channels that match a pattern.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Written", into = "Written")]
pub struct Rule {
    kind: Kind,
    pattern: Arc<str>,
    spec: Arc<Spec>,
}

#[derive(Serialize, Deserialize)]
struct Written {
    kind: String,
    pattern: String,
    #[serde(flatten)]
    spec: Spec,
}

/// Returns the kind of channel with this name, if it can have rules.
///
/// # Errors
///
/// If there is no such kind.
pub(super) fn kind_named(name: &str) -> Result<Kind, RuleError> {
    let kind = KINDS.into_iter().find(|kind| kind.name() == name);
    kind.ok_or_else(|| RuleError::new("kind", format!("{name:?} is not one of {}", KINDS.map(Kind::name).join(", "))))
}

impl Rule {
    /// Checks a rule for the channels of the named `kind` that match `pattern`.
    ///
    /// # Errors
    ///
    /// For the first key that is wrong.
    pub fn new(kind: &str, pattern: &str, spec: Spec) -> Result<Self, RuleError> {
        let kind = kind_named(kind)?;
        check_channel_pattern(pattern).map_err(|error| RuleError::new("pattern", error.0))?;
        let rule = Self { kind, pattern: pattern.into(), spec: Arc::new(spec) };
        let mut settings = Settings::default();
        rule.apply_to(&mut settings)?;
        rule.check_without().map_err(|problem| RuleError::new(WITHOUT, problem))?;
        if rule.spec.is_empty() {
            return Err(RuleError::new(
                "pattern",
                format!("the rule has no settings; use {}", rule.allowed().join(", ")),
            ));
        }
        if rule.spec.contains_key("orderBy") && rule.spec.contains_key("priorityBy") {
            return Err(RuleError::new("priorityBy", "a rule cannot have both orderBy and priorityBy; remove one"));
        }
        if settings.compact_by.is_some() && settings.offload_after.flatten().is_some() {
            return Err(RuleError::new(
                "offloadAfter",
                "a compacted channel is never offloaded; remove this or compactBy",
            ));
        }
        if settings.dead_letters_expired && settings.dead_letter_queue.is_none() {
            return Err(RuleError::new("onExpiry", "dead_letter needs a deadLetterQueue in the same rule"));
        }
        if settings.drops_at_receive_limit == Some(true) && settings.dead_letter_queue.is_some() {
            return Err(RuleError::new("onReceiveLimit", "drop has no effect with a deadLetterQueue; remove one"));
        }
        if settings.dead_letter_queue.as_deref() == Some(pattern) {
            return Err(RuleError::new("deadLetterQueue", "is the queue itself; name another, such as {channel}.dead"));
        }
        if let Some((key, problem)) = delivery::contradiction(&settings) {
            return Err(RuleError::new(key, problem));
        }
        Ok(rule)
    }

    /// Returns the kind of its channels.
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Returns the pattern of its channels' names.
    #[must_use]
    pub fn pattern(&self) -> &str {
        &self.pattern
    }

    /// Returns its settings as they were written.
    #[must_use]
    pub fn spec(&self) -> &Spec {
        &self.spec
    }

    /// Returns the feature that it needs, if the previous release lacks one. Such a member would ignore the whole rule.
    #[must_use]
    pub fn feature(&self) -> Option<Feature> {
        let mut names = self.spec.keys().map(String::as_str).chain(self.without());
        let by_name = names.find_map(|name| match name {
            "onReceiveLimit" => Some(Feature::DefaultDeadLetters),
            "fairBy"
            | "maxInFlight"
            | "maxInFlightPerKey"
            | "maxMessagesPerKey"
            | "maxDeliveryRate"
            | "maxDeliveryRatePerKey"
            | "lease" => Some(Feature::Jobs),
            "uniqueBy" => Some(Feature::UniqueKeys),
            _ => None,
        });

        let mut settings = Settings::default();
        let reads_metadata = self.apply_to(&mut settings).is_ok() && settings.reads_metadata();
        by_name.or(reads_metadata.then_some(Feature::MetadataKeys))
    }

    /// Returns the settings that its channels do not take from less specific rules.
    pub fn without(&self) -> impl Iterator<Item = &str> {
        self.spec.get(WITHOUT).and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str)
    }

    fn check_without(&self) -> Result<(), String> {
        let Some(value) = self.spec.get(WITHOUT) else { return Ok(()) };
        if !value.as_array().is_some_and(|names| !names.is_empty() && names.iter().all(Value::is_string)) {
            return Err(format!("{value} is not a list of settings, such as [maxAge, backoff]"));
        }
        let mut allowed = self.allowed();
        allowed.retain(|name| *name != WITHOUT);
        for name in self.without() {
            if !allowed.contains(&name) {
                let hint = did_you_mean(name, allowed.iter().copied());
                let kind = self.kind.name();
                return Err(format!("{name:?} is not a setting of {kind}{hint} (allowed: {})", allowed.join(", ")));
            }
            if self.spec.contains_key(name) {
                return Err(format!("the rule also sets {name}; remove one of the two"));
            }
        }
        Ok(())
    }

    /// Returns the name of the catalog document for a rule of this kind and pattern.
    #[must_use]
    pub fn document_name(kind: Kind, pattern: &str) -> String {
        format!("{DOCUMENT_PREFIX}{}/{pattern}", kind.name())
    }

    /// Puts one of its settings into `settings`.
    pub(super) fn set(&self, settings: &mut Settings, name: &str, value: &Value) -> Result<(), RuleError> {
        settings.set(self.kind, &self.pattern, name, value).map_err(|problem| RuleError::new(name, problem))
    }

    pub(super) fn matches(&self, kind: Kind, channel: &str) -> bool {
        self.kind == kind && wildcard::matches(&self.pattern, channel) && !is_private(channel)
    }

    /// Returns whether both rules are for the same kind and pattern.
    #[must_use]
    pub(super) fn has_same_scope(&self, other: &Self) -> bool {
        self.kind == other.kind && self.pattern == other.pattern
    }

    /// Overrides `settings` with those of this rule.
    fn apply_to(&self, settings: &mut Settings) -> Result<(), RuleError> {
        let allowed = self.allowed();
        for (name, value) in self.spec.iter() {
            if !allowed.contains(&name.as_str()) {
                let hint = did_you_mean(name, allowed.iter().copied());
                let problem = format!("not a setting of {}{hint} (allowed: {})", self.kind.name(), allowed.join(", "));
                return Err(RuleError::new(name, problem));
            }
            self.set(settings, name, value)?;
        }
        Ok(())
    }

    fn allowed(&self) -> Vec<&'static str> {
        SETTINGS.iter().filter(|(_, kinds)| kinds.contains(&self.kind)).map(|(name, _)| *name).collect()
    }
}

/// Returns whether a channel is one of the broker's own, which no rule matches.
pub(super) fn is_private(channel: &str) -> bool {
    names::is_return_queue(channel) || names::is_forward_queue(channel)
}

/// Sorts patterns so that the one that wins comes first: an exact name, then more literal segments, then byte order.
pub(super) fn precedence(pattern: &str) -> (bool, Reverse<usize>, &str) {
    let literals = pattern.split('.').filter(|segment| !matches!(*segment, "*" | ">")).count();
    (literals < pattern.split('.').count(), Reverse(literals), pattern)
}

/// Why a pattern of channels is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct PatternError(String);

/// Checks a pattern by which an operator selects channels.
///
/// # Errors
///
/// What is wrong with it.
pub fn check_channel_pattern(pattern: &str) -> Result<(), PatternError> {
    check_pattern(pattern).map_err(PatternError)?;
    if pattern.split('.').any(|segment| matches!(segment, "#" | "+")) {
        return Err(PatternError("# and + are not wildcards: use * for one segment, or a final >".to_owned()));
    }

    Ok(())
}

pub(super) fn check_pattern(pattern: &str) -> Result<(), String> {
    if pattern.is_empty() || pattern.len() > MAX_PATTERN_BYTES {
        return Err(format!("a pattern has 1 to {MAX_PATTERN_BYTES} bytes, such as orders, orders.* or orders.>"));
    }
    let is_valid = |(from_end, segment): (usize, &str)| match segment {
        "*" => true,
        ">" => from_end == 0,
        name => {
            !name.is_empty()
                && !name.contains(|it: char| matches!(it, '*' | '>') || it.is_whitespace() || it.is_control())
        }
    };
    if pattern.rsplit('.').enumerate().all(is_valid) {
        return Ok(());
    }
    Err(format!(
        "{pattern:?} is not a pattern: between dots, use a name without white space, * for one whole segment, or a \
         final > for all remaining segments"
    ))
}

impl TryFrom<Written> for Rule {
    type Error = RuleError;

    fn try_from(Written { kind, pattern, spec }: Written) -> Result<Self, RuleError> {
        Self::new(&kind, &pattern, spec)
    }
}

impl From<Rule> for Written {
    fn from(rule: Rule) -> Self {
        Self {
            kind: rule.kind.name().to_owned(),
            pattern: rule.pattern.to_string(),
            spec: Arc::unwrap_or_clone(rule.spec),
        }
    }
}

//! The topics that a source's settings select.

use kubemq_connectors::{Failure, Values};
use regex::Regex;

/// Kafka's own topics, which a regular expression never selects.
const INTERNAL_TOPICS: &[&str] = &["__consumer_offsets", "__share_group_state", "__transaction_state"];

/// The topics to consume.
#[derive(Clone)]
pub(crate) enum Topics {
    Named(Vec<String>),
    Matching(Regex),
}

impl Topics {
    /// Reads `topics_regex`, or else `topics`.
    pub(crate) fn parse(values: &Values) -> Result<Self, Failure> {
        if let Some(pattern) = values.optional("topics_regex") {
            return Regex::new(&format!("^(?:{pattern})$")).map(Self::Matching).map_err(|error| {
                Failure::permanent(format_args!("`topics_regex` is not a valid regular expression: {error}"))
            });
        }

        let names = values.list("topics");
        if names.is_empty() {
            return Err(Failure::permanent("`topics` is missing: give a comma-separated list of topics"));
        }
        names.iter().try_for_each(|name| super::validate_topic(name))?;
        Ok(Self::Named(names.into_iter().map(str::to_owned).collect()))
    }

    pub(crate) fn contains(&self, topic: &str) -> bool {
        match self {
            Self::Named(names) => names.iter().any(|name| name == topic),
            Self::Matching(pattern) => pattern.is_match(topic) && !INTERNAL_TOPICS.contains(&topic),
        }
    }
}

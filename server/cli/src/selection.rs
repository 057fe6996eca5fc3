//! The flags that select stored messages, for browsing and for jobs.

use std::collections::BTreeMap;

use kubemq_api::{Browse, Filter};
use serde_json::Value;

use crate::body::parse_tag;
use crate::output::Failure;

/// Conditions that a message must all meet.
#[derive(Debug, clap::Args)]
pub(crate) struct Selection {
    /// Only messages that contain this text in any case: in the id, metadata, body, tags or reason
    #[arg(long, value_name = "TEXT", help_heading = "Selection")]
    pub(crate) text: Option<String>,
    /// Only messages with this tag (can be repeated; one of the values of a name must match)
    #[arg(long = "tag", value_name = "NAME=VALUE", value_parser = parse_tag, help_heading = "Selection")]
    tags: Vec<(String, String)>,
    /// Only messages with this id (can be repeated)
    #[arg(long = "id", value_name = "ID", help_heading = "Selection")]
    ids: Vec<String>,
    /// Only dead letters that came from this queue
    #[arg(long, value_name = "QUEUE", help_heading = "Selection")]
    origin: Option<String>,
    /// Only dead letters with this cause, as `queues causes` lists it
    #[arg(long, value_name = "CAUSE", help_heading = "Selection")]
    cause: Option<String>,
    /// Only messages that match a filter, such as '{"tags.type": {"prefix": "order."}}'
    #[arg(long, value_name = "JSON", value_parser = parse_filter, help_heading = "Selection")]
    filter: Option<Filter>,
}

impl Selection {
    /// Returns the search of a whole channel for these messages.
    pub(crate) fn search(&self) -> Result<Browse, Failure> {
        Ok(Browse { filter: self.filter()?, text: self.text.clone(), ..Browse::default() })
    }

    /// Returns whether `--filter` was given without a condition, as a script with an unset variable does.
    pub(crate) fn has_empty_filter(&self) -> bool {
        self.filter.as_ref().is_some_and(|filter| filter.0.is_empty())
    }

    /// Returns all conditions but the text.
    pub(crate) fn filter(&self) -> Result<Filter, Failure> {
        let tags = self.tags.iter().map(|(name, value)| (format!("tags.{name}"), value));
        let ids = self.ids.iter().map(|id| ("id".to_owned(), id));
        let cause = self.cause.iter().map(|cause| ("cause".to_owned(), cause));
        let mut lists: BTreeMap<String, Vec<&str>> = BTreeMap::new();
        for (key, value) in
            tags.chain(ids).chain(cause).chain(self.origin.iter().map(|queue| ("origin".to_owned(), queue)))
        {
            lists.entry(key).or_default().push(value);
        }
        let mut filter = self.filter.clone().unwrap_or_default();
        for (key, values) in lists {
            // Dropping either condition would select more messages than the user meant.
            if filter.0.insert(key.clone(), Value::from(values)).is_some() {
                return Err(Failure::Usage(format!("--filter and another flag both have a condition on `{key}`")));
            }
        }
        Ok(filter)
    }
}

fn parse_filter(text: &str) -> Result<Filter, String> {
    kubemq_schema::json::parse(text.as_bytes())
        .map_err(|error| format!("expected a JSON object of conditions: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_and_the_filter_are_combined() {
        let filter = |line: &str| crate::flags::tests::parse::<Selection>(line).unwrap().filter();
        let both = filter(r#"x --tag a=1 --tag a=2 --id m --filter {"reason":{"exists":true}}"#).unwrap();
        assert_eq!(
            serde_json::to_string(&both).unwrap(),
            r#"{"id":["m"],"reason":{"exists":true},"tags.a":["1","2"]}"#
        );
        assert!(filter(r#"x --id m --filter {"id":"n"}"#).is_err());
    }
}

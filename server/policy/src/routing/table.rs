//! The routing table: named routes, in KubeMQ's format.
//!
//! ```json
//! [{"Key": "^orders\\.", "Routes": "queues:{2}.billing;events:orders"}]
//! ```

use kubemq_broker::Kind;
use regex::bytes::{RegexBuilder, RegexSet, RegexSetBuilder};
use serde_json::{Map, Value};

use super::{RouteError, Segment, segments};
use crate::access::MAX_COMPILED_BYTES;
use crate::mistakes;

/// The compiled routing table, which maps keys to routes. The default has no entries.
#[derive(Debug, Default)]
pub struct RouteTable {
    keys: RegexSet,
    /// The destinations of each entry: the kind that the prefix names, and the channel with its placeholders.
    routes: Vec<Vec<(Option<Kind>, String)>>,
    warnings: Vec<String>,
}

/// Why a routing table is invalid. Entries are numbered from 1, and the texts for them start with KubeMQ's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TableError {
    /// The text is not a JSON array of objects.
    #[error("the routing table is not of the form [{{\"Key\": REGEX, \"Routes\": \"SEGMENT;SEGMENT\"}}]: {0}")]
    Json(String),
    /// An entry has no key.
    #[error("invalid routing table entry key, cannot be empty (entry {0})")]
    EmptyKey(usize),
    /// A key is not a regular expression.
    #[error("invalid routing table entry key, regular expression error: {1} (entry {0})")]
    Key(usize, String),
    /// An entry has no destinations.
    #[error("invalid routing table entry routes data, cannot be empty (entry {0})")]
    EmptyRoutes(usize),
    /// The keys are too large together.
    #[error("the routing table's regular expressions are too large: {0}")]
    TooLarge(String),
}

impl RouteTable {
    /// Parses a table.
    ///
    /// # Errors
    ///
    /// For the first entry that is invalid.
    pub fn parse(text: &str) -> Result<Self, TableError> {
        let entries: Vec<Map<String, Value>> =
            serde_json::from_str(text).map_err(|error| TableError::Json(error.to_string()))?;
        let mut keys = Vec::new();
        let mut routes = Vec::new();
        let mut warnings = Vec::new();
        for (number, entry) in (1..).zip(&entries) {
            let key = field(entry, "Key").ok_or(TableError::EmptyKey(number))?;
            let compiled = RegexBuilder::new(key).unicode(false).size_limit(MAX_COMPILED_BYTES).build();
            compiled.map_err(|error| TableError::Key(number, error.to_string()))?;
            let mut destinations = Vec::new();
            for segment in segments(field(entry, "Routes").ok_or(TableError::EmptyRoutes(number))?) {
                match segment {
                    Segment::Channel(kind, channel) => destinations.push((kind, channel.to_owned())),
                    Segment::Lookup(name) => warnings.push(format!(
                        "entry {number} of the routing table refers to the route {name}, which is not followed; list \
                         its destinations instead"
                    )),
                }
            }
            keys.push(key);
            routes.push(destinations);

            let unknown = entry.keys().filter(|name| !["key", "routes"].contains(&name.to_ascii_lowercase().as_str()));
            let unknown = unknown.map(|name| format!("has an unknown field {name:?}, which is ignored"));
            for warning in unknown.chain(mistakes::of_expression("Key", key)) {
                warnings.push(format!("entry {number} of the routing table {warning}"));
            }
        }
        for (number, warning) in mistakes::repeated_fields(text) {
            warnings.push(format!("entry {number} of the routing table {warning}"));
        }

        let keys = RegexSetBuilder::new(keys).unicode(false).size_limit(MAX_COMPILED_BYTES).build();
        Ok(Self { keys: keys.map_err(|error| TableError::TooLarge(error.to_string()))?, routes, warnings })
    }

    /// Returns warnings about likely mistakes in the table.
    #[must_use]
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Passes the destinations of every entry whose key matches a part of `name` to `add`, in the table's order.
    pub(super) fn look_up(
        &self,
        name: &str,
        add: &mut impl FnMut(Option<Kind>, String) -> Result<(), RouteError>,
    ) -> Result<(), RouteError> {
        let entries = self.keys.matches(name.as_bytes()).into_iter().filter_map(|entry| self.routes.get(entry));
        entries.flatten().try_for_each(|(kind, channel)| add(*kind, fill_in(channel, name)?))
    }
}

/// Returns a text field that is not empty. As in KubeMQ, the case of its name does not matter.
fn field<'a>(entry: &'a Map<String, Value>, name: &str) -> Option<&'a str> {
    let (_, value) = entry.iter().find(|(own, _)| own.eq_ignore_ascii_case(name))?;
    value.as_str().filter(|text| !text.trim().is_empty())
}

/// Replaces `{1}`, `{2}` and so on with the dot-separated segments of `name`. What it inserts is not parsed again, so a
/// sender cannot change the kind of a destination.
fn fill_in(template: &str, name: &str) -> Result<String, RouteError> {
    let mut pieces = template.split('{');
    let mut channel = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        match piece.split_once('}').map(|(number, rest)| (number.parse::<usize>(), rest)) {
            Some((Ok(number @ 1..), rest)) => {
                channel.extend([name.split('.').nth(number - 1).ok_or(RouteError::MissingSegment(number))?, rest]);
            }
            _ => channel.extend(["{", piece]),
        }
    }
    Ok(channel)
}

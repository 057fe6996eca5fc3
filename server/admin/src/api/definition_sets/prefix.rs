//! What belongs to a team's prefix.
//!
//! Channels decide, and a name only breaks a tie. So two prefixes share nothing unless one starts with the other.

use std::fmt;

use kubemq_api::UserSpec;
use kubemq_policy::rules::check_channel_pattern;

use super::Problem;

/// One or more whole segments of a channel's name, with the final dot.
#[derive(Clone, Debug)]
pub(super) struct Prefix(String);

/// How much of a stored definition belongs to a prefix.
pub(super) enum Share {
    None,
    Whole,
    /// Only some grants or memberships of a user or a group do, or the user must outlive them.
    Part {
        own: UserSpec,
        rest: UserSpec,
    },
}

impl Prefix {
    /// Reads `shop.`, `shop` or `shop.>`, which mean the same. `field` names the text in an error.
    pub(super) fn parse(text: &str, field: &str) -> Result<Self, Problem> {
        let segments = text.strip_suffix(".>").or_else(|| text.strip_suffix('.')).unwrap_or(text);
        let is_cut_short = segments == text && text.ends_with(['-', '_', '/', ':']);

        if is_cut_short || segments.contains(['*', '>']) || check_channel_pattern(segments).is_err() {
            let rule =
                "must be the first segments of channels' names, up to a dot and without wildcards, such as shop.";
            return Err(Problem::invalid(field, rule));
        }
        Ok(Self(format!("{segments}.")))
    }

    /// Returns the prefix without its final dot.
    pub(super) fn team(&self) -> &str {
        self.0.trim_end_matches('.')
    }

    /// Returns whether a channel, or every channel of a pattern, is under the prefix.
    pub(super) fn has_channel(&self, name: &str) -> bool {
        name.starts_with(&self.0)
    }

    /// Returns whether something other than a channel is named after the team.
    pub(super) fn has_name(&self, name: &str) -> bool {
        name == self.team() || name.starts_with(&self.0)
    }

    /// Returns whether a rule, schedule, binding or quota with these channels belongs to the prefix.
    pub(super) fn owns(&self, name: &str, channels: &[String]) -> bool {
        match channels.iter().filter(|channel| self.has_channel(channel)).count() {
            0 if !channels.is_empty() => false,
            inside if inside > 0 && inside == channels.len() => true,
            _ => self.has_name(name),
        }
    }
}

impl fmt::Display for Prefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

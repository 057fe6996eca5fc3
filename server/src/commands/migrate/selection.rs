//! Which topics and groups a step applies to.

use std::collections::BTreeSet;

use glob::Pattern;
use kubemq_cli::output::Failure;

/// The max number of names in one sentence.
const MAX_LISTED_NAMES: usize = 10;

pub(super) type Names = BTreeSet<String>;

#[derive(Debug, clap::Args)]
pub(super) struct TopicFlags {
    /// Only these topics, separated by commas, where * matches any text [default: all]
    #[arg(long, global = true, value_name = "PATTERN", value_delimiter = ',')]
    topic: Vec<String>,
    /// Leave these topics out
    #[arg(long, global = true, value_name = "PATTERN", value_delimiter = ',')]
    exclude: Vec<String>,
}

impl TopicFlags {
    pub(super) fn selects(&self, topic: &str) -> bool {
        selects(&self.topic, &self.exclude, topic)
    }

    /// Checks that each exclusion matches one of the topics.
    pub(super) fn check_exclusions(&self, topics: &Names) -> Result<(), Failure> {
        let Some(pattern) = unmatched(&self.exclude, topics) else { return Ok(()) };

        Err(Failure::Failed(format!("`--exclude {pattern}` matches no topic; correct or remove it")))
    }

    /// Selects some of the topics of `owner`. A pattern that matches none is probably mistyped, and so is an error.
    pub(super) fn select(&self, mut topics: Names, owner: &str) -> Result<Names, Failure> {
        if let Some(pattern) = unmatched(&self.topic, &topics) {
            return Err(Failure::Failed(format!("{owner} has no topic that matches `{pattern}`")));
        }

        topics.retain(|topic| self.selects(topic));
        if topics.is_empty() {
            return Err(Failure::Failed(format!("{owner} has no topic to select")));
        }
        Ok(topics)
    }
}

#[derive(Debug, clap::Args)]
pub(super) struct GroupFlags {
    /// Only this consumer group, where * matches any text; may be repeated [default: all]
    #[arg(long, global = true, value_name = "PATTERN")]
    group: Vec<String>,
    /// Leave this consumer group out; may be repeated
    #[arg(long, global = true, value_name = "PATTERN")]
    exclude_group: Vec<String>,
}

impl GroupFlags {
    pub(super) fn selects(&self, group: &str) -> bool {
        selects(&self.group, &self.exclude_group, group)
    }

    pub(super) fn is_explicit(&self) -> bool {
        !self.group.is_empty()
    }

    /// Checks that each pattern matches one of the groups that were found.
    pub(super) fn check(&self, found: &Names) -> Result<(), Failure> {
        let Some(pattern) = unmatched(&self.group, found) else { return Ok(()) };

        Err(Failure::Failed(format!("no group that matches `{pattern}` has offsets in these topics at the source")))
    }
}

/// Lists the first few names, and counts the others.
pub(super) fn listed(names: &Names) -> String {
    let first: Vec<&str> = names.iter().take(MAX_LISTED_NAMES).map(String::as_str).collect();

    match names.len() - first.len() {
        0 => first.join(", "),
        others => format!("{} and {others} more", first.join(", ")),
    }
}

fn selects(included: &[String], excluded: &[String], name: &str) -> bool {
    let is_in = |patterns: &[String]| patterns.iter().any(|pattern| matches(pattern, name));

    (included.is_empty() || is_in(included)) && !is_in(excluded)
}

fn unmatched<'a>(patterns: &'a [String], names: &Names) -> Option<&'a String> {
    patterns.iter().find(|pattern| !names.iter().any(|name| matches(pattern, name)))
}

/// Only `*` is special, because a group's name may contain any character.
fn matches(pattern: &str, name: &str) -> bool {
    // To the library, `**` means folders.
    let mut letters: Vec<char> = pattern.chars().collect();
    letters.dedup_by(|one, next| *one == '*' && *next == '*');

    let pattern = Pattern::escape(&String::from_iter(letters)).replace("[*]", "*");
    Pattern::new(&pattern).is_ok_and(|pattern| pattern.matches(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_matches_any_text_and_the_rest_only_itself() {
        for pattern in ["a.b-c", "*", "a*", "*c", "a.b*-c", "*.*-*", "a**c"] {
            assert!(matches(pattern, "a.b-c"), "{pattern}");
        }
        for pattern in ["", "a", "a.b.c", "b*", "a?b-c", "[a]*", "a.b*b-c", "*-*.*"] {
            assert!(!matches(pattern, "a.b-c"), "{pattern}");
        }
    }
}

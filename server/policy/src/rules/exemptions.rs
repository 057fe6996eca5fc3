//! Finds the rules for dead-letter queues that cannot act, because dead letters are exempt from their settings.
//!
//! A rule that also matches the queue that the dead letters come from is not reported. It is meant for that queue, and
//! covers the dead-letter queue only because its pattern is wide.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use kubemq_broker::wildcard::PatternIndex;
use kubemq_broker::{DEAD_LETTER_SUFFIX, Kind};

use super::settings::{CHANNEL_PLACEHOLDER, WITHOUT};
use super::{Rule, RuleSet};

/// The settings of a queue that also apply to its dead letters.
const NOT_EXEMPT: [&str; 7] =
    ["backoff", "processingTimeout", "batchWait", "maxInFlight", "maxDeliveryRate", "lease", WITHOUT];
const DEAD_LETTER_QUEUE: &str = "deadLetterQueue";

/// Settings of a rule that do not apply to the dead letters that another rule sends to its queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exemption {
    /// The pattern of the rule that cannot act.
    pub pattern: String,
    /// The pattern of the rule that names the dead-letter queue, or of the queues that have it by default.
    pub source_pattern: String,
    /// The dead-letter queue. Its name has wildcards if the two rules meet in many queues.
    pub queue: String,
    settings: Vec<String>,
    is_default_queue: bool,
}

impl Exemption {
    /// Returns whether `rule` is one of its two rules.
    #[must_use]
    pub fn involves(&self, rule: &Rule) -> bool {
        rule.kind() == Kind::Queue && (rule.pattern() == self.pattern || rule.pattern() == self.source_pattern)
    }

    /// Returns what cannot act, and why.
    #[must_use]
    pub fn problem(&self) -> String {
        let Self { pattern, source_pattern, queue, settings, is_default_queue } = self;
        let cause = if *is_default_queue { "the receive limit of" } else { "the rule for" };

        format!(
            "rule for queues {pattern} cannot act on the dead letters that {cause} {source_pattern} sends to {queue}, \
             because dead letters are exempt from {}",
            settings.join(", ")
        )
    }

    /// Returns what to do instead.
    #[must_use]
    pub fn advice(&self) -> String {
        format!(
            "retry with `backoff` in the rule for {}, or send the message with a delay; dead letters stay until they \
             are received, redriven or purged",
            self.source_pattern
        )
    }
}

impl fmt::Display for Exemption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the {}. Instead, {}", self.problem(), self.advice())
    }
}

/// A rule that names a dead-letter queue.
struct Source<'a> {
    rule: &'a Rule,
    template: String,
    /// The template with the rule's pattern filled in.
    queue: String,
}

impl<'a> Source<'a> {
    fn of(rule: &'a Rule) -> Option<Self> {
        let value = rule.spec().get(DEAD_LETTER_QUEUE)?;
        let template = value.as_str().map_or_else(|| value.to_string(), |name| name.trim().to_owned());

        Some(Self { rule, queue: template.replace(CHANNEL_PLACEHOLDER, rule.pattern()), template })
    }

    /// Returns a name that this rule matches, and whose dead-letter queue `target` matches. A wildcard in it stands for
    /// any segment that no rule names.
    fn origin_for(&self, target: &Rule) -> Option<String> {
        if target.matches(Kind::Queue, &self.queue) {
            return Some(self.rule.pattern().to_owned());
        }

        overlap(self.rule.pattern(), origins(&self.template, target)?)
    }
}

/// Returns the pattern of the queues for which `template` names a dead-letter queue that `target` matches.
fn origins<'a>(template: &str, target: &'a Rule) -> Option<&'a str> {
    let (before, after) = template.split_once(CHANNEL_PLACEHOLDER)?;

    target.pattern().strip_prefix(before)?.strip_suffix(after)
}

/// The rules that name dead-letter queues, indexed so that a rule is compared only with those that it may meet.
struct Sources<'a> {
    all: Vec<Source<'a>>,
    /// The positions of the sources whose queue a rule matches, by its rank.
    by_target: BTreeMap<usize, BTreeSet<usize>>,
    /// The positions of the sources with a placeholder, by their template and pattern.
    by_template: BTreeMap<String, PatternIndex<usize>>,
}

impl<'a> Sources<'a> {
    fn of(rules: &RuleSet, in_force: &'a [Rule]) -> Self {
        let all: Vec<Source<'a>> = in_force.iter().filter_map(Source::of).collect();
        let mut by_target = BTreeMap::<usize, BTreeSet<usize>>::new();
        let mut by_template = BTreeMap::<String, PatternIndex<usize>>::new();

        for (position, source) in all.iter().enumerate() {
            for rank in rules.ranks_of(Kind::Queue, &source.queue) {
                by_target.entry(rank).or_default().insert(position);
            }
            if source.template.contains(CHANNEL_PLACEHOLDER) {
                by_template.entry(source.template.clone()).or_default().insert(source.rule.pattern(), position);
            }
        }
        Self { all, by_target, by_template }
    }

    /// Returns the sources that may have an [origin](Source::origin_for) for the rule with this rank, in their order.
    fn candidates(&self, rank: usize, target: &Rule) -> impl Iterator<Item = &Source<'a>> {
        let mut positions = self.by_target.get(&rank).cloned().unwrap_or_default();

        for (template, patterns) in &self.by_template {
            positions.extend(origins(template, target).into_iter().flat_map(|it| patterns.overlapping(it)));
        }
        positions.into_iter().map(|position| &self.all[position])
    }
}

/// Returns the pattern of the names that both patterns match, if there are any.
fn overlap(one: &str, other: &str) -> Option<String> {
    let mut ones = one.split('.');
    let mut others = other.split('.');
    let mut segments = Vec::new();
    loop {
        match (ones.next(), others.next()) {
            (None, None) => break,
            (Some(">"), Some(next)) => {
                segments.extend([next].into_iter().chain(others));
                break;
            }
            (Some(next), Some(">")) => {
                segments.extend([next].into_iter().chain(ones));
                break;
            }
            (Some("*"), Some(name)) | (Some(name), Some("*")) => segments.push(name),
            (Some(name), Some(same)) if name == same => segments.push(name),
            _ => return None,
        }
    }
    Some(segments.join("."))
}

/// Returns the exemptions among the rules in force: for each rule that cannot act, one for each rule that is the cause.
pub(super) fn find(rules: &RuleSet, in_force: &[Rule]) -> Vec<Exemption> {
    let sources = Sources::of(rules, in_force);
    let has_exempt_setting = |rule: &Rule| rule.spec().keys().any(|name| !NOT_EXEMPT.contains(&name.as_str()));
    let targets =
        in_force.iter().enumerate().filter(|(_, rule)| rule.kind() == Kind::Queue && has_exempt_setting(rule));

    let mut found = Vec::new();
    for (rank, target) in targets {
        let earlier = found.len();
        found.extend(sources.candidates(rank, target).filter_map(|source| between(rules, source, target)));

        if found.len() == earlier {
            found.extend(of_default_queue(rules, target));
        }
    }
    found
}

fn between(rules: &RuleSet, source: &Source<'_>, target: &Rule) -> Option<Exemption> {
    let origin = source.origin_for(target).filter(|origin| !target.matches(Kind::Queue, origin))?;
    let queue = source.template.replace(CHANNEL_PLACEHOLDER, &origin);

    let settings = settings_from(rules, target, &queue);
    if settings.is_empty() || !settings_from(rules, source.rule, &origin).iter().any(|name| name == DEAD_LETTER_QUEUE) {
        return None;
    }

    let source_pattern = source.rule.pattern().into();
    Some(Exemption { pattern: target.pattern().into(), source_pattern, queue, settings, is_default_queue: false })
}

/// Reports a rule for `QUEUE.dead`, unless a rule gives that queue's dead letters another destination.
fn of_default_queue(rules: &RuleSet, target: &Rule) -> Option<Exemption> {
    let queue = target.pattern();
    let origin = queue.strip_suffix(DEAD_LETTER_SUFFIX)?;

    let has_other_queue = rules.explain(Kind::Queue, origin).into_iter().any(|(name, ..)| name == DEAD_LETTER_QUEUE);
    let settings = settings_from(rules, target, queue);
    if has_other_queue || settings.is_empty() {
        return None;
    }

    let source_pattern = origin.into();
    Some(Exemption { pattern: queue.into(), source_pattern, queue: queue.into(), settings, is_default_queue: true })
}

/// Returns the exempt settings that a channel gets from `rule`. More specific rules may override some.
fn settings_from(rules: &RuleSet, rule: &Rule, channel: &str) -> Vec<String> {
    let own = rules.explain(Kind::Queue, channel).into_iter().filter(|(.., by)| by.has_same_scope(rule));
    own.map(|(name, ..)| name.to_owned()).filter(|name| !NOT_EXEMPT.contains(&name.as_str())).collect()
}

#[cfg(test)]
mod tests {
    use kubemq_runtime::Random;
    use serde_json::json;

    use super::super::rule::precedence;
    use super::super::tests::random_pattern;
    use super::*;

    #[test]
    fn the_candidates_of_a_rule_include_every_source_with_an_origin_for_it() {
        let templates = ["{channel}.a", "b.{channel}", "a.{channel}.b", "{channel}b", "c.a"];
        let mut meetings = 0;

        for seed in 0..100 {
            let random = Random::from_seed(seed);
            let mut in_force = Vec::new();
            for template in templates.into_iter().cycle().take(30) {
                let spec = serde_json::from_value(json!({"deadLetterQueue": template})).unwrap();
                in_force.extend(Rule::new("queues", &random_pattern(&random), spec));
            }
            in_force.sort_by(|one, other| precedence(one.pattern()).cmp(&precedence(other.pattern())));
            in_force.dedup_by(|one, other| one.has_same_scope(other));
            let sources = Sources::of(&RuleSet::default().with_file_rules(in_force.clone()), &in_force);

            for (rank, target) in in_force.iter().enumerate() {
                let meeting = |source: &Source<'_>| Some((source.rule.clone(), source.origin_for(target)?));
                let expected: Vec<_> = sources.all.iter().filter_map(meeting).collect();

                assert_eq!(sources.candidates(rank, target).filter_map(meeting).collect::<Vec<_>>(), expected);
                meetings += expected.len();
            }
        }
        assert!(meetings > 1_000, "{meetings}");
    }
}

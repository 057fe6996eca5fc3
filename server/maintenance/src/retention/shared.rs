//! Combines the retention settings of all members. The most generous value applies, so that one node with a wrong
//! setting does not delete data for the whole cluster when it becomes the leader.

use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::{Documents, Kind};
use kubemq_formats::topics::config::TopicConfig;
use kubemq_formats::topics::{Compaction, KeySource};
use kubemq_policy::rules::{RuleSet, Rules};
use kubemq_raft::Node as Raft;
use kubemq_replica::Replica;
use kubemq_replica::catalog::Catalog;
use kubemq_runtime::{Clock, Instant};

use super::{Retention, RetentionLimits};
use crate::shared_rules::{self, Derived, rules_of_members};

/// The kind of member document that holds a [`Retention`].
pub const DOCUMENT: &str = "retention";
/// How long a leader waits for a voter to publish its settings before it goes on without them.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(600);

/// This node's settings. Clones share them.
#[derive(Clone)]
pub struct SharedRetention {
    own: Arc<Retention>,
    known: Arc<Derived<MemberSettings>>,
}

impl SharedRetention {
    /// Wraps the settings of this node.
    #[must_use]
    pub fn new(own: Retention) -> Self {
        Self { own: Arc::new(own), known: Arc::default() }
    }

    /// Returns the settings of this node.
    #[must_use]
    pub fn own(&self) -> &Retention {
        &self.own
    }

    /// Keeps this node's settings published, until the node stops.
    pub async fn publish(self, catalog: Catalog) {
        catalog.keep_published(DOCUMENT, &*self.own).await;
    }

    /// Returns the settings of this node, and of the members that have published theirs.
    #[must_use]
    pub fn known(&self, catalog: &Catalog, rules: &Rules) -> MemberSettings {
        self.known.get(catalog, rules, &[DOCUMENT, shared_rules::DOCUMENT], || self.read_known(catalog, rules))
    }

    fn read_known(&self, catalog: &Catalog, rules: &Rules) -> MemberSettings {
        let published = match catalog.of_all_members::<Option<Retention>>(DOCUMENT) {
            Ok(published) => published,
            Err(error) => return MemberSettings(vec![self.own().clone()], vec![Arc::new(RuleSet::unknown(&error))]),
        };

        let others = published.into_iter().filter(|(id, _)| *id != catalog.node()).filter_map(|(_, other)| other);
        let all = others.filter(|other| *other != *self.own).chain([self.own().clone()]);
        MemberSettings(all.collect(), rules_of_members(catalog, rules))
    }
}

/// The settings of all members, for a task that removes data by them.
#[derive(Clone)]
pub struct MemberRetention {
    shared: SharedRetention,
    clock: Clock,
    raft: Raft,
    catalog: Catalog,
    rules: Rules,
    /// Since when the settings of a voter have been missing.
    missing_since: Option<Instant>,
}

impl MemberRetention {
    pub(crate) fn new(replica: &Replica, shared: SharedRetention) -> Self {
        Self {
            shared,
            clock: replica.runtime().clock.clone(),
            raft: replica.raft().clone(),
            catalog: Catalog::new(replica),
            rules: replica.rules().clone(),
            missing_since: None,
        }
    }

    pub(crate) fn own(&self) -> &Retention {
        self.shared.own()
    }

    /// Returns the settings of all members, or `None` if nothing may be removed yet because some are unknown.
    pub fn of_members(&mut self) -> Option<MemberSettings> {
        let status = self.raft.status();
        let now = self.clock.now();

        // A member whose settings are too large for a document publishes `null`.
        let others = self.catalog.of_all_members::<Option<Retention>>(DOCUMENT).ok()?;
        let is_missing = |id: &u64| *id != status.node && !others.contains_key(id);
        let are_complete = !status.voters.keys().any(is_missing);
        self.missing_since = (!are_complete).then(|| self.missing_since.unwrap_or(now));

        self.missing_since.is_none_or(|since| now.since(since) >= PUBLISH_TIMEOUT).then(|| self.known())
    }

    /// Returns the settings of this node, and of the members that have published theirs.
    #[must_use]
    pub fn known(&self) -> MemberSettings {
        self.shared.known(&self.catalog, &self.rules)
    }
}

/// The settings of one or more members, and their channel rules.
#[derive(Clone)]
pub struct MemberSettings(pub(super) Vec<Retention>, pub(super) Vec<Arc<RuleSet>>);

impl MemberSettings {
    /// Returns a topic's configuration and its revision. Returns `None` if that or one of the topic's rules is unreadable,
    /// so that nothing may remove, rewrite or move its events.
    #[must_use]
    pub fn config(&self, documents: &Documents, topic: &str) -> Option<(TopicConfig, u64)> {
        self.1.iter().try_for_each(|rules| rules.check(Kind::EventsStore, topic)).ok()?;

        TopicConfig::read(documents, topic).ok()
    }

    /// Returns the limits of a channel as a whole. Its configuration as a topic replaces the store's defaults, and can
    /// only tighten a rule. `retention.bytes` is not among the results, because it measures each partition.
    #[must_use]
    pub fn topic_limits(&self, channel: &str, config: &TopicConfig) -> RetentionLimits {
        let defaults = |member: &Retention| RetentionLimits {
            age: config.max_age().unwrap_or(member.defaults.age),
            events: member.defaults.events,
            bytes: member.defaults.bytes.filter(|_| config.max_partition_bytes().is_none()),
        };
        let of_member = |member: &Retention, is_compacted: bool| {
            let defaults =
                if is_compacted || config.keeps_everything() { RetentionLimits::default() } else { defaults(member) };
            member.limits_over(channel, defaults)
        };
        let generous = |one: RetentionLimits, other: RetentionLimits| RetentionLimits {
            age: most_generous(one.age, other.age),
            events: most_generous(one.events, other.events),
            bytes: most_generous(one.bytes, other.bytes),
        };
        let fallback = |is_compacted: bool| {
            self.0.iter().map(|member| of_member(member, is_compacted)).reduce(generous).unwrap_or_default()
        };
        let under_rules = self.1.iter().map(|rules| match rules.resolve(Kind::EventsStore, channel) {
            Some(rule) => {
                // The store's default retention would delete the last value of a key.
                let fallback = fallback(rule.compact_by.is_some());
                RetentionLimits {
                    age: rule.max_age.or(fallback.age),
                    events: rule.max_messages.or(fallback.events),
                    bytes: rule.max_bytes.or(fallback.bytes),
                }
            }
            None => fallback(false),
        });
        let limits = under_rules.reduce(generous).unwrap_or_else(|| fallback(false));
        RetentionLimits { age: limits.age.into_iter().chain(config.max_age().flatten()).min(), ..limits }
    }

    /// Returns whether a channel's age limit spares unread events. It does unless all members have configured one.
    pub(super) fn spares_unread(&self, channel: &str, config: &TopicConfig) -> bool {
        let has_default_age = |member: &Retention| {
            member.spares_unread && member.rule_for(channel).is_none_or(|(_, limits)| limits.age.is_none())
        };
        let sets_age =
            |rules: &Arc<RuleSet>| rules.resolve(Kind::EventsStore, channel).is_some_and(|rule| rule.max_age.is_some());

        config.max_age().is_none() && self.0.iter().any(has_default_age) && !self.1.iter().all(sets_age)
    }

    /// Returns these settings, but with offsets that never lapse.
    pub(super) fn keeping_offsets(mut self) -> Self {
        for member in &mut self.0 {
            member.offset_ttl = None;
        }
        self
    }

    /// Returns how a channel is compacted: by its configuration as a topic, or else by a rule that all members have.
    #[must_use]
    pub fn compaction(&self, channel: &str, config: &TopicConfig) -> Option<Compaction> {
        if config.is_compacted() {
            return Some(config.compaction(KeySource::Record));
        }

        let tag_of =
            |rules: &Arc<RuleSet>| Some(rules.resolve(Kind::EventsStore, channel)?.compact_by.as_ref()?.name.clone());
        let tag = tag_of(self.1.first()?)?;
        let is_agreed = self.1.iter().all(|rules| tag_of(rules).as_ref() == Some(&tag));
        is_agreed.then(|| config.compaction(tag.map_or(KeySource::Metadata, KeySource::Tag)))
    }

    /// Returns the age from which a channel's events move to the bucket, if they do.
    #[must_use]
    pub fn offload_after(&self, channel: &str, config: &TopicConfig) -> Option<Duration> {
        config.local_retention(self.default_offload_after(channel, config)?)
    }

    /// Returns that age without `local.retention.ms`, which has an effect only if there is one.
    #[must_use]
    pub fn default_offload_after(&self, channel: &str, config: &TopicConfig) -> Option<Duration> {
        if config.asks_for_compaction() {
            return None;
        }

        let of_store = self.0.iter().map(|member| member.offload_after).reduce(most_generous).flatten();
        let under_rules = self.1.iter().map(|rules| match rules.resolve(Kind::EventsStore, channel) {
            Some(rule) if rule.compact_by.is_some() => None,
            Some(rule) => rule.offload_after.unwrap_or(of_store),
            None => of_store,
        });
        under_rules.reduce(most_generous).unwrap_or(of_store)
    }

    pub(super) fn offset_ttl(&self) -> Option<Duration> {
        self.0.iter().map(|member| member.offset_ttl).reduce(most_generous).flatten()
    }

    /// Returns the longest time that any member keeps an idle channel. `None` means forever.
    #[must_use]
    pub fn idle(&self) -> Option<Duration> {
        self.0.iter().map(|member| member.idle).reduce(most_generous).flatten()
    }
}

/// Returns the higher limit, where `None` means unlimited.
fn most_generous<T: Ord>(one: Option<T>, other: Option<T>) -> Option<T> {
    Some(one?.max(other?))
}

#[cfg(test)]
mod tests {
    use super::*;

    impl MemberSettings {
        fn limits_for(&self, channel: &str) -> RetentionLimits {
            self.topic_limits(channel, &TopicConfig::default())
        }
    }

    #[test]
    fn the_highest_limit_applies_and_no_limit_beats_any() {
        let limits = |events, bytes| RetentionLimits { age: None, events, bytes };
        let one = Retention { defaults: limits(Some(5), Some(100)), idle: None, ..Retention::default() };
        let rules = vec![("audit".to_owned(), limits(Some(90), Some(1)))].into();
        let other = Retention { defaults: limits(Some(7), None), rules, ..Retention::default() };
        let members = MemberSettings(vec![one, other], Vec::new());
        assert_eq!(members.limits_for("orders"), limits(Some(7), None));
        assert_eq!(members.limits_for("audit"), limits(Some(90), Some(100)));
        assert_eq!((members.idle(), members.offset_ttl()), (None, Retention::default().offset_ttl));
    }

    /// Returns the rules of a member that has this one for the channel `a`.
    fn rules(spec: &str) -> Arc<RuleSet> {
        let rule = kubemq_policy::rules::Rule::new("events_store", "a", serde_json::from_str(spec).unwrap());
        Arc::new(RuleSet::default().with_file_rules(vec![rule.unwrap()]))
    }

    #[test]
    fn the_latest_age_for_offloading_counts_and_a_topic_cannot_turn_it_on() {
        let age = |stores: &[Option<u64>], specs: &[&str], config: &[(&str, &str)]| {
            let member =
                |age: &Option<u64>| Retention { offload_after: age.map(Duration::from_secs), ..Retention::default() };
            let config: Vec<_> = config.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();

            let members =
                MemberSettings(stores.iter().map(member).collect(), specs.iter().copied().map(rules).collect());
            members.offload_after("a", &TopicConfig::of(&config).unwrap()).map(|age| age.as_secs())
        };

        assert_eq!(age(&[Some(5), Some(9)], &[], &[]), Some(9));
        assert_eq!(age(&[Some(5), None], &[], &[]), None);
        assert_eq!(age(&[None], &[r#"{"offloadAfter": "2s"}"#], &[]), Some(2));
        assert_eq!(age(&[Some(5)], &[r#"{"offloadAfter": "2s"}"#, r#"{"maxAge": "1h"}"#], &[]), Some(5));
        assert_eq!(age(&[Some(5)], &[r#"{"offloadAfter": "off"}"#], &[]), None);
        assert_eq!(age(&[Some(5)], &[r#"{"compactBy": "tags.id"}"#], &[]), None);
        assert_eq!(age(&[Some(5)], &[], &[("cleanup.policy", "compact,delete")]), None);

        for (value, expected) in [("3000", Some(3)), ("-1", None), ("-2", Some(5))] {
            assert_eq!(age(&[Some(5)], &[], &[("local.retention.ms", value)]), expected);
            assert_eq!(age(&[None], &[], &[("local.retention.ms", value)]), None);
        }
    }

    #[test]
    fn an_age_spares_unread_events_unless_all_members_have_configured_it() {
        let spares = |members: &[&Retention], specs: &[&str]| {
            let members = members.iter().copied().cloned().collect();
            MemberSettings(members, specs.iter().copied().map(rules).collect())
                .spares_unread("a", &TopicConfig::default())
        };
        let default = Retention::default();
        let configured = Retention { spares_unread: false, ..Retention::default() };
        let by_name = Retention { rules: vec![("a".to_owned(), default.defaults)].into(), ..Retention::default() };
        let size = r#"{"maxBytes": 5}"#;
        let age = r#"{"maxAge": "7d"}"#;

        assert!(spares(&[&default], &[size]));
        assert!(spares(&[&default, &configured], &[size, age]));
        assert!(!spares(&[&configured, &by_name], &[size]));
        assert!(!spares(&[&default], &[age]));
    }

    #[test]
    fn a_channel_rule_shortens_retention_only_if_all_members_have_it() {
        let age = |sets| MemberSettings(vec![Retention::default()], sets).limits_for("a").age.unwrap().as_secs() / 3600;
        let short = rules(r#"{"maxAge": "1h"}"#);
        let long = rules(r#"{"maxAge": "90d"}"#);
        assert_eq!(age(vec![Arc::clone(&short)]), 1);
        assert_eq!(age(vec![short, Arc::default()]), 7 * 24);
        assert_eq!(age(vec![Arc::default(), long]), 90 * 24);
    }
}

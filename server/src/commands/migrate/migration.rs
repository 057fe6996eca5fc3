//! A migration as this cluster stores it: the bindings `migrate-NAME-NUMBER`, and the mirrors that they fill.

use std::collections::BTreeMap;

use kubemq_api::{Binding, Mirror, NewBinding};
use kubemq_cli::definitions::{Definition, Mode};
use kubemq_cli::management::Management;
use kubemq_cli::output::{Failure, units};
use kubemq_connectors::config::api::Spec;
use kubemq_connectors::engine::MAX_STUCK_TOPICS;
use serde_json::{Map, Value, json};

use super::selection::{Names, TopicFlags};

/// The max size of one binding's list of topics, which must fit into a catalog document beside certificates.
const MAX_TOPIC_LIST_BYTES: usize = 16 << 10;
const MAX_NAME_BYTES: usize = 64;

/// The properties of a binding's source.
pub(super) type Properties = Map<String, Value>;
/// An offset for each partition, by topic.
pub(super) type Ends = BTreeMap<String, Vec<i64>>;

/// A migration as it was when it was loaded.
pub(super) struct Migration<'a> {
    pub(super) broker: &'a Management,
    pub(super) name: &'a str,
    /// All mirrors of the cluster.
    pub(super) mirrors: Ends,
    /// The first offsets of those mirrors.
    pub(super) starts: Ends,
    /// The topics that their bindings cannot copy. Only a binding notices a source with other records.
    pub(super) stuck_topics: Names,
    /// The topics that their bindings retry after a temporary error, or still compare with the source.
    pub(super) pending_topics: Names,
    bindings: Vec<Binding>,
    other_bindings: Vec<Binding>,
}

impl<'a> Migration<'a> {
    pub(super) async fn load(broker: &'a Management, name: &'a str) -> Result<Self, Failure> {
        // This request makes the node catch up, so the bindings are current too.
        let mirrors: Vec<Mirror> = broker.list("/api/v1/mirrors", usize::MAX).await?;
        let starts = mirrors.iter().map(|mirror| (mirror.topic.clone(), mirror.start_offsets.clone())).collect();
        let mirrors = mirrors.into_iter().map(|mirror| (mirror.topic, mirror.end_offsets)).collect();

        let prefix = binding_prefix(name);
        let is_own = |binding: &Binding| binding.name.strip_prefix(&prefix).is_some_and(|it| it.parse::<u32>().is_ok());
        let all: Vec<Binding> = broker.list("/api/v1/bindings", usize::MAX).await?;
        let (bindings, other_bindings): (Vec<Binding>, _) = all.into_iter().partition(is_own);
        let stuck_topics = bindings.iter().flat_map(|it| listed_topics(it, &it.status.stuck_topics)).collect();
        let pending_topics = bindings.iter().flat_map(|it| listed_topics(it, &it.status.pending_topics)).collect();

        Ok(Self { broker, name, mirrors, starts, stuck_topics, pending_topics, bindings, other_bindings })
    }

    pub(super) async fn reload(&self) -> Result<Self, Failure> {
        Box::pin(Self::load(self.broker, self.name)).await
    }

    pub(super) fn mirror(&self, topic: &str) -> Definition<'a> {
        Definition::new(self.broker, "mirrors", topic)
    }

    pub(super) fn topics(&self) -> Names {
        self.bindings.iter().flat_map(topics_of).collect()
    }

    pub(super) fn select(&self, flags: &TopicFlags) -> Result<Names, Failure> {
        if self.bindings.is_empty() {
            let name = self.name;
            return Err(Failure::Failed(format!(
                "there is no migration `{name}`; check --name, or begin one with `kubemq migrate kafka start`"
            )));
        }
        flags.select(self.topics(), "the migration")
    }

    /// Returns those of the topics that are still mirrors.
    pub(super) fn mirrors_among(&self, topics: &Names) -> Names {
        topics.iter().filter(|topic| self.mirrors.contains_key(*topic)).cloned().collect()
    }

    /// Returns the stored properties of the source, which are empty before the start.
    pub(super) fn properties(&self) -> Properties {
        self.bindings.first().and_then(|binding| properties_of(binding, "source")).cloned().unwrap_or_default()
    }

    /// Returns the topics that bindings outside this migration copy with their offsets, each with its binding.
    pub(super) fn copied_by_others(&self) -> BTreeMap<String, &str> {
        let mut copied = BTreeMap::new();
        for binding in &self.other_bindings {
            let Some(target) = properties_of(binding, "target").filter(|it| it.contains_key("keep_offsets")) else {
                continue;
            };
            let topics = match target.get("channel").and_then(Value::as_str) {
                None | Some("" | "=") => topics_of(binding),
                Some(channel) => Names::from([channel.to_owned()]),
            };
            copied.extend(topics.into_iter().map(|topic| (topic, binding.name.as_str())));
        }
        copied
    }

    /// Returns the topics whose bindings are not connected to the source, and so cannot tell whether they are stuck.
    pub(super) fn unchecked_topics(&self) -> Names {
        self.bindings.iter().filter(|binding| binding.status.lag.is_none()).flat_map(topics_of).collect()
    }

    /// Fails if one of the topics is stuck until an operator acts.
    pub(super) fn reject_stuck(&self, topics: &Names) -> Result<(), Failure> {
        let Some(topic) = self.stuck_topics.difference(&self.pending_topics).find(|it| topics.contains(*it)) else {
            return Ok(());
        };

        Err(Failure::Failed([vec![format!("{topic} is stuck")], self.remarks()].concat().join("; ")))
    }

    pub(super) fn missed_offsets(&self) -> u64 {
        self.bindings.iter().filter_map(|binding| binding.status.missed_offsets).sum()
    }

    /// Describes the bindings that do not run, or that have missed offsets.
    pub(super) fn remarks(&self) -> Vec<String> {
        let mut remarks = Vec::new();
        for Binding { name, status, .. } in &self.bindings {
            if status.state != "running" {
                let reason = status.error.as_ref().map(|error| format!(": {error}")).unwrap_or_default();
                remarks.push(format!("the binding {name} is {}{reason}", status.state));
            }
            if let Some(count) = status.missed_offsets {
                let offsets = units::count(count, "offset");
                remarks.push(format!("the binding {name} missed {offsets} that the source had already deleted"));
            }
        }
        remarks
    }

    /// Makes the bindings copy exactly these topics. It fails if another command has changed one in the meantime.
    pub(super) async fn bind(&self, topics: &Names, source: &Properties, is_dry_run: bool) -> Result<(), Failure> {
        let current = self.bindings.iter().map(|binding| (binding.name.clone(), topics_of(binding))).collect();

        for (name, topics) in distribute(current, topics, &binding_prefix(self.name)) {
            let before = self.bindings.iter().find(|binding| binding.name == name);
            let mode = Mode { is_dry_run, revision: before.map_or(Some(0), |binding| binding.revision) };
            let definition = Definition::new(self.broker, "bindings", &name);
            if topics.is_empty() {
                definition.delete::<Binding>(mode).await?;
                continue;
            }

            // What an operator has added to the binding stays.
            let mut changed = spec(source, &topics);
            changed.extend(before.iter().flat_map(|it| it.spec.clone()).filter(|(key, _)| key != "source"));
            if before.is_none_or(|binding| binding.spec != changed) {
                definition.put::<Binding>(&NewBinding { spec: changed, yaml: None }, mode).await?;
            }
        }
        Ok(())
    }
}

pub(super) fn parse_name(name: &str) -> Result<String, String> {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "_-".contains(letter);
    if name.is_empty() || name.len() > MAX_NAME_BYTES || !name.chars().all(is_allowed) {
        return Err(format!("use 1 to {MAX_NAME_BYTES} letters, digits, `_` and `-`"));
    }
    Ok(name.to_owned())
}

/// Returns the definition of a binding that copies these topics.
pub(super) fn spec(source: &Properties, topics: &Names) -> Spec {
    let topics: Vec<&str> = topics.iter().map(String::as_str).collect();
    let mut properties = source.clone();
    properties.insert("topics".to_owned(), topics.join(",").into());
    properties.insert("dynamic_mapping".to_owned(), true.into());

    let source = json!({"kind": "messaging.kafka", "properties": properties});
    let target = json!({"kind": "kubemq.events-store", "properties": {"channel": "=", "keep_offsets": true}});
    Spec::from([("source".to_owned(), source), ("target".to_owned(), target)])
}

fn binding_prefix(migration: &str) -> String {
    format!("migrate-{migration}-")
}

fn properties_of<'a>(binding: &'a Binding, side: &str) -> Option<&'a Properties> {
    binding.spec.get(side)?["properties"].as_object()
}

fn topics_of(binding: &Binding) -> Names {
    match properties_of(binding, "source").and_then(|properties| properties.get("topics")) {
        Some(Value::String(list)) => list.split(',').map(|topic| topic.trim().to_owned()).collect(),
        Some(Value::Array(items)) => items.iter().filter_map(Value::as_str).map(str::to_owned).collect(),
        _ => Names::new(),
    }
}

/// A full list may leave out any of the binding's topics, so it stands for all of them.
fn listed_topics(binding: &Binding, listed: &[String]) -> Names {
    if listed.len() < MAX_STUCK_TOPICS { listed.iter().cloned().collect() } else { topics_of(binding) }
}

/// Returns the topics of each binding. No topic changes its binding, so an interruption leaves none without one.
fn distribute(mut bindings: BTreeMap<String, Names>, wanted: &Names, prefix: &str) -> BTreeMap<String, Names> {
    let mut unbound = wanted.clone();
    for topics in bindings.values_mut() {
        topics.retain(|topic| unbound.remove(topic));
    }

    let mut number = 0;
    while !unbound.is_empty() {
        number += 1;
        let topics = bindings.entry(format!("{prefix}{number}")).or_default();
        let mut bytes: usize = topics.iter().map(|topic| topic.len() + 1).sum();
        while bytes < MAX_TOPIC_LIST_BYTES
            && let Some(topic) = unbound.pop_first()
        {
            bytes += topic.len() + 1;
            topics.insert(topic);
        }
    }
    bindings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_list_of_stuck_topics_clears_no_topic() {
        let topics: Names = (0..=MAX_STUCK_TOPICS).map(|number| number.to_string()).collect();
        let mut binding = Binding { spec: spec(&Properties::new(), &topics), ..Binding::default() };

        binding.status.stuck_topics = topics.iter().take(MAX_STUCK_TOPICS).cloned().collect();
        assert_eq!(listed_topics(&binding, &binding.status.stuck_topics), topics);

        binding.status.stuck_topics.pop();
        assert_eq!(listed_topics(&binding, &binding.status.stuck_topics).len(), MAX_STUCK_TOPICS - 1);
    }

    #[test]
    fn many_topics_share_few_bindings_and_stay_in_them() {
        let topics = |numbers: std::ops::Range<u32>| numbers.map(|number| format!("{number:063}")).collect::<Names>();

        let first = distribute(BTreeMap::new(), &topics(100..700), "m-");
        assert_eq!(first.values().map(Names::len).collect::<Vec<_>>(), [256, 256, 88]);

        let grown = distribute(first.clone(), &topics(0..700), "m-");
        assert!(first.iter().all(|(name, before)| before.is_subset(&grown[name])));
        assert_eq!(grown["m-3"].len(), 188);

        let shrunk = distribute(grown, &topics(400..401), "m-");
        assert_eq!(shrunk.values().map(Names::len).collect::<Vec<_>>(), [0, 1, 0]);
    }
}

//! Finds which groups have committed offsets in which topics.

use std::collections::{BTreeMap, BTreeSet};

use kubemq_broker::{Channel, State};

/// Returns the topics in which a group has a Kafka commit.
pub(crate) fn topics_with_commits<'a>(state: &'a State, group: &'a str) -> impl Iterator<Item = &'a Channel> {
    let has_commit =
        move |topic: &&'a Channel| state.kafka().partitions(topic).any(|it| it.channel().kafka().has_commit(group));
    state.kafka().topics_with_offsets().filter(has_commit)
}

/// Returns the groups that have a Kafka commit in a topic.
pub(crate) fn groups_with_commits(state: &State, topic: &Channel) -> BTreeSet<String> {
    let groups = state.kafka().partitions(topic).flat_map(|partition| partition.channel().kafka().groups());
    groups.map(|group| group.as_str().to_owned()).collect()
}

/// Returns the topics in which each group has a Kafka commit.
pub(crate) fn committed_topics(state: &State) -> BTreeMap<String, Vec<String>> {
    let mut topics = BTreeMap::<String, Vec<String>>::new();
    for topic in state.kafka().topics_with_offsets() {
        for group in groups_with_commits(state, topic) {
            topics.entry(group).or_default().push(topic.name().to_string());
        }
    }
    topics
}

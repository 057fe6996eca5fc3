//! Keeps a group open to its own clients when they lose `Read` on a topic in which it has an old offset.
//!
//! The policy does not name groups, so the topics of a group's offsets keep other clients out. To tell the two kinds of
//! client apart, a group records which topics each client was allowed to read when it joined or committed.

use std::collections::BTreeSet;

use kubemq_broker::Kind;
use kubemq_policy::access::Action;

use super::groups::KafkaGroups;
use crate::session::coordinator::commits::topics_with_commits;
use crate::session::types::ErrorCode;
use crate::session::types::coordinator::{GroupHeader, GroupRequest};
use crate::session::types::readers::Readers;

impl KafkaGroups<'_> {
    pub(super) fn may_read(self, topic: &str) -> bool {
        self.kafka.session.caller.access.allows(&self.kafka.client, Kind::EventsStore, topic, Action::Read)
    }

    /// Given the topics in which a group has offsets, returns those that keep the caller out of it.
    pub(super) fn blocking_topics(self, group: &str, committed: &[String]) -> Vec<String> {
        let mut denied: Vec<String> = committed.iter().filter(|topic| !self.may_read(topic)).cloned().collect();
        if denied.is_empty() {
            return denied;
        }

        // A client that has lost all topics of a shared group has left it to the others.
        let readers = self.readers_of(group);
        if denied.len() < committed.len() || readers.has_only(&self.kafka.client) {
            denied.retain(|topic| !self.topic_id(topic).is_some_and(|id| readers.contains(&self.kafka.client, id)));
        }
        denied
    }

    /// Records the caller, which has got its assignment, as a reader of a group.
    pub(super) async fn record_member(self, group: &str) {
        if self.records_readers() && self.kafka.barrier(ErrorCode::CoordinatorNotAvailable).await.is_ok() {
            self.record_reader(group, BTreeSet::new()).await;
        }
    }

    /// Records the caller, which has committed offsets in these topics, as a reader of a group.
    pub(super) async fn record_committer(self, group: &str, topics: BTreeSet<u64>) {
        // Nearly every commit ends here, without a search for the group's other topics.
        if self.records_readers() && self.would_record(group, &topics) {
            self.record_reader(group, topics).await;
        }
    }

    /// Records `topics`, and all other topics of the group that the caller may read.
    async fn record_reader(self, group: &str, mut topics: BTreeSet<u64>) {
        let mut names = self.committed_topics_of(group);
        names.extend(
            self.kafka.read(|state| state.kafka().groups().get(group).map(|it| it.topics.clone())).unwrap_or_default(),
        );
        topics.extend(names.iter().filter(|name| self.may_read(name)).filter_map(|name| self.topic_id(name)));

        if self.would_record(group, &topics) {
            let request =
                GroupRequest::AddReader { group: group.to_owned(), client: self.kafka.client.to_string(), topics };
            // After a failure, the client's next join or commit tries again.
            self.ask(request).await.ok();
        }
    }

    fn records_readers(self) -> bool {
        self.kafka.session.caller.access.limits_anyone()
    }

    fn would_record(self, group: &str, topics: &BTreeSet<u64>) -> bool {
        self.readers_of(group).add(&self.kafka.client, topics, usize::MAX)
    }

    fn readers_of(self, group: &str) -> Readers {
        let header =
            self.kafka.read(|state| state.kafka().groups().get(group).map(|it| it.header.clone())).unwrap_or_default();
        serde_json::from_slice::<GroupHeader>(&header).unwrap_or_default().readers
    }

    pub(super) fn committed_topics_of(self, group: &str) -> Vec<String> {
        self.kafka.read(|state| topics_with_commits(state, group).map(|topic| topic.name().to_string()).collect())
    }

    fn topic_id(self, topic: &str) -> Option<u64> {
        self.kafka.read(|state| state.kafka().topic(topic).map(|topic| topic.id().0))
    }
}

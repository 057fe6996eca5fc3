//! A topic's partitions and Kafka groups, for operators.

use kubemq_broker::{Channel, Kind, Name, Partition, State, SubscriberKey};
use kubemq_gateway::inspect::lag::MAX_REPORTED_SUBSCRIBERS;
use kubemq_gateway::{Error, Session};
use kubemq_replica::Unavailable;
use kubemq_status::Sizes;

use super::coordinator::commits::groups_with_commits;
use super::types::{GroupOverview, PartitionOverview, TopicOverview};
use super::{Kafka, signed};

impl Kafka {
    /// Returns the partitions of a topic and its first [`MAX_REPORTED_SUBSCRIBERS`] Kafka groups, or `None` if it does
    /// not exist. `group` is among the groups if it reads the topic.
    ///
    /// # Errors
    ///
    /// If the caller may not see the channel, or there is no leader.
    pub async fn topic_overview(
        &self,
        session: &Session,
        topic: &str,
        group: Option<&str>,
    ) -> Result<Option<TopicOverview>, Error> {
        if !session.may_see(Kind::EventsStore, topic) {
            return Err(Error::AccessDenied);
        }

        let Some(names) =
            self.0.state.read(|state| Some(group_names(state, state.kafka().topic(topic)?, group))).await?
        else {
            return Ok(None);
        };

        let mut groups = Vec::new();
        if !names.is_empty() {
            groups = self.0.coordinator.describe(names).await.map_err(|_| Unavailable::NotLeader)?;
        }
        for group in &mut groups {
            group.topics.retain(|other| session.may_see(Kind::EventsStore, other));
        }

        Ok(self.0.shared_state.read(|state| {
            let partitions: Vec<Partition<'_>> = state.kafka().partitions(state.kafka().topic(topic)?).collect();
            let groups = groups.into_iter().filter_map(|group| {
                let key = SubscriberKey::group(&Name::new(&group.name).ok()?);
                let offsets =
                    partitions.iter().map(|it| it.committed(&key).and_then(|(offset, _)| i64::try_from(offset).ok()));
                Some(GroupOverview { group, offsets: offsets.collect() })
            });
            Some(TopicOverview { groups: groups.collect(), partitions: partitions.iter().map(extent).collect() })
        }))
    }
}

fn group_names(state: &State, topic: &Channel, wanted: Option<&str>) -> Vec<String> {
    let mut names = groups_with_commits(state, topic);
    let consuming = state.kafka().groups().iter().filter(|(_, group)| group.consumes(topic.name()));
    names.extend(consuming.map(|(name, _)| name.to_owned()));

    let is_listed =
        |(index, name): &(usize, String)| *index < MAX_REPORTED_SUBSCRIBERS || Some(name.as_str()) == wanted;
    names.into_iter().enumerate().filter(is_listed).map(|(_, name)| name).collect()
}

fn extent(partition: &Partition<'_>) -> PartitionOverview {
    let offsets = partition.offsets();
    PartitionOverview {
        start_offset: signed(offsets.start),
        end_offset: signed(offsets.end),
        bytes: Sizes::of_partition(partition).original,
    }
}

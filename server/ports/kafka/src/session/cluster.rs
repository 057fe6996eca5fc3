//! Metadata: the addresses of the nodes, and which topics exist.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join;
use kubemq_broker::{Channel, ChannelId, Documents, Kind, Name, Operation, OperationError, Outcome, SetTopic, State};
use kubemq_gateway::validate;
use kubemq_policy::access::Action;
use kubemq_replica::dispatch::View;

use super::broker_ids::{self, BrokerIds};
use super::{Kafka, KafkaSession, accepted, unknown_partition};
use crate::session::types::epochs::LeaderEpochs;
use crate::session::types::{Address, Broker, Cluster, ErrorCode, KafkaResult, Listener, Replicas, Topic, Voter};

/// The upper half of a topic id in epoch 0, which keeps it from being one of Kafka's reserved ids.
const TOPIC_ID_PREFIX: u128 = (u64::from_be_bytes(*b"kubemq\0\0") as u128) << 64;
/// Kafka's limit on the name of a topic.
const MAX_TOPIC_NAME_BYTES: usize = 249;

impl Kafka {
    /// Waits until the broker id of this address is saved. A standalone node saves none.
    pub async fn wait_for_broker_id(&self, listener: Listener, address: &Address) {
        if self.0.is_standalone {
            return;
        }

        let is_saved =
            |documents: &Documents| BrokerIds::load(documents, listener).ok().is_none_or(|ids| ids.contains(address));
        self.0.catalog.wait_for(is_saved).await;
    }

    /// Keeps this node's address published for as long as the future is polled. With `None`, withdraws an earlier one
    /// and returns. A standalone node publishes nothing.
    pub async fn advertise(&self, listener: Listener, address: Option<Address>) {
        if self.0.is_standalone {
            return;
        }

        match address {
            Some(address) => {
                let publishing = self.0.catalog.keep_published(listener.document(), &address);
                join(publishing, broker_ids::keep_saved(&self.0, listener)).await;
            }
            None => self.0.catalog.withdraw(listener.document()).await,
        }
    }
}

/// The calls that describe nodes and topics.
#[derive(Clone, Copy)]
pub struct KafkaMetadata<'a> {
    pub(super) kafka: &'a KafkaSession,
}

impl KafkaSession {
    /// Returns the calls that describe nodes and topics.
    #[must_use]
    pub fn metadata(&self) -> KafkaMetadata<'_> {
        KafkaMetadata { kafka: self }
    }
}

impl KafkaMetadata<'_> {
    /// Returns the brokers. `own` is this node's address, which is used unless it has published one.
    #[must_use]
    pub fn cluster(self, own: &Address) -> Cluster {
        let service = &self.kafka.service;
        let catalog = &service.catalog;
        let mut addresses = catalog.of_members::<Address>(self.kafka.listener.document());
        // Without readable ids, clients get provisional ones, as they do before the first are saved.
        let mut ids = BrokerIds::load(&catalog.documents(), self.kafka.listener).unwrap_or_default();
        if service.is_standalone {
            addresses.clear();
            ids = BrokerIds::default();
        }

        let own = addresses.entry(service.node).or_insert_with(|| own.clone()).clone();
        if ids.contains(&own) {
            addresses.retain(|_, address| ids.contains(address));
        }
        ids.update(addresses.values().cloned().collect(), service.time.now().0);

        let status = service.raft.status();
        let voters = status.voters.keys().map(|node| Voter {
            broker: addresses.get(node).and_then(|address| ids.id_of(address)),
            is_reachable: service.is_reachable(*node),
        });
        let voters: Vec<Voter> = voters.collect();

        addresses.retain(|node, _| service.is_reachable(*node));
        let (brokers, offline): (Vec<Broker>, Vec<Broker>) =
            ids.current().partition(|broker| addresses.values().any(|it| *it == broker.address));
        let removed = ids.removed().collect();
        debug_assert!(brokers.iter().any(|broker| broker.address == own), "this node is not among the brokers");

        let of_leader = status.leader.and_then(|node| addresses.get(&node));
        let leader = brokers.iter().find(|broker| Some(&broker.address) == of_leader).or(brokers.first());
        let leader = leader.cloned().unwrap_or(Broker { id: 1, address: own });
        let replicas = Replicas::new(leader.id, voters);
        Cluster { id: catalog.cluster_id().unwrap_or_default(), brokers, offline, removed, leader, replicas }
    }

    /// Returns whether clients take this node for the leader: it is, or both are behind one address.
    pub(super) fn has_address_of_leader(self) -> bool {
        let service = &self.kafka.service;
        let addresses = service.catalog.of_members::<Address>(self.kafka.listener.document());
        let of_leader = service.raft.status().leader.and_then(|leader| addresses.get(&leader));

        service.leadership.is_leader() || of_leader.is_some_and(|it| addresses.get(&service.node) == Some(it))
    }

    /// Describes topics. With `create`, a missing one is created if the caller may write to it.
    pub async fn topics(self, names: &[String], create: bool) -> Vec<KafkaResult<Topic>> {
        if names.is_empty() {
            return Vec::new();
        }
        let barrier = self.kafka.barrier(ErrorCode::LeaderNotAvailable).await;
        let mut topics = Vec::with_capacity(names.len());
        for name in names {
            let existing =
                self.kafka.check_visible(name).and_then(|()| barrier.clone()).and_then(|()| self.existing(name));
            topics.push(match existing {
                Err(error) if create && error.code == ErrorCode::UnknownTopicOrPartition => {
                    self.auto_create(name).await
                }
                existing => existing,
            });
        }
        topics
    }

    /// Describes the topics that the caller may see, by name. It leaves out channels whose names Kafka does not allow.
    ///
    /// # Errors
    ///
    /// If there is no leader.
    pub async fn all_topics(self) -> KafkaResult<Vec<Topic>> {
        self.kafka.barrier(ErrorCode::LeaderNotAvailable).await?;

        let epochs = self.kafka.reader().epochs();
        Ok(self.visible_topics(|state, topic| describe(state, topic, &epochs)).await)
    }

    /// Returns what `read` makes of each topic that the caller may see, by name.
    pub(super) async fn visible_topics<T>(self, read: impl Fn(&State, &Channel) -> T) -> Vec<T> {
        let named = |view: &View<'_>, topic: &Channel| Some((Arc::clone(topic.name()), read(view.state(), topic)));
        // One name that Kafka does not allow stops kafka-python's subscriptions by pattern, and some of Kafka's tools.
        let is_visible = |name: &str| is_valid_in_kafka(name) && self.kafka.may_see(name);

        let mut by_name = BTreeMap::new();
        let mut scan = self.kafka.service.shared_state.scan(Kind::EventsStore);
        while let Some(topics) = scan.next_slice(named).await {
            by_name.extend(topics.into_iter().filter(|(name, _)| is_visible(name)));
        }
        by_name.into_values().collect()
    }

    /// Describes the topic with this id.
    ///
    /// # Errors
    ///
    /// If there is no such topic, the caller may not see it, or there is no leader.
    pub async fn topic_by_id(self, id: u128) -> KafkaResult<Topic> {
        self.kafka.barrier(ErrorCode::LeaderNotAvailable).await?;
        self.existing_by_id(id)
    }

    /// Returns the names of the topics that a fetch gives by id. It asks the leader only if an id is unknown.
    pub async fn topic_names(self, ids: &[u128]) -> Vec<KafkaResult<String>> {
        let mut barrier = None;
        let mut names = Vec::with_capacity(ids.len());
        for &id in ids {
            let mut topic = self.existing_by_id(id);
            if topic.as_ref().is_err_and(|error| error.code == ErrorCode::UnknownTopicId) {
                let passed: KafkaResult<()> = match barrier.take() {
                    Some(passed) => passed,
                    None => self.kafka.barrier(ErrorCode::NotLeaderOrFollower).await,
                };
                topic = passed.clone().and_then(|()| self.existing_by_id(id));
                barrier = Some(passed);
            }

            names.push(topic.map(|topic| topic.name));
        }

        names
    }

    fn existing_by_id(self, id: u128) -> KafkaResult<Topic> {
        let channel = ChannelId(id as u64);
        let epochs = self.kafka.reader().epochs();
        let topic =
            self.kafka.read(|state| state.kafka().topic_by_id(channel).map(|topic| describe(state, topic, &epochs)));
        let topic = topic.filter(|topic| topic.id == id);
        let topic = topic.ok_or_else(|| ErrorCode::UnknownTopicId.because("no topic has this id"))?;

        self.kafka.check_visible(&topic.name).map(|()| topic)
    }

    fn existing(self, name: &str) -> KafkaResult<Topic> {
        let epochs = self.kafka.reader().epochs();

        match self.kafka.read(|state: &State| state.kafka().topic(name).map(|topic| describe(state, topic, &epochs))) {
            Some(topic) => Ok(topic),
            None => Err(new_topic_name(name).err().unwrap_or_else(unknown_partition)),
        }
    }

    async fn auto_create(self, name: &str) -> KafkaResult<Topic> {
        // A consumer without the right to create the topic waits for it, as it does when creation is off.
        if !self.kafka.session.caller.access.allows(&self.kafka.client, Kind::EventsStore, name, Action::Send) {
            return Err(unknown_partition());
        }
        self.kafka.check(name, Action::Send)?;
        if self.kafka.is_rejected(name) {
            return Err(unknown_partition());
        }

        match self.create_with_defaults(new_topic_name(name)?).await? {
            // Another client has just created the topic.
            Outcome::Rejected(OperationError::Conflict) => self.existing(name),
            outcome => accepted(outcome).and_then(|_| self.existing(name)),
        }
    }

    async fn create_with_defaults(self, name: Name) -> KafkaResult<Outcome> {
        let partitions = self.kafka.defaults.partitions;
        if partitions == 1 {
            let create = Operation::Create { kind: Kind::EventsStore, channel: name };
            return self.kafka.commit(vec![create.to_bytes()], ErrorCode::LeaderNotAvailable).await;
        }

        let change =
            SetTopic { name, id: None, partitions: Some(partitions), document: None, mirror: None, followers: 0 };
        self.kafka
            .admin()
            .set_topic(change, None, false)
            .await
            .map_err(|error| ErrorCode::LeaderNotAvailable.because(error.message))
    }
}

/// The lower half is the channel's id, a log position that a restore assigns again. The upper half therefore includes the
/// epoch in which the topic was created.
pub(super) fn topic_id(channel: ChannelId, epochs: &LeaderEpochs) -> u128 {
    let epoch = u128::from(epochs.of_entry(channel.entry()).unsigned_abs());

    (TOPIC_ID_PREFIX ^ (epoch << 64)) | u128::from(channel.0)
}

fn describe(state: &State, topic: &Channel, epochs: &LeaderEpochs) -> Topic {
    Topic {
        name: topic.name().to_string(),
        id: topic_id(topic.id(), epochs),
        partitions: topic.kafka().partition_count().into(),
        generation: epochs.of_topic(state, topic.id()).generation,
    }
}

pub(super) fn is_valid_in_kafka(name: &str) -> bool {
    name.len() <= MAX_TOPIC_NAME_BYTES
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-'))
}

/// Checks the name of a topic that a Kafka client creates. It must be valid both in Kafka and for a channel.
pub(super) fn new_topic_name(name: &str) -> KafkaResult<Name> {
    let is_valid = is_valid_in_kafka(name) && validate::channel_name(name).is_ok();
    Name::new(name).ok().filter(|_| is_valid).ok_or_else(|| {
        ErrorCode::InvalidTopic.because(
            "a topic name has 1 to 249 letters, digits, dots, underscores and hyphens; it cannot start or end with a \
             dot, or have two dots in a row",
        )
    })
}

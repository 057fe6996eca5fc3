//! Creating, changing and deleting topics. Each change is committed together with its audit record.

use bytes::Bytes;
use kubemq_broker::limits::MAX_PARTITIONS;
use kubemq_broker::{
    Channel, ChannelId, KafkaOperation, Kind, Name, Operation, OperationError, Outcome, SetTopic, Step, TOPIC_PREFIX,
};
use kubemq_formats::topics::config::{
    ConfigChange, ConfigEntry, MAX_MESSAGE_BYTES, MIRROR, RETENTION_BYTES, RETENTION_MS, TopicConfig,
};
use kubemq_gateway::audit::AuditEvent;
use kubemq_policy::access::Action;

use super::cluster::{new_topic_name, topic_id};
use super::{KafkaSession, accepted, locate, rejected, signed, unknown_partition};
use crate::session::types::{ErrorCode, KafkaError, KafkaResult, NewTopic, Topic, TopicPartition};

/// The error of a change while there is no leader, or whose outcome is unknown.
const UNAVAILABLE: ErrorCode = ErrorCode::RequestTimedOut;
/// How many times a change of a configuration is attempted while other changes come first.
const MAX_CONFIG_ATTEMPTS: usize = 5;
/// Kafka Streams deletes records of topics with this suffix every 30 seconds, which would flood the audit trail.
const REPARTITION_SUFFIX: &str = "-repartition";

/// The calls that create, change and delete topics.
#[derive(Clone, Copy)]
pub struct KafkaAdmin<'a> {
    kafka: &'a KafkaSession,
}

impl KafkaSession {
    /// Returns the calls that create, change and delete topics.
    #[must_use]
    pub fn admin(&self) -> KafkaAdmin<'_> {
        KafkaAdmin { kafka: self }
    }
}

impl KafkaAdmin<'_> {
    /// Creates a topic, and returns it with its configuration.
    ///
    /// # Errors
    ///
    /// If it exists, is invalid or not allowed, or exceeds a limit.
    pub async fn create_topic(self, topic: &NewTopic, validate_only: bool) -> KafkaResult<(Topic, Vec<ConfigEntry>)> {
        let created = self.try_create_topic(topic, validate_only).await;

        match &created {
            _ if validate_only => {}
            Ok(_) => self.kafka.set_rejected(&topic.name, false).await,
            Err(error) if error.code == ErrorCode::InvalidConfig => self.kafka.set_rejected(&topic.name, true).await,
            Err(_) => {}
        }
        created
    }

    async fn try_create_topic(self, topic: &NewTopic, validate_only: bool) -> KafkaResult<(Topic, Vec<ConfigEntry>)> {
        self.kafka.check(&topic.name, Action::Write)?;
        let name = new_topic_name(&topic.name)?;
        let partitions = partition_count(topic.partitions)?;
        let config = TopicConfig::of(&topic.config)?;
        self.kafka.barrier(UNAVAILABLE).await?;
        let document = (!config.is_empty()).then(|| (0, document(&config)));
        // A channel that only subscribers have used becomes the topic. It has one partition already.
        let placeholder = self
            .kafka
            .read(|state| state.kafka().topic(&topic.name).filter(|it| it.kafka().is_placeholder()).map(Channel::id));
        let count = (placeholder.is_none() || partitions > 1).then_some(partitions);
        let mirror = self.mirror_change(false, &config)?;
        let change = SetTopic { name, id: placeholder, partitions: count, document, mirror, followers: 0 };
        let event = event("topic.create", &topic.name).with("partitions", partitions).with("config", config.explicit());
        let id = match self.set_topic(change, Some(event), validate_only).await? {
            Outcome::Created { channel, .. } => channel,
            Outcome::Rejected(
                OperationError::Conflict | OperationError::PartitionCount | OperationError::HasRecords,
            ) => {
                return Err(ErrorCode::TopicAlreadyExists.because(format!("topic {} already exists", topic.name)));
            }
            outcome => accepted(outcome).map(|_| ChannelId::default())?,
        };
        if !validate_only {
            self.warn_of_ignored_keys(&topic.name, &config);
        }

        let epochs = self.kafka.reader().epochs();
        let created = Topic {
            name: topic.name.clone(),
            id: topic_id(id, &epochs),
            generation: self.kafka.read(|state| epochs.of_topic(state, id).generation),
            partitions: topic.partitions,
        };
        Ok((created, self.entries(&topic.name, &config)))
    }

    /// Deletes a topic with its partitions, offsets and configuration.
    ///
    /// # Errors
    ///
    /// If it does not exist, or the caller may not write to it.
    pub async fn delete_topic(self, topic: &str) -> KafkaResult<()> {
        let (channel, _) = self.writable(topic).await?;
        let event = self.kafka.session.channel_admin().removal_event("channel.delete", Kind::EventsStore, topic);
        let delete = self.audited(vec![Operation::Delete { kind: Kind::EventsStore, channel }], event);
        match accepted(self.kafka.commit(vec![delete], UNAVAILABLE).await?)? {
            Outcome::Deleted { existed: false } => Err(unknown_partition()),
            _ => Ok(()),
        }
    }

    /// Raises the number of a topic's partitions to `count`.
    ///
    /// # Errors
    ///
    /// If the topic does not exist or has that many already, the caller may not write to it, or a limit is exceeded.
    pub async fn create_partitions(self, topic: &str, count: i32, validate_only: bool) -> KafkaResult<()> {
        let (name, id) = self.writable(topic).await?;
        let count = partition_count(count)?;
        let change =
            SetTopic { name, id: Some(id), partitions: Some(count), document: None, mirror: None, followers: 0 };
        let event = event("topic.partitions", topic).with("partitions", count);

        match self.set_topic(change, Some(event), validate_only).await? {
            Outcome::Rejected(OperationError::Conflict) => Err(unknown_partition()),
            outcome => accepted(outcome).map(drop),
        }
    }

    /// Removes the records before an offset, where -1 is the end. Returns the partition's first offset.
    ///
    /// # Errors
    ///
    /// If the partition does not exist, the offset is beyond its end, the topic's cleanup policy is only `compact`, or
    /// the caller may not write to the topic.
    pub async fn delete_records(self, from: &TopicPartition, before: i64) -> KafkaResult<i64> {
        self.writable(&from.topic).await?;
        let config = self.kafka.config(&from.topic)?;
        let (first, ends) = self.kafka.read(|state| -> KafkaResult<(u64, Vec<(ChannelId, u64)>)> {
            let partition = locate(state, from)?.partition;
            if config.asks_for_compaction() && config.keeps_everything() {
                let problem = "records cannot be deleted from a topic whose cleanup.policy is only compact; add delete";
                return Err(ErrorCode::PolicyViolation.because(problem));
            }

            let offsets = partition.offsets();
            let before = if before == -1 { Some(offsets.end) } else { u64::try_from(before).ok() };
            let before = before.filter(|before| *before <= offsets.end);
            let before = before.ok_or_else(|| ErrorCode::OffsetOutOfRange.because("the offset is beyond the end"))?;
            // The record before an offset has that offset as its sequence.
            let extents = partition.extents().filter(|_| before > offsets.start);
            let ends = extents.map(|(channel, sequences)| (channel.id(), before.min(sequences.end - 1)));
            Ok((before.max(offsets.start), ends.collect()))
        })?;

        let mut trims = Vec::new();
        for (channel, upto) in ends {
            let preparation =
                Box::pin(self.kafka.service.messages.packs().prepare_trim_with_fallback(channel, upto)).await;
            trims.extend(preparation.map_err(|error| super::storage_error(&error))?);
            trims.push(Operation::Trim { channel, upto });
        }
        if trims.is_empty() {
            return Ok(signed(first));
        }
        let change = if from.topic.ends_with(REPARTITION_SUFFIX) {
            Operation::Chain { steps: trims.into_iter().map(Step::Run).collect() }.to_bytes()
        } else {
            let event = event("topic.trim", &from.topic).with("partition", from.partition).with("before", first);
            self.audited(trims, event)
        };
        accepted(self.kafka.commit(vec![change], UNAVAILABLE).await?)?;
        Ok(signed(first))
    }

    /// Returns all keys of a topic's configuration, sorted. Those of retention show what is in force.
    ///
    /// # Errors
    ///
    /// If the topic does not exist, or the caller may not see it.
    pub async fn topic_config(self, topic: &str) -> KafkaResult<Vec<ConfigEntry>> {
        self.kafka.check_visible(topic)?;
        self.kafka.barrier(UNAVAILABLE).await?;
        self.kafka.read(|state| state.kafka().topic(topic).map(drop)).ok_or_else(unknown_partition)?;
        Ok(self.entries(topic, &self.kafka.config(topic)?))
    }

    /// Replaces all keys that are set on a topic.
    ///
    /// # Errors
    ///
    /// If the topic does not exist, the configuration is invalid, or the caller may not write to the topic.
    pub async fn replace_topic_config(
        self,
        topic: &str,
        config: &[(String, String)],
        validate_only: bool,
    ) -> KafkaResult<()> {
        // This also replaces a configuration that is unreadable.
        let change = |_, is_mirror: bool| {
            if is_mirror && config.iter().all(|(name, _)| name != MIRROR) {
                return Err(accidental_cutover());
            }
            Ok(TopicConfig::of(config)?)
        };
        self.configure(topic, validate_only, &change).await
    }

    /// Changes some keys of a topic's configuration.
    ///
    /// # Errors
    ///
    /// As [`KafkaAdmin::replace_topic_config`].
    pub async fn alter_topic_config(
        self,
        topic: &str,
        changes: &[(String, ConfigChange)],
        validate_only: bool,
    ) -> KafkaResult<()> {
        let change = |before: KafkaResult<TopicConfig>, is_mirror: bool| {
            let mut config = before?;
            if is_mirror && changes.iter().any(|(name, change)| name == MIRROR && *change == ConfigChange::Delete) {
                return Err(accidental_cutover());
            }
            changes.iter().try_for_each(|(name, change)| config.change(name, change))?;
            Ok(config)
        };
        self.configure(topic, validate_only, &change).await
    }

    async fn configure(
        self,
        topic: &str,
        validate_only: bool,
        change: &(dyn Fn(KafkaResult<TopicConfig>, bool) -> KafkaResult<TopicConfig> + Sync),
    ) -> KafkaResult<()> {
        for _ in 0..MAX_CONFIG_ATTEMPTS {
            let (name, id) = self.writable(topic).await?;
            let (documents, was_mirror) = self.kafka.read(|state| {
                (
                    state.documents().clone(),
                    state.kafka().topic_by_id(id).is_some_and(|channel| channel.kafka().is_mirror()),
                )
            });
            let revision = documents.revision(&[TOPIC_PREFIX, topic].concat());
            let before = TopicConfig::read(&documents, topic).map(|(config, _)| config);
            let was_compacted = before.as_ref().is_ok_and(TopicConfig::is_compacted);
            let config = change(before.map_err(KafkaError::from), was_mirror)?;
            if config.is_compacted() && !was_compacted {
                self.check_compactable(id)?;
            }

            let document = Some((revision, document(&config)));
            let mirror = self.mirror_change(was_mirror, &config)?;
            let change = SetTopic { name, id: Some(id), partitions: None, document, mirror, followers: 0 };
            let event = event("topic.configure", topic).with("config", config.explicit());

            match self.set_topic(change, Some(event), validate_only).await? {
                Outcome::Rejected(OperationError::Conflict) => {}
                outcome => {
                    accepted(outcome)?;
                    if !validate_only {
                        self.warn_of_ignored_keys(topic, &config);
                    }
                    return Ok(());
                }
            }
        }
        Err(rejected(OperationError::Conflict))
    }

    /// Returns the [`SetTopic::mirror`] for a new configuration.
    fn mirror_change(self, was_mirror: bool, config: &TopicConfig) -> KafkaResult<Option<bool>> {
        if config.is_mirror() == was_mirror {
            return Ok(None);
        }

        Ok(Some(config.is_mirror()))
    }

    fn check_compactable(self, topic: ChannelId) -> KafkaResult<()> {
        if self.kafka.read(|state| state.channel_by_id(topic).map_or(0, |channel| channel.packs().object_count())) > 0 {
            let problem =
                "a topic with offloaded records cannot be compacted; copy them to a new topic, or delete them first";
            return Err(ErrorCode::InvalidConfig.because(problem));
        }
        Ok(())
    }

    fn is_offloading(self, topic: &str, config: &TopicConfig) -> bool {
        self.kafka.gateway().topic_settings().is_offloading(topic, config)
    }

    /// Logs each key once for a topic, because tools such as MirrorMaker set a configuration again and again.
    fn warn_of_ignored_keys(self, topic: &str, config: &TopicConfig) {
        for key in config.ignored_keys(self.is_offloading(topic, config)) {
            if self.kafka.service.is_new_warning(key, topic) {
                tracing::warn!(
                    topic,
                    key,
                    client = &*self.kafka.client,
                    "the topic setting is stored, but has no effect"
                );
            }
        }
    }

    /// Returns the name and the id of a topic that the caller may change.
    async fn writable(self, topic: &str) -> KafkaResult<(Name, ChannelId)> {
        self.kafka.check(topic, Action::Write)?;
        self.kafka.barrier(UNAVAILABLE).await?;
        Name::new(topic)
            .ok()
            .zip(self.kafka.read(|state| state.kafka().topic(topic).map(Channel::id)))
            .ok_or_else(unknown_partition)
    }

    /// Commits a change with its followers. With `validate_only`, one that would succeed has the outcome `Recorded`.
    pub(super) async fn set_topic(
        self,
        change: SetTopic,
        event: Option<AuditEvent>,
        validate_only: bool,
    ) -> KafkaResult<Outcome> {
        let new_channels = match self.kafka.read(|state| state.kafka().check_topic(&change)) {
            Err(error) => return Ok(Outcome::Rejected(error)),
            Ok(_) if validate_only => return Ok(Outcome::Recorded),
            Ok(names) => names.len(),
        };
        let mut operations = vec![Operation::Tick.to_bytes(); new_channels];
        operations.extend(event.and_then(|event| self.audit_operation(event)).map(|record| record.to_bytes()));
        let followers = u16::try_from(operations.len()).unwrap_or(u16::MAX);
        operations.insert(0, Operation::from(KafkaOperation::SetTopic(SetTopic { followers, ..change })).to_bytes());
        self.kafka.commit(operations, UNAVAILABLE).await
    }

    pub(super) fn audit_operation(self, event: AuditEvent) -> Option<Operation> {
        self.kafka.session.audit_record(&self.kafka.client, event).to_operation(&self.kafka.service.runtime.random)
    }

    /// Encodes changes together with their audit record.
    pub(super) fn audited(self, changes: Vec<Operation>, event: AuditEvent) -> Bytes {
        let steps = changes.into_iter().chain(self.audit_operation(event)).map(Step::Run).collect();
        Operation::Chain { steps }.to_bytes()
    }

    fn entries(self, topic: &str, config: &TopicConfig) -> Vec<ConfigEntry> {
        let limits = self.kafka.gateway().topic_settings().limits(topic, config);
        let bytes = limits.bytes.into_iter().chain(config.max_partition_bytes().flatten()).min();
        let mut entries = config.entries(self.is_offloading(topic, config));
        for entry in &mut entries {
            let limit = match entry.name {
                RETENTION_MS => limits.age.map(|age| age.as_millis().to_string()),
                RETENTION_BYTES => bytes.map(|bytes| bytes.to_string()),
                MAX_MESSAGE_BYTES => Some(config.max_batch_bytes(self.kafka.defaults.max_batch_bytes).to_string()),
                _ => continue,
            };
            entry.value = limit.unwrap_or_else(|| "-1".to_owned());
        }
        entries
    }
}

pub(super) fn event(action: &str, topic: &str) -> AuditEvent {
    AuditEvent::on_channel(action, Kind::EventsStore, topic)
}

/// Returns the content of a topic's document, which is empty if it needs none.
fn document(config: &TopicConfig) -> Bytes {
    if config.is_empty() { Bytes::new() } else { serde_json::to_vec(config).unwrap_or_default().into() }
}

/// Tools that manage topics remove the keys that they do not know, and a cutover cannot be undone.
fn accidental_cutover() -> KafkaError {
    ErrorCode::InvalidConfig
        .because("the topic is a mirror; keep kubemq.mirror=true, or set it to false to end the mirror for good")
}

fn partition_count(count: i32) -> KafkaResult<u16> {
    let count = u16::try_from(count).ok().filter(|count| (1..=MAX_PARTITIONS).contains(count));
    count.ok_or_else(|| ErrorCode::InvalidPartitions.because(format!("a topic has 1 to {MAX_PARTITIONS} partitions")))
}

//! Reads partitions from given offsets, for a binding with `keep_offsets`.
//!
//! It joins no group. All partitions share one queue, so its memory does not grow with their number.

mod batches;
mod describe;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CString;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use futures_util::future::join_all;
use kubemq_connectors::mirror::{Batch, LogReader, Partition, SourceTopic};
use kubemq_connectors::{Failure, Settings};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _, ConsumerContext};
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::{Offset, TopicPartitionList};

pub(super) use self::describe::identify;
use self::describe::{Described, describe};
use super::context::Context;
use super::native::Queue;
use super::selection::Topics;
use super::{REQUEST_TIMEOUT, blocking, config, own_cluster, spawn_thread, standalone};

/// How many bytes of all partitions are prefetched. One fetch of the same size may exceed it.
const PREFETCH_BYTES: i64 = 16 << 20;

#[derive(Default)]
struct Health {
    /// Set if the client may have skipped records.
    is_broken: AtomicBool,
}

impl ConsumerContext for Context<Health> {}

type Client = BaseConsumer<Context<Health>>;

/// A reader of Kafka's partitions.
pub(crate) struct KafkaLog {
    client: Arc<Client>,
    records: Arc<Queue<Context<Health>>>,
    selection: Topics,
    /// The channels that the records are sent to, if Kafka is this broker.
    own_channels: Vec<String>,
    /// The id with which each topic was first listed.
    topic_ids: tokio::sync::Mutex<BTreeMap<String, String>>,
    /// The offsets that the group has. Locked while a commit is in progress.
    committed: Arc<tokio::sync::Mutex<Vec<(Partition, i64)>>>,
}

impl KafkaLog {
    /// Creates a reader, and returns once a broker has responded.
    pub(crate) async fn connect(settings: &Settings) -> Result<Self, Failure> {
        let values = &settings.values;
        let selection = Topics::parse(values)?;
        let (mut config, gate) = config::consumer(settings).await?;
        config
            .set("enable.partition.eof", "true")
            .set("fetch.max.bytes", values.number("fetch_max_bytes").max(PREFETCH_BYTES).to_string())
            .set("queued.max.messages.kbytes", (PREFETCH_BYTES >> 10).to_string());

        let context = Context::new(settings, gate, Health::default()).await?;
        let client = standalone::create(config, context, update_health).await?;

        let contacted = Arc::clone(&client);
        let topic = values.list("topics").first().map(|topic| (*topic).to_owned());
        let contacting = blocking(move || {
            contacted.fetch_metadata(topic.as_deref(), REQUEST_TIMEOUT).map_err(Failure::unavailable)?;
            Ok(contacted.client().fetch_cluster_id(REQUEST_TIMEOUT))
        });
        let cluster_id = client.context().first_contact(contacting).await?;

        let own_channels = own_cluster::shared_channels(&settings.local_channels, cluster_id.as_deref());
        let records = Arc::new(Queue::new(&client));
        let topic_ids = tokio::sync::Mutex::default();
        Ok(Self { client, records, selection, own_channels, topic_ids, committed: Arc::default() })
    }

    /// Runs blocking calls of the library.
    async fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Arc<Client>) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let client = Arc::clone(&self.client);
        blocking(move || call(&client)).await.map_err(|failure| self.client.context().explain(failure))
    }

    async fn remember_ids(&self, topics: &[Described], names: &BTreeSet<String>) {
        let mut ids = self.topic_ids.lock().await;
        ids.retain(|name, id| names.contains(name) && !id.is_empty());

        for Described { topic, .. } in topics {
            ids.entry(topic.name.clone()).or_insert_with(|| topic.id.clone());
        }
    }

    /// Fails if a batch may be from a recreated topic. The library keeps its position there, and reports nothing.
    async fn check_ids(&self, batches: &[Batch]) -> Result<(), Failure> {
        let selection = Topics::Named(batches.iter().map(|batch| batch.partition.topic.clone()).collect());
        let described = self.call(move |client| describe(client, &selection)).await?;
        let ids = self.topic_ids.lock().await;

        for Described { topic, .. } in &described {
            if ids.get(&topic.name) != Some(&topic.id) {
                return Err(Failure::unavailable(format_args!("the topic `{}` has changed in the source", topic.name)));
            }
        }
        Ok(())
    }

    /// Looks up the offsets of each leader's partitions separately, so that one that is down affects no others.
    async fn offsets(&self, topics: &[Described]) -> BTreeMap<Partition, Range<i64>> {
        let mut by_leader: BTreeMap<i32, Vec<Partition>> = BTreeMap::new();
        for Described { topic, leaders } in topics {
            for (number, leader) in leaders {
                by_leader.entry(*leader).or_default().push(Partition { topic: topic.name.clone(), number: *number });
            }
        }

        let mut lookups = Vec::new();
        for partitions in by_leader.into_values() {
            lookups.push(self.call(move |client| look_up(client, &partitions)));
        }

        let mut offsets = BTreeMap::new();
        for result in join_all(lookups).await {
            match result {
                Ok(found) => offsets.extend(found),
                Err(error) => tracing::debug!(%error, "a Kafka broker did not report its offsets; will retry"),
            }
        }
        offsets
    }
}

#[async_trait]
impl LogReader for KafkaLog {
    async fn topics(&self) -> Result<Vec<SourceTopic>, Failure> {
        let selection = self.selection.clone();
        let described = self.call(move |client| describe(client, &selection)).await;
        let described = described.map_err(|failure| failure.with_context("cannot list Kafka's topics"))?;

        let names: BTreeSet<String> = described.iter().map(|described| described.topic.name.clone()).collect();
        own_cluster::check_source(&self.own_channels, &names, true)?;
        self.remember_ids(&described, &names).await;

        let mut offsets = self.offsets(&described).await;
        let mut topics = Vec::new();
        for Described { mut topic, .. } in described {
            for (number, range) in (0..).zip(&mut topic.partitions) {
                *range = offsets.remove(&Partition { topic: topic.name.clone(), number });
            }
            topics.push(topic);
        }
        Ok(topics)
    }

    async fn assign(&self, offsets: Vec<(Partition, i64)>) -> Result<(), Failure> {
        let records = Arc::clone(&self.records);
        let assigning = self.call(move |client| {
            for (Partition { topic, number }, _) in &offsets {
                let attached = records.attach(&CString::new(topic.as_str()).map_err(Failure::unavailable)?, *number);
                attached.ok_or_else(|| Failure::unavailable(format_args!("cannot open the topic `{topic}`")))?;
            }
            client.incremental_assign(&offset_list(&offsets)?).map_err(Failure::unavailable)
        });
        assigning.await
    }

    async fn unassign(&self, partitions: Vec<Partition>) -> Result<(), Failure> {
        let unassigning = self.call(move |client| {
            client.incremental_unassign(&partition_list(&partitions, Offset::Invalid)?).map_err(Failure::unavailable)
        });
        unassigning.await
    }

    async fn read(&self) -> Result<Vec<Batch>, Failure> {
        // Unlike the library's other calls, this one always returns soon.
        let records = Arc::clone(&self.records);
        let batches =
            tokio::task::spawn_blocking(move || batches::read(&records)).await.map_err(Failure::unavailable)?;

        let context = self.client.context();
        if context.role.is_broken.load(Ordering::Relaxed) {
            return Err(context.explain(Failure::unavailable("the Kafka client has lost track of its partitions")));
        }

        let batches = batches?;
        if !batches.is_empty() {
            self.check_ids(&batches).await?;
        }
        Ok(batches)
    }

    async fn publish_progress(&self, offsets: Vec<(Partition, i64)>) -> Result<(), Failure> {
        // The library starts no partition while a commit is in progress, so commits must not overlap.
        let Ok(mut committed) = Arc::clone(&self.committed).try_lock_owned() else { return Ok(()) };
        if offsets.is_empty() || offsets == *committed {
            return Ok(());
        }

        let client = Arc::clone(&self.client);
        let list = offset_list(&offsets)?;
        spawn_thread(move || match client.commit(&list, CommitMode::Sync) {
            Ok(()) => *committed = offsets,
            Err(error) => tracing::debug!(%error, "could not commit Kafka offsets; will retry"),
        })
    }
}

fn update_health(health: &Health, event: &KafkaResult<()>) {
    // A record arrives in the main queue only if the library has replaced a partition's queue.
    if matches!(event, Ok(()) | Err(KafkaError::MessageConsumptionFatal(_))) {
        health.is_broken.store(true, Ordering::Relaxed);
    }
}

/// Returns the first and the last stable offset of those partitions for which Kafka reports both.
fn look_up(client: &Client, partitions: &[Partition]) -> Result<Vec<(Partition, Range<i64>)>, Failure> {
    let request = |time: Offset| -> Result<TopicPartitionList, Failure> {
        client.offsets_for_times(partition_list(partitions, time)?, REQUEST_TIMEOUT).map_err(Failure::unavailable)
    };
    let starts = request(Offset::Beginning)?;
    let ends = request(Offset::End)?;

    let range = |partition: &Partition| Some(offset_in(&starts, partition)?..offset_in(&ends, partition)?);
    Ok(partitions.iter().filter_map(|partition| Some((partition.clone(), range(partition)?))).collect())
}

fn offset_in(list: &TopicPartitionList, partition: &Partition) -> Option<i64> {
    let entry = list.find_partition(&partition.topic, partition.number)?;
    match entry.offset() {
        Offset::Offset(offset) if entry.error().is_ok() => Some(offset),
        _ => None,
    }
}

fn partition_list(partitions: &[Partition], offset: Offset) -> Result<TopicPartitionList, Failure> {
    list(partitions.iter().map(|partition| (partition, offset)))
}

fn offset_list(offsets: &[(Partition, i64)]) -> Result<TopicPartitionList, Failure> {
    list(offsets.iter().map(|(partition, offset)| (partition, Offset::Offset(*offset))))
}

fn list<'a>(entries: impl Iterator<Item = (&'a Partition, Offset)>) -> Result<TopicPartitionList, Failure> {
    let mut list = TopicPartitionList::new();
    for (partition, offset) in entries {
        list.add_partition(&partition.topic, partition.number).set_offset(offset).map_err(Failure::unavailable)?;
    }
    Ok(list)
}

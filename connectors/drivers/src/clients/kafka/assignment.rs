//! The partitions that a group member currently delivers.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use kubemq_connectors::Failure;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::consumer::{Consumer, Interruption, TopicPartition};
use super::offsets::Offsets;
use super::partition::{DeliveryOptions, DurableOffset, Partition};

/// How long the records in flight may take when their partition is given up. The whole group waits meanwhile.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The assigned partitions, each with a task that delivers its records.
pub(crate) struct Assignment {
    consumer: Consumer,
    options: DeliveryOptions,
    partitions: BTreeMap<TopicPartition, Assigned>,
}

struct Assigned {
    /// `None` once it has ended.
    task: Option<JoinHandle<Result<(), Interruption>>>,
    stop: CancellationToken,
    durable: DurableOffset,
    committed: Option<i64>,
}

impl Drop for Assigned {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

impl Assignment {
    pub(crate) fn new(consumer: Consumer, options: DeliveryOptions) -> Self {
        Self { consumer, options, partitions: BTreeMap::new() }
    }

    /// Returns all assigned partitions.
    pub(crate) fn partitions(&self) -> Vec<TopicPartition> {
        self.partitions.keys().cloned().collect()
    }

    /// Starts delivering a partition.
    pub(crate) fn add(&mut self, name: TopicPartition) -> Result<(), Failure> {
        let durable = DurableOffset::default();
        let stop = CancellationToken::new();
        let partition =
            Partition::new(name.clone(), self.consumer.reader(&name)?, durable.clone(), self.options.clone());
        let task = Some(tokio::spawn(partition.forward(stop.clone())));
        self.partitions.insert(name, Assigned { task, stop, durable, committed: None });
        Ok(())
    }

    /// Finishes the records in flight of some partitions, commits, and gives those partitions up.
    pub(crate) async fn remove(&mut self, names: &[TopicPartition]) {
        let leaving = self.partitions.iter_mut().filter(|(name, _)| names.contains(name));
        let draining = leaving.map(|(_, assigned)| async move {
            assigned.stop.cancel();
            if let Some(task) = &mut assigned.task
                && tokio::time::timeout(DRAIN_TIMEOUT, &mut *task).await.is_err()
            {
                task.abort();
            }
            assigned.task = None;
        });
        join_all(draining).await;
        if self.has_progress() && !matches!(tokio::time::timeout(DRAIN_TIMEOUT, self.commit()).await, Ok(Ok(()))) {
            tracing::warn!("could not commit Kafka offsets; some records will be delivered twice");
        }
        self.partitions.retain(|name, _| !names.contains(name));
    }

    fn progress(&self) -> Offsets {
        let advanced = |(name, assigned): (&TopicPartition, &Assigned)| {
            let durable = (*assigned.durable.lock()).filter(|offset| Some(*offset) != assigned.committed)?;
            Some((name.clone(), durable))
        };
        self.partitions.iter().filter_map(advanced).collect()
    }

    /// Returns whether there is anything to commit.
    pub(crate) fn has_progress(&self) -> bool {
        !self.progress().is_empty()
    }

    /// Commits the offsets that have advanced, and checks that no topic was recreated.
    pub(crate) async fn commit(&mut self) -> Result<(), Interruption> {
        let progress = self.progress();
        self.consumer.commit(self.partitions(), progress.clone()).await?;
        for (name, offset) in progress {
            self.partitions.entry(name).and_modify(|assigned| assigned.committed = Some(offset));
        }
        Ok(())
    }

    /// Returns once a partition cannot continue. Cancel safe.
    pub(crate) async fn interruption(&mut self) -> Interruption {
        let running = self.partitions.values_mut().map(|assigned| async move {
            let ended = assigned.task.as_mut()?.await;
            assigned.task = None;
            ended.unwrap_or_else(|_| Err(Failure::unavailable("the task for a Kafka partition panicked").into())).err()
        });
        let mut running: FuturesUnordered<_> = running.collect();
        while let Some(ended) = running.next().await {
            if let Some(interruption) = ended {
                return interruption;
            }
        }
        std::future::pending().await
    }
}

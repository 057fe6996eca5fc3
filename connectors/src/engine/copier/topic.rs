//! Decides whether a topic and its mirror belong together.

use super::Copier;
use super::missed::MissedOffsets;
use super::partition::{PartitionCopy, START_OVER};
use super::tombstones::Tombstones;
use crate::Failure;
use crate::mirror::{Partition, SourceTopic};
use crate::runtime::Instant;
use crate::saved_value::Content;

/// The copy of one topic.
pub(super) struct TopicCopy {
    pub(super) mirror: String,
    pub(super) partitions: Vec<PartitionCopy>,
    pub(super) missed: MissedOffsets,
    /// `None` unless the mirror is compacted.
    tombstones: Option<Tombstones>,
    /// The id of the source topic, once it is known to be the saved one.
    source_id: String,
    /// Why no partition is copied.
    problem: Option<Failure>,
}

impl TopicCopy {
    pub(super) fn new(mirror: String) -> Self {
        Self {
            mirror,
            partitions: Vec::new(),
            missed: MissedOffsets::default(),
            tombstones: None,
            source_id: String::new(),
            problem: None,
        }
    }

    /// Returns a problem that needs an operator, or else any other.
    pub(super) fn problem(&self) -> Option<Failure> {
        let of_partitions = self.partitions.iter().filter_map(PartitionCopy::problem);
        let of_tombstones = self.tombstones.as_ref().and_then(|tombstones| tombstones.problem.clone());

        self.problem.clone().or_else(|| of_partitions.chain(of_tombstones).min_by_key(|problem| !problem.is_setup()))
    }

    /// Returns whether the mirror may differ from its source for a reason that the binding itself works on.
    pub(super) fn is_pending(&self) -> bool {
        match self.problem() {
            Some(problem) => !problem.is_setup(),
            None => self.tombstones.as_ref().is_some_and(|tombstones| tombstones.is_pending(&self.partitions)),
        }
    }

    /// Updates what is known about both sides, and stops all partitions if they do not match.
    pub(super) async fn check(&mut self, copier: &Copier, source: Option<&SourceTopic>, listed_at: Instant) {
        let problem = match source {
            Some(source) => self.compare(copier, source, listed_at).await.err(),
            None => Some(Failure::setup("it was deleted from the source")),
        };

        if let Some(error) = problem.as_ref().map(Failure::one_line) {
            self.partitions.iter_mut().for_each(PartitionCopy::stop);
            if self.problem.as_ref().is_none_or(|before| before.one_line() != error) {
                let binding = &*copier.binding.name;
                tracing::warn!(binding, mirror = self.mirror, error, "cannot copy a topic; will retry");
            }
        }
        self.problem = problem;
    }

    async fn compare(&mut self, copier: &Copier, source: &SourceTopic, listed_at: Instant) -> Result<(), Failure> {
        if let Some(problem) = &source.problem {
            return Err(Failure::setup(problem));
        }

        let ends = copier.mirrors.ends(&self.mirror).await?;
        self.check_id(copier, &source.id, &ends).await?;

        let count = source.partitions.len();
        self.resize(&source.name, count);
        for (index, (partition, offsets)) in self.partitions.iter_mut().zip(&source.partitions).enumerate() {
            partition.observe(offsets.clone(), ends.get(index).copied().unwrap_or(0));
        }
        self.missed.update(copier, &self.mirror, &self.partitions).await?;

        if count != ends.len() {
            let advice = if count > ends.len() { "add partitions to the mirror" } else { START_OVER };
            return Err(Failure::setup(format_args!(
                "it has {count} partitions, but the mirror `{}` has {}; {advice}",
                self.mirror,
                ends.len()
            )));
        }

        let starts = self.partitions.iter().map(PartitionCopy::source_start).collect();
        copier.mirrors.set_source_starts(&self.mirror, starts).await?;
        self.check_tombstones(copier, listed_at).await
    }

    async fn check_tombstones(&mut self, copier: &Copier, listed_at: Instant) -> Result<(), Failure> {
        let Some(ttl) = copier.mirrors.tombstone_ttl(&self.mirror) else {
            self.tombstones = None;
            return Ok(());
        };

        let tombstones = match &mut self.tombstones {
            Some(tombstones) => tombstones,
            unloaded => unloaded.insert(Tombstones::load(copier, &self.mirror, ttl).await?),
        };
        tombstones.update(copier, ttl, &mut self.partitions, listed_at).await;
        Ok(())
    }

    /// Follows the source's partition count. A surplus partition stays until the reader has given it up.
    fn resize(&mut self, topic: &str, count: usize) {
        for number in (0..).take(count).skip(self.partitions.len()) {
            let source = Partition { topic: topic.to_owned(), number };
            self.partitions.push(PartitionCopy::new(source, Partition { topic: self.mirror.clone(), number }));
        }

        let surplus = &mut self.partitions[count..];
        if surplus.iter().all(PartitionCopy::is_stopped) {
            self.partitions.truncate(count);
        } else {
            surplus.iter_mut().for_each(PartitionCopy::stop);
        }
    }

    /// Fails if the mirror has records of an earlier topic with the same name.
    async fn check_id(&mut self, copier: &Copier, id: &str, ends: &[i64]) -> Result<(), Failure> {
        if id.is_empty() || id == self.source_id {
            return Ok(());
        }

        let value = (copier.saved_value)(&self.mirror);
        let is_empty = ends.iter().all(|end| *end == 0);
        match value.load().await? {
            Some(saved) if saved.body == id => {}
            Some(_) if !is_empty => {
                return Err(Failure::setup("it was deleted and created again in the source").with_advice(START_OVER));
            }
            _ => value.save(Content { body: id.to_owned(), ..Content::default() }).await?,
        }

        self.partitions.iter_mut().for_each(PartitionCopy::stop);
        id.clone_into(&mut self.source_id);
        Ok(())
    }

    /// Starts the partitions that can start, and returns where to read them.
    pub(super) async fn start_partitions(&mut self, copier: &Copier, listed_at: Instant) -> Vec<(Partition, i64)> {
        let mut starts = Vec::new();
        if self.problem.is_some() {
            return starts;
        }

        for partition in &mut self.partitions {
            if let Some(offset) = partition.start(copier, listed_at).await {
                starts.push((partition.source.clone(), offset));
            }
        }
        starts
    }
}

//! Makes sure that a compacted mirror has every deletion of its source.
//!
//! A source keeps a tombstone for at least `delete.retention.ms`. So the copy can have missed one only if it was further
//! behind than that, and then found a gap. A [comparison](super::comparison) shows whether it did.

use std::time::Duration;

use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use super::Copier;
use super::comparison::Comparison;
use super::partition::PartitionCopy;
use crate::Failure;
use crate::mirror::Partition;
use crate::runtime::{self, Instant};
use crate::saved_value::{Content, SavedValue};

/// The min time by which the saved time advances. An old one only costs a comparison after a restart.
const MIN_SAVE_INTERVAL: Duration = Duration::from_secs(60);

/// The problem if a mirror has a deleted key, or why that is not known.
type Verdict = Result<Option<Failure>, Failure>;

/// A request to compare the partitions of a topic. It is cancelled when its receiver is dropped.
pub(super) struct Request {
    /// Each source with its mirror.
    partitions: Vec<(Partition, Partition)>,
    verdict: oneshot::Sender<Verdict>,
}

impl Request {
    pub(super) async fn serve(self, copier: &Copier) {
        let Self { partitions, mut verdict } = self;

        let result = tokio::select! {
            biased;
            () = verdict.closed() => return,
            result = compare(copier, &partitions) => result,
        };
        if let Ok(Some(error)) | Err(error) = &result {
            let binding = &*copier.binding.name;
            let topic = partitions.first().map(|(source, _)| source.topic.as_str());
            tracing::warn!(binding, topic, %error, "a compacted mirror may have keys that its source has deleted");
        }
        verdict.send(result).ok();
    }
}

async fn compare(copier: &Copier, partitions: &[(Partition, Partition)]) -> Verdict {
    let reader = (copier.open_reader)().await?;

    for (source, mirror) in partitions {
        let comparison = Comparison { reader: &*reader, mirrors: &*copier.mirrors, source, mirror };
        if let Some(problem) = comparison.run().await? {
            return Ok(Some(problem));
        }
    }
    Ok(None)
}

/// Where the source's partitions ended at a time.
struct Goal {
    time: Duration,
    ends: Vec<i64>,
}

enum Phase {
    /// It waits for the copy to reach a goal, if the source has reported one.
    Following(Option<Goal>),
    /// A comparison will show whether the mirror has all deletions before `time`.
    Comparing {
        time: Duration,
        verdict: oneshot::Receiver<Verdict>,
    },
    HasDeletedKey,
}

/// What is known about the deletions in one compacted mirror. Times count from the Unix epoch.
pub(super) struct Tombstones {
    value: Box<dyn SavedValue>,
    ttl: Duration,
    /// The mirror has all deletions from before this time.
    complete_at: Duration,
    saved_at: Duration,
    /// Whether the copy may have passed a gap that is not known to be harmless.
    has_gap: bool,
    phase: Phase,
    /// The deleted key, or why the last comparison failed.
    pub(super) problem: Option<Failure>,
}

impl Tombstones {
    pub(super) async fn load(copier: &Copier, mirror: &str, ttl: Duration) -> Result<Self, Failure> {
        let value = (copier.saved_value)(&format!("{mirror}:complete"));
        let seconds = value.load().await?.map(|content| content.body.parse::<u64>()).transpose();
        let saved_at = Duration::from_secs(seconds.map_err(Failure::unavailable)?.unwrap_or(0));

        let phase = Phase::Following(None);
        Ok(Self { value, ttl, complete_at: saved_at, saved_at, has_gap: true, phase, problem: None })
    }

    /// Returns whether the mirror may have a deleted key, which a comparison has yet to show.
    pub(super) fn is_pending(&self, partitions: &[PartitionCopy]) -> bool {
        match self.phase {
            Phase::Following(_) => self.is_late() && (self.has_gap || partitions.iter().any(|it| it.has_passed_gap)),
            Phase::Comparing { .. } => true,
            Phase::HasDeletedKey => false,
        }
    }

    fn is_late(&self) -> bool {
        now().saturating_sub(self.complete_at) >= self.ttl
    }

    /// Follows the copy. The source has reported the partitions' offsets after `listed_at`.
    pub(super) async fn update(
        &mut self,
        copier: &Copier,
        ttl: Duration,
        partitions: &mut [PartitionCopy],
        listed_at: Instant,
    ) {
        self.ttl = ttl;
        for partition in partitions.iter_mut() {
            self.has_gap |= std::mem::take(&mut partition.has_passed_gap);
        }

        if partitions.iter().all(PartitionCopy::is_empty) {
            self.has_gap = false;
            self.complete(now());
        }
        self.take_verdict();

        if let Phase::Following(goal @ None) = &mut self.phase {
            let ends: Option<Vec<i64>> = partitions.iter().map(PartitionCopy::source_end).collect();
            *goal = ends.map(|ends| Goal { time: now().saturating_sub(listed_at.elapsed()), ends });
        }
        if let Phase::Following(Some(Goal { time, ends })) = &self.phase
            && partitions.iter().zip(ends).all(|(partition, end)| partition.has_reached(*end))
        {
            self.reach(copier, *time, partitions);
        }

        self.save().await;
    }

    fn complete(&mut self, time: Duration) {
        self.complete_at = time;
        self.phase = Phase::Following(None);
        self.problem = None;
    }

    /// Notes that the copy has read all that the source had at `time`.
    fn reach(&mut self, copier: &Copier, time: Duration, partitions: &[PartitionCopy]) {
        if !std::mem::take(&mut self.has_gap) || !self.is_late() {
            return self.complete(time);
        }

        let (sender, verdict) = oneshot::channel();
        let partitions = partitions.iter().map(|it| (it.source.clone(), it.mirror.clone())).collect();
        copier.comparisons.0.lock().push_back(Request { partitions, verdict: sender });
        self.phase = Phase::Comparing { time, verdict };
    }

    fn take_verdict(&mut self) {
        let Phase::Comparing { time, verdict } = &mut self.phase else { return };
        let time = *time;
        let verdict = match verdict.try_recv() {
            Ok(verdict) => verdict,
            Err(TryRecvError::Closed) => Err(Failure::unavailable("the comparison was cancelled")),
            Err(TryRecvError::Empty) => return,
        };

        match verdict {
            Ok(None) => self.complete(time),
            Ok(Some(problem)) => {
                self.phase = Phase::HasDeletedKey;
                self.problem = Some(problem);
            }
            Err(failure) => {
                self.has_gap = true;
                self.phase = Phase::Following(None);
                self.problem = Some(failure.with_context("cannot compare its keys with the source"));
            }
        }
    }

    async fn save(&mut self) {
        if self.complete_at.saturating_sub(self.saved_at) < MIN_SAVE_INTERVAL.max(self.ttl / 4) {
            return;
        }

        self.saved_at = self.complete_at;
        let content = Content { body: self.saved_at.as_secs().to_string(), ..Content::default() };
        if let Err(error) = self.value.save(content).await {
            tracing::debug!(%error, "could not save how far a compacted topic is copied; will retry");
        }
    }
}

fn now() -> Duration {
    Duration::from_nanos(runtime::wall().0)
}

//! Runs a binding with `keep_offsets`, which copies topics into mirrors.
//!
//! Records bypass the scheduler and the middleware: none may be changed or skipped, so they move in whole batches. The
//! mirror's end is the only position. After any failure a partition stops, and starts again from there.

mod comparison;
mod missed;
mod partition;
#[cfg(test)]
mod tests;
mod tombstones;
mod topic;

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join, join_all};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use self::partition::PartitionCopy;
use self::topic::TopicCopy;
use super::state::{CopyProgress, State};
use crate::middleware::metrics::Metrics;
use crate::mirror::{Batch, LogReader, Mirrors, SourceTopic};
use crate::runtime::{self, Instant};
use crate::saved_value::SavedValue;
use crate::{Binding, Failure};

/// How often both sides are compared, and stopped partitions are retried.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How often the requests for a comparison are polled.
const COMPARISON_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How many topics the status explains.
const MAX_SHOWN_PROBLEMS: usize = 5;
/// How many stuck topics the status lists.
pub const MAX_STUCK_TOPICS: usize = 1000;

/// Returns the binding's saved value with this name.
type SavedValues = dyn Fn(&str) -> Box<dyn SavedValue> + Send + Sync;

/// Opens another reader of the source.
type OpenReader = dyn Fn() -> BoxFuture<'static, Result<Arc<dyn LogReader>, Failure>> + Send + Sync;

/// The requests to compare a topic with its source, oldest first.
#[derive(Default)]
pub(super) struct Comparisons(Mutex<VecDeque<tombstones::Request>>);

/// One run of a binding with `keep_offsets`.
pub(super) struct Copier {
    pub(super) binding: Arc<Binding>,
    pub(super) reader: Arc<dyn LogReader>,
    pub(super) open_reader: Box<OpenReader>,
    pub(super) comparisons: Comparisons,
    pub(super) mirrors: Arc<dyn Mirrors>,
    pub(super) saved_value: Box<SavedValues>,
    pub(super) state: Arc<State>,
    pub(super) metrics: Arc<Metrics>,
}

/// The source's topics at some time after `requested_at`.
struct Listing {
    requested_at: Instant,
    topics: Vec<SourceTopic>,
}

/// The copies, by the name of their source topic.
type Topics = BTreeMap<String, TopicCopy>;

impl Copier {
    /// Copies until the reader fails. It may be cancelled at any point.
    pub(super) async fn run(&self) -> Result<Infallible, Failure> {
        let mut topics = Topics::new();
        self.check(&mut topics, self.list().await?).await?;
        self.state.source_opened();

        // A broker that is down delays the listing, which must not hold up the partitions of the others.
        let (sender, listings) = mpsc::channel(1);
        tokio::select! {
            biased;
            result = self.keep_listing(sender) => result,
            result = self.keep_copying(topics, listings) => result,
            result = self.keep_comparing() => result,
        }
    }

    /// Compares one topic at a time, which bounds the memory and the load on the source.
    async fn keep_comparing(&self) -> Result<Infallible, Failure> {
        loop {
            let request = self.comparisons.0.lock().pop_front();
            match request {
                Some(request) => Box::pin(request.serve(self)).await,
                None => runtime::sleep(COMPARISON_POLL_INTERVAL).await,
            }
        }
    }

    async fn list(&self) -> Result<Listing, Failure> {
        let requested_at = Instant::now();
        Ok(Listing { requested_at, topics: self.reader.topics().await? })
    }

    async fn keep_listing(&self, listings: mpsc::Sender<Listing>) -> Result<Infallible, Failure> {
        loop {
            runtime::sleep(CHECK_INTERVAL).await;
            let listing = self.list().await?;
            listings.send(listing).await.ok();
        }
    }

    async fn keep_copying(
        &self,
        mut topics: Topics,
        mut listings: mpsc::Receiver<Listing>,
    ) -> Result<Infallible, Failure> {
        let mut batches = Vec::new();

        loop {
            let (read, ()) = join(self.reader.read(), self.store(&mut topics, batches)).await;
            batches = read?;
            self.unassign_stopped(&mut topics).await?;

            if let Ok(listing) = listings.try_recv() {
                // A partition that starts again must get no batch that was read before.
                self.store(&mut topics, std::mem::take(&mut batches)).await;
                self.check(&mut topics, listing).await?;
            }
        }
    }

    /// Stores the batches concurrently, so that they share commits.
    async fn store(&self, topics: &mut Topics, batches: Vec<Batch>) {
        if batches.is_empty() {
            return;
        }

        let mut batches: BTreeMap<_, _> = batches.into_iter().map(|batch| (batch.partition.clone(), batch)).collect();
        let mut storing = Vec::new();
        for partition in partitions(topics) {
            if let Some(batch) = batches.remove(&partition.source) {
                storing.push(partition.store(self, batch));
            }
        }

        join_all(storing).await;
        self.report(topics);
    }

    async fn unassign_stopped(&self, topics: &mut Topics) -> Result<(), Failure> {
        let stopped: Vec<_> = partitions(topics).filter_map(PartitionCopy::finish_stopping).collect();
        if stopped.is_empty() { Ok(()) } else { self.reader.unassign(stopped).await }
    }

    /// Compares the source with the mirrors, and starts and stops partitions accordingly.
    async fn check(&self, topics: &mut Topics, listing: Listing) -> Result<(), Failure> {
        let mut listed = BTreeMap::new();
        for topic in listing.topics {
            if !topics.contains_key(&topic.name) {
                let copy = self.new_copy(topics, &topic.name)?;
                topics.insert(topic.name.clone(), copy);
            }
            listed.insert(topic.name.clone(), topic);
        }

        let mut checking = Vec::new();
        for (name, copy) in topics.iter_mut() {
            checking.push(copy.check(self, listed.get(name), listing.requested_at));
        }
        join_all(checking).await;
        self.unassign_stopped(topics).await?;
        topics.retain(|name, _| listed.contains_key(name));
        self.state.set_missed_offsets(topics.values().map(|topic| topic.missed.total()).sum());

        // One at a time, because each reads records from its mirror.
        let mut starts = Vec::new();
        for topic in topics.values_mut() {
            starts.extend(topic.start_partitions(self, listing.requested_at).await);
        }
        if !starts.is_empty() {
            self.reader.assign(starts).await?;
        }

        self.report(topics);
        let progress = partitions(topics).filter_map(|partition| partition.progress()).collect();
        self.reader.publish_progress(progress).await
    }

    fn new_copy(&self, topics: &Topics, name: &str) -> Result<TopicCopy, Failure> {
        let mirror = crate::keep_offsets::mirror_name(&self.binding, name)?;

        match topics.iter().find(|(_, other)| other.mirror == mirror) {
            None => Ok(TopicCopy::new(mirror)),
            Some((other, _)) => Err(Failure::setup(format_args!(
                "the topics `{other}` and `{name}` would share the mirror `{mirror}`; remove the target's `channel`"
            ))),
        }
    }

    fn report(&self, topics: &Topics) {
        let stuck: BTreeMap<&String, String> =
            topics.iter().filter_map(|(name, topic)| Some((name, topic.problem()?.one_line()))).collect();
        let pending = topics.iter().filter(|(_, topic)| topic.is_pending()).map(|(name, _)| name);
        self.state.set_progress(CopyProgress {
            lag: topics.values().flat_map(|topic| &topic.partitions).map(PartitionCopy::lag).sum(),
            stuck_topics: stuck.keys().copied().take(MAX_STUCK_TOPICS).cloned().collect(),
            pending_topics: pending.take(MAX_STUCK_TOPICS).cloned().collect(),
        });

        let mut problems: Vec<String> =
            stuck.iter().take(MAX_SHOWN_PROBLEMS).map(|(name, problem)| format!("topic `{name}`: {problem}")).collect();
        if stuck.len() > MAX_SHOWN_PROBLEMS {
            problems.push(format!("{} more topics have problems", stuck.len() - MAX_SHOWN_PROBLEMS));
        }
        if !problems.is_empty() {
            self.state.set_target_failure(problems.join(". "));
            return;
        }

        self.state.set_target_healthy(match self.state.missed_offsets() {
            0 => String::new(),
            count => format!("the source deleted {count} offsets before they were copied; the log names them"),
        });
    }
}

fn partitions(topics: &mut Topics) -> impl Iterator<Item = &mut PartitionCopy> {
    topics.values_mut().flat_map(|topic| &mut topic.partitions)
}

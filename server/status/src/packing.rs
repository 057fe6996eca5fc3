//! What the leader has yet to pack, compact and offload. Only the leader does that work, so on other nodes this is empty.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::ChannelId;
use parking_lot::Mutex;

/// The kinds of work on packs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PackJob {
    /// Compressing older events.
    Packing,
    /// Merging small packs, and removing trimmed events from packs.
    Cleanup,
    /// Removing the older values of keys.
    Compaction,
    /// Moving packs to the bucket.
    Offloading,
    /// Deleting the objects that are no longer needed from the bucket.
    Deletion,
}

impl PackJob {
    /// All jobs.
    pub const ALL: [Self; 5] = [Self::Packing, Self::Cleanup, Self::Compaction, Self::Offloading, Self::Deletion];

    /// The job's name in metrics and logs.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Packing => "packing",
            Self::Cleanup => "cleanup",
            Self::Compaction => "compaction",
            Self::Offloading => "offloading",
            Self::Deletion => "deletion",
        }
    }
}

/// A job that is due for one channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackBacklog {
    /// The job.
    pub job: PackJob,
    /// The channel's name.
    pub channel: Arc<str>,
    /// For how long the job has been due.
    pub lag: Duration,
    /// Why its last attempt failed, or why it waits.
    pub problem: Option<String>,
}

struct DueJob {
    channel: Arc<str>,
    /// In nanoseconds of cluster time.
    since: u64,
    problem: Option<String>,
}

#[derive(Default)]
struct Status {
    due: BTreeMap<(PackJob, ChannelId), DueJob>,
    /// The channels whose events do not compress, with the cluster time at which they are tried again.
    incompressible: BTreeMap<ChannelId, u64>,
    /// Whether events are due to be packed and offloaded at once, because the disk runs short.
    is_draining: bool,
}

/// The backlog of packing and compaction, as reported to operators.
#[derive(Default)]
pub struct PackingStatus(Mutex<Status>);

impl PackingStatus {
    /// Returns the jobs that are due at `now`, which is in nanoseconds of cluster time. The oldest come first.
    #[must_use]
    pub fn backlogs(&self, now: u64) -> Vec<PackBacklog> {
        let backlog = |((job, _), due): (&(PackJob, ChannelId), &DueJob)| PackBacklog {
            job: *job,
            channel: Arc::clone(&due.channel),
            lag: Duration::from_nanos(now.saturating_sub(due.since)),
            problem: due.problem.clone(),
        };

        let mut backlogs: Vec<PackBacklog> = self.0.lock().due.iter().map(backlog).collect();
        backlogs.sort_by_key(|backlog| std::cmp::Reverse(backlog.lag));
        backlogs
    }

    /// Records that a job is due, unless that is known.
    pub fn mark_due(&self, job: PackJob, topic: ChannelId, channel: &Arc<str>, since: u64) {
        let new = || DueJob { channel: Arc::clone(channel), since, problem: None };

        self.0.lock().due.entry((job, topic)).or_insert_with(new);
    }

    /// Records that a job has made progress, and since when its remaining work has been due.
    pub fn record_progress(&self, job: PackJob, topic: ChannelId, since: u64) {
        if let Some(due) = self.0.lock().due.get_mut(&(job, topic)) {
            due.since = since;
            due.problem = None;
        }
    }

    /// Records why a due job does not advance. Returns whether it had no problem before.
    pub fn record_problem(&self, job: PackJob, topic: ChannelId, problem: String) -> bool {
        self.0.lock().due.get_mut(&(job, topic)).is_some_and(|due| due.problem.replace(problem).is_none())
    }

    /// Forgets why a job on a topic has failed.
    pub fn clear_problem(&self, job: PackJob, topic: ChannelId) {
        if let Some(due) = self.0.lock().due.get_mut(&(job, topic)) {
            due.problem = None;
        }
    }

    /// Records that a job on a topic is no longer due.
    pub fn finish(&self, job: PackJob, topic: ChannelId) {
        self.0.lock().due.remove(&(job, topic));
    }

    /// Forgets the topics for which a job is no longer due.
    pub fn retain(&self, job: PackJob, is_due: impl Fn(ChannelId) -> bool) {
        self.0.lock().due.retain(|(other, topic), _| *other != job || is_due(*topic));
    }

    /// Sets what [`Self::is_draining`] returns.
    pub fn set_draining(&self, is_draining: bool) {
        self.0.lock().is_draining = is_draining;
    }

    /// Returns whether events are due to be packed and offloaded at once, because the disk runs short.
    pub fn is_draining(&self) -> bool {
        self.0.lock().is_draining
    }

    /// Records that packing a topic saves too little, and is not tried again before the cluster time `until`.
    pub fn mark_incompressible(&self, topic: ChannelId, until: u64) {
        self.0.lock().incompressible.insert(topic, until);
    }

    /// Returns whether a topic is marked as not worth packing.
    pub fn is_incompressible(&self, topic: ChannelId) -> bool {
        self.0.lock().incompressible.contains_key(&topic)
    }

    /// Lets the incompressible channels whose time has come be tried again.
    pub fn retry_incompressible(&self, now: u64) {
        self.0.lock().incompressible.retain(|_, until| *until > now);
    }
}

//! One step of a job: scan some messages, withhold the matches from consumers, and commit their move together with the
//! job's progress.
//!
//! A step is one chain. Its guards check that the job and all of its messages are unchanged, so it either has exactly
//! the effect that its progress says, or none. Only messages that a binding has prefetched are deleted without a guard,
//! because a busy binding would make every step fail.

use std::collections::BTreeSet;

use kubemq_broker::limits::MAX_CHAIN_STEPS;
use kubemq_broker::{
    ChannelId, DropReason, Kind, MoveItem, MoveMode, Name, Operation, OperationError, Outcome, Sequences, State, Step,
};
use kubemq_gateway::Gateway;
use kubemq_replica::Unavailable;

use super::document::{Job, JobAction, JobState};
use super::plan::{Planner, Verdict};

/// The max number of messages that one step scans.
pub(super) const MAX_STEP_MESSAGES: usize = 1000;
/// A step ends after it has read this many bytes.
pub(super) const MAX_STEP_BYTES: u64 = 16 << 20;
/// The max number of target queues of one step. Each needs a guard and a move, and five other steps are fixed.
const MAX_TARGETS: usize = (MAX_CHAIN_STEPS - 5) / 2;
/// A job with a rate spreads each second's messages over this many steps.
const STEPS_PER_SECOND: u32 = 10;

/// Why a job waits whose messages would take more index memory.
pub(super) const INDEX_FULL: &str = "the index memory is full: consume messages, or raise limits.index";

/// How a step ended.
pub(super) enum Stepped {
    /// It was committed, and moved or deleted this many messages.
    Advanced(u64),
    /// No messages are left.
    Finished,
    /// Nothing happened, or the outcome is unknown. The job's document has the result either way.
    Retry,
    /// The job cannot go on now, for this reason.
    Blocked(String),
}

/// The messages that one step has scanned.
#[derive(Default)]
struct ScannedMessages {
    /// The sequences of the matches, ascending.
    matches: Vec<u64>,
    targets: Vec<Target>,
    scanned: u64,
    skipped: u64,
    /// The sequence after the last one that was scanned.
    next: u64,
    /// Whether a match takes more index memory as a copy than it does now.
    grows_index: bool,
}

struct Target {
    name: String,
    /// `None` if the move creates the queue.
    id: Option<ChannelId>,
    /// How many more bytes fit into the quotas that the messages enter, if they enter any.
    quota_space: Option<u64>,
    mode: MoveMode,
    items: Vec<MoveItem>,
}

/// Runs the next step of `job`, whose document has this `revision`. With `waits_for_in_flight`, the step does
/// nothing if it would have to skip a message in flight.
pub(super) async fn run(
    gateway: &Gateway,
    job: &Job,
    revision: u64,
    planner: Planner<'_>,
    waits_for_in_flight: bool,
) -> Stepped {
    let batch = match scan_batch(gateway, job, planner).await {
        Ok(batch) if batch.scanned == 0 => return Stepped::Finished,
        Ok(batch) => batch,
        Err(error @ Unavailable::Unreadable(_)) => return Stepped::Blocked(error.to_string()),
        Err(_) => return Stepped::Retry,
    };
    if batch.grows_index && gateway.status().index_memory().is_full() {
        return Stepped::Blocked(INDEX_FULL.to_owned());
    }
    let Some((reserved, in_flight)) = gateway.proposer().withhold(job.queue(), &batch.matches) else {
        return Stepped::Retry;
    };

    let losses = gateway.leadership().losses();
    let mut prefetched = BTreeSet::new();
    if in_flight > 0 && job.spec.action == JobAction::Delete {
        let mut others = batch.matches.clone();
        others.retain(|sequence| reserved.binary_search(sequence).is_err());
        prefetched = gateway.bindings().prefetched(job.queue(), &others).await;
    }

    let in_flight = in_flight.saturating_sub(prefetched.len() as u64);
    if in_flight > 0 && waits_for_in_flight || gateway.leadership().losses() != losses {
        gateway.proposer().release(job.queue(), &reserved);
        return Stepped::Retry;
    }

    let done = (reserved.len() + prefetched.len()) as u64;
    let progress = Job {
        state: JobState::Running,
        scanned: job.scanned + batch.scanned,
        done: job.done + done,
        skipped: job.skipped + batch.skipped + in_flight,
        next: batch.next,
        ..job.clone()
    };
    let outcomes = match chain(&progress, revision, batch.targets, &reserved, prefetched) {
        Ok(chain) => gateway.proposer().propose(vec![chain.to_bytes()]).await,
        Err(error) => Ok(vec![Outcome::Rejected(error)]),
    };
    match outcomes.as_deref() {
        Ok([Outcome::Rejected(error)]) => {
            gateway.proposer().release(job.queue(), &reserved);
            match error {
                OperationError::Conflict => Stepped::Retry,
                OperationError::TooManyChannels => Stepped::Blocked(
                    "the target queue cannot be created: raise store.maxQueues, or delete channels".to_owned(),
                ),
                error => Stepped::Blocked(error.to_string()),
            }
        }
        Ok(_) => Stepped::Advanced(done),
        // As with a consumer's lost settlement, the messages are released once the chain can no longer be applied.
        Err(_) => Stepped::Retry,
    }
}

/// Returns how many messages the limit and the rate of a job allow its next step to take.
pub(super) fn max_matches(job: &Job) -> u64 {
    let by_limit = job.spec.limit.map_or(u64::MAX, |limit| limit.saturating_sub(job.done));
    let by_rate = job.spec.rate.map_or(u64::MAX, |rate| rate.div_ceil(STEPS_PER_SECOND).into());
    by_limit.min(by_rate)
}

async fn scan_batch(gateway: &Gateway, job: &Job, mut planner: Planner<'_>) -> Result<ScannedMessages, Unavailable> {
    let max_matches = max_matches(job);
    let mut batch = ScannedMessages::default();
    for message in planner.candidates(job.next, MAX_STEP_MESSAGES).await? {
        if batch.matches.len() as u64 >= max_matches || planner.bytes_read >= MAX_STEP_BYTES {
            break;
        }
        match planner.judge(&message).await? {
            Verdict::Ignore => {}
            Verdict::Skip => batch.skipped += 1,
            Verdict::Delete => batch.matches.push(message.sequence),
            Verdict::Move(name, mode, item) => {
                let Some(target) = target(gateway, job, &mut batch.targets, name, mode) else { break };
                if let Some(space) = &mut target.quota_space {
                    // A step takes only what fits. If nothing does, its rejection tells the job why it waits.
                    let bytes = item.stored.map_or(0, |stored| u64::from(stored.bytes));
                    if bytes > *space && !target.items.is_empty() {
                        break;
                    }
                    *space = space.saturating_sub(bytes);
                }

                target.items.push(item);
                batch.matches.push(message.sequence);
                batch.grows_index |= !message.is_copy();
            }
        }
        batch.scanned += 1;
        batch.next = message.sequence + 1;
    }
    Ok(batch)
}

/// Finds or adds a target. Returns `None` if it has to wait for the next step.
fn target<'a>(
    gateway: &Gateway,
    job: &Job,
    targets: &'a mut Vec<Target>,
    name: String,
    mode: MoveMode,
) -> Option<&'a mut Target> {
    if let Some(index) = targets.iter().position(|target| target.name == name && target.mode == mode) {
        return targets.get_mut(index);
    }
    let id = gateway.state().read_local(|state| Some(state.channel(Kind::Queue, &name)?.id()));
    let quota_space = gateway.state().read_local(|state| quota_space(state, job.queue(), &name));
    // Creating a queue or entering a quota can fail, so only the first move of a chain may do it.
    if targets.len() == MAX_TARGETS || ((id.is_none() || quota_space.is_some()) && !targets.is_empty()) {
        return None;
    }
    targets.push(Target { name, id, quota_space, mode, items: Vec::new() });
    targets.last_mut()
}

/// Returns the least free space among the quotas that cover the queue `to`, but not the queue `from`.
fn quota_space(state: &State, from: ChannelId, to: &str) -> Option<u64> {
    let entered = state.quotas_entered(state.channel_by_id(from)?.name(), to);

    entered.filter_map(|quota| Some(quota.limits.max_bytes?.saturating_sub(quota.usage.bytes))).min()
}

/// Returns the chain that moves or deletes the `reserved` messages, deletes the `prefetched` ones, and saves `progress`.
fn chain(
    progress: &Job,
    revision: u64,
    targets: Vec<Target>,
    reserved: &[u64],
    mut prefetched: BTreeSet<u64>,
) -> Result<Operation, OperationError> {
    let from = progress.queue();
    let sequences = reserved.iter().copied().collect::<Sequences>();
    let mut steps = progress.guards(revision)?;
    steps.push(Step::Alive { channel: from, sequences });
    // Without sequences, this guard only checks that the channel exists.
    let exists = |target: &Target| Some(Step::Alive { channel: target.id?, sequences: Sequences::new() });
    steps.extend(targets.iter().filter_map(exists));
    if progress.spec.action == JobAction::Delete {
        prefetched.extend(reserved);
        let sequences: Sequences = prefetched.into_iter().collect();
        steps.push(Step::Run(Operation::Drop { channel: from, sequences, reason: DropReason::Purged }));
    }
    let reserved: BTreeSet<u64> = reserved.iter().copied().collect();
    for Target { name, mode, mut items, .. } in targets {
        items.retain(|item| reserved.contains(&item.sequence));
        let to = (Kind::Queue, Name::new(&name).map_err(|_| OperationError::Name)?);
        steps.push(Step::Run(Operation::Move { from, to, mode, items }));
    }
    steps.push(progress.save(revision)?);
    Ok(Operation::Chain { steps })
}

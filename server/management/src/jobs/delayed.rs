//! The steps of a job that delivers delayed messages now, or deletes them.
//!
//! Unlike stored messages, delayed ones cannot be withheld: while a step is committed, they may become due or be
//! replaced by their key. The step's operation is then rejected as a whole, which keeps the counts exact, and the step
//! tries again with fewer messages.

use std::time::Duration;

use kubemq_broker::{Delayed, DelayedPosition, Kind, Operation, OperationError, Outcome, Sequences, Step, TimerRef};
use kubemq_gateway::{Gateway, Session};
use kubemq_replica::Unavailable;
use kubemq_replica::dispatch::Reserved;

use super::Matches;
use super::document::{Job, JobAction, JobState};
use super::step::{INDEX_FULL, MAX_STEP_BYTES, MAX_STEP_MESSAGES, Stepped, max_matches};
use crate::error::ManagementError;
use crate::scan::{SCAN_TIMEOUT, Scanner, Selector, StoredMessage};

/// How long one scan walks through the delayed messages of other queues before it returns.
const WALK_TIMEOUT: Duration = Duration::from_millis(200);
/// After a conflict, a step skips the messages that are due within this many nanoseconds. Otherwise a steady stream of
/// due messages could reject every step.
const DUE_MARGIN_NANOS: u64 = 1_000_000_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    /// The message does not match.
    Ignore,
    /// The message is unreadable, or about to become due.
    Skip,
    Take,
}

/// The messages that one scan has read, in the order of their positions.
struct ScannedDelayed {
    messages: Vec<(Delayed, Verdict)>,
    /// Where the next scan starts.
    next: DelayedPosition,
    /// Whether the queue has no delayed messages from `next` on.
    is_last: bool,
}

impl ScannedDelayed {
    fn count(&self, wanted: Verdict) -> u64 {
        self.messages.iter().filter(|(_, verdict)| *verdict == wanted).count() as u64
    }

    /// Leaves the second half of the messages to the next step.
    fn halve(&mut self) {
        let rest = self.messages.split_off(self.messages.len() / 2);
        self.next = rest.first().map_or(self.next, |(first, _)| DelayedPosition::of(first));
    }
}

/// Counts the delayed messages that `job` would take.
pub(super) async fn count(scanner: &Scanner, session: &Session, job: &Job) -> Result<Matches, ManagementError> {
    let selector = job.selector()?;
    let limit = job.spec.limit.unwrap_or(u64::MAX);
    if selector.is_empty() && job.spec.as_of.is_none() {
        return Ok(Matches { count: job.total.min(limit), is_exact: true });
    }
    let _slot = scanner.slot(session.gateway()).await?;
    let deadline = session.after(SCAN_TIMEOUT);
    let mut from = DelayedPosition::default();
    let mut count = 0;
    loop {
        let batch = scan(session.gateway(), job, &selector, from, limit - count).await?;
        count += batch.count(Verdict::Take);
        let is_exact = batch.is_last || count == limit;
        if is_exact || session.runtime().clock.now() >= deadline {
            return Ok(Matches { count, is_exact });
        }
        from = batch.next;
    }
}

/// Runs the next step of `job`, whose document has this `revision`.
pub(super) async fn step(gateway: &Gateway, job: &Job, revision: u64) -> Stepped {
    let selector = match job.selector() {
        Ok(selector) => selector,
        Err(error) => return Stepped::Blocked(error.to_string()),
    };
    let max_matches = max_matches(job);
    let from = DelayedPosition { minute: job.next_minute, arrival: job.next };
    let mut batch = match scan(gateway, job, &selector, from, max_matches).await {
        Ok(batch) if max_matches == 0 || batch.is_last && batch.messages.is_empty() => return Stepped::Finished,
        Ok(batch) => batch,
        Err(error @ Unavailable::Unreadable(_)) => return Stepped::Blocked(error.to_string()),
        Err(_) => return Stepped::Retry,
    };
    let grows_index = job.spec.action == JobAction::Deliver && batch.count(Verdict::Take) > 0;
    let memory = gateway.status().index_memory().clone();
    if grows_index && !gateway.state().read_local(|state| memory.can_add_copies(state, &job.spec.channel)) {
        return Stepped::Blocked(INDEX_FULL.to_owned());
    }
    // This ends, because each round after the first halves the batch.
    let mut is_first = true;
    loop {
        let outcomes = match chain(job, revision, &batch) {
            Ok(chain) => gateway.proposer().propose(vec![chain.to_bytes()]).await,
            Err(error) => Ok(vec![Outcome::Rejected(error)]),
        };
        match outcomes.as_deref() {
            Ok([Outcome::Rejected(OperationError::Conflict)]) if is_first => {
                let soon = gateway.time().now().0.saturating_add(DUE_MARGIN_NANOS);
                let due = batch.messages.iter_mut().filter(|(it, verdict)| it.due <= soon && *verdict == Verdict::Take);
                due.for_each(|(_, verdict)| *verdict = Verdict::Skip);
                is_first = false;
            }
            Ok([Outcome::Rejected(OperationError::Conflict)]) if batch.messages.len() > 1 => batch.halve(),
            Ok([Outcome::Rejected(OperationError::Conflict)]) | Err(_) => return Stepped::Retry,
            Ok([Outcome::Rejected(error)]) => return Stepped::Blocked(error.to_string()),
            Ok(_) => return Stepped::Advanced(batch.count(Verdict::Take)),
        }
    }
}

/// Reads the job's messages from `from` on, until it has `max_matches` matches or has done the work of one step.
async fn scan(
    gateway: &Gateway,
    job: &Job,
    selector: &Selector,
    from: DelayedPosition,
    max_matches: u64,
) -> Result<ScannedDelayed, Unavailable> {
    let clock = &gateway.runtime().clock;
    let deadline = clock.now() + WALK_TIMEOUT;
    let mut batch = ScannedDelayed { messages: Vec::new(), next: from, is_last: false };
    let mut matches = 0;
    let mut bytes = 0;
    loop {
        let page = gateway.state().index().delayed(job.queue(), batch.next, false).await?;
        for message in page.messages {
            let position = DelayedPosition::of(&message);
            if matches == max_matches || batch.messages.len() == MAX_STEP_MESSAGES || bytes >= MAX_STEP_BYTES {
                return Ok(ScannedDelayed { next: position, ..batch });
            }
            // A message that was sent after the job started is not its business.
            if message.entry <= job.last {
                let verdict = judge(gateway, job, selector, &message, &mut bytes).await?;
                matches += u64::from(verdict == Verdict::Take);
                batch.messages.push((message, verdict));
            }
            batch.next = DelayedPosition { arrival: position.arrival + 1, ..position };
        }
        let Some(next) = page.next else { return Ok(ScannedDelayed { is_last: true, ..batch }) };
        batch.next = next;
        if clock.now() >= deadline {
            return Ok(batch);
        }
        tokio::task::yield_now().await;
    }
}

/// Decides what the job does with a message, and adds what it had to read to `bytes`.
async fn judge(
    gateway: &Gateway,
    job: &Job,
    selector: &Selector,
    message: &Delayed,
    bytes: &mut u64,
) -> Result<Verdict, Unavailable> {
    if selector.is_empty() {
        return Ok(Verdict::Take);
    }
    let Some(delivery) = gateway.inspector().read_delivery(&Reserved::of_delayed(message)).await? else {
        return Ok(Verdict::Skip);
    };
    *bytes += delivery.message.len() as u64;
    Ok(match StoredMessage::decode(gateway, Kind::Queue, &job.spec.channel, &delivery) {
        Some(stored) if selector.matches(&stored) => Verdict::Take,
        Some(_) => Verdict::Ignore,
        None => Verdict::Skip,
    })
}

/// Returns the chain that ends the delays of a batch's matches, and saves the job's progress.
fn chain(job: &Job, revision: u64, batch: &ScannedDelayed) -> Result<Operation, OperationError> {
    let progress = Job {
        state: JobState::Running,
        scanned: job.scanned + batch.messages.len() as u64,
        done: job.done + batch.count(Verdict::Take),
        skipped: job.skipped + batch.count(Verdict::Skip),
        next: batch.next.arrival,
        next_minute: batch.next.minute,
        ..job.clone()
    };
    let matches = batch.messages.iter().filter(|(_, verdict)| *verdict == Verdict::Take);
    let mut timers: Vec<TimerRef> = matches.map(|(message, _)| message.timer()).collect();
    // By due time, and then by arrival.
    timers.sort_unstable();
    let mut steps = progress.guards(revision)?;
    // Without sequences, this guard only checks that the queue exists.
    steps.push(Step::Alive { channel: job.queue(), sequences: Sequences::new() });
    steps.push(Step::Run(Operation::EndDelays { timers, cancels: job.spec.action == JobAction::Delete }));
    steps.push(progress.save(revision)?);
    Ok(Operation::Chain { steps })
}

//! Sends the outputs of a binding's transform in the place of its messages.
//!
//! A message is confirmed once all of its outputs are. It keeps its outputs between attempts, because a target
//! recognizes a retry by the address of its message. Large outputs are not kept, and the program runs again instead.

use std::collections::VecDeque;
use std::sync::Arc;

use tokio::sync::OwnedSemaphorePermit;

use super::batches::{Batches, confirmed_first};
use super::call::Caller;
use super::job::{Job, Payload};
use super::turns::{self, Turn};
use crate::middleware::Chain;
use crate::source::IDEMPOTENCY_KEY_TAG;
use crate::transform::{Outputs, Transform, size};
use crate::{BatchOutcome, Batching, Failure, FailureClass, Message, Progress, Request, Response};

/// Maximum number of bytes by which the outputs that a waiting message keeps exceed twice its own size.
const MAX_KEPT_GROWTH_BYTES: usize = 64 << 10;

/// Sends a message for which no scheduler is needed. Returns the response to its last output, or `None` if it has none.
pub(super) async fn execute(
    chain: &Chain,
    transform: &Arc<Transform>,
    message: &Arc<Message>,
    request_for: impl Fn(Arc<Message>) -> Result<Request, Failure>,
) -> Result<Option<Response>, Failure> {
    let Outputs { messages, reservation: _reservation } =
        transform.run(message).await.inspect_err(|_| chain.metrics().count_failed_request())?;
    let mut response = None;
    for request in requests(messages.into_iter().map(Arc::new).collect(), request_for)? {
        response = Some(chain.execute(request).await?);
    }
    Ok(response)
}

/// Counts a message without outputs, and returns the response for its sender.
pub(super) fn drop_message(chain: &Chain, binding: &str, message: &Message) -> Response {
    tracing::debug!(binding, id = message.id, "the transform has no output for the message, so it is dropped");
    chain.metrics().count_dropped();
    Response::done().with_metadata("result", "dropped")
}

/// Returns the outputs for an attempt at a message, and their reservation.
async fn outputs_of<P: Payload>(
    job: &mut Job<P>,
    transform: &Arc<Transform>,
) -> Result<(Vec<Arc<Message>>, Option<OwnedSemaphorePermit>), Failure> {
    if !job.outputs.is_empty() {
        return Ok((job.outputs.clone(), None));
    }

    let message = Arc::clone(job.payload.message());
    let Outputs { messages, reservation } = transform.run(&message).await?;

    let bytes: usize = messages.iter().map(size).sum();
    let outputs: Vec<Arc<Message>> = messages.into_iter().map(Arc::new).collect();
    if reservation.is_none() && bytes <= 2 * size(&message) + MAX_KEPT_GROWTH_BYTES {
        job.outputs.clone_from(&outputs);
    }
    Ok((outputs, reservation))
}

fn requests(
    outputs: Vec<Arc<Message>>,
    request_for: impl Fn(Arc<Message>) -> Result<Request, Failure>,
) -> Result<Vec<Request>, Failure> {
    let is_split = outputs.len() > 1;
    let convert = |(index, output): (usize, Arc<Message>)| {
        let mut request = request_for(output)?;
        // Under one key, the later outputs would be duplicates of the first.
        if let Some(key) = request.metadata.get_mut(IDEMPOTENCY_KEY_TAG).filter(|key| is_split && !key.is_empty()) {
            key.push_str(&format!(":{}", index + 1));
        }
        Ok(request)
    };
    outputs.into_iter().enumerate().map(convert).collect()
}

/// One attempt at a scheduler's messages.
pub(super) struct Attempt<'a, P> {
    caller: Caller<'a>,
    batches: Batches,
    scope: Scope,
    jobs: &'a mut Vec<Job<P>>,
    /// One for each of the first jobs. The others are not tried.
    tallies: Vec<Tally>,
    /// The outputs that are not confirmed, in order.
    pending: VecDeque<Output>,
    reservation: Option<OwnedSemaphorePermit>,
    turn: Option<Turn>,
}

/// What an attempt covers, which decides how it goes on after a failure.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// One message. The scheduler has halved a failed batch down to it, or had no others. The attempt goes on halving,
    /// down to the output that fails.
    OneMessage,
    /// Several messages in order. The first failure ends the attempt.
    Ordered,
    /// Several messages that succeed or fail independently.
    Unordered,
}

/// The state of a message's outputs.
#[derive(Default)]
struct Tally {
    is_dropped: bool,
    unconfirmed: usize,
    /// The last response in this attempt.
    response: Option<Response>,
    /// Why the program or an output failed in an unordered batch.
    failure: Option<Failure>,
}

struct Output {
    job: usize,
    /// Its position among the outputs of its message.
    index: usize,
    request: Request,
}

impl<'a, P: Payload> Attempt<'a, P> {
    pub(super) fn new(caller: Caller<'a>, batches: Batches, jobs: &'a mut Vec<Job<P>>, turn: Option<Turn>) -> Self {
        let scope = match jobs.len() {
            1 => Scope::OneMessage,
            2.. if batches.are_unordered => Scope::Unordered,
            _ => Scope::Ordered,
        };

        Self {
            caller,
            batches,
            scope,
            tallies: Vec::with_capacity(jobs.len()),
            pending: VecDeque::with_capacity(jobs.len()),
            jobs,
            reservation: None,
            turn,
        }
    }

    /// Returns the outcome in terms of the messages, and whether the target has confirmed any of them. A dropped message
    /// is confirmed too, but says nothing about the target.
    pub(super) async fn run(mut self, binding: &str, transform: &Arc<Transform>) -> (BatchOutcome, bool) {
        let mut outcome = loop {
            if let Err(failure) = self.transform(transform).await {
                break BatchOutcome::first_failed(failure);
            }
            let outcome = self.send().await;
            self.reservation = None;

            // The other messages wait for the next batch, unless later attempts would overtake them.
            if outcome.failure.is_some() || self.turn.is_none() || self.has_transformed_all() {
                break outcome;
            }
        };

        let is_accepted = self.tallies.iter().any(|tally| tally.unconfirmed == 0 && tally.response.is_some());
        let chain = self.caller.chain;
        let results = self.tallies.into_iter().zip(self.jobs.iter()).map_while(|(tally, job)| match tally {
            Tally { failure: Some(failure), .. } if self.scope == Scope::Unordered => Some(Err(failure)),
            Tally { failure: Some(_), .. } => None,
            Tally { is_dropped: true, .. } => Some(Ok(drop_message(chain, binding, job.payload.message()))),
            Tally { unconfirmed, response, .. } => (unconfirmed == 0).then(|| Ok(response.unwrap_or_default())),
        });

        if self.scope == Scope::Unordered {
            let results = results.collect();
            return (confirmed_first(self.jobs, results, is_accepted), is_accepted);
        }

        outcome.confirmed = results.flatten().collect();
        (outcome, is_accepted)
    }

    /// Transforms the next messages, until their outputs fill a batch. In an ordered batch it also stops at a message that
    /// fails, which then comes first in the next one.
    async fn transform(&mut self, transform: &Arc<Transform>) -> Result<(), Failure> {
        let start = self.tallies.len();
        let blocks = self.blocks_at_rejection();
        let mut bytes = 0;

        for (position, job) in self.jobs.iter_mut().enumerate().skip(start) {
            let transformed = outputs_of(job, transform).await;
            let converted = transformed.and_then(|(outputs, reservation)| {
                let requests = requests(outputs, |output| job.payload.request_for(output))?;
                self.reservation = reservation;
                Ok(requests)
            });
            let requests = match converted {
                Ok(requests) => requests,
                Err(failure) if self.scope == Scope::Unordered => {
                    self.tallies.push(Tally { failure: Some(failure), ..Tally::default() });
                    if blocks {
                        break;
                    }
                    continue;
                }
                Err(_) if position > start => break,
                Err(failure) => {
                    if self.scope == Scope::OneMessage {
                        self.caller.chain.metrics().count_failed_request();
                    }
                    return Err(failure);
                }
            };

            let mut tally = Tally { is_dropped: requests.is_empty(), ..Tally::default() };
            for (index, request) in requests.into_iter().enumerate() {
                if !job.confirmed_outputs.contains(&index) {
                    bytes += request.message.body.len();
                    tally.unconfirmed += 1;
                    self.pending.push_back(Output { job: position, index, request });
                }
            }
            self.tallies.push(tally);

            let is_full = self.pending.len() >= self.batches.size.max_messages || bytes >= self.batches.size.max_bytes;
            if is_full || self.reservation.is_some() {
                break;
            }
        }
        Ok(())
    }

    /// Sends the pending outputs, until a failure ends the attempt.
    async fn send(&mut self) -> BatchOutcome {
        let mut max_outputs = self.batches.size.max_messages;

        while !self.pending.is_empty() {
            let count = self.fitting(max_outputs);
            let outcome = self.call_target(count).await;
            let Some(failure) = &outcome.failure else { continue };

            // During an outage, other outputs or fewer of them would fail too.
            if failure.class() == FailureClass::Unavailable && !failure.is_ambiguous() {
                return outcome;
            }

            match self.scope {
                Scope::OneMessage if count > 1 => {
                    self.tallies[0].failure = None;
                    max_outputs = count.div_ceil(2);
                }
                Scope::Unordered if self.may_pass_failures() => {
                    // The rejected messages are tried again alone, and hold up no others.
                    self.pending.retain(|output| self.tallies[output.job].failure.is_none());
                }
                _ => return outcome,
            }
        }
        BatchOutcome::default()
    }

    /// Sends the next `count` outputs in one call. The attempt's turn ends with its last call.
    async fn call_target(&mut self, count: usize) -> BatchOutcome {
        let is_last_call = count == self.pending.len() && self.has_transformed_all();
        let turn = if is_last_call { self.turn.take() } else { None };

        let call = async {
            match self.scope {
                Scope::OneMessage if count == 1 => self.send_one().await,
                _ => self.send_batch(count).await,
            }
        };
        turns::end_with(turn, call).await
    }

    fn has_transformed_all(&self) -> bool {
        self.tallies.len() == self.jobs.len()
    }

    /// Returns whether the target keeps an order, although it reports a result for each message.
    fn keeps_order(&self) -> bool {
        self.caller.chain.target().batching() != Batching::NONE
    }

    fn blocks_at_rejection(&self) -> bool {
        self.keeps_order() && self.jobs.iter().any(|job| job.rule.on_error == crate::OnError::Block)
    }

    /// Returns whether later outputs may overtake those that have failed.
    fn may_pass_failures(&self) -> bool {
        let mut failures = self.tallies.iter().filter_map(|tally| tally.failure.as_ref());
        let are_final = failures.all(|failure| failure.class() == FailureClass::Permanent);

        !self.keeps_order() || are_final && !self.blocks_at_rejection()
    }

    /// Returns how many of the next outputs fit in a batch.
    fn fitting(&self, max_outputs: usize) -> usize {
        let mut bytes = 0;
        let fits = |output: &&Output| {
            bytes += output.request.message.body.len();
            bytes <= self.batches.size.max_bytes
        };
        self.pending.iter().take(max_outputs).take_while(fits).count().max(1)
    }

    async fn send_one(&mut self) -> BatchOutcome {
        let Some(Output { job, index, request }) = self.pending.pop_front() else { return BatchOutcome::default() };
        match self.caller.send_alone(&mut self.jobs[job], request).await {
            Ok(response) => {
                self.jobs[job].progress = Progress::default();
                self.confirm(job, index, response);
                BatchOutcome::default()
            }
            Err(failure) => BatchOutcome::failed(failure),
        }
    }

    /// Sends the next outputs in one call. The outcome has only the failure.
    async fn send_batch(&mut self, count: usize) -> BatchOutcome {
        let requests = self.pending.iter().take(count).map(|output| output.request.clone()).collect();
        if !self.batches.are_unordered {
            let mut outcome = self.caller.chain.execute_batch(requests).await;
            for response in std::mem::take(&mut outcome.confirmed).into_iter().take(count) {
                let Some(Output { job, index, .. }) = self.pending.pop_front() else { break };
                self.confirm(job, index, response);
            }
            return outcome;
        }

        let mut failed = Vec::new();
        let mut outcome = BatchOutcome::default();
        for result in self.caller.chain.execute_unordered(requests).await {
            let Some(output) = self.pending.pop_front() else { break };
            match result {
                Ok(response) => self.confirm(output.job, output.index, response),
                Err(failure) => {
                    self.tallies[output.job].failure = Some(failure.clone());
                    outcome.failure.get_or_insert(failure);
                    failed.push(output);
                }
            }
        }

        failed.into_iter().rev().for_each(|output| self.pending.push_front(output));
        outcome
    }

    fn confirm(&mut self, job: usize, index: usize, response: Response) {
        let tally = &mut self.tallies[job];
        tally.unconfirmed -= 1;
        tally.response = Some(response);
        // A complete message is not tried again.
        if tally.unconfirmed > 0 {
            self.jobs[job].confirmed_outputs.insert(index);
        }
    }
}

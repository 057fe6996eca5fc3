//! Sends the batches of a binding in strict order. A broker gets consecutive messages for one channel in one call, and
//! stores a prefix of them.

use std::sync::atomic::Ordering;

use super::{Channel, Outgoing, blame, response_for};
use crate::broker::{Policy, StoredPrefix};
use crate::source::IDEMPOTENCY_KEY_TAG;
use crate::template::Template;
use crate::{BatchOutcome, Failure, Message, Request, Response, Target as _};

/// Maximum number of calls for one batch. A binding that stops waits for them all. With fewer, it would form a whole
/// batch for every few messages if each needs a call of its own.
const MAX_CALLS_PER_BATCH: usize = 16;

/// Consecutive messages for one channel.
#[derive(Default)]
struct Run {
    messages: Vec<(Message, Policy)>,
    /// The response to each message, and whether the message had no part in choosing its channels.
    responses: Vec<(Response, bool)>,
}

impl Channel {
    /// Sends the first requests, and none behind one that fails.
    pub(super) async fn send_in_order(&self, name: &Template, requests: &[Request]) -> BatchOutcome {
        let mut confirmed = Vec::with_capacity(requests.len());

        for _ in 0..MAX_CALLS_PER_BATCH {
            let Some(unsent @ [first, ..]) = requests.get(confirmed.len()..) else { break };
            let run = self.next_run(name, unsent);
            let sent = if run.messages.is_empty() {
                self.execute(first.clone()).await.map(|response| confirmed.push(response))
            } else {
                self.store_run(run, &mut confirmed).await
            };

            if let Err(failure) = sent {
                return BatchOutcome { confirmed, ..BatchOutcome::first_failed(failure) };
            }
        }
        BatchOutcome::confirmed(confirmed)
    }

    /// Returns the first requests that can share a call. It is empty if the very first needs one of its own.
    fn next_run(&self, name: &Template, requests: &[Request]) -> Run {
        let mut run = Run::default();

        for request in requests.iter().take(self.max_run.load(Ordering::Relaxed)) {
            // An idempotency key belongs to a call.
            if request.metadata.contains_key(IDEMPOTENCY_KEY_TAG) {
                break;
            }
            let Ok(policy) = self.policy(request) else { break };
            let mut response = response_for(&policy);
            let outgoing = self.outgoing(name, request.clone(), &policy, &mut response);
            let Ok(Outgoing { message: Some(message), is_fixed }) = outgoing else { break };
            if run.messages.first().is_some_and(|(first, _)| first.channel != message.channel) {
                break;
            }

            run.messages.push((message, policy.into_owned()));
            run.responses.push((response, is_fixed));
        }
        run
    }

    /// Sends a run, and adds the responses to its stored messages to `confirmed`.
    async fn store_run(&self, run: Run, confirmed: &mut Vec<Response>) -> Result<(), Failure> {
        let sent = run.messages.len();
        let StoredPrefix { count, failure } = self.broker.store_in_order(self.pattern, run.messages).await;

        // Messages that the broker does not take cost bandwidth, and space in its log if the queue is full.
        let max_run = match failure {
            Some(_) => 1,
            None if count < sent => count + 1,
            None => self.max_run.load(Ordering::Relaxed).max(2 * count),
        };
        self.max_run.store(max_run, Ordering::Relaxed);

        let mut responses = run.responses.into_iter();
        confirmed.extend(responses.by_ref().take(count).map(|(response, _)| response));
        let is_fixed = responses.next().is_some_and(|(_, is_fixed)| is_fixed);
        failure.map_or(Ok(()), |failure| Err(blame(failure, is_fixed)))
    }
}

//! Batch calls whose entries succeed or fail one by one.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use kubemq_connectors::{BatchOutcome, Failure, FailureClass, Message, Response};
use parking_lot::Mutex;

/// The delays before throttled entries are sent again.
const RETRY_BACKOFF: [Duration; 3] = [Duration::from_millis(100), Duration::from_millis(400), Duration::from_secs(2)];

/// The result of each entry of a call, in order.
pub(crate) type Results = Vec<Result<Response, Failure>>;

/// Returns how many of the first entries fit into one call. The first always does.
pub(crate) fn fitting<T>(entries: &[T], max_bytes: usize, size: impl Fn(&T) -> usize) -> usize {
    let mut total = 0;
    let fits = |entry: &&T| {
        total += size(entry);
        total <= max_bytes
    };
    entries.iter().take_while(fits).count().max(1).min(entries.len())
}

/// Sends the batches of one target. The engine sends everything behind a failed entry again, so this remembers which of
/// those messages have succeeded, for as long as the engine holds them.
#[derive(Default)]
pub(crate) struct Batches {
    /// By the address of the message, which the weak reference keeps from being reused.
    succeeded: Mutex<BTreeMap<usize, (Weak<Message>, Response)>>,
}

impl Batches {
    /// Sends the first entries with one call. `messages` has the message of each entry.
    pub(crate) async fn send<'a, T: Sync, F>(
        &self,
        entries: &'a [T],
        messages: &[&Arc<Message>],
        call: impl Fn(Vec<&'a T>) -> F,
    ) -> BatchOutcome
    where
        F: Future<Output = Result<Results, Failure>>,
    {
        let key = |message: &Arc<Message>| Arc::as_ptr(message).addr();
        let count = {
            let mut succeeded = self.succeeded.lock();
            let messages = messages.iter().take(entries.len());
            let earlier: Vec<Response> =
                messages.clone().map_while(|message| Some(succeeded.remove(&key(message))?.1)).collect();
            if !earlier.is_empty() {
                return BatchOutcome::confirmed(earlier);
            }
            messages.take_while(|message| !succeeded.contains_key(&key(message))).count()
        };
        let mut results = match send(&entries[..count], call).await {
            Ok(results) => results.into_iter().zip(messages),
            Err(failure) => return BatchOutcome::failed(failure),
        };
        let mut confirmed = Vec::with_capacity(count);
        let failure = results.find_map(|(result, _)| result.map(|response| confirmed.push(response)).err());
        let Some(failure) = failure else { return BatchOutcome::confirmed(confirmed) };
        let mut succeeded = self.succeeded.lock();
        succeeded.retain(|_, (message, _)| message.strong_count() > 0);
        succeeded.extend(results.filter_map(|(result, it)| Some((key(it), (Arc::downgrade(it), result.ok()?)))));
        BatchOutcome { confirmed, ..BatchOutcome::first_failed(failure) }
    }
}

/// Makes a call, and repeats it for throttled entries. If others get through, the service is not down.
async fn send<'a, T: Sync, F>(entries: &'a [T], call: impl Fn(Vec<&'a T>) -> F) -> Result<Results, Failure>
where
    F: Future<Output = Result<Results, Failure>>,
{
    let mut results = call(entries.iter().collect()).await?;
    for delay in RETRY_BACKOFF {
        let last_success = results.iter().rposition(Result::is_ok).unwrap_or(0);
        let is_throttled =
            |index: &usize| results[*index].as_ref().is_err_and(|failure| failure.class() == FailureClass::Unavailable);
        let throttled: Vec<usize> = (0..last_success).filter(is_throttled).collect();
        if throttled.is_empty() {
            break;
        }
        tokio::time::sleep(delay).await;
        let again = call(throttled.iter().map(|index| &entries[*index]).collect()).await;
        for (index, result) in throttled.into_iter().zip(again.unwrap_or_default()) {
            results[index] = result;
        }
    }
    Ok(results)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends entries that are throttled as often as their value says, and returns the sizes of the calls.
    async fn throttled(entries: &[usize]) -> (BatchOutcome, Vec<usize>) {
        let calls = Mutex::new(Vec::new());
        let messages: Vec<Arc<Message>> = entries.iter().map(|_| Arc::default()).collect();
        let outcome = Batches::default()
            .send(entries, &Vec::from_iter(&messages), |entries| {
                let earlier = calls.lock().len();
                calls.lock().push(entries.len());
                let result =
                    |times: &usize| (*times <= earlier).then(Response::done).ok_or(Failure::unavailable("slow"));
                std::future::ready(Ok(entries.into_iter().map(result).collect()))
            })
            .await;
        (outcome, calls.into_inner())
    }

    #[tokio::test(start_paused = true)]
    async fn only_throttled_entries_are_sent_again() {
        let (outcome, calls) = throttled(&[0, 2, 1, 0]).await;
        assert_eq!((outcome.confirmed.len(), outcome.failure, calls), (4, None, vec![4, 2, 1]));
        let (outcome, calls) = throttled(&[0, 9, 0]).await;
        assert_eq!((outcome.confirmed.len(), outcome.blames_first, calls), (1, true, vec![3, 1, 1, 1]));
        let (outcome, calls) = throttled(&[0, 1, 1]).await;
        assert_eq!((outcome.confirmed.len(), calls), (1, vec![3]), "the engine can retry these without duplicates");
    }

    #[tokio::test]
    async fn entries_behind_a_rejected_one_are_sent_once() {
        let batches = Batches::default();
        let sent = Mutex::new(Vec::new());
        let entries = ["a", "bad", "b", "bad", "c", "d"];
        let messages = entries.map(|_| Arc::<Message>::default());
        let messages = messages.each_ref();
        let mut next = 0;
        while next < entries.len() {
            let end = entries.len().min(next + 5);
            let call = |some: Vec<&&'static str>| {
                sent.lock().extend(some.iter().map(|entry| **entry));
                let result = |entry: &&str| (*entry != "bad").then(Response::done).ok_or(Failure::permanent("bad"));
                std::future::ready(Ok(some.into_iter().map(result).collect()))
            };
            let outcome = batches.send(&entries[next..end], &messages[next..], call).await;
            next += outcome.confirmed.len() + usize::from(outcome.blames_first);
        }
        assert_eq!(sent.into_inner(), ["a", "bad", "b", "bad", "c", "bad", "d"]);
        assert!(batches.succeeded.lock().is_empty());
    }

    #[test]
    fn a_call_is_cut_at_its_size_limit() {
        assert_eq!([&[4, 6, 1][..], &[11, 1], &[]].map(|sizes| fitting(sizes, 10, |size| *size)), [2, 1, 0]);
    }
}

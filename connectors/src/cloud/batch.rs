//! Batch calls whose entries succeed or fail one by one.

use std::time::Duration;

use crate::{BatchOutcome, Failure, FailureClass, Response};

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

/// Sends entries with one call. The engine sends everything behind a failed entry again, so if later entries have
/// succeeded, the throttled ones are retried here to avoid those duplicates.
pub(crate) async fn send<'a, T: Sync, F>(entries: &'a [T], call: impl Fn(Vec<&'a T>) -> F) -> BatchOutcome
where
    F: Future<Output = Result<Results, Failure>>,
{
    let mut results = match call(entries.iter().collect()).await {
        Ok(results) => results,
        Err(failure) => return BatchOutcome::failed(failure),
    };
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
    let mut confirmed = Vec::with_capacity(results.len());
    for result in results {
        match result {
            Ok(response) => confirmed.push(response),
            Err(failure) => return BatchOutcome { confirmed, ..BatchOutcome::first_failed(failure) },
        }
    }
    BatchOutcome::confirmed(confirmed)
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    /// Sends entries that are throttled as often as their value says, and returns the sizes of the calls.
    async fn throttled(entries: &[usize]) -> (BatchOutcome, Vec<usize>) {
        let calls = Mutex::new(Vec::new());
        let outcome = send(entries, |entries| {
            let earlier = calls.lock().len();
            calls.lock().push(entries.len());
            let result = |times: &usize| (*times <= earlier).then(Response::done).ok_or(Failure::unavailable("slow"));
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

    #[test]
    fn a_call_is_cut_at_its_size_limit() {
        assert_eq!([&[4, 6, 1][..], &[11, 1], &[]].map(|sizes| fitting(sizes, 10, |size| *size)), [2, 1, 0]);
    }
}

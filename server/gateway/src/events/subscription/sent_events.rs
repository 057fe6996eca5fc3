//! The events that a subscription has sent lately, of which a client that crashes may not have read the last ones.
//!
//! A client's library takes in megabytes before the application reads them, and the saved offset moves past those events.
//! When the connection breaks, its transport reports how many bytes the application is not known to have read. The
//! events in those bytes are delivered again.

use std::collections::VecDeque;
use std::time::Duration;

use kubemq_replica::dispatch::Span;
use kubemq_runtime::Instant;

/// How long after it was sent an event may count as unread. Libraries report reads only in large steps, so on a quiet
/// channel days of events would be repeated without this limit.
pub const MAX_UNREAD_AGE: Duration = Duration::from_secs(300);
/// The max number of runs that are remembered.
pub const MAX_SENT_RUNS: usize = 4096;
/// A run takes no more events once it has this size, or this age.
const RUN_BYTES: u64 = 4096;
const RUN_DURATION: Duration = Duration::from_secs(5);

/// Consecutive events, which count as read or unread together.
struct Run {
    first: u64,
    end: u64,
    bytes: u64,
    started_at: Instant,
}

impl Run {
    fn is_too_old(&self, now: Instant) -> bool {
        now >= self.started_at + RUN_DURATION + MAX_UNREAD_AGE
    }
}

/// The runs in the order in which they were sent.
#[derive(Default)]
pub(super) struct SentEvents(VecDeque<Run>);

impl SentEvents {
    pub(super) fn record(&mut self, sequence: u64, bytes: u64, now: Instant) {
        if let Some(run) = self.0.back_mut()
            && run.end == sequence
            && run.bytes < RUN_BYTES
            && now < run.started_at + RUN_DURATION
        {
            run.end += 1;
            run.bytes += bytes;
            return;
        }

        while self.0.len() >= MAX_SENT_RUNS || self.0.front().is_some_and(|run| run.is_too_old(now)) {
            self.0.pop_front();
        }
        self.0.push_back(Run { first: sequence, end: sequence + 1, bytes, started_at: now });
    }

    /// Returns the events in the last `unread_bytes` that have arrived. The last `undelivered` events have not, and the
    /// offset has never passed them.
    pub(super) fn unread(&self, mut undelivered: u64, mut unread_bytes: u64, now: Instant) -> Vec<Span> {
        let mut unread = Vec::new();

        for run in self.0.iter().rev() {
            if unread_bytes == 0 || run.is_too_old(now) {
                break;
            }

            let skipped = undelivered.min(run.end - run.first);
            undelivered -= skipped;
            if run.first + skipped < run.end {
                unread.push((run.first, run.end - skipped));
            }
            if skipped == 0 {
                unread_bytes = unread_bytes.saturating_sub(run.bytes);
            }
        }
        unread
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Instant = Instant::from_nanos(0);

    fn sent(sequences: impl IntoIterator<Item = u64>) -> SentEvents {
        let mut sent = SentEvents::default();
        sequences.into_iter().for_each(|sequence| sent.record(sequence, RUN_BYTES / 2, START));
        sent
    }

    #[test]
    fn the_unread_events_cover_the_unread_bytes_before_the_undelivered_ones() {
        let sent = sent([1, 2, 3, 4, 9, 20, 21]);

        assert_eq!(sent.unread(0, 0, START), []);
        assert_eq!(sent.unread(0, RUN_BYTES, START), [(20, 22)]);
        assert_eq!(sent.unread(0, RUN_BYTES + 1, START), [(20, 22), (9, 10)]);
        assert_eq!(sent.unread(1, 1, START), [(20, 21), (9, 10)]);
        assert_eq!(sent.unread(3, 1, START), [(3, 5)]);
        assert_eq!(sent.unread(7, u64::MAX, START), []);
    }

    #[test]
    fn old_events_count_as_read_and_are_forgotten() {
        let mut sent = sent(1..=10_000);
        assert_eq!(sent.0.len(), MAX_SENT_RUNS);
        assert_eq!(sent.unread(0, 1, START + MAX_UNREAD_AGE), [(9999, 10_001)]);

        let later = START + MAX_UNREAD_AGE + RUN_DURATION;
        assert_eq!(sent.unread(0, u64::MAX, later), []);

        sent.record(10_001, 1, later);
        assert_eq!(sent.0.len(), 1);
    }
}

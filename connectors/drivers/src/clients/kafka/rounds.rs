//! Gives records to the library in rounds, so that its thread does not spin.
//!
//! With idempotence, librdkafka 2.16 polls without a timeout for as long as a record waits behind an unanswered request
//! of its partition. So a topic's records are held here until its earlier ones are reported. They are then queued together
//! under a long linger, which a flush ends, and each partition gets them in one request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError};
use std::time::Instant;

use rdkafka::error::RDKafkaErrorCode as Code;
use tokio::sync::oneshot;

use super::producer::Report;
use super::record::Record;

/// The max size of a round. Even if it all goes to one partition, it needs no more requests than may be in flight.
const MAX_ROUND_BYTES: usize = 4_000_000;
/// What a record counts for in addition to its key, value and headers. This keeps a round below five full requests of
/// 10,000 records.
const RECORD_OVERHEAD_BYTES: usize = 100;

/// A record that the library does not have yet.
pub(super) struct Held {
    pub(super) topic: String,
    /// `None` leaves the choice to the library.
    pub(super) partition: Option<i32>,
    pub(super) record: Record,
    pub(super) report: oneshot::Sender<Report>,
    /// When it fails without having been sent.
    pub(super) expires_at: Instant,
}

/// Holds back the later records of a topic until it is dropped.
pub(super) type TopicGuard = Arc<()>;

/// Passes on records until their sender is dropped. The engine bounds how many there are. `flush` sends what was queued,
/// and waits a short time for all reports.
pub(super) fn run(arrivals: &Receiver<Vec<Held>>, enqueue: impl Fn(Held, TopicGuard), flush: impl Fn()) {
    let mut rounds = Rounds::default();
    loop {
        if rounds.is_idle() {
            let Ok(records) = arrivals.recv() else { return };
            rounds.held = records;
        }
        loop {
            match arrivals.try_recv() {
                Ok(records) => rounds.held.extend(records),
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Disconnected) => return,
            }
        }
        rounds.start_next(Instant::now(), &enqueue);
        flush();
    }
}

#[derive(Default)]
struct Rounds {
    held: Vec<Held>,
    /// The topics of earlier rounds. One has records without a report while its guard has clones.
    topics: BTreeMap<String, TopicGuard>,
}

impl Rounds {
    fn is_idle(&self) -> bool {
        self.held.is_empty() && !self.topics.values().any(is_unanswered)
    }

    fn start_next(&mut self, now: Instant, mut enqueue: impl FnMut(Held, TopicGuard)) {
        self.topics.retain(|_, guard| is_unanswered(guard));
        let mut started = BTreeMap::<String, TopicGuard>::new();
        let mut bytes = 0;
        for held in std::mem::take(&mut self.held) {
            if held.report.is_closed() || held.expires_at <= now {
                held.report.send(Err(Code::MessageTimedOut)).ok();
            } else if bytes >= MAX_ROUND_BYTES || self.topics.contains_key(&held.topic) {
                self.held.push(held);
            } else {
                bytes += size(&held.record);
                let guard = started.get(&held.topic).cloned();
                let guard = guard.unwrap_or_else(|| Arc::clone(started.entry(held.topic.clone()).or_default()));
                enqueue(held, guard);
            }
        }
        self.topics.append(&mut started);
    }
}

fn is_unanswered(guard: &TopicGuard) -> bool {
    Arc::strong_count(guard) > 1
}

fn size(record: &Record) -> usize {
    let values = record.headers.iter().map(|(_, value)| value).chain([&record.key, &record.value]);
    let names: usize = record.headers.iter().map(|(name, _)| name.len()).sum();
    RECORD_OVERHEAD_BYTES + names + values.flatten().map(|value| value.len()).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(3600);

    /// Adds a record whose offset identifies it.
    fn hold(rounds: &mut Rounds, topic: &str, offset: i64, bytes: usize) -> oneshot::Receiver<Report> {
        let (report, receiver) = oneshot::channel();
        let record = Record { offset, value: Some(vec![0; bytes].into()), ..Record::default() };
        let expires_at = Instant::now() + TIMEOUT;
        rounds.held.push(Held { topic: topic.to_owned(), partition: None, record, report, expires_at });
        receiver
    }

    fn next_round(rounds: &mut Rounds) -> (Vec<i64>, Vec<TopicGuard>) {
        let mut round = Vec::new();
        rounds.start_next(Instant::now(), |held, guard| round.push((held.record.offset, guard)));
        round.into_iter().unzip()
    }

    #[test]
    fn records_wait_for_the_reports_of_their_own_topic() {
        let mut rounds = Rounds::default();
        let _reports = [1, 2].map(|offset| hold(&mut rounds, "a", offset, 1));
        let (first, mut guards) = next_round(&mut rounds);
        let _reports = [("a", 3), ("b", 4), ("a", 5)].map(|(topic, offset)| hold(&mut rounds, topic, offset, 1));
        guards.pop();
        assert_eq!((first, next_round(&mut rounds).0), (vec![1, 2], vec![4]));
        guards.pop();
        let (last, guards) = next_round(&mut rounds);
        assert!(last == [3, 5] && !rounds.is_idle());
        drop(guards);
        assert!(rounds.is_idle());
    }

    #[test]
    fn a_round_ends_at_its_size_limit() {
        let mut rounds = Rounds::default();
        let _reports = [1, 2, 3].map(|offset| hold(&mut rounds, "a", offset, MAX_ROUND_BYTES / 2));
        assert_eq!(next_round(&mut rounds).0, [1, 2]);
        assert_eq!(next_round(&mut rounds).0, [3]);
    }

    #[test]
    fn a_canceled_or_expired_record_is_never_sent() {
        let mut rounds = Rounds::default();
        drop(hold(&mut rounds, "a", 1, 1));
        assert!(next_round(&mut rounds).0.is_empty());
        let mut report = hold(&mut rounds, "a", 2, 1);
        rounds.start_next(Instant::now() + TIMEOUT, |_, _| panic!("it was sent"));
        assert!(matches!(report.try_recv(), Ok(Err(Code::MessageTimedOut))) && rounds.is_idle());
    }
}

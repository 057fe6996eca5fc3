//! Produces the batches of a binding in strict order, so that no record is stored behind one that is not.
//!
//! Only a partition can promise that, by the sequence numbers of an idempotent producer. So records are sent in runs that
//! share a partition. The first record of a run goes alone. Its report names the partition, and from then on Kafka knows
//! this producer there; until then it would accept any sequence number.
//!
//! The same numbers make Kafka drop a request that the network has delayed, but only if the same producer has repeated
//! it. So a timeout does not end the producer, and nothing else may be sent until its records are reported.

use std::collections::{HashSet, VecDeque};

use kubemq_connectors::{Failure, Settings};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::producer::{Mode, Position, Producer, Report};
use super::record::Record;
use crate::chosen_by::ChosenBy;

/// Why the rest of a run is not stored.
pub(crate) enum Stopped {
    /// Kafka is unavailable.
    Outage(Failure),
    /// Kafka rejected a request. Only single records can show which is at fault, if any.
    Rejected,
}

/// A record with its topic, and the receiver of its report.
struct InFlight {
    record: (String, Record),
    report: oneshot::Receiver<Report>,
}

/// A producer that must be dropped once a run was rejected or canceled.
pub(crate) struct OrderedProducer {
    producer: Producer,
    chosen_by: ChosenBy,
    /// The topics that are known to have several partitions. The producer is replaced before it has seen too many.
    partitioned_topics: HashSet<String>,
    /// The newest comes first. A record is not sent once its receiver is dropped, so the opposite order could leave a gap.
    in_flight: Vec<InFlight>,
    /// The records of the last run that are stored, but not yet confirmed to the binding.
    unconfirmed: VecDeque<((String, Record), Position)>,
}

impl OrderedProducer {
    pub(crate) async fn connect(settings: &Settings, chosen_by: ChosenBy) -> Result<Self, Failure> {
        let producer = Producer::connect(settings, Mode::Gapless).await?;
        Ok(Self {
            producer,
            chosen_by,
            partitioned_topics: HashSet::new(),
            in_flight: Vec::new(),
            unconfirmed: VecDeque::new(),
        })
    }

    pub(crate) fn is_usable(&self) -> bool {
        self.producer.is_usable()
    }

    /// Waits for the records in flight. Adds their positions to `stored` as far as `records` starts with them, so that
    /// the retry after a timeout does not store them again.
    pub(crate) async fn settle(
        &mut self,
        records: &[(String, Record)],
        stored: &mut Vec<Position>,
    ) -> Result<(), Stopped> {
        let result = self.wait_for_reports().await;

        for record in records {
            let Some((sent, position)) = self.unconfirmed.pop_front() else { break };
            if sent != *record {
                self.unconfirmed.clear();
                break;
            }
            stored.push(position);
        }
        result
    }

    async fn wait_for_reports(&mut self) -> Result<(), Stopped> {
        let deadline = Instant::now() + self.producer.timeout();

        while let Some(oldest) = self.in_flight.last_mut() {
            let Ok(report) = timeout_at(deadline, &mut oldest.report).await else {
                let (topic, _) = &oldest.record;
                return Err(Stopped::Outage(self.producer.timeout_failure(topic)));
            };
            let Ok(Ok(position)) = report else { return Err(Stopped::Rejected) };

            self.unconfirmed.extend(self.in_flight.pop().map(|oldest| (oldest.record, position)));
        }
        Ok(())
    }

    /// Produces the first record, and the following ones that may go to its partition. Adds the positions of the stored
    /// ones to `stored`.
    pub(crate) async fn send_run(
        &mut self,
        records: &[(String, Record)],
        stored: &mut Vec<Position>,
    ) -> Result<(), Stopped> {
        let Some((topic, _)) = records.first() else { return Ok(()) };
        self.producer.count_topic(topic, self.chosen_by);
        self.send(&records[..1], None, stored).await?;

        let partition = stored.last().map(|position| position.partition);
        let mut length = run_length(records, false);
        let whole_length = run_length(records, true);
        if length < whole_length && partition == Some(0) && self.has_one_partition(topic).await {
            length = whole_length;
        }
        self.send(&records[1..length], partition, stored).await
    }

    async fn send(
        &mut self,
        records: &[(String, Record)],
        partition: Option<i32>,
        stored: &mut Vec<Position>,
    ) -> Result<(), Stopped> {
        debug_assert!(self.in_flight.is_empty() && self.unconfirmed.is_empty(), "the last run is not settled");
        if records.is_empty() {
            return Ok(());
        }

        let reports = self.producer.submit(records.iter().map(|(topic, record)| (topic.as_str(), record)), partition);
        let sent = records.iter().cloned().zip(reports);
        self.in_flight = sent.rev().map(|(record, report)| InFlight { record, report }).collect();

        self.settle(records, stored).await
    }

    /// Only "no" is remembered. After a topic has grown, an outdated "yes" would alternate a key between two partitions.
    async fn has_one_partition(&mut self, topic: &str) -> bool {
        if self.partitioned_topics.contains(topic) {
            return false;
        }

        // Without a response, a shorter run is still correct.
        let Ok(has_one) = self.producer.has_one_partition(topic).await else { return false };
        if !has_one {
            self.partitioned_topics.insert(topic.to_owned());
        }
        has_one
    }
}

/// Returns how many records may go to the partition of the first. One without a key may go to any.
fn run_length(records: &[(String, Record)], has_one_partition: bool) -> usize {
    let Some((first_topic, first)) = records.first() else { return 0 };
    let may_follow = |(topic, record): &&(String, Record)| {
        topic == first_topic && (has_one_partition || record.key.is_none() || record.key == first.key)
    };
    records.iter().take_while(may_follow).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn records(topics_and_keys: &[(&str, Option<&'static str>)]) -> Vec<(String, Record)> {
        let record = |key: Option<&'static str>| Record { key: key.map(Into::into), ..Record::default() };
        topics_and_keys.iter().map(|(topic, key)| ((*topic).to_owned(), record(*key))).collect()
    }

    #[test]
    fn a_run_ends_before_a_record_that_may_belong_in_another_partition() {
        let keyed = records(&[("a", Some("k")), ("a", None), ("a", Some("k")), ("a", Some("")), ("b", Some("k"))]);
        assert_eq!(run_length(&keyed, false), 3);
        assert_eq!(run_length(&keyed, true), 4);

        let keyless = records(&[("a", None), ("a", None), ("a", Some("k"))]);
        assert_eq!(run_length(&keyless, false), 2);
    }
}

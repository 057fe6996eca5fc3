//! Produces the batches of a binding in strict order, so that no record is stored behind one that is not.
//!
//! Only a partition can promise that, by the sequence numbers of an idempotent producer. So records are sent in runs that
//! share a partition. The first record of a run goes alone. Its report names the partition, and from then on Kafka knows
//! this producer there; until then it would accept any sequence number.

use std::collections::HashSet;

use kubemq_connectors::{Failure, Settings};
use rdkafka::error::RDKafkaErrorCode as Code;

use super::producer::{Mode, Position, Producer};
use super::record::Record;
use crate::chosen_by::ChosenBy;

/// Why the rest of a run is not stored.
pub(crate) enum Stopped {
    /// Kafka is unavailable.
    Outage(Failure),
    /// Kafka rejected a request. Only single records can show which is at fault, if any.
    Rejected,
}

/// A producer that must be dropped once a run has stopped or was canceled.
pub(crate) struct OrderedProducer {
    producer: Producer,
    chosen_by: ChosenBy,
    /// The topics that are known to have several partitions. The producer is replaced before it has seen too many.
    partitioned_topics: HashSet<String>,
}

impl OrderedProducer {
    pub(crate) async fn connect(settings: &Settings, chosen_by: ChosenBy) -> Result<Self, Failure> {
        let producer = Producer::connect(settings, Mode::Gapless).await?;
        Ok(Self { producer, chosen_by, partitioned_topics: HashSet::new() })
    }

    pub(crate) fn is_usable(&self) -> bool {
        self.producer.is_usable()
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
        &self,
        records: &[(String, Record)],
        partition: Option<i32>,
        stored: &mut Vec<Position>,
    ) -> Result<(), Stopped> {
        let Some((topic, _)) = records.first() else { return Ok(()) };
        self.producer.send_prefix(records, partition, stored).await.map_err(|code| match code {
            Code::MessageTimedOut => Stopped::Outage(self.producer.timeout_failure(topic)),
            _ => Stopped::Rejected,
        })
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

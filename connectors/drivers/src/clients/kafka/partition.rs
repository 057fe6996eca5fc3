//! Delivers one partition's records to a channel, independently of the other partitions.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use kubemq_connectors::{Failure, Item, Sink};
use kubemq_runtime::Backoff;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::consumer::{Interruption, TopicPartition};
use super::record::{Converter, Record};
use crate::messaging::feed::{self, Feed};

/// The initial and maximum backoff before a failed record is retried.
const INITIAL_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// The records of one partition, in order.
pub(crate) trait Records: Send {
    /// Waits for the next record. Cancel safe.
    fn next(&mut self) -> impl Future<Output = Result<Record, Interruption>> + Send;
}

/// The offset before which all records are durable here; `None` until the first one is.
pub(crate) type DurableOffset = Arc<Mutex<Option<i64>>>;

/// Where and how records are delivered.
#[derive(Clone)]
pub(crate) struct DeliveryOptions {
    pub(crate) sink: Sink,
    /// Whether each topic maps to its own channel.
    pub(crate) is_mapped: bool,
    /// Maximum number of records in flight for each partition.
    pub(crate) max_in_flight: usize,
}

/// A partition that is being delivered.
pub(crate) struct Partition<R> {
    name: TopicPartition,
    records: R,
    converter: Converter,
    /// The records not yet known to be durable here, in order.
    waiting: VecDeque<Record>,
    /// How many of them are in flight.
    in_flight: usize,
    durable: DurableOffset,
    interruption: Option<Interruption>,
    options: DeliveryOptions,
}

impl<R: Records> Partition<R> {
    pub(crate) fn new(name: TopicPartition, records: R, durable: DurableOffset, options: DeliveryOptions) -> Self {
        let converter = Converter::new(&name.0, name.1, options.is_mapped);
        Self { name, records, converter, waiting: VecDeque::new(), in_flight: 0, durable, interruption: None, options }
    }

    /// Delivers records until `stop` is canceled. A failed record is retried and blocks those behind it. Leaving the
    /// group instead would trigger a rebalance and fix nothing.
    pub(crate) async fn forward(mut self, stop: CancellationToken) -> Result<(), Interruption> {
        let backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
        let options = self.options.clone();
        let mut attempts = 0_u32;
        let mut failed_at = None;
        loop {
            let Err(failure) = feed::run(&mut self, options.max_in_flight, &options.sink, &stop).await else {
                return Ok(());
            };
            if let Some(interruption) = self.interruption.take() {
                return Err(interruption);
            }
            if stop.is_cancelled() {
                return Ok(());
            }
            let (topic, partition) = &self.name;
            let offset = self.waiting.front().map(|record| record.offset);
            tracing::warn!(
                topic,
                partition,
                offset,
                failure = %failure.one_line(),
                "could not deliver a Kafka record; retrying with backoff"
            );
            attempts = if offset == failed_at { attempts.saturating_add(1) } else { 1 };
            failed_at = offset;
            if stop.run_until_cancelled(tokio::time::sleep(backoff.delay_after(attempts))).await.is_none() {
                return Ok(());
            }
            self.in_flight = 0;
        }
    }
}

impl<R: Records> Feed for Partition<R> {
    type Receipt = i64;

    async fn next(&mut self) -> Result<(Item, i64), Failure> {
        if self.in_flight == self.waiting.len() {
            match self.records.next().await {
                Ok(record) => self.waiting.push_back(record),
                Err(interruption) => {
                    self.interruption = Some(interruption);
                    return Err(Failure::unavailable("the partition cannot be read"));
                }
            }
        }
        let record = &self.waiting[self.in_flight];
        self.in_flight += 1;
        Ok((self.converter.item(record), record.offset))
    }

    async fn settle(&mut self, offset: i64, outcome: Result<(), Failure>) -> Result<(), Failure> {
        // The offset never advances past a failed record.
        if outcome.is_ok() && self.waiting.front().is_some_and(|record| record.offset == offset) {
            self.waiting.pop_front();
            self.in_flight -= 1;
            *self.durable.lock() = Some(offset + 1);
        }
        outcome
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use kubemq_connectors::Response;

    impl Records for std::ops::Range<i64> {
        async fn next(&mut self) -> Result<Record, Interruption> {
            match Iterator::next(self) {
                Some(offset) => Ok(Record { offset, ..Record::default() }),
                None => std::future::pending().await,
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn failed_record_blocks_later_records() {
        let tries = Arc::new(Mutex::new(Vec::new()));
        let stop = CancellationToken::new();
        let sink = Sink::new({
            let tries = tries.clone();
            let stop = stop.clone();
            move |item: Item| {
                let id = item.id.unwrap();
                let mut tries = tries.lock();
                tries.push(id.clone());
                let is_rejected = id == "kafka:t:0:20" && tries.iter().filter(|tried| **tried == id).count() < 4;
                if id == "kafka:t:0:49" {
                    stop.cancel();
                }
                async move { if is_rejected { Err(Failure::retryable("full")) } else { Ok(Response::done()) } }.boxed()
            }
        });
        let durable = DurableOffset::default();
        let options = DeliveryOptions { sink, is_mapped: false, max_in_flight: 4 };
        Partition::new(("t".into(), 0), 0..50_i64, durable.clone(), options).forward(stop).await.unwrap();
        assert_eq!(*durable.lock(), Some(50));
        let tries = tries.lock();
        let last_attempt = tries.iter().rposition(|id| id == "kafka:t:0:20").unwrap();
        let behind: Vec<String> = (20..50).map(|offset| format!("kafka:t:0:{offset}")).collect();
        assert_eq!(tries[last_attempt..], behind, "records are delivered in order from the failed one onward");
    }
}

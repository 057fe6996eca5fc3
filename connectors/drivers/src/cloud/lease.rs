//! Consumes a queue that leases each message for a time, and delivers it again unless it is acknowledged by then.

use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::join_all;
use kubemq_connectors::{Failure, Field, Item, ItemRules, OnError, Sink, Source, Values};
use tokio_util::sync::CancellationToken;

/// How long after a rejection a message is delivered again.
const REDELIVERY_DELAY: Duration = Duration::from_secs(5);
/// The first lease of Pub/Sub is the subscription's own, which may be as short as ten seconds.
const MAX_RENEWAL_INTERVAL: Duration = Duration::from_secs(7);
/// The shortest time between two polls that return nothing.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) const ON_ERROR: &[OnError] = &[OnError::Requeue, OnError::Skip, OnError::DeadLetter];

pub(crate) const BODY_FORMAT: Field = Field::choice(
    "body_format",
    &["envelope", "raw"],
    "`envelope` stores the whole message as JSON, as KubeMQ does; `raw` stores only its body",
)
.default("envelope");
pub(crate) const RECEIVERS: Field =
    Field::number("receivers", 1, 64, "how many batches are in flight at once; only 1 keeps their order").default("1");

/// The calls of a service's queue. A receipt identifies one delivery.
#[async_trait]
pub(crate) trait LeasedQueue: Send + Sync + 'static {
    /// Waits for messages, and returns each with its receipt. They are leased for `lease` if the service lets the
    /// caller choose.
    async fn receive(&self, lease: Duration) -> Result<Vec<(Item, String)>, Failure>;

    /// Returns the function that finds the key within which the service orders a message.
    fn ordering_key(&self) -> fn(&Item) -> Option<String>;

    async fn acknowledge(&self, receipts: &[String]) -> Result<(), Failure>;

    /// Makes the leases end this long from now.
    async fn extend(&self, receipts: &[String], lease: Duration) -> Result<(), Failure>;
}

pub(crate) struct LeaseSource {
    queue: Box<dyn LeasedQueue>,
    lease: Duration,
    receivers: usize,
}

impl LeaseSource {
    pub(crate) fn create(queue: impl LeasedQueue, lease: Duration, values: &Values) -> Box<dyn Source> {
        Box::new(Self { queue: Box::new(queue), lease, receivers: values.count(RECEIVERS.name) })
    }

    async fn consume(&self, sink: &Sink, stop: &CancellationToken) -> Result<(), Failure> {
        loop {
            let next_poll = tokio::time::Instant::now() + MIN_POLL_INTERVAL;
            let Some(batch) = stop.run_until_cancelled(self.queue.receive(self.lease)).await else { return Ok(()) };
            let (items, receipts): (Vec<Item>, Vec<String>) = batch?.into_iter().unzip();
            if items.is_empty() {
                tokio::time::sleep_until(next_poll).await;
                continue;
            }
            let outcomes = tokio::select! {
                biased;
                outcomes = join_all(items.into_iter().map(|item| sink.deliver(item))) => outcomes,
                never = self.keep_leased(&receipts) => match never {},
            };
            let mut stored = Vec::new();
            let mut rejected = Vec::new();
            for (receipt, outcome) in receipts.into_iter().zip(outcomes) {
                if outcome.is_ok() { stored.push(receipt) } else { rejected.push(receipt) }
            }
            if !stored.is_empty() {
                self.queue.acknowledge(&stored).await?;
            }
            if !rejected.is_empty() {
                let delay = if stop.is_cancelled() { Duration::ZERO } else { REDELIVERY_DELAY };
                self.queue.extend(&rejected, delay).await?;
            }
        }
    }

    /// Renews leases, so that an outage of the target does not count as deliveries in the service.
    async fn keep_leased(&self, receipts: &[String]) -> std::convert::Infallible {
        loop {
            tokio::time::sleep((self.lease / 3).min(MAX_RENEWAL_INTERVAL)).await;
            if let Err(error) = self.queue.extend(receipts, self.lease).await {
                tracing::warn!(%error, "cannot extend the lease of messages in flight; they may be delivered twice");
            }
        }
    }
}

#[async_trait]
impl Source for LeaseSource {
    fn item_rules(&self) -> ItemRules {
        ItemRules { ordering_key: Some(self.queue.ordering_key()), ..ItemRules::default() }
    }

    async fn run(&mut self, sink: Sink, stop: CancellationToken) -> Result<(), Failure> {
        // If one receiver fails, the others finish their batches first.
        let this = &*self;
        let stop = stop.child_token();
        let receivers =
            (0..this.receivers).map(|_| async { this.consume(&sink, &stop).await.inspect_err(|_| stop.cancel()) });
        join_all(receivers).await.into_iter().collect()
    }
}

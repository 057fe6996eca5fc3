//! Consumes stored messages for a binding, from a queue or from an events store.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::{BoxFuture, join_all, poll_fn};
use kubemq_connectors::broker::{
    Delivery, LocalQueue, Pattern, Policy, QueueChanges, QueueRule, QueueWait, StoredConsumer,
};
use kubemq_connectors::{Failure, Message};
use kubemq_formats::Dequeued;
use kubemq_gateway::events::{StoredSubscription, WriteProgress};
use kubemq_gateway::receive::{Consumer, Fetch};
use kubemq_gateway::settle::Held;
use kubemq_policy::access::Action;
use kubemq_policy::rules::OrderSource;
use kubemq_replica::StateReader;
use kubemq_replica::response_budget::MemoryReservation;
use kubemq_runtime::{Clock, Instant};
use kubemq_status::traffic::TrafficRow;
use parking_lot::Mutex;

use super::broker::to_message;
use super::failure::classify;
use super::queue_waits::QueueWaits;
use super::queue_watch::QueueWatch;
use super::tenure::Tenure;

/// How often a source that has reached an unreadable object checks whether its earlier events are settled.
const SETTLED_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The max bytes that a binding fetches at once, beyond the first message. It holds them for as long as its target is
/// down.
pub const MAX_FETCH_BYTES: u64 = 1024 * 1024;

/// How often a consumer that collects messages checks for later ones of the keys that it holds.
const SUCCESSOR_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A queue consumer. When it is dropped, its unsettled messages are released and keep their positions.
pub(super) struct QueueConsumer {
    consumer: Consumer,
    state: StateReader,
    clock: Clock,
    row: Option<Arc<TrafficRow>>,
    /// The deliveries in flight, one batch per fetch.
    held: Mutex<Vec<Held>>,
    /// Locked after `held`.
    watch: Mutex<QueueWatch>,
    /// `None` for a return queue, in which operators could neither see nor end a wait.
    waits: Option<Mutex<QueueWaits>>,
    /// When it last found no later messages of the keys that it holds.
    without_successors_at: Mutex<Option<Instant>>,
    tenure: Option<Arc<Tenure>>,
}

impl QueueConsumer {
    pub(super) fn new(consumer: Consumer, state: StateReader, waits: QueueWaits) -> Self {
        Self { row: Some(consumer.traffic()), waits: Some(Mutex::new(waits)), ..Self::without_traffic(consumer, state) }
    }

    /// Returns a consumer that does not appear in the traffic counters.
    pub(super) fn without_traffic(consumer: Consumer, state: StateReader) -> Self {
        Self {
            row: None,
            clock: consumer.session().runtime().clock.clone(),
            consumer,
            state,
            held: Mutex::default(),
            watch: Mutex::default(),
            waits: None,
            without_successors_at: Mutex::default(),
            tenure: None,
        }
    }

    /// Makes its acknowledgements count only during this run of its binding.
    pub(super) fn with_tenure(self, tenure: Option<Arc<Tenure>>) -> Self {
        Self { tenure, ..self }
    }

    /// Calls `settle` for each batch that has some of these messages, and returns the results.
    fn settle_each<T>(&self, sequences: &[u64], settle: impl Fn(&mut Held, &[u64]) -> T) -> Vec<T> {
        let mut sequences = sequences.to_vec();
        sequences.sort_unstable();

        let mut batches = self.held.lock();
        let mut results = Vec::new();
        for held in batches.iter_mut() {
            let own: Vec<u64> = held.unsettled().filter(|sequence| sequences.binary_search(sequence).is_ok()).collect();
            if !own.is_empty() {
                results.push(settle(held, &own));
            }
        }

        batches.retain(|held| !held.is_settled());
        results
    }

    async fn take_until(&self, max: usize, wait: Duration) -> Result<Vec<Delivery>, Failure> {
        let fetch =
            Fetch { max, max_bytes: MAX_FETCH_BYTES, max_message_bytes: u64::MAX, deadline: self.clock.now() + wait };

        match self.consumer.take(fetch).await {
            // A binding polls again anyway. A failure would release the messages that it is processing.
            Err(kubemq_gateway::Error::Unavailable(kubemq_replica::Unavailable::Undelivered)) => Ok(Vec::new()),
            taken => self.keep(taken.map_err(Failure::unavailable)?),
        }
    }

    async fn take_successors(&self, max: usize) -> Result<Vec<Delivery>, Failure> {
        let now = self.clock.now();
        if self.without_successors_at.lock().is_some_and(|checked_at| now.since(checked_at) < SUCCESSOR_POLL_INTERVAL) {
            return Ok(Vec::new());
        }

        let sequences: Vec<u64> = self.held.lock().iter().flat_map(|held| held.unsettled()).collect();
        let fetch = Fetch { max, max_bytes: MAX_FETCH_BYTES, max_message_bytes: u64::MAX, deadline: now };
        let held = self.consumer.take_successors(fetch, &sequences).await.map_err(Failure::unavailable)?;
        let deliveries = self.keep(held)?;

        *self.without_successors_at.lock() = deliveries.is_empty().then_some(now);
        Ok(deliveries)
    }

    /// Keeps messages until they are settled, and returns their deliveries.
    fn keep(&self, mut held: Held) -> Result<Vec<Delivery>, Failure> {
        let priorities: Vec<u8> = held.deliveries.iter().map(|delivery| delivery.order.priority()).collect();
        let messages: Vec<Dequeued> = held.messages().map_err(Failure::unavailable)?;
        if messages.is_empty() {
            return Ok(Vec::new());
        }
        // Otherwise settling a message of a deleted queue would also settle the new message with the same sequence.
        self.check_exists()?;
        if let Some(row) = &self.row {
            let bytes = messages.iter().map(|dequeued| dequeued.message.body.len() as u64).sum();
            row.add(messages.len() as u64, bytes, self.clock.wall());
        }

        // The binding has the messages now, and bounds them itself. Those that it sets aside must not use up the memory for
        // the responses to other consumers.
        held.memory = MemoryReservation::default();
        self.watch.lock().add(&self.state, &held);
        self.held.lock().push(held);
        Ok(messages.into_iter().zip(priorities).map(|(message, priority)| delivery(message, priority)).collect())
    }
}

#[async_trait]
impl StoredConsumer for QueueConsumer {
    async fn receive(&self, max_messages: usize, wait: Duration) -> Result<Vec<Delivery>, Failure> {
        let available = self.take_until(max_messages, Duration::ZERO).await?;
        if !available.is_empty() || wait.is_zero() {
            return Ok(available);
        }
        // Ask for only one message, because a larger request would wait until the batch is full.
        self.take_until(1, wait).await
    }

    fn is_ordered_by_key(&self) -> bool {
        let settings = self.state.rules().resolve(Pattern::Queue, self.consumer.channel());
        settings.is_some_and(|settings| matches!(settings.order, Some(OrderSource::Key(_))))
    }

    fn key_of<'a>(&self, message: &'a Message) -> Option<&'a str> {
        let settings = self.state.rules().resolve(Pattern::Queue, self.consumer.channel())?;

        match &settings.key_by()?.name {
            Some(tag) => message.tags.get(tag).map(String::as_str),
            None => Some(&message.metadata),
        }
    }

    async fn receive_with_successors(&self, max_messages: usize, wait: Duration) -> Result<Vec<Delivery>, Failure> {
        let holds_messages = !self.held.lock().is_empty();
        if !holds_messages {
            return self.receive(max_messages, wait).await;
        }

        // New keys go first, so that the backlog of one key delays no other.
        let available = self.take_until(max_messages, Duration::ZERO).await?;
        if !available.is_empty() {
            return Ok(available);
        }

        let successors = self.take_successors(max_messages).await?;
        if !successors.is_empty() {
            return Ok(successors);
        }

        self.take_until(1, wait.min(SUCCESSOR_POLL_INTERVAL)).await
    }

    async fn settle(&self, sequences: &[u64]) -> Result<(), Failure> {
        let Some(tenure) = &self.tenure else {
            let results = join_all(self.settle_each(sequences, Held::ack)).await;
            return results.into_iter().try_for_each(|outcomes| outcomes.map(drop).map_err(Failure::unavailable));
        };

        let fence = tenure.fence().await?;
        let results = join_all(self.settle_each(sequences, |held, own| held.ack_fenced(own, fence))).await;
        let result: Result<(), _> = results.into_iter().collect();
        result.inspect_err(|_| tenure.fail()).map_err(Failure::unavailable)
    }

    async fn nack(&self, sequence: u64) -> Result<(), Failure> {
        let abandoned = {
            let mut held = self.held.lock();
            let holder = held.iter_mut().find(|held| held.holds(sequence));
            let abandoned = holder.map(|held| held.abandon(&[sequence]));
            held.retain(|held| !held.is_settled());
            abandoned
        };
        let Some(abandoned) = abandoned else { return Ok(()) };
        abandoned.await.map(drop).map_err(Failure::unavailable)
    }

    async fn take_retry_turn(&self, sequence: u64) -> Option<Duration> {
        if !self.has_rate() {
            return None;
        }

        let queue = self.held.lock().iter().find(|held| held.holds(sequence))?.channel_id()?;
        self.consumer.take_retry_turn(queue, sequence).await
    }

    fn rule(&self, attempts: u32) -> QueueRule {
        let session = self.consumer.session();
        let source = self.consumer.channel();
        let Some(settings) = self.state.rules().resolve(Pattern::Queue, source) else {
            return QueueRule::default();
        };
        // A pattern may name the queue that the binding reads. Its dead letters would then circle.
        let is_usable = |queue: &&str| *queue != source && session.may(Pattern::Queue, queue, Action::Send);
        QueueRule {
            max_receive_count: settings.max_receive_count,
            dead_letter_queue: settings.dead_letter_queue.as_deref().filter(is_usable).map(str::to_owned),
            backoff: settings.backoff.map(|backoff| backoff.with_jitter(attempts, &session.runtime().random)),
        }
    }

    fn as_local_queue(&self) -> Option<&dyn LocalQueue> {
        Some(self)
    }
}

impl LocalQueue for QueueConsumer {
    fn changes(&self) -> QueueChanges {
        let held = self.held.lock();
        let (removed, new_priority) = self.watch.lock().check(&self.state, &held);
        QueueChanges { removed, new_priority }
    }

    fn is_paused(&self) -> bool {
        self.held.lock().last().is_some_and(Held::is_paused)
    }

    fn check_exists(&self) -> Result<(), Failure> {
        let is_deleted = self.held.lock().first().is_some_and(Held::is_queue_deleted);
        if is_deleted { Err(Failure::unavailable("the source queue was deleted")) } else { Ok(()) }
    }

    fn show_backoffs(&self, backoffs: &BTreeMap<u64, Duration>) {
        self.held.lock().iter().for_each(|held| held.show_backoffs(backoffs));
    }

    fn release(&self, sequences: &[u64]) {
        self.held.lock().retain_mut(|held| {
            held.release(sequences);
            !held.is_settled()
        });
    }

    fn has_dead_letter_exchange(&self) -> bool {
        self.state.rules().resolve(Pattern::Queue, self.consumer.channel()).is_some_and(|it| it.forwards)
    }

    fn reject(&self, sequence: u64) -> BoxFuture<'static, Result<(), Failure>> {
        let rejections = self.settle_each(&[sequence], Held::reject);

        Box::pin(async move {
            for rejection in rejections {
                let outcomes = rejection.await.map_err(Failure::unavailable)?;
                kubemq_gateway::Error::first_of(&outcomes).map_or(Ok(()), Err).map_err(Failure::unavailable)?;
            }
            Ok(())
        })
    }

    fn has_rate(&self) -> bool {
        let settings = self.state.rules().resolve(Pattern::Queue, self.consumer.channel());

        settings.is_some_and(|it| it.delivery_limits.rate.or(it.delivery_limits.rate_per_key).is_some())
    }

    fn is_fair(&self) -> bool {
        self.state.rules().resolve(Pattern::Queue, self.consumer.channel()).is_some_and(|it| it.fair_by.is_some())
    }

    fn has_keys(&self) -> bool {
        self.state.rules().resolve(Pattern::Queue, self.consumer.channel()).is_some_and(|it| it.key_by().is_some())
    }

    fn of_paused_keys(&self) -> BTreeSet<u64> {
        self.held.lock().iter().flat_map(Held::of_paused_keys).collect()
    }

    fn is_keyed_by(&self, tag: &str) -> bool {
        let settings = self.state.rules().resolve(Pattern::Queue, self.consumer.channel());
        settings.is_some_and(|settings| settings.key_by().is_some_and(|key| key.name.as_deref() == Some(tag)))
    }

    fn postpone(&self, wait: QueueWait) {
        let Some(waits) = &self.waits else { return };
        let Some(queue) = self.held.lock().last().and_then(Held::channel_id) else { return };

        waits.lock().begin(queue, wait);
    }

    fn remaining_wait(&self) -> Option<Duration> {
        let name = self.consumer.channel();
        let end = self.state.read_local(|state| Some(state.channel(Pattern::Queue, name)?.jobs().queue_wait_end()))?;
        let now = self.consumer.session().gateway().time().now().0;

        (end > now).then(|| Duration::from_nanos(end - now))
    }

    fn end_wait(&self, id: u64) {
        if let Some(waits) = &self.waits {
            waits.lock().end(id);
        }
    }

    fn take_ended_waits(&self) -> BTreeSet<u64> {
        self.waits.as_ref().map(|waits| waits.lock().take_ended_early()).unwrap_or_default()
    }
}

fn delivery(dequeued: Dequeued, priority: u8) -> Delivery {
    let kubemq_formats::Policy { expiration_seconds, max_receive_count, dead_letter_queue, .. } =
        dequeued.policy.unwrap_or_default();
    Delivery {
        message: to_message(dequeued.message, dequeued.sequence, dequeued.stored_at),
        receive_count: dequeued.receive_count,
        policy: Policy { expiration_seconds, delay_seconds: 0, max_receive_count, dead_letter_queue },
        expires_at: dequeued.expires_at,
        priority,
    }
}

/// An events store subscriber. The binding's offset advances past the events that have been settled without a gap.
pub(super) struct StoredEvents {
    events: tokio::sync::Mutex<StoredSubscription>,
    written: WriteProgress,
    progress: Mutex<Progress>,
    clock: Clock,
}

#[derive(Default)]
struct Progress {
    /// The sequences in flight, and whether each is settled.
    in_flight: VecDeque<(u64, bool)>,
    /// The number of events settled before those.
    settled: u64,
}

impl StoredEvents {
    pub(super) fn new(events: StoredSubscription, clock: Clock) -> Self {
        let written = events.write_progress();
        Self { events: tokio::sync::Mutex::new(events), written, progress: Mutex::default(), clock }
    }
}

#[async_trait]
impl StoredConsumer for StoredEvents {
    async fn receive(&self, max_messages: usize, wait: Duration) -> Result<Vec<Delivery>, Failure> {
        let mut events = self.events.lock().await;
        let mut frames = Vec::new();
        let filling = poll_fn(|cx| {
            while frames.len() < max_messages {
                match events.poll_next(cx) {
                    Poll::Ready(frame) => frames.push(frame),
                    Poll::Pending => break,
                }
                if frames.last().is_some_and(Result::is_err) {
                    break;
                }
            }
            if frames.is_empty() { Poll::Pending } else { Poll::Ready(()) }
        });
        // Nothing is awaited after the first event arrives, so canceling this call loses no event.
        self.clock.timeout(wait, filling).await.ok();

        // An error restarts the source, which would repeat the unsettled events at each attempt. So an unreadable object is
        // reported only once the events before it are settled. The subscription keeps returning the error.
        if matches!(
            frames.last(),
            Some(Err(kubemq_gateway::Error::Unavailable(kubemq_replica::Unavailable::Offloaded(_))))
        ) {
            let has_unsettled = !self.progress.lock().in_flight.is_empty();
            if has_unsettled || frames.len() > 1 {
                frames.pop();
            }
            if frames.is_empty() {
                self.clock.sleep(SETTLED_CHECK_INTERVAL).await;
            }
        }

        let mut deliveries = Vec::with_capacity(frames.len());
        for frame in frames {
            let event = frame.map_err(classify)?.into_event().map_err(Failure::retryable)?;
            self.progress.lock().in_flight.push_back((event.sequence, false));
            let message = to_message(event.message, event.sequence, event.stored_at);
            deliveries.push(Delivery { message, receive_count: 1, ..Delivery::default() });
        }
        Ok(deliveries)
    }

    async fn settle(&self, sequences: &[u64]) -> Result<(), Failure> {
        let mut progress = self.progress.lock();
        for sequence in sequences {
            if let Some(event) = progress.in_flight.iter_mut().find(|(in_flight, _)| in_flight == sequence) {
                event.1 = true;
            }
        }
        while progress.in_flight.front().is_some_and(|(_, is_settled)| *is_settled) {
            progress.in_flight.pop_front();
            progress.settled += 1;
        }
        self.written.record_written(progress.settled);
        Ok(())
    }

    async fn nack(&self, _: u64) -> Result<(), Failure> {
        Ok(())
    }
}

//! Kafka consumers, subscribers and the members of a group. They read at any node and at any speed, often go back to
//! older events, and report everything to the [model](super::model).

use std::future::poll_fn;
use std::time::Duration;

use kubemq_broker::{Channel, Name, State, SubscriberKey};
use kubemq_formats::{DeliveredEvent, Subscriber};
use kubemq_port_kafka::types::{
    ErrorCode, FetchPartition, FetchRequest, FetchedPartition, Isolation, KafkaResult, OffsetQuery,
};
use kubemq_proto::subscribe::Position;
use kubemq_replica::connection::Connection;

use super::super::Running;
use super::super::clients::CLIENT;
use super::super::kafka::is_retriable;
use super::model::View;
use super::{CALL_TIMEOUT, StreamClient};
use crate::nodes_scenario::batches::only_partition;

const GROUP: &str = "readers";

/// One subscription.
#[derive(Clone, Copy)]
pub(super) struct Reading {
    /// The first sequence, or `None` for a member of the group.
    pub(super) from: Option<u64>,
    /// It ends at this sequence, or when its time is up.
    pub(super) last: u64,
    pub(super) lifetime: Duration,
    /// The longest that it takes to process an event.
    pub(super) max_delay: Duration,
}

pub(super) fn read_state<T>(running: &Running, query: impl FnOnce(&State) -> T) -> T {
    running.node.gateway().state().read_local(query)
}

impl StreamClient {
    /// Fetches once, and checks the response. Returns `None` if the client should try again.
    pub(super) async fn fetch(
        &self,
        node: usize,
        partition: usize,
        offset: i64,
        max_bytes: u64,
    ) -> Option<KafkaResult<FetchedPartition>> {
        let partitions = vec![FetchPartition { from: self.at(partition), offset, max_bytes, known_epoch: None }];
        let request = FetchRequest {
            partitions,
            max_wait: Duration::from_millis(100),
            min_bytes: 1,
            max_bytes,
            ..FetchRequest::default()
        };
        let fetching = self.client.scenario.cluster.call(node, CALL_TIMEOUT, |running| async move {
            let min_entry = read_state(&running, State::entry);
            let kafka = running.kafka_session(CLIENT);
            let fetched = only_partition(kafka.reader().fetch(&request).await);
            (fetched, min_entry, read_state(&running, State::entry))
        });
        let (fetched, min_entry, max_entry) = fetching.await?;

        match &fetched {
            Ok(fetched) => {
                let view = View { min_entry, max_entry, now: self.now() };
                let mut model = self.stream.model.lock();
                self.check(model.starts_at(partition, fetched.log_start_offset));
                self.check(model.fetched(partition, offset..fetched.next_offset, &fetched.records, view));
            }
            Err(error) if is_retriable(error) => return None,
            Err(error) if error.code == ErrorCode::OffsetOutOfRange => {}
            Err(error) => self.check(Err(format!("a fetch failed with {error:?}"))),
        }
        Some(fetched)
    }

    /// Returns a partition's first offset.
    pub(super) async fn first_offset(&self, partition: usize) -> Result<i64, String> {
        let found = self.client.until_done(|kafka| {
            let query = [(self.at(partition), OffsetQuery::Earliest)];
            async move { kafka.reader().list_offsets(&query, Isolation::default()).await.remove(0) }
        });
        let offset = found.await.map_err(|error| format!("the first offset was not found: {error}"))?.offset;

        self.stream.model.lock().starts_at(partition, offset).map(|()| offset)
    }

    /// Consumes all partitions, and sometimes goes back to the start of one.
    pub(super) async fn keep_fetching(self, max_pause_millis: u64) -> Result<(), String> {
        let mut offsets = Vec::new();

        while self.client.is_running() {
            offsets.resize(self.stream.model.lock().partition_count(), 0);
            let partition = self.client.below(offsets.len() as u64);
            let max_bytes = 1 << (8 + self.client.rng.below(10));

            match self.fetch(self.client.node(), partition, offsets[partition], max_bytes).await {
                Some(Ok(_)) if self.client.rng.below(15) == 0 => offsets[partition] = 0,
                Some(Ok(fetched)) => offsets[partition] = fetched.next_offset,
                Some(Err(_)) => offsets[partition] = self.first_offset(partition).await?,
                None => {}
            }
            self.client.sleep_up_to(max_pause_millis).await;
        }
        Ok(())
    }

    /// Subscribes again and again: alone, at a recent or at any sequence, or as a member of the group.
    pub(super) async fn keep_subscribing(self, is_member: bool) -> Result<(), String> {
        let rng = &self.client.rng;

        while self.client.is_running() {
            let last = self.stream.model.lock().last_sequence();
            let from = 1 + if rng.below(2) == 0 { last.saturating_sub(50) } else { rng.below(last + 1) };
            let reading = Reading {
                from: (!is_member).then_some(from),
                last: u64::MAX,
                lifetime: Duration::from_millis(200 + rng.below(4_000)),
                max_delay: Duration::from_millis(if rng.below(2) == 0 { 0 } else { rng.below(200) }),
            };

            self.subscribe(self.client.node(), reading).await;
            // A group that is away for longer finds its next events packed.
            self.client.sleep_up_to(if is_member { 6_000 } else { 500 }).await;
        }
        Ok(())
    }

    /// Runs one subscription. Returns whether it reached its last sequence.
    pub(super) async fn subscribe(&self, node: usize, reading: Reading) -> bool {
        let reader = self.clone();
        let cluster = &self.client.scenario.cluster;
        let receiving = cluster.call(node, reading.lifetime, |running| Box::pin(reader.receive(running, reading)));

        receiving.await.flatten().is_some()
    }

    async fn receive(self, running: Running, reading: Reading) -> Option<()> {
        let mut session = running.node.session();
        session.caller.connection = Connection::with_explicit_confirmation();
        // With a new client id, no saved offset overrides the position.
        let subscriber = Subscriber {
            client: format!("reader-{}", self.client.rng.u64()),
            channel: self.stream.name.into(),
            group: if reading.from.is_some() { "" } else { GROUP }.into(),
        };

        let min_entry = read_state(&running, State::entry);
        let first_new =
            read_state(&running, |state| state.kafka().topic(self.stream.name).map_or(1, Channel::next_sequence));
        let position = reading.from.map_or(Position::First, Position::Sequence);
        let mut subscription = session.stored_events().subscribe_stored(&subscriber, position).await.ok()?;
        let mut next = reading.from;

        for count in 1.. {
            let event = poll_fn(|cx| subscription.poll_next(cx)).await.ok()?.into_event().ok()?;
            // The requested event may still be on its way. A subscription past the end starts with the next new event.
            if count == 1 && event.sequence >= first_new {
                next = next.map(|from| from.min(event.sequence));
            }

            self.check(self.check_event(&running, &event, next, min_entry));
            subscription.write_progress().record_written(count);
            if event.sequence >= reading.last {
                break;
            }

            next = next.map(|_| event.sequence + 1);
            if !reading.max_delay.is_zero() {
                let micros = self.client.rng.below(u64::try_from(reading.max_delay.as_micros()).ok()?);
                session.runtime().clock.sleep(Duration::from_micros(micros)).await;
            }
        }
        Some(())
    }

    /// Checks an event, and for a subscriber without a group also the gap since `next`.
    fn check_event(
        &self,
        running: &Running,
        event: &DeliveredEvent,
        next: Option<u64>,
        min_entry: u64,
    ) -> Result<(), String> {
        let time = event.stored_at.unsigned_abs();
        let Some(next) = next else {
            self.stream.group.lock().delivered.insert(event.sequence);
            return self.stream.model.lock().delivered(event, time, self.remote_view());
        };
        if event.sequence < next {
            return Err(format!("a subscriber got event {} when it had reached {next}", event.sequence));
        }

        let view = View { min_entry, max_entry: read_state(running, State::entry), now: self.now() };
        for sequence in next..event.sequence {
            let retained = read_state(running, |state| state.kafka().topic(self.stream.name)?.next_retained(sequence));
            // Compaction also removes what a partition has trimmed.
            let may_be_trim = retained != Some(sequence) || self.stream.cleanup.compacts();
            self.stream.model.lock().skipped(sequence, may_be_trim, view)?;
        }
        self.stream.model.lock().delivered(event, time, view)
    }

    /// The leader reads a group's events, from a state that the member does not see.
    fn remote_view(&self) -> View {
        View { min_entry: 0, max_entry: u64::MAX, now: self.now() }
    }

    pub(super) async fn watch_group(self) -> Result<(), String> {
        while self.client.is_running() {
            self.check_group_offset()?;
            self.client.sleep_up_to(100).await;
        }
        Ok(())
    }

    /// Checks that the group's offset has passed only events that were delivered or may be missed. Returns that offset.
    pub(super) fn check_group_offset(&self) -> Result<u64, String> {
        let key = SubscriberKey::group(&Name::new(GROUP).map_err(|error| error.to_string())?);
        let offset_at = |node| {
            let running = self.client.scenario.cluster.running(node)?;
            read_state(&running, |state| state.kafka().topic(self.stream.name)?.cursor(&key))
        };
        let offset = self.client.scenario.cluster.nodes().into_iter().filter_map(offset_at).max().unwrap_or(0);

        let mut group = self.stream.group.lock();
        for sequence in (group.checked + 1..=offset).filter(|sequence| !group.delivered.contains(sequence)) {
            let skipped = self.stream.model.lock().skipped(sequence, true, self.remote_view());
            skipped.map_err(|reason| format!("the group's offset is {offset}, but {reason}"))?;
        }
        group.checked = group.checked.max(offset);
        Ok(group.checked)
    }
}

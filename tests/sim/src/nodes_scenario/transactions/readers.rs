//! Kafka consumers of both isolation levels, native subscribers, and the members of a native group. They read at any
//! node, often go back, and report each record and each gap to the [model](super::model).

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::time::Duration;

use kubemq_formats::Subscriber;
use kubemq_port_kafka::types::{ErrorCode, FetchPartition, FetchRequest, FetchedPartition, Isolation};
use kubemq_proto::subscribe::Position;
use kubemq_replica::connection::Connection;

use super::super::Running;
use super::super::clients::CLIENT;
use super::super::kafka::is_retriable;
use super::model::{Log, Process, RecordId};
use super::{Actor, CALL_TIMEOUT, INPUT, Partition, TOPICS};
use crate::nodes_scenario::batches::only_partition;

/// The native group, which reads [`INPUT`].
const GROUP: &str = "readers";

/// The response to a fetch, after the model has accepted it.
pub(super) struct Fetched {
    pub(super) records: Vec<RecordId>,
    pub(super) next_offset: i64,
    pub(super) is_at_end: bool,
}

/// One subscription.
#[derive(Clone, Copy)]
pub(super) struct Reading {
    pub(super) topic: &'static str,
    /// The first sequence, or `None` for a member of the group.
    pub(super) from: Option<u64>,
    /// It ends at this record, or when its time is up.
    pub(super) last: Option<RecordId>,
    pub(super) lifetime: Duration,
}

impl Actor {
    /// Fetches once. Returns `None` if the client should try again.
    pub(super) async fn fetch(
        &self,
        node: usize,
        from: Partition,
        offset: i64,
        isolation: Isolation,
        max_bytes: u64,
    ) -> Result<Option<Fetched>, String> {
        let Some(incarnation) = self.cluster().incarnation(node) else { return Ok(None) };
        let process = Process { node, incarnation: incarnation.number };
        let min_stable = self.model.lock().stable_offset(process, from);

        let partitions = vec![FetchPartition { from: from.at(), offset, max_bytes, known_epoch: None }];
        let request =
            FetchRequest { partitions, max_wait: Duration::from_millis(50), min_bytes: 1, max_bytes, isolation };
        let fetching = self.cluster().call(node, CALL_TIMEOUT, |running| async move {
            let kafka = running.kafka_session(CLIENT);
            only_partition(kafka.reader().fetch(&request).await)
        });

        let context = |reason| format!("{reason} (a {isolation:?} fetch of {from:?} from {offset} at node {node})");
        let deleted = || self.model.lock().deleted_before(from);
        match fetching.await {
            Some(Ok(fetched)) => {
                check_offsets(&fetched, offset, isolation, min_stable, deleted()).map_err(context)?;
                self.report_fetch(process, from, offset, &fetched).map(Some).map_err(context)
            }
            Some(Err(error)) if error.code == ErrorCode::OffsetOutOfRange && offset < deleted() => {
                Ok(Some(Fetched { records: Vec::new(), next_offset: deleted(), is_at_end: false }))
            }
            Some(Err(error)) if !is_retriable(&error) => Err(context(format!("{error:?}"))),
            _ => Ok(None),
        }
    }

    fn report_fetch(
        &self,
        process: Process,
        from: Partition,
        mut next: i64,
        fetched: &FetchedPartition,
    ) -> Result<Fetched, String> {
        let log = Log::Partition(from);
        let mut model = self.model.lock();
        model.raise_stable_offset(process, from, fetched.last_stable_offset);

        let mut records = Vec::new();
        for record in &fetched.records {
            model.passed(log, next..record.offset, process.node)?;
            next = record.offset + 1;

            // Below the stable offset, even `read_uncommitted` gets only what is committed.
            let is_stable = record.offset < fetched.last_stable_offset;
            records.push(model.read(log, record.offset, record.value.as_deref().unwrap_or_default(), is_stable)?);
        }
        model.passed(log, next..fetched.next_offset, process.node)?;

        let is_at_end = fetched.next_offset == fetched.high_watermark;
        Ok(Fetched { records, next_offset: fetched.next_offset, is_at_end })
    }

    /// Consumes all partitions, and sometimes goes back to any offset.
    pub(super) async fn keep_fetching(self, isolation: Isolation) -> Result<(), String> {
        let mut offsets = BTreeMap::<Partition, i64>::new();

        while self.client.is_running() {
            let from = self.any_partition(&TOPICS);
            let offset = offsets.entry(from).or_default();
            if self.one_in(15) {
                *offset = self.client.rng.below(self.model.lock().known_end(from).unsigned_abs() + 1) as i64;
            }

            let max_bytes = 1 << (8 + self.client.rng.below(10));
            if let Some(fetched) = self.fetch(self.client.node(), from, *offset, isolation, max_bytes).await? {
                *offset = fetched.next_offset;
            }
            self.client.sleep_up_to(60).await;
        }
        Ok(())
    }

    /// Subscribes again and again: alone, at a recent or at any sequence, or as a member of the group.
    pub(super) async fn keep_subscribing(self, is_member: bool) -> Result<(), String> {
        let rng = &self.client.rng;

        while self.client.is_running() {
            let topic = if is_member { INPUT } else { TOPICS[self.client.below(TOPICS.len() as u64)] };
            let known = self.model.lock().last_position(Log::Topic(topic)).unwrap_or(0).unsigned_abs();
            let from = 1 + if self.one_in(3) { rng.below(known + 1) } else { known.saturating_sub(20) };
            let lifetime = Duration::from_millis(200 + rng.below(3_000));

            self.subscribe(
                self.client.node(),
                Reading { topic, from: (!is_member).then_some(from), last: None, lifetime },
            )
            .await;
            self.client.sleep_up_to(if is_member { 3_000 } else { 300 }).await;
        }
        Ok(())
    }

    /// Runs one subscription. If it reached its last record, returns all that it got.
    pub(super) async fn subscribe(&self, node: usize, reading: Reading) -> Option<BTreeSet<RecordId>> {
        let reader = self.clone();
        let receiving = self.cluster().call(node, reading.lifetime, |it| Box::pin(reader.receive(it, node, reading)));

        receiving.await.flatten()
    }

    async fn receive(self, running: Running, node: usize, reading: Reading) -> Option<BTreeSet<RecordId>> {
        let mut session = running.node.session();
        session.caller.connection = Connection::with_explicit_confirmation();
        // With a new client id, no saved offset overrides the position.
        let subscriber = Subscriber {
            client: format!("reader-{}", self.client.rng.u64()),
            channel: reading.topic.into(),
            group: if reading.from.is_some() { "" } else { GROUP }.into(),
        };

        let position = reading.from.map_or(Position::First, Position::Sequence);
        let mut subscription = session.stored_events().subscribe_stored(&subscriber, position).await.ok()?;
        let mut next = reading.from.map(u64::cast_signed);
        let mut records = BTreeSet::new();

        for count in 1.. {
            let event = poll_fn(|cx| subscription.poll_next(cx)).await.ok()?.into_event().ok()?;
            let sequence = event.sequence.cast_signed();
            let reported = self.report_event(reading.topic, node, next, sequence, &event.message.body);
            let fail = |reason| self.cluster().world().fail(format!("{reason} (a subscriber at node {node})"));
            let record = reported.map_err(fail).ok()?;

            subscription.write_progress().record_written(count);
            records.insert(record);
            next = next.map(|_| sequence + 1);
            if Some(record) == reading.last {
                break;
            }
        }
        Some(records)
    }

    /// Reports an event, and for a subscriber without a group also the gap since `next`.
    fn report_event(
        &self,
        topic: &'static str,
        node: usize,
        next: Option<i64>,
        sequence: i64,
        body: &[u8],
    ) -> Result<RecordId, String> {
        let mut model = self.model.lock();
        let record = model.read(Log::Topic(topic), sequence, body, true)?;

        match next {
            Some(next) => model.passed(Log::Topic(topic), next..sequence, node)?,
            None => model.delivered_to_group(record),
        }
        Ok(record)
    }
}

/// Checks the offsets of a response to a fetch from `offset`.
fn check_offsets(
    fetched: &FetchedPartition,
    offset: i64,
    isolation: Isolation,
    min_stable: i64,
    deleted: i64,
) -> Result<(), String> {
    let FetchedPartition { log_start_offset: start, last_stable_offset: stable, high_watermark: end, .. } = *fetched;
    let readable_end = if isolation == Isolation::ReadCommitted { stable } else { end };

    if stable < min_stable {
        return Err(format!("the stable offset fell from {min_stable} to {stable}"));
    }
    if !(start..=end).contains(&stable) {
        return Err(format!("the stable offset {stable} is outside {start}..={end}"));
    }
    if start > deleted {
        return Err(format!("the partition starts at {start}, but only records before {deleted} were deleted"));
    }
    if fetched.next_offset > readable_end.max(offset) {
        return Err(format!("the consumer moved to {}, beyond {readable_end}", fetched.next_offset));
    }
    Ok(())
}

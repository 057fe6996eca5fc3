//! Fetching: reads records from this node's log, without a cursor.

mod offloaded;
mod space;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::Range;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use kubemq_broker::{BatchCodec, ChannelId, Kind, Partition, Size, State};
use kubemq_gateway::Permit;
use kubemq_policy::access::Action;
use kubemq_proto::kafka::decode_event;
use kubemq_replica::WallClock;
use kubemq_replica::dispatch::StoredEvent;
use kubemq_replica::reads::{Events, ReadPlan};
use kubemq_replica::response_budget::MemoryReservation;
use kubemq_runtime::sync::Notify;
use kubemq_status::traffic::Side;

use self::space::{RECORD_OVERHEAD_BYTES, Space};
use super::{KafkaSession, Located, locate, signed, storage_error, topic_denied};
use crate::session::types::epochs::LeaderEpochs;
use crate::session::types::{
    ErrorCode, FetchPartition, FetchRequest, FetchedBatch, FetchedPartition, Isolation, KafkaResult, Record,
};

/// The longest that a fetch waits, whatever the client asks for.
const MAX_FETCH_WAIT: Duration = Duration::from_secs(600);

/// The result of a fetch.
pub struct Fetched<'a> {
    /// One for each partition of the request. They are decoded on demand, so that only one takes memory at a time.
    pub partitions: Box<dyn Iterator<Item = KafkaResult<FetchedPartition>> + Send + 'a>,
    /// The memory of the records. Keep it until the response is written.
    pub memory: MemoryReservation,
}

/// The right to read each topic of a fetch.
type Permits<'a> = BTreeMap<&'a str, KafkaResult<Permit>>;

/// What a partition holds from the requested offset on.
struct Available {
    topic: ChannelId,
    /// The partition's first and next offsets.
    offsets: Range<u64>,
    /// The partition's last stable offset.
    stable: u64,
    leader_epoch: i32,
    /// The channel that has the record at the requested offset, and its readable sequences from there on.
    channel: ChannelId,
    sequences: Range<u64>,
    /// An estimate of the size of the records.
    bytes: u64,
    /// The channel that gets the partition's next record.
    tail: ChannelId,
    /// The channel whose next change may make more records readable.
    watched: ChannelId,
    /// Whether `channel` has had aborted records.
    has_aborts: bool,
    /// Whether `sequences` hold nothing else.
    is_aborted: bool,
    /// The codec that producers have used from the requested offset on.
    codec: Option<BatchCodec>,
    /// Whether the first record may be in the bucket, and is not known to be downloaded. Nothing is read while it is set.
    awaits_bucket: bool,
}

impl Available {
    fn of(state: &State, epochs: &LeaderEpochs, wanted: &FetchPartition, isolation: Isolation) -> KafkaResult<Self> {
        let Located { topic, partition, .. } = locate(state, &wanted.from)?;
        let epoch = epochs.of_topic(state, topic.id());
        epoch.check(wanted.known_epoch)?;

        let offsets = partition.offsets();
        let offset = u64::try_from(wanted.offset).ok().filter(|offset| (offsets.start..=offsets.end).contains(offset));
        let offset = offset.ok_or_else(|| {
            ErrorCode::OffsetOutOfRange
                .because(format!("the partition has offsets {} to {}", offsets.start, offsets.end))
        })?;

        let tail = partition.channel();
        let readable = offset..readable_offsets(&partition, isolation).end.max(offset);
        let first = offset + 1;
        let extent = partition.extents().find(|(_, sequences)| sequences.contains(&first));
        let channel = extent.as_ref().map_or(tail, |(channel, _)| channel);
        let end = extent.map_or(first, |(_, sequences)| sequences.end).min(readable.end + 1);

        let has_aborts = channel.has_aborts();
        let blocked = partition.blocked_channel().filter(|_| isolation == Isolation::ReadCommitted);
        Ok(Self {
            topic: topic.id(),
            offsets,
            stable: partition.stable_offset(),
            leader_epoch: epoch.current,
            channel: channel.id(),
            sequences: first..end,
            bytes: partition.bytes_of(&readable),
            tail: tail.id(),
            watched: blocked.unwrap_or(tail).id(),
            has_aborts,
            is_aborted: has_aborts && first < end && channel.next_retained(first).is_none_or(|next| next >= end),
            codec: channel.kafka().codec_from(first),
            awaits_bucket: first < end.min(channel.first_unpacked())
                && state.packs().owner(channel).is_some_and(|(topic, _)| topic.packs().object_count() > 0),
        })
    }
}

/// Returns the offsets of a partition that a consumer may read now.
pub(super) fn readable_offsets(partition: &Partition<'_>, isolation: Isolation) -> Range<u64> {
    match isolation {
        Isolation::ReadUncommitted => partition.offsets(),
        Isolation::ReadCommitted => partition.offsets().start..partition.stable_offset(),
    }
}

/// What a fetch is about to read from one partition.
struct Planned {
    available: Available,
    plan: ReadPlan,
}

/// The calls that read records and find their offsets.
#[derive(Clone, Copy)]
pub struct KafkaReader<'a> {
    pub(super) kafka: &'a KafkaSession,
}

impl KafkaSession {
    /// Returns the calls that read records and find their offsets.
    #[must_use]
    pub fn reader(&self) -> KafkaReader<'_> {
        KafkaReader { kafka: self }
    }
}

impl<'a> KafkaReader<'a> {
    /// Reads records. It waits until there are `min_bytes` of them, unless a partition has an error.
    pub async fn fetch(self, request: &'a FetchRequest) -> Fetched<'a> {
        let mut permits = Permits::new();
        for wanted in &request.partitions {
            permits.entry(&wanted.from.topic).or_insert_with_key(|topic| {
                let permit = self.kafka.session.permit(&self.kafka.client_id, Kind::EventsStore, topic, Action::Read);
                permit.map_err(|error| topic_denied(&error))
            });
        }
        *self.kafka.consuming.lock() =
            permits.values().flatten().filter_map(|permit| permit.consumer.clone()).collect();
        let mut available = self.wait_for_records(request, &mut permits).await;
        if available.iter().flatten().any(|available| available.awaits_bucket) {
            Box::pin(self.wait_for_bucket(request, &mut available)).await;
        }

        let max_bytes = request.max_bytes.min(self.kafka.session.limits().max_response_bytes);
        let mut planned = self.plan(request, available, max_bytes).await;
        let mut memory = MemoryReservation::default();
        let allowance = self.reserve(&planned, &mut memory).await;
        cut_to(&mut planned, memory.bytes());

        let plans: Vec<&ReadPlan> = planned.iter().flatten().map(|planned| &planned.plan).collect();
        let mut reads = self.kafka.service.messages.events().read_all(&plans, 2 * memory.bytes()).await.into_iter();

        let mut space = Space::new(max_bytes, allowance);
        let available: Vec<_> = planned.into_iter().map(|planned| planned.map(|it| it.available)).collect();
        let partitions = request.partitions.iter().zip(available).map(move |(wanted, available)| {
            let available = available?;
            let read = reads.next().unwrap_or_default().or_error().map_err(|error| storage_error(&error))?;
            self.to_partition(wanted, &available, &read, &mut space)
        });
        Fetched { partitions: Box::new(partitions), memory }
    }

    async fn wait_for_records(self, request: &FetchRequest, permits: &mut Permits<'_>) -> Vec<KafkaResult<Available>> {
        let clock = &self.kafka.service.runtime.clock;
        let deadline = clock.now() + request.max_wait.min(MAX_FETCH_WAIT);
        let mut is_current = false;
        loop {
            let may_wait = clock.now() < deadline && !self.kafka.session.caller.stop.is_raised();
            let (mut available, signal) = self.look_or_watch(request, permits, may_wait);
            if let Some(signal) = signal {
                let revoked = poll_fn(|cx| {
                    let has_ended = permits.values_mut().flatten().any(|permit| permit.poll_ended(cx).is_ready());
                    if has_ended { Poll::Ready(()) } else { Poll::Pending }
                });
                tokio::select! {
                    biased;
                    () = signal.notified() => {}
                    () = revoked => {}
                    () = self.kafka.session.caller.stop.raised() => {}
                    () = clock.sleep_until(deadline) => {}
                }
                continue;
            }
            let may_be_lag = |available: &KafkaResult<Available>| {
                available.as_ref().is_err_and(|error| error.code != ErrorCode::TopicAuthorizationFailed)
            };
            if is_current || !available.iter().any(may_be_lag) {
                return available;
            }
            // A consumer resets its position after "out of range", so a follower must first rule out that it lags.
            if let Err(error) = self.kafka.barrier(ErrorCode::NotLeaderOrFollower).await {
                available.iter_mut().filter(|it| may_be_lag(it)).for_each(|it| *it = Err(error.clone()));
                return available;
            }
            is_current = true;
        }
    }

    /// Returns what each partition holds. If the fetch is to wait, also returns the signal for new records.
    fn look_or_watch(
        self,
        request: &FetchRequest,
        permits: &mut Permits<'_>,
        may_wait: bool,
    ) -> (Vec<KafkaResult<Available>>, Option<Arc<Notify>>) {
        for permit in permits.values_mut() {
            if let Some(error) = permit.as_mut().ok().and_then(|permit| permit.check().err()) {
                *permit = Err(topic_denied(&error));
            }
        }
        self.kafka.service.shared_state.read_for_fetch(|state, waiting| {
            let epochs = LeaderEpochs::read(state.documents());
            let look = |wanted: &FetchPartition| match permits.get(wanted.from.topic.as_str()) {
                Some(Err(denied)) => Err(denied.clone()),
                _ => Available::of(state, &epochs, wanted, request.isolation),
            };
            let available: Vec<_> = request.partitions.iter().map(look).collect();
            let bytes = available.iter().flatten().fold(0, |sum: u64, available| sum.saturating_add(available.bytes));
            let waits = may_wait && bytes < request.min_bytes && available.iter().all(Result::is_ok);
            let signal = waits.then(Arc::<Notify>::default);
            if let Some(signal) = &signal {
                available.iter().flatten().for_each(|available| waiting.watch(available.watched, signal));
            }
            (available, signal)
        })
    }

    /// Returns where in the log the records of each partition are, as far as their estimated sizes fit.
    async fn plan(
        self,
        request: &FetchRequest,
        available: Vec<KafkaResult<Available>>,
        max_bytes: u64,
    ) -> Vec<KafkaResult<Planned>> {
        let mut space = Space::new(max_bytes, self.kafka.gateway().response_budget().allowance());
        let mut all = Vec::with_capacity(available.len());
        for (wanted, mut available) in request.partitions.iter().zip(available) {
            if let Ok(unsplit) = &available
                && unsplit.channel != unsplit.tail
                && !unsplit.awaits_bucket
                && let Some(later) = Box::pin(self.after_compacted_extent(wanted, unsplit, request.isolation)).await
            {
                available = later.map(|later| Available { awaits_bucket: false, ..later });
            }

            all.push(match available {
                Ok(available) => self.plan_partition(available, wanted.max_bytes, &mut space).await,
                Err(error) => Err(error),
            });
        }

        all
    }

    /// If compaction has removed the rest of the records from before a topic grew, returns what follows them. A response
    /// without records would stall some clients.
    async fn after_compacted_extent(
        self,
        wanted: &FetchPartition,
        unsplit: &Available,
        isolation: Isolation,
    ) -> Option<KafkaResult<Available>> {
        let Available { channel, sequences, is_aborted, watched, tail, .. } = unsplit;
        // A marker stands for aborted records, and nothing that follows an open transaction can be read yet.
        if *is_aborted || watched != tail {
            return None;
        }

        let first = self.kafka.service.messages.index().messages(*channel, sequences.start, false, 1).await.ok()?.pop();
        if first.is_some_and(|first| first.sequence < sequences.end) {
            return None;
        }

        let later = FetchPartition { offset: signed(sequences.end) - 1, ..wanted.clone() };
        // The records may be missing because they have just been trimmed.
        Some(self.kafka.read(|state| {
            let epochs = LeaderEpochs::read(state.documents());
            Available::of(state, &epochs, wanted, isolation)
                .and_then(|_| Available::of(state, &epochs, &later, isolation))
        }))
    }

    async fn plan_partition(self, available: Available, max_bytes: u64, space: &mut Space) -> KafkaResult<Planned> {
        let channel = available.channel;
        let bytes = space.for_partition(max_bytes);
        if available.sequences.is_empty() || available.awaits_bucket || bytes == 0 {
            return Ok(Planned { available, plan: ReadPlan::unpacked(channel, Vec::new()) });
        }

        let plan = self.kafka.service.messages.events().plan(channel, available.sequences.clone(), bytes).await;
        let mut plan = plan.map_err(|error| storage_error(&error))?;

        space.take_plan(&mut plan, max_bytes);
        Ok(Planned { available, plan })
    }

    /// Reserves memory for as many of the planned records as the node can afford, and returns how much they may use.
    async fn reserve(self, planned: &[KafkaResult<Planned>], memory: &mut MemoryReservation) -> u64 {
        let sizes = || {
            let ranges = planned.iter().flatten().flat_map(|planned| planned.plan.sizes());
            ranges.flat_map(|(count, bytes)| {
                std::iter::repeat_n(bytes.div_ceil(count) + RECORD_OVERHEAD_BYTES, count as usize)
            })
        };

        let budget = self.kafka.gateway().response_budget();
        // The sizes are averages, so the limit is that of the budget and not their sum.
        let grown = budget.grow(memory, sizes(), u64::MAX);
        match grown {
            Ok(bytes) => bytes,
            Err(exhausted) => budget.wait(memory, exhausted).await,
        }
    }

    /// Turns as many of a partition's events into records as the response has space for.
    fn to_partition(
        self,
        wanted: &FetchPartition,
        available: &Available,
        read: &Events,
        space: &mut Space,
    ) -> KafkaResult<FetchedPartition> {
        let mut fetched = FetchedPartition {
            high_watermark: signed(available.offsets.end),
            log_start_offset: signed(available.offsets.start),
            last_stable_offset: signed(available.stable),
            leader_epoch: available.leader_epoch,
            next_offset: wanted.offset,
            has_aborts: available.has_aborts,
            ..FetchedPartition::default()
        };
        if available.is_aborted {
            return Ok(FetchedPartition { next_offset: signed(available.sequences.end - 1), ..fetched });
        }
        if read.is_empty() || self.was_trimmed(available, read) {
            return Ok(fetched);
        }

        let clock = self.kafka.service.time.wall_clock();
        let mut partition_bytes = wanted.max_bytes;
        let taken = fill(&mut fetched, read, &clock, |bytes| space.take(bytes, &mut partition_bytes));

        if taken.count > 0 {
            let topic = wanted.from.topic.as_str();
            let config = self.kafka.config(topic)?;
            fetched.is_log_append_time = config.is_log_append_time();
            fetched.codec = config.codec(available.codec);
            fetched.topic_sets_codec = config.codec(None).is_some();
            let row = self.kafka.gateway().traffic().row(Kind::EventsStore, Side::Receive, topic, &self.kafka.client);
            row.add(taken.count, taken.bytes, self.kafka.service.runtime.clock.wall());
            self.kafka.gateway().topic_consumers().count_fetched(available.topic, available.tail, taken.count);
        }
        Ok(fetched)
    }

    /// Returns whether events are missing because they were removed during the fetch. The next fetch reports that.
    fn was_trimmed(self, available: &Available, read: &Events) -> bool {
        let first = available.sequences.start;
        let single = read.events.iter().filter(|it| it.event.is_some()).count() as u64;
        let batched: u64 = read.batches.iter().map(|it| u64::from(it.batch.count())).sum();
        let has_gap = read.next_sequence() != Some(first + single + batched);

        has_gap && self.kafka.service.messages.events().start(available.channel).is_none_or(|start| start > first)
    }
}

/// Shortens the plans to the records for which `memory` was reserved.
fn cut_to(planned: &mut [KafkaResult<Planned>], mut memory: u64) {
    for Planned { plan, .. } in planned.iter_mut().flatten() {
        memory = plan.cut_to(memory, RECORD_OVERHEAD_BYTES);
        // The planned size of packed records is an average.
        plan.max_whole_bytes = plan.max_whole_bytes.min(2 * plan.bytes(RECORD_OVERHEAD_BYTES));
    }
}

/// Adds events and batches in order, for as long as `take_space` accepts their sizes. Returns their amount as events.
fn fill(
    fetched: &mut FetchedPartition,
    read: &Events,
    clock: &WallClock,
    mut take_space: impl FnMut(u64) -> bool,
) -> Size {
    let mut taken = Size::default();
    let mut events = read.events.iter().peekable();
    let mut batches = read.batches.iter().peekable();
    fetched.records.reserve(read.events.len());

    loop {
        if let Some(next) = batches.next_if(|it| events.peek().is_none_or(|event| it.sequence < event.sequence)) {
            if !take_space(next.batch.plain_bytes()) {
                break;
            }
            taken.count += u64::from(next.batch.count());
            taken.bytes += u64::from(next.batch.event_bytes());
            fetched.next_offset = signed(next.end()) - 1;
            fetched.batches.push(FetchedBatch { offset: signed(next.sequence) - 1, batch: next.batch.clone() });
            continue;
        }

        let Some(event) = events.next() else { break };
        let size = event.event.as_ref().map_or(0, |stored| stored.len() as u64);
        if event.event.is_some() && !take_space(size) {
            break;
        }
        taken.bytes += size;
        fetched.next_offset = signed(event.sequence);
        fetched.records.extend(to_record(event, clock));
    }

    taken.count += fetched.records.len() as u64;
    taken
}

/// Returns the record of an event, unless it is skipped.
pub(super) fn to_record(event: &StoredEvent, clock: &WallClock) -> Option<Record> {
    let stored = event.event.as_ref()?;
    let stored_at = signed(clock.past(event.time) / 1_000_000);

    Some(Record { offset: signed(event.sequence) - 1, ..decode_event(stored, stored_at)? })
}

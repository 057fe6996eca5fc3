//! Valid samples of the bytes that the program writes, which the fuzzer then mutates.
#![expect(clippy::expect_used, reason = "failing to build a sample is a bug in the fuzzer")]

use std::sync::LazyLock;

use bytes::Bytes;
use kubemq_broker::{
    AddPack, Append, Arrival, BatchCodec, BatchId, BatchView, Cause, Channel, ChannelId, ChannelLimits, CleanPoint,
    Condition, CopyRecords, Death, Dedup, Deferral, DeliveryOrder, DropReason, Feature, Freed, Group, JobOperation,
    KafkaOperation, KeyHash, Kind, LeaseGuard, Limits, MoveItem, MoveMode, Name, NewPack, ObjectId, Offload,
    OffsetSender, Operation, PackObject, PackOperation, PackShare, PackSummary, ProducerEpoch, PublishOptions,
    QueueKey, QuotaName, RecordOptions, Reference, ReplacePacks, RequestOrigin, RouteHeader, Scheduled, Sequences,
    SetCursor, SetQuota, SetTopic, Size, SplitSpan, Start, StartRequest, State, Step, Stored, SubscriberKey, Target,
    Targets, TimerRef, TransactionOperation, Unique, WaitScope,
};
use kubemq_raft::ClockOffset;
use kubemq_raft::batch::Origin;
use kubemq_raft::entry_format::{Envelope, Header};
use kubemq_raft::network::PeerFrame;
use kubemq_runtime::Random;

const KINDS: [Kind; 2] = [Kind::Queue, Kind::EventsStore];
const NAMES: [&str; 4] = ["a", "orders.eu", "dead", "é"];

fn below(random: &Random, bound: usize) -> usize {
    usize::try_from(random.below(bound as u64)).expect("the number fits in a usize")
}

fn key(random: &Random) -> KeyHash {
    KeyHash([random.below(3), random.below(3)])
}

fn options(random: &Random) -> PublishOptions {
    let is_set = || random.below(2) == 0;
    PublishOptions {
        max_messages: is_set().then(|| random.below(40)),
        max_bytes: is_set().then(|| random.below(900)),
        max_messages_per_key: is_set().then(|| random.below(9)),
        dedup: is_set().then(|| Dedup { key: key(random), window_ms: random.below(5_000) }),
        order: order(random),
        delay_key: is_set().then(|| key(random)),
        due_at: is_set().then(|| random.below(u64::MAX)),
        death: (random.below(8) == 0).then(|| death(random)),
        record: is_set().then(|| RecordOptions { partition: 7, timestamp_ms: is_set().then(|| random.u64()) }),
        unique: is_set().then(|| Unique { key: key(random), is_checked: is_set() }),
    }
}

fn queue_key(random: &Random) -> QueueKey {
    QueueKey::new(70_000, 1 + random.below(2))
}

fn order(random: &Random) -> DeliveryOrder {
    match random.below(5) {
        0 => DeliveryOrder::Arrival,
        1 => DeliveryOrder::Priority([9, 127][below(random, 2)]),
        2 => DeliveryOrder::Key(queue_key(random).shortened()),
        3 => DeliveryOrder::Key(queue_key(random)),
        _ => DeliveryOrder::Fair { key: queue_key(random), priority: 9 },
    }
}

fn job_operation(random: &Random) -> JobOperation {
    let is_set = || random.below(2) == 0;
    let sequences = Sequences::range(1 + random.below(3), 3);
    let token = random.below(2);
    let duration_ms = random.below(3) * 1_000;

    match random.below(5) {
        0 => JobOperation::Postpone { sequences, scope: WaitScope::ALL[below(random, 3)], delay_ms: duration_ms },
        1 => JobOperation::EndWaits { key: is_set().then(|| queue_key(random)) },
        2 => JobOperation::BeginLeases { sequences, token, duration_ms },
        3 => JobOperation::ExtendLeases { sequences, token, duration_ms, max_ms: is_set().then_some(1_500) },
        _ => JobOperation::EndLeases { sequences, token, guard: LeaseGuard::ALL[below(random, 3)] },
    }
}

fn topology_operation(random: &Random, id: ChannelId, channel: Name) -> Operation {
    let is_set = || random.below(2) == 0;
    let kind = if is_set() { Kind::Exchange } else { Kind::Queue };
    let bytes = || Bytes::from(vec![b'a'; below(random, 3)]);

    match random.below(5) {
        0 => Operation::Create { kind, channel },
        1 => Operation::PutDocuments {
            kind,
            channel,
            documents: (0..random.below(4)).map(|_| (bytes(), bytes())).collect(),
        },
        2 => {
            let condition = match random.below(6) {
                0 => Condition::Missing,
                1 => Condition::Is(id),
                2 => Condition::IsEmpty,
                3 => Condition::NoDocuments { prefix: bytes() },
                4 => Condition::NothingFrom(id.0),
                _ => Condition::Document { name: bytes(), value: bytes() },
            };
            let guard = Step::Channel { kind, name: channel.clone(), condition };
            Operation::Chain { steps: vec![guard, Step::Run(Operation::Delete { kind, channel })] }
        }
        _ => {
            let target = |offset| Target {
                queue: ChannelId(id.0 + offset),
                expiration_ms: random.below(2) * 5_000,
                options: is_set().then(|| Box::new(options(random))),
            };
            let targets: Vec<Target> = (0..random.below(4)).map(target).collect();
            let header = RouteHeader {
                delay_ms: if targets.len() == 1 { random.below(2) * 1_000 } else { 0 },
                expiration_ms: random.below(2) * 5_000,
                is_returned: is_set(),
                died_in: is_set().then(|| channel.as_str().into()),
            };
            Operation::Route { header, targets: Targets::new(&targets), message: bytes() }
        }
    }
}

fn death(random: &Random) -> Death {
    Death { cause: Cause::ALL[below(random, Cause::ALL.len())], attempts: 3 }
}

/// Returns a random operation that is likely to have an effect on a [`state`].
pub(crate) fn operation(random: &Random) -> Operation {
    let name = || Name::new(NAMES[below(random, NAMES.len())]).expect("the name is valid");
    let (channel, to) = (name(), name());
    let kind = KINDS[usize::from(random.below(3) == 0)];
    // An id is the entry and the part that created the channel.
    let id = ChannelId((1 + random.below(2)) << 16 | (1 + random.below(3)));
    let sequences = Sequences::range(random.below(20), random.below(40));
    let subscriber = SubscriberKey::client(&channel);
    match random.below(37) {
        0..4 => Operation::Publish {
            kind,
            channel,
            delay_ms: random.below(3) * 1_000,
            expiration_ms: random.below(3) * 5_000,
            options: (random.below(2) == 0).then(|| Box::new(options(random))),
            message: Bytes::from(vec![7; below(random, 40)]),
        },
        4 => Operation::Ack { channel: id, sequences },
        5 => {
            let item = |sequence| {
                let stored = Stored { entry: 1 + sequence, part: 1, bytes: 9 };
                let arrivals = [None, Some(Arrival::Work(order(random))), Some(Arrival::DeadLetter(death(random)))];
                MoveItem {
                    sequence,
                    receive_count: 1,
                    expires_at: random.below(2) * 1_000_000,
                    stored: Some(stored),
                    arrival: arrivals[below(random, 3)],
                    unique_key: (random.below(2) == 0).then(|| key(random)),
                }
            };
            let mode = [MoveMode::Return, MoveMode::DeadLetter, MoveMode::Requeue, MoveMode::Expired][below(random, 4)];
            Operation::Move { from: id, to: (kind, to), mode, items: (0..random.below(9)).map(item).collect() }
        }
        6 => Operation::Drop { channel: id, sequences, reason: DropReason::ALL[below(random, DropReason::ALL.len())] },
        7 => {
            let timer = |part| {
                let scheduled = (part > 1).then(|| Scheduled::new(id, random.below(9_000), 7));
                TimerRef { due: random.below(9_000_000_000), entry: random.below(20), part, scheduled }
            };
            let timers = (0..4).map(timer).collect();
            match random.below(4) {
                kind @ 0..2 => Operation::EndDelays { timers, cancels: kind == 0 },
                _ => Operation::Release { timers },
            }
        }
        8 => Operation::Create { kind, channel },
        9 => Operation::Delete { kind, channel },
        10 => Operation::Trim { channel: id, upto: random.below(30) },
        11 => Operation::OpenCursor { channel, subscriber, start: Start::At(random.below(30)) },
        12 => Operation::FailDelivery { channel: id, sequences },
        13 => Operation::Raise {
            level: match random.below(4) {
                0 => Feature::WorkControl.level(),
                1 => Feature::StartPositions.level(),
                2 => Feature::WholeBatches.level(),
                _ => Feature::Jobs.level(),
            },
        },
        14 => {
            let item = |sequence| Deferral { sequence, deliveries: 2, delay_ms: random.below(2) * 3_000 };
            Operation::Defer { channel: id, items: (0..random.below(9)).map(item).collect() }
        }
        15 => Operation::Cancel { channel, key: key(random) },
        16 => Operation::ForgetKeys,
        17 => Operation::AllOrNone { count: 2 },
        18..22 => kafka_operation(random, id, channel).into(),
        22 => {
            let start = Start::At(random.below(30));
            let request = StartRequest { start, is_sequence: random.below(4) > 0, is_forced: random.below(4) == 0 };
            Operation::ResumeCursor { channel, subscriber, request }
        }
        24 | 25 => pack_operation(random, id, None).into(),
        29..32 => job_operation(random).on(id),
        32..37 => topology_operation(random, id, channel),
        26 => Operation::InOrder { count: 2 },
        27 => Operation::SetQuota(Box::new(SetQuota {
            name: QuotaName::new("quota").expect("the name is valid"),
            revision: None,
            document: Bytes::from_static(b"{}"),
            limits: ChannelLimits {
                patterns: vec![channel],
                max_bytes: Some(random.below(200)),
                max_channels: Some(1),
            },
        })),
        23 => Operation::RecordStart { channel: id, subscriber, sequence: random.below(30) },
        _ => Operation::MoveCursor {
            channel: id,
            subscriber,
            after: random.below(30),
            events: 3,
            bytes: 30,
            generation: 0,
        },
    }
}

const ORIGIN: RequestOrigin = RequestOrigin { connection: 1, applied: 0 };

fn transaction_operation(random: &Random, producer: ProducerEpoch, name: Name) -> TransactionOperation {
    let is_set = || random.below(2) == 0;

    match random.below(9) {
        0 | 1 => TransactionOperation::Init {
            origin: ORIGIN,
            name,
            client: KeyHash([1, 2]),
            timeout_ms: 9,
            min_id: 0,
            stated: is_set().then_some(producer),
        },
        2..5 => TransactionOperation::Begin { producer, origin: ORIGIN },
        5 => TransactionOperation::End { producer, commits: is_set(), origin: ORIGIN },
        6 => TransactionOperation::Abort { producer: producer.id, first_entry: random.below(30), is_timeout: is_set() },
        7 => TransactionOperation::ForgetIdle { before: random.u64() },
        _ => TransactionOperation::ForgetAll,
    }
}

fn kafka_operation(random: &Random, topic: ChannelId, name: Name) -> KafkaOperation {
    let is_set = || random.below(2) == 0;
    let partition = random.below(2) as u16;
    let producer = ProducerEpoch { id: random.below(3), epoch: 0 };
    match random.below(13) {
        0 | 1 => {
            let id =
                is_set().then(|| BatchId { producer: random.below(3), epoch: 0, sequence: random.below(2) as u32 });
            let whole_bytes = is_set().then(|| random.u64() as u32);
            KafkaOperation::Append(Append {
                topic,
                partition,
                count: if whole_bytes.is_some() { random.below(9) as u16 } else { 1 },
                whole_bytes,
                timestamp_ms: is_set().then(|| random.u64()),
                id,
                codec: BatchCodec::from_number(random.below(8) as u8),
                is_transactional: is_set(),
                applied: 0,
            })
        }
        2 => KafkaOperation::SetTopic(SetTopic {
            name,
            id: is_set().then_some(topic),
            partitions: Some(1 + partition),
            document: is_set().then(|| (0, Bytes::from_static(b"{}"))),
            mirror: (random.below(3) == 0).then(is_set),
            followers: 2 * partition,
        }),
        3 | 4 => {
            let offset = random.below(30);
            KafkaOperation::SetCursor(SetCursor {
                epoch: 0,
                topic,
                partition,
                group: name,
                offset,
                metadata: "m".into(),
                sender: is_set().then_some(OffsetSender { producer, origin: ORIGIN }),
            })
        }
        5 => {
            let group = Group { header: "h".into(), topics: vec![NAMES[0].to_owned()], members: vec!["m".into()] };
            KafkaOperation::SetGroup { epoch: 0, name, group: is_set().then_some(group) }
        }
        6 if is_set() => KafkaOperation::SetSourceStarts { topic, starts: vec![random.below(30)] },
        6 => KafkaOperation::NewProducer { min: random.below(9) },
        7 => KafkaOperation::TrimAfterSplit { topic, upto: random.below(30) },
        9..12 => KafkaOperation::Transaction(transaction_operation(random, producer, name)),
        12 => KafkaOperation::CopyRecords(CopyRecords {
            topic,
            partition,
            log_start: random.below(9),
            from: random.below(2),
            offset: random.u64() >> random.below(64),
            count: random.below(3) as u16,
            ..CopyRecords::default()
        }),
        _ => KafkaOperation::ForgetProducers { before: random.below(9_000_000_000) },
    }
}

/// Returns an operation on packs. Given the topic's channel, it is one that the state is likely to accept.
fn pack_operation(random: &Random, topic: ChannelId, channel: Option<&Channel>) -> PackOperation {
    let first = channel.map_or_else(|| random.below(9), Channel::first_unpacked);
    let end = channel.map_or(first + random.below(9), Channel::next_sequence);
    let last_pack = channel.and_then(|channel| channel.packs().list().back());
    let last_body = Reference::new(end, 1);
    let summary = PackSummary { first, end, last_body, tombstone_time: random.below(2), ..PackSummary::default() };
    let size = Size { count: random.below(3), bytes: random.below(40), stored: random.below(9) };
    let id = ObjectId { time: random.below(2), random: 0 };

    match random.below(20) {
        0 => PackOperation::Part("block".into()),
        9 => PackOperation::AbandonUploads { before: random.below(3) },
        10 => PackOperation::ForgetObjects(vec![id]),
        11 | 12 => match last_pack.zip(PackObject::new(id, random.below(2))) {
            Some((pack, object)) => {
                PackOperation::Offload(Offload { topic, revision: 0, replaced: vec![pack.body], object })
            }
            None => PackOperation::BeginUpload(id),
        },
        8 => PackOperation::SplitSpan(SplitSpan {
            channel: topic,
            held: channel.map_or(0, |channel| channel.packs().size().count),
            sequences: 1..random.below(end + 1),
            count: size.count,
            bytes: size.bytes,
        }),
        1 => PackOperation::SetCleanPoint { topic, point: CleanPoint { sequence: first, key_source: 1 } },
        2 | 3 => PackOperation::Replace(ReplacePacks {
            topic,
            revision: (random.below(2) == 0).then_some(0),
            replaced: vec![last_pack.map_or(last_body, |pack| pack.body)],
            pack: (random.below(4) > 0)
                .then_some(NewPack { parts: 3, summary: last_pack.map_or(summary, |pack| pack.summary) }),
            freed: vec![Freed { channel: topic, sequences: 1..end, size }],
        }),
        _ => PackOperation::Add(AddPack {
            topic,
            first_body: last_body,
            pack: NewPack { parts: 3, summary },
            shares: vec![PackShare { channel: topic, end, size }],
        }),
    }
}

/// Returns a state to which some random operations have been applied.
pub(crate) fn state(random: &Random) -> State {
    let mut state = State::new(Limits::default());
    for entry in 1..=1 + random.below(30) {
        let mut operations: Vec<Operation> = (0..1 + random.below(8)).map(|_| operation(random)).collect();
        if let Some(topic) = state.kafka().topic(NAMES[below(random, NAMES.len())]) {
            operations.insert(0, pack_operation(random, topic.id(), Some(topic)).into());
        }

        let operations: Vec<Bytes> = operations.into_iter().flat_map(with_followers).collect();
        apply(&mut state, entry, entry * 500_000_000, entry, &operations);
    }
    state
}

/// Encodes an operation, together with the followers that it needs.
fn with_followers(operation: Operation) -> Vec<Bytes> {
    let head = operation.to_bytes();
    let follower = match operation {
        Operation::Kafka(operation)
            if matches!(*operation, KafkaOperation::Append(Append { whole_bytes: Some(_), .. })) =>
        {
            PackOperation::Part("batch".into()).into()
        }
        Operation::Kafka(operation)
            if matches!(*operation, KafkaOperation::Append(_) | KafkaOperation::CopyRecords(_)) =>
        {
            Operation::Publish {
                kind: Kind::EventsStore,
                channel: Name::new(NAMES[0]).expect("the name is valid"),
                delay_ms: 0,
                expiration_ms: 0,
                options: None,
                message: Bytes::from_static(b"record"),
            }
        }
        Operation::Kafka(_) => Operation::Tick,
        Operation::Pack(_) => PackOperation::Part("block".into()).into(),
        _ => return vec![head],
    };
    let followers = std::iter::repeat_n(follower.to_bytes(), Operation::followers(&head));
    std::iter::once(head).chain(followers).collect()
}

/// Applies one batch with the given entry index and time.
pub(crate) fn apply(state: &mut State, entry: u64, time: u64, number: u64, operations: &[Bytes]) {
    let batch = BatchView { origin: 1, epoch: 1, number, first_part: 1, operations };
    // The correct result is unknown here; all that matters is that `apply` returns.
    drop(state.apply(entry, time, &[batch]));
}

/// Applies one more batch, and returns whether the state survives a snapshot round trip.
pub(crate) fn keeps_working(mut state: State, operations: &[Bytes]) -> bool {
    let (entry, time) = (state.entry().saturating_add(1), state.time().saturating_add(1));
    apply(&mut state, entry, time, entry, operations);
    let restored = State::restore(state.snapshot().chunks().all().expect("no block is evicted"))
        .expect("a fresh snapshot can be restored");
    restored.digest() == state.digest()
}

/// Returns the bytes of a snapshot.
pub(crate) fn snapshot(random: &Random) -> Vec<u8> {
    state(random).snapshot().chunks().all().expect("no block is evicted").into_iter().flatten().collect()
}

/// Returns a state with 200 messages in one queue, each with the delay that `delay_ms` returns.
fn filled(random: &Random, delay_ms: impl Fn() -> u64) -> State {
    let mut state = State::new(Limits::default());
    let mut entry = 0;
    for number in 1..=200 {
        entry += 1 + random.below(3);
        let publish = Operation::Publish {
            kind: Kind::Queue,
            channel: Name::new("a").expect("the name is valid"),
            delay_ms: delay_ms(),
            expiration_ms: 0,
            options: None,
            message: Bytes::from_static(b"message"),
        };
        apply(&mut state, entry, entry, number, &[publish.to_bytes()]);
    }
    state
}

/// Returns a block of runs in the format of the on-disk index.
pub(crate) fn runs(random: &Random) -> Vec<u8> {
    let snapshot = filled(random, || 0).snapshot();
    snapshot.sealed_blocks().next().expect("at least one block is sealed").1.to_vec()
}

/// Returns a fixed state with blocks of delayed messages that are all due in the same minute.
pub(crate) fn delayed() -> &'static State {
    static DELAYED: LazyLock<State> = LazyLock::new(|| {
        let random = Random::from_seed(1);
        filled(&random, || 3_600_000 + random.below(30_000))
    });
    &DELAYED
}

/// Returns one of that state's timer blocks in the format of the on-disk index.
pub(crate) fn timers(random: &Random) -> Vec<u8> {
    let blocks: Vec<_> = delayed().snapshot().sealed_blocks().collect();
    blocks[below(random, blocks.len())].1.to_vec()
}

/// Returns part 0 of an entry.
pub(crate) fn envelope(random: &Random) -> Vec<u8> {
    let header = |number| Header { origin: Origin { node: random.u64(), epoch: 1 }, number, operations: 3 };
    let offset = ClockOffset(random.u64().cast_signed());
    Envelope { offset, batches: (0..1 + random.below(5)).map(header).collect() }.encode().to_vec()
}

/// Returns a frame that nodes send to each other, as contiguous bytes.
pub(crate) fn frame(random: &Random) -> Vec<u8> {
    let piece = || Bytes::from(vec![9; below(random, 50)]);
    PeerFrame { head: piece(), bodies: (0..random.below(5)).map(|_| piece()).collect() }.to_bytes().to_vec()
}

/// Returns a configuration file, or half of the time only its first lines.
pub(crate) fn config(random: &Random) -> Vec<u8> {
    let example = kubemq_server::config::example();
    let has_content = |line: &&str| !line.trim().is_empty() && !line.trim_start().starts_with('#');
    let lines: Vec<&str> = example.lines().filter(has_content).collect();
    let line_count = if random.below(2) == 0 { lines.len() } else { 1 + below(random, lines.len()) };
    // Do not end on a section header, because a section without keys is invalid.
    let line_count =
        (1..=line_count).rev().find(|line_count| !lines[line_count - 1].ends_with(':')).unwrap_or(lines.len());
    lines[..line_count].join("\n").into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_sample_states_have_packs() {
        let random = Random::from_seed(1);
        let has_packs =
            |state: State| state.channels(Kind::EventsStore).any(|channel| !channel.packs().list().is_empty());

        let count = (0..100).filter(|_| has_packs(state(&random))).count();

        assert!(count >= 15, "{count}");
    }
}

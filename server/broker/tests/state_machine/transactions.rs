//! Tests the operations behind Kafka's transactions.

use std::collections::BTreeMap;

use kubemq_broker::limits::{
    MAX_CURSORS_PER_CHANNEL, MAX_OPEN_PARTITIONS, MAX_OPEN_TRANSACTIONS, MAX_PRODUCER_STATES, MAX_PROTECTING_TOPICS,
    MAX_TRANSACTION_OFFSETS, MAX_TRANSACTION_RANGES, MAX_TRANSACTIONAL_IDS,
};
use kubemq_broker::{
    Append, BatchId, Channel, ChannelId, Effect, Ending, Feature, KafkaOperation, KeyHash, OffsetSender, Operation,
    OperationError, Outcome, ProducerEpoch, RequestOrigin, SetCursor, Start, State, TransactionOperation,
};

use crate::common::Random;
use crate::corrupt_bytes::{apply, restored_after_bit_flips, snapshot_bytes};
use crate::kafka::{
    self, append, commit, committed, event, id_of, key, offsets, plain_head, restart, set_group, set_topic,
};
use crate::operations::{Broker, name};
use crate::packs::topic;
use crate::whole_batches::stored_whole;

const ORIGIN: RequestOrigin = RequestOrigin { connection: 77, applied: 0 };
const FENCED: Outcome = Outcome::Rejected(OperationError::StaleProducerEpoch);
const NOT_OPEN: Outcome = Outcome::Rejected(OperationError::NoTransaction);
const OVER_LIMIT: Outcome = Outcome::Rejected(OperationError::TransactionLimit);

/// Returns a broker with the topic `t`.
fn with_topic(partitions: u16) -> Broker {
    kafka::with_topic(Feature::KafkaTransactions.level(), partitions)
}

fn init_operation(id: &str, stated: Option<ProducerEpoch>) -> Operation {
    TransactionOperation::Init {
        name: name(id),
        client: KeyHash([7, 8]),
        timeout_ms: 5_000,
        min_id: 0,
        stated,
        origin: ORIGIN,
    }
    .into()
}

fn init(broker: &mut Broker, id: &str, stated: Option<ProducerEpoch>) -> Result<ProducerEpoch, OperationError> {
    match broker.apply(init_operation(id, stated)) {
        Outcome::Initialized { producer } => Ok(producer),
        Outcome::Rejected(error) => Err(error),
        other => panic!("{other:?}"),
    }
}

fn begin(producer: ProducerEpoch) -> Operation {
    TransactionOperation::Begin { producer, origin: ORIGIN }.into()
}

fn end(producer: ProducerEpoch, commits: bool) -> Operation {
    TransactionOperation::End { producer, commits, origin: ORIGIN }.into()
}

/// Initializes an id, and begins a transaction.
fn open(broker: &mut Broker, id: &str) -> ProducerEpoch {
    let producer = init(broker, id, None).unwrap();
    assert_eq!(broker.apply(begin(producer)), Outcome::Recorded);
    producer
}

fn batch(topic: ChannelId, partition: u16, producer: ProducerEpoch, sequence: u32, count: u16) -> Vec<Operation> {
    let id = Some(BatchId { producer: producer.id, epoch: producer.epoch, sequence });
    let head = Append { id, is_transactional: true, applied: u64::MAX, ..plain_head(topic, partition, count) };

    [vec![KafkaOperation::Append(head).into()], vec![event("t", None); count.into()]].concat()
}

fn send(broker: &mut Broker, producer: ProducerEpoch, partition: u16, sequence: u32, count: u16) -> Outcome {
    broker.apply_all(&batch(id_of(broker, "t").unwrap(), partition, producer, sequence, count)).0[0]
}

fn offset(broker: &Broker, producer: ProducerEpoch, group: &str, offset: u64) -> Operation {
    let topic = id_of(broker, "t").unwrap();
    let sender = Some(OffsetSender { producer, origin: ORIGIN });
    let commit = SetCursor { epoch: 0, topic, partition: 0, group: name(group), offset, metadata: "m".into(), sender };

    KafkaOperation::SetCursor(commit).into()
}

fn send_offset(broker: &mut Broker, producer: ProducerEpoch, group: &str, next: u64) -> Outcome {
    broker.apply(offset(broker, producer, group, next))
}

fn offset_of(broker: &Broker, group: &str) -> Option<u64> {
    committed(broker, group, 0).map(|(offset, _)| offset)
}

fn stable_offsets(broker: &Broker) -> Vec<u64> {
    broker.state.kafka().partitions(topic(broker)).map(|partition| partition.stable_offset()).collect()
}

fn sequences(channel: &Channel) -> Vec<u64> {
    std::iter::successors(channel.next_unsettled(1), |last| channel.next_unsettled(last + 1)).collect()
}

fn time_out(broker: &mut Broker, id: &str) -> Outcome {
    let id = broker.state.kafka().transactions().get(id).unwrap();
    let first_entry = id.open.as_ref().unwrap().first_entry;

    broker.apply(TransactionOperation::Abort { producer: id.producer.id, first_entry, is_timeout: true }.into())
}

#[test]
fn no_transaction_begins_below_level_6() {
    let mut broker = kafka::with_topic(Feature::WorkControl.level(), 1);
    let producer = ProducerEpoch { id: 1, epoch: 0 };
    let malformed = Outcome::Rejected(OperationError::Malformed);

    assert_eq!(init(&mut broker, "a", None), Err(OperationError::Malformed));
    assert_eq!(send(&mut broker, producer, 0, 0, 1), malformed);
    assert_eq!(send_offset(&mut broker, producer, "g", 1), malformed);
    assert_eq!(broker.apply(TransactionOperation::ForgetAll.into()), malformed);
}

#[test]
fn records_and_offsets_take_effect_together_or_not_at_all() {
    for commits in [true, false] {
        let mut broker = with_topic(2);
        append(&mut broker, 0, 1, None).unwrap();
        let producer = open(&mut broker, "a");
        send(&mut broker, producer, 0, 0, 2);
        append(&mut broker, 0, 1, None).unwrap();
        send(&mut broker, producer, 1, 0, 1);
        send_offset(&mut broker, producer, "g", 1);
        restart(&mut broker);

        assert_eq!((stable_offsets(&broker), topic(&broker).stable_sequence()), (vec![1, 0], 2));
        assert_eq!((offset_of(&broker, "g"), topic(&broker).kafka().blocking_producer()), (None, Some(producer.id)));
        assert_eq!([Start::New, Start::Last].map(|start| topic(&broker).initial_cursor(start)), [1, 0]);

        let (outcomes, effects) = broker.apply_all(&[end(producer, commits)]);
        restart(&mut broker);

        assert_eq!(outcomes, [Outcome::Recorded]);
        assert_eq!(effects.iter().filter(|effect| matches!(effect, Effect::Ready { .. })).count(), 3);
        assert_eq!((stable_offsets(&broker), offsets(&broker)), (vec![4, 1], vec![(0, 4), (0, 1)]));
        assert_eq!(sequences(topic(&broker)), if commits { vec![1, 2, 3, 4, 5] } else { vec![1, 4] });
        assert_eq!(offset_of(&broker, "g"), commits.then_some(1));

        assert_eq!(broker.apply(end(producer, commits)), Outcome::Recorded, "a retry");
        assert_eq!(broker.apply(end(producer, !commits)), NOT_OPEN);
        assert_eq!(send(&mut broker, producer, 0, 2, 1), NOT_OPEN);
        match send(&mut broker, producer, 0, 0, 2) {
            Outcome::AlreadyAppended { sequence: 2, .. } if commits => {}
            repeated => assert!(!commits && repeated == NOT_OPEN, "only a committed batch is confirmed: {repeated:?}"),
        }
        assert_eq!(send_offset(&mut broker, producer, "g", 2), NOT_OPEN);
    }
}

#[test]
fn a_new_producer_aborts_the_transaction_of_the_old_one_and_fences_it() {
    let mut broker = with_topic(1);
    let old = open(&mut broker, "a");
    send(&mut broker, old, 0, 0, 2);

    let new = open(&mut broker, "a");

    assert_eq!((new, sequences(topic(&broker))), (ProducerEpoch { epoch: 1, ..old }, vec![]));
    assert_eq!(broker.apply_all(&[begin(old), end(old, true), init_operation("a", Some(old))]).0, [FENCED; 3]);
    assert_eq!([send(&mut broker, old, 0, 2, 1), send_offset(&mut broker, old, "g", 1)], [FENCED; 2]);
    assert_eq!(broker.state.kafka().transactions().ended(Ending::Fenced), 1);

    let outside = Some(BatchId { producer: old.id, epoch: old.epoch, sequence: 2 });
    assert_eq!(append(&mut broker, 0, 1, outside), Err(OperationError::NoTransaction));
    let unknown = ProducerEpoch { id: old.id + 1, epoch: 0 };
    assert_eq!(broker.apply(begin(unknown)), Outcome::Rejected(OperationError::UnknownProducer));
}

#[test]
fn a_producer_that_repeats_its_initialization_or_has_timed_out_gets_the_current_epoch() {
    let mut broker = with_topic(1);
    let first = open(&mut broker, "a");

    let second = init(&mut broker, "a", Some(first)).unwrap();
    broker.apply(begin(second));
    assert_eq!(init(&mut broker, "a", Some(first)), Ok(second));
    assert_eq!(broker.state.kafka().transactions().open_count(), 1, "a delayed request aborts nothing");

    let stale = TransactionOperation::Abort { producer: first.id, first_entry: 1, is_timeout: true };
    assert_eq!(broker.apply(stale.into()), Outcome::Rejected(OperationError::Conflict));
    assert_eq!(time_out(&mut broker, "a"), Outcome::Recorded);
    restart(&mut broker);

    assert_eq!(broker.apply(end(second, true)), FENCED);
    assert_eq!(init(&mut broker, "a", Some(second)), Ok(ProducerEpoch { epoch: 2, ..first }));
}

#[test]
fn the_last_epoch_is_followed_by_a_new_producer_id() {
    for times_out in [false, true] {
        let mut broker = with_topic(1);
        broker.apply_all(&vec![init_operation("a", None); 32_766]);
        let last = open(&mut broker, "a");
        assert_eq!(last.epoch, 32_766);
        if times_out {
            time_out(&mut broker, "a");
            assert_eq!(broker.apply(begin(ProducerEpoch { epoch: 32_767, ..last })), FENCED);
        }
        restart(&mut broker);

        let next = Ok(ProducerEpoch { id: last.id + 1, epoch: 0 });
        assert_eq!([init(&mut broker, "a", Some(last)), init(&mut broker, "a", Some(last))], [next; 2]);
        assert_eq!(broker.state.kafka().transactions().count(), 1);
    }
}

#[test]
fn an_older_connection_cannot_end_a_transaction() {
    let mut broker = with_topic(1);
    let producer = open(&mut broker, "a");
    let first_entry = broker.state.entry();
    let from_other = |applied| {
        TransactionOperation::End { producer, commits: true, origin: RequestOrigin { connection: 5, applied } }.into()
    };

    assert_eq!(broker.apply(from_other(first_entry - 1)), Outcome::Rejected(OperationError::OlderConnection));
    assert_eq!(broker.apply(from_other(first_entry)), Outcome::Recorded);
}

#[test]
fn from_level_8_a_trim_can_end_in_a_gap() {
    let mut broker = with_topic(1);
    broker.apply(Operation::Raise { level: Feature::GapTrims.level() });
    let producer = open(&mut broker, "a");
    let channel = topic(&broker).id();
    send(&mut broker, producer, 0, 0, 5);
    broker.apply(end(producer, false));

    for (upto, start) in [(2, 2), (1, 2), (u64::MAX, 5)] {
        broker.apply(Operation::Trim { channel, upto });
        restart(&mut broker);

        assert_eq!(offsets(&broker), [(start, 5)]);
        assert_eq!(topic(&broker).kafka().is_expired_gap(u64::MAX), start < 5);
    }
}

#[test]
fn the_start_moves_only_behind_trimmed_records() {
    let mut broker = with_topic(1);
    let producer = open(&mut broker, "a");
    let channel = topic(&broker).id();
    send(&mut broker, producer, 0, 0, 2);
    append(&mut broker, 0, 1, None).unwrap();
    send(&mut broker, producer, 0, 2, 2);
    broker.apply(end(producer, false));
    assert_eq!((offsets(&broker), topic(&broker).first_untrimmed(1)), (vec![(0, 5)], 1));
    assert_eq!(broker.state.kafka().partition(topic(&broker), 0).unwrap().records_from(0), 1);

    broker.apply(Operation::Trim { channel, upto: 5 });
    restart(&mut broker);
    assert_eq!(offsets(&broker), [(3, 5)], "a consumer at offset 3 has missed nothing");

    broker.apply(begin(producer));
    send(&mut broker, producer, 0, 4, 3);
    broker.apply(Operation::Trim { channel, upto: 7 });
    restart(&mut broker);
    assert_eq!((offsets(&broker), stable_offsets(&broker)), (vec![(7, 8)], vec![7]), "open records are trimmed too");

    broker.apply(end(producer, true));
    assert_eq!(sequences(topic(&broker)), [8]);
}

#[test]
fn a_topic_grows_during_a_transaction() {
    for commits in [true, false] {
        let mut broker = with_topic(1);
        let producer = open(&mut broker, "a");
        send(&mut broker, producer, 0, 0, 2);
        send_offset(&mut broker, producer, "g", 1);

        set_topic(&mut broker, "t", Some(2), None);
        append(&mut broker, 0, 1, None).unwrap();
        append(&mut broker, 1, 1, None).unwrap();
        send(&mut broker, producer, 0, 2, 1);
        restart(&mut broker);
        assert_eq!(stable_offsets(&broker), [0, 1]);

        broker.apply(end(producer, commits));
        let first = broker.state.kafka().partition(topic(&broker), 0).unwrap();
        assert_eq!((first.offsets(), first.stable_offset()), (0..4, 4));
        assert_eq!((first.records_from(0), offset_of(&broker, "g")), if commits { (4, Some(1)) } else { (1, None) });
    }
}

#[test]
fn the_offset_that_was_sent_last_wins() {
    let mut broker = with_topic(1);
    let [first, second, third] = ["a", "b", "c"].map(|id| open(&mut broker, id));
    for (producer, next) in [(first, 1), (second, 2), (third, 3)] {
        send_offset(&mut broker, producer, "g", next);
    }
    restart(&mut broker);

    broker.apply_all(&[end(second, true), end(first, true)]);
    assert_eq!((offset_of(&broker, "g"), topic(&broker).kafka().has_pending_offset("g")), (Some(2), true));

    commit(&mut broker, "g", 0, 9, "");
    broker.apply(end(third, true));
    assert_eq!((offset_of(&broker, "g"), topic(&broker).kafka().has_pending_offset("g")), (Some(9), false));
}

#[test]
fn a_pending_offset_excludes_native_subscribers_and_resets() {
    let mut broker = with_topic(1);
    commit(&mut broker, "g", 0, 0, "");
    let producer = open(&mut broker, "a");
    send_offset(&mut broker, producer, "g", 1);
    let join = Operation::OpenCursor { channel: name("t"), subscriber: key("g"), start: Start::First };
    let reset = Operation::ResetCursor { channel: topic(&broker).id(), subscriber: key("g"), to: Some(Start::New) };
    let both = [join, reset];

    assert_eq!(broker.apply_all(&both).0, [Outcome::Rejected(OperationError::OffsetPending); 2]);
    broker.apply(end(producer, false));
    assert!(matches!(broker.apply_all(&both).0[..], [Outcome::Opened { .. }, Outcome::Advanced { .. }]));
}

#[test]
fn the_rest_commits_after_a_topic_or_a_group_is_deleted() {
    let mut broker = with_topic(1);
    set_topic(&mut broker, "u", Some(2), None);
    let producer = open(&mut broker, "a");
    send(&mut broker, producer, 0, 0, 1);
    broker.apply_all(&batch(id_of(&broker, "u").unwrap(), 1, producer, 0, 1));
    send_offset(&mut broker, producer, "kept", 1);
    send_offset(&mut broker, producer, "deleted", 1);

    broker.apply(Operation::Delete { kind: kubemq_broker::Kind::EventsStore, channel: name("u") });
    broker.apply(set_group("deleted", None));
    set_topic(&mut broker, "u", Some(2), None);
    restart(&mut broker);

    assert_eq!(broker.apply(end(producer, true)), Outcome::Recorded);
    assert_eq!([offset_of(&broker, "kept"), offset_of(&broker, "deleted")], [Some(1), None]);
    assert_eq!((stable_offsets(&broker), broker.state.kafka().topic("u").unwrap().next_sequence()), (vec![1], 1));
}

#[test]
fn a_restore_aborts_every_transaction_and_frees_its_memory() {
    let mut broker = with_topic(1);
    let producer = open(&mut broker, "a");
    send(&mut broker, producer, 0, 0, 1);
    send_offset(&mut broker, producer, "g", 1);
    assert!(broker.state.kafka().offset_bytes() > 0);

    broker.apply(TransactionOperation::ForgetAll.into());
    restart(&mut broker);

    assert_eq!(broker.apply(end(producer, true)), Outcome::Rejected(OperationError::UnknownProducer));
    assert_eq!((sequences(topic(&broker)), stable_offsets(&broker)), (vec![], vec![1]));
    assert_eq!((broker.state.kafka().offset_bytes(), broker.state.index_bytes()), (0, topic(&broker).index_bytes()));
}

#[test]
fn idle_ids_are_forgotten_oldest_first_and_open_transactions_are_limited() {
    let mut broker = with_topic(1);
    let inits: Vec<Operation> = (0..MAX_TRANSACTIONAL_IDS).map(|it| init_operation(&it.to_string(), None)).collect();
    inits.chunks(50_000).for_each(|inits| drop(broker.apply_all(inits)));
    let begins = (1..=MAX_OPEN_TRANSACTIONS as u64 + 1).map(|id| begin(ProducerEpoch { id, epoch: 0 }));

    let outcomes = broker.apply_all(&begins.collect::<Vec<_>>()).0;
    assert_eq!(outcomes[MAX_OPEN_TRANSACTIONS - 1..], [Outcome::Recorded, OVER_LIMIT]);

    init(&mut broker, "new", None).unwrap();
    let transactions = broker.state.kafka().transactions();
    assert_eq!(transactions.count(), MAX_TRANSACTIONAL_IDS);
    assert!(transactions.get("0").is_some() && transactions.get(&MAX_OPEN_TRANSACTIONS.to_string()).is_none());

    broker.apply(TransactionOperation::ForgetIdle { before: broker.state.time() }.into());
    restart(&mut broker);
    assert_eq!(broker.state.kafka().transactions().count(), MAX_OPEN_TRANSACTIONS + 1);
}

#[test]
fn a_transaction_at_its_limits_rejects_more_and_commits_what_it_has() {
    let mut broker = with_topic(2);
    let producer = open(&mut broker, "a");
    let other = open(&mut broker, "b");
    let id = topic(&broker).id();

    // Each batch takes two ranges, because the other producer's come between them.
    let count = MAX_TRANSACTION_RANGES as u32 / 2;
    for sequences in (0..count).collect::<Vec<_>>().chunks(10_000) {
        let batches = sequences.iter().flat_map(|sequence| [producer, other].map(|it| batch(id, 0, it, *sequence, 1)));
        broker.apply_all(&batches.flatten().collect::<Vec<_>>());
    }
    assert_eq!(send(&mut broker, producer, 0, count, 1), OVER_LIMIT);

    let groups = (0..=MAX_TRANSACTION_OFFSETS).chain([0]);
    let commits: Vec<Operation> = groups.map(|group| offset(&broker, producer, &group.to_string(), 1)).collect();
    let outcomes = broker.apply_all(&commits).0;
    assert_eq!(outcomes[MAX_TRANSACTION_OFFSETS - 1..], [Outcome::Recorded, OVER_LIMIT, Outcome::Recorded]);
    restart(&mut broker);

    broker.apply_all(&[end(producer, true), end(other, false)]);
    let partition = broker.state.kafka().partition(topic(&broker), 0).unwrap();
    assert_eq!((partition.records_from(0), topic(&broker).waiting()), (count.into(), count.into()));
    assert_eq!(partition.channel().kafka().offset_count(), MAX_TRANSACTION_OFFSETS);
}

#[test]
fn the_producer_states_of_open_transactions_are_limited_and_never_evicted() {
    let mut broker = with_topic(500);
    let id = topic(&broker).id();
    let producers: Vec<_> = (0..=MAX_OPEN_PARTITIONS / 500).map(|it| open(&mut broker, &it.to_string())).collect();
    for producer in &producers[1..] {
        broker.apply_all(&(0..500).flat_map(|partition| batch(id, partition, *producer, 0, 1)).collect::<Vec<_>>());
    }
    assert_eq!(send(&mut broker, producers[0], 0, 0, 1), OVER_LIMIT);
    restart(&mut broker);

    let idempotent = |producer: u64| {
        let batch = Some(BatchId { producer, epoch: 0, sequence: 0 });
        let head = Append { id: batch, ..plain_head(id, 0, 1) };
        [KafkaOperation::Append(head).into(), event("t", None)]
    };
    let others: Vec<Operation> =
        (1_000..1_010 + (MAX_PRODUCER_STATES - MAX_OPEN_PARTITIONS) as u64).flat_map(idempotent).collect();
    others.chunks(60_000).for_each(|operations| drop(broker.apply_all(operations)));
    broker.apply(KafkaOperation::ForgetProducers { before: u64::MAX }.into());
    assert!(matches!(send(&mut broker, producers[1], 0, 0, 1), Outcome::AlreadyAppended { .. }));

    broker.apply(end(producers[1], true));
    assert!(broker.state.kafka().oldest_producer_use().is_some());
    assert!(matches!(send(&mut broker, producers[0], 0, 0, 1), Outcome::Stored { .. }));
}

#[test]
fn a_pending_offset_reserves_its_cursor() {
    let mut broker = with_topic(1);
    let producer = open(&mut broker, "a");
    send_offset(&mut broker, producer, "g", 1);
    let join =
        |it: usize| Operation::OpenCursor { channel: name("t"), subscriber: key(&it.to_string()), start: Start::New };
    let joins: Vec<Operation> = (1..MAX_CURSORS_PER_CHANNEL).map(join).collect();
    joins.chunks(50_000).for_each(|joins| drop(broker.apply_all(joins)));

    let full = Outcome::Rejected(OperationError::TooManyCursors);
    assert_eq!([broker.apply(join(0)), send_offset(&mut broker, producer, "h", 1)], [full; 2]);

    broker.apply(end(producer, true));
    restart(&mut broker);
    assert_eq!(offset_of(&broker, "g"), Some(1));
}

#[test]
fn an_id_remembers_the_first_topics_of_its_last_transaction_with_records() {
    let mut broker = with_topic(1);
    let producer = open(&mut broker, "a");
    for number in 0..=MAX_PROTECTING_TOPICS {
        set_topic(&mut broker, &number.to_string(), Some(1), None);
        broker.apply_all(&batch(id_of(&broker, &number.to_string()).unwrap(), 0, producer, 0, 1));
    }

    let producer = open(&mut broker, "a");
    restart(&mut broker);
    assert_eq!(broker.state.kafka().transactions().get("a").unwrap().topics.len(), MAX_PROTECTING_TOPICS);

    send(&mut broker, producer, 0, 0, 1);
    assert_eq!(broker.state.kafka().transactions().get("a").unwrap().topics, [topic(&broker).id()]);
}

/// One producer of [`random_transactions_match_a_model`], with the sequences of its open records in the topic's channel.
struct Modeled {
    producer: ProducerEpoch,
    next_sequences: BTreeMap<u16, u32>,
    records: Vec<u64>,
}

#[test]
fn random_transactions_match_a_model() {
    for seed in 0..20 {
        let mut random = Random::new(seed);
        let mut broker = with_topic(1);
        broker.apply(Operation::Raise { level: Feature::WholeBatches.level() });
        let model = |producer| Modeled { producer, next_sequences: BTreeMap::new(), records: Vec::new() };
        let mut all = ["a", "b", "c"].map(|id| (id, model(open(&mut broker, id))));
        let mut kept: Vec<u64> = Vec::new();
        let mut before = (0, 0);

        for _ in 0..300 {
            let (id, own) = &mut all[random.below(3) as usize];
            let partition = random.below(topic(&broker).kafka().partition_count().into()) as u16;
            let next = topic(&broker).next_sequence();

            match random.below(20) {
                0..10 => {
                    let count = 1 + random.below(90) as u16;
                    let sequence = own.next_sequences.entry(partition).or_default();
                    let mut operations = batch(topic(&broker).id(), partition, own.producer, *sequence, count);
                    if random.once_in(2) {
                        operations = stored_whole(&operations);
                    }
                    assert!(matches!(broker.apply_all(&operations).0[0], Outcome::Stored { .. }));
                    *sequence += u32::from(count);
                    own.records.extend(next..next + u64::from(count));
                    kept.extend(next..next + u64::from(count));
                }
                10 | 11 => kept.extend(append(&mut broker, partition, 1, None).ok().map(|_| next)),
                choice @ 12..17 => {
                    let aborted = std::mem::take(&mut own.records);
                    kept.retain(|sequence| choice < 14 || aborted.binary_search(sequence).is_err());
                    if choice == 16 {
                        *own = model(open(&mut broker, id));
                    } else {
                        broker.apply_all(&[end(own.producer, choice < 14), begin(own.producer)]);
                    }
                }
                17 => {
                    let upto = random.below(next);
                    broker.apply(Operation::Trim { channel: topic(&broker).id(), upto });
                    kept.retain(|sequence| *sequence > upto);
                }
                18 if random.once_in(4) => drop(set_topic(&mut broker, "t", Some(3), None)),
                _ => restart(&mut broker),
            }

            let topic = topic(&broker);
            let first_open = all.iter().filter_map(|(_, own)| own.records.first().copied()).min();
            assert_eq!(sequences(topic), kept, "seed {seed}");
            assert_eq!(topic.stable_sequence(), first_open.unwrap_or(topic.next_sequence()).max(topic.start()));
            assert!(before.0 <= topic.start() && before.1 <= topic.stable_sequence(), "seed {seed}");
            assert!(kept.first().is_none_or(|first| topic.start() <= *first), "seed {seed}");
            before = (topic.start(), topic.stable_sequence());
        }
    }
}

#[test]
fn a_corrupt_snapshot_with_transactions_is_rejected_or_gives_a_working_state() {
    let mut broker = with_topic(2);
    let [first, second] = ["a", "b"].map(|id| open(&mut broker, id));
    for (producer, sequence) in [(first, 0), (second, 0), (first, 2), (second, 2)] {
        send(&mut broker, producer, 0, sequence, 2);
        send_offset(&mut broker, producer, "g", 1);
    }
    broker.apply(Operation::Raise { level: Feature::WholeBatches.level() });
    broker.apply_all(&stored_whole(&batch(topic(&broker).id(), 1, first, 0, 9)));
    broker.apply(end(second, false));

    let bytes = snapshot_bytes(&broker.state);
    let later = [batch(topic(&broker).id(), 0, first, 4, 1), vec![end(first, false), init_operation("c", None)]];
    let mut accepted = 0;

    for (index, mut state) in restored_after_bit_flips(&bytes) {
        accepted += 1;
        for batch in &later {
            apply(&mut state, &batch.iter().map(Operation::to_bytes).collect::<Vec<_>>());
        }
        assert_eq!(State::restore([snapshot_bytes(&state).into()]).unwrap().digest(), state.digest(), "byte {index}");
    }
    assert!(accepted > 100, "{accepted}");
}

fn end_epoch(broker: &mut Broker, producer: ProducerEpoch, commits: bool) -> Result<ProducerEpoch, OperationError> {
    match broker.apply(TransactionOperation::EndEpoch { name: name("a"), producer, commits, min_id: 0 }.into()) {
        Outcome::Initialized { producer } => Ok(producer),
        Outcome::Rejected(error) => Err(error),
        other => panic!("{other:?}"),
    }
}

fn with_transaction_epochs() -> Broker {
    let mut broker = with_topic(1);
    broker.apply(Operation::Raise { level: Feature::TransactionEpochs.level() });
    broker
}

#[test]
fn no_epoch_ends_below_its_level() {
    let mut broker = with_topic(1);
    let producer = open(&mut broker, "a");

    assert_eq!(end_epoch(&mut broker, producer, true), Err(OperationError::Malformed));
}

#[test]
fn no_request_of_an_ended_epoch_reaches_the_next_transaction() {
    let mut broker = with_transaction_epochs();
    let first = open(&mut broker, "a");
    send(&mut broker, first, 0, 0, 2);

    let second = end_epoch(&mut broker, first, true).unwrap();
    restart(&mut broker);
    assert_eq!(second, ProducerEpoch { epoch: 1, ..first });
    assert_eq!(end_epoch(&mut broker, first, true), Ok(second), "a retry");
    assert_eq!(end_epoch(&mut broker, first, false), Err(OperationError::StaleProducerEpoch));
    assert_eq!(broker.apply(begin(first)), FENCED);

    broker.apply(begin(second));
    assert!(matches!(send(&mut broker, second, 0, 0, 1), Outcome::Stored { sequence: 3, .. }));
    assert_eq!(end_epoch(&mut broker, first, true), Err(OperationError::StaleProducerEpoch));
    assert_eq!(send(&mut broker, first, 0, 2, 1), FENCED);
    assert_eq!(send_offset(&mut broker, first, "g", 1), FENCED);
    assert_eq!(stable_offsets(&broker), [2]);

    end_epoch(&mut broker, second, false).unwrap();
    assert_eq!(sequences(topic(&broker)), [1, 2]);
}

#[test]
fn an_abort_gives_a_new_epoch_without_a_transaction_and_after_a_timeout() {
    let mut broker = with_transaction_epochs();
    let first = init(&mut broker, "a", None).unwrap();
    assert_eq!(end_epoch(&mut broker, first, true), Err(OperationError::NoTransaction));

    let second = end_epoch(&mut broker, first, false).unwrap();
    assert_eq!(broker.apply(begin(first)), FENCED);

    broker.apply(begin(second));
    time_out(&mut broker, "a");
    assert_eq!(end_epoch(&mut broker, second, true), Err(OperationError::StaleProducerEpoch));
    let third = end_epoch(&mut broker, second, false).unwrap();
    assert_eq!(broker.apply(begin(third)), Outcome::Recorded);

    let fourth = end_epoch(&mut broker, third, false).unwrap();
    init(&mut broker, "a", None).unwrap();
    for fenced in [third, fourth] {
        assert_eq!(end_epoch(&mut broker, fenced, false), Err(OperationError::StaleProducerEpoch));
    }
}

#[test]
fn the_last_epoch_ends_with_a_new_producer_id() {
    for times_out in [false, true] {
        let mut broker = with_transaction_epochs();
        let mut last = init(&mut broker, "a", None).unwrap();
        while last.epoch < i16::MAX.unsigned_abs() - 1 {
            last = end_epoch(&mut broker, last, false).unwrap();
        }

        broker.apply(begin(last));
        send(&mut broker, last, 0, 0, 1);
        if times_out {
            time_out(&mut broker, "a");
        }

        let next = end_epoch(&mut broker, last, !times_out).unwrap();
        restart(&mut broker);
        assert_eq!(next, ProducerEpoch { id: last.id + 1, epoch: 0 });
        assert_eq!(end_epoch(&mut broker, last, !times_out), Ok(next), "a retry");
        assert_eq!(sequences(topic(&broker)).is_empty(), times_out);
        assert_eq!(broker.apply(begin(next)), Outcome::Recorded);
    }
}

//! Tests the operations that store and replace packs.

use bytes::Bytes;
use kubemq_broker::{
    AddPack, Channel, CleanPoint, Effect, Feature, Freed, KafkaOperation, Kind, NewPack, Operation, OperationError,
    Outcome, PackOperation, PackShare, PackSummary, Reference, ReplacePacks, Size, State,
};

use crate::common::Random;
use crate::corrupt_bytes::{apply, corrupt, restored_after_bit_flips, snapshot_bytes};
use crate::kafka::{append, restart, set_topic, with_topic};
use crate::offloading::begin;
use crate::operations::{Broker, name};

const PARTS: u16 = 3;
pub(crate) const CONFLICT: Outcome = Outcome::Rejected(OperationError::Conflict);
pub(crate) const MALFORMED: Outcome = Outcome::Rejected(OperationError::Malformed);

/// Returns a broker whose topic `t` has `count` events.
fn filled(level: u32, count: u16) -> Broker {
    let mut broker = with_topic(level, 1);
    append(&mut broker, 0, count, None).unwrap();
    broker
}

pub(crate) fn topic(broker: &Broker) -> &Channel {
    broker.state.kafka().topic("t").unwrap()
}

fn body_of(channel: &Channel, sequence: u64) -> Reference {
    let location = channel.locate(sequence).found().unwrap();
    Reference::new(location.entry, location.part)
}

/// Returns the share of a channel whose events all have one size.
fn share(channel: &Channel, end: u64) -> PackShare {
    let count = (channel.first_unpacked()..end).filter(|it| channel.next_unsettled(*it) == Some(*it)).count() as u64;
    let bytes = channel.unpacked_bytes() * count / channel.unpacked_count().max(1);

    PackShare { channel: channel.id(), end, size: Size { count, bytes, stored: 100 } }
}

/// Plans a pack of the topic's unpacked events below `end`, and of all those of its partitions.
fn plan(broker: &Broker, end: u64) -> AddPack {
    let topic = topic(broker);
    let first = topic.first_unpacked();
    let summary = PackSummary { first, end, last_body: body_of(topic, end - 1), ..PackSummary::default() };
    let partitions =
        broker.state.kafka().partition_channels(topic).map(|channel| (channel.id(), channel.next_sequence()));
    let shares = [(topic.id(), end)].into_iter().chain(partitions);

    AddPack {
        topic: topic.id(),
        first_body: body_of(topic, first),
        pack: NewPack { parts: PARTS, summary },
        shares: shares.map(|(id, end)| share(broker.state.channel_by_id(id).unwrap(), end)).collect(),
    }
}

/// Plans to merge neighboring packs, without `count` of their events.
pub(crate) fn plan_rewrite(broker: &Broker, indexes: std::ops::Range<usize>, count: u64) -> ReplacePacks {
    let topic = topic(broker);
    let first = topic.packs().list()[indexes.start].summary.first;
    let summary = PackSummary { first, ..topic.packs().list()[indexes.end - 1].summary };
    let size = Size { count, bytes: count, stored: count };

    ReplacePacks {
        topic: topic.id(),
        revision: None,
        replaced: topic.packs().list().range(indexes).map(|pack| pack.body).collect(),
        pack: Some(NewPack { parts: PARTS, summary }),
        freed: vec![Freed { channel: topic.id(), sequences: first..summary.end, size }],
    }
}

fn with_parts(operation: PackOperation) -> Vec<Operation> {
    let head = Operation::from(operation);
    let parts = vec![PackOperation::Part("block".into()).into(); Operation::followers(&head.to_bytes())];

    [vec![head], parts].concat()
}

/// Applies an operation. The state must survive a restart, and a rejection must leave the topic as it was.
pub(crate) fn commit(broker: &mut Broker, operation: PackOperation) -> Outcome {
    let describe =
        |broker: &Broker| broker.state.kafka().topic("t").map(|it| (it.packs().list().clone(), it.packs().size()));
    let before = describe(broker);
    let operations = with_parts(operation);

    let (outcomes, _) = broker.apply_all(&operations);
    restart(broker);

    assert_eq!(outcomes, vec![outcomes[0]; operations.len()]);
    assert!(outcomes[0] == Outcome::Recorded || describe(broker) == before);
    outcomes[0]
}

pub(crate) fn pack(broker: &mut Broker, end: u64) {
    let add = plan(broker, end);
    assert_eq!(commit(broker, PackOperation::Add(add)), Outcome::Recorded);
}

pub(crate) fn trim(broker: &mut Broker, upto: u64) -> Outcome {
    broker.apply(Operation::Trim { channel: topic(broker).id(), upto })
}

/// Returns a broker with the packs 1..11, 11..21 and 21..31, and ten unpacked events.
pub(crate) fn packed() -> Broker {
    let mut broker = filled(Feature::Packs.level(), 40);
    [11, 21, 31].into_iter().for_each(|end| pack(&mut broker, end));
    broker
}

/// Returns the topic's start, its first unpacked sequence, and its numbers of events and of packs.
pub(crate) fn figures(broker: &Broker) -> [u64; 4] {
    let topic = topic(broker);
    [topic.start(), topic.first_unpacked(), topic.waiting(), topic.packs().list().len() as u64]
}

#[test]
fn a_pack_keeps_its_events_in_the_channel_and_settles_none_for_subscribers() {
    let mut broker = filled(Feature::Packs.level(), 40);
    let before = (topic(&broker).waiting_bytes(), *topic(&broker).totals());

    let (_, effects) = broker.apply_all(&with_parts(PackOperation::Add(plan(&broker, 41))));

    assert_eq!(figures(&broker), [1, 41, 40, 1]);
    assert_eq!((topic(&broker).waiting_bytes(), *topic(&broker).totals()), before);
    assert_eq!((topic(&broker).first_sequence(), topic(&broker).last_sequence()), (Some(1), Some(40)));
    assert!(!topic(&broker).is_empty());
    assert!(!effects.iter().any(|effect| matches!(effect, Effect::Settled { .. })), "{effects:?}");
}

#[test]
fn a_pack_needs_its_level_and_all_its_parts() {
    let mut broker = filled(Feature::WorkControl.level(), 10);
    let add = PackOperation::Add(plan(&broker, 11));
    assert_eq!(commit(&mut broker, add.clone()), MALFORMED);
    broker.apply(Operation::Raise { level: Feature::Packs.level() });

    let operations = with_parts(add);
    let with_a_tick = [&operations[..3], &[Operation::Tick]].concat();
    for incomplete in [&operations[..1], &operations[..3], &operations[1..], &with_a_tick] {
        assert_eq!(broker.apply_all(incomplete).0, vec![MALFORMED; incomplete.len()]);
    }
    assert_eq!(figures(&broker), [1, 1, 10, 0]);
}

#[test]
fn a_repeated_or_overlapping_pack_is_rejected_even_after_the_first_is_trimmed() {
    let mut broker = filled(Feature::Packs.level(), 40);
    let [shorter, first, longer] = [6, 11, 21].map(|end| PackOperation::Add(plan(&broker, end)));
    assert_eq!(commit(&mut broker, first.clone()), Outcome::Recorded);

    for upto in [0, 10] {
        trim(&mut broker, upto);
        for stale in [&shorter, &first, &longer] {
            assert_eq!(commit(&mut broker, stale.clone()), CONFLICT);
        }
    }
    assert_eq!(figures(&broker), [11, 11, 30, 0]);
}

#[test]
fn a_pack_for_a_deleted_topic_or_for_events_that_do_not_exist_is_rejected() {
    let mut broker = filled(Feature::Packs.level(), 10);
    let add = plan(&broker, 11);
    let beyond = AddPack { shares: vec![PackShare { end: 12, ..add.shares[0] }], ..add.clone() };
    assert_eq!(commit(&mut broker, PackOperation::Add(beyond)), MALFORMED);

    let queue = broker.publish("q", &[1; 10]);
    let foreign = AddPack { shares: vec![add.shares[0], PackShare { channel: queue, ..add.shares[0] }], ..add.clone() };
    assert_eq!(commit(&mut broker, PackOperation::Add(foreign)), Outcome::Rejected(OperationError::UnknownPartition));

    broker.apply(Operation::Delete { kind: Kind::EventsStore, channel: name("t") });
    set_topic(&mut broker, "t", Some(1), None);
    append(&mut broker, 0, 10, None).unwrap();
    assert_eq!(commit(&mut broker, PackOperation::Add(add)), CONFLICT);
}

#[test]
fn events_that_are_trimmed_between_planning_and_applying_stay_trimmed() {
    for (upto, outcome, expected) in [(4, Outcome::Recorded, [5, 11, 16, 1]), (10, CONFLICT, [11, 11, 10, 0])] {
        let mut broker = filled(Feature::Packs.level(), 20);
        let add = plan(&broker, 11);
        trim(&mut broker, upto);

        assert_eq!(commit(&mut broker, PackOperation::Add(add)), outcome);
        assert_eq!(figures(&broker), expected);
    }

    for (upto, outcome, expected) in [(4, Outcome::Recorded, [5, 31, 36, 2]), (10, CONFLICT, [11, 31, 30, 2])] {
        let mut broker = packed();
        let merge = plan_rewrite(&broker, 0..2, 0);
        trim(&mut broker, upto);

        assert_eq!(commit(&mut broker, PackOperation::Replace(merge)), outcome);
        assert_eq!(figures(&broker), expected);
    }
}

#[test]
fn a_trim_counts_packed_events_and_drops_a_pack_with_its_last_event() {
    let mut broker = packed();

    for (upto, count, expected) in [(9, 9, [10, 31, 31, 3]), (10, 1, [11, 31, 30, 2]), (35, 25, [36, 36, 5, 0])] {
        assert_eq!(trim(&mut broker, upto), Outcome::Trimmed { count });
        restart(&mut broker);
        assert_eq!(figures(&broker), expected);
    }
    assert_eq!((topic(&broker).packs().stored_bytes(), topic(&broker).packs().size()), (0, Size::default()));
}

#[test]
fn a_rewrite_needs_the_same_neighboring_packs_and_the_same_configuration() {
    let mut broker = packed();
    let compaction = ReplacePacks { revision: Some(0), ..plan_rewrite(&broker, 0..2, 15) };
    let overlapping = plan_rewrite(&broker, 1..3, 0);
    let mut with_a_hole = plan_rewrite(&broker, 0..3, 0);
    with_a_hole.replaced.remove(1);
    let mut too_wide = plan_rewrite(&broker, 0..3, 0);
    too_wide.replaced.pop();

    assert_eq!(commit(&mut broker, PackOperation::Replace(with_a_hole)), CONFLICT);
    assert_eq!(commit(&mut broker, PackOperation::Replace(too_wide)), MALFORMED);
    assert_eq!(commit(&mut broker, PackOperation::Replace(compaction.clone())), Outcome::Recorded);
    assert_eq!(commit(&mut broker, PackOperation::Replace(compaction)), CONFLICT);
    assert_eq!(commit(&mut broker, PackOperation::Replace(overlapping)), CONFLICT);
    assert_eq!((figures(&broker), topic(&broker).packs().compacted()), ([1, 31, 25, 2], 15));

    let reconfigured = ReplacePacks { revision: Some(0), ..plan_rewrite(&broker, 1..2, 1) };
    set_topic(&mut broker, "t", None, Some("{}"));
    assert_eq!(commit(&mut broker, PackOperation::Replace(reconfigured)), CONFLICT);
}

#[test]
fn the_clean_point_stays_among_the_packed_events_and_is_part_of_the_digest() {
    let digest_after = |sequence, expected| {
        let mut broker = packed();
        let point = CleanPoint { sequence, key_source: 1 };
        let operation = PackOperation::SetCleanPoint { topic: topic(&broker).id(), point };

        assert_eq!(commit(&mut broker, operation), expected);
        assert_eq!(topic(&broker).packs().clean_point() == point, expected == Outcome::Recorded);
        broker.state.digest()
    };

    assert_ne!(digest_after(30, Outcome::Recorded), digest_after(31, Outcome::Recorded));
    digest_after(32, CONFLICT);
}

#[test]
fn the_walk_lists_packs_in_log_order_instead_of_their_events() {
    let mut broker = packed();
    let rewrite = plan_rewrite(&broker, 0..1, 1);
    commit(&mut broker, PackOperation::Replace(rewrite));

    let packs = topic(&broker).packs().list();
    let expected = [1, 2, 0].map(|index| (packs[index].body, PARTS));
    let ranges = broker.state.snapshot().referenced().all().unwrap();
    let listed: Vec<_> =
        ranges.iter().map(|range| (Reference::new(range.entry, range.first_part), range.count)).collect();
    assert_eq!(listed, [&[(body_of(topic(&broker), 31), 10)], &expected[..]].concat());
    assert_eq!(broker.state.snapshot().bodies(), 19);

    broker.apply(Operation::Delete { kind: Kind::EventsStore, channel: name("t") });
    assert_eq!(broker.state.snapshot().referenced().all().unwrap(), []);
}

/// Returns a broker whose topic has grown to two partitions, and has a pack from before that and one from after.
fn grown() -> Broker {
    let mut broker = filled(Feature::Packs.level(), 10);
    let unsplit = plan(&broker, 11);
    set_topic(&mut broker, "t", Some(2), None);
    append(&mut broker, 0, 5, None).unwrap();
    append(&mut broker, 1, 7, None).unwrap();

    assert_eq!(commit(&mut broker, PackOperation::Add(unsplit)), Outcome::Recorded);
    pack(&mut broker, 23);
    broker
}

#[test]
fn a_pack_stays_referenced_while_only_a_partition_retains_its_events() {
    let mut broker = grown();
    let id = topic(&broker).id();

    assert_eq!(
        broker.apply(KafkaOperation::TrimAfterSplit { topic: id, upto: 20 }.into()),
        Outcome::Trimmed { count: 10 }
    );
    restart(&mut broker);
    assert_eq!(topic(&broker).packs().retained(1..23), [1..11, 21..23]);

    trim(&mut broker, u64::MAX);
    restart(&mut broker);
    let offsets: Vec<_> =
        broker.state.kafka().partitions(topic(&broker)).map(|partition| partition.offsets()).collect();
    assert_eq!(offsets, [10..15, 0..7]);
    assert_eq!(broker.state.snapshot().referenced().all().unwrap().len(), 2);
}

/// Returns a state with partitions, packs, objects and unpacked events, and batches that it accepts.
fn state_and_batches() -> (State, Vec<Vec<Bytes>>) {
    let mut broker = grown();
    append(&mut broker, 0, 2, None).unwrap();
    pack(&mut broker, 25);
    append(&mut broker, 1, 7, None).unwrap();
    let id = topic(&broker).id();

    broker.apply(Operation::Raise { level: Feature::Offloading.level() });
    begin(&mut broker, 1, 0..1);
    let finished = begin(&mut broker, 2, 0..1);
    assert_eq!(commit(&mut broker, finished), Outcome::Recorded);
    commit(&mut broker, PackOperation::AbandonUploads { before: 2 });

    let batches = [
        with_parts(begin(&mut broker, 3, 2..3)),
        with_parts(PackOperation::Add(plan(&broker, 32))),
        with_parts(PackOperation::Replace(plan_rewrite(&broker, 0..2, 3))),
        with_parts(PackOperation::SetCleanPoint { topic: id, point: CleanPoint { sequence: 9, key_source: 1 } }),
        vec![KafkaOperation::TrimAfterSplit { topic: id, upto: 14 }.into(), Operation::Trim { channel: id, upto: 3 }],
    ];

    (broker.state, batches.map(|batch| batch.iter().map(Operation::to_bytes).collect()).into())
}

/// Runs the queries of retention and of readers, and checks that the state survives a snapshot.
fn check_works(state: &State) {
    for topic in state.channels(Kind::EventsStore) {
        for channel in state.kafka().partition_channels(topic).chain([topic]) {
            let pieces = channel.packs().pieces(2..u64::MAX).chain(channel.unpacked_pieces(2..u64::MAX)).count();
            std::hint::black_box((
                pieces,
                channel.may_exceed(5),
                channel.waiting_after(4),
                channel.packs().plan(2..u64::MAX, 7, 7),
            ));
        }
    }

    state.snapshot().referenced().all().ok();
    assert_eq!(State::restore([snapshot_bytes(state).into()]).unwrap().digest(), state.digest());
}

#[test]
fn corrupt_operations_on_packs_leave_a_working_state() {
    let (original, batches) = state_and_batches();
    let mut random = Random::new(4);

    for _ in 0..2_000 {
        let mut state = original.clone();
        for mut batch in batches.clone() {
            batch[0] = corrupt(&mut random, &batch[0]);
            apply(&mut state, &batch);
        }
        check_works(&state);
    }
}

#[test]
fn a_corrupt_snapshot_with_packs_is_rejected_or_gives_a_working_state() {
    let (original, batches) = state_and_batches();
    let bytes = snapshot_bytes(&original);
    let mut accepted = 0;

    for (_, mut state) in restored_after_bit_flips(&bytes) {
        accepted += 1;
        batches.iter().for_each(|batch| apply(&mut state, batch));
        check_works(&state);
    }
    assert!(accepted > 100, "only {accepted} corrupted snapshots were accepted");
}

//! Tests the operations behind Kafka's topics, producers and groups.

use bytes::Bytes;
use kubemq_broker::limits::{
    MAX_COMMIT_METADATA_BYTES, MAX_GROUP_MEMBERS, MAX_GROUP_RECORD_BYTES, MAX_GROUP_STATE_BYTES, MAX_GROUPS,
    MAX_PRODUCER_STATES, MAX_STORED_GROUPS, MAX_STORED_MEMBER_BYTES, MAX_TOPIC_DOCUMENTS,
};
use kubemq_broker::{
    Append, BatchCodec, BatchId, Channel, ChannelId, Feature, Group, KafkaOperation, Kind, Operation, OperationError,
    Outcome, PublishOptions, RecordOptions, SetCursor, SetTopic, Start, SubscriberKey,
};

use crate::common::Random;
use crate::operations::{Broker, name, restored};

fn raised() -> Broker {
    Broker::at_level(Feature::Kafka.level())
}

/// Replaces the state with its snapshot, which must be equal.
pub(crate) fn restart(broker: &mut Broker) {
    let restored = restored(&broker.state);
    assert_eq!((restored.digest(), restored.index_bytes()), (broker.state.digest(), broker.state.index_bytes()));
    assert_eq!(restored.kafka().offset_bytes(), broker.state.kafka().offset_bytes());
    broker.state = restored;
}

pub(crate) fn event(channel: &str, record: Option<RecordOptions>) -> Operation {
    let options = record.map(|record| Box::new(PublishOptions { record: Some(record), ..PublishOptions::default() }));
    let channel = name(channel);
    Operation::Publish { kind: Kind::EventsStore, channel, delay_ms: 0, expiration_ms: 0, options, message: "e".into() }
}

pub(crate) fn id_of(broker: &Broker, topic: &str) -> Option<ChannelId> {
    broker.state.channel(Kind::EventsStore, topic).map(Channel::id)
}

pub(crate) fn set_topic(
    broker: &mut Broker,
    topic: &str,
    partitions: Option<u16>,
    document: Option<&'static str>,
) -> Outcome {
    let revision = broker.state.documents().revision(&format!("topics/{topic}"));
    let document = document.map(|content| (revision, Bytes::from(content)));
    let followers = partitions.unwrap_or(0);
    let change =
        SetTopic { name: name(topic), id: id_of(broker, topic), partitions, document, mirror: None, followers };
    let mut operations = vec![KafkaOperation::SetTopic(change).into()];
    operations.extend(vec![Operation::Tick; followers.into()]);
    broker.apply_all(&operations).0[0]
}

/// Returns a broker with the topic `t`.
pub(crate) fn with_topic(level: u32, partitions: u16) -> Broker {
    let mut broker = Broker::at_level(level);
    set_topic(&mut broker, "t", Some(partitions), None);
    broker
}

/// Returns the head of an uncompressed batch without a producer or a timestamp.
pub(crate) fn plain_head(topic: ChannelId, partition: u16, count: u16) -> Append {
    Append {
        topic,
        partition,
        count,
        whole_bytes: None,
        timestamp_ms: None,
        id: None,
        codec: None,
        is_transactional: false,
        applied: 0,
    }
}

pub(crate) fn batch(topic: ChannelId, partition: u16, count: u16, id: Option<BatchId>) -> Vec<Operation> {
    let append = KafkaOperation::Append(Append { timestamp_ms: Some(5), id, ..plain_head(topic, partition, count) });
    std::iter::once(append.into()).chain(vec![event("t", None); count.into()]).collect()
}

/// Appends to the topic `t`. Returns the first sequence, and whether the batch was stored now.
pub(crate) fn append(
    broker: &mut Broker,
    partition: u16,
    count: u16,
    id: Option<BatchId>,
) -> Result<(u64, bool), OperationError> {
    let (outcomes, _) = broker.apply_all(&batch(id_of(broker, "t").unwrap_or_default(), partition, count, id));
    assert_eq!(outcomes.len(), 1 + usize::from(count));
    match outcomes[0] {
        Outcome::Stored { sequence, .. } => Ok((sequence, true)),
        Outcome::AlreadyAppended { sequence, .. } => Ok((sequence, false)),
        Outcome::Rejected(error) => Err(error),
        other => panic!("{other:?}"),
    }
}

fn id(producer: u64, epoch: u16, sequence: u32) -> Option<BatchId> {
    Some(BatchId { producer, epoch, sequence })
}

pub(crate) fn offsets(broker: &Broker) -> Vec<(u64, u64)> {
    let partitions = broker.state.kafka().partitions(broker.state.kafka().topic("t").unwrap());
    partitions.map(|partition| (partition.offsets().start, partition.offsets().end)).collect()
}

pub(crate) fn commit(broker: &mut Broker, group: &str, partition: u16, offset: u64, metadata: &str) -> Outcome {
    let epoch = broker.state.kafka().groups().epoch();
    let topic = id_of(broker, "t").unwrap_or_default();
    let commit =
        SetCursor { epoch, topic, partition, group: name(group), offset, metadata: metadata.to_owned(), sender: None };
    broker.apply(KafkaOperation::SetCursor(commit).into())
}

pub(crate) fn committed(broker: &Broker, group: &str, partition: u16) -> Option<(u64, String)> {
    let partition = broker.state.kafka().partition(broker.state.kafka().topic("t")?, partition)?;
    partition.committed(&key(group)).map(|(offset, metadata)| (offset, metadata.to_owned()))
}

pub(crate) fn key(group: &str) -> SubscriberKey {
    SubscriberKey::group(&name(group))
}

pub(crate) fn set_group(group: &str, members: Option<Vec<Bytes>>) -> Operation {
    let state = members.map(|members| Group { header: "h".into(), topics: vec!["t".to_owned()], members });
    KafkaOperation::SetGroup { epoch: 0, name: name(group), group: state }.into()
}

fn rejected(error: OperationError) -> Outcome {
    Outcome::Rejected(error)
}

#[test]
fn nothing_of_kafka_applies_below_level_5() {
    let mut broker = Broker::at_level(Feature::Rules.level());
    broker.apply(event("t", None));
    let malformed = rejected(OperationError::Malformed);
    assert_eq!(append(&mut broker, 0, 2, None), Err(OperationError::Malformed));
    assert_eq!(set_topic(&mut broker, "t", Some(2), None), malformed);
    assert_eq!(broker.apply(event("t", Some(RecordOptions::default()))), malformed);
    assert_eq!(offsets(&broker), [(0, 1)], "the publishes of a rejected batch are skipped");
}

#[test]
fn a_batch_is_stored_once_and_in_order() {
    let mut broker = with_topic(Feature::Kafka.level(), 1);
    let out_of_order = Err(OperationError::OutOfOrderSequence);
    assert_eq!(append(&mut broker, 0, 2, id(7, 1, 2)), out_of_order, "the first batch is missing");
    for number in 0..6 {
        assert_eq!(append(&mut broker, 0, 2, id(7, 1, 2 * number)), Ok((1 + 2 * u64::from(number), true)));
    }
    restart(&mut broker);
    for (count, id, expected) in [
        (2, id(7, 1, 2), Ok((3, false))),
        (2, id(7, 1, 10), Ok((11, false))),
        (2, id(7, 1, 0), out_of_order),
        (3, id(7, 1, 10), out_of_order),
        (2, id(7, 1, 13), out_of_order),
        (2, id(7, 0, 12), Err(OperationError::StaleProducerEpoch)),
        (2, id(7, 2, 12), out_of_order),
        (2, id(7, 2, 0), Ok((13, true))),
        (2, id(7, 2, 10), out_of_order),
        (1, id(8, 0, 0), Ok((15, true))),
        (1, None, Ok((16, true))),
    ] {
        assert_eq!(append(&mut broker, 0, count, id), expected, "{id:?}");
    }
    assert_eq!(offsets(&broker), [(0, 16)]);
    assert_eq!(append(&mut broker, 1, 1, None), Err(OperationError::UnknownPartition));
}

#[test]
fn the_parts_of_a_batch_are_remembered_from_level_6() {
    let retries = [
        (Feature::Kafka.level(), Err(OperationError::OutOfOrderSequence)),
        (kubemq_broker::Feature::KafkaBatches.level(), Ok((60_001, false))),
    ];
    for (level, expected) in retries {
        let mut broker = with_topic(level, 1);

        append(&mut broker, 0, 60_000, id(7, 0, 0)).unwrap();
        for sequence in 60_000..60_006 {
            append(&mut broker, 0, 1, id(7, 0, sequence)).unwrap();
        }
        restart(&mut broker);

        assert_eq!(append(&mut broker, 0, 1, id(7, 0, 60_000)), expected);
    }
}

#[test]
fn a_forgotten_producer_continues_at_any_sequence_and_wraps() {
    let mut broker = with_topic(Feature::Kafka.level(), 1);
    let new_id = |broker: &mut Broker, min| broker.apply(KafkaOperation::NewProducer { min }.into());
    assert_eq!([new_id(&mut broker, 50), new_id(&mut broker, 3)], [50, 51].map(|id| Outcome::ProducerId { id }));
    append(&mut broker, 0, 1, id(50, 0, 0)).unwrap();
    let before = broker.state.time() + 1;
    append(&mut broker, 0, 1, id(51, 0, 0)).unwrap();
    broker.apply(KafkaOperation::ForgetProducers { before }.into());
    restart(&mut broker);
    assert_eq!(append(&mut broker, 0, 1, id(51, 0, 0)), Ok((2, false)));
    assert_eq!(append(&mut broker, 0, 1, id(52, 0, 9)), Err(OperationError::OutOfOrderSequence));
    assert_eq!(append(&mut broker, 0, 3, id(50, 0, (1 << 31) - 2)), Ok((3, true)));
    assert_eq!(append(&mut broker, 0, 1, id(50, 0, 1)), Ok((6, true)));
}

#[test]
fn the_oldest_producer_state_is_evicted_at_the_limit() {
    let mut broker = with_topic(Feature::Kafka.level(), 1);
    let topic = id_of(&broker, "t").unwrap();
    let producers: Vec<u64> = (0..=MAX_PRODUCER_STATES as u64).collect();
    for some in producers.chunks(25_000) {
        broker.apply_all(&some.iter().flat_map(|producer| batch(topic, 0, 1, id(*producer, 0, 0))).collect::<Vec<_>>());
    }
    assert_eq!(append(&mut broker, 0, 1, id(1, 0, 0)), Ok((2, false)));
    assert!(append(&mut broker, 0, 1, id(0, 0, 0)).unwrap().1);
}

#[test]
fn a_batch_with_anything_but_events_is_rejected_whole() {
    let mut broker = with_topic(Feature::Kafka.level(), 1);
    let mut operations = batch(id_of(&broker, "t").unwrap(), 0, 3, None);
    assert_eq!(Operation::followers(&operations[0].to_bytes()), 3);
    let malformed = rejected(OperationError::Malformed);
    assert_eq!(broker.apply_all(&operations[..3]).0, [malformed; 3]);
    operations[3] = Operation::Delete { kind: Kind::EventsStore, channel: name("t") };
    assert_eq!(broker.apply_all(&operations).0, [malformed; 4]);
    assert_eq!(offsets(&broker), [(0, 0)]);
}

#[test]
fn partition_0_continues_a_topic_that_grows() {
    let mut broker = with_topic(Feature::Kafka.level(), 1);
    append(&mut broker, 0, 4, id(1, 0, 0)).unwrap();
    commit(&mut broker, "kafka", 0, 2, "m");
    broker.apply(Operation::OpenCursor { channel: name("t"), subscriber: key("native"), start: Start::At(4) });
    assert_eq!(committed(&broker, "native", 0), Some((3, String::new())));
    set_topic(&mut broker, "t", Some(3), None);
    restart(&mut broker);
    assert_eq!(committed(&broker, "kafka", 0), Some((2, "m".to_owned())));
    assert_eq!(committed(&broker, "native", 0), None);
    let topic = broker.state.kafka().topic("t").unwrap();
    assert_eq!((topic.cursor(&key("kafka")), topic.cursor(&key("native"))), (None, Some(3)));
    assert_eq!(append(&mut broker, 0, 4, id(1, 0, 0)), Ok((1, false)));
    assert_eq!(append(&mut broker, 2, 2, id(1, 0, 0)), Ok((1, true)));
    assert_eq!(append(&mut broker, 0, 1, id(1, 0, 4)), Ok((5, true)));
    broker.apply_all(&[event("t", None), event("t", Some(RecordOptions { partition: 7, timestamp_ms: None }))]);
    assert_eq!(offsets(&broker), [(0, 6), (0, 1), (0, 2)]);
    assert_eq!(broker.state.kafka().topic("t").unwrap().waiting(), 9);
    broker.apply(Operation::Trim { channel: id_of(&broker, "t").unwrap(), upto: 3 });
    assert_eq!(offsets(&broker)[0], (3, 6));
    broker.apply(Operation::Trim { channel: id_of(&broker, "t~0").unwrap(), upto: 5 });
    assert_eq!(offsets(&broker)[0], (5, 6));
}

#[test]
fn a_topic_is_changed_whole_or_not_at_all() {
    let mut broker = raised();
    broker.apply(event("taken~2", None));
    assert_eq!(set_topic(&mut broker, "taken", Some(3), Some("{}")), rejected(OperationError::Name));
    broker.apply(Operation::LimitChannels { channels: 4 });
    assert_eq!(set_topic(&mut broker, "t", Some(3), Some("{}")), rejected(OperationError::TooManyChannels));
    assert_eq!((broker.state.channel_count(), broker.state.documents().list("").count()), (1, 0));
    assert!(matches!(set_topic(&mut broker, "t", Some(2), Some("{}")), Outcome::Created { new: true, .. }));
    assert_eq!(set_topic(&mut broker, "t", Some(2), None), rejected(OperationError::PartitionCount));
    assert_eq!(set_topic(&mut broker, "t~1", Some(2), None), rejected(OperationError::Name));
    let again = SetTopic { name: name("t"), id: None, partitions: Some(1), document: None, mirror: None, followers: 1 };
    let (outcomes, _) = broker.apply_all(&[KafkaOperation::SetTopic(again).into(), event("t", None)]);
    assert_eq!(outcomes, [rejected(OperationError::Conflict); 2]);
    let names = ["t~1", "t~2", "t~01", "taken~2"].map(|channel| broker.state.documents().topic_of(channel));
    assert_eq!(names, ["t", "t~2", "t~01", "taken~2"]);
}

#[test]
fn a_partition_replaces_a_channel_that_only_a_subscriber_has_created() {
    let mut broker = raised();
    broker.apply(Operation::OpenCursor { channel: name("t~1"), subscriber: key("g"), start: Start::First });
    broker.apply(Operation::Create { kind: Kind::EventsStore, channel: name("t~2") });
    assert_eq!(set_topic(&mut broker, "t", Some(3), None), rejected(OperationError::Name));
    assert!(matches!(set_topic(&mut broker, "t", Some(2), None), Outcome::Created { new: true, .. }));
    append(&mut broker, 1, 2, None).unwrap();
    restart(&mut broker);
    assert_eq!(offsets(&broker), [(0, 0), (0, 2)]);
}

#[test]
fn topic_documents_are_bounded() {
    let mut broker = raised();
    let put = |number| Operation::Put { name: name(&format!("topics/{number}")), revision: None, value: "{}".into() };
    broker.apply_all(&(0..MAX_TOPIC_DOCUMENTS).map(put).collect::<Vec<_>>());
    assert_eq!(set_topic(&mut broker, "t", Some(1), Some("{}")), rejected(OperationError::CatalogFull));
    assert!(matches!(set_topic(&mut broker, "t", Some(1), None), Outcome::Created { .. }));
}

#[test]
fn a_partition_is_written_and_deleted_only_through_its_topic() {
    let mut broker = raised();
    set_topic(&mut broker, "t", Some(2), Some("{}"));
    append(&mut broker, 1, 1, id(1, 0, 0)).unwrap();
    let delete = |channel| Operation::Delete { kind: Kind::EventsStore, channel: name(channel) };
    let is_partition = rejected(OperationError::IsPartition);
    assert_eq!(broker.apply_all(&[event("t~1", None), delete("t~1")]).0, [is_partition; 2]);
    let routed = [Operation::AllOrNone { count: 2 }, event("other", None), event("t~0", None)];
    assert_eq!(broker.apply_all(&routed).0, [is_partition; 3]);
    assert_eq!(broker.state.channels(Kind::EventsStore).count(), 1);
    assert_eq!(broker.state.idle(ChannelId(0), u64::MAX, 10).0, []);
    broker.apply(delete("t"));
    let state = &broker.state;
    assert_eq!(
        (state.channel_count(), state.kafka().oldest_producer_use(), state.documents().get("topics/t")),
        (0, None, None)
    );
    assert!(matches!(broker.apply(event("t~1", None)), Outcome::Stored { .. }));
}

#[test]
fn a_commit_moves_either_way_and_voids_native_progress() {
    let mut broker = raised();
    broker.apply_all(&vec![event("t", None); 5]);
    let channel = id_of(&broker, "t").unwrap();
    let open = Operation::OpenCursor { channel: name("t"), subscriber: key("g"), start: Start::First };
    broker.apply(open.clone());
    assert_eq!(commit(&mut broker, "g", 0, 9, "beyond"), Outcome::Advanced { after: 5 });
    restart(&mut broker);
    assert_eq!(committed(&broker, "g", 0), Some((9, "beyond".to_owned())));
    commit(&mut broker, "g", 0, 1, "back");
    broker.apply(Operation::MoveCursor { channel, subscriber: key("g"), after: 4, events: 4, bytes: 4, generation: 0 });
    assert_eq!(committed(&broker, "g", 0), Some((1, "back".to_owned())));
    assert_eq!(broker.apply(open), Outcome::Opened { channel, after: 1 });
    assert_eq!(committed(&broker, "g", 0), Some((1, String::new())));
    assert!(broker.state.kafka().topic("t").unwrap().is_explicit());
    let too_long = "m".repeat(MAX_COMMIT_METADATA_BYTES + 1);
    assert_eq!(commit(&mut broker, "g", 0, 1, &too_long), rejected(OperationError::Malformed));
}

#[test]
fn the_writes_of_an_earlier_coordinator_are_rejected() {
    let mut broker = with_topic(Feature::Kafka.level(), 1);
    let fenced = rejected(OperationError::Fenced);
    let begin = |epoch| Operation::from(KafkaOperation::NewCoordinator { epoch });
    assert_eq!(
        broker.apply_all(&[begin(1), begin(1), begin(0), begin(3)]).0,
        [Outcome::Recorded, fenced, fenced, fenced]
    );
    restart(&mut broker);
    let topic = id_of(&broker, "t").unwrap();
    let late =
        SetCursor { epoch: 0, topic, partition: 0, group: name("g"), offset: 0, metadata: String::new(), sender: None };
    assert_eq!(broker.apply_all(&[KafkaOperation::SetCursor(late).into(), set_group("g", None)]).0, [fenced; 2]);
}

#[test]
fn the_offsets_of_a_group_with_members_are_neither_reset_nor_expired() {
    let mut broker = with_topic(Feature::Kafka.level(), 2);
    commit(&mut broker, "g", 1, 0, "");
    commit(&mut broker, "idle", 1, 0, "");
    broker.apply(set_group("g", Some(vec!["member".into()])));
    restart(&mut broker);
    let channel = id_of(&broker, "t~1").unwrap();
    let reset = Operation::ResetCursor { channel, subscriber: key("g"), to: None };
    let open = Operation::OpenCursor { channel: name("t"), subscriber: key("g"), start: Start::First };
    assert_eq!(broker.apply_all(&[reset, open]).0, [rejected(OperationError::HasKafkaMembers); 2]);
    let expire = |before| Operation::RemoveStaleCursors { channel, before };
    assert_eq!(broker.apply(expire(broker.state.time())), Outcome::CursorsRemoved { count: 1 });
    broker.apply(set_group("g", Some(Vec::new())));
    let emptied_at = broker.state.time();
    assert_eq!(broker.apply(expire(emptied_at)), Outcome::CursorsRemoved { count: 0 });
    restart(&mut broker);
    assert_eq!((committed(&broker, "g", 1).is_some(), committed(&broker, "idle", 1)), (true, None));
    broker.apply(Operation::OpenCursor { channel: name("native"), subscriber: key("g"), start: Start::First });
    assert_eq!(broker.apply(set_group("g", None)), Outcome::CursorsRemoved { count: 1 });
    assert!(broker.state.kafka().topic("native").unwrap().cursor(&key("g")).is_some());
}

#[test]
fn stored_groups_are_bounded() {
    let mut broker = raised();
    let full = rejected(OperationError::GroupLimit);
    let largest = Bytes::from(vec![7; MAX_GROUP_RECORD_BYTES]);
    assert_eq!(broker.apply(set_group("g", Some(vec![vec![7; MAX_STORED_MEMBER_BYTES + 1].into()]))), full);
    let in_parts: Vec<u8> = (0..=250).cycle().take(MAX_STORED_MEMBER_BYTES).collect();
    let members = vec![Bytes::from(in_parts), Bytes::new(), largest.clone()];
    assert_eq!(broker.apply(set_group("g", Some(members.clone()))), Outcome::Recorded);
    restart(&mut broker);
    assert!(broker.state.kafka().groups().get("g").unwrap().members == members);
    assert_eq!(broker.apply(set_group("g", Some(vec![largest.clone(); 2]))), Outcome::Recorded);
    restart(&mut broker);
    let members = 50;
    let groups = MAX_GROUP_STATE_BYTES / MAX_GROUP_RECORD_BYTES / members;
    let mut large =
        |number: usize| broker.apply(set_group(&format!("large-{number}"), Some(vec![largest.clone(); members])));
    assert!((0..groups).all(|number| large(number) == Outcome::Recorded));
    assert_eq!(large(groups), full);
    let too_many = set_group("g", Some(vec![Bytes::new(); MAX_GROUP_MEMBERS + 1]));
    assert_eq!(broker.apply(too_many), rejected(OperationError::Malformed));
    let empty: Vec<Operation> =
        (0..MAX_GROUPS).map(|number| set_group(&number.to_string(), Some(Vec::new()))).collect();
    assert_eq!(broker.apply_all(&empty).0.last(), Some(&full));
    assert_eq!(broker.state.kafka().groups().iter().count(), MAX_GROUPS);
}

#[test]
fn level_6_stores_more_empty_groups() {
    let mut broker = raised();
    broker.apply(Operation::Raise { level: kubemq_broker::Feature::KafkaBatches.level() });
    let empty = |number: usize| set_group(&number.to_string(), Some(Vec::new()));

    for first in (0..MAX_STORED_GROUPS).step_by(MAX_GROUPS) {
        broker.apply_all(&(first..first + MAX_GROUPS).map(empty).collect::<Vec<_>>());
    }
    restart(&mut broker);

    assert_eq!(broker.state.kafka().groups().count(), MAX_STORED_GROUPS);
    assert_eq!(broker.apply(empty(MAX_STORED_GROUPS)), rejected(OperationError::GroupLimit));
    assert_eq!(broker.apply(empty(0)), Outcome::Recorded);
}

/// One replica restarts often and the other never, so that anything that a snapshot lacks makes them differ.
#[test]
fn random_kafka_operations_survive_snapshots_and_index_each_event_once() {
    for seed in 0..12 {
        let mut replicas = [raised(), raised()];
        for step in 0..400 {
            let outcomes = replicas.each_mut().map(|broker| random_step(broker, &mut Random::new(seed << 16 | step)));
            assert_eq!(outcomes[0], outcomes[1], "seed {seed}, step {step}");
            if step % 7 == 0 {
                restart(&mut replicas[0]);
                assert_eq!(replicas[0].state.digest(), replicas[1].state.digest(), "seed {seed}, step {step}");
            }
            if let Some(topic) = replicas[0].state.kafka().topic("t") {
                let records: u64 = offsets(&replicas[0]).iter().map(|(_, end)| end).sum();
                assert_eq!(records, topic.next_sequence() - 1, "seed {seed}, step {step}");
            }
        }
    }
}

fn random_step(broker: &mut Broker, random: &mut Random) -> String {
    let partition = random.below(4) as u16;
    let group = *random.pick(&["a", "b"]);
    let channel_name = *random.pick(&["t", "t", "t~0", "t~1"]);
    let channel = id_of(broker, channel_name).unwrap_or_default();
    let before = broker.state.time() - random.below(20_000_000_000);
    let operation = match random.below(40) {
        0..14 => {
            let id = id(1 + random.below(3), random.below(2) as u16, 2 * random.below(4) as u32);
            return format!("{:?}", append(broker, partition, 2, id.filter(|_| random.once_in(2))));
        }
        14..18 => return format!("{:?}", commit(broker, group, partition, random.below(30), "m")),
        18 => {
            return format!(
                "{:?}",
                set_topic(broker, "t", Some(partition + 1), *random.pick(&[None, Some("{}"), Some("")]))
            );
        }
        19..27 => event("t", Some(RecordOptions { partition: random.next() as u32, timestamp_ms: Some(before) })),
        27..30 => event("t", None),
        30 | 31 => Operation::Trim { channel, upto: random.below(60) },
        32 => Operation::OpenCursor { channel: name("t"), subscriber: key(group), start: Start::Last },
        33 => Operation::ResetCursor { channel, subscriber: key(group), to: random.once_in(2).then_some(Start::First) },
        34 => Operation::RemoveStaleCursors { channel, before },
        35 | 36 => set_group(group, random.once_in(2).then(|| vec![Bytes::from("m"); partition.into()])),
        37 => KafkaOperation::ForgetProducers { before }.into(),
        38 if random.once_in(3) => Operation::Delete { kind: Kind::EventsStore, channel: name(channel_name) },
        _ => KafkaOperation::NewProducer { min: 0 }.into(),
    };
    format!("{:?}", broker.apply(operation))
}

/// Appends two records to the topic `t`.
fn append_compressed(broker: &mut Broker, partition: u16, codec: BatchCodec) -> Outcome {
    let topic = id_of(broker, "t").unwrap();
    let append = Append { codec: Some(codec), ..plain_head(topic, partition, 2) };

    broker.apply_all(&[KafkaOperation::Append(append).into(), event("t", None), event("t", None)]).0[0]
}

#[test]
fn from_level_6_a_partition_remembers_its_last_compressed_batch() {
    let mut broker = with_topic(Feature::Kafka.level(), 1);
    assert_eq!(append_compressed(&mut broker, 0, BatchCodec::Gzip), rejected(OperationError::Malformed));

    broker.apply(Operation::Raise { level: Feature::KafkaBatches.level() });
    append_compressed(&mut broker, 0, BatchCodec::Gzip);
    append_compressed(&mut broker, 0, BatchCodec::Lz4);
    append(&mut broker, 0, 1, None).unwrap();
    set_topic(&mut broker, "t", Some(2), None);
    append_compressed(&mut broker, 1, BatchCodec::Zstd);
    restart(&mut broker);

    let codec =
        |channel, sequence| broker.state.channel(Kind::EventsStore, channel).unwrap().kafka().codec_from(sequence);
    assert_eq!([1, 4, 5].map(|sequence| codec("t", sequence)), [Some(BatchCodec::Lz4), Some(BatchCodec::Lz4), None]);
    assert_eq!(codec("t~0", 6), None);
    assert_eq!(codec("t~1", 1), Some(BatchCodec::Zstd));
}

#[test]
fn a_recreated_topic_has_a_higher_generation_and_other_topics_keep_theirs() {
    let mut broker = raised();
    let generation =
        |broker: &Broker, topic: &str| broker.state.kafka().topic_generation(id_of(broker, topic).unwrap());
    let recreate = |broker: &mut Broker, topic: &str| {
        broker.apply_all(&[Operation::Delete { kind: Kind::EventsStore, channel: name(topic) }, event(topic, None)]);
        restart(broker);
        generation(broker, topic)
    };

    broker.apply_all(&[event("t", None), event("old", None), event("kept", None)]);
    assert_eq!(recreate(&mut broker, "t"), 0, "an older release would not raise it");

    broker.apply(Operation::Raise { level: Feature::TopicEpochs.level() });
    assert_eq!(recreate(&mut broker, "t"), 1);
    assert_eq!(recreate(&mut broker, "old"), 1);
    assert_eq!([(); 3].map(|()| recreate(&mut broker, "t")), [2, 3, 4]);
    assert_eq!(["kept", "old"].map(|topic| generation(&broker, topic)), [0, 1]);
    assert_eq!(recreate(&mut broker, "old"), 4);
}

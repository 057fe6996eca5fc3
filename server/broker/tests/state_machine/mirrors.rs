//! Tests topics that keep the offsets of their source.

use bytes::Bytes;
use kubemq_broker::limits::MAX_COPIED_OFFSET;
use kubemq_broker::{
    CopyRecords, Feature, KafkaOperation, Kind, MoveMode, Operation, OperationError, Outcome, PackOperation,
    QuotaLimit, SetTopic,
};

use crate::common::Random;
use crate::kafka::{append, commit, event, id_of, offsets, restart, with_topic};
use crate::operations::{Broker, item, name};
use crate::packs::{MALFORMED, topic};
use crate::quotas;

fn set_mirror(broker: &mut Broker, is_mirror: bool) -> Outcome {
    let id = id_of(broker, "t");
    let change =
        SetTopic { name: name("t"), id, partitions: None, document: None, mirror: Some(is_mirror), followers: 0 };

    broker.apply(KafkaOperation::SetTopic(change).into())
}

fn with_mirror(partitions: u16) -> Broker {
    let mut broker = with_topic(Feature::Mirrors.level(), partitions);
    set_mirror(&mut broker, true);
    broker
}

fn head(from: u64, offset: u64, count: u16) -> CopyRecords {
    CopyRecords { from, offset, count, ..CopyRecords::default() }
}

fn with_records(head: CopyRecords) -> Vec<Operation> {
    let mut operations: Vec<Operation> = vec![KafkaOperation::CopyRecords(head).into()];
    match head.whole_bytes {
        Some(_) => operations.push(PackOperation::Part("b".into()).into()),
        None => operations.extend(vec![event("t", None); head.count.into()]),
    }
    operations
}

fn copy(broker: &mut Broker, head: CopyRecords) -> Outcome {
    let topic = id_of(broker, "t").unwrap();

    broker.apply_all(&with_records(CopyRecords { topic, ..head })).0[0]
}

#[test]
fn the_start_of_a_source_and_the_cutover_survive_a_restart_but_not_the_topic() {
    let mut broker = with_mirror(2);
    let id = id_of(&broker, "t").unwrap();
    let report =
        |broker: &mut Broker| broker.apply(KafkaOperation::SetSourceStarts { topic: id, starts: vec![3, 4, 5] }.into());
    let source = |broker: &Broker, partition| broker.state.kafka().mirror_source(topic(broker), partition);
    assert_eq!(report(&mut broker), MALFORMED);
    assert_eq!(source(&broker, 0), None);

    broker.apply(Operation::Raise { level: Feature::SourceStarts.level() });
    assert_eq!(source(&broker, 0).unwrap().start, 0);
    assert_eq!(report(&mut broker), Outcome::Recorded);
    copy(&mut broker, head(0, 7, 2));
    set_mirror(&mut broker, false);
    restart(&mut broker);

    assert_eq!(source(&broker, 0).unwrap().cutover.unwrap().end, 9);
    assert_eq!(source(&broker, 1).unwrap().start, 4);
    assert_eq!(source(&broker, 2), None);
    assert_eq!(report(&mut broker), Outcome::Rejected(OperationError::NotMirror));

    let deleted = topic(&broker).clone();
    broker.apply(Operation::Delete { kind: Kind::EventsStore, channel: name("t") });
    assert_eq!(broker.state.kafka().mirror_source(&deleted, 0), None);
}

/// What a partition should hold.
#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    start: u64,
    end: u64,
    records: Vec<u64>,
}

impl Model {
    fn of(broker: &Broker, partition: u16) -> Self {
        let partition = broker.state.kafka().partition(topic(broker), partition).unwrap();
        let mut records = Vec::new();
        let mut next = 1;
        while let Some(range) = partition.channel().next_range(next).found() {
            records.extend(range.sequences().map(|sequence| sequence - 1));
            next = range.sequences().end;
        }

        assert_eq!(partition.records_from(0), records.len() as u64, "a gap is no lag");
        Self { start: partition.offsets().start, end: partition.offsets().end, records }
    }

    fn copy(&mut self, copy: CopyRecords, time: u64) -> Outcome {
        if self.end < copy.from {
            return Outcome::Rejected(OperationError::OutOfOrderSequence);
        }
        if self.end > copy.offset {
            return Outcome::Advanced { after: self.end };
        }

        if self.end == 0 {
            self.start = copy.log_start.min(copy.offset);
        }
        self.end = copy.offset + u64::from(copy.count);
        self.records.extend(copy.offset..self.end);
        if copy.count == 0 {
            Outcome::Advanced { after: self.end }
        } else {
            Outcome::Stored { sequence: copy.offset + 1, time }
        }
    }
}

#[test]
fn random_copies_and_trims_agree_with_a_model_and_survive_restarts() {
    for seed in 0..8 {
        let mut random = Random::new(seed);
        let partitions = 1 + seed % 2;
        let mut broker = with_mirror(partitions as u16);
        let mut models = vec![Model::default(); partitions as usize];

        for _ in 0..400 {
            let partition = random.below(partitions) as u16;
            let model = &mut models[usize::from(partition)];
            let from = (model.end + random.below(4)).saturating_sub(2);
            let gap: u64 = *random.pick(&[0, 1, 2, 3, 1_024, 3_000, 1 << 40]);
            let count = random.below(4) as u16;
            let whole_bytes = (count > 0 && random.once_in(2)).then_some(u32::from(count));
            let log_start = random.below(2 * gap + 1);
            let head = CopyRecords { partition, log_start, whole_bytes, ..head(from, from + gap, count) };
            assert_eq!(copy(&mut broker, head), model.copy(head, broker.time), "seed {seed}");

            if !model.records.is_empty() && random.once_in(80) {
                let upto = random.pick(&model.records) + 1;
                let channel = broker.state.kafka().partition(topic(&broker), partition).unwrap().channel().id();
                broker.apply(Operation::Trim { channel, upto });
                model.start = upto;
                model.records.retain(|offset| *offset >= upto);
            }
            if random.once_in(10) {
                restart(&mut broker);
            }
            assert_eq!(Model::of(&broker, partition), *model, "seed {seed}");
        }
    }
}

#[test]
fn a_mirror_rejects_other_writers_until_its_cutover_and_copies_after_it() {
    let mut broker = with_mirror(2);
    copy(&mut broker, head(0, 7, 2));
    let from = broker.publish("q", &[1]);
    restart(&mut broker);

    let to = (Kind::EventsStore, name("t"));
    let moved = Operation::Move { from, to, mode: MoveMode::DeadLetter, items: vec![item(1)] };
    let writes = [event("t", None), moved, Operation::AllOrNone { count: 2 }, event("other", None), event("t", None)];
    assert_eq!(broker.apply_all(&writes).0, [Outcome::Rejected(OperationError::IsMirror); 5]);
    assert_eq!(append(&mut broker, 1, 1, None), Err(OperationError::IsMirror));

    set_mirror(&mut broker, false);
    restart(&mut broker);
    assert_eq!(copy(&mut broker, head(9, 9, 1)), Outcome::Rejected(OperationError::NotMirror));
    assert_eq!(set_mirror(&mut broker, true), Outcome::Rejected(OperationError::HasRecords));
    assert_eq!(append(&mut broker, 0, 1, None), Ok((10, true)));
}

#[test]
fn a_rejected_copy_leaves_no_gap() {
    let mut broker = with_mirror(1);
    quotas::set(&mut broker, quotas::change("shop", "t", 5, 4));

    assert_eq!(copy(&mut broker, head(0, 9, 6)), Outcome::Rejected(quotas::exceeded(QuotaLimit::Bytes)));
    assert_eq!(copy(&mut broker, head(15, 20, 0)), Outcome::Rejected(OperationError::OutOfOrderSequence));
    for invalid in
        [head(2, 1, 1), head(0, MAX_COPIED_OFFSET + 1, 1), CopyRecords { whole_bytes: Some(1), ..head(0, 9, 0) }]
    {
        assert_eq!(copy(&mut broker, invalid), MALFORMED);
    }
    assert_eq!(offsets(&broker), [(0, 0)]);

    let operations: Vec<Bytes> = with_records(head(0, 9, 2)).iter().map(Operation::to_bytes).collect();
    let rejection = Operation::Reject { count: 3_u16.try_into().unwrap() };
    assert_eq!(Operation::reject_sends(&operations), Some(vec![rejection.to_bytes()]), "a full disk rejects copies");
}

#[test]
fn a_commit_does_not_keep_a_gap_from_expiring() {
    let mut broker = with_mirror(1);
    copy(&mut broker, head(0, 9, 0));
    let copied_at = broker.time;
    commit(&mut broker, "g", 0, 9, "");

    assert!(!topic(&broker).kafka().is_expired_gap(copied_at));
    assert!(topic(&broker).kafka().is_expired_gap(copied_at + 1));
}

#[test]
fn a_mirror_needs_its_level() {
    let mut broker = with_topic(Feature::Mirrors.level() - 1, 1);

    assert_eq!(set_mirror(&mut broker, true), MALFORMED);
    assert_eq!(copy(&mut broker, head(0, 0, 1)), MALFORMED);
}

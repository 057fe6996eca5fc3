//! Tests Kafka batches that are stored as one part.

use std::collections::{BTreeMap, BTreeSet};

use kubemq_broker::limits::MAX_BATCH_PART_BYTES;
use kubemq_broker::{
    Append, BatchId, Channel, Feature, KafkaOperation, Operation, OperationError, Outcome, PackOperation, Reference,
    decode_run_block,
};

use crate::common::Random;
use crate::kafka::{batch, id_of, offsets, restart, with_topic};

/// Replaces the publishes of a batch, whose events have one byte each, by one part.
pub(crate) fn stored_whole(operations: &[Operation]) -> Vec<Operation> {
    let Operation::Kafka(head) = &operations[0] else { panic!("not a Kafka operation") };
    let KafkaOperation::Append(append) = **head else { panic!("not an append") };

    let head = KafkaOperation::Append(Append { whole_bytes: Some(append.count.into()), ..append });
    vec![head.into(), PackOperation::Part("b".into()).into()]
}

#[test]
fn a_whole_batch_needs_its_level_and_a_valid_part_and_is_stored_once() {
    let mut broker = with_topic(Feature::WholeBatches.level() - 1, 1);
    let topic = id_of(&broker, "t").unwrap();
    let single = batch(topic, 0, 100, Some(BatchId { producer: 1, epoch: 0, sequence: 0 }));
    let whole = stored_whole(&single);
    let malformed = Outcome::Rejected(OperationError::Malformed);
    assert_eq!(broker.apply_all(&whole).0, [malformed; 2]);

    broker.apply(Operation::Raise { level: Feature::WholeBatches.level() });
    let oversized = PackOperation::Part(vec![0; MAX_BATCH_PART_BYTES].into()).into();
    assert_eq!(broker.apply_all(&[whole[0].clone(), oversized]).0, [malformed; 2]);
    assert_eq!(broker.apply_all(&stored_whole(&batch(topic, 0, 0, None))).0, [malformed; 2]);
    assert_eq!(broker.apply_all(&whole[..1]).0, [malformed]);

    assert!(matches!(broker.apply_all(&whole).0[..], [Outcome::Stored { sequence: 1, .. }, Outcome::Recorded]));
    restart(&mut broker);
    for retry in [whole, single] {
        assert!(matches!(broker.apply_all(&retry).0[0], Outcome::AlreadyAppended { sequence: 1, .. }));
    }

    let topic = broker.state.kafka().topic("t").unwrap();
    assert_eq!(offsets(&broker), [(0, 100)]);
    assert_eq!([topic.waiting_bytes(), topic.unpacked_stored_bytes(), broker.state.snapshot().bodies()], [100, 3, 1]);
}

/// For each sequence of a channel, its part and the number of records before it in that part.
type Model = BTreeMap<u64, (Reference, usize)>;

fn assert_matches(channel: &Channel, model: &Model) {
    assert_eq!([channel.waiting(), channel.waiting_bytes()], [model.len() as u64; 2]);

    let mut first_sequences = BTreeMap::new();
    for (sequence, (body, record)) in model {
        let range = channel.next_range(*sequence).found().unwrap();
        assert_eq!((range.first_sequence, range.body(), range.records().start), (*sequence, *body, *record));

        let first = *first_sequences.entry(*body).or_insert(*sequence);
        assert_eq!(channel.first_from_body(body.entry(), body.part()).found(), Some(first));
    }
}

#[test]
fn random_batches_and_trims_match_a_model() {
    let mut random = Random::new(1);
    let mut broker = with_topic(Feature::WholeBatches.level(), 2);
    let ids = ["t~0", "t~1", "t"].map(|name| id_of(&broker, name).unwrap());
    let mut models: [Model; 3] = Default::default();
    let mut stored = [0; 3];

    for _ in 0..60 {
        let mut operations = Vec::new();
        for _ in 0..4 {
            let partition = random.below(2) as usize;
            let count = 1 + random.below(9) as u16;
            let is_whole = !random.once_in(3);
            let first_part = operations.len() as u16 + 2;
            let single = batch(ids[2], partition as u16, count, None);
            operations.extend(if is_whole { stored_whole(&single) } else { single });

            for record in 0..count {
                let in_part = if is_whole { record } else { 0 };
                let body = Reference::new(broker.entry + 1, first_part + record - in_part);
                for channel in [partition, 2] {
                    stored[channel] += 1;
                    models[channel].insert(stored[channel], (body, in_part.into()));
                }
            }
        }

        let trimmed = random.below(3) as usize;
        let upto = random.below(stored[trimmed] / 2 + 1);
        operations.push(Operation::Trim { channel: ids[trimmed], upto });
        models[trimmed].retain(|sequence, _| *sequence > upto);
        broker.apply_all(&operations);
        restart(&mut broker);

        for (id, model) in ids.iter().zip(&models) {
            assert_matches(broker.state.channel_by_id(*id).unwrap(), model);
        }
        let ranges = broker.state.snapshot().referenced().all().unwrap();
        let referenced =
            ranges.iter().flat_map(|it| (0..it.count).map(|part| Reference::new(it.entry, it.first_part + part)));
        let needed: BTreeSet<Reference> = models.iter().flat_map(Model::values).map(|(body, _)| *body).collect();
        assert!(referenced.eq(needed));
    }

    // The topic's channel has the first block.
    let (_, block) = broker.state.snapshot().sealed_blocks().next().unwrap();
    for run in decode_run_block(&block).unwrap() {
        for (sequence, (body, _)) in models[2].range(run.first_sequence..run.first_sequence + u64::from(run.count)) {
            assert_eq!(run.reference(*sequence), *body);
        }
    }
}

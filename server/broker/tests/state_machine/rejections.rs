//! Tests the rejection of sends that do not fit on the disks.

use bytes::Bytes;
use kubemq_broker::{
    AUDIT_CHANNEL, BatchOutcome, BatchView, ChannelId, Feature, KafkaOperation, Kind, Operation, OperationError,
    Outcome, Sequences, Step,
};

use crate::kafka::{plain_head, restart};
use crate::operations::{Broker, name, publish, publish_stored};

const NO_SPACE: Outcome = Outcome::Rejected(OperationError::NoSpace);

fn raised() -> Broker {
    Broker::at_level(Feature::Admission.level())
}

fn encode(operations: &[Operation]) -> Vec<Bytes> {
    operations.iter().map(Operation::to_bytes).collect()
}

fn without_sends(operations: &[Operation]) -> Option<Vec<Operation>> {
    let replaced = Operation::reject_sends(&encode(operations))?;
    Some(replaced.iter().map(|bytes| Operation::decode(bytes).unwrap()).collect())
}

#[test]
fn each_send_gets_its_own_rejection_and_the_rest_of_the_batch_is_applied() {
    let mut broker = raised();
    let channel = broker.publish("q", &[1, 1]);
    let ack = |sequence| Operation::Ack { channel, sequences: Sequences::range(sequence, sequence) };
    let append = plain_head(ChannelId(9), 0, 1);
    let batch = [
        publish("q", 0, 0, 1000),
        Operation::AllOrNone { count: 2 },
        publish("a", 0, 0, 1),
        publish("b", 0, 0, 1),
        ack(1),
        KafkaOperation::Append(append).into(),
        publish("t", 0, 0, 1),
        Operation::Chain { steps: vec![Step::Run(ack(2)), Step::Run(publish("q", 0, 0, 1))] },
        publish_stored(AUDIT_CHANNEL, 6),
    ];

    let replaced = without_sends(&batch).unwrap();
    let outcomes = broker.apply_all(&replaced).0;

    assert_eq!(replaced.len(), 4);
    assert_eq!(
        outcomes[..8],
        [NO_SPACE, NO_SPACE, NO_SPACE, NO_SPACE, Outcome::Settled { count: 1 }, NO_SPACE, NO_SPACE, NO_SPACE]
    );
    assert!(matches!(outcomes[8..], [Outcome::Stored { .. }]), "{outcomes:?}");
    assert_eq!(broker.state.channel_by_id(channel).unwrap().waiting(), 1);

    // The record's body is the last part of the entry.
    let referenced = broker.state.snapshot().referenced().all().unwrap();
    assert_eq!(referenced.last().map(|range| (range.entry, range.first_part)), Some((broker.entry, 4)));
}

#[test]
fn a_batch_without_sends_stays_as_it_is() {
    let delete = Operation::Delete { kind: Kind::Queue, channel: name("q") };
    let audited = Operation::Chain { steps: vec![Step::Run(delete), Step::Run(publish_stored(AUDIT_CHANNEL, 6))] };

    assert_eq!(without_sends(&[Operation::Tick, audited, publish_stored(AUDIT_CHANNEL, 6)]), None);
}

#[test]
fn a_batch_that_is_sent_again_keeps_its_first_outcomes() {
    let batch = [publish("q", 0, 0, 1), publish("q", 0, 0, 1)];
    let replaced = without_sends(&batch).unwrap();

    for (first, again) in [(&batch[..], &replaced[..]), (&replaced[..], &batch[..])] {
        let mut broker = raised();
        let outcomes = broker.apply_all(first).0;
        restart(&mut broker);

        let resent = BatchView { origin: 1, epoch: 1, number: broker.entry, first_part: 1, operations: &encode(again) };
        let applied = broker.state.apply(broker.entry + 1, broker.time, &[resent]);

        assert_eq!(applied.responses[0].outcome, BatchOutcome::Results(outcomes.into()));
    }
}

#[test]
fn a_rejection_needs_its_level_and_is_no_step_of_a_chain() {
    let malformed = Outcome::Rejected(OperationError::Malformed);
    let reject = Operation::Reject { count: u16::MAX.try_into().unwrap() };

    assert_eq!(Broker::new().apply_all(std::slice::from_ref(&reject)).0, [malformed]);
    assert_eq!(raised().apply(Operation::Chain { steps: vec![Step::Run(reject.clone())] }), malformed);
    assert_eq!(raised().apply_all(&[Operation::Tick, reject]).0, [Outcome::Recorded, malformed]);
}

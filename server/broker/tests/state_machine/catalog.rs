//! Tests the protocol level, documents and chains.

use bytes::Bytes;
use kubemq_broker::limits::{MAX_CATALOG_BYTES, MAX_CHAIN_STEPS, MAX_DOCUMENT_BYTES, MAX_DOCUMENTS};
use kubemq_broker::{
    DecodeError, FIRST_LEVEL, Feature, Kind, NEWEST_LEVEL, Operation, OperationError, Outcome, Sequences, State, Step,
};

use crate::operations::{Broker, name, publish, restored};
use crate::packs::{CONFLICT, MALFORMED};

const FULL: Outcome = Outcome::Rejected(OperationError::CatalogFull);

pub(crate) fn raised() -> Broker {
    Broker::at_level(Feature::Catalog.level())
}

fn put(document: &str, revision: Option<u64>, value: impl Into<Bytes>) -> Operation {
    Operation::Put { name: name(document), revision, value: value.into() }
}

fn chain(steps: impl Into<Vec<Step>>) -> Operation {
    Operation::Chain { steps: steps.into() }
}

fn snapshot_version(state: &State) -> u8 {
    // The version follows the length, the tag and the four-byte magic.
    state.snapshot().chunks().all().unwrap()[0][6]
}

#[test]
fn nothing_new_is_applied_or_written_before_the_level_is_raised() {
    let mut broker = Broker::new();
    assert_eq!(broker.apply(put("a", None, "1")), MALFORMED);
    assert_eq!(broker.apply(chain([Step::Run(Operation::Tick)])), MALFORMED);
    assert_eq!(broker.apply(Operation::LimitChannels { channels: 1 }), MALFORMED);
    assert_eq!((broker.state.documents().level(), snapshot_version(&broker.state)), (FIRST_LEVEL, 6));
    broker.apply(Operation::Raise { level: Feature::Catalog.level() });
    broker.apply(Operation::Raise { level: FIRST_LEVEL });
    assert_eq!((broker.state.documents().level(), snapshot_version(&broker.state)), (Feature::Catalog.level(), 7));
}

#[test]
fn a_put_compares_the_revision_and_an_empty_value_removes() {
    let mut broker = raised();
    assert_eq!(broker.apply(put("a/1", Some(0), "one")), Outcome::Written { revision: 2 });
    assert_eq!(broker.apply(put("a/1", Some(0), "two")), CONFLICT);
    assert_eq!(broker.apply(put("a/1", Some(2), "two")), Outcome::Written { revision: 4 });
    assert_eq!(broker.apply(put("a/1", Some(2), "")), CONFLICT);
    broker.apply_all(&[put("a/2", None, "x"), put("a", None, "x"), put("b/1", None, "x")]);
    let listed = |broker: &Broker| {
        let all = broker.state.documents().list("a/");
        all.map(|(name, document)| format!("{name}={}", document.value.escape_ascii())).collect::<Vec<_>>()
    };
    assert_eq!(listed(&broker), ["1=two", "2=x"]);
    assert_eq!(broker.apply(put("a/1", Some(4), "")), Outcome::Written { revision: 0 });
    assert_eq!(listed(&broker), ["2=x"]);
}

#[test]
fn the_catalog_is_bounded_and_survives_a_snapshot_when_full() {
    let mut broker = raised();
    let largest = || vec![b'x'; MAX_DOCUMENT_BYTES];
    assert_eq!(broker.apply(put("a", None, vec![b'x'; MAX_DOCUMENT_BYTES + 1])), FULL);
    let fitting = MAX_CATALOG_BYTES / MAX_DOCUMENT_BYTES - 1;
    for number in 0..fitting {
        assert_ne!(broker.apply(put(&format!("{number}"), None, largest())), FULL);
    }
    assert_eq!(broker.apply(put("a", None, largest())), FULL);
    let restored = restored(&broker.state);
    assert_eq!(restored.digest(), broker.state.digest());
    assert_eq!(restored.documents().get("7"), broker.state.documents().get("7"));
    broker.apply(put("0", None, ""));
    assert_ne!(broker.apply(put("a", None, largest())), FULL, "a removal frees its space");

    let mut broker = raised();
    let puts: Vec<_> = (0..=MAX_DOCUMENTS).map(|number| put(&number.to_string(), None, "x")).collect();
    let outcomes = broker.apply_all(&puts).0;
    assert_eq!(outcomes.iter().position(|outcome| *outcome == FULL), Some(MAX_DOCUMENTS));
    assert_ne!(broker.apply(put("0", None, "y")), FULL, "an existing document can still be changed");
}

#[test]
fn definitions_cannot_take_the_space_of_the_clusters_own_records() {
    let mut broker = raised();
    let puts: Vec<_> = (0..MAX_DOCUMENTS).map(|number| put(&format!("users/{number}"), None, "x")).collect();
    broker.apply_all(&puts);
    assert_eq!(broker.apply(put("cluster/backups", None, "x")), FULL, "an older node would reject it");

    broker.apply(Operation::Raise { level: Feature::BackupInventory.level() });
    assert_ne!(broker.apply(put("cluster/backups", None, vec![b'x'; 2 * MAX_DOCUMENT_BYTES])), FULL);
    assert_ne!(broker.apply(put("bucket/claim", None, "x")), FULL);
    assert_eq!(broker.apply(put("users/more", None, "x")), FULL);

    let restored = restored(&broker.state);
    assert_eq!(restored.digest(), broker.state.digest());
}

#[test]
fn a_chain_runs_up_to_the_first_rejection() {
    let mut broker = raised();
    let channel = broker.publish("in", &[1, 1]);
    let ack_and_send = |sequence| {
        let sequences = Sequences::one(sequence);
        let guard = Step::Alive { channel, sequences: sequences.clone() };
        chain([guard, Step::Run(publish("out", 0, 0, 3)), Step::Run(Operation::Ack { channel, sequences })])
    };
    assert!(matches!(broker.apply(ack_and_send(1)), Outcome::Stored { sequence: 1, .. }));
    assert_eq!(broker.apply(ack_and_send(1)), CONFLICT);
    assert_eq!((broker.unsettled("in"), broker.unsettled("out")), (vec![2], vec![1]));
    let message = Operation::decode_message(&publish("out", 0, 0, 3).to_bytes()).unwrap().unwrap();
    assert_eq!((&message.channel, message.message.len()), (&Some(name("out")), 3));
    assert_eq!(Operation::decode_message(&ack_and_send(1).to_bytes()), Ok(Some(message)));

    let guard = Step::Revision { name: name("job"), revision: 0 };
    let steps = [Step::Run(put("job", None, "1")), guard, Step::Run(put("later", None, "1"))];
    assert_eq!(broker.apply(chain(steps)), CONFLICT);
    assert!(broker.state.documents().get("job").is_some() && broker.state.documents().get("later").is_none());
}

#[test]
fn a_chain_holds_one_publish_and_creates_one_channel() {
    let mut broker = raised();
    let create = |channel| Step::Run(Operation::Create { kind: Kind::Queue, channel: name(channel) });
    let delete = Step::Run(Operation::Delete { kind: Kind::Queue, channel: name("a") });
    assert_eq!(broker.apply(chain([create("a"), delete, create("b")])), MALFORMED);
    assert_eq!(broker.state.channel_count(), 0);
    let send = Step::Run(publish("a", 0, 0, 1));
    for (steps, error) in [
        (vec![send.clone(), send], DecodeError::Chain),
        (vec![Step::Run(chain([]))], DecodeError::Chain),
        (vec![Step::Run(Operation::Tick); MAX_CHAIN_STEPS + 1], DecodeError::TooMany),
    ] {
        assert_eq!(Operation::decode(&chain(steps).to_bytes()), Err(error));
    }
}

#[test]
fn operations_of_a_newer_program_are_recognized() {
    let newer = Operation::Raise { level: NEWEST_LEVEL + 1 };
    let nested = chain([Step::Run(newer.clone())]).to_bytes();
    for bytes in [&newer.to_bytes()[..], &nested, &[99, 1], &[1, 4]] {
        assert!(Operation::check_supported(bytes).is_err(), "{bytes:?}");
    }
    // Every version rejects a truncated operation in the same way, so it is no reason to stop.
    for bytes in [&publish("a", 0, 0, 1).to_bytes()[..], &put("a", None, "1").to_bytes(), &[2, 1], &[17, 1], &[]] {
        assert_eq!(Operation::check_supported(bytes), Ok(()), "{bytes:?}");
    }
}

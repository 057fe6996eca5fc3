//! Tests the life of an object: its upload, its pack, its retirement and its deletion.

use std::collections::BTreeSet;
use std::ops::Range;

use kubemq_broker::limits::MAX_FORGOTTEN_OBJECTS;
use kubemq_broker::{Feature, Kind, ObjectId, Offload, Operation, Outcome, PackObject, PackOperation, ReplacePacks};

use crate::common::Random;
use crate::kafka::{append, restart, set_topic};
use crate::operations::{Broker, name};
use crate::packs::{CONFLICT, MALFORMED, commit, figures, pack, packed, plan_rewrite, topic, trim};

const OBJECT_BYTES: u64 = 5_000;

fn id(time: u64) -> ObjectId {
    ObjectId { time, random: 7 }
}

fn upgraded() -> Broker {
    let mut broker = packed();
    broker.apply(Operation::Raise { level: Feature::Offloading.level() });
    broker
}

/// Begins an upload of neighboring packs, and returns the operation that ends it.
pub(crate) fn begin(broker: &mut Broker, time: u64, indexes: Range<usize>) -> PackOperation {
    assert_eq!(commit(broker, PackOperation::BeginUpload(id(time))), Outcome::Recorded);

    PackOperation::Offload(Offload {
        topic: topic(broker).id(),
        revision: 0,
        replaced: topic(broker).packs().list().range(indexes).map(|pack| pack.body).collect(),
        object: PackObject::new(id(time), OBJECT_BYTES).unwrap(),
    })
}

fn offload(broker: &mut Broker, time: u64, indexes: Range<usize>) -> Outcome {
    let operation = begin(broker, time, indexes);
    commit(broker, operation)
}

fn retired(broker: &Broker) -> Vec<u64> {
    broker.state.packs().unused_objects().retired().iter().map(|object| object.id.time).collect()
}

/// redpanda-data/redpanda#4072: metadata filled memory.
#[test]
fn an_object_is_one_row_and_only_its_directory_stays_in_the_log() {
    let mut broker = upgraded();
    let size = topic(&broker).packs().size();
    let index_bytes = broker.state.index_bytes();

    assert_eq!(offload(&mut broker, 1, 0..3), Outcome::Recorded);

    let summary = topic(&broker).packs().list()[0].summary;
    assert_eq!(summary.first..summary.end, 1..31);
    assert_eq!(figures(&broker), [1, 31, 40, 1]);
    assert_eq!(topic(&broker).packs().size(), size);
    assert_eq!(topic(&broker).packs().offloaded_bytes(), OBJECT_BYTES);
    assert!(broker.state.index_bytes() < index_bytes);

    let referenced = broker.state.snapshot().referenced().all().unwrap();
    assert_eq!(referenced.iter().map(|range| range.count).collect::<Vec<_>>(), [10, Offload::PARTS]);
}

#[test]
fn offloading_needs_its_level_a_running_upload_and_an_unchanged_topic() {
    assert_eq!(commit(&mut packed(), PackOperation::BeginUpload(id(1))), MALFORMED);

    let mut broker = upgraded();
    let abandoned = begin(&mut broker, 1, 0..2);
    let trimmed = begin(&mut broker, 2, 0..2);
    let reconfigured = begin(&mut broker, 3, 1..3);
    assert_eq!(commit(&mut broker, PackOperation::BeginUpload(id(3))), CONFLICT);

    commit(&mut broker, PackOperation::AbandonUploads { before: 2 });
    assert_eq!(commit(&mut broker, abandoned), CONFLICT);
    trim(&mut broker, 10);
    assert_eq!(commit(&mut broker, trimmed), CONFLICT);
    set_topic(&mut broker, "t", None, Some("{}"));
    assert_eq!(commit(&mut broker, reconfigured), CONFLICT);

    assert_eq!(retired(&broker), [1]);
    assert_eq!(broker.state.packs().unused_objects().uploads().len(), 2);
}

#[test]
fn an_object_is_neither_offloaded_again_nor_passed_by_a_compaction() {
    let mut broker = upgraded();
    offload(&mut broker, 1, 0..1);

    assert_eq!(offload(&mut broker, 2, 0..2), MALFORMED);
    let compaction = ReplacePacks { revision: Some(0), ..plan_rewrite(&broker, 1..2, 1) };
    assert_eq!(commit(&mut broker, PackOperation::Replace(compaction)), CONFLICT);
}

/// apache/pulsar#9962: deleted topics left objects.
#[test]
fn a_trim_a_rewrite_and_the_deletion_of_a_topic_retire_objects() {
    let mut broker = upgraded();
    for index in 0..3 {
        offload(&mut broker, index as u64, index..index + 1);
    }

    trim(&mut broker, 19);
    assert_eq!(retired(&broker), [0]);
    assert_eq!(broker.state.packs().unused_objects().retired()[0].time, broker.state.time());

    let rewrite = plan_rewrite(&broker, 0..1, 0);
    commit(&mut broker, PackOperation::Replace(rewrite));
    assert_eq!(retired(&broker), [0, 1]);

    broker.apply(Operation::Delete { kind: Kind::EventsStore, channel: name("t") });
    restart(&mut broker);
    assert_eq!(retired(&broker), [0, 1, 2]);

    let too_many = vec![id(0); MAX_FORGOTTEN_OBJECTS + 1];
    assert_eq!(commit(&mut broker, PackOperation::ForgetObjects(too_many)), MALFORMED);
    commit(&mut broker, PackOperation::ForgetObjects(vec![id(1), id(9)]));
    assert_eq!(retired(&broker), [0, 2]);
}

#[test]
fn the_digest_covers_uploads_and_retired_objects() {
    let digest = |time: u64, before: u64| {
        let mut broker = upgraded();
        begin(&mut broker, time, 0..1);
        commit(&mut broker, PackOperation::AbandonUploads { before });
        broker.state.digest()
    };

    assert_eq!(BTreeSet::from([digest(1, 0), digest(2, 0), digest(1, 9), digest(2, 9)]).len(), 4);
}

#[test]
fn the_state_lists_each_object_exactly_once_until_it_is_deleted() {
    let mut random = Random::new(1);
    let mut broker = upgraded();
    let mut in_bucket = BTreeSet::new();
    let mut uploads = Vec::new();
    let mut offloaded = 0;

    for time in 10..600 {
        let packs = topic(&broker).packs().list().len();
        match random.below(10) {
            0..3 if packs > 1 => {
                uploads.push(begin(&mut broker, time, packs - 1 - random.below(2) as usize..packs));
                in_bucket.insert(id(time));
            }
            3 | 4 if !uploads.is_empty() => {
                offloaded += u32::from(commit(&mut broker, uploads.pop().unwrap()) == Outcome::Recorded);
            }
            5 => {
                let upto = topic(&broker).start() + random.below(30);
                trim(&mut broker, upto);
            }
            6 => {
                let deleted: Vec<ObjectId> = retired(&broker).into_iter().step_by(2).map(id).collect();
                in_bucket.retain(|id| !deleted.contains(id));
                commit(&mut broker, PackOperation::ForgetObjects(deleted));
                commit(&mut broker, PackOperation::AbandonUploads { before: time - 5 });
            }
            _ => {
                append(&mut broker, 0, 10, None).unwrap();
                let end = topic(&broker).next_sequence();
                pack(&mut broker, end);
            }
        }

        let mut listed: Vec<ObjectId> = broker.state.packs().objects().map(|object| object.id).collect();
        assert_eq!(topic(&broker).packs().offloaded_bytes(), listed.len() as u64 * OBJECT_BYTES);
        listed.extend(broker.state.packs().unused_objects().ids());
        listed.sort_unstable();
        assert!(listed.iter().eq(&in_bucket), "at {time}");
    }
    assert!(offloaded > 10, "{offloaded}");
}

#[test]
fn only_the_exact_name_of_an_object_gives_its_id() {
    assert_eq!(id(255).name(), "events/00000000000000ff-0000000000000007");
    assert_eq!(ObjectId::from_name(&id(255).name()), Some(id(255)));
    assert_eq!(ObjectId::from_name("events/ff-7"), None);
}

//! Tests what the model leaves out of documents and routes: chains, ordered batches, full disks and large snapshots.

use bytes::Bytes;
use kubemq_broker::{
    ChannelId, Condition, Feature, Kind, Operation, OperationError, Outcome, QuotaLimit, RouteHeader, Step, Target,
    Targets,
};

use crate::operations::{Broker, name, publish, restored};
use crate::quotas::{change, exceeded, set};

fn broker() -> Broker {
    Broker::at_level(Feature::Topology.level())
}

fn create(broker: &mut Broker, queue: &str) -> ChannelId {
    broker.apply(Operation::Create { kind: Kind::Queue, channel: name(queue) });
    broker.state.channel(Kind::Queue, queue).unwrap().id()
}

fn put(documents: impl IntoIterator<Item = (String, &'static str)>) -> Operation {
    let documents = documents.into_iter().map(|(name, value)| (name.into(), value.into())).collect();

    Operation::PutDocuments { kind: Kind::Queue, channel: name("q"), documents }
}

fn route(queues: &[ChannelId], size: usize) -> Operation {
    let targets: Vec<Target> = queues.iter().map(|&queue| Target { queue, expiration_ms: 0, options: None }).collect();

    Operation::Route { header: RouteHeader::default(), targets: Targets::new(&targets), message: vec![7; size].into() }
}

/// Returns whether a chain gets past this condition on the queue `q`.
fn holds(broker: &mut Broker, condition: Condition) -> bool {
    let steps = vec![Step::Channel { kind: Kind::Queue, name: name("q"), condition }, Step::Run(Operation::Tick)];

    match broker.apply(Operation::Chain { steps }) {
        Outcome::Recorded => true,
        Outcome::Rejected(OperationError::Conflict) => false,
        other => panic!("{other:?}"),
    }
}

#[test]
fn conditions_follow_their_channel() {
    let mut broker = broker();
    let no_documents = |prefix: &'static str| Condition::NoDocuments { prefix: prefix.into() };
    let document = |value: &'static str| Condition::Document { name: "c1".into(), value: value.into() };

    assert!(holds(&mut broker, Condition::Missing));
    for condition in [Condition::IsEmpty, no_documents(""), document("")] {
        assert!(!holds(&mut broker, condition));
    }

    let id = create(&mut broker, "q");
    broker.apply(put([("c1".to_owned(), "x")]));
    for condition in [Condition::Is(id), Condition::IsEmpty, no_documents("b"), no_documents("c10"), document("x")] {
        assert!(holds(&mut broker, condition.clone()), "{condition:?}");
    }
    for condition in [Condition::Missing, no_documents("c"), document("y"), document("")] {
        assert!(!holds(&mut broker, condition.clone()), "{condition:?}");
    }

    assert!(holds(&mut broker, Condition::NothingFrom(1)));
    broker.apply(publish("q", 0, 0, 1));
    assert!(!holds(&mut broker, Condition::NothingFrom(1)));
    assert!(holds(&mut broker, Condition::NothingFrom(2)));
    broker.apply(Operation::Ack { channel: id, sequences: [1].into_iter().collect() });

    broker.apply(publish("q", 1_000, 0, 1));
    assert!(!holds(&mut broker, Condition::NothingFrom(2)), "a delayed message counts");
    assert!(!holds(&mut broker, Condition::IsEmpty), "a delayed message counts");

    broker.apply(Operation::Delete { kind: Kind::Queue, channel: name("q") });
    create(&mut broker, "q");
    assert!(!holds(&mut broker, Condition::Is(id)));
    assert!(holds(&mut broker, no_documents("")));
}

#[test]
fn many_documents_survive_a_snapshot_and_free_their_memory() {
    let mut broker = broker();
    create(&mut broker, "q");
    let empty = broker.state.index_bytes();
    let write = |broker: &mut Broker, value| {
        for batch in 0..10 {
            let documents = (0..10_000).map(|number| (format!("{batch}/{number}"), value));
            assert_eq!(broker.apply(put(documents)), Outcome::Recorded);
        }
    };

    write(&mut broker, "value");
    let copy = restored(&broker.state);
    assert_eq!(copy.channel(Kind::Queue, "q").unwrap().documents().list(b"").count(), 100_000);
    assert_eq!(copy.digest(), broker.state.digest());
    assert_eq!(copy.index_bytes(), broker.state.index_bytes());
    assert!(copy.index_bytes() > empty + 100_000 * 100);

    write(&mut broker, "");
    assert_eq!(broker.state.index_bytes(), empty);
}

#[test]
fn a_quota_counts_each_copy_and_no_route_overtakes_one_that_it_rejects() {
    let mut broker = broker();
    let queues = [create(&mut broker, "shop.a"), create(&mut broker, "shop.b")];
    set(&mut broker, change("shop", "shop.>", 10, 9));
    let rejected = Outcome::Rejected(exceeded(QuotaLimit::Bytes));

    let shared = [Operation::InOrder { count: 2 }, route(&queues, 6), route(&queues, 1), route(&queues, 1)];
    let (outcomes, _) = broker.apply_all(&shared);
    assert_eq!(
        outcomes[1..],
        [rejected, rejected, Outcome::Routed { stored: 2, duplicates: 0, full: 0, unchanged: 0 }]
    );

    let atomic = [Operation::AllOrNone { count: 2 }, route(&queues[..1], 5), route(&queues[1..], 5)];
    let batch = [&[Operation::InOrder { count: 4 }], &atomic[..], &[route(&queues, 1)]].concat();
    assert_eq!(broker.apply_all(&batch).0[1..], [rejected; 4]);
    assert_eq!(broker.state.quotas()[0].usage.bytes, 2);
}

#[test]
fn a_full_disk_rejects_routes_but_not_documents() {
    let forward = Operation::Chain { steps: vec![Step::Run(route(&[ChannelId(1)], 1))] };
    let documents = put([("a".to_owned(), "x")]);
    let batch = [route(&[ChannelId(1)], 1), forward, documents.clone()].map(|operation| operation.to_bytes());

    let expected =
        [Operation::Reject { count: 2.try_into().unwrap() }, documents].map(|operation| operation.to_bytes());
    assert_eq!(Operation::reject_sends(&batch).as_deref(), Some(&expected[..]));
}

#[test]
fn a_chain_has_one_body_which_its_readers_find() {
    let chain =
        |operations: Vec<Operation>| Operation::Chain { steps: operations.into_iter().map(Step::Run).collect() };

    let found = Operation::decode_message(&chain(vec![Operation::Tick, route(&[ChannelId(1)], 2)]).to_bytes());
    assert_eq!(found.unwrap().unwrap().message, Bytes::from_static(&[7, 7]));
    assert!(Operation::decode(&chain(vec![publish("q", 0, 0, 1), route(&[], 1)]).to_bytes()).is_err());
}

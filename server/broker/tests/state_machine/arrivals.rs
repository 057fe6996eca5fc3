//! What level 5 added to the ways into a queue. The random operations compare moves and dead letters with the model.

use kubemq_broker::{DeliveryOrder, Feature, KeyHash, Kind, Operation, Outcome, PublishOptions, QueueKey};

use crate::keys::publish_with;
use crate::operations::{Broker, SECOND, name, restored};

#[test]
fn messages_with_the_same_time_keep_their_order_also_once_it_has_passed() {
    let mut broker = Broker::at_level(Feature::Arrivals.level());
    let due = broker.state.time() + 3 * SECOND + 7;
    let send = || publish_with(0, PublishOptions { due_at: Some(due), ..PublishOptions::default() });
    // Each entry is one second later, so the last two come after their time, while the others await their release.
    for late in [false, false, false, true, true] {
        let Outcome::Scheduled { time, due: scheduled } = broker.apply(send()) else { panic!("it overtook") };
        assert_eq!(scheduled, if late { time } else { due });
    }
    let timers = broker.state.due(broker.state.time(), 5 * SECOND, 10, u64::MAX).timers;
    assert_eq!(timers.iter().map(|timer| timer.entry).collect::<Vec<u64>>(), [2, 3, 4, 5, 6]);
    assert_eq!(broker.apply(Operation::Release { timers }), Outcome::Released { count: 5 });
    assert!(matches!(broker.apply(send()), Outcome::Stored { sequence: 6, .. }), "nothing is left to overtake");
}

#[test]
fn deleting_a_queue_frees_the_keys_of_its_delayed_messages() {
    let named = |number| PublishOptions { delay_key: Some(KeyHash([number, number])), ..PublishOptions::default() };
    let ordered = PublishOptions { order: DeliveryOrder::Key(QueueKey::short(1)), ..PublishOptions::default() };
    let delete = Operation::Delete { kind: Kind::Queue, channel: name("q") };
    let mut broker = Broker::at_level(Feature::Rules.level());
    broker.apply_all(&[publish_with(3_600_000, named(1)), delete.clone()]);
    assert!(broker.state.key_bytes() > 0, "members of the previous release keep the key");
    broker.apply(Operation::Raise { level: Feature::Arrivals.level() });
    assert_eq!(broker.state.key_bytes(), 0);

    broker.apply_all(&[publish_with(3_600_000, named(2)), publish_with(3_600_000, ordered)]);
    broker.state = restored(&broker.state);
    assert!(broker.state.key_bytes() > 0);
    broker.apply(delete);
    assert_eq!((broker.state.key_bytes(), restored(&broker.state).digest()), (0, broker.state.digest()));
}

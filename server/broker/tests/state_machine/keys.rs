//! The tables of keys at sizes that the random operations do not reach, and the formats that they need.

use kubemq_broker::{Dedup, EvictionCursor, Feature, KeyHash, Kind, Operation, Outcome, PublishOptions, State, Unique};

use crate::corrupt_bytes::snapshot_bytes;
use crate::operations::{Broker, name, publish};

/// Returns a publish to `q` with options.
pub(crate) fn publish_with(delay_ms: u64, options: PublishOptions) -> Operation {
    let (channel, message, options) = (name("q"), "message".into(), Some(Box::new(options)));
    Operation::Publish { kind: Kind::Queue, channel, delay_ms, expiration_ms: 0, options, message }
}

#[test]
fn expired_keys_are_forgotten_in_bounded_steps_that_a_restored_replica_repeats() {
    let send = |number: u64| {
        let window_ms = if number.is_multiple_of(3) { 3_600_000 } else { 1 + number % 900 };
        let dedup = Some(Dedup { key: KeyHash([number, number]), window_ms });
        publish_with(0, PublishOptions { dedup, ..PublishOptions::default() })
    };
    let mut original = Broker::at_level(Feature::Rules.level());
    let mut restored = Broker::at_level(Feature::Rules.level());
    let sends: Vec<Operation> = (0..600).map(send).collect();
    original.apply_all(&sends);
    restored.apply_all(&sends);
    let mut steps = 0;
    while steps == 0 || original.state.first_key_expiry().unwrap() <= original.state.time() {
        restored.state = State::restore([snapshot_bytes(&restored.state).into()]).unwrap();
        let before = original.state.key_bytes();
        original.apply(Operation::ForgetKeys);
        restored.apply(Operation::ForgetKeys);
        assert!(original.state.key_bytes() < before);
        assert_eq!(restored.state.digest(), original.state.digest());
        steps += 1;
    }
    assert_eq!(steps, 13, "400 shards have an expired key, and a step sweeps 32");
    let (outcomes, _) = original.apply_all(&sends);
    for (number, outcome) in outcomes.iter().enumerate() {
        assert_eq!(matches!(outcome, Outcome::Duplicate { .. }), number.is_multiple_of(3), "key {number}");
    }
}

#[test]
fn a_named_message_is_canceled_while_its_block_is_evicted() {
    let named = |number| PublishOptions { delay_key: Some(KeyHash([number, number])), ..PublishOptions::default() };
    let sends: Vec<Operation> = (0..200).map(|number| publish_with(3_600_000, named(number))).collect();
    let mut resident = Broker::at_level(Feature::Rules.level());
    let mut evicting = Broker::at_level(Feature::Rules.level());
    resident.apply_all(&sends);
    evicting.apply_all(&sends);
    let (entry, mut next) = (evicting.state.entry(), Some(EvictionCursor::default()));
    while let Some(from) = next {
        next = evicting.state.evict(entry, 0, 0, from, 100);
    }
    assert_eq!((resident.state.sealed_blocks(), evicting.state.sealed_blocks()), (3, 0));
    for number in 0..200 {
        let cancels = [0, 1].map(|_| Operation::Cancel { channel: name("q"), key: KeyHash([number, number]) });
        let applied = evicting.apply_all(&cancels);
        assert_eq!(applied.0, [Outcome::Settled { count: 1 }, Outcome::Settled { count: 0 }]);
        assert_eq!((resident.apply_all(&cancels), resident.state.digest()), (applied, evicting.state.digest()));
    }
    assert_eq!((evicting.state.timer_count(), evicting.state.key_bytes()), (0, 0));
}

#[test]
fn without_rules_the_log_and_the_snapshot_keep_their_bytes() {
    assert_eq!(publish("q", 2, 3, 2).to_bytes()[..], [1, 1, Kind::Queue as u8, 1, b'q', 2, 3, b'm', b'm']);
    let [before, after] = [Feature::Catalog.level(), Feature::Rules.level()].map(|level| {
        let mut broker = Broker::new();
        broker.apply_all(&[Operation::Raise { level }, publish("q", 0, 5, 9), publish("q", 5_000, 0, 9)]);
        assert_eq!(broker.state.key_bytes(), 0);
        (snapshot_bytes(&broker.state), broker.state.index_bytes())
    });
    // The version follows the length, the tag and the four-byte magic. Members of the previous release read version 7.
    assert_eq!((before.0[6], after.0[6]), (7, 8));
    assert_eq!((before.0.len(), before.1), (after.0.len(), after.1));
}

#[test]
fn a_purge_of_a_long_backlog_frees_the_unique_keys_of_the_messages_that_it_removes() {
    let unique = |number| Some(Unique { key: KeyHash([number, number]), is_checked: true });
    let sends = [1, 2].map(|number| publish_with(0, PublishOptions { unique: unique(number), ..Default::default() }));
    let mut broker = Broker::at_level(Feature::UniqueKeys.level());
    broker.apply_all(&sends);
    broker.publish("q", &[1; 2_000]);

    let in_flight = [2].into_iter().collect();
    broker.apply(Operation::Purge { kind: Kind::Queue, channel: name("q"), upto: u64::MAX, in_flight });

    let (outcomes, _) = broker.apply_all(&sends);
    assert!(matches!(outcomes[..], [Outcome::Stored { .. }, Outcome::Duplicate { .. }]), "{outcomes:?}");
}

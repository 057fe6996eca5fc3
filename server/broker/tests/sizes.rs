//! Checks the memory budgets against the allocator: bytes per channel, per run, per copy, per delayed message and per key.
//! Also checks that the state's own accounting, which the limits rely on, is close to the real usage.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]
#![expect(clippy::print_stdout, reason = "prints its measurements for manual runs")]

mod counting;

use bytes::Bytes;
use kubemq_broker::{
    AddPack, BatchView, Dedup, Deferral, DeliveryOrder, EvictionCursor, Feature, JobOperation, KeyHash, Kind, MoveItem,
    MoveMode, Name, NewPack, Operation, PackOperation, PackShare, PackSummary, PublishOptions, QueueKey, Reference,
    Run, Sequences, Start, State, SubscriberKey, Unique, WaitScope,
};

const SECOND: u64 = 1_000_000_000;

struct Broker {
    state: State,
    time: u64,
}

impl Broker {
    fn new() -> Self {
        Self { state: State::default(), time: 1_700_000_000 * SECOND }
    }

    fn counted(&self) -> u64 {
        self.state.index_bytes() + self.state.key_bytes()
    }

    fn apply(&mut self, operations: impl IntoIterator<Item = Operation>) {
        let operations: Vec<Bytes> = operations.into_iter().map(|operation| operation.to_bytes()).collect();
        let entry = self.state.entry() + 1;
        let batch = BatchView { origin: 1, epoch: 1, number: entry, first_part: 1, operations: &operations };
        self.time += 1_000_000;
        let applied = self.state.apply(entry, self.time, &[batch]);
        assert_eq!(applied.responses.len(), 1);
    }
}

fn publish(channel: &str, delay_ms: u64) -> Operation {
    let (channel, message) = (Name::new(channel).unwrap(), Bytes::from_static(b"message"));
    Operation::Publish { kind: Kind::Queue, channel, delay_ms, expiration_ms: 0, options: None, message }
}

/// Bytes per item.
#[derive(Clone, Copy, Debug)]
struct Size {
    /// As the allocator reports them.
    real: usize,
    /// As the state accounts for them.
    counted: usize,
}

/// Returns the memory that `grow` adds per item, both as the allocator measures it and as the state accounts for it.
fn measure(broker: &mut Broker, count: usize, grow: impl FnOnce(&mut Broker)) -> Size {
    // Push out the saved results of earlier batches, so that they do not affect the measurement.
    let flush_results = |broker: &mut Broker| (0..8).for_each(|_| broker.apply([Operation::Tick]));
    flush_results(broker);
    let (before, counted) = (counting::allocated(), broker.counted());
    grow(broker);
    flush_results(broker);
    let after = counting::allocated();
    Size { real: (after - before) / count, counted: (broker.counted() - counted) as usize / count }
}

/// The state's accounting may be somewhat above or below the allocator's figure.
fn assert_near(label: &str, size: Size) {
    let Size { real, counted } = size;
    println!("{label}: {real} bytes allocated, {counted} accounted for");
    assert!(counted * 10 >= real * 8, "{label}: {real} bytes are counted as {counted}");
    assert!(counted * 10 <= real * 14, "{label}: {real} bytes are counted as {counted}");
}

/// This is a single test, so that nothing else allocates at the same time.
#[test]
fn memory_stays_within_its_budgets() {
    assert_eq!(size_of::<Run>(), 24);

    let mut broker = Broker::new();
    let create = |broker: &mut Broker| {
        for number in 0..20_000 {
            let channel = Name::new(&format!("channel-{number:08}")).unwrap();
            broker.apply([Operation::Create { kind: Kind::Queue, channel }]);
        }
    };
    let empty = measure(&mut broker, 20_000, create);
    assert!(empty.real <= 400, "an empty channel takes {} bytes", empty.real);
    assert_near("empty channel", empty);

    // A channel that is filled and then drained out of order keeps no extra memory.
    let mut broker = Broker::new();
    let use_and_drain = |broker: &mut Broker| {
        for number in 0..2_000 {
            let name = format!("channel-{number:08}");
            broker.apply((0..40).map(|_| publish(&name, 0)));
            let channel = broker.state.channel(Kind::Queue, &name).unwrap().id();
            broker.apply([Operation::Ack { channel, sequences: (1..41).filter(|one| one % 2 == 0).collect() }]);
            broker.apply([Operation::Ack { channel, sequences: Sequences::range(1, 40) }]);
        }
    };
    let drained = measure(&mut broker, 2_000, use_and_drain);
    assert!(drained.real <= 400, "a drained channel takes {} bytes", drained.real);
    assert_near("drained channel", drained);

    let mut broker = Broker::new();
    let one_each = |broker: &mut Broker| {
        (0..20_000).for_each(|number| broker.apply([publish(&format!("channel-{number:08}"), 0)]));
    };
    assert_near("channel with one message", measure(&mut broker, 20_000, one_each));
    let dead = |broker: &mut Broker| {
        for number in 0..20_000 {
            let name = format!("channel-{number:08}");
            let from = broker.state.channel(Kind::Queue, &name).unwrap().id();
            let items = vec![MoveItem {
                sequence: 1,
                receive_count: 1,
                expires_at: 0,
                stored: None,
                arrival: None,
                unique_key: None,
            }];
            let to = (Kind::Queue, Name::new(&name).unwrap());
            broker.apply([publish(&name, 0), Operation::Move { from, to, mode: MoveMode::Return, items }]);
        }
    };
    assert_near("copy plus settled mark", measure(&mut broker, 20_000, dead));

    let mut broker = Broker::new();
    let cursors = |broker: &mut Broker| {
        for number in 0..20_000 {
            let subscriber = SubscriberKey::client(&Name::new(&format!("client-{number:08}")).unwrap());
            broker.apply([Operation::OpenCursor { channel: Name::new("e").unwrap(), subscriber, start: Start::New }]);
        }
    };
    let cursors = measure(&mut broker, 20_000, cursors);
    assert!(cursors.real <= 96, "a cursor takes {} bytes", cursors.real);
    assert_near("cursor", cursors);

    // The worst case: each message is a separate run.
    let mut broker = Broker::new();
    let runs = measure(&mut broker, 100_000, |broker| (0..100_000).for_each(|_| broker.apply([publish("q", 0)])));
    assert!(runs.real <= 28, "a run takes {} bytes including overhead", runs.real);
    assert_near("run", runs);

    let pack = packs(1, 1_025);
    assert!(pack.real <= 111, "a pack takes {} bytes", pack.real);
    assert_near("pack", pack);
    assert_near("first pack of a channel", packs(2_000, 1));

    // The best case: a thousand messages form one run.
    let mut broker = Broker::new();
    let large = |broker: &mut Broker| (0..100).for_each(|_| broker.apply((0..1_000).map(|_| publish("q", 0))));
    let Size { real, .. } = measure(&mut broker, 100_000, large);
    assert_eq!(real, 0, "bytes per message in long runs");

    let mut broker = Broker::new();
    (0..100).for_each(|_| broker.apply((0..1_000).map(|_| publish("q", 0))));
    let from = broker.state.channel(Kind::Queue, "q").unwrap().id();
    let to_dead = |broker: &mut Broker| {
        for thousand in 0..50 {
            let items = (1..=1_000).map(|number| MoveItem {
                sequence: thousand * 1_000 + number,
                receive_count: 1,
                expires_at: 0,
                stored: None,
                arrival: None,
                unique_key: None,
            });
            let to = (Kind::Queue, Name::new("dead").unwrap());
            broker.apply([Operation::Move { from, to, mode: MoveMode::DeadLetter, items: items.collect() }]);
        }
    };
    let copies = measure(&mut broker, 50_000, to_dead);
    assert!(copies.real <= 72, "a copy takes {} bytes", copies.real);
    assert_near("copy", copies);

    let mut broker = Broker::new();
    let short_delay = |broker: &mut Broker| {
        (0..100)
            .for_each(|entry| broker.apply((0..1_000).map(|number| publish("q", 1 + (entry * 7 + number) % 60_000))));
    };
    let short_delay = measure(&mut broker, 100_000, short_delay);
    assert!(short_delay.real <= 64, "a message with a short delay takes {} bytes", short_delay.real);
    assert_near("message with a short delay", short_delay);

    let mut broker = Broker::new();
    let long_delay = |broker: &mut Broker| {
        let delay = |entry: u64, number: u64| 3_600_000 + (entry * 977 + number * 31) % 36_000_000;
        (0..100).for_each(|entry| broker.apply((0..1_000).map(|number| publish("q", delay(entry, number)))));
    };
    let long_delay = measure(&mut broker, 100_000, long_delay);
    assert!(long_delay.real <= 44, "a message with a long delay takes {} bytes", long_delay.real);
    assert_near("message with a long delay", long_delay);

    // All but a few messages of each minute are in sealed blocks.
    let mut broker = Broker::new();
    let evicted = |broker: &mut Broker| {
        let delay = |entry: u64, number: u64| 3_600_000 + (entry * 977 + number * 31) % 600_000;
        (0..100).for_each(|entry| broker.apply((0..1_000).map(|number| publish("q", delay(entry, number)))));
        let (entry, mut next) = (broker.state.entry(), Some(EvictionCursor::default()));
        while let Some(from) = next {
            next = broker.state.evict(entry, 0, 0, from, 1_000);
        }
        assert_eq!(broker.state.sealed_bytes(), 0);
    };
    let evicted = measure(&mut broker, 100_000, evicted);
    assert!(evicted.real <= 4, "an evicted delayed message takes {} bytes", evicted.real);
    assert_near("evicted delayed message", evicted);

    check_keys();
}

/// Measures the state that rules add, with a usual number of keys and with ten times as many.
fn check_keys() {
    let none = PublishOptions::default();
    let mut sizes = Vec::new();
    for count in [30_000, 300_000] {
        let dedup = sends(count, 0, |key| PublishOptions { dedup: Some(Dedup { key, window_ms: 120_000 }), ..none });
        let keyed = sends(count, 0, |key| PublishOptions {
            order: DeliveryOrder::Key(QueueKey::short(key.0[0] as u32)),
            ..none
        });
        let named = sends(count, 3_600_000, |key| PublishOptions { delay_key: Some(key), ..none });
        let unique = sends(count, 0, |key| PublishOptions { unique: Some(Unique { key, is_checked: true }), ..none });
        let fair = |key| PublishOptions { order: DeliveryOrder::Fair { key, priority: 0 }, ..none };
        let postpone = |sequences| JobOperation::Postpone { sequences, scope: WaitScope::Message, delay_ms: 60_000 };
        let lease = |sequences| JobOperation::BeginLeases { sequences, token: 1, duration_ms: 60_000 };
        sizes.extend([
            ("message of a shared full key", count, sends(count, 0, |_| fair(QueueKey::new(1, 1))), 72),
            ("message with its own full key", count, sends(count, 0, |key| fair(key.into())), 128),
            ("wait", count, jobs(count, postpone), 40),
            ("lease", count, jobs(count, lease), 128),
            ("unique key", count, unique, 150),
            ("de-duplication key", count, dedup, 68),
            ("message with a key", count, keyed, 72),
            ("named delayed message", count, named, 230),
            ("backoff", count, backoffs(count), 68),
        ]);
    }
    sizes.iter().for_each(|(label, count, size, _)| println!("{count} x {label}: {size:?}"));
    for (label, count, size, budget) in sizes {
        assert!(size.real <= budget, "a {label} takes {} bytes", size.real);
        assert_near(&format!("{label}, one of {count}"), size);
    }
}

fn broker_with_rules() -> Broker {
    let mut broker = Broker::new();
    broker.apply([Operation::Raise { level: Feature::Jobs.level() }]);
    broker
}

/// Measures `count` messages whose options have different keys.
fn sends(count: u64, delay_ms: u64, options: impl Fn(KeyHash) -> PublishOptions) -> Size {
    let scramble = |word: u64| {
        let word = (word ^ word >> 31).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        (word ^ word >> 29).wrapping_mul(0x94d0_49bb_1331_11eb).rotate_left(23)
    };
    let send = |number: u64| Operation::Publish {
        kind: Kind::Queue,
        channel: Name::new("q").unwrap(),
        delay_ms,
        expiration_ms: 0,
        options: Some(Box::new(options(KeyHash([scramble(2 * number), scramble(2 * number + 1)])))),
        message: Bytes::from_static(b"message"),
    };
    let mut broker = broker_with_rules();
    let size = measure(&mut broker, count as usize, |broker| {
        (0..count).step_by(1_000).for_each(|first| broker.apply((first..first + 1_000).map(send)));
    });
    assert!(delay_ms > 0 || broker.state.index_bytes() < count, "keys do not count toward the index's limit");
    size
}

/// Measures `count` packs in each of some channels. A pack replaces the runs of ten events.
fn packs(channels: u64, count: u64) -> Size {
    let mut broker = Broker::new();
    broker.apply([Operation::Raise { level: Feature::Packs.level() }]);
    let names: Vec<Name> = (0..channels).map(|number| Name::new(&format!("channel-{number:08}")).unwrap()).collect();
    names.iter().for_each(|name| broker.apply([Operation::Create { kind: Kind::EventsStore, channel: name.clone() }]));

    measure(&mut broker, (channels * count) as usize, |broker| {
        (0..count).for_each(|_| names.iter().for_each(|name| add_pack(broker, name)));
    })
}

fn add_pack(broker: &mut Broker, name: &Name) {
    let first_body = Reference::new(broker.state.entry() + 1, 1);
    for _ in 0..10 {
        let message = Bytes::from_static(&[0; 1_000]);
        let channel = name.clone();
        broker.apply([Operation::Publish {
            kind: Kind::EventsStore,
            channel,
            delay_ms: 0,
            expiration_ms: 0,
            options: None,
            message,
        }]);
    }

    let channel = broker.state.kafka().topic(name.as_str()).unwrap();
    let topic = channel.id();
    let end = channel.next_sequence();
    let last_body = Reference::new(broker.state.entry(), 1);
    let pack = NewPack { parts: 1, summary: PackSummary { first: end - 10, end, last_body, ..PackSummary::default() } };
    let size = kubemq_broker::Size { count: channel.unpacked_count(), bytes: channel.unpacked_bytes(), stored: 900 };
    let add = AddPack { topic, first_body, pack, shares: vec![PackShare { channel: topic, end, size }] };
    broker.apply([PackOperation::Add(add).into(), PackOperation::Part("block".into()).into()]);

    assert_eq!(broker.state.kafka().topic(name.as_str()).unwrap().unpacked_count(), 0);
}

/// Measures the failed delivery and the backoff of `count` messages.
fn backoffs(count: u64) -> Size {
    let mut broker = broker_with_rules();
    (0..count / 1_000).for_each(|_| broker.apply((0..1_000).map(|_| publish("q", 0))));
    let channel = broker.state.channel(Kind::Queue, "q").unwrap().id();
    measure(&mut broker, count as usize, |broker| {
        for first in (1..=count).step_by(1_000) {
            let items = (first..first + 1_000).map(|sequence| Deferral { sequence, deliveries: 1, delay_ms: 60_000 });
            broker.apply([Operation::Defer { channel, items: items.collect() }]);
        }
    })
}

/// Measures what an operation on waits or leases adds to each of `count` messages.
fn jobs(count: u64, operation: impl Fn(Sequences) -> JobOperation) -> Size {
    let mut broker = broker_with_rules();
    (0..count / 1_000).for_each(|_| broker.apply((0..1_000).map(|_| publish("q", 0))));
    let channel = broker.state.channel(Kind::Queue, "q").unwrap().id();

    measure(&mut broker, count as usize, |broker| {
        for first in (1..=count).step_by(1_000) {
            broker.apply([operation(Sequences::range(first, first + 999)).on(channel)]);
        }
    })
}

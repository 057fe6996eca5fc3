//! Decoding arbitrary bytes as an operation or a snapshot never panics, and corrupt snapshots are rejected.

use bytes::{BufMut, Bytes, BytesMut};
use kubemq_broker::limits::MAX_SNAPSHOT_RECORD_BYTES;
use kubemq_broker::{
    BatchView, ChannelId, Dedup, Deferral, DeliveryOrder, DropReason, EvictionCursor, Feature, JobOperation, KeyHash,
    Kind, LeaseGuard, MoveItem, MoveMode, Operation, PublishOptions, QueueKey, RestoreError, Sequences, Start,
    StartRequest, State, SubscriberKey, TimerRef, WaitScope,
};

use crate::common::Random;
use crate::keys::publish_with;
use crate::operations::{SECOND, name, publish_stored, restored};

fn publish(channel: &str, delay_ms: u64) -> Operation {
    let message = Bytes::from_static(b"message");
    Operation::Publish { kind: Kind::Queue, channel: name(channel), delay_ms, expiration_ms: 5, options: None, message }
}

/// Returns a publish with every option. Its keys and its order depend on `number`.
fn keyed(number: u8, delay_ms: u64) -> Operation {
    let key = KeyHash([7, number.into()]);
    let order = if number.is_multiple_of(2) {
        DeliveryOrder::Key(QueueKey::short(number.into()))
    } else {
        DeliveryOrder::Priority(9)
    };
    let (max_messages, max_bytes, dedup) = (Some(1 << 20), Some(1 << 30), Some(Dedup { key, window_ms: 5_000 }));
    let delay_key = Some(key).filter(|_| !number.is_multiple_of(3));
    publish_with(
        delay_ms,
        PublishOptions { max_messages, max_bytes, dedup, order, delay_key, ..PublishOptions::default() },
    )
}

fn defer(channel: ChannelId, sequences: std::ops::Range<u64>) -> Operation {
    let items = sequences.map(|sequence| Deferral { sequence, deliveries: 2, delay_ms: 900 }).collect();
    Operation::Defer { channel, items }
}

/// Returns publishes with full keys, and an operation of each kind on the waits and the leases of `channel`.
fn jobs(channel: ChannelId, first: u64) -> Vec<Operation> {
    let key = QueueKey::new(70_000, u64::MAX);
    let send = |delay_ms, order| {
        publish_with(delay_ms, PublishOptions { order, max_messages_per_key: Some(1 << 20), ..Default::default() })
    };
    let sequences = Sequences::range(first, first + 3);
    let token = 1 << 60;

    let mut operations = vec![
        Operation::Raise { level: Feature::Jobs.level() },
        send(0, DeliveryOrder::Key(key)),
        send(100_000, DeliveryOrder::Fair { key, priority: 3 }),
    ];
    let changes = [
        JobOperation::EndWaits { key: Some(key) },
        JobOperation::BeginLeases { sequences: sequences.clone(), token, duration_ms: 900 },
        JobOperation::ExtendLeases { sequences, token, duration_ms: 2_000, max_ms: Some(9_000) },
        JobOperation::EndLeases { sequences: Sequences::one(first), token, guard: LeaseGuard::Held },
    ];
    let postpone =
        |scope| JobOperation::Postpone { sequences: Sequences::range(first, first + 4), scope, delay_ms: 900 };

    operations.extend(changes.into_iter().chain(WaitScope::ALL.map(postpone)).map(|change| change.on(channel)));
    operations
}

fn operations() -> Vec<Operation> {
    let reason = DropReason::ReceiveLimit;
    let items = (1..9)
        .map(|sequence| MoveItem {
            sequence,
            receive_count: 1,
            expires_at: 9,
            stored: None,
            arrival: None,
            unique_key: None,
        })
        .collect();
    let operations = vec![
        publish("q", 0),
        publish("q", 900),
        Operation::Ack { channel: ChannelId(65_537), sequences: [1, 3, 4, 900].into_iter().collect() },
        Operation::Move { from: ChannelId(65_537), to: (Kind::Queue, name("dead")), mode: MoveMode::DeadLetter, items },
        Operation::Drop { channel: ChannelId(65_537), sequences: Sequences::range(5, u64::MAX), reason },
        Operation::Release { timers: vec![TimerRef { due: 7, entry: 3, part: 1, scheduled: None }] },
        Operation::Create { kind: Kind::Events, channel: name("events") },
        Operation::Delete { kind: Kind::Queue, channel: name("dead") },
        Operation::Purge { kind: Kind::Queue, channel: name("q"), upto: 60, in_flight: Sequences::range(9, 12) },
        Operation::DeleteIfIdle { channel: ChannelId(65_537), last_activity: 9 },
        Operation::Tick,
        Operation::Trim { channel: ChannelId(65_537), upto: 7 },
        Operation::OpenCursor {
            channel: name("events"),
            subscriber: SubscriberKey::client(&name("c")),
            start: Start::At(3),
        },
        Operation::MoveCursor {
            channel: ChannelId(65_537),
            subscriber: SubscriberKey::group(&name("g")),
            after: 70_000,
            events: 2,
            bytes: 300,
            generation: 131_073,
        },
        Operation::ResetCursor {
            channel: ChannelId(65_537),
            subscriber: SubscriberKey::group(&name("g")),
            to: Some(Start::At(3)),
        },
        Operation::FailDelivery { channel: ChannelId(65_537), sequences: Sequences::range(10, 12) },
        Operation::Raise { level: Feature::Rules.level() },
        Operation::AllOrNone { count: 1 },
        keyed(1, 0),
        keyed(2, 900),
        defer(ChannelId(65_537), 10..14),
        Operation::Cancel { channel: name("q"), key: KeyHash([7, 2]) },
        Operation::ForgetKeys,
        Operation::Raise { level: Feature::StartPositions.level() },
        Operation::ResumeCursor {
            channel: name("events"),
            subscriber: SubscriberKey::client(&name("c")),
            request: StartRequest { start: Start::At(2), is_sequence: true, is_forced: false },
        },
        Operation::RecordStart {
            channel: ChannelId(65_537),
            subscriber: SubscriberKey::group(&name("g")),
            sequence: 2,
        },
    ];
    [operations, jobs(ChannelId(65_537), 20)].concat()
}

pub(crate) fn apply(state: &mut State, operations: &[Bytes]) {
    let entry = state.entry() + 1;
    let time = state.time().saturating_add(SECOND);
    let batch = BatchView { origin: entry, epoch: 1, number: 1, first_part: 1, operations };
    let applied = state.apply(entry, time, &[batch]);
    assert_eq!(applied.responses.len(), 1);
}

/// Corrupts the input by changing, inserting, truncating or repeating a few bytes.
pub(crate) fn corrupt(random: &mut Random, bytes: &[u8]) -> Bytes {
    let mut corrupted = bytes.to_vec();
    for _ in 0..=random.below(3) {
        if corrupted.is_empty() {
            break;
        }
        let index = random.below(corrupted.len() as u64) as usize;
        match random.below(6) {
            0 => corrupted.truncate(index),
            1 => corrupted.insert(index, random.next() as u8),
            2 => corrupted[index] = *random.pick(&[0, 1, 0x7f, 0x80, 0xff]),
            3 => corrupted.extend_from_within(index..),
            _ => corrupted[index] ^= 1 << random.below(8),
        }
    }
    corrupted.into()
}

#[test]
fn random_bytes_as_operations() {
    let mut random = Random::new(1);
    let valid: Vec<Bytes> = operations().iter().map(Operation::to_bytes).collect();
    let mut state = State::default();
    let mut decoded = 0;
    for round in 0..4_000 {
        let mut batch = vec![publish("q", 0).to_bytes()];
        for _ in 0..20 {
            let bytes: Bytes = if random.once_in(4) {
                // A valid code and version, followed by random bytes.
                let mut bytes = BytesMut::from(&[1 + random.below(39) as u8, 1 + u8::from(random.once_in(4))][..]);
                (0..random.below(40)).for_each(|_| bytes.put_u8(random.next() as u8));
                bytes.freeze()
            } else {
                let whole: Bytes = random.pick(&valid).clone();
                corrupt(&mut random, &whole)
            };
            if let Ok(operation) = Operation::decode(&bytes) {
                let again = operation.to_bytes();
                assert_eq!(Operation::decode(&again), Ok(operation), "a decoded operation survives a round trip");
                decoded += 1;
            }
            batch.push(bytes);
        }
        apply(&mut state, &batch);
        if round % 100 == 0 {
            let chunks: Vec<Bytes> = state.snapshot().chunks().all().unwrap();
            assert_eq!(
                State::restore(chunks).unwrap().digest(),
                state.digest(),
                "the state survives a snapshot round trip"
            );
        }
    }
    assert!(
        decoded > 10_000,
        "only {decoded} of 80,000 corrupted operations could be decoded; the corruption is too heavy"
    );
}

/// Builds a state that uses every structure: blocks, bitmaps, full ranges, copies, timers due soon and much later,
/// origins, keys of every kind, waits and leases.
fn rich_state() -> State {
    let mut state = State::default();
    for entry in 0..80 {
        let mut batch: Vec<Bytes> = Vec::new();
        for _ in 0..60 {
            batch.push(publish("q", 0).to_bytes());
            if entry % 4 == 0 {
                batch.push(publish("r", 0).to_bytes());
            }
        }
        batch.push(publish("q", 100_000).to_bytes());
        batch.push(publish("r", 7_200_000).to_bytes());
        apply(&mut state, &batch);
    }
    let q = state.channel(Kind::Queue, "q").unwrap().id();
    let r = state.channel(Kind::Queue, "r").unwrap().id();
    let items = (1..100)
        .map(|sequence| MoveItem {
            sequence,
            receive_count: 2,
            expires_at: 5,
            stored: None,
            arrival: None,
            unique_key: None,
        })
        .collect();
    let in_flight = (3..4_000).filter(|sequence| sequence % 700 == 0).collect();
    let settle = [
        Operation::Move { from: r, to: (Kind::Queue, name("dead")), mode: MoveMode::DeadLetter, items },
        Operation::Ack { channel: r, sequences: (200..500).filter(|sequence| sequence % 3 != 0).collect() },
        Operation::Purge { kind: Kind::Queue, channel: name("q"), upto: 4_000, in_flight },
        Operation::Create { kind: Kind::Queries, channel: name("queries") },
        Operation::Ack { channel: q, sequences: Sequences::range(4_200, 4_300) },
    ];
    apply(&mut state, &settle.map(|operation| operation.to_bytes()));
    apply(&mut state, &vec![publish_stored("e", 5).to_bytes(); 90]);
    let e = state.channel(Kind::EventsStore, "e").unwrap().id();
    let read = (0..20).map(|number| Operation::OpenCursor {
        channel: name("e"),
        subscriber: SubscriberKey::client(&name(&format!("client-{number}"))),
        start: Start::At(number * 4),
    });
    let trim = [Operation::Trim { channel: e, upto: 30 }];
    apply(&mut state, &read.chain(trim).map(|operation| operation.to_bytes()).collect::<Vec<_>>());
    let sends = (0..24).map(|number| keyed(number, if number < 16 { 100_000 } else { 0 }));
    let rules = [Operation::Raise { level: Feature::Rules.level() }, defer(q, 4_400..4_420)].into_iter().chain(sends);
    apply(&mut state, &rules.map(|operation| operation.to_bytes()).collect::<Vec<_>>());
    assert!(state.key_bytes() > 0);

    let first = state.channel_by_id(q).unwrap().next_sequence() - 4;
    apply(&mut state, &jobs(q, first).iter().map(Operation::to_bytes).collect::<Vec<_>>());
    let jobs = state.channel_by_id(q).unwrap().jobs();
    assert_eq!((jobs.lease_count(), jobs.message_waits().count()), (3, 5));
    assert!(jobs.queue_wait_end() > 0 && jobs.sorted_keys().iter().any(|(_, key)| key.wait_end > 0));
    state
}

pub(crate) fn snapshot_bytes(state: &State) -> Vec<u8> {
    state.snapshot().chunks().all().unwrap().into_iter().flatten().collect()
}

#[test]
fn a_truncated_snapshot_is_rejected() {
    let bytes = Bytes::from(snapshot_bytes(&rich_state()));
    for length in (0..bytes.len()).step_by(7).chain(bytes.len() - 20..bytes.len()) {
        let Err(error) = State::restore([bytes.slice(..length)]) else {
            panic!("a snapshot truncated to {length} bytes was accepted")
        };
        assert!(
            matches!(error, RestoreError::Truncated | RestoreError::Record(_) | RestoreError::Inconsistent(_)),
            "{length} bytes: {error}"
        );
    }
    let mut longer = bytes.to_vec();
    longer.push(0);
    assert_eq!(State::restore([longer.into()]).err(), Some(RestoreError::Trailing));
}

#[test]
fn a_snapshot_with_a_flipped_bit_is_rejected() {
    let bytes = snapshot_bytes(&rich_state());
    for bit in 0..bytes.len() * 8 {
        // Every bit of the first records, then a sample.
        if bit > 2_000 && bit % 67 != 0 {
            continue;
        }
        let mut corrupted = bytes.clone();
        corrupted[bit / 8] ^= 1 << (bit % 8);
        assert!(State::restore([corrupted.into()]).is_err(), "bit {bit} of {}", bytes.len() * 8);
    }
}

#[test]
fn random_bytes_as_snapshots() {
    let mut random = Random::new(2);
    for _ in 0..20_000 {
        let bytes: Vec<u8> = (0..random.below(200)).map(|_| random.next() as u8).collect();
        assert!(State::restore([bytes.into()]).is_err());
    }
    assert_eq!(State::restore([]).err(), Some(RestoreError::Truncated));
}

/// Snapshots of versions 1 to 3 can be restored. Without cursors and sealed blocks, their formats are identical.
#[test]
fn snapshots_of_versions_1_to_3_are_restored() {
    let mut state = State::default();
    apply(&mut state, &[publish("q", 0).to_bytes()]);
    for version in [1, 2, 3] {
        let mut bytes = snapshot_bytes(&state);
        bytes[6] = version;
        // The index size limit followed the channel limit, which takes three bytes.
        bytes[0] += 1;
        bytes.insert(10, 99);
        let bytes = with_valid_checksum(&bytes).unwrap();
        assert_eq!(State::restore([bytes.into()]).unwrap().digest(), state.digest());
    }
}

#[test]
fn version_2_cursors_are_restored() {
    // Written by the last release that used this version. It has five events, a client that received three of them, and
    // a group that started after them. It also has three queue messages, one of which was settled.
    let state = State::restore([Bytes::from_static(include_bytes!("../samples/version_2.snapshot"))]).unwrap();
    let events = state.channel(Kind::EventsStore, "e").unwrap();
    let cursor_of = |subscriber: SubscriberKey| events.cursor(&subscriber);
    assert_eq!(cursor_of(SubscriberKey::client(&name("c"))), Some(3));
    assert_eq!(cursor_of(SubscriberKey::group(&name("g"))), Some(5));
    assert_eq!(cursor_of(SubscriberKey::client(&name("g"))), None);
    assert_eq!((events.first_sequence(), events.next_sequence()), (Some(1), 6));
    let queue = state.channel(Kind::Queue, "q").unwrap();
    assert_eq!((queue.waiting(), queue.next_unsettled(0), queue.next_sequence()), (2, Some(2), 4));
    // This version did not store when a cursor was last used, so cursors count as being as recent as the snapshot.
    assert_eq!(events.stale_cursors(4 * SECOND), 0);
    let again = restored(&state);
    assert_eq!(again.digest(), state.digest());
}

#[test]
fn version_4_delayed_messages_are_restored() {
    // Written by the last release that used this version. It has 150 delayed messages in two channels, half of them due
    // soon. One channel was deleted, and nine messages were released.
    let sample = Bytes::from_static(include_bytes!("../samples/version_4.snapshot"));
    let mut state = State::restore([sample]).unwrap();
    let b = state.channel(Kind::Queue, "b").unwrap();
    assert_eq!((b.totals().delayed, b.waiting(), state.timer_count()), (94, 6, 141));
    assert_eq!(
        state.snapshot().referenced().all().unwrap().iter().map(|range| range.count).sum::<u16>(),
        100,
        "the deleted channel's bodies are not referenced"
    );
    // The blocks that now hold these timers are not in any snapshot yet, so they must not be evicted.
    let mut next = Some(EvictionCursor::default());
    while let Some(from) = next {
        next = state.evict(state.entry(), 0, 0, from, 99);
    }
    assert_eq!(state.sealed_blocks(), 2);
    let again = restored(&state);
    assert_eq!((again.digest(), again.index_bytes()), (state.digest(), state.index_bytes()));

    // The timers are released in due order. Releases in the log after such a snapshot do not include the channel, TTL
    // and size.
    let later = state.time() + 7_200 * SECOND;
    let due = state.due(later, SECOND, 1_000, u64::MAX).timers;
    assert_eq!(due.len(), 141);
    assert!(due.is_sorted());
    let (old, new) = due.split_at(70);
    let old = old.iter().map(|timer| TimerRef { scheduled: None, ..*timer }).collect();
    for timers in [old, new.to_vec()] {
        let release = [Operation::Release { timers }.to_bytes()];
        let entry = state.entry() + 1;
        let view = BatchView { origin: entry, epoch: 1, number: 1, first_part: 1, operations: &release };
        assert_eq!(state.apply(entry, later, &[view]).responses.len(), 1);
    }
    let b = state.channel(Kind::Queue, "b").unwrap();
    assert_eq!((b.totals().delayed, b.waiting(), state.timer_count()), (0, 100, 0));
}

#[test]
fn an_unknown_version_is_reported() {
    let mut bytes = snapshot_bytes(&State::default());
    // The version follows the length, the tag and the four-byte magic.
    bytes[6] = 9;
    assert_eq!(State::restore([bytes.into()]).err(), Some(RestoreError::UnknownVersion(9)));
    assert_eq!(State::restore([Bytes::from_static(b"\x05hello")]).err(), Some(RestoreError::NotASnapshot));
}

#[test]
fn an_oversized_record_is_corruption() {
    let whole = snapshot_bytes(&rich_state());
    let first = 1 + usize::from(whole[0]);
    // After the first record, append only the next record's length prefix, which is a varint.
    let restore_with_length = |length: usize| {
        let bits = [length & 0x7f | 0x80, length >> 7 & 0x7f | 0x80, length >> 14].map(|bits| bits as u8);
        State::restore([Bytes::from([&whole[..first], &bits].concat())]).unwrap_err()
    };
    assert_eq!(
        restore_with_length(MAX_SNAPSHOT_RECORD_BYTES),
        RestoreError::Truncated,
        "the reader waits for the rest of the record"
    );
    assert_eq!(restore_with_length(MAX_SNAPSHOT_RECORD_BYTES + 1), RestoreError::Record(0));
}

/// Flips bits of a snapshot, one at a time. Returns each state that still restores, with the index of the changed byte.
pub(crate) fn restored_after_bit_flips(bytes: &[u8]) -> impl Iterator<Item = (usize, State)> {
    let flips = (0..bytes.len()).flat_map(|index| [1, 4, 0x40, 0x80].map(|mask| (index, mask)));

    flips.filter_map(|(index, mask)| {
        let mut corrupted = bytes.to_vec();
        corrupted[index] ^= mask;

        let state = State::restore([with_valid_checksum(&corrupted)?.into()]).ok()?;
        Some((index, state))
    })
}

/// Recomputes a snapshot's checksum with an independent implementation, so that corrupt bytes pass the checksum test.
fn with_valid_checksum(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut sum: u64 = 0x9e37_79b9_7f4a_7c15;
    let mut word = |word: u64| {
        let mixed = (sum ^ word).wrapping_mul(0xff51_afd7_ed55_8ccd);
        sum = (mixed ^ (mixed >> 32)).wrapping_mul(0xc4ce_b9fe_1a85_ec53).rotate_left(29);
    };
    let mut rest = bytes;
    let mut out = Vec::new();
    loop {
        let (mut length, mut shift) = (0_usize, 0);
        let start = rest;
        loop {
            let (byte, left) = rest.split_first()?;
            rest = left;
            length |= usize::from(byte & 0x7f) << shift;
            shift += 7;
            if byte & 0x80 == 0 {
                break;
            }
            if shift > 21 {
                return None;
            }
        }
        let record = rest.get(..length)?;
        if record.first() == Some(&10) {
            break;
        }
        rest = &rest[length..];
        out.extend_from_slice(&start[..start.len() - rest.len()]);
        word(record.len() as u64);
        for chunk in record.chunks(8) {
            let mut padded = [0; 8];
            padded[..chunk.len()].copy_from_slice(chunk);
            if chunk.len() == 8 {
                word(u64::from_le_bytes(padded));
            }
        }
        let mut last = [0; 8];
        let remainder = record.chunks_exact(8).remainder();
        last[..remainder.len()].copy_from_slice(remainder);
        word(u64::from_le_bytes(last));
    }
    let mixed = (sum ^ (sum >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    out.extend_from_slice(&[9, 10]);
    out.extend_from_slice(&(mixed ^ (mixed >> 33)).to_le_bytes());
    Some(out)
}

#[test]
fn corruption_with_a_valid_checksum_is_rejected_or_gives_a_working_state() {
    let bytes = snapshot_bytes(&rich_state());
    assert_eq!(with_valid_checksum(&bytes).as_ref(), Some(&bytes), "the test's checksum matches the real one");
    let mut random = Random::new(3);
    let valid: Vec<Bytes> = operations().iter().map(Operation::to_bytes).collect();
    let mut accepted = 0;
    for _ in 0..3_000 {
        let mut corrupted = bytes.clone();
        for _ in 0..=random.below(2) {
            let index = random.below(corrupted.len() as u64) as usize;
            match random.below(4) {
                0 => corrupted[index] = random.next() as u8,
                1 => corrupted[index] = corrupted[index].wrapping_add(1),
                _ => corrupted[index] ^= 1 << random.below(8),
            }
        }
        let Some(corrupted) = with_valid_checksum(&corrupted) else { continue };
        let Ok(mut state) = State::restore([corrupted.into()]) else { continue };
        accepted += 1;
        let referenced = state.snapshot().referenced().all().unwrap().len();
        assert!(referenced > 0);
        for channel in Kind::ALL.into_iter().flat_map(|kind| state.channels(kind)) {
            let mut next = channel.next_unsettled(0);
            while let Some(sequence) = next {
                assert!(
                    channel.locate(sequence).found().is_some(),
                    "message {sequence} is unsettled but cannot be located"
                );
                next = channel.next_unsettled(sequence + 1);
            }
        }
        apply(&mut state, &valid);
        let later = state.time().saturating_add(10_000 * SECOND);
        let due = state.due(later, SECOND, 100, u64::MAX);
        apply(&mut state, &[Operation::Release { timers: due.timers }.to_bytes()]);
        let again = State::restore(state.snapshot().chunks().all().unwrap())
            .expect("an accepted snapshot survives another round trip");
        assert_eq!(again.digest(), state.digest());
    }
    assert!(accepted > 150, "only {accepted} corrupted snapshots were accepted, too few for a meaningful test");
}

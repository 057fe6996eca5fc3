use bytes::{BufMut as _, BytesMut};

use super::*;
use crate::codec::DecodeError;
use crate::groups::Group;
use crate::levels::NEWEST_LEVEL;
use crate::limits::{ENTRY_BOUND, MAX_PACK_PARTS, MAX_RULE_PRIORITY};
use crate::name::NameError;
use crate::objects::{ObjectId, PackObject};
use crate::options::{Cause, Death, Dedup, DeliveryOrder, QueueKey, RecordOptions};
use crate::pack::{CleanPoint, PackSummary, Size};
use crate::reference::Reference;
use crate::timer::Scheduled;

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

fn examples() -> Vec<Operation> {
    [general_examples(), job_examples()].concat()
}

/// Returns options in which every part has its longest encoding.
fn longest_options(order: DeliveryOrder) -> PublishOptions {
    PublishOptions {
        max_messages: Some(u64::MAX),
        max_bytes: Some(u64::MAX),
        max_messages_per_key: Some(u64::MAX),
        dedup: Some(Dedup { key: KeyHash([1, 2]), window_ms: u64::MAX }),
        order,
        delay_key: Some(KeyHash([3, 4])),
        due_at: Some(u64::MAX),
        death: Some(Death { cause: Cause::Binding, attempts: u32::MAX }),
        record: Some(RecordOptions { partition: u32::MAX, timestamp_ms: Some(u64::MAX) }),
        unique: Some(crate::options::Unique { key: KeyHash([5, 6]), is_checked: true }),
    }
}

fn job_examples() -> Vec<Operation> {
    let key = QueueKey::new(u32::MAX, u64::MAX);
    let sequences = || [1, 2, 9].into_iter().collect::<Sequences>();
    let token = u64::MAX;

    let mut changes = vec![JobOperation::BeginLeases { sequences: sequences(), token, duration_ms: 900 }];
    changes.extend([None, Some(key), Some(key.shortened())].map(|key| JobOperation::EndWaits { key }));
    changes.extend(WaitScope::ALL.map(|scope| JobOperation::Postpone { sequences: sequences(), scope, delay_ms: 300 }));
    changes.extend(LeaseGuard::ALL.map(|guard| JobOperation::EndLeases { sequences: sequences(), token, guard }));
    for max_ms in [None, Some(0)] {
        changes.push(JobOperation::ExtendLeases { sequences: sequences(), token, duration_ms: u64::MAX, max_ms });
    }

    let mut examples: Vec<Operation> = changes.into_iter().map(|change| change.on(ChannelId(70_000))).collect();
    examples.push(Operation::Chain { steps: examples.iter().take(2).cloned().map(Step::Run).collect() });

    let fair = |priority| DeliveryOrder::Fair { key, priority };
    for order in [DeliveryOrder::Key(key), fair(0), fair(MAX_RULE_PRIORITY)] {
        for options in [longest_options(order), PublishOptions { order, ..PublishOptions::default() }] {
            examples.push(Operation::Publish {
                kind: Kind::Queue,
                channel: name("q"),
                delay_ms: 0,
                expiration_ms: 0,
                options: Some(Box::new(options)),
                message: Bytes::from_static(b"body"),
            });
        }

        let arrival = Some(Arrival::Work(order));
        let items =
            vec![MoveItem { sequence: 7, receive_count: 0, expires_at: 0, stored: None, arrival, unique_key: None }];
        examples.push(Operation::Move {
            from: ChannelId(1),
            to: (Kind::Queue, name("q")),
            mode: MoveMode::Redrive,
            items,
        });
    }
    examples
}

fn general_examples() -> Vec<Operation> {
    let producer = ProducerEpoch { id: 1 << 50, epoch: 32_766 };
    let origin = RequestOrigin { connection: u64::MAX, applied: 9 };
    let sequences: Sequences = [1, 2, 3, 9, 40].into_iter().collect();
    let items = vec![
        MoveItem { sequence: 7, receive_count: 3, expires_at: 0, stored: None, arrival: None, unique_key: None },
        MoveItem {
            sequence: 2,
            receive_count: u32::MAX,
            expires_at: u64::MAX,
            stored: Some(Stored { entry: ENTRY_BOUND - 1, part: u16::MAX, bytes: u32::MAX }),
            arrival: None,
            unique_key: None,
        },
    ];
    let arrivals =
        [None, Some(Arrival::default()), Some(Arrival::DeadLetter(Death { cause: Cause::Expired, attempts: 2 }))];
    let arriving: Vec<MoveItem> = arrivals.map(|arrival| MoveItem { arrival, ..items[1] }).into();
    let keyed = vec![items[0], MoveItem { unique_key: Some(KeyHash([7, u64::MAX])), ..arriving[1] }];
    let summary = PackSummary {
        first: 2,
        end: 9,
        last_body: Reference::new(7, 4),
        first_time: 10,
        last_time: u64::MAX,
        tombstone_time: 11,
        bytes: u32::MAX,
    };
    let object = ObjectId { time: 9, random: u64::MAX };
    let pack = NewPack { parts: MAX_PACK_PARTS, summary };
    vec![
        Operation::Publish {
            kind: Kind::Queue,
            channel: name("orders"),
            delay_ms: 300,
            expiration_ms: 70_000,
            options: None,
            message: Bytes::from_static(b"body"),
        },
        Operation::Publish {
            kind: Kind::EventsStore,
            channel: name("x"),
            delay_ms: 0,
            expiration_ms: 0,
            options: None,
            message: Bytes::new(),
        },
        Operation::Ack { channel: ChannelId(77), sequences: sequences.clone() },
        Operation::Move { from: ChannelId(1), to: (Kind::Queue, name("dead")), mode: MoveMode::DeadLetter, items },
        Operation::Drop {
            channel: ChannelId(u64::MAX),
            sequences: Sequences::range(1, u64::MAX),
            reason: DropReason::Expired,
        },
        Operation::Drop { channel: ChannelId(1), sequences: Sequences::one(1), reason: DropReason::ReceiveLimit },
        Operation::Release {
            timers: vec![
                TimerRef { due: 5, entry: 6, part: 7, scheduled: None },
                TimerRef {
                    due: u64::MAX,
                    entry: 1 << 40,
                    part: 1,
                    scheduled: Some(Scheduled::new(ChannelId(u64::MAX), u64::MAX, u32::MAX)),
                },
            ],
        },
        Operation::Create { kind: Kind::Queries, channel: name("q") },
        Operation::PutDocuments {
            kind: Kind::Exchange,
            channel: name("x"),
            documents: vec![("a".into(), Bytes::new())],
        },
        Operation::Delete { kind: Kind::Events, channel: name("é") },
        Operation::Purge { kind: Kind::Queue, channel: name("q"), upto: 99, in_flight: sequences },
        Operation::Tick,
        Operation::DeleteIfIdle { channel: ChannelId(4), last_activity: 1 << 60 },
        Operation::Trim { channel: ChannelId(4), upto: u64::MAX },
        Operation::OpenCursor {
            channel: name("e"),
            subscriber: SubscriberKey::client(&name("c")),
            start: Start::At(7),
        },
        Operation::OpenCursor { channel: name("e"), subscriber: SubscriberKey::group(&name("c")), start: Start::New },
        Operation::RecordStart { channel: ChannelId(9), subscriber: SubscriberKey::client(&name("c")), sequence: 300 },
        Operation::ResumeCursor {
            channel: name("e"),
            subscriber: SubscriberKey::client(&name("c")),
            request: crate::cursors::StartRequest { start: Start::At(7), is_sequence: true, is_forced: false },
        },
        Operation::MoveCursor {
            channel: ChannelId(9),
            subscriber: SubscriberKey::group(&name("gr")),
            after: 1 << 40,
            events: 3,
            bytes: 4000,
            generation: 1 << 30,
        },
        Operation::RewindCursor {
            channel: ChannelId(9),
            subscriber: SubscriberKey::group(&name("gr")),
            after: 300,
            generation: 7,
        },
        Operation::ResetCursor { channel: ChannelId(9), subscriber: SubscriberKey::group(&name("gr")), to: None },
        Operation::ResetCursor {
            channel: ChannelId(9),
            subscriber: SubscriberKey::client(&name("c")),
            to: Some(Start::At(300)),
        },
        Operation::RemoveStaleCursors { channel: ChannelId(9), before: 1 << 60 },
        Operation::FailDelivery { channel: ChannelId(9), sequences: Sequences::range(7, 1 << 40) },
        Operation::Raise { level: NEWEST_LEVEL },
        Operation::Publish {
            kind: Kind::Queue,
            channel: name("x"),
            delay_ms: 1,
            expiration_ms: 0,
            options: Some(Box::new(PublishOptions {
                max_messages: Some(u64::MAX),
                max_bytes: Some(0),
                max_messages_per_key: None,
                dedup: Some(Dedup { key: KeyHash([1, u64::MAX]), window_ms: 120_000 }),
                order: DeliveryOrder::Key(QueueKey::short(u32::MAX)),
                delay_key: Some(KeyHash([3, 4])),
                due_at: Some(u64::MAX),
                death: Some(Death { cause: Cause::Binding, attempts: u32::MAX }),
                record: Some(RecordOptions { partition: u32::MAX, timestamp_ms: Some(u64::MAX) }),
                unique: Some(crate::options::Unique { key: KeyHash([5, u64::MAX]), is_checked: true }),
            })),
            message: Bytes::from_static(b"body"),
        },
        Operation::Defer { channel: ChannelId(9), items: vec![Deferral { sequence: 4, deliveries: 2, delay_ms: 900 }] },
        Operation::Cancel { channel: name("q"), key: KeyHash([7, 8]) },
        Operation::EndDelays { timers: vec![TimerRef { due: 7, entry: 3, part: 1, scheduled: None }], cancels: true },
        Operation::ForgetKeys,
        Operation::Move { from: ChannelId(1), to: (Kind::Queue, name("q")), mode: MoveMode::Redrive, items: arriving },
        Operation::Move { from: ChannelId(1), to: (Kind::Queue, name("q")), mode: MoveMode::Redrive, items: keyed },
        Operation::AllOrNone { count: 3 },
        Operation::SetQuota(Box::new(crate::SetQuota {
            name: crate::QuotaName::new("shop").unwrap(),
            revision: Some(7),
            document: Bytes::from_static(b"{}"),
            limits: crate::ChannelLimits {
                patterns: vec![Name::new("shop.>").unwrap()],
                max_bytes: Some(4096),
                max_channels: None,
            },
        })),
        Operation::InOrder { count: 300 },
        Operation::Reject { count: 300.try_into().unwrap() },
        KafkaOperation::Append(Append {
            topic: ChannelId(9),
            partition: 1_023,
            count: 60_000,
            whole_bytes: None,
            timestamp_ms: Some(u64::MAX),
            id: Some(BatchId { producer: 1 << 50, epoch: 3, sequence: 1 << 30 }),
            codec: Some(BatchCodec::Zstd),
            is_transactional: false,
            applied: 0,
        })
        .into(),
        KafkaOperation::SetTopic(SetTopic {
            name: name("t"),
            id: Some(ChannelId(9)),
            partitions: Some(4),
            document: Some((7, Bytes::from_static(b"{}"))),
            mirror: None,
            followers: 5,
        })
        .into(),
        KafkaOperation::SetTopic(SetTopic {
            name: name("t"),
            id: None,
            partitions: None,
            document: None,
            mirror: Some(false),
            followers: 0,
        })
        .into(),
        KafkaOperation::CopyRecords(CopyRecords {
            topic: ChannelId(9),
            partition: 3,
            log_start: 4,
            from: 5,
            offset: 1 << 40,
            count: 6,
            whole_bytes: Some(7),
            timestamp_ms: 8,
        })
        .into(),
        KafkaOperation::SetCursor(SetCursor {
            epoch: 2,
            topic: ChannelId(9),
            partition: 3,
            group: name("g"),
            offset: 1 << 40,
            metadata: "é".to_owned(),
            sender: Some(OffsetSender { producer, origin }),
        })
        .into(),
        KafkaOperation::SetGroup {
            epoch: 2,
            name: name("g"),
            group: Some(Group { header: "h".into(), topics: vec!["t".to_owned()], members: vec!["m".into()] }),
        }
        .into(),
        KafkaOperation::NewCoordinator { epoch: 2 }.into(),
        KafkaOperation::NewProducer { min: 1 << 50 }.into(),
        KafkaOperation::TrimAfterSplit { topic: ChannelId(5), upto: 9 }.into(),
        KafkaOperation::ForgetProducers { before: 7 }.into(),
        KafkaOperation::SetSourceStarts { topic: ChannelId(5), starts: vec![0, 1 << 40] }.into(),
        KafkaOperation::Append(Append {
            topic: ChannelId(9),
            partition: 0,
            count: 1,
            whole_bytes: None,
            timestamp_ms: None,
            id: Some(BatchId { producer: 1, epoch: 0, sequence: 0 }),
            codec: None,
            is_transactional: true,
            applied: 7,
        })
        .into(),
        KafkaOperation::Append(Append {
            topic: ChannelId(9),
            partition: 0,
            count: 500,
            whole_bytes: Some(1 << 20),
            timestamp_ms: Some(1),
            id: None,
            codec: None,
            is_transactional: true,
            applied: 7,
        })
        .into(),
        TransactionOperation::Init {
            origin,
            name: name("x"),
            client: KeyHash([1, 2]),
            timeout_ms: u32::MAX,
            min_id: 5,
            stated: Some(producer),
        }
        .into(),
        TransactionOperation::Begin { producer, origin }.into(),
        TransactionOperation::End { producer, commits: true, origin }.into(),
        TransactionOperation::EndEpoch { name: name("x"), producer, commits: true, min_id: 5 }.into(),
        TransactionOperation::Abort { producer: 8, first_entry: 3, is_timeout: true }.into(),
        TransactionOperation::ForgetIdle { before: 7 }.into(),
        TransactionOperation::ForgetAll.into(),
        PackOperation::Add(AddPack {
            topic: ChannelId(5),
            first_body: Reference::new(3, 1),
            pack,
            shares: vec![PackShare {
                channel: ChannelId(6),
                end: u64::MAX,
                size: Size { count: 3, bytes: 900, stored: 70 },
            }],
        })
        .into(),
        PackOperation::Replace(ReplacePacks {
            topic: ChannelId(5),
            revision: Some(0),
            replaced: vec![Reference::new(8, 2), Reference::new(ENTRY_BOUND - 1, u16::MAX)],
            pack: Some(pack),
            freed: vec![Freed { channel: ChannelId(6), sequences: 2..9, size: Size { count: 1, bytes: 2, stored: 3 } }],
        })
        .into(),
        PackOperation::Replace(ReplacePacks {
            topic: ChannelId(5),
            revision: None,
            replaced: vec![Reference::new(8, 2)],
            pack: None,
            freed: Vec::new(),
        })
        .into(),
        PackOperation::SplitSpan(SplitSpan { channel: ChannelId(5), held: 7, sequences: 3..9, count: 2, bytes: 80 })
            .into(),
        PackOperation::SetCleanPoint { topic: ChannelId(5), point: CleanPoint { sequence: 9, key_source: u64::MAX } }
            .into(),
        PackOperation::BeginUpload(object).into(),
        PackOperation::Offload(Offload {
            topic: ChannelId(5),
            revision: 3,
            replaced: vec![Reference::new(8, 2), Reference::new(9, 1)],
            object: PackObject::new(object, u32::MAX.into()).unwrap(),
        })
        .into(),
        PackOperation::AbandonUploads { before: 7 }.into(),
        PackOperation::ForgetObjects(vec![object, ObjectId::default()]).into(),
        Operation::LimitChannels { channels: 1 << 40 },
        Operation::SkipSequences { count: 1 << 40 },
        Operation::Put { name: name("a/b"), revision: None, value: Bytes::from_static(b"{}") },
        Operation::Put { name: name("a/b"), revision: Some(0), value: Bytes::new() },
        Operation::Chain {
            steps: vec![
                Step::Revision { name: name("a/b"), revision: 7 },
                Step::Alive { channel: ChannelId(9), sequences: Sequences::one(3) },
                Step::Replaces { timers: vec![TimerRef { due: 5, entry: 6, part: 7, scheduled: None }] },
                Step::Run(Operation::Tick),
                Step::Leased { token: u64::MAX, operation: Operation::Tick },
            ],
        },
    ]
}

#[test]
fn operations_round_trip() {
    for operation in examples() {
        let bytes = operation.to_bytes();
        assert_eq!(Operation::decode(&bytes), Ok(operation));
    }
}

#[test]
fn the_longest_options_fit_their_bound() {
    let mut out = BytesMut::new();
    longest_options(DeliveryOrder::Key(QueueKey::new(u32::MAX, 1))).encode(&mut out);

    assert!(out.len() <= PublishOptions::MAX_ENCODED_BYTES, "they take {} bytes", out.len());
}

#[test]
fn a_short_key_is_written_as_the_previous_release_wrote_it() {
    let order = DeliveryOrder::Key(QueueKey::short(5));
    let mut out = BytesMut::new();
    PublishOptions { order, max_messages_per_key: Some(3), ..PublishOptions::default() }.encode(&mut out);

    assert_eq!(out[..], [8, 255, 5]);
}

#[test]
fn a_part_of_a_pack_is_its_header_and_its_content() {
    let part = Operation::from(PackOperation::Part("block".into()));

    assert_eq!(part.to_bytes(), [&PACK_PART_HEADER[..], b"block"].concat());
    assert_eq!(Operation::decode(&part.to_bytes()), Ok(part));
}

#[test]
fn a_version_1_drop_means_expired() {
    let dropped =
        Operation::Drop { channel: ChannelId(7), sequences: Sequences::range(3, 4), reason: DropReason::Expired };
    assert_eq!(Operation::decode(&Bytes::from_static(&[4, 1, 7, 1, 3, 1])), Ok(dropped));
}

#[test]
fn a_cursor_move_without_a_generation_is_written_as_version_1() {
    let subscriber = SubscriberKey::client(&name("c"));
    let moved =
        Operation::MoveCursor { channel: ChannelId(7), subscriber, after: 3, events: 2, bytes: 9, generation: 0 };
    assert_eq!(moved.to_bytes()[..], [13, 1, 7, 2, 1, b'c', 3, 2, 9]);
}

#[test]
fn an_append_without_a_codec_is_written_as_version_1() {
    let append = Append {
        topic: ChannelId(7),
        partition: 2,
        count: 3,
        whole_bytes: None,
        timestamp_ms: None,
        id: None,
        codec: None,
        is_transactional: false,
        applied: 0,
    };
    let bytes = Operation::from(KafkaOperation::Append(append)).to_bytes();

    assert_eq!(bytes[..], [26, 1, 7, 2, 3, 0, 0]);
    assert_eq!(Operation::decode(&bytes), Ok(KafkaOperation::Append(append).into()));
}

#[test]
fn decoding_does_not_copy_the_message() {
    let operation = examples().remove(0);
    let bytes = operation.to_bytes();
    let Ok(Operation::Publish { message, .. }) = Operation::decode(&bytes) else { panic!("expected a publish") };
    assert_eq!(message.as_ptr(), bytes[bytes.len() - 4..].as_ptr());
}

#[test]
fn a_truncated_operation_is_rejected_or_is_a_shorter_publish() {
    for operation in examples() {
        let bytes = operation.to_bytes();
        for length in 0..bytes.len() {
            match Operation::decode(&bytes.slice(..length)) {
                Ok(Operation::Publish { .. }) => assert!(matches!(operation, Operation::Publish { .. })),
                Ok(other) => panic!("{operation:?} truncated to {length} bytes was decoded as {other:?}"),
                Err(_) => {}
            }
        }
        if !matches!(operation, Operation::Publish { .. }) {
            let mut longer = BytesMut::from(&bytes[..]);
            longer.put_u8(0);
            assert_eq!(Operation::decode(&longer.freeze()), Err(DecodeError::Trailing), "{operation:?}");
        }
    }
}

#[test]
fn invalid_input_gives_a_specific_error() {
    for (bytes, expected) in [
        (&[][..], DecodeError::Truncated),
        (&[0, 1], DecodeError::UnknownCode(0)),
        (&[99, 1], DecodeError::UnknownCode(99)),
        (&[9], DecodeError::Truncated),
        (&[9, 2], DecodeError::UnknownVersion { code: 9, version: 2 }),
        (&[6, 1, 9, 1, b'a'], DecodeError::UnknownKind(9)),
        (&[6, 1, 1, 0], DecodeError::Name(NameError::Empty)),
        (&[6, 1, 1, 1, 0xff], DecodeError::Name(NameError::NotUtf8)),
        (&[3, 1, 5, 1, 1, b'a', 7, 0], DecodeError::UnknownMode(7)),
        (&[3, 1, 5, 1, 1, b'a', 1, 0x81, 0x20], DecodeError::TooMany),
        (&[5, 1, 0x81, 0x08], DecodeError::TooMany),
        (&[4, 2, 8, 1, 0], DecodeError::UnknownReason(8)),
        (&[1, 2, 1, 1, b'a', 0, 0, 128, 0, 2], DecodeError::Number),
        (&[1, 2, 1, 1, b'a', 0, 0, 64, 1, 0], DecodeError::Number),
        (&[1, 2, 1, 1, b'a', 0, 0, 8, 150, 0], DecodeError::Number),
        (&[1, 2, 1, 1, b'a', 0, 0, 8, 192, 5, 0, 0, 0, 0, 0, 0, 0, 0, 0], DecodeError::Number),
        (&[58, 1, 5, 6], DecodeError::UnknownCode(6)),
        (&[58, 1, 5, 1, 0, 4, 0], DecodeError::Number),
        (&[21, 1, 5, 0x81, 0x20], DecodeError::TooMany),
        (&[24, 1, 0xff, 0x01], DecodeError::TooMany),
        (&[5, 2, 1, 1, 1, 1, 2], DecodeError::Number),
        (&[5, 3, 0], DecodeError::UnknownVersion { code: 5, version: 3 }),
        (&[2, 1, 5, 0x81, 0x80, 0x40], DecodeError::TooMany),
        (&[12, 1, 1, b'a', 0], DecodeError::Name(NameError::Empty)),
        (&[12, 1, 1, b'a', 1, 1], DecodeError::Name(NameError::Empty)),
        (&[12, 1, 1, b'a', 2, 3, b'c'], DecodeError::UnknownSubscriberType(3)),
        (&[12, 1, 1, b'a', 2, 1, 0xff], DecodeError::Name(NameError::NotUtf8)),
        (&[12, 1, 1, b'a', 2, 1, b'c', 5, 0], DecodeError::UnknownStart(5)),
        (&[12, 1, 1, b'a', 2, 1, b'c', 1, 9], DecodeError::Number),
    ] {
        assert_eq!(Operation::decode(&Bytes::copy_from_slice(bytes)), Err(expected), "{bytes:?}");
    }
}

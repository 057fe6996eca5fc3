use std::io::Write as _;

use bytes::{Bytes, BytesMut};
use kubemq_broker::BatchCodec;
use kubemq_proto::kafka::{Record, encode_event};
use kubemq_runtime::Random;
use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};

use super::compression::{compress, decompress};
use super::*;

const NAMES: [&str; 12] =
    ["a", "b", "z", "", "é\"\n", "v.2", "v.+2", "v.x", "kafka.key", "kubemq.id", "kubemq.metadata", "trace"];

fn random_bytes(random: &Random) -> Option<Bytes> {
    match random.below(9) {
        0 => None,
        1 => Some(Bytes::new()),
        2 => Some(Bytes::from_static(b"\xff\x00")),
        3 => Some("ü".repeat(random.below(100) as usize).into()),
        _ => Some(random.u64().to_string().into()),
    }
}

fn random_records(random: &Random) -> Vec<Record> {
    let mut names = Vec::new();
    let record = |offset| {
        if random.below(2) == 0 {
            names = (0..random.below(4)).map(|_| NAMES[random.below(NAMES.len() as u64) as usize]).collect();
        }
        Record {
            offset,
            timestamp: [-1, 0, 5, 5, i64::MIN, i64::MAX][random.below(6) as usize],
            key: random_bytes(random),
            value: random_bytes(random),
            headers: names.iter().map(|name: &&str| ((*name).to_owned(), random_bytes(random))).collect(),
        }
    };

    (0..=random.below(30) as i64).map(record).collect()
}

fn event_of(record: &Record) -> Bytes {
    let mut event = BytesMut::new();
    encode_event(record, true, &mut event);
    event.freeze()
}

/// Accepts a valid batch of one record as the port does.
fn accept(codec: Option<BatchCodec>, payload: &[u8]) -> Option<NewBatch> {
    let mut sent = [&encode(&[Record::default()], 1, false)[..RECORDS_AT], payload].concat();
    sent[ATTRIBUTES_AT + 1] = codec.map_or(0, |codec| codec as u8);
    seal(&mut sent);

    let sent = CheckedBatch::parse(&sent.into()).unwrap();
    let plain = Bytes::from(
        codec.map_or(payload.to_vec(), |codec| decompress(codec, payload, MAX_DECOMPRESSED_BYTES).unwrap()),
    );
    assert!(sent.check_records(plain.clone()).is_ok());
    NewBatch::of(&sent, &plain)
}

fn plain_record(value_bytes: usize) -> Bytes {
    encode(&[Record { value: Some(vec![7; value_bytes].into()), ..Record::default() }], 1, false).slice(RECORDS_AT..)
}

#[test]
fn a_whole_batch_gives_its_records_and_the_events_of_single_publishes() {
    for seed in 0..200 {
        let records = random_records(&Random::from_seed(seed));
        let new = NewBatch::from_records(&records, BatchCodec::from_number((seed % 5) as u8)).unwrap();
        let events: Vec<Bytes> = records.iter().map(event_of).collect();

        assert_eq!(new.batch.events().unwrap().get(0..records.len()).unwrap(), events, "seed {seed}");
        assert_eq!(new.batch.records().unwrap(), records);
        assert_eq!(new.batch.decompressed().unwrap().encoded(), encode(&records, records.len() as i64, false));
        assert_eq!(Some(new.max_event_bytes), events.iter().map(Bytes::len).max());
        assert_eq!(new.has_keyless, records.iter().any(|record| record.key.is_none()));
    }
}

#[test]
fn records_that_clients_might_read_differently_are_not_stored_whole() {
    assert!(accept(None, &[12, 0, 0, 0, 1, 1, 0]).is_some());

    let cases: [(&str, &[u8]); 5] = [
        ("attributes", &[12, 1, 0, 0, 1, 1, 0]),
        ("another offset", &[12, 0, 0, 2, 1, 1, 0]),
        ("a padded number", &[14, 0, 0x80, 0, 0, 1, 1, 0]),
        ("a length of -2", &[12, 0, 0, 0, 3, 1, 0]),
        ("a name that is not UTF-8", &[18, 0, 0, 0, 1, 1, 2, 2, 0xff, 0]),
    ];
    for (case, record) in cases {
        assert_eq!(accept(None, record), None, "{case}");
    }
}

#[test]
fn only_one_frame_of_a_common_kind_is_stored_whole() {
    // For less than 128 KiB, the zstd stream below would state its size instead of a window.
    let record = plain_record(200_000);
    let lz4 = |frame: FrameInfo| {
        let mut encoder = FrameEncoder::with_frame_info(frame.block_size(BlockSize::Max64KB), Vec::new());
        encoder.write_all(&record).unwrap();
        accept(Some(BatchCodec::Lz4), &encoder.finish().unwrap())
    };
    let with_options =
        FrameInfo::new().block_checksums(true).content_checksum(true).content_size(Some(record.len() as u64));
    assert!(lz4(with_options).unwrap().batch.plain_records().unwrap() == record);
    assert_eq!(lz4(FrameInfo::new().block_mode(BlockMode::Linked)), None);

    for codec in [BatchCodec::Gzip, BatchCodec::Zstd] {
        let frames = [&record[..10], &record[10..]].map(|half| compress(codec, half).unwrap());
        assert_eq!(accept(Some(codec), &frames.concat()), None);
    }

    let mut stream = zstd::encode_all(&record[..], 3).unwrap();
    assert!(accept(Some(BatchCodec::Zstd), &stream).is_some());
    // A window of 1 GiB.
    stream[5] = (30 - 10) << 3;
    assert_eq!(accept(Some(BatchCodec::Zstd), &stream), None);
}

#[test]
fn a_whole_batch_is_bounded() {
    let limit = MAX_WHOLE_BATCH_BYTES as usize;

    for (value_bytes, fits) in [(limit - 100, true), (limit - 90, false)] {
        let payload = compress(BatchCodec::Zstd, &plain_record(value_bytes)).unwrap();
        assert_eq!(accept(Some(BatchCodec::Zstd), &payload).is_some(), fits);
    }
}

#[test]
fn a_changed_part_is_rejected_or_has_the_stated_size() {
    let records = random_records(&Random::from_seed(1));

    for codec in (0..5).map(BatchCodec::from_number) {
        let part = NewBatch::from_records(&records[..records.len().min(3)], codec).unwrap().batch.part().clone();
        for at in 0..part.len() {
            assert_eq!(WholeBatch::parse(part.slice(..at)), Err(MalformedBatch));

            let mut changed = part.to_vec();
            changed[at] ^= 0x41;
            if let Ok(batch) = WholeBatch::parse(changed.into())
                && let Ok(events) = batch.events()
            {
                assert_eq!(events.get(0..batch.count().into()).unwrap().concat().len(), batch.event_bytes() as usize);
            }
        }
    }
}

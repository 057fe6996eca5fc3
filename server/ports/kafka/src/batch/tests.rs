use bytes::{Bytes, BytesMut};
use kafka_protocol::records::{
    Compression, Record as TheirRecord, RecordBatchDecoder, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};
use kubemq_broker::BatchCodec;
use kubemq_broker::limits::MAX_BATCH_RECORDS;
use kubemq_formats::batches::{decompress, *};

use super::*;
use crate::errors;
use crate::session::types::Record;

fn records() -> Vec<Record> {
    let headers = vec![("b".to_owned(), Some("1".into())), ("a".to_owned(), None)];
    vec![
        Record { offset: 0, timestamp: 5000, key: Some("k".into()), value: Some(vec![7; 300].into()), headers },
        Record { offset: 1, timestamp: 1000, key: None, value: Some(Bytes::new()), headers: Vec::new() },
        Record { offset: 2, timestamp: 1000, key: Some(Bytes::new()), value: None, headers: Vec::new() },
    ]
}

fn decode(bytes: impl Into<Bytes>) -> Result<Vec<Record>, BatchError> {
    let batch = CheckedBatch::parse(&bytes.into())?;
    Ok(batch.check_records(batch.payload.clone())?.decode())
}

fn their_records(mut bytes: Bytes) -> Vec<TheirRecord> {
    RecordBatchDecoder::decode_all(&mut bytes).unwrap().into_iter().flat_map(|set| set.records).collect()
}

#[test]
fn batches_agree_with_another_implementation_in_both_directions() {
    let mut theirs = their_records(encode(&records(), 3, false));
    for (their, our) in theirs.iter_mut().zip(records()) {
        assert_eq!((their.offset, their.timestamp), (our.offset, our.timestamp));
        assert_eq!((&their.key, &their.value), (&our.key, &our.value));
        let headers: Vec<_> = their.headers.iter().map(|(name, value)| (name.to_string(), value.clone())).collect();
        assert_eq!(headers, our.headers);
        their.producer_id = 9;
        their.producer_epoch = 2;
        their.sequence = 40 + our.offset as i32;
    }
    let mut bytes = BytesMut::new();
    let options = RecordEncodeOptions { version: 2, compression: Compression::None };
    RecordBatchEncoder::encode(&mut bytes, &theirs, &options).unwrap();
    let bytes = bytes.freeze();
    assert_eq!(CheckedBatch::parse(&bytes).unwrap().producer, Some(ProducerSequence { id: 9, epoch: 2, sequence: 40 }));
    assert_eq!(decode(bytes), Ok(records()));
}

#[test]
fn repeated_headers_and_extreme_timestamps_survive() {
    let mut records = records();
    records[0].headers.push(("b".to_owned(), Some("2".into())));
    records[0].timestamp = i64::MAX;
    records[1].timestamp = -1;
    records[2].timestamp = i64::MIN;
    assert_eq!(decode(encode(&records, 3, false)), Ok(records));
}

#[test]
fn the_last_batch_covers_a_gap() {
    let last_offset = |batch: &[u8]| {
        let delta = i32::from_be_bytes(batch[ATTRIBUTES_AT + 2..][..4].try_into().unwrap());
        i64::from_be_bytes(batch[..8].try_into().unwrap()) + i64::from(delta)
    };
    assert_eq!(last_offset(&encode(&records(), 10, false)), 9);
    assert_eq!(last_offset(&encode(&[], 10, false)), 9);
}

#[test]
fn with_log_append_time_each_timestamp_has_its_own_batch() {
    let sets = RecordBatchDecoder::decode_all(&mut encode(&records(), 3, true)).unwrap();
    assert_eq!(sets.iter().map(|set| set.records.len()).collect::<Vec<_>>(), [1, 2]);
    assert!(sets.iter().all(|set| set.records[0].timestamp_type == TimestampType::LogAppend));
}

#[test]
fn invalid_batches_get_kafkas_error_codes() {
    let valid = encode(&records(), 3, false).to_vec();
    let changed = |at: usize, value: u8| {
        let mut batch = valid.clone();
        batch[at] = value;
        seal(&mut batch);
        batch
    };
    let mut flipped = valid.clone();
    flipped[RECORDS_AT + 20] ^= 1;
    let rows = [
        ("a flipped bit", flipped, 2),
        ("a cut batch", valid[..valid.len() - 1].to_vec(), 2),
        ("a cut header", valid[..30].to_vec(), 2),
        ("no batch", Vec::new(), 87),
        ("two batches", valid.repeat(2), 87),
        ("format 1", changed(MAGIC_AT, 1), 87),
        ("a control batch", changed(ATTRIBUTES_AT + 1, CONTROL_BIT as u8), 87),
        ("an unknown codec", changed(ATTRIBUTES_AT + 1, 5), 87),
        ("a wrong count", changed(RECORDS_AT - 1, 2), 87),
        ("a wrong record length", changed(RECORDS_AT, 2), 87),
        ("a producer without a sequence", changed(RECORDS_AT - 18, 0), 87),
    ];
    for (case, batch, code) in rows {
        assert_eq!(decode(batch).map_err(errors::of_batch), Err(code), "{case}");
    }
}

#[test]
fn records_and_headers_are_limited() {
    let with_records = |count: usize| {
        let mut batch = encode(&records(), count as i64, false).to_vec();
        batch[RECORDS_AT - 4..RECORDS_AT].copy_from_slice(&(count as u32).to_be_bytes());
        seal(&mut batch);
        CheckedBatch::parse(&batch.into()).map(|batch| batch.count)
    };
    assert_eq!(with_records(MAX_BATCH_RECORDS), Ok(MAX_BATCH_RECORDS));
    assert_eq!(with_records(MAX_BATCH_RECORDS + 1), Err(BatchError::TooManyItems));
    let mut records = records();
    records[1].headers = vec![(String::new(), None); MAX_BATCH_HEADERS - 1];
    assert_eq!(decode(encode(&records, 3, false)), Err(BatchError::TooManyItems));
}

#[test]
fn a_large_fetch_is_divided_into_batches() {
    let batch_lengths = |count: i64, value_bytes: usize| -> Vec<usize> {
        let value = Some(Bytes::from(vec![0_u8; value_bytes]));
        let records: Vec<_> =
            (0..count).map(|offset| Record { offset, value: value.clone(), ..Record::default() }).collect();

        let sets = RecordBatchDecoder::decode_all(&mut encode(&records, count, false)).unwrap();
        assert!(sets.iter().flat_map(|set| &set.records).map(|record| record.offset).eq(0..count));
        sets.iter().map(|set| set.records.len()).collect()
    };

    assert_eq!(batch_lengths(50_000, 0).len(), 2);
    assert_eq!(batch_lengths(5, MAX_FETCHED_BATCH_BYTES / 3), [2, 2, 1]);
    assert_eq!(batch_lengths(2, MAX_FETCHED_BATCH_BYTES), [1, 1]);
}

/// What a consumer reads from one batch.
#[derive(Debug, PartialEq)]
struct Consumed {
    records: Vec<TheirRecord>,
    last_offset: i64,
}

/// Decodes batches with another implementation. Also returns the number of each one's codec.
fn consume(mut batches: Bytes) -> (Vec<Consumed>, Vec<u8>) {
    let expand = |bytes: &mut Bytes, compression: Compression| {
        Ok(match BatchCodec::from_number(compression as u8) {
            Some(codec) => Bytes::from(decompress(codec, bytes, MAX_FETCHED_BATCH_BYTES).unwrap()),
            None => bytes.clone(),
        })
    };

    let mut consumed = Vec::new();
    let mut codecs = Vec::new();
    while !batches.is_empty() {
        let delta = i32::from_be_bytes(batches[ATTRIBUTES_AT + 2..][..4].try_into().unwrap());
        let last_offset = i64::from_be_bytes(batches[..8].try_into().unwrap()) + i64::from(delta);
        let set = RecordBatchDecoder::decode_with_custom_compression(&mut batches, Some(expand)).unwrap();
        consumed.push(Consumed { records: set.records, last_offset });
        codecs.push(set.compression as u8);
    }
    (consumed, codecs)
}

fn record_at(offset: i64, value: Vec<u8>) -> Record {
    Record { offset, value: Some(value.into()), ..Record::default() }
}

fn noise(bytes: usize) -> Vec<u8> {
    let mut state = 1_u64;
    let mut next = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 56) as u8
    };
    (0..bytes).map(|_| next()).collect()
}

#[test]
fn compressed_batches_keep_their_records_and_gaps() {
    const FAR: i64 = 1 << 33;
    let text = || b"text ".repeat(200);
    let records = [
        record_at(5, b"tiny".to_vec()),
        record_at(FAR, text()),
        record_at(FAR + 1000, text()),
        record_at(2 * FAR, b"tiny".to_vec()),
        record_at(3 * FAR, text()),
        record_at(4 * FAR, b"tiny".to_vec()),
    ];

    for codec in BatchCodec::ALL {
        let plain = encode(&records, 4 * FAR + 10, false);
        let (batches, codecs) = consume(Compressor::default().compress("t", codec, plain.clone()));

        assert_eq!(codecs, [0, codec as u8, 0, codec as u8, 0]);
        assert_eq!(batches, consume(plain).0);
        let offsets = batches.iter().flat_map(|batch| &batch.records).map(|record| record.offset);
        assert!(offsets.eq(records.iter().map(|record| record.offset)));
    }
}

#[test]
fn a_compressed_batch_covers_as_much_of_a_trailing_gap_as_it_can() {
    let records = [record_at(7, vec![0; 1000])];

    for (next_offset, last_offset) in [(8, 7), (5000, 4999), (1 << 40, 7 + i64::from(i32::MAX))] {
        let plain = encode(&records, next_offset, false);
        let (batches, codecs) = consume(Compressor::default().compress("t", BatchCodec::Zstd, plain));
        assert_eq!(codecs, [BatchCodec::Zstd as u8]);
        assert_eq!(batches[0].last_offset, last_offset);
    }

    let only_gap = encode(&[], 1 << 40, false);
    assert_eq!(Compressor::default().compress("t", BatchCodec::Zstd, only_gap.clone()), only_gap);
}

#[test]
fn a_topic_that_does_not_shrink_is_tried_only_now_and_then() {
    let mut compressor = Compressor::default();
    let mut shrinks = |topic: &str, value: Vec<u8>| {
        let plain = encode(&[record_at(0, value)], 1, false);
        compressor.compress(topic, BatchCodec::Zstd, plain.clone()) != plain
    };

    assert!(!shrinks("t", noise(1000)));
    assert!(shrinks("other", vec![0; 1000]));
    assert_eq!((0..100).position(|_| shrinks("t", vec![0; 1000])), Some(32));

    assert!(!shrinks("t", noise(1000)));
    assert!(shrinks("t", vec![0; 100_000]), "a much larger batch is tried at once");
}

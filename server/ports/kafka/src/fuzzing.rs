//! Samples and entry points for `tests/fuzz`.

use bytes::{Bytes, BytesMut};
use kubemq_broker::BatchCodec;
use kubemq_formats::batches::{self, CheckedBatch, NewBatch, WholeBatch, decompress};
use kubemq_proto::kafka::encode_event;

use crate::consumer;
use crate::protocol::codec::Field;
use crate::protocol::{self, Api, Header};
use crate::session::types::Record;

const MAX_DECOMPRESSED_BYTES: usize = 1024 * 1024;

/// Returns a valid request of any supported API and version, without its length.
pub fn request(mut random: impl FnMut() -> u64) -> Vec<u8> {
    let api = Api::ALL[random() as usize % Api::ALL.len()];
    let version = api.versions().nth(random() as usize % api.versions().len()).unwrap_or_default();
    let header = Header { api, version, correlation_id: 1, client_id: "fuzz".to_owned() };
    header.encode_request(&api.sample(&mut random, version))
}

/// Decodes a request. Returns `None` if it is rejected, and otherwise whether it survives a round trip.
#[must_use]
pub fn read_request(bytes: &[u8]) -> Option<bool> {
    let bytes = Bytes::copy_from_slice(bytes);
    consumer::subscribed_topics(&bytes);
    drop(consumer::assigned_partitions(&bytes, ""));
    let (header, request) = protocol::decode(bytes).ok()?;
    Some(protocol::decode(header.encode_request(&request).into()) == Ok((header, request)))
}

/// Returns a valid record batch with any codec.
pub fn batch(mut random: impl FnMut() -> u64) -> Vec<u8> {
    let count = 1 + (random() % 4) as i64;
    let records: Vec<Record> = (0..count)
        .map(|offset| Record {
            offset,
            timestamp: Field::sample(&mut random, 0),
            key: Field::sample(&mut random, 0),
            value: Some("a value that repeats ".repeat(random() as usize % 9).into()),
            headers: (0..random() % 3)
                .map(|_| (Field::sample(&mut random, 0), Field::sample(&mut random, 0)))
                .collect(),
        })
        .collect();
    let codec = BatchCodec::from_number((random() % 6) as u8);
    batches::compressed(&batches::encode(&records, count, false), codec).unwrap_or_default()
}

/// Decodes a batch, after correcting its length and checksum so that mutations reach the records. Returns `None` if it
/// is rejected, and otherwise whether its records survive a round trip, and being stored whole.
#[must_use]
pub fn read_batch(bytes: &[u8]) -> Option<bool> {
    open(&Bytes::copy_from_slice(bytes));
    let (batch, plain) = open(&batches::compressed(bytes, None)?.into())?;
    let whole = NewBatch::of(&batch, &plain);
    let Ok(checked) = batch.check_records(plain) else {
        // An invalid batch must not be stored.
        return whole.map(|_| false);
    };

    let records = checked.decode();
    let again = open(&batches::encode(&records, records.len() as i64, false));
    let again = again.and_then(|(batch, plain)| batch.check_records(plain).ok());
    Some(
        again.is_some_and(|again| again.decode() == records) && whole.is_none_or(|whole| holds(&whole.batch, &records)),
    )
}

/// Returns a batch and its uncompressed records.
fn open(bytes: &Bytes) -> Option<(CheckedBatch, Bytes)> {
    let batch = CheckedBatch::parse(bytes).ok()?;
    let records = match batch.codec {
        Some(codec) => decompress(codec, &batch.payload, MAX_DECOMPRESSED_BYTES).ok()?.into(),
        None => batch.payload.clone(),
    };
    Some((batch, records))
}

/// Returns whether a stored batch gives these records, and the events that they would have been stored as.
fn holds(batch: &WholeBatch, records: &[Record]) -> bool {
    let expected = records.iter().map(|record| {
        let mut event = BytesMut::new();
        encode_event(record, true, &mut event);
        event.freeze()
    });
    let events = batch.events().and_then(|events| events.get(0..records.len()));

    events.is_ok_and(|events| expected.eq(events)) && batch.records().is_ok_and(|stored| stored == records)
}

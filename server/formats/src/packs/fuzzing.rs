//! The entry point and the samples for fuzzing the decoder of packs.

use bytes::Bytes;
use kubemq_broker::{BatchCodec, Reference};
use kubemq_proto::kafka::Record;

use super::{Batches, DecodedPack, EncodedPack, ObjectBuilder, PackedEvent};
use crate::batches::NewBatch;

/// Decodes a directory and a block, the first preceded by its length in one byte. Returns whether they are valid.
#[must_use]
pub fn decode(input: &[u8]) -> bool {
    let Some((length, rest)) = input.split_first() else { return false };
    let Some((directory, block)) = rest.split_at_checked(usize::from(*length)) else { return false };

    DecodedPack::decode(&[directory, block, directory].map(Bytes::copy_from_slice)).is_ok()
}

/// Returns valid inputs for [`decode`]: a block that is too small to compress, one that is compressed, a batch, and
/// an offloaded block.
#[must_use]
pub fn samples() -> Vec<Vec<u8>> {
    let event = |number: u64| PackedEvent {
        body: Reference::new(number, 2),
        time: number * 1_000,
        topic_sequence: number * 3,
        partition: Some(1),
        partition_sequence: number,
        tombstone_time: 0,
        bytes: format!("the event with the number {number}").into(),
    };

    let sample = |count: u64| {
        let events: Vec<PackedEvent> = (1..=count).map(event).collect();
        input_of(&EncodedPack::encode(&events, vec![1, count + 1]).ok()?.parts)
    };
    [1, 40].into_iter().filter_map(sample).chain(batch_sample()).chain(object_sample(event(1))).collect()
}

fn object_sample(event: PackedEvent) -> Option<Vec<u8>> {
    let parts = EncodedPack::encode(&[event], Vec::new()).ok()?.parts;
    let mut builder = ObjectBuilder::default();
    builder.add_pack(&parts).ok()?;

    input_of(&[builder.finish().ok()?.directory, parts[1].clone()])
}

fn batch_sample() -> Option<Vec<u8>> {
    let record = Record { value: Some(vec![0; 32 << 10].into()), ..Record::default() };
    let batch = NewBatch::from_records(&[record.clone(), record], Some(BatchCodec::Zstd))?.batch;
    let numbered = (1..).zip(batch.events().ok()?.get(0..2).ok()?);
    let events: Vec<PackedEvent> = numbered
        .map(|(topic_sequence, bytes)| PackedEvent { topic_sequence, bytes, ..PackedEvent::default() })
        .collect();

    let batches = Batches::from([(Reference::default(), batch)]);
    input_of(&EncodedPack::with_batches(&events, &batches, Vec::new()).ok()?.parts)
}

fn input_of(parts: &[Bytes]) -> Option<Vec<u8>> {
    Some([&[u8::try_from(parts[0].len()).ok()?], &parts[0][..], &parts[1][..]].concat())
}

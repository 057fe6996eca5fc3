//! The entry point and the samples for fuzzing the decoder of packs.

use bytes::Bytes;
use kubemq_broker::Reference;

use super::{DecodedPack, EncodedPack, PackedEvent};

/// Decodes a directory and a block, the first preceded by its length in one byte. Returns whether they are valid.
#[must_use]
pub fn decode(input: &[u8]) -> bool {
    let Some((length, rest)) = input.split_first() else { return false };
    let Some((directory, block)) = rest.split_at_checked(usize::from(*length)) else { return false };

    DecodedPack::decode(&[directory, block, directory].map(Bytes::copy_from_slice)).is_ok()
}

/// Returns valid inputs for [`decode`]: a block that is too small to compress, and one that is compressed.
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
        let parts = EncodedPack::encode(&events, vec![1, count + 1]).ok()?.parts;
        Some([&[u8::try_from(parts[0].len()).ok()?], &parts[0][..], &parts[1][..]].concat())
    };
    [1, 40].into_iter().filter_map(sample).collect()
}

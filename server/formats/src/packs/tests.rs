use kubemq_broker::limits::{MAX_PACK_PARTS, MAX_REPLACED_PACKS};
use kubemq_broker::{ChannelId, NewPack, Operation, PackOperation, PackSummary, ReplacePacks};
use kubemq_runtime::Random;

use super::*;

fn events(count: u64, partitions: u64, body: impl Fn(u64) -> Vec<u8>) -> Vec<PackedEvent> {
    let event = |number: u64| PackedEvent {
        body: Reference::new(10 + number / 7, (number % 7) as u16),
        time: 1_000 + number / 7,
        topic_sequence: if number < 3 { 0 } else { number + 1 },
        partition: Some((number % partitions) as u16),
        partition_sequence: 1 + number / partitions,
        tombstone_time: if number.is_multiple_of(5) { 77 } else { 0 },
        bytes: body(number).into(),
    };
    (0..count).map(event).collect()
}

fn round_trip(events: &[PackedEvent]) -> EncodedPack {
    let pack = EncodedPack::encode(events, vec![9, 9]).unwrap();
    assert_eq!(DecodedPack::decode(&pack.parts).unwrap().into_events(), events);
    pack
}

#[test]
fn a_block_holds_one_partition_up_to_its_size() {
    let pack = round_trip(&events(3_000, 2, |number| format!("{number:0200}").into_bytes()));

    let blocks = &pack.decoded.directory.blocks;
    assert_eq!(blocks.iter().map(|block| block.partition.unwrap()).collect::<Vec<_>>(), [0, 0, 1, 1]);
    assert!(blocks.iter().all(|block| block.format == BlockFormat::Zstd && block.bytes <= MAX_BLOCK_BYTES));
    assert_eq!(blocks[0].partition_sequences.end, blocks[1].partition_sequences.start);
    assert!(pack.stored_bytes() < 3_000 * 200 / 10);
}

#[test]
fn empty_incompressible_and_huge_events_are_kept_as_they_are() {
    let random = Random::from_seed(1);
    let noise = |_| (0..50_000).flat_map(|_| random.u64().to_le_bytes()).collect();
    let is_compressed = |pack: EncodedPack| pack.decoded.directory.blocks[0].format == BlockFormat::Zstd;

    round_trip(&events(10_000, 1, |_| Vec::new()));
    assert!(!is_compressed(round_trip(&events(1, 1, noise))));
    assert!(is_compressed(round_trip(&events(1, 1, |_| vec![0; MAX_PACK_BYTES as usize + 1]))));
    assert!(!is_compressed(round_trip(&events(1, 1, |_| vec![0; MAX_COMPRESSED_BYTES as usize + 1]))));
}

#[test]
fn a_block_is_rejected_before_it_expands_beyond_its_limits() {
    let pack = round_trip(&events(100, 1, |_| vec![0; 1_000]));
    let info = &pack.decoded.directory.blocks[0];

    for wrong in [
        BlockInfo { bytes: info.bytes - 1, ..info.clone() },
        BlockInfo { bytes: MAX_BLOCK_BYTES + 1, ..info.clone() },
        BlockInfo { count: 1, bytes: MAX_COMPRESSED_BYTES + 1, ..info.clone() },
        BlockInfo { count: u32::MAX.into(), ..info.clone() },
        BlockInfo { topic_sequences: 1..50, ..info.clone() },
    ] {
        assert_eq!(decode_block(&wrong, &pack.parts[1]), Err(PackError::Malformed("block")), "{wrong:?}");
    }
}

#[test]
fn a_rewrite_with_too_many_parts_or_packs_is_malformed() {
    let decodes = |parts: u16, packs: usize| {
        let replace = ReplacePacks {
            topic: ChannelId(1),
            revision: None,
            replaced: vec![Reference::new(1, 1); packs],
            pack: Some(NewPack { parts, summary: PackSummary::default() }),
            freed: Vec::new(),
        };
        Operation::decode(&Operation::from(PackOperation::Replace(replace)).to_bytes()).is_ok()
    };

    assert!(decodes(MAX_PACK_PARTS, MAX_REPLACED_PACKS));
    assert!(!decodes(MAX_PACK_PARTS + 1, 1));
    assert!(!decodes(1, MAX_REPLACED_PACKS + 1));
}

#[test]
fn an_object_has_its_blocks_by_partition_and_any_changed_byte_is_detected() {
    let events = events(12, 2, |number| vec![number as u8; 3]);
    let mut builder = ObjectBuilder::default();
    for events in events.chunks(6) {
        builder.add_pack(&round_trip(events).parts).unwrap();
    }
    let object = builder.finish().unwrap();

    let decode = |content: Bytes| -> Result<DecodedPack, PackError> {
        let directory = Directory::from_object_end(&content)?;
        let blocks = directory.blocks.iter().map(|info| {
            let range = info.object_range().unwrap();
            decode_block(info, &content.slice(range.start as usize..range.end as usize))
        });
        Ok(DecodedPack { blocks: blocks.collect::<Result<_, _>>()?, directory })
    };

    let decoded = decode(object.content.clone()).unwrap();
    let blocks = &decoded.directory.blocks;
    let first = blocks[0].object.unwrap();
    assert_eq!(decoded.directory, Directory::decode(&object.directory).unwrap());
    assert_eq!(blocks.iter().map(|block| block.partition.unwrap()).collect::<Vec<_>>(), [0, 0, 1, 1]);
    assert_eq!([first.event_bytes, first.topic_count, first.topic_bytes, first.first_time], [9, 1, 3, 1_000]);
    assert_eq!(decoded.into_events(), events);

    for index in 0..object.content.len() {
        let mut changed = object.content.to_vec();
        changed[index] ^= 1;
        assert!(decode(changed.into()).is_err(), "byte {index}");
    }
}

#[test]
fn the_samples_for_fuzzing_are_valid() {
    assert_eq!(fuzzing::samples().iter().map(|sample| fuzzing::decode(sample)).collect::<Vec<_>>(), [true; 4]);
}

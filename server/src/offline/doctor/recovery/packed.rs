//! Recovers the packed events of a channel. A corrupt part of a pack costs at most one block.

use std::ops::Range;

use bytes::Bytes;
use kubemq_broker::{Channel, Pack};
use kubemq_formats::packs::{BlockInfo, Directory, decode_block};
use kubemq_runtime::chain;
use kubemq_storage::log::Salvage;

use super::{Content, ObjectReader};

/// An event of a pack or a batch, or several that are unreadable for one reason.
pub(super) struct Recovered {
    /// For unreadable events, the first sequence that they may have.
    pub(super) sequence: u64,
    pub(super) count: u64,
    pub(super) content: Result<Content, String>,
}

/// Visits the events of a pack that its channel retains, by sequence. Without `objects`, only the directory of an
/// offloaded pack is checked.
pub(super) async fn recover<E>(
    salvage: &mut Salvage,
    objects: Option<&ObjectReader>,
    channel: &Channel,
    pack: &Pack,
    mut visit: impl FnMut(Recovered) -> Result<(), E>,
) -> Result<(), E> {
    let (directory, object) = match open(salvage, objects, pack).await {
        Ok((_, None)) if pack.object.is_some() => return Ok(()),
        Ok(opened) => opened,
        Err(reason) => {
            let sequences = pack.summary.first..pack.summary.end;
            let count = channel.packs().size_of(sequences.clone()).count.max(1);
            return unreadable(&channel.packs().retained(sequences), count, "pack", &reason).map_or(Ok(()), visit);
        }
    };

    let mut blocks: Vec<(u16, &BlockInfo)> = (1..).zip(&directory.blocks).collect();
    blocks.sort_by_key(|(_, info)| info.topic_sequences.start);

    // The blocks of partitions overlap. An event waits here until no later block can precede it.
    let mut pending: Vec<Recovered> = Vec::new();
    for (index, info) in blocks {
        let retained = channel.packs().retained(info.topic_sequences.clone());
        if retained.is_empty() {
            continue;
        }

        let ready = pending.partition_point(|event| event.sequence < info.topic_sequences.start);
        pending.drain(..ready).try_for_each(&mut visit)?;

        let part = match &object {
            Some(content) => block_of_object(content, info).ok_or_else(|| "its object is too short".to_owned()),
            None => read_part(salvage, pack, index).await,
        };
        pending.extend(recover_block(info, part, &retained));
        pending.sort_by_key(|event| event.sequence);
    }
    pending.into_iter().try_for_each(visit)
}

/// Returns a pack's directory, and its object if that is to be read.
async fn open(
    salvage: &mut Salvage,
    objects: Option<&ObjectReader>,
    pack: &Pack,
) -> Result<(Directory, Option<Bytes>), String> {
    let in_log = read_directory(salvage, pack).await;
    let Some((objects, object)) = objects.zip(pack.object) else { return Ok((in_log?, None)) };

    let content = objects.read(object).await?;
    let directory = in_log.or_else(|reason| Directory::from_object_end(&content).map_err(|_| reason))?;
    Ok((directory, Some(content)))
}

fn block_of_object(content: &Bytes, info: &BlockInfo) -> Option<Bytes> {
    let range = info.object_range()?;

    content.get(range.start as usize..range.end as usize).map(|block| content.slice_ref(block))
}

fn recover_block(info: &BlockInfo, part: Result<Bytes, String>, retained: &[Range<u64>]) -> Vec<Recovered> {
    let mut events = match part.and_then(|part| decode_block(info, &part).map_err(|error| error.to_string())) {
        Ok(events) => events,
        Err(reason) => return unreadable(retained, info.count, "block", &reason).into_iter().collect(),
    };

    events.retain(|event| retained.iter().any(|range| range.contains(&event.topic_sequence)));
    let recovered = events.into_iter().map(|event| Recovered {
        sequence: event.topic_sequence,
        count: 1,
        content: Ok(Content { time: event.time, expiration_ms: 0, message: event.bytes }),
    });
    recovered.collect()
}

/// Describes the loss of up to `count` events. Their exact sequences are unknown, because those of partitions are
/// interleaved, and compaction leaves gaps.
fn unreadable(retained: &[Range<u64>], count: u64, what: &str, reason: &str) -> Option<Recovered> {
    let first = retained.first()?.start;
    let last = retained.last()?.end - 1;
    let count = count.min(retained.iter().map(|range| range.end - range.start).sum());

    let reason = format!("a {what} with about {count} events, among the sequences {first} to {last}: {reason}");
    Some(Recovered { sequence: first, count, content: Err(reason) })
}

/// Reads the directory from the first part, or else from its copy in the last.
async fn read_directory(salvage: &mut Salvage, pack: &Pack) -> Result<Directory, String> {
    let decode = |part: Bytes| Directory::decode(&part).map_err(|error| error.to_string());

    match read_part(salvage, pack, 0).await.and_then(decode) {
        Ok(directory) => Ok(directory),
        Err(_) => read_part(salvage, pack, pack.parts - 1).await.and_then(decode),
    }
}

async fn read_part(salvage: &mut Salvage, pack: &Pack, index: u16) -> Result<Bytes, String> {
    let read = salvage.part(pack.body.entry(), pack.body.part().saturating_add(index)).await;

    read.map(|read| read.bytes).map_err(|error| chain(&error).to_string())
}

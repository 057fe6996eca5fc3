//! Recovers the packed events of a channel. A corrupt part of a pack costs at most one block.

use std::ops::Range;

use bytes::Bytes;
use kubemq_broker::{Channel, Pack};
use kubemq_node::packs::{Directory, decode_block};
use kubemq_runtime::chain;
use kubemq_storage::log::Salvage;

use super::Content;

/// An event of a pack or a batch, or several that are unreadable for one reason.
pub(super) struct Recovered {
    /// For unreadable events, the first sequence that they may have.
    pub(super) sequence: u64,
    pub(super) count: u64,
    pub(super) content: Result<Content, String>,
}

/// Returns the events of a pack that its channel retains, by sequence.
pub(super) async fn recover(salvage: &mut Salvage, channel: &Channel, pack: &Pack) -> Vec<Recovered> {
    let directory = match read_directory(salvage, pack).await {
        Ok(directory) => directory,
        Err(reason) => {
            let sequences = pack.summary.first..pack.summary.end;
            let count = channel.packed_size_of(sequences.clone()).count.max(1);
            return unreadable(&channel.retained_packed(sequences), count, "pack", &reason).into_iter().collect();
        }
    };

    let mut all = Vec::new();
    for (index, info) in (1..).zip(&directory.blocks) {
        let retained = channel.retained_packed(info.topic_sequences.clone());
        if retained.is_empty() {
            continue;
        }

        let part = read_part(salvage, pack, index).await;
        match part.and_then(|part| decode_block(info, &part).map_err(|error| error.to_string())) {
            Ok(mut events) => {
                events.retain(|event| retained.iter().any(|range| range.contains(&event.topic_sequence)));
                all.extend(events.into_iter().map(|event| Recovered {
                    sequence: event.topic_sequence,
                    count: 1,
                    content: Ok(Content { time: event.time, expiration_ms: 0, message: event.bytes }),
                }));
            }
            Err(reason) => all.extend(unreadable(&retained, info.count, "block", &reason)),
        }
    }

    all.sort_by_key(|event| event.sequence);
    all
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

//! Decides what is downloaded for sequential readers.
//!
//! A download that is evicted before it is read has to be repeated. So the downloads that readers have yet to read get
//! half of the cache. Beyond that, a reader that has something to read waits, and any other gets only its next blocks.

use std::collections::BTreeSet;
use std::ops::Range;

use kubemq_broker::ObjectId;
use kubemq_runtime::Instant;

use super::entries::{Entries, Extent};
use super::{ChunkCache, Download, DownloadError, MAX_DOWNLOADS, MAX_PENDING_DOWNLOADS};

/// The part of a block that lies in one chunk.
#[derive(Clone, Copy)]
pub(in crate::replication::reads) struct BlockPart {
    exact: Extent,
    /// All that the block's partition has in that chunk.
    pub(in crate::replication::reads) section: Extent,
}

/// The downloads of a step that have not succeeded yet. They keep no content in memory.
pub(in crate::replication::reads) type Requested = Result<Vec<Download<()>>, DownloadError>;

impl ChunkCache {
    /// Divides a block into parts. `section` is the range of all blocks of its partition.
    pub(in crate::replication::reads) fn parts_of(
        &self,
        object: ObjectId,
        block: &Range<u64>,
        section: &Range<u64>,
    ) -> Vec<BlockPart> {
        let chunks = self.chunks_of(object, block);

        chunks.map(|chunk| BlockPart { exact: chunk.within(block), section: chunk.within(section) }).collect()
    }

    /// Returns how much of the cache the section of a part takes.
    pub(in crate::replication::reads) fn weight(&self, part: &BlockPart) -> u64 {
        self.entries.lock().weight(part.section)
    }

    /// Returns how much may be prefetched for one consumer, in all its partitions together.
    pub(in crate::replication::reads) fn max_prefetch_weight(&self) -> u64 {
        self.capacity / 4
    }

    /// Returns whether all these parts can be read without waiting.
    pub(in crate::replication::reads) fn has_all(&self, parts: &[BlockPart]) -> bool {
        let now = self.runtime.clock.now();
        let mut entries = self.entries.lock();

        parts.iter().all(|part| {
            entries.find(part.exact, now).is_some_and(|(_, entry)| *entry.completion.borrow() == Some(Ok(())))
        })
    }

    /// Starts the downloads for the next steps of one consumer, in this order. A step gets `None` if it has to wait until
    /// the consumer has read others.
    pub(in crate::replication::reads) fn request(&self, steps: &[&[BlockPart]]) -> Vec<Option<Requested>> {
        let now = self.runtime.clock.now();
        let mut entries = self.entries.lock();
        let steps: Vec<&[BlockPart]> = steps.iter().map(|parts| self.fitting_prefix(&entries, parts)).collect();

        let mut has_work = false;
        let mut all_absent = Vec::with_capacity(steps.len());
        for parts in &steps {
            let absent = mark_as_wanted(&mut entries, parts, now);
            has_work |= absent.is_empty() && !has_failed(&mut entries, parts, now);
            all_absent.push(absent);
        }

        let mut free = self.max_unread_weight().saturating_sub(entries.unread_weight(now));
        let mut new = BTreeSet::new();
        let mut accepted = Vec::with_capacity(steps.len());
        for absent in &all_absent {
            let is_accepted = absent.is_empty() || free > 0 || !has_work;
            if is_accepted && !absent.is_empty() {
                let extents = self.extents_for(&entries, absent, free);
                free = free.saturating_sub(entries.weight_of_all(&extents));
                new.extend(extents);
                has_work = true;
            }
            accepted.push(is_accepted);
        }
        let started = self.start(&mut entries, &new, Some(now));

        let mut outcomes = Vec::with_capacity(steps.len());
        for (index, parts) in steps.iter().enumerate() {
            outcomes.push(match &started {
                _ if !accepted[index] => None,
                Err(error) if !all_absent[index].is_empty() => Some(Err(error.clone())),
                _ => Some(Ok(unfinished_downloads(&mut entries, parts, now))),
            });
        }
        outcomes
    }

    /// Starts the downloads of what a consumer will need soon. They never queue, and leave space for what is needed now.
    pub(in crate::replication::reads) fn prefetch(&self, parts: &[BlockPart]) {
        let now = self.runtime.clock.now();
        let mut entries = self.entries.lock();
        let absent = mark_as_wanted(&mut entries, parts, now);

        let max_count = MAX_DOWNLOADS.saturating_sub(entries.pending()) as usize;
        let mut free = (self.max_unread_weight() / 4 * 3).saturating_sub(entries.unread_weight(now));
        let mut new = BTreeSet::new();
        for part in absent.into_iter().take(max_count) {
            let Some(rest) = free.checked_sub(entries.weight(part.section)) else { break };
            free = rest;
            new.insert(part.section);
        }

        // The reader learns of a failure when it gets there.
        self.start(&mut entries, &new, Some(now)).ok();
    }

    fn max_unread_weight(&self) -> u64 {
        self.capacity / 2
    }

    /// Returns the first parts of a step that is too large for the cache. Reading it downloads the others.
    fn fitting_prefix<'a>(&self, entries: &Entries, parts: &'a [BlockPart]) -> &'a [BlockPart] {
        let mut weight = 0;
        let fitting = parts.iter().take_while(|part| {
            weight += entries.weight(part.exact);
            weight <= self.max_unread_weight()
        });

        &parts[..fitting.count()]
    }

    /// Returns the whole sections of these parts if they exceed the `free` weight by at most a chunk, or else the parts.
    fn extents_for(&self, entries: &Entries, parts: &[BlockPart], free: u64) -> BTreeSet<Extent> {
        let sections: BTreeSet<Extent> = parts.iter().map(|part| part.section).collect();
        if free > 0 && entries.weight_of_all(&sections) <= free + self.chunk_bytes {
            return sections;
        }

        // One step must not fill the queue.
        let max_count = (MAX_PENDING_DOWNLOADS.saturating_sub(entries.pending()) / 2).max(1);
        parts.iter().map(|part| part.exact).take(max_count as usize).collect()
    }
}

/// Marks the downloads that hold these parts as unread. Returns the parts that have none.
fn mark_as_wanted(entries: &mut Entries, parts: &[BlockPart], now: Instant) -> Vec<BlockPart> {
    let mut absent = Vec::new();

    for part in parts {
        match entries.find(part.exact, now) {
            Some((_, entry)) => entry.wanted_at = Some(now),
            None => absent.push(*part),
        }
    }
    absent
}

fn has_failed(entries: &mut Entries, parts: &[BlockPart], now: Instant) -> bool {
    parts.iter().any(|part| entries.find(part.exact, now).is_some_and(|(_, entry)| entry.is_faulty))
}

fn unfinished_downloads(entries: &mut Entries, parts: &[BlockPart], now: Instant) -> Vec<Download<()>> {
    let mut downloads = Vec::new();

    for part in parts {
        if let Some((_, entry)) = entries.find(part.exact, now)
            && *entry.completion.borrow() != Some(Ok(()))
        {
            downloads.push(entry.completion.subscribe());
        }
    }
    downloads
}

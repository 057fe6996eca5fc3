//! Turns packed events into the result of a read.

use kubemq_broker::PackedRange;

use super::{EventReader, Events, ReadBatch, ReadPlan};
use crate::dispatch::StoredEvent;
use crate::replication::reads::bodies;
use crate::replication::reads::packs::FoundEvent;
use crate::replication::unavailable::Unavailable;

/// How many packs or blocks one read visits. It then returns what it has, which may be only a gap.
const MAX_STEPS: usize = 1024;

impl EventReader<'_> {
    /// Waits until the first events of a plan are downloaded, if they are offloaded. A caller does this before it reserves
    /// memory, so that a slow bucket does not starve the other consumers.
    pub async fn download(self, plan: &ReadPlan) -> Result<(), Unavailable> {
        let Some(packed) = &plan.packed else { return Ok(()) };

        match Box::pin(self.0.packs().request(plan.channel, &packed.sequences)).await? {
            Some(downloads) => Box::pin(self.0.packs().wait_for(downloads)).await,
            None => Ok(()),
        }
    }

    /// Reads the first events of a range: at least one if there are any, then up to its count, and until they have twice
    /// its size. Once it has an event, it does not wait for the bucket.
    pub(super) async fn read_packed(self, plan: &ReadPlan, range: &PackedRange) -> Events {
        let channel = plan.channel;
        let mut read = Events::default();
        let mut sequences = range.sequences.clone();
        let planned_count = usize::try_from(range.count).unwrap_or(usize::MAX);
        let mut count = planned_count;
        let mut bytes = range.bytes.saturating_mul(2).max(1);

        for _ in 0..MAX_STEPS {
            if sequences.is_empty() || count == 0 || bytes == 0 {
                break;
            }

            if count < planned_count {
                match self.0.packs().offloaded_step(channel, &sequences).await {
                    Ok(Some(step)) if !self.0.packs().is_downloaded(&step) => break,
                    Ok(_) => {}
                    Err(error) => return Events { error: Some(error), ..read },
                }
            }

            if let Some(block) = self.0.packs().batch_block(channel, &sequences, plan.max_whole_bytes).await {
                // The next read gets it whole.
                if block.count() > count && count < planned_count {
                    break;
                }
                if let Some(batch) = self.0.packs().read_batch(&block).await {
                    count = count.saturating_sub(block.count());
                    bytes = bytes.saturating_sub(batch.event_bytes().into());
                    read.skip(sequences.start..block.sequences.start);
                    read.batches.push(ReadBatch { sequence: block.sequences.start, batch });
                    sequences.start = block.sequences.end;
                    continue;
                }
            }

            let step = match self.0.packs().step(channel, sequences.clone(), count).await {
                Ok(step) => step,
                Err(error) => return Events { error: Some(error), ..read },
            };
            let mut end = step.end;
            let mut events = Vec::with_capacity(step.events.len());
            for found in step.events {
                if bytes == 0 {
                    end = found.sequence;
                    break;
                }
                bytes = bytes.saturating_sub(found.event.bytes.len() as u64);
                events.push(found);
            }

            count -= events.len();
            sequences.start = append(&mut read, sequences.start, events);
            read.skip(sequences.start..end);
            sequences.start = end;
        }
        read
    }
}

/// Appends events that were found from the sequence `next` on, and skips the gaps before them. Returns the sequence after
/// the last.
fn append(read: &mut Events, mut next: u64, mut events: Vec<FoundEvent>) -> u64 {
    // A few events must not keep their blocks in memory.
    let mut contents: Vec<_> = events.iter_mut().map(|found| std::mem::take(&mut found.event.bytes)).collect();
    bodies::detach(&mut contents);

    for (found, content) in events.iter().zip(contents) {
        read.skip(next..found.sequence);
        read.events.push(StoredEvent {
            sequence: found.sequence,
            time: found.event.time,
            wall_time: None,
            event: Some(content),
        });
        next = found.sequence + 1;
    }
    next
}

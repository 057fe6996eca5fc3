//! Tracks index blocks that could not be found. Searching again means reading a whole snapshot, so it backs off until a
//! different block is requested. The backoff does not make a caller wait longer than it would have anyway.

use std::collections::BTreeSet;
use std::time::Duration;

use kubemq_broker::BlockKey;
use kubemq_runtime::{Backoff, Instant, Random};

/// The initial backoff before the snapshot is read again.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
/// The maximum backoff.
const MAX_BACKOFF: Duration = Duration::from_secs(60);

/// The index blocks that are missing, and the backoff before the next search for them.
pub(super) struct LostBlocks {
    /// All blocks missed since the last successful search. Bounded by the number of evicted blocks.
    blocks: BTreeSet<BlockKey>,
    retry_at: Option<Instant>,
    backoff: Backoff,
}

impl LostBlocks {
    pub(super) fn new(random: Random) -> Self {
        Self {
            blocks: BTreeSet::new(),
            retry_at: None,
            backoff: Backoff::new(MIN_BACKOFF, MAX_BACKOFF).with_jitter(50, random),
        }
    }

    /// Returns whether all of `missing` were recently searched for without success.
    pub(super) fn is_backing_off(&self, missing: &BTreeSet<BlockKey>, now: Instant) -> bool {
        self.retry_at.is_some_and(|retry_at| now < retry_at) && missing.is_subset(&self.blocks)
    }

    /// Records that some of `missing` were not found.
    pub(super) fn add(&mut self, missing: &BTreeSet<BlockKey>, now: Instant) {
        if !missing.is_subset(&self.blocks) {
            self.backoff.reset();
            self.blocks.extend(missing);
        }
        self.retry_at = Some(now + self.backoff.next_delay());
    }

    /// Records that all blocks were found.
    pub(super) fn clear(&mut self) {
        self.blocks.clear();
        self.retry_at = None;
        self.backoff.reset();
    }
}

#[cfg(test)]
mod tests {
    use kubemq_broker::ChannelId;
    use kubemq_runtime::Clock;

    use super::*;

    #[test]
    fn searches_for_a_lost_block_back_off() {
        let block = |first_sequence| BTreeSet::from([BlockKey::Runs { channel: ChannelId(1), first_sequence }]);
        let mut lost = LostBlocks::new(Random::from_seed(1));
        let begin = Clock::real().now();
        // The block is requested twice a second for ten minutes.
        let mut searches = Vec::new();
        for half_seconds in 0..1200 {
            let now = begin + Duration::from_millis(500) * half_seconds;
            if !lost.is_backing_off(&block(1), now) {
                lost.add(&block(1), now);
                searches.push(half_seconds);
            }
        }
        assert!(searches.len() < 30, "{searches:?}");
        let now = begin + Duration::from_millis(500) * 1199;
        assert!(
            lost.is_backing_off(&block(1), now) && !lost.is_backing_off(&block(2), now),
            "a different block is searched for at once"
        );
        lost.add(&block(2), now);
        assert!(!lost.is_backing_off(&block(2), now + MIN_BACKOFF), "a different block resets the backoff");
        lost.clear();
        assert!(!lost.is_backing_off(&block(1), now));
    }
}

//! Estimates how much of the log has lost its references since the last snapshot, from samples of the size of the
//! stored messages. Space comes back only after a snapshot, so enough dead bytes make one due.

/// An estimate of the bytes in the log that nothing refers to any more.
#[derive(Clone, Copy, Default)]
pub(crate) struct DeadBytes {
    at_snapshot: u64,
    peak: u64,
    current: u64,
    /// The largest fall from a peak.
    dropped: u64,
}

impl DeadBytes {
    /// Starts at a snapshot with messages of this size.
    pub(crate) const fn new(live_bytes: u64) -> Self {
        Self { at_snapshot: live_bytes, peak: live_bytes, current: live_bytes, dropped: 0 }
    }

    pub(crate) fn sample(&mut self, live_bytes: u64) {
        self.current = live_bytes;
        self.peak = self.peak.max(live_bytes);
        self.dropped = self.dropped.max(self.peak - live_bytes);
    }

    /// Returns the size of a backlog that was deleted, trimmed or consumed.
    pub(crate) const fn dropped(&self) -> u64 {
        self.dropped
    }

    /// Returns all dead bytes, including those of steady traffic, given how much was written since the snapshot.
    pub(crate) const fn total(&self, written_bytes: u64) -> u64 {
        (self.at_snapshot + written_bytes).saturating_sub(self.current)
    }
}

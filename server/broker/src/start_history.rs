//! Tells a subscriber that resumes after its last handled event from a program that always asks for the same sequence.

/// What a cursor remembers about start positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StartHistory {
    /// The sequence that the program asks for at each start, or 0 if its position is not a sequence.
    pub(crate) constant: u64,
    /// Whether `constant` is only the lowest sequence seen so far. An SDK resumes after its program's start, so the
    /// real one is not higher.
    pub(crate) is_estimate: bool,
    /// The cursor after the last reset. Only a forced request goes back further.
    pub(crate) floor: u64,
    /// Whether no request has found the cursor past `floor` since the last reset. The reset then wins over a forced one.
    pub(crate) is_reset_pending: bool,
}

impl StartHistory {
    /// The history of a cursor that was created without one.
    pub(crate) const UNKNOWN: Self = Self { constant: u64::MAX, is_estimate: true, floor: 0, is_reset_pending: false };

    /// Records a request for `sequence`, or 0 for another kind of position. If the subscriber is resuming, returns the
    /// sequence after which it needs the events.
    pub(crate) fn record_request(&mut self, sequence: u64) -> Option<u64> {
        if self.is_estimate {
            self.constant = self.constant.min(sequence);
        }

        let handled = sequence.checked_sub(1)?;
        (sequence != self.constant).then_some(handled.max(self.floor))
    }

    /// Returns the fields in the order of snapshots and digests.
    pub(crate) fn numbers(self) -> [u64; 3] {
        [self.constant, u64::from(self.is_estimate) | (u64::from(self.is_reset_pending) << 1), self.floor]
    }
}

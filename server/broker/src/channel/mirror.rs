//! The gaps of a mirror or a restore. They are settled like aborted records, but no run covers them, so their length
//! costs nothing.

use super::Channel;

impl Channel {
    /// Makes `next` the next sequence. The sequences before it become a gap, which ages from `time` on.
    pub(crate) fn skip_to(&mut self, next: u64, time: u64) {
        if next <= self.next {
            return;
        }

        let start = self.start();
        self.topic_mut().start = Some(start);
        self.topic_mut().last_gap_at = Some(time);
        self.settled.mark(self.next, next, next);
        self.next = next;
    }
}

//! The gaps of a mirror or a restore. They are settled like aborted records, but no run covers them, so their length
//! costs nothing.

use super::Channel;

impl Channel {
    /// Returns whether the channel is a topic that accepts only copies, which keep the offsets of their source.
    #[must_use]
    pub fn is_mirror(&self) -> bool {
        self.topic.as_ref().is_some_and(|topic| topic.is_mirror)
    }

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

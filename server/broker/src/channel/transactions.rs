//! What transactions mean for the readers of a channel.
//!
//! Readers stop at the *stable sequence*, which is the first record of the oldest open transaction. An abort settles
//! its records, so no lookup finds them any more. The gap that this leaves must not count as trimmed: a consumer whose
//! offset is in it has missed nothing. So from its first abort on, a channel keeps its start apart from its first event.

use std::ops::Range;

use super::{Channel, ChannelKafka, Removed};
use crate::reference::Reference;
use crate::topic::FirstRecord;

impl ChannelKafka<'_> {
    /// Returns where in the log the first record of the oldest open transaction is.
    #[must_use]
    pub fn first_open_body(self) -> Option<Reference> {
        self.channel.oldest_open().map(|(_, first)| first.body)
    }

    /// Returns the producer id of the transaction behind which readers wait.
    #[must_use]
    pub fn blocking_producer(self) -> Option<u64> {
        self.channel
            .oldest_open()
            .filter(|_| self.channel.stable_sequence() < self.channel.next)
            .map(|(_, first)| first.producer)
    }

    /// Returns whether the channel holds nothing but a gap, and that is older than `time` (in nanoseconds).
    #[must_use]
    pub fn is_expired_gap(self, time: u64) -> bool {
        // The last activity is a poor substitute, because each commit of an offset renews it.
        let left_at =
            self.channel.topic.as_ref().and_then(|topic| topic.last_gap_at).unwrap_or(self.channel.last_activity);

        self.channel.start() < self.channel.next && self.channel.first_sequence().is_none() && left_at < time
    }
}

impl Channel {
    /// Returns the sequence below which no event belongs to an open transaction. It never decreases.
    #[must_use]
    pub fn stable_sequence(&self) -> u64 {
        self.oldest_open().map_or(self.next, |(sequence, _)| sequence.max(self.start()))
    }

    /// Returns the last sequence before the stable one that is unsettled or packed.
    #[must_use]
    pub fn last_stable_event(&self) -> Option<u64> {
        self.previous_unsettled(self.stable_sequence() - 1).or_else(|| Some(self.packs().sequences()?.end - 1))
    }

    /// Returns whether records were ever aborted in this channel, so that it may have gaps where nothing was trimmed.
    #[must_use]
    pub fn has_aborts(&self) -> bool {
        self.own_start().is_some()
    }

    /// Returns the first sequence from `from` on that retention has not removed.
    #[must_use]
    pub fn first_untrimmed(&self, from: u64) -> u64 {
        match self.own_start() {
            Some(start) => start.max(from),
            None => self.next_retained(from).unwrap_or_else(|| self.start().max(from)),
        }
    }

    pub(super) fn own_start(&self) -> Option<u64> {
        self.topic.as_ref()?.start
    }

    fn oldest_open(&self) -> Option<(u64, FirstRecord)> {
        self.topic.as_ref()?.open.first_key_value().map(|(sequence, first)| (*sequence, *first))
    }

    /// Removes the records of an aborted transaction.
    pub(crate) fn abort(&mut self, ranges: &[Range<u64>], removed: &mut Removed) {
        let start = self.start();
        self.topic_mut().start = Some(start);

        for range in ranges {
            self.settle_unpacked(range.start, range.end - 1, removed);
        }
    }

    /// Moves the start behind `upto`, once no event is left up to there.
    pub(crate) fn trim_gap(&mut self, upto: u64) {
        let end = upto.saturating_add(1).min(self.next);

        if let Some(start) = self.topic.as_mut().and_then(|topic| topic.start.as_mut()) {
            *start = end.max(*start);
        }
    }

    /// Moves the start behind the events that a trim from sequence `first` on has removed, but not across a gap after them.
    pub(super) fn advance_start(&mut self, first: u64, removed: &Removed) {
        let start = self.topic.as_mut().and_then(|topic| topic.start.as_mut()).filter(|start| first <= **start);

        if let Some((start, (_, last))) = start.zip(removed.sequences.ranges().last()) {
            *start = (*start).max(last + 1);
        }
    }
}

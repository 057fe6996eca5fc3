//! Decides what retention removes from a topic. [`decide`] is a pure function, and it uses no estimate: where the view
//! lacks an exact figure, it asks a [`Question`]. If a question has no answer, it removes less.
//!
//! | Limit | Applies to | An event goes if |
//! |---|---|---|
//! | Age | the topic's channel and each partition | it was stored too long ago, and no [offset holds it](super::holders) |
//! | Count and size, from rules and the store | the topic's channel, which the partitions follow | it does not fit beside the newer events |
//! | `retention.bytes` | each partition; the topic's channel gets the sum | the packed events after its span reach the limit |
//!
//! The topic's channel also drops the events before the oldest one that a partition holds. No limit removes the
//! [copies](super::copies) that a mirror's source still has.
//!
//! Its trims always end at an event, never in the gap after it that compaction or an abort has left. A consumer whose offset
//! is in that gap has missed nothing, and would be reset if the start passed it. And a trim that touches the channel of
//! partition 0 also removes everything that the partition holds from before the topic grew.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use kubemq_broker::{ChannelId, Piece, PieceKind};
use kubemq_replica::reads::Precision;

use super::view::{ChannelView, Room, TopicView};

/// The events of a channel from the sequence `first` up to the one before `end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Events {
    pub(super) channel: ChannelId,
    pub(super) first: u64,
    pub(super) end: u64,
}

impl Events {
    fn of(channel: &ChannelView, sequences: &Range<u64>) -> Self {
        Self { channel: channel.id, first: sequences.start, end: sequences.end }
    }

    pub(super) fn sequences(self) -> Range<u64> {
        self.first..self.end
    }
}

/// What only the index or the log can tell. A *position* is the word of a body's reference, which orders the events of a
/// topic and of all its partitions. The events of a batch share one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Question {
    /// A sequence that separates the events that were stored before `time` from the others, which start there.
    FirstSince { channel: ChannelId, time: u64 },
    /// The same for a position.
    FirstFrom { channel: ChannelId, position: u64 },
    /// The sequence of the last event up to `upto` at which a trim may end, or 0 if there is none.
    LastEvent { channel: ChannelId, upto: u64 },
    /// The position of the first of these events, or [`NO_POSITION`] if there is none.
    FirstPosition(Events),
    /// The sequence that the first event `of` another channel has in `channel`, or 0 if it has none. There is no answer if
    /// that event is no longer the one at `position`.
    Counterpart { channel: ChannelId, of: Events, position: u64 },
    /// The original size of the `count` events of a partial block.
    BlockBytes { events: Events, count: u64 },
    /// The size of the compressed blocks that lie wholly among these events.
    PackedBytes(Events),
    /// The last sequence that must go from a block, so that the rest fits into `room`.
    CutBlock { events: Events, room: Room },
    /// The same for a span, for which the state has this count and size.
    CutSpan { events: Events, count: u64, bytes: u64, room: Room },
}

/// See [`Question::FirstPosition`].
pub(super) const NO_POSITION: u64 = u64::MAX;

/// `None` stands for a question that could not be answered.
pub(super) type Answers = BTreeMap<Question, Option<u64>>;

/// What to remove from a topic.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Decision {
    /// The last sequence to remove from the start of each channel.
    pub(super) trims: BTreeMap<ChannelId, u64>,
    /// The last sequence to remove from the topic's channel after its split.
    pub(super) after_split: Option<u64>,
    /// The last sequence that is too old, for each channel in which an offset holds such events.
    pub(super) spared: BTreeMap<ChannelId, u64>,
}

/// Returns what to remove from a topic, or else the questions that must be answered first.
pub(super) fn decide(topic: &TopicView, answers: &Answers) -> Result<Decision, BTreeSet<Question>> {
    let mut decider = Decider { topic, answers, open: BTreeSet::new(), cuts: Decision::default() };

    decider.limit_channel();
    decider.limit_partitions();
    decider.limit_age();
    decider.drop_unheld();
    decider.keep_copies();

    let decision = if decider.open.is_empty() { decider.end_at_events() } else { Decision::default() };
    if decider.open.is_empty() { Ok(decision) } else { Err(decider.open) }
}

/// A piece with its channel.
#[derive(Clone, Copy)]
struct Held<'a> {
    channel: &'a ChannelView,
    piece: &'a Piece,
}

/// Returns the pieces of a channel that start among `sequences`, oldest first.
fn pieces_of(channel: &ChannelView, sequences: Range<u64>) -> Vec<Held<'_>> {
    let pieces = channel.pieces.iter().filter(|piece| sequences.contains(&piece.sequences.start));

    pieces.map(|piece| Held { channel, piece }).collect()
}

/// The events of a channel up to a sequence are beyond a limit.
struct Cut {
    channel: ChannelId,
    upto: u64,
}

struct Decider<'a> {
    topic: &'a TopicView,
    answers: &'a Answers,
    /// The questions that `answers` lacks.
    open: BTreeSet<Question>,
    /// How far the limits reach. These may end in gaps.
    cuts: Decision,
}

impl Decider<'_> {
    fn ask(&mut self, question: Question) -> Option<u64> {
        let answer = self.answers.get(&question);
        if answer.is_none() {
            self.open.insert(question);
        }

        *answer?
    }

    fn cut(&mut self, channel: ChannelId, upto: u64) {
        let furthest = self.cuts.trims.entry(channel).or_default();

        *furthest = upto.max(*furthest);
    }

    fn limit_age(&mut self) {
        let Some(time) = self.topic.expired_before else { return };
        let own = &self.topic.own;

        let mut cuts = BTreeMap::new();
        for channel in self.topic.channels().filter(|channel| !channel.sequences.is_empty()) {
            let Some(first_kept) = self.ask(Question::FirstSince { channel: channel.id, time }) else { continue };
            let expired = first_kept.saturating_sub(1);
            let upto = expired.min(channel.last_removable.unwrap_or(u64::MAX));

            if upto < expired {
                self.cuts.spared.insert(channel.id, expired);
            }
            cuts.insert(channel.id, upto);
        }

        // The topic's channel drops what its partitions have dropped, so they keep the events that are held there.
        let is_topic_held = own.last_removable.is_some()
            && !own.sequences.is_empty()
            && (self.cuts.spared.contains_key(&own.id) || !cuts.contains_key(&own.id));
        if is_topic_held {
            let followed = self.follow_topic(cuts.get(&own.id).copied().unwrap_or(0)).unwrap_or_default();
            let followed: BTreeMap<ChannelId, u64> = followed.into_iter().map(|cut| (cut.channel, cut.upto)).collect();

            for (channel, upto) in cuts.iter_mut().filter(|(channel, _)| **channel != own.id) {
                *upto = followed.get(channel).copied().unwrap_or(0).min(*upto);
            }
        }

        for (channel, upto) in cuts {
            self.cut(channel, upto);
        }
    }

    /// Applies the count and size limits of rules and of the store.
    fn limit_channel(&mut self) {
        let own = &self.topic.own;
        let Some(room) = self.topic.room else { return };
        let Some(Cut { upto, .. }) = self.cut_to_fit(&pieces_of(own, 0..u64::MAX), room) else { return };

        // Unless the partitions can follow, the topic keeps its events too, so that the next check finds them again.
        if let Some(partitions) = self.follow_topic(upto) {
            partitions.into_iter().for_each(|cut| self.cut(cut.channel, cut.upto));
            self.cut(own.id, upto);
        }
    }

    /// Returns what each partition loses with the topic's events up to `upto`.
    fn follow_topic(&mut self, upto: u64) -> Option<Vec<Cut>> {
        let TopicView { own, partitions, .. } = self.topic;
        if partitions.is_empty() {
            return Some(Vec::new());
        }

        let last = self.last_event(own, upto)?;
        let of = Events::of(own, &(last..last + 1));
        let position = self.ask(Question::FirstPosition(of))?;
        if position == NO_POSITION {
            return None;
        }

        // All questions are asked before the first missing answer ends this.
        let follow = |partition: &ChannelView| {
            let channel = partition.id;
            let first_from = self.ask(Question::FirstFrom { channel, position });
            let counterpart = self.ask(Question::Counterpart { channel, of, position });
            Some(Cut { channel, upto: first_from?.saturating_sub(1).max(counterpart?) })
        };
        let cuts: Vec<Option<Cut>> = partitions.iter().map(follow).collect();
        cuts.into_iter().collect()
    }

    /// Applies `retention.bytes`.
    fn limit_partitions(&mut self) {
        let TopicView { own, partitions, split, .. } = self.topic;
        let Some(limit) = self.topic.partition_limit else { return };

        // The events from before the topic grew count against partition 0 alone.
        for (number, partition) in partitions.iter().enumerate() {
            let unsplit = if number == 0 { split.unwrap_or(0) } else { 0 };
            let pieces = [pieces_of(own, 0..unsplit), pieces_of(partition, 0..u64::MAX)].concat();

            if let Some(cut) = self.cut_packed(&pieces, limit) {
                self.cut(cut.channel, cut.upto);
            }
        }

        let later = pieces_of(own, split.unwrap_or(0)..u64::MAX);
        let total = limit.saturating_mul(partitions.len().max(1) as u64);
        let Some(Cut { upto, .. }) = self.cut_packed(&later, total) else { return };
        match split {
            None => self.cut(own.id, upto),
            Some(_) => self.cuts.after_split = Some(upto.min(self.topic.max_gap_end)),
        }
    }

    /// Cuts after the newest span that the packed events after it make unnecessary, as Kafka does with segments.
    ///
    /// For example, take spans of 4, 3, 5 and 2 MB, oldest first, and a limit of 6 MB. The last two reach the limit, so the
    /// first two go, and 7 MB stay. Unpacked events count for nothing, however many there are.
    fn cut_packed(&mut self, pieces: &[Held], limit: u64) -> Option<Cut> {
        let mut newer_bytes: u64 = 0;

        for (index, Held { channel, piece }) in pieces.iter().enumerate().rev() {
            let is_candidate = piece.kind == PieceKind::Packed && piece.size.count > 0 && newer_bytes >= limit;
            if is_candidate && self.confirm_packed(&pieces[index + 1..], limit)? {
                return Some(Cut { channel: channel.id, upto: piece.sequences.end - 1 });
            }
            newer_bytes = newer_bytes.saturating_add(piece.size.stored);
        }
        None
    }

    /// Returns whether these pieces do reach the limit, as the state says. The state can only divide what compaction saves
    /// in a pack among its spans by proportion, so after that the packs' directories decide.
    fn confirm_packed(&mut self, pieces: &[Held], limit: u64) -> Option<bool> {
        if !pieces.iter().any(|held| held.channel.is_compacted) {
            return Some(true);
        }

        let mut bytes: u64 = 0;
        for held in pieces.chunk_by(|one, next| one.channel.id == next.channel.id) {
            let sequences = held[0].piece.sequences.start..held[held.len() - 1].piece.sequences.end;
            bytes = bytes.saturating_add(self.ask(Question::PackedBytes(Events::of(held[0].channel, &sequences)))?);
        }
        Some(bytes >= limit)
    }

    /// Keeps the newest events that fit into `room`, by their original size.
    ///
    /// For example, take a block with 4 events of 20 kB followed by 96 of 10 bytes, then a block of 5 kB, and a limit of
    /// 30 kB. The second block leaves room for 25 kB of the first. By the average of 810 bytes, 70 of its events would go.
    /// Their real sizes show that 3 are enough.
    fn cut_to_fit(&mut self, pieces: &[Held], mut room: Room) -> Option<Cut> {
        let open_before = self.open.len();

        for Held { channel, piece } in pieces.iter().rev() {
            let count = piece.size.count;
            let bytes = if piece.kind == PieceKind::PartialBlock && room.bytes.is_some() {
                self.ask(Question::BlockBytes { events: Events::of(channel, &piece.sequences), count }).unwrap_or(0)
            } else {
                piece.size.bytes
            };

            match room.after(count, bytes) {
                Some(left) => room = left,
                // The sizes that are still missing may move the cut.
                None if self.open.len() > open_before => return None,
                None => return Some(Cut { channel: channel.id, upto: self.cut_piece(channel, piece, room) }),
            }
        }
        None
    }

    /// Returns the last sequence to remove, given that a piece does not fit into `room`.
    fn cut_piece(&mut self, channel: &ChannelView, piece: &Piece, room: Room) -> u64 {
        let events = Events::of(channel, &piece.sequences);
        let is_dense = !channel.is_compacted && !channel.has_aborts && piece.size.count == events.end - events.first;
        if is_dense && room.bytes.is_none() {
            return events.end - 1 - room.events;
        }

        let question = match piece.kind {
            PieceKind::Packed => Question::CutSpan { events, count: piece.size.count, bytes: piece.size.bytes, room },
            PieceKind::WholeBlock | PieceKind::PartialBlock => Question::CutBlock { events, room },
        };
        self.ask(question).unwrap_or(events.first - 1)
    }

    /// Drops the topic's events before the oldest one that a partition holds.
    fn drop_unheld(&mut self) {
        let TopicView { own, partitions, split, has_trimmed_partition, .. } = self.topic;
        // Before the split, partition 0 starts where the topic's channel does, even if only a gap is left there.
        if !has_trimmed_partition || split.is_some() || own.sequences.is_empty() {
            return;
        }

        let holding = partitions.iter().filter(|partition| !partition.sequences.is_empty());
        let held = holding.map(|partition| Events::of(partition, &partition.sequences));

        // A missing answer sorts first.
        let oldest = held.map(|events| (self.ask(Question::FirstPosition(events)), events)).min();
        let first_kept = match oldest {
            None | Some((Some(NO_POSITION), _)) => Some(own.sequences.end),
            Some((Some(position), of)) => {
                let first_from = self.ask(Question::FirstFrom { channel: own.id, position });
                first_from.max(self.ask(Question::Counterpart { channel: own.id, of, position }))
            }
            Some((None, _)) => None,
        };
        self.cut(own.id, first_kept.unwrap_or(0).saturating_sub(1));
    }

    fn keep_copies(&mut self) {
        for (channel, upto) in &mut self.cuts.trims {
            *upto = (*upto).min(self.topic.copy_bounds.get(channel).copied().unwrap_or(u64::MAX));
        }
    }

    /// Moves each cut back to the last event that it removes, and leaves out those that remove none.
    fn end_at_events(&mut self) -> Decision {
        let TopicView { own, split, .. } = self.topic;
        let mut decision = Decision { spared: std::mem::take(&mut self.cuts.spared), ..Decision::default() };

        for channel in self.topic.channels() {
            let upto = self.cuts.trims.get(&channel.id).copied().unwrap_or(0);
            decision.trims.extend(self.last_event(channel, upto).map(|last| (channel.id, last)));
        }

        if let Some((split, upto)) = split.zip(self.cuts.after_split)
            && decision.trims.get(&own.id).is_none_or(|last| *last < split)
        {
            decision.after_split = self.last_event(own, upto).filter(|last| *last >= split);
        }
        decision
    }

    /// Returns the sequence of a channel's last event up to `upto`, among those in the view.
    fn last_event(&mut self, channel: &ChannelView, upto: u64) -> Option<u64> {
        let upto = upto.min(channel.sequences.end - 1);
        if upto < channel.sequences.start {
            return None;
        }

        let may_have_gap_after_split = channel.id == self.topic.own.id && !self.topic.partitions.is_empty();
        let may_have_gaps = channel.is_compacted || channel.has_aborts || may_have_gap_after_split;
        if !may_have_gaps && self.topic.precision == Precision::Events {
            return Some(upto);
        }
        self.ask(Question::LastEvent { channel: channel.id, upto }).filter(|last| *last >= channel.sequences.start)
    }
}

#[cfg(test)]
mod tests {
    use kubemq_broker::Size;

    use super::*;
    use crate::retention::view::Revision;

    const ID: ChannelId = ChannelId(1);

    /// Returns a topic without limits, whose pieces have these sizes and a hundred events each.
    fn topic(kind: PieceKind, sizes: &[u64]) -> TopicView {
        let piece = |(bytes, first): (&u64, u64)| {
            let stored = if kind == PieceKind::Packed { *bytes } else { 0 };
            Piece { sequences: first..first + 100, size: Size { count: 100, bytes: *bytes, stored }, kind }
        };
        let pieces = sizes.iter().zip((1..).step_by(100)).map(piece).collect();
        let sequences = 1..1 + 100 * sizes.len() as u64;

        TopicView {
            own: ChannelView {
                id: ID,
                sequences,
                is_compacted: false,
                has_aborts: false,
                last_removable: None,
                pieces,
            },
            partitions: Vec::new(),
            split: None,
            max_gap_end: 0,
            has_trimmed_partition: false,
            has_objects: false,
            precision: Precision::Events,
            revision: Revision::default(),
            expired_before: None,
            room: None,
            partition_limit: None,
            copy_bounds: BTreeMap::new(),
        }
    }

    fn last_removed(topic: &TopicView, answers: &[(Question, Option<u64>)]) -> Option<u64> {
        decide(topic, &answers.iter().copied().collect()).unwrap().trims.get(&ID).copied()
    }

    #[test]
    fn a_span_goes_once_the_packed_events_after_it_reach_the_limit() {
        let limited = |kind, limit| TopicView { partition_limit: Some(limit), ..topic(kind, &[4, 3, 5, 2]) };

        assert_eq!(last_removed(&limited(PieceKind::Packed, 7), &[]), Some(200));
        assert_eq!(last_removed(&limited(PieceKind::Packed, 8), &[]), Some(100));
        assert_eq!(last_removed(&limited(PieceKind::Packed, 11), &[]), None);
        assert_eq!(last_removed(&limited(PieceKind::WholeBlock, 0), &[]), None);
    }

    #[test]
    fn a_size_limit_keeps_a_block_that_it_cannot_measure() {
        let room = Some(Room { events: u64::MAX, bytes: Some(30_000) });
        let topic = TopicView { room, ..topic(PieceKind::WholeBlock, &[1, 80_960, 5_000]) };

        let events = Events { channel: ID, first: 101, end: 201 };
        let question = Question::CutBlock { events, room: Room { events: u64::MAX - 100, bytes: Some(25_000) } };
        assert_eq!(decide(&topic, &Answers::new()), Err([question].into()));

        assert_eq!(last_removed(&topic, &[(question, Some(103))]), Some(103));
        assert_eq!(last_removed(&topic, &[(question, None)]), Some(100));
    }
}

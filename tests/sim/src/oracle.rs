//! What the clients of the broker know of every message: where it may be now, by what they were told.
//!
//! A message is in one place at a time, because every settlement is one atomic operation. An outcome that is not known
//! leaves several places possible; a later sight of the message leaves one. What is seen outside of them is a failure.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Names a message: its producer in the upper half, a number in the lower.
pub type Id = u64;
/// Names a channel of the workload.
pub type ChannelNumber = usize;

/// Where a message may be.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Spot {
    /// Nowhere: never stored, or settled.
    Gone,
    /// In a channel.
    At {
        /// The channel.
        channel: ChannelNumber,
        /// The receive count that the next hand-out shows.
        count: u32,
        /// Its policy does not count any more.
        cleared: bool,
    },
}

impl fmt::Debug for Spot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Gone => f.write_str("gone"),
            Self::At { channel, count, cleared } => {
                write!(f, "channel {channel} count {count}{}", if *cleared { " cleared" } else { "" })
            }
        }
    }
}

/// Who leads where: a node in a term.
pub type Leadership = (usize, u64);

/// What was sent.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sent {
    /// Where to.
    pub channel: ChannelNumber,
    /// True nanoseconds when it was submitted.
    pub at: u64,
    /// Seconds of delay.
    pub delay: u64,
    /// Seconds to live once it is visible; 0 for ever.
    pub expiration: u64,
    /// Hand-outs after which it is dead; 0 without limit.
    pub max_receive: u32,
    /// The channel that it goes to when it is dead.
    pub dead_letter: Option<ChannelNumber>,
    /// Bytes of body behind its id.
    pub size: usize,
    /// The stream that it was sent on: messages of one stream are stored in order even when no outcome was told.
    pub line: u64,
}

struct Message {
    sent: Sent,
    /// The sender was told that it is stored.
    acked: bool,
    possible: BTreeSet<Spot>,
    /// The connection of somebody broke who had it: it may have been delivered once more under the same sequence.
    abandoned: bool,
    /// Changes with everything that is tried or seen.
    version: u64,
    /// Settlements that were tried.
    tries: u64,
    /// What those may still make of it whose outcome nobody was told, by the number of the try: a node keeps them for the
    /// next time that it leads, whoever has the message in between.
    under_way: BTreeMap<u64, BTreeSet<Spot>>,
    /// Where it was seen, in order.
    seen: Vec<Spot>,
    /// Under which leaders clients have it in their hands: handed out in which term, and as which sequence.
    holders: BTreeMap<usize, (u64, u64)>,
    /// The last of them is at another node than his leader, who may lose sight of him.
    is_far: bool,
    /// True nanoseconds when it was last handed out, or sent.
    handed_out: u64,
    /// The sequence under which it was last handed out.
    handed_as: Option<u64>,
    /// The sequence of the last settlement that is known to be carried out since then.
    settled_as: Option<u64>,
    /// True nanoseconds from which it may have expired.
    expires: u64,
    /// True nanoseconds before which it may not be seen.
    due: u64,
    /// The sequence of its first publish, once seen.
    sequence: Option<u64>,
}

/// One hand-out, as a client saw it.
#[derive(Clone, Copy, Debug)]
pub struct Sight {
    /// The message.
    pub id: Id,
    /// The channel of the workload.
    pub channel: ChannelNumber,
    /// The channel is never deleted, so that a sequence is one message for ever.
    pub lasting: bool,
    /// Its sequence there.
    pub sequence: u64,
    /// The receive count that was shown.
    pub count: u32,
    /// True nanoseconds.
    pub now: u64,
    /// When it expires, in cluster time; 0 = never.
    pub expires_at: u64,
    /// Cluster time at which it may not have expired yet.
    pub fresh_at: u64,
    /// It was handed out at another node than the one that leads.
    pub is_far: bool,
}

/// How a client tries to settle a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settle {
    /// It was processed.
    Ack,
    /// It was not.
    Nack,
    /// It is sent again, to this channel.
    Requeue(ChannelNumber),
}

/// One settlement of one message that is under way.
#[derive(Debug)]
pub struct Trying {
    /// The message.
    pub id: Id,
    sequence: u64,
    version: u64,
    tries: u64,
    sights: usize,
    /// Who settles is at another node than the leader. During a fault that one may lose sight of him, and hand the message
    /// to somebody else before the settlement arrives.
    pub is_far: bool,
    /// It was handed out before the last fault ended.
    is_in_fault: bool,
    before: BTreeSet<Spot>,
    after: BTreeSet<Spot>,
}

/// How an operation ended for the one who asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Told {
    /// It was done.
    Done,
    /// It was certainly not done.
    NotDone,
    /// It may have been done.
    Unknown,
}

/// An answer that was lost with its connection, whose messages were settled before it was to be sent.
struct Lost {
    channel: ChannelNumber,
    /// Messages in it, at most.
    most: usize,
    /// True nanoseconds when the connection ended.
    at: u64,
}

/// The shadow of everything that was sent.
#[derive(Default)]
pub struct Oracle {
    messages: BTreeMap<Id, Message>,
    /// Which message has a sequence of a channel, and the receive count that it is shown with.
    places: BTreeMap<(ChannelNumber, u64), (Id, u32)>,
    /// What may have been in answers that nobody got.
    lost: Vec<Lost>,
    /// The greatest sequence that was handed out for the first time, and when, per channel with a single reader.
    first: BTreeMap<ChannelNumber, (u64, u64)>,
    /// True nanoseconds until which a node that did not answer may still hold something for a client that has left: what is
    /// handed out meanwhile may overtake it.
    held_back: u64,
    /// True nanoseconds when the last fault ends.
    pub calm_from: u64,
    /// What happened, for the reader.
    pub tally: Tally,
}

/// What happened in a run.
#[derive(Clone, Copy, Debug, Default)]
#[expect(missing_docs, reason = "the names say it")]
pub struct Tally {
    pub stored: u64,
    pub unknown: u64,
    pub not_done: u64,
    pub delivered: u64,
    pub again: u64,
    pub acked: u64,
    pub nacked: u64,
    pub requeued: u64,
    /// Settlements of which clients know that they were carried out.
    pub confirmed: u64,
    pub returned: u64,
    /// Messages that went with an answer that nobody got.
    pub lost: u64,
    pub peeked: u64,
    pub purged: u64,
    pub drained: u64,
    /// Blocks of the index that left the memory of a node in its last life, and that came back.
    pub left_memory: u64,
    pub came_back: u64,
}

/// Returns the body of a message.
#[must_use]
pub fn body(id: Id, size: usize) -> Vec<u8> {
    let mut body = id.to_le_bytes().to_vec();
    body.resize(8 + size, u8::try_from(id % 251).unwrap_or(0));
    body
}

/// Returns the message that has this body; nothing when no message has.
#[must_use]
pub fn id_of(bytes: &[u8]) -> Option<Id> {
    let id = u64::from_le_bytes(bytes.get(..8)?.try_into().ok()?);
    (bytes == body(id, bytes.len() - 8)).then_some(id)
}

impl Oracle {
    /// A message is about to be submitted.
    pub fn sending(&mut self, id: Id, sent: Sent) {
        let here = Spot::At { channel: sent.channel, count: 1, cleared: false };
        let message = Message {
            sent,
            acked: false,
            possible: BTreeSet::from([Spot::Gone, here]),
            abandoned: false,
            version: 0,
            tries: 0,
            under_way: BTreeMap::new(),
            seen: Vec::new(),
            holders: BTreeMap::new(),
            is_far: false,
            handed_out: sent.at,
            handed_as: None,
            settled_as: None,
            expires: expires(sent.at, sent.delay, sent.expiration),
            due: sent.at + sent.delay * 985_000_000,
            sequence: None,
        };
        self.messages.insert(id, message);
    }

    /// The sender was told how it ended.
    ///
    /// # Errors
    ///
    /// When a message was seen that was certainly not stored.
    pub fn sent(&mut self, id: Id, told: Told) -> Result<(), String> {
        let Some(message) = self.messages.get_mut(&id) else { return Ok(()) };
        match told {
            Told::Done => {
                self.tally.stored += 1;
                message.acked = true;
                if message.version == 0 {
                    message.possible.remove(&Spot::Gone);
                }
            }
            Told::NotDone => {
                self.tally.not_done += 1;
                if !message.seen.is_empty() {
                    return Err(format!("message {id:x} was seen, but its sender was told that it was not stored"));
                }
                message.possible = BTreeSet::from([Spot::Gone]);
            }
            Told::Unknown => self.tally.unknown += 1,
        }
        Ok(())
    }

    /// A message was handed out under `leadership`.
    ///
    /// # Errors
    ///
    /// When it cannot be there, or not now, or not a second time.
    pub fn delivered(&mut self, sight: &Sight, leadership: Leadership) -> Result<(), String> {
        let id = sight.id;
        self.seen(sight)?;
        let Some(message) = self.messages.get_mut(&id) else { return Ok(()) };
        let (node, term) = leadership;
        let matches = |spot: &Spot| matches!(spot, Spot::At { channel, count, .. } if *channel == sight.channel && *count == sight.count);
        // Somebody who had it under an earlier leader, or beyond a cut, may have moved it from under the present holder.
        let is_moving = message.under_way.values().flatten().any(matches);
        let was_moved = |sequence: u64| is_moving || message.settled_as == Some(sequence);
        // A node that leads again hands out nothing that its own clients have kept.
        let has =
            |(before, sequence): &(u64, u64)| *before == term && !was_moved(*sequence) || *sequence == sight.sequence;
        let may_be_lost = message.is_far && message.handed_out < self.calm_from;
        if message.holders.get(&node).is_some_and(has) && !may_be_lost {
            return Err(format!("message {id:x} was handed out twice by node {node}, now in term {term}"));
        }
        message.holders.insert(node, (term, sight.sequence));
        message.is_far = sight.is_far;
        message.handed_out = sight.now;
        (message.handed_as, message.settled_as) = (Some(sight.sequence), None);
        let left: BTreeSet<Spot> = message.possible.iter().copied().filter(matches).collect();
        let Some(spot) = left.first().copied() else {
            return Err(format!(
                "message {id:x} was handed out in channel {} with count {}, and can only be: {:?}",
                sight.channel, sight.count, message.possible
            ));
        };
        self.tally.delivered += 1;
        self.tally.again += u64::from(!message.seen.is_empty());
        message.seen.push(spot);
        message.version += 1;
        message.possible = left;
        message.possible.extend(message.under_way.values().flatten());
        if sight.lasting
            && message.sequence.is_none()
            && message.seen.len() == 1
            && sight.count == 1
            && sight.channel == message.sent.channel
        {
            message.sequence = Some(sight.sequence);
        }
        Ok(())
    }

    /// A message was handed out to the only reader of its channel: what was never handed out before comes in order.
    ///
    /// # Errors
    ///
    /// When a later one was handed out before.
    pub fn in_order(&mut self, sight: &Sight) -> Result<(), String> {
        let Some(message) = self.messages.get(&sight.id) else { return Ok(()) };
        if message.seen.len() > 1 {
            return Ok(());
        }
        let (greatest, taken) = self.first.entry(sight.channel).or_default();
        if sight.sequence < *greatest && *taken >= self.held_back {
            let (id, sequence) = (sight.id, sight.sequence);
            return Err(format!(
                "message {id:x}, sequence {sequence}, came for the first time after sequence {greatest}"
            ));
        }
        if sight.sequence > *greatest {
            (*greatest, *taken) = (sight.sequence, sight.now);
        }
        Ok(())
    }

    /// A client left a node that did not answer it or the leader, at `now`. What that had for it comes back when others can
    /// reach it again, and so perhaps behind later messages.
    pub fn unanswered(&mut self, now: u64) {
        self.held_back = now + 20_000_000_000;
    }

    /// A message was seen, taken or not.
    ///
    /// # Errors
    ///
    /// When it was never sent, is too early or too late, or another message had its sequence.
    pub fn seen(&mut self, sight: &Sight) -> Result<(), String> {
        let id = sight.id;
        let Some(message) = self.messages.get(&id) else { return Err(format!("nobody sent message {id:x}")) };
        let shown = (id, sight.count);
        let (other, count) = *self.places.entry((sight.channel, sight.sequence)).or_insert(shown);
        if sight.lasting && other != id {
            return Err(format!("messages {other:x} and {id:x} had the same sequence {}", sight.sequence));
        }
        if sight.lasting && count != sight.count && !message.abandoned {
            let (sequence, now) = (sight.sequence, sight.count);
            return Err(format!("message {id:x} was shown with count {count}, and with {now} as the same {sequence}"));
        }
        if sight.now < message.due {
            let early = message.due - sight.now;
            return Err(format!("message {id:x} with a delay of {} s came {early} ns early", message.sent.delay));
        }
        if sight.expires_at != 0 && sight.expires_at < sight.fresh_at {
            return Err(format!("message {id:x} had expired {} ns before", sight.fresh_at - sight.expires_at));
        }
        if message.sent.expiration == 0 && sight.expires_at != 0 {
            return Err(format!("message {id:x} expires, and was sent without an expiration"));
        }
        Ok(())
    }

    /// Its holder has it no more, and has not settled it.
    pub fn released(&mut self, id: Id, leadership: Leadership) {
        if let Some(message) = self.messages.get_mut(&id)
            && message.released(leadership)
        {
            self.tally.returned += 1;
        }
    }

    /// The connection of somebody broke who was handed a message. That may have counted as a delivery.
    pub fn abandoned(&mut self, id: Id) {
        let Some(message) = self.messages.get_mut(&id) else { return };
        let mut after: BTreeSet<Spot> =
            message.possible.iter().flat_map(|spot| message.sent.may_be_after(*spot, Settle::Nack)).collect();
        after.extend(message.counted_beyond_its_limit());
        message.possible.extend(&after);
        // That, too, may be told late. No try has this number.
        message.under_way.entry(0).or_default().extend(after);
        message.abandoned = true;
        message.version += 1;
    }

    /// A connection ended before its answer came: up to `most` messages of `channel` may have been settled for it.
    pub fn lost(&mut self, channel: ChannelNumber, most: usize, now: u64) {
        self.lost.push(Lost { channel, most, at: now });
    }

    /// A settlement is about to be submitted by the one who holds the message under `sequence`.
    pub fn settling(
        &mut self,
        (id, sequence): (Id, u64),
        settle: Settle,
        now: u64,
        leadership: Leadership,
    ) -> Option<Trying> {
        let message = self.messages.get_mut(&id)?;
        match settle {
            Settle::Ack => self.tally.acked += 1,
            Settle::Nack => self.tally.nacked += 1,
            Settle::Requeue(_) => self.tally.requeued += 1,
        }
        message.released(leadership);
        let before = message.possible.clone();
        let mut after: BTreeSet<Spot> =
            before.iter().flat_map(|spot| message.sent.may_be_after(*spot, settle)).collect();
        // A second holder has moved it from under this one, whose settlement finds nothing.
        if message.handed_as.is_some_and(|last| last != sequence) {
            after.extend(&before);
        }
        if matches!(settle, Settle::Requeue(_)) {
            message.expires = message.expires.min(expires(now, 0, message.sent.expiration));
        }
        message.version += 1;
        message.tries += 1;
        message.possible.extend(&after);
        message.under_way.insert(message.tries, after.clone());
        let (version, tries) = (message.version, message.tries);
        let is_in_fault = message.handed_out < self.calm_from;
        Some(Trying {
            id,
            sequence,
            version,
            tries,
            sights: message.seen.len(),
            is_far: false,
            is_in_fault,
            before,
            after,
        })
    }

    /// The one who settled was told how it ended.
    ///
    /// # Errors
    ///
    /// When that contradicts what was seen in between.
    pub fn settled(&mut self, trying: Trying, told: Told) -> Result<(), String> {
        let Some(message) = self.messages.get_mut(&trying.id) else { return Ok(()) };
        // What another holder settled meanwhile explains every sight.
        let next = message.seen.get(trying.sights).filter(|_| message.tries == trying.tries && !message.abandoned);
        let id = trying.id;
        if told != Told::Unknown {
            message.under_way.remove(&trying.tries);
        }
        let late: BTreeSet<Spot> = message.under_way.values().flatten().copied().collect();
        match told {
            Told::Done => {
                self.tally.confirmed += 1;
                message.settled_as = Some(trying.sequence);
                let next = next.filter(|spot| !(trying.is_far && trying.is_in_fault && trying.before.contains(spot)));
                if let Some(spot) = next.filter(|spot| !trying.after.contains(spot) && !late.contains(spot)) {
                    return Err(format!("message {id:x} was settled, and handed out as {spot:?} meanwhile"));
                }
                if message.version == trying.version {
                    message.possible = &trying.after | &late;
                }
            }
            Told::NotDone => {
                if let Some(spot) = next.filter(|spot| !trying.before.contains(spot) && !late.contains(spot)) {
                    return Err(format!("message {id:x} was certainly not settled, but handed out as {spot:?}"));
                }
                if message.version == trying.version {
                    message.possible = &trying.before | &late;
                }
            }
            Told::Unknown => {}
        }
        Ok(())
    }

    /// Machines started again, and their leader read a wall clock: cluster time may have jumped forward, so that what was
    /// sent before may come due, and expire, at any moment.
    pub fn time_jumped(&mut self) {
        for message in self.messages.values_mut() {
            message.due = 0;
            message.expires = message.expires.min(if message.sent.expiration > 0 { 0 } else { u64::MAX });
        }
    }

    /// Whatever is in `channel` may vanish from now on, until [`Self::vanished`].
    pub fn vanishing(&mut self, channel: ChannelNumber) {
        for message in self.messages.values_mut() {
            if message.may_be_in(channel) && message.possible.insert(Spot::Gone) {
                message.version += 1;
            }
        }
    }

    /// Returns whether a message may have expired. Dead letters do not.
    fn may_have_expired(message: &Message, now: u64) -> bool {
        let is_dead = message.possible.iter().all(|spot| matches!(spot, Spot::At { cleared: true, .. }));
        message.sent.expiration > 0 && now >= message.expires && !is_dead
    }

    /// Returns the longest delay of any message, in seconds.
    #[must_use]
    pub fn longest_delay(&self) -> u64 {
        self.messages.values().map(|message| message.sent.delay).max().unwrap_or(0)
    }

    /// Checks, after everything was drained, that nothing that must be somewhere is missing, and the order of
    /// sequences.
    ///
    /// # Errors
    ///
    /// The first message that is lost, or out of order.
    pub fn check_drained(&mut self, now: u64) -> Result<(), String> {
        let is_missing =
            |message: &Message| !message.possible.contains(&Spot::Gone) && !Self::may_have_expired(message, now);
        let mut missing: Vec<_> = self.messages.iter().filter(|(_, message)| is_missing(message)).collect();
        // Whoever was handed out last has the fewest answers that it may have gone with.
        missing.sort_by_key(|(_, message)| std::cmp::Reverse(message.handed_out));
        self.lost.sort_by_key(|lost| std::cmp::Reverse(lost.at));
        for (id, message) in missing {
            let has =
                |lost: &&mut Lost| lost.most > 0 && lost.at >= message.handed_out && message.may_be_in(lost.channel);
            let Some(lost) = self.lost.iter_mut().find(has) else {
                return Err(format!(
                    "message {id:x} is lost: it must be {:?}; stored {}, seen {:?}, {:?}",
                    message.possible, message.acked, message.seen, message.sent
                ));
            };
            lost.most -= 1;
            self.tally.lost += 1;
        }
        self.check_order()
    }

    /// Checks that what a producer sent to a channel was stored in that order: behind what it knew to be stored, and
    /// behind everything that it had sent on the same stream.
    fn check_order(&self) -> Result<(), String> {
        // Sequence, message and line: of the last that was known to be stored, and of the last of all.
        type Stored = Option<(u64, Id, u64)>;
        let mut last: BTreeMap<(u64, ChannelNumber), [Stored; 2]> = BTreeMap::new();
        for (id, message) in self.messages.iter().filter(|(_, message)| message.sent.delay == 0) {
            let Some(sequence) = message.sequence else { continue };
            let [known, latest] = last.entry((id >> 32, message.sent.channel)).or_default();
            // A single call is on none: where its outcome is not known, it may be carried out after the next one.
            let on_this_line = latest.filter(|(_, _, line)| *line == message.sent.line && *line != 0);
            if let Some((_, other, _)) =
                [*known, on_this_line].into_iter().flatten().find(|(before, ..)| *before >= sequence)
            {
                return Err(format!(
                    "message {id:x} was stored before {other:x}, which its producer had sent before it"
                ));
            }
            *latest = Some((sequence, *id, message.sent.line));
            if message.acked {
                *known = *latest;
            }
        }
        Ok(())
    }
}

impl Message {
    /// Notes that whoever was handed it under `leadership` has it no more. Returns whether somebody had.
    fn released(&mut self, (node, term): Leadership) -> bool {
        let had = self.holders.get(&node).is_some_and(|(held, _)| *held == term);
        if had {
            self.holders.remove(&node);
        }
        had
    }

    /// Returns where it may be when clients on both sides of a cut had it with the same count, and the connections of both
    /// broke. Each node compares the limit with the count that it showed, and both deliveries are counted.
    fn counted_beyond_its_limit(&self) -> Vec<Spot> {
        let had_by_several = self.seen.chunk_by(|one, next| one == next).filter(|same| same.len() > 1);
        let counted = had_by_several.filter_map(|same| match same[0] {
            Spot::At { channel, count, cleared: false } if count < self.sent.max_receive => {
                let beyond = self.sent.max_receive + 1..=count + u32::try_from(same.len()).ok()?;
                Some(beyond.map(move |count| Spot::At { channel, count, cleared: false }))
            }
            _ => None,
        });
        counted.flatten().collect()
    }

    fn may_be_in(&self, channel: ChannelNumber) -> bool {
        self.possible.iter().any(|spot| matches!(spot, Spot::At { channel: at, .. } if *at == channel))
    }
}

fn expires(at: u64, delay: u64, expiration: u64) -> u64 {
    if expiration == 0 { u64::MAX } else { at + delay * 985_000_000 + expiration * 985_000_000 }
}

impl Sent {
    /// Returns where a message may be after it was settled: one that has expired becomes no dead letter.
    fn may_be_after(&self, spot: Spot, settle: Settle) -> impl Iterator<Item = Spot> + use<> {
        let is_cleared = matches!(spot, Spot::At { cleared: true, .. });
        let may_end = settle == Settle::Nack && self.expiration > 0 && !is_cleared;
        [Some(self.after(spot, settle)), may_end.then_some(Spot::Gone)].into_iter().flatten()
    }

    /// Returns where a message is after it was settled, when it was at `spot` before.
    fn after(&self, spot: Spot, settle: Settle) -> Spot {
        let Spot::At { channel, count, cleared } = spot else { return Spot::Gone };
        match settle {
            Settle::Ack => Spot::Gone,
            Settle::Requeue(to) => Spot::At { channel: to, count: 1, cleared },
            Settle::Nack if cleared || self.max_receive == 0 || count < self.max_receive => {
                Spot::At { channel, count: count + 1, cleared }
            }
            Settle::Nack => match self.dead_letter {
                Some(dead) => Spot::At { channel: dead, count: 1, cleared: true },
                None => Spot::Gone,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: Leadership = (1, 1);
    const THERE: Leadership = (2, 2);

    fn sight(count: u32) -> Sight {
        Sight {
            id: 7,
            channel: 0,
            lasting: true,
            sequence: u64::from(count),
            count,
            now: 10,
            expires_at: 0,
            fresh_at: 10,
            is_far: false,
        }
    }

    fn stored(sent: Sent) -> Oracle {
        let mut oracle = Oracle::default();
        oracle.sending(7, sent);
        oracle.sent(7, Told::Done).unwrap();
        oracle
    }

    #[test]
    fn a_stored_message_that_is_never_seen_is_lost() {
        let mut oracle = stored(Sent::default());
        assert!(oracle.check_drained(100).is_err());
        oracle.delivered(&sight(1), HERE).unwrap();
        let trying = oracle.settling((7, 1), Settle::Ack, 10, HERE).unwrap();
        oracle.settled(trying, Told::Done).unwrap();
        oracle.check_drained(100).unwrap();
        assert!(oracle.delivered(&sight(1), THERE).is_err(), "it was settled");
    }

    #[test]
    fn an_unknown_settlement_leaves_both_possible() {
        let sent = Sent { max_receive: 3, ..Sent::default() };
        for count in [1, 2] {
            let mut oracle = stored(sent);
            oracle.delivered(&sight(1), HERE).unwrap();
            let trying = oracle.settling((7, 1), Settle::Nack, 10, HERE).unwrap();
            oracle.settled(trying, Told::Unknown).unwrap();
            oracle.delivered(&sight(count), THERE).unwrap();
            assert!(oracle.delivered(&sight(3), HERE).is_err(), "the count would skip one");
        }
    }

    #[test]
    fn two_holders_under_one_leader_and_a_phantom_are_noticed() {
        let mut oracle = stored(Sent::default());
        oracle.delivered(&sight(1), HERE).unwrap();
        assert!(oracle.delivered(&sight(1), HERE).is_err());
        assert!(Oracle::default().delivered(&sight(1), HERE).is_err());
        let mut oracle = stored(Sent { delay: 60, ..Sent::default() });
        assert!(oracle.delivered(&sight(1), HERE).is_err(), "too early");
    }

    #[test]
    fn what_had_expired_may_not_be_shown() {
        let mut oracle = stored(Sent { expiration: 1, ..Sent::default() });
        oracle.seen(&Sight { expires_at: 7, fresh_at: 7, ..sight(1) }).unwrap();
        assert!(oracle.seen(&Sight { expires_at: 7, fresh_at: 8, ..sight(1) }).is_err());
    }

    #[test]
    fn what_was_settled_may_not_be_handed_out_meanwhile() {
        let mut oracle = stored(Sent::default());
        oracle.delivered(&sight(1), HERE).unwrap();
        let trying = oracle.settling((7, 1), Settle::Ack, 10, HERE).unwrap();
        oracle.delivered(&sight(1), THERE).unwrap();
        assert!(oracle.settled(trying, Told::Done).is_err());
    }

    #[test]
    fn a_settlement_is_overtaken_only_on_its_way_from_another_node_during_a_fault() {
        for (is_far, calm_from, may) in [(true, 20, true), (true, 5, false), (false, 20, false)] {
            let mut oracle = Oracle { calm_from, ..stored(Sent::default()) };
            oracle.delivered(&sight(1), HERE).unwrap();
            let trying = Trying { is_far, ..oracle.settling((7, 1), Settle::Ack, 10, HERE).unwrap() };
            oracle.delivered(&sight(1), HERE).unwrap();
            assert_eq!(oracle.settled(trying, Told::Done).is_ok(), may);
        }
    }

    #[test]
    fn a_nack_from_beyond_a_cut_frees_the_copy_and_not_what_the_second_holder_has() {
        for (count, may) in [(2, true), (1, false)] {
            let mut oracle = Oracle { calm_from: 20, ..stored(Sent::default()) };
            oracle.delivered(&sight(1), HERE).unwrap();
            let trying = Trying { is_far: true, ..oracle.settling((7, 1), Settle::Nack, 10, HERE).unwrap() };
            oracle.delivered(&sight(1), HERE).unwrap();
            oracle.settled(trying, Told::Done).unwrap();
            assert_eq!(oracle.delivered(&sight(count), HERE).is_ok(), may);
        }
    }

    #[test]
    fn an_ack_of_a_sequence_that_was_left_removes_nothing() {
        for (sequence, may) in [(1, true), (2, false)] {
            let mut oracle = stored(Sent { max_receive: 3, ..Sent::default() });
            oracle.delivered(&sight(1), HERE).unwrap();
            let trying = oracle.settling((7, 1), Settle::Nack, 10, HERE).unwrap();
            oracle.settled(trying, Told::Done).unwrap();
            oracle.delivered(&sight(2), THERE).unwrap();
            let trying = oracle.settling((7, sequence), Settle::Ack, 10, THERE).unwrap();
            oracle.settled(trying, Told::Done).unwrap();
            assert_eq!(oracle.delivered(&sight(2), THERE).is_ok(), may);
        }
    }

    #[test]
    fn a_count_passes_its_limit_only_by_deliveries_that_there_were() {
        for (holders, count, may) in [(&[HERE][..], 3, false), (&[HERE, THERE], 3, true), (&[HERE, THERE], 4, false)] {
            let mut oracle = stored(Sent { max_receive: 2, ..Sent::default() });
            for leadership in holders {
                oracle.delivered(&sight(1), *leadership).unwrap();
                oracle.abandoned(7);
            }
            assert_eq!(oracle.delivered(&sight(count), (3, 3)).is_ok(), may, "{holders:?}, {count}");
        }
    }

    #[test]
    fn a_dead_message_is_where_its_policy_sends_it() {
        let mut oracle = stored(Sent { max_receive: 1, dead_letter: Some(3), ..Sent::default() });
        oracle.delivered(&sight(1), HERE).unwrap();
        let trying = oracle.settling((7, 1), Settle::Nack, 10, HERE).unwrap();
        oracle.settled(trying, Told::Done).unwrap();
        let dead = Sight { channel: 3, ..sight(1) };
        oracle.delivered(&dead, HERE).unwrap();
        let trying = oracle.settling((7, 1), Settle::Nack, 10, HERE).unwrap();
        oracle.settled(trying, Told::Done).unwrap();
        oracle.delivered(&Sight { channel: 3, ..sight(2) }, HERE).unwrap();
    }

    #[test]
    fn a_message_is_missing_with_an_answer_that_was_lost_or_is_lost() {
        let missing = |channel, most, at| {
            let mut oracle = stored(Sent { at: 5, ..Sent::default() });
            oracle.lost(channel, most, at);
            oracle.check_drained(100)
        };
        missing(0, 1, 5).unwrap();
        assert!(missing(1, 1, 5).is_err(), "an answer of another channel");
        assert!(missing(0, 0, 5).is_err(), "a smaller answer");
        assert!(missing(0, 1, 4).is_err(), "an answer before it was sent");
    }

    #[test]
    fn a_sequence_is_shown_with_one_count_and_kept_from_others_while_it_is_held() {
        let mut oracle = stored(Sent::default());
        oracle.delivered(&sight(1), HERE).unwrap();
        assert!(oracle.seen(&Sight { count: 2, ..sight(1) }).is_err());
        let later = (HERE.0, HERE.1 + 2);
        assert!(oracle.delivered(&sight(1), later).is_err(), "its node led before, and leads again");
        oracle.released(7, HERE);
        oracle.delivered(&sight(1), later).unwrap();
    }

    #[test]
    fn order_holds_on_a_line_and_behind_what_was_told() {
        // Returns whether the second message may be stored before the first.
        let may = |first: Told, lines: [u64; 2]| {
            let mut oracle = Oracle::default();
            for (id, line) in (7..).zip(lines) {
                oracle.sending(id, Sent { line, ..Sent::default() });
                oracle.sent(id, if id == 7 { first } else { Told::Unknown }).unwrap();
                oracle.delivered(&Sight { id, sequence: 10 - id, ..sight(1) }, HERE).unwrap();
            }
            oracle.check_order().is_ok()
        };
        assert!(may(Told::Unknown, [1, 2]));
        assert!(!may(Told::Unknown, [1, 1]));
        assert!(!may(Told::Done, [1, 2]));
    }

    #[test]
    fn bodies_name_their_message() {
        assert_eq!(id_of(&body(77, 5)), Some(77));
        let mut damaged = body(77, 5);
        damaged[10] ^= 1;
        assert_eq!(id_of(&damaged), None);
        assert_eq!(id_of(b"short"), None);
    }
}

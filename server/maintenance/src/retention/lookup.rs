//! Answers the [questions](Question) of retention from the index and the log. The state may change meanwhile. Where it
//! does, or where an event cannot be read, an answer errs toward keeping events.

use std::collections::{BTreeMap, BTreeSet};

use kubemq_broker::{Channel, ChannelId, Reference, Size};
use kubemq_formats::packs::MAX_PACK_BYTES;
use kubemq_replica::reads::{EntryTimes, Precision, Target};
use kubemq_replica::{MessageStore, Unavailable};

use super::decision::{Events, NO_POSITION, Question};
use super::view::Room;

/// A span up to this original size is measured again before it is cut.
///
/// A trim leaves a span with estimated figures if the span changes between the proposal and its application. Only
/// compaction can do that to a larger one: other changes concern the newest span, which holds about one pack.
const MAX_REMEASURED_SPAN_BYTES: u64 = 2 * MAX_PACK_BYTES;

/// Remembers the oldest event of each channel. With that, a check reads a few events for each distinct age limit, however
/// many channels there are.
#[derive(Default)]
pub(super) struct Lookups {
    /// For each channel, its first sequence and what is known about the first event from there on.
    oldest: BTreeMap<ChannelId, (u64, Oldest)>,
    times: EntryTimes,
}

#[derive(Clone, Copy)]
enum Oldest {
    /// The entry of an unpacked event, whose index block may be evicted.
    Entry(u64),
    /// The time of a packed event, which took decoding its block.
    Time(u64),
}

impl Lookups {
    pub(super) fn retain_only(&mut self, channels: &BTreeSet<ChannelId>) {
        self.oldest.retain(|id, _| channels.contains(id));
    }

    /// Returns `None` if the events have changed too much for an answer.
    pub(super) async fn answer(
        &mut self,
        messages: &MessageStore,
        question: Question,
        precision: Precision,
    ) -> Result<Option<u64>, Unavailable> {
        if precision == Precision::Sections
            && let Some(answer) = Box::pin(self.answer_without_bucket(messages, question)).await?
        {
            return Ok(Some(answer));
        }

        let index = messages.index();
        let answer = match question {
            Question::FirstSince { channel, time } => self.first_since(messages, channel, time).await?,
            Question::FirstFrom { channel, position } => {
                let body = Reference::from_word(position);
                index.first_from_body(channel, body.entry(), body.part()).await?
            }
            Question::LastEvent { channel, upto } => {
                index.messages(channel, upto, true, 1).await?.pop().map_or(0, |last| last.sequence)
            }
            Question::FirstPosition(events) => {
                let first = index.messages(events.channel, events.first, false, 1).await?.pop();
                let first = first.filter(|first| first.sequence < events.end);
                first.map_or(NO_POSITION, |first| Reference::new(first.entry, first.part).word())
            }
            Question::Counterpart { channel, of, position } => {
                return Box::pin(counterpart(messages, channel, of, Reference::from_word(position))).await;
            }
            Question::BlockBytes { events, .. } => messages.exact_size(events.channel, events.sequences()).await?,
            Question::PackedBytes(events) => messages.packs().stored_bytes(events.channel, events.sequences()).await?,
            Question::CutBlock { events, room } => cut_block(messages, events, room).await?,
            Question::CutSpan { events, count, bytes, room } => {
                return Box::pin(cut_span(messages, events, Size { count, bytes, stored: 0 }, room, precision)).await;
            }
        };
        Ok(Some(answer))
    }

    /// Returns `None` if the usual answer takes no download either.
    async fn answer_without_bucket(
        &mut self,
        messages: &MessageStore,
        question: Question,
    ) -> Result<Option<u64>, Unavailable> {
        let packs = messages.packs();

        match question {
            Question::FirstSince { channel, time } => {
                match packs.seek(channel, Target::Time(time), Precision::Sections).await? {
                    Some(first) => Ok(Some(first)),
                    None => messages.index().search_by_time(channel, time, &mut self.times).await.map(Some),
                }
            }
            Question::FirstFrom { channel, position } => {
                packs.seek(channel, Target::Body(Reference::from_word(position)), Precision::Sections).await
            }
            Question::LastEvent { channel, upto } => packs.last_boundary(channel, upto).await.map(Some),
            Question::FirstPosition(of) => {
                let first = packs.event_bounds(of.channel, of.sequences(), of.channel).await?;
                Ok(first.map(|first| first.body.word()))
            }
            Question::Counterpart { channel, of, position } => {
                let first = packs.event_bounds(of.channel, of.sequences(), channel).await?;
                Ok(first.map(|first| if first.body.word() == position { first.counterpart } else { 0 }))
            }
            Question::BlockBytes { .. }
            | Question::PackedBytes(_)
            | Question::CutBlock { .. }
            | Question::CutSpan { .. } => Ok(None),
        }
    }

    async fn first_since(
        &mut self,
        messages: &MessageStore,
        channel: ChannelId,
        time: u64,
    ) -> Result<u64, Unavailable> {
        let is_young = match self.oldest_event(messages, channel, time).await? {
            Some(Oldest::Entry(entry)) => {
                self.times.bracket(messages.log(), time).from.is_some_and(|from| entry >= from)
            }
            Some(Oldest::Time(stored_at)) => stored_at >= time,
            None => false,
        };
        if is_young {
            return Ok(1);
        }

        // Compaction may have removed the event that was known, and then no trim would replace it.
        if matches!(self.oldest.get(&channel), Some((_, Oldest::Time(_)))) {
            self.oldest.remove(&channel);
        }
        messages.index().search_by_time(channel, time, &mut self.times).await
    }

    /// Looks up a channel's oldest event. It reads no pack while all of them are younger than `time`.
    async fn oldest_event(
        &mut self,
        messages: &MessageStore,
        id: ChannelId,
        time: u64,
    ) -> Result<Option<Oldest>, Unavailable> {
        let found = messages.shared_state().read(|state| {
            let channel = state.channel_by_id(id)?;
            let first = channel.first_sequence()?;
            let pack = if first < channel.first_unpacked() {
                state.packs().owner(channel)?.0.packs().list().front()
            } else {
                None
            };
            Some((first, pack.map(|pack| pack.summary.first_time)))
        });
        let Some((first, packed_since)) = found else { return Ok(None) };

        let oldest = match (self.oldest.get(&id), packed_since) {
            (_, Some(since)) if since >= time => return Ok(Some(Oldest::Time(since))),
            (Some((known, oldest @ Oldest::Time(_))), Some(_)) | (Some((known, oldest @ Oldest::Entry(_))), None)
                if *known == first =>
            {
                Some(*oldest)
            }
            // The search finds the cut among offloaded events without downloading the oldest one.
            (_, Some(_)) if messages.packs().is_offloaded(id, &(first..u64::MAX)).await => None,
            (_, Some(_)) => messages.index().stored_at(id, first).await?.map(Oldest::Time),
            (_, None) => messages.index().message(id, first).await?.map(|event| Oldest::Entry(event.entry)),
        };

        self.oldest.extend(oldest.map(|oldest| (id, (first, oldest))));
        Ok(oldest)
    }
}

/// Answers [`Question::Counterpart`]. It looks into the packs last, because the event may be packed at any moment.
async fn counterpart(
    messages: &MessageStore,
    channel: ChannelId,
    of: Events,
    body: Reference,
) -> Result<Option<u64>, Unavailable> {
    let index = messages.index();
    let first = index.unpacked_ranges(of.channel, of.sequences(), 1).await?.pop().filter(|first| first.body() == body);

    if let Some(first) = first {
        let from = index.first_from_body(channel, body.entry(), body.part()).await?;
        if let Some(own) = index.unpacked_ranges(channel, from..u64::MAX, 1).await?.pop()
            && own.body() == body
            && own.records().contains(&first.records().start)
        {
            return Ok(Some(own.first_sequence + (first.records().start - own.records().start) as u64));
        }
    }

    Ok(match messages.packs().first_events(of.channel, of.sequences(), 1).await?.pop() {
        Some(found) if found.event.body == body => {
            Some(messages.packs().sequence_in(channel, &found.event).unwrap_or(0))
        }
        _ => first.is_some().then_some(0),
    })
}

/// Walks back from the newest event of a block. This takes the block's index, and usually one entry of the log.
async fn cut_block(messages: &MessageStore, events: Events, mut room: Room) -> Result<u64, Unavailable> {
    let ranges = messages.index().unpacked_ranges(events.channel, events.sequences(), u64::MAX).await?;

    for range in ranges.iter().rev() {
        let is_exact = read(messages, events.channel, |channel| channel.has_exact_size(range)).unwrap_or(false);
        if let Some(left) = room.after(range.count.into(), range.bytes)
            && (is_exact || room.bytes.is_none())
        {
            room = left;
            continue;
        }

        let sizes = if room.bytes.is_some() { messages.read_sizes(range).await } else { None };
        // A corrupt event must not stop retention for those before it.
        if sizes.is_none() && is_exact && room.after(0, range.bytes).is_none() {
            return Ok(range.first_sequence - 1);
        }

        let mut sizes = sizes.unwrap_or_default();
        for sequence in range.sequences().rev() {
            let Some(left) = room.after(1, sizes.pop().unwrap_or(0)) else { return Ok(sequence) };
            room = left;
        }
    }
    Ok(events.first - 1)
}

/// Walks forward from the oldest event of a span, because a large span loses only a small part at each check.
async fn cut_span(
    messages: &MessageStore,
    events: Events,
    stated: Size,
    room: Room,
    precision: Precision,
) -> Result<Option<u64>, Unavailable> {
    let contents =
        || read(messages, events.channel, |channel| (channel.next_retained(events.first), channel.packs().compacted()));
    let before = contents();

    let is_trusted = stated.bytes > MAX_REMEASURED_SPAN_BYTES && before == Some((Some(events.first), 0));
    let held = if is_trusted {
        stated
    } else {
        messages.packs().measure(events.channel, events.sequences(), precision).await?.size
    };

    let excess = Size {
        count: held.count.saturating_sub(room.events),
        bytes: room.bytes.map_or(0, |bytes| held.bytes.saturating_sub(bytes)),
        stored: 0,
    };
    let last = messages.packs().last_to_remove(events.channel, events.sequences(), excess, precision).await?;
    Ok((contents() == before).then_some(last))
}

fn read<T>(messages: &MessageStore, channel: ChannelId, query: impl FnOnce(&Channel) -> T) -> Option<T> {
    messages.shared_state().read(|state| state.channel_by_id(channel).map(query))
}

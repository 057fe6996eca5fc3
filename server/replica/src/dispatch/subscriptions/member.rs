//! One member of a subscription to stored events: the events assigned to it, those that its connection consumed, and
//! those that reached the client.
//!
//! An event is *assigned* to the member, then *taken* (consumed) by its connection, then *arrives* at the client, and is
//! finally *committed*: it no longer holds back the subscriber's offset.
//!
//! Assignments and offsets are *sequences* of the channel. But a connection knows only how many events have arrived, so
//! progress is a *count* of the events since the member joined. [`Window`] translates counts into sequences.
//!
//! For example, a member of a group is assigned 10..13 and 20..23, and its connection takes five events: 10, 11, 12, 20
//! and 21. One check finds that four have arrived, and the next commits those. Now `taken_count` is 5 and
//! `committed_count` is 4. The first span is gone, and the second has `first_uncommitted` 21, `next` 22 and `end` 23. If
//! the member is lost now, the other members get 21 and 22.

use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use parking_lot::Mutex;

use super::silence::Silence;
use super::{Position, Span, Spans};
use crate::connection::{Connection, DeliveryTracker};
use crate::response_budget::MemoryReservation;

/// The maximum number of recently consumed spans that are remembered. Older ones may be delivered again after a
/// failover.
pub const MAX_RECENT_SPANS: usize = 4096;

/// One client's stream within a subscription.
pub struct Member {
    pub(super) id: u64,
    pub(super) window: Mutex<Window>,
    /// Tracks which of the consumed events have reached the client.
    pub arrivals: DeliveryTracker,
    /// The generation of the subscriber's cursor when the member joined.
    pub cursor_generation: u64,
    /// Whether the cursor was reset since, which ends the membership.
    is_reset: AtomicBool,
    on_reset: AtomicWaker,
    /// Whether the member stands for a client of another node.
    is_remote: AtomicBool,
}

/// The events assigned to a member that its connection has not consumed yet, or that have not reached the client yet.
#[derive(Default)]
pub(super) struct Window {
    spans: VecDeque<AssignedSpan>,
    /// The spans before this index are fully consumed but not committed yet. In a group there may be many.
    open_index: usize,
    /// Events read from the log, in the order of the spans.
    pub(super) events: VecDeque<StoredEvent>,
    /// The memory of those events, each reservation with the sequence of the last event that it covers.
    memory: VecDeque<(u64, MemoryReservation)>,
    /// Incremented whenever assigned events are revoked, which invalidates the reads in progress.
    pub(super) generation: u64,
    /// Whether the connection requested an event since the last check.
    was_polled: bool,
    /// How many events the connection has consumed in total.
    taken_count: u64,
    /// How many of them had reached the client at the last check.
    arrived_count: u64,
    /// How many of them are committed, or about to be.
    committed_count: u64,
    /// How many of them a remote member that is leaving will claim when it joins again.
    kept_count: u64,
    /// What the connection has consumed since the last check.
    consumed: Consumed,
    /// The events that the connection consumed recently, in order.
    recent: VecDeque<Span>,
    /// Set once the consumed events were reported to a new leader. The member then accepts no more events from the
    /// previous one.
    is_reported: bool,
    silence: Silence,
}

/// Consecutive events that were assigned to a member.
struct AssignedSpan {
    /// Everything below this sequence is committed, or about to be.
    first_uncommitted: u64,
    /// The sequence that the connection consumes next.
    next: u64,
    /// The sequence after the last event.
    end: u64,
}

impl AssignedSpan {
    /// Returns how many events are consumed but not committed.
    fn in_flight(&self) -> u64 {
        self.next - self.first_uncommitted
    }
}

/// An amount of consumed events, which an offset commit adds to the channel's statistics.
#[derive(Clone, Copy, Default)]
pub(super) struct Consumed {
    pub(super) events: u64,
    pub(super) bytes: u64,
}

impl std::ops::AddAssign for Consumed {
    fn add_assign(&mut self, other: Self) {
        self.events += other.events;
        self.bytes += other.bytes;
    }
}

/// An event that is being delivered to a connection.
#[derive(Debug)]
pub struct StoredEvent {
    /// The position in the channel.
    pub sequence: u64,
    /// When it was stored, in cluster time.
    pub time: u64,
    /// The time that clients see, if the leader has sent the event. This node may not have applied its entry yet.
    pub wall_time: Option<NonZeroU64>,
    /// The stored bytes, or `None` if the event is skipped because it is unreadable or the group's filter rejects it.
    /// The last sequence of a gap stands for the whole gap.
    pub event: Option<Bytes>,
}

/// How much a member fetches at once.
#[derive(Clone, Copy, Debug)]
pub struct FetchLimit {
    /// The maximum number of events.
    pub events: u64,
    /// The maximum size of the events.
    pub bytes: u64,
}

/// How a member leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leave {
    /// The client left cleanly and has the events that arrived.
    Clean,
    /// The client was lost, and may not have processed the events that arrived most recently.
    Lost,
}

impl Member {
    pub(super) fn new(id: u64, cursor_generation: u64, connection: Connection) -> Self {
        Self {
            id,
            window: Mutex::default(),
            arrivals: DeliveryTracker::new(connection),
            cursor_generation,
            is_reset: AtomicBool::new(false),
            on_reset: AtomicWaker::new(),
            is_remote: AtomicBool::new(false),
        }
    }

    /// Records that the member stands for a client of another node.
    pub fn mark_remote(&self) {
        self.is_remote.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_remote(&self) -> bool {
        self.is_remote.load(Ordering::Relaxed)
    }

    /// Records whether a network client has confirmed events since the last check.
    pub(super) fn check_silence(&self) {
        let Some(confirmed) = self.arrivals.arrived() else { return };
        if !self.arrivals.is_over_network() {
            return;
        }

        let mut window = self.window.lock();
        let taken = window.taken_count;
        window.silence.record_check(confirmed, taken);
    }

    /// Returns whether the client has confirmed none of its outstanding events for too long.
    pub fn is_silent(&self) -> bool {
        self.window.lock().silence.is_over_limit()
    }

    /// Ends the membership because the subscriber's cursor was reset.
    pub(super) fn end_for_reset(&self) {
        self.is_reset.store(true, Ordering::Release);
        self.forget();
        self.on_reset.wake();
    }

    /// Returns whether a reset has ended the membership.
    pub fn is_reset(&self) -> bool {
        self.is_reset.load(Ordering::Acquire)
    }

    /// Like [`Self::is_reset`], but also wakes `waker` at a later reset.
    pub fn watch_reset(&self, waker: &Waker) -> bool {
        self.on_reset.register(waker);
        self.is_reset()
    }

    /// Consumes the next event for the connection, or skips it. Also returns how many events remain buffered.
    pub fn take(&self) -> Option<(StoredEvent, usize)> {
        let mut window = self.window.lock();
        window.was_polled = true;
        let event = window.events.pop_front()?;
        window.memory.pop_front_if(|(last, _)| *last == event.sequence);

        let Some(bytes) = &event.event else {
            window.skip(event.sequence);
            return Some((event, window.events.len()));
        };

        window.record_taken(event.sequence);
        if let Some(span) = window.open_span() {
            span.next = event.sequence + 1;
        }

        window.consumed.events += 1;
        window.consumed.bytes += bytes.len() as u64;
        Some((event, window.events.len()))
    }

    /// Records that the connection consumes an event that a remote leader assigned. Returns `false` if it must not.
    pub fn take_remote(&self, sequence: u64) -> bool {
        let mut window = self.window.lock();
        if window.is_reported {
            return false;
        }

        window.record_taken(sequence);
        // The remote leader commits the offset.
        window.committed_count = window.taken_count;
        window.arrived_count = window.taken_count;
        true
    }

    /// Switches the member to a new leader. Returns the recently consumed events, if they were claimed at that leader,
    /// and how many events the connection consumed before those.
    pub fn switch_leader(&self) -> (u64, Vec<Span>) {
        let mut window = self.window.lock();
        let was_reported = std::mem::take(&mut window.is_reported);
        let taken: Vec<Span> = if was_reported { window.recent.iter().copied().collect() } else { Vec::new() };
        (window.taken_count - count(&taken), taken)
    }

    /// Returns the recently consumed events. The member then accepts no more events from the previous leader.
    pub(super) fn report_received(&self) -> Vec<Span> {
        let mut window = self.window.lock();
        window.is_reported = true;
        window.recent.iter().copied().collect()
    }

    /// Assigns to the member the events that it consumed under a previous leader. Those that never reach the client are
    /// released.
    pub(super) fn adopt(&self, taken: &[Span]) {
        let mut window = self.window.lock();
        window.forget_spans();
        window.recent = taken.iter().copied().collect();
        window.spans.extend(taken.iter().map(|(first, end)| AssignedSpan {
            first_uncommitted: *first,
            next: *end,
            end: *end,
        }));

        window.committed_count = window.taken_count.saturating_sub(count(taken));
        window.arrived_count = window.committed_count;
    }

    /// Records that a remote member consumed these events before it joined here.
    pub(super) fn record_received_before(&self, taken: &[Span]) {
        self.window.lock().taken_count += count(taken);
        self.adopt(taken);
    }

    /// Records that a remote member has its first `events` events, and leaves only to join again.
    pub fn keep_for_rejoin(&self, events: u64) {
        self.window.lock().kept_count = events;
    }

    /// Forgets the assigned events, because another node assigns them now.
    pub fn forget(&self) {
        let mut window = self.window.lock();
        if !window.events.is_empty() || !window.spans.is_empty() {
            window.revoke_events();
            window.forget_spans();
        }
        window.was_polled = true;
    }

    /// Returns how many events the connection has consumed, and whether more are buffered.
    pub fn taken(&self) -> (u64, bool) {
        let window = self.window.lock();
        (window.taken_count, !window.events.is_empty())
    }

    /// Returns whether the events that were assigned in `generation` are still the member's.
    pub fn holds(&self, generation: u64) -> bool {
        self.window.lock().generation == generation
    }

    /// Buffers events that were read, with their memory. Returns `false` if they were revoked since `generation`.
    pub fn add(&self, generation: u64, events: Vec<StoredEvent>, memory: MemoryReservation) -> bool {
        let mut window = self.window.lock();
        if window.generation != generation {
            return false;
        }

        if let Some(last) = events.last()
            && !memory.is_empty()
        {
            window.memory.push_back((last.sequence, memory));
        }
        window.events.extend(events);
        true
    }
}

/// Returns the number of events in the spans.
fn count(spans: &[Span]) -> u64 {
    spans.iter().map(|(first, end)| end - first).sum()
}

impl Window {
    pub(super) fn add(&mut self, first: u64, end: u64) {
        match self.spans.back_mut() {
            Some(last) if last.end == first => last.end = end,
            _ => self.spans.push_back(AssignedSpan { first_uncommitted: first, next: first, end }),
        }
        self.open_index = self.open_index.min(self.spans.len() - 1);
    }

    /// Drops the buffered events, and invalidates the reads in progress.
    fn revoke_events(&mut self) {
        self.events = VecDeque::new();
        self.memory.clear();
        self.generation += 1;
    }

    /// Returns the span of the next event. Spans are in delivery order.
    fn open_span(&mut self) -> Option<&mut AssignedSpan> {
        debug_assert!(self.open_index <= self.spans.len(), "the open span is beyond the window");
        while self.spans.get(self.open_index).is_some_and(|span| span.next >= span.end) {
            self.open_index += 1;
        }
        self.spans.get_mut(self.open_index)
    }

    /// Removes the next events up to `sequence` from their span, so that they hold back no offset. They do not count as
    /// taken, because clients and other nodes confirm events by the number that they have received.
    fn skip(&mut self, sequence: u64) {
        let Some(span) = self.open_span().filter(|span| (span.next..span.end).contains(&sequence)) else { return };
        let rest = AssignedSpan { first_uncommitted: sequence + 1, next: sequence + 1, end: span.end };

        span.end = span.next;
        if span.first_uncommitted == span.end {
            self.spans.remove(self.open_index);
        } else {
            self.open_index += 1;
        }

        if rest.next < rest.end {
            self.spans.insert(self.open_index, rest);
        }
    }

    fn record_taken(&mut self, sequence: u64) {
        self.taken_count += 1;
        match self.recent.back_mut() {
            Some((_, end)) if *end == sequence => *end += 1,
            _ => self.recent.push_back((sequence, sequence + 1)),
        }
        if self.recent.len() > MAX_RECENT_SPANS {
            self.recent.pop_front();
        }
    }

    /// Forgets the consumed events up to `after`, which the committed offset covers.
    pub(super) fn forget_recent(&mut self, after: u64) {
        self.recent.retain(|(_, end)| *end > after + 1);
    }

    pub(super) fn forget_spans(&mut self) {
        self.spans.clear();
        self.open_index = 0;
        self.committed_count = self.taken_count;
    }

    /// Gives up all uncommitted events, including those that were written to the connection.
    pub(super) fn release_all(&mut self, released: &mut Spans) {
        self.uncommitted().for_each(|span| released.add(span));

        self.revoke_events();
        self.forget_spans();
    }

    /// Returns the lowest sequence that must not be committed yet.
    pub(super) fn lowest(&self) -> Option<u64> {
        self.uncommitted().map(|(first, _)| first).min()
    }

    /// Returns the events that hold back the offset, and that are released if the member is lost.
    pub(super) fn uncommitted(&self) -> impl Iterator<Item = Span> {
        self.spans
            .iter()
            .filter(|span| span.first_uncommitted < span.end)
            .map(|span| (span.first_uncommitted, span.end))
    }

    /// Returns the assigned events that the connection has not consumed yet.
    pub(super) fn unconsumed(&self) -> impl Iterator<Item = Span> {
        self.spans.iter().filter(|span| span.next < span.end).map(|span| (span.next, span.end))
    }

    /// Commits the events that had arrived by the previous check, because a client that crashes may not have processed
    /// the most recent ones. For a member in this process, consumed events count as arrived unless the member is
    /// stalled.
    pub(super) fn check_progress(&mut self, arrived: Option<u64>, is_waiting: bool, released: &mut Spans) -> Consumed {
        let is_stalled = !std::mem::take(&mut self.was_polled) && !is_waiting;
        if is_stalled {
            self.release_unconsumed(released);
        }

        let arrived = if is_stalled { arrived } else { arrived.or(Some(self.taken_count)) };
        if let Some(arrived) = arrived {
            self.commit_first(self.arrived_count);
            self.arrived_count = arrived;
        }

        std::mem::take(&mut self.consumed)
    }

    /// Gives up the events that the connection has not consumed yet.
    fn release_unconsumed(&mut self, released: &mut Spans) {
        for span in self.spans.iter_mut().filter(|span| span.next < span.end) {
            released.add((span.next, span.end));
            span.end = span.next;
        }

        self.revoke_events();
    }

    /// Records that the first `count` of all consumed events need not be delivered again.
    fn commit_first(&mut self, count: u64) {
        let mut remaining = count.saturating_sub(self.committed_count);
        self.committed_count += remaining;

        while let Some(span) = self.spans.front_mut() {
            let step = remaining.min(span.in_flight());
            span.first_uncommitted += step;
            remaining -= step;
            if span.first_uncommitted < span.end {
                break;
            }

            self.spans.pop_front();
            self.open_index = self.open_index.saturating_sub(1);
        }
    }

    /// Returns the uncommitted events of a leaving member to `position`. Those that it keeps stay reserved for it: its
    /// node may only be reconnecting, or may have learned of a new leader before this node has.
    pub(super) fn end(&mut self, arrived: Option<u64>, leave: Leave, position: &mut Position) -> Consumed {
        if leave == Leave::Clean {
            self.commit_first(arrived.unwrap_or(self.taken_count));
        }

        self.open_index = 0;
        let mut kept = self.kept_count.saturating_sub(self.committed_count);
        for span in self.spans.drain(..) {
            let step = kept.min(span.in_flight());
            kept -= step;

            let first_released = span.first_uncommitted + step;
            position.claim((span.first_uncommitted, first_released));
            position.released.add((first_released, span.end));
        }
        self.revoke_events();

        std::mem::take(&mut self.consumed)
    }
}

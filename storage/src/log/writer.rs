//! The single task that writes the log. It takes all queued commands, writes them as one group, syncs once, and
//! acknowledges them in order. [`sync_lag`](super::sync_lag) decides when it may acknowledge before syncing.
//!
//! It never continues after a failed write or sync, because the disk's content is then uncertain. Every pending and
//! later request gets the error. If a sync of the active segment has failed, the next open truncates that segment at its
//! last synced position. After any other failure, the writer still syncs what it has acknowledged. A full disk is not
//! a failure: the writer uses only [allocated space](super::allocation), and waits if there is none.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use kubemq_runtime::{Clock, Instant, OnFailure};

use super::allocation::{Need, SegmentSpace};
use super::frame::{Frame, GROUP_HEADER_BYTES, Kind};
use super::group::{Command, GroupBuilder, GroupFrame, Item, mark};
use super::hard_state::HardState;
use super::jobs::FileJob;
use super::position::Sampler;
use super::recovery::{ActiveSegment, SYNC_FAILURE_FILE, SyncFailureMarker};
use super::segment::{self, FOOTER_RESERVE_BYTES, Footer, Header, SEGMENT_HEADER_BYTES, SegmentKind};
use super::shared::{LogIndex, Segment, Shared};
use super::spares::SpareSegment;
use super::stats::LogCounters;
use super::sync_lag::{SegmentOffset, SyncLag};
use crate::Error;
use crate::fs::File;

/// After this long without writes, the writer appends a mark that records that everything is synced.
const IDLE_MARK_DELAY: Duration = Duration::from_millis(100);
/// How often the writer asks for a segment while the disk is full.
const ALLOCATION_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// While groups average at most this size, the space ahead of them is filled with zeros first. The first sync of space
/// that was only preallocated also updates file system metadata, which takes longer than writing a small group.
const SMALL_GROUP_BYTES: u64 = 24 << 10;
/// The minimum that is zero-filled at a time. The sync that includes the zeros is slower, the more there are.
pub(super) const ZERO_FILL_BYTES: u64 = 16 << 10;
/// One fill lasts for at least this many average groups, so that most syncs include none.
const GROUPS_PER_ZERO_FILL: u64 = 8;

/// Zeros to pad a write to the end of a page.
static ZERO_PAGE: [u8; 4096] = [0; 4096];

pub(crate) struct LogWriter {
    shared: Arc<Shared>,
    /// The hard state as of the last written group.
    state: HardState,
    sequence: u64,
    /// The sequence number of the last written group that holds more than a mark.
    written_sequence: u64,
    /// The value of `written_sequence` when the last background sync started.
    syncing_sequence: u64,
    active: Option<ActiveSegment>,
    newest: u64,
    items: VecDeque<Item>,
    /// The moving average of the group size.
    average_group_bytes: u64,
    /// When the last group was written, if no mark follows it yet.
    unmarked_since: Option<Instant>,
    sync_lag: SyncLag,
    timer: Option<Timer>,
}

/// A deadline and the future that completes at it.
type Timer = (Instant, Pin<Box<dyn Future<Output = ()> + Send>>);

/// Stops the log's other tasks and rejects later commands, however the writer exits.
struct ShutdownGuard(Arc<Shared>);

impl Drop for ShutdownGuard {
    fn drop(&mut self) {
        // Any callbacks that are dropped here without being called belong to a node that is being torn down.
        drop(self.0.inbox.close(Error::Closed));
        self.0.close_queues();
    }
}

impl LogWriter {
    pub(crate) fn new(shared: Arc<Shared>, recovered: (HardState, u64, Option<ActiveSegment>, u64)) -> Self {
        let (state, sequence, active, newest) = recovered;
        let sync_lag = SyncLag::new(
            shared.options.sync_policy,
            active.as_ref().map_or(SEGMENT_HEADER_BYTES as u64, |active| active.offset),
        );
        // A log without an active segment has no allocated space.
        shared.index.lock().allocation.active = active.as_ref().map(ActiveSegment::space).unwrap_or_default();

        Self {
            shared,
            state,
            sequence,
            written_sequence: 0,
            syncing_sequence: 0,
            active,
            newest,
            items: VecDeque::new(),
            average_group_bytes: 0,
            unmarked_since: None,
            sync_lag,
            timer: None,
        }
    }

    /// Serves the queue until all handles to the log are dropped, the log is closed, or the disk fails.
    pub(crate) async fn run(mut self) {
        let _guard = ShutdownGuard(Arc::clone(&self.shared));
        self.shared.file_jobs.push(FileJob::Refill);
        self.leave_copy_on_write_segment().await;

        let mut commands = Vec::new();
        loop {
            match self.wait(&mut commands).await {
                WakeReason::Commands => self.enqueue(&mut commands),
                WakeReason::Timer => self.on_timer(),
                WakeReason::Synced(synced) => {
                    if let Err(error) = self.on_synced(synced) {
                        return self.fail(error).await;
                    }
                }
                WakeReason::Abandoned => break,
            }

            while !self.items.is_empty() {
                self.restart_write_timer();
                let written = self.write_next_group().await;
                self.shared.write_timer.stop();
                match written {
                    Ok(false) => {}
                    Ok(true) => return,
                    Err(error) => return self.fail(error).await,
                }

                // Commands that arrived in the meantime join the next group.
                self.shared.inbox.take(&mut commands);
                self.enqueue(&mut commands);
            }
        }
    }

    /// Ends a recovered segment that could not be written on a full disk, so that the next group starts a new one.
    async fn leave_copy_on_write_segment(&mut self) {
        let need = Need::Segment(self.shared.options.segment_bytes);
        if let Some(active) = &mut self.active
            && active.file.is_copied_on_write()
            && self.shared.manage_files(|reply| FileJob::Allocate { need, reply }).await.is_ok()
        {
            active.len = active.offset;
            self.shared.index.lock().allocation.active = active.space();
        }
    }

    fn restart_write_timer(&self) {
        self.shared.write_timer.start(self.shared.clock.now());
    }

    fn enqueue(&mut self, commands: &mut Vec<Command>) {
        for command in commands.drain(..) {
            match command {
                Command::Append { entries, bytes, epoch, done } => {
                    self.items.extend(entries.into_iter().map(|entry| Item::Entry(entry, epoch)));
                    self.items.push_back(Item::AppendEnd(bytes));
                    self.items.push_back(Item::Done(done));
                }
                Command::Frame { frame, epoch, done } => {
                    self.items.push_back(Item::Frame(frame, epoch));
                    self.items.push_back(Item::Done(done));
                }
                Command::Close { done } => {
                    if self.unmarked_since.is_some() || !self.items.is_empty() {
                        self.items.push_back(mark());
                    }
                    self.items.push_back(Item::Close(done));
                }
            }
        }
    }

    async fn wait(&mut self, commands: &mut Vec<Command>) -> WakeReason {
        let (shared, sync_lag, timer) = (&self.shared, &mut self.sync_lag, &mut self.timer);
        let due = if sync_lag.has_unsynced_data() {
            sync_lag.next_sync_at()
        } else {
            self.unmarked_since.map(|written| written + IDLE_MARK_DELAY)
        };

        std::future::poll_fn(|cx| {
            match shared.inbox.poll_take(cx, commands) {
                Poll::Ready(true) => return Poll::Ready(WakeReason::Commands),
                Poll::Ready(false) => return Poll::Ready(WakeReason::Abandoned),
                Poll::Pending => {}
            }
            if let Poll::Ready(synced) = sync_lag.poll_synced(cx) {
                return Poll::Ready(WakeReason::Synced(synced));
            }

            let Some(due) = due else { return Poll::Pending };
            // One timer serves many groups. Under load, it is recreated only ten times a second.
            if timer.as_ref().is_none_or(|(until, _)| *until > due) {
                *timer = Some((due, shared.clock.sleep_until(due)));
            }

            let Some((_, sleep)) = timer else { return Poll::Pending };
            ready!(sleep.as_mut().poll(cx));
            *timer = None;
            Poll::Ready(WakeReason::Timer)
        })
        .await
    }

    /// Starts an interval sync or queues an idle mark, if one is due.
    fn on_timer(&mut self) {
        let now = self.shared.clock.now();
        if self.sync_lag.next_sync_at().is_some_and(|due| due <= now) {
            self.start_background_sync();
        } else if self.unmarked_since.is_some_and(|written| now.since(written) >= IDLE_MARK_DELAY)
            && !self.sync_lag.has_unsynced_data()
        {
            self.items.push_back(mark());
        }
    }

    /// Completes and starts interval syncs while the writer is too busy to wait for them.
    fn drive_interval_sync(&mut self, now: Instant) -> Result<(), Error> {
        if let Poll::Ready(synced) = self.sync_lag.poll_synced(&mut Context::from_waker(Waker::noop())) {
            self.on_synced(synced)?;
        }
        if self.sync_lag.next_sync_at().is_some_and(|due| due <= now) {
            self.start_background_sync();
        }
        Ok(())
    }

    /// Starts a background sync of everything written so far, while writing continues.
    fn start_background_sync(&mut self) {
        let Some(active) = &self.active else { return };
        let file = Arc::clone(&active.file);
        let shared = Arc::clone(&self.shared);
        let sync = self.shared.tasks.spawn_thread("log-flush", OnFailure::Log, async move {
            let started = shared.clock.now();
            shared.background_sync_timer.start(started);
            let synced = file.sync_data().await;
            shared.background_sync_timer.stop();
            synced.map(|()| shared.clock.now().since(started))
        });
        self.syncing_sequence = self.written_sequence;
        self.sync_lag.sync_started((active.number, active.offset), sync);
    }

    fn on_synced(&mut self, synced: Result<(Duration, SegmentOffset), Error>) -> Result<(), Error> {
        let (duration, (number, upto)) = synced?;
        self.shared.counters.record_sync(duration);
        if let Some(active) = self.active.as_ref().filter(|active| active.number == number) {
            self.sync_lag.synced_up_to(upto);
            self.record_flushed(self.syncing_sequence);
            self.shared.counters.unsynced.store(self.sync_lag.bytes(active.offset), Ordering::Relaxed);
        }
        Ok(())
    }

    fn record_flushed(&self, sequence: u64) {
        self.shared.flushed_sequence.fetch_max(sequence, Ordering::Release);
    }

    /// Writes one group of queued items. Returns whether the log is now closed.
    async fn write_next_group(&mut self) -> Result<bool, Error> {
        self.check_directory()?;
        if let Some(size) = self.first_size() {
            self.ensure_capacity(size).await?;
        }

        let mut group = self.build_group();
        if !group.is_empty()
            && let Err(error) = self.write(&mut group).await
        {
            // Put the callbacks back in their order, so that `fail` reports the error to each.
            for done in group.close.into_iter().chain(group.callbacks.into_iter().rev()) {
                self.items.push_front(Item::Done(done));
            }
            return Err(error);
        }

        self.shared.index.lock().allocation.record_written(group.appended_bytes);
        for done in group.callbacks {
            done(Ok(()));
        }

        if let Some(active) = &self.active {
            let range = active.offset.saturating_sub(group.bytes)..active.offset;
            self.shared.record_write(active.number, range);
        }

        let Some(close) = group.close else { return Ok(false) };
        self.reject_all(&Error::Closed);
        self.shared.manage_files(|reply| FileJob::RecordFlushed { reply }).await.ok();
        close(Ok(()));
        Ok(true)
    }

    /// Fails if the next start would not find what is written now.
    fn check_directory(&mut self) -> Result<(), Error> {
        let checked = self.active.as_ref().map_or(Ok(()), |active| active.file.check_directory());
        if checked.is_err() {
            // Write no failure marker: it would truncate another log that has this path now.
            self.active = None;
        }
        checked
    }

    fn first_size(&self) -> Option<u64> {
        self.items.iter().find_map(Item::size)
    }

    /// Takes as many queued items as the segment and the group size limit allow.
    fn build_group(&mut self) -> GroupBuilder {
        let mut group = GroupBuilder::new();
        let free = |active: &ActiveSegment| active.space().unused.saturating_sub(GROUP_HEADER_BYTES as u64);
        let capacity = self.active.as_ref().map_or(0, free);

        if self.active.as_ref().is_some_and(|active| active.offset == SEGMENT_HEADER_BYTES as u64) {
            // Every segment starts with a copy of the hard state.
            group.push(Frame::state(&self.state), None);
        }

        let max_bytes = self.shared.options.group_bytes;
        let initial_length = group.length;
        while let Some(item) = self.items.front() {
            let length = group.length + item.size().unwrap_or(0);
            // The first frame is always included, because space was ensured for it.
            if group.length > initial_length && (length > capacity || length > max_bytes) {
                break;
            }

            match self.items.pop_front() {
                Some(Item::Entry(entry, epoch)) => group.push(Frame::entry(&entry), Some(epoch)),
                Some(Item::Frame(frame, epoch)) => group.push(frame, epoch),
                Some(Item::AppendEnd(bytes)) => group.appended_bytes += bytes,
                Some(Item::Done(done)) => group.callbacks.push(done),
                Some(Item::Close(done)) => {
                    group.close = Some(done);
                    break;
                }
                None => break,
            }
        }

        if group.length == initial_length {
            // Only callbacks are queued, so there is nothing to write.
            return GroupBuilder { buffers: Vec::new(), frames: Vec::new(), ..group };
        }

        self.add_committed(&mut group, capacity);
        group
    }

    /// Adds the latest commit index to the group, if the log will contain that entry by then.
    fn add_committed(&self, group: &mut GroupBuilder, capacity: u64) {
        let Some(committed) = self.shared.inbox.committed().filter(|id| Some(*id) != self.state.committed) else {
            return;
        };
        let mut last_id = self.state.last;
        for member in &group.frames {
            match member.frame.header.kind {
                Kind::Entry(_) => last_id = Some(member.frame.header.id),
                // This is rare, and the commit index can wait for the next group.
                Kind::Truncate | Kind::Purge => return,
                _ => {}
            }
        }
        let frame = Frame::new(Kind::Committed, committed, Bytes::new());
        if last_id.is_some_and(|last| last.index >= committed.index) && group.length + frame.size() <= capacity {
            group.push(frame, None);
        }
    }

    async fn write(&mut self, group: &mut GroupBuilder) -> Result<(), Error> {
        let Some(active) = &mut self.active else { return Err(Error::Closed) };
        group.finish(active.number, active.offset, self.sequence, self.sync_lag.synced_offset);

        let mut offset = active.offset;
        if active.offset == SEGMENT_HEADER_BYTES as u64 {
            // Write the segment header and the first group together, so that neither exists without the other.
            let header = Header {
                reused: active.reused,
                kind: SegmentKind::Log,
                number: active.number,
                previous: self.newest,
                first_sequence: self.sequence,
            };
            group.buffers.insert(0, header.encode());
            offset = 0;
        }

        group.bytes = group.buffers.iter().map(|piece| piece.len() as u64).sum();
        let end = offset + group.bytes;
        if active.reused {
            // Pad to a whole page, so that the kernel does not have to read the page's old content.
            group.buffers.push(Bytes::from_static(&ZERO_PAGE).slice(..to_page_end(end)));
        }

        // A moving average, so that one group of unusual size does not decide on zero-filling.
        self.average_group_bytes = (7 * self.average_group_bytes + group.bytes) / 8;
        if self.average_group_bytes <= SMALL_GROUP_BYTES {
            active.zero_fill_after(end, self.average_group_bytes).await?;
        }

        active.file.write_at(offset, &group.buffers).await?;
        let end = active.offset + GROUP_HEADER_BYTES as u64 + group.length;
        if self.sync_lag.may_defer_sync() && !group.needs_sync() {
            let now = self.shared.clock.now();
            if !group.is_only_mark() {
                self.sync_lag.record_write(group.bytes, now);
            }
            self.publish(group, now);
            return self.drive_interval_sync(now);
        }

        let duration = sync_segment(&*active.file, &mut self.sync_lag, &self.shared.clock).await?;
        self.shared.counters.record_sync(duration);
        self.sync_lag.fully_synced(end);
        self.publish(group, self.shared.clock.now());
        self.record_flushed(self.written_sequence);
        Ok(())
    }

    /// Updates the shared index and the watchers after a group was written.
    fn publish(&mut self, group: &mut GroupBuilder, now: Instant) {
        let Some(active) = &mut self.active else { return };
        if active.offset == SEGMENT_HEADER_BYTES as u64 {
            // The segment's header was written with this group, so the next segment can now refer to it.
            self.newest = active.number;
        }

        let start = active.offset + GROUP_HEADER_BYTES as u64;
        active.offset = start + group.length;
        let only_mark = group.is_only_mark();
        if !only_mark {
            self.written_sequence = self.sequence;
        }
        self.sequence += 1;
        self.unmarked_since = (!only_mark).then_some(now);

        let counters = &self.shared.counters;
        LogCounters::add(&counters.groups, 1);
        LogCounters::add(&counters.marks, u64::from(only_mark));
        LogCounters::add(&counters.frames, group.frames.len() as u64);
        LogCounters::add(&counters.bytes, group.bytes);
        counters.unsynced.store(self.sync_lag.bytes(active.offset), Ordering::Relaxed);

        let mut index = self.shared.index.lock();
        let entries = apply_group(&mut self.state, &mut index, active, group, start);
        LogCounters::add(&counters.entries, entries);

        index.state.vote = self.state.vote;
        index.state.node_id = self.state.node_id;
        index.state.snapshot.clone_from(&self.state.snapshot);
        index.state.committed = self.state.committed;
        let has_purged = std::mem::replace(&mut index.durable_purged, self.state.purged) != self.state.purged;

        publish_segment(&self.shared, &mut index, active);

        let synced = index.synced_before;
        index.tail.evict(synced, self.shared.options.tail_cache_bytes);
        drop(index);

        // A purge that has become durable also wakes the watchers, although the value stays the same.
        self.shared.synced_before.send_if_modified(|before| std::mem::replace(before, synced) != synced || has_purged);
    }

    /// Ensures that a group with a frame of `size` bytes fits in the active segment.
    async fn ensure_capacity(&mut self, size: u64) -> Result<(), Error> {
        let group_bytes = GROUP_HEADER_BYTES as u64 + size;
        if self.active.as_ref().is_some_and(|active| group_bytes <= active.space().unused) {
            return Ok(());
        }

        self.seal().await?;
        self.restart_write_timer();

        let len = SEGMENT_HEADER_BYTES as u64 + Frame::state(&self.state).size() + group_bytes;
        let spare = self.wait_for_spare(len).await;
        self.shared.is_waiting_for_space.store(false, Ordering::Relaxed);
        self.activate(spare?);

        self.restart_write_timer();
        Ok(())
    }

    /// Takes the next segment, with a capacity of at least `len`. Waits while the disk is full, unless the log is being
    /// closed.
    async fn wait_for_spare(&mut self, len: u64) -> Result<SpareSegment, Error> {
        let mut commands = Vec::new();
        loop {
            if let Some(spare) = self.shared.index.lock().allocation.take_spare(len) {
                return Ok(spare);
            }

            let need = Need::Segment(len);
            let Err(error) = self.shared.manage_files(|reply| FileJob::Allocate { need, reply }).await else {
                continue;
            };

            self.shared.inbox.take(&mut commands);
            self.enqueue(&mut commands);
            let is_closing = self.items.iter().any(|item| matches!(item, Item::Close(_)));
            if !error.is_disk_full() || is_closing || self.shared.inbox.is_abandoned() {
                return Err(error);
            }

            if !self.shared.is_waiting_for_space.swap(true, Ordering::Relaxed) {
                tracing::error!(%error, "the log has no space left; all writes wait until some is freed");
            }
            self.shared.write_timer.stop();
            self.shared.clock.sleep(ALLOCATION_RETRY_INTERVAL).await;
            self.restart_write_timer();
        }
    }

    /// Seals the active segment by writing its footer.
    async fn seal(&mut self) -> Result<(), Error> {
        let Some(active) = self.active.take() else { return Ok(()) };
        let ActiveSegment { number, file, offset, sampler, path, len, reused, zero_filled } = active;
        let Sampler { samples, range, truncated_from, parts, rows, .. } = sampler;
        let footer = Footer { range, truncated_from, parts, samples, state: self.state.clone(), ..Footer::default() };
        let mut group = footer.to_group(number, &rows);
        let end = group.finish(number, offset, self.sequence, self.sync_lag.synced_offset) + group.length;

        // Keep the position for the sync failure marker, in case the disk fails here.
        let sampler = Sampler::default();
        self.active =
            Some(ActiveSegment { number, file: Arc::clone(&file), path, offset, len, reused, zero_filled, sampler });
        file.write_at(offset, &group.buffers).await?;
        let trailer = segment::trailer(number, offset);
        file.write_at(segment::trailer_at(file.len().await?, end), &[trailer]).await?;
        let duration = sync_segment(&*file, &mut self.sync_lag, &self.shared.clock).await?;
        rows.move_to_footer(segment::directory_offset(&group, offset));

        self.shared.counters.record_sync(duration);
        LogCounters::add(&self.shared.counters.groups, 1);
        LogCounters::add(&self.shared.counters.frames, group.frames.len() as u64);
        LogCounters::add(&self.shared.counters.bytes, end - offset);
        self.sequence += 1;
        self.active = None;
        self.sync_lag = SyncLag::new(self.shared.options.sync_policy, SEGMENT_HEADER_BYTES as u64);
        self.record_flushed(self.written_sequence);

        let mut index = self.shared.index.lock();
        index.allocation.active = SegmentSpace::default();
        if let Some(segment) = index.segments.get_mut(&number) {
            segment.sealed = true;
        }
        Ok(())
    }

    /// Switches to the next, preallocated segment.
    fn activate(&mut self, spare: SpareSegment) {
        let SpareSegment { number, file, path, len, reused } = spare;
        let sampler = Sampler::default();
        self.active = Some(ActiveSegment {
            number,
            file,
            path,
            offset: SEGMENT_HEADER_BYTES as u64,
            len,
            reused,
            zero_filled: 0,
            sampler,
        });
        self.shared.file_jobs.push(FileJob::Refill);
    }

    /// Fails all queued and future commands with `error`.
    fn reject_all(&mut self, error: &Error) {
        let mut commands = self.shared.inbox.close(error.clone());
        self.enqueue(&mut commands);
        for item in self.items.drain(..) {
            if let Item::Done(done) | Item::Close(done) = item {
                done(Err(error.clone()));
            }
        }
    }

    /// Stops the writer permanently after a disk failure.
    async fn fail(mut self, error: Error) {
        tracing::error!(error = %kubemq_runtime::chain(&error), "the log has failed and rejects all writes; the node must stop");
        self.save_or_mark_unsynced_data().await;

        self.shared.failure.send(Some(error.clone()));
        self.reject_all(&error);
        self.shared.tasks.fail("log-writer");
    }

    /// Syncs the groups that were acknowledged early. Once a sync of the active segment has failed, they cannot be
    /// trusted, and are marked for truncation instead.
    async fn save_or_mark_unsynced_data(&mut self) {
        let Some(active) = &self.active else { return };
        if !self.sync_lag.has_failed
            && self.sync_lag.synced_offset < active.offset
            && let Err(error) = sync_segment(&*active.file, &mut self.sync_lag, &self.shared.clock).await
        {
            tracing::error!(error = %kubemq_runtime::chain(&error), "failed to sync the last writes of the log");
        }

        if self.sync_lag.has_failed {
            let offset = if active.offset == SEGMENT_HEADER_BYTES as u64 { 0 } else { self.sync_lag.synced_offset };
            write_failure_marker(&self.shared, SyncFailureMarker { number: active.number, offset }).await;
        }
    }
}

impl ActiveSegment {
    /// Returns the offset up to which groups may be written, so that the footer still fits in the preallocated file.
    /// Half of the footer's reserve is left for what the last group adds to it.
    fn capacity(&self) -> u64 {
        self.len.saturating_sub(self.sampler.footer_bytes().saturating_sub(FOOTER_RESERVE_BYTES / 2))
    }

    fn space(&self) -> SegmentSpace {
        SegmentSpace { len: self.len, unused: self.capacity().saturating_sub(self.offset) }
    }

    /// Zero-fills the space after a group that ends at `end`, unless that has already been done.
    async fn zero_fill_after(&mut self, end: u64, average_group_bytes: u64) -> Result<(), Error> {
        if self.reused || end <= self.zero_filled {
            return Ok(());
        }

        let length = ZERO_FILL_BYTES.max(GROUPS_PER_ZERO_FILL * average_group_bytes);
        let from = end.next_multiple_of(ZERO_PAGE.len() as u64);
        let to = (from + length).next_multiple_of(ZERO_PAGE.len() as u64).min(self.len);
        if from < to {
            self.file.zero_fill(from..to).await?;
            self.zero_filled = to;
        }
        Ok(())
    }
}

/// Syncs the active segment's `file`, after the background sync in progress. Returns how long the new sync took.
async fn sync_segment(file: &dyn File, sync_lag: &mut SyncLag, clock: &Clock) -> Result<Duration, Error> {
    sync_lag.wait_for_sync().await?;

    let started = clock.now();
    let synced = file.sync_data().await;
    sync_lag.has_failed |= synced.is_err();
    synced.map(|()| clock.now().since(started))
}

/// Returns the number of bytes from `offset` to the next page boundary.
fn to_page_end(offset: u64) -> usize {
    usize::try_from(offset.next_multiple_of(ZERO_PAGE.len() as u64) - offset).unwrap_or(0)
}

/// The reason why the writer woke up.
enum WakeReason {
    Commands,
    Timer,
    Synced(Result<(Duration, SegmentOffset), Error>),
    Abandoned,
}

/// Writes a marker file that tells the next open where to truncate the log. If that fails too, the next open rewrites
/// the last group before trusting it.
async fn write_failure_marker(shared: &Shared, marker: SyncFailureMarker) {
    let path = shared.dir.join(SYNC_FAILURE_FILE);
    let written = async {
        let file = shared.disk.create(&path).await?;
        file.write_at(0, &[marker.encode()]).await?;
        file.sync_data().await?;
        shared.disk.sync_dir(&shared.dir).await
    };
    if let Err(error) = written.await {
        tracing::warn!(error = %kubemq_runtime::chain(&error), "failed to write the sync failure marker; the next start will rewrite the last write group instead");
    }
}

/// Applies the frames of a group, which were written from the offset `start` on. Returns how many of them are entries.
fn apply_group(
    state: &mut HardState,
    index: &mut LogIndex,
    active: &mut ActiveSegment,
    group: &GroupBuilder,
    start: u64,
) -> u64 {
    let mut entries = 0;
    for GroupFrame { frame, offset: relative_offset, epoch } in &group.frames {
        entries += u64::from(matches!(frame.header.kind, Kind::Entry(_)));
        let truncated = frame.apply_to(state).unwrap_or_else(|reason| {
            tracing::error!(reason, "cannot decode a frame that was just written");
            None
        });
        active.sampler.record_frame(&mut index.positions, active.number, start + relative_offset, frame, truncated);
        if let Some(truncated) = truncated {
            index.invalidate_read_ahead(truncated);
        }

        if *epoch == Some(index.epoch) {
            // There has been no truncation since, so these are the entries that callers see.
            let before =
                if frame.header.flag || frame.header.kind != Kind::Truncate { frame.header.id.index + 1 } else { 0 };
            index.synced_before = index.synced_before.max(before);
        }
    }
    entries
}

/// Makes the current end of the active segment visible to readers.
fn publish_segment(shared: &Shared, index: &mut LogIndex, active: &ActiveSegment) {
    let number = active.number;
    let end = active.offset;
    let range = active.sampler.range;
    let parts = active.sampler.parts;
    let segment = index.segments.entry(number).or_insert_with(|| Segment {
        number,
        file: shared.files.add(active.path.clone(), &active.file),
        kind: SegmentKind::Log,
        range,
        parts,
        end,
        sealed: false,
        rows: active.sampler.rows.clone(),
    });
    segment.end = end;
    segment.range = range;
    segment.parts = parts;
    index.allocation.active = active.space();
}

//! Tests the log on the in-memory disk, with a single-threaded executor whose clock advances only when all tasks are
//! idle.

use std::collections::BTreeSet;
use std::future::Future;
use std::io;
use std::path::PathBuf;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::future::BoxFuture;
use kubemq_runtime::clock::TimeSource;
use kubemq_runtime::task::{Abort, Spawner};
use kubemq_runtime::{Clock, Instant, Random, Runtime, Tasks, UnixNanos};
use parking_lot::Mutex;

use super::*;
use crate::fs::MemoryDisk;
use crate::{EntryKind, Parts};

mod corruption;
mod crashes;
mod faults;
mod full_disk;
mod lost_end;
mod old_data;
mod open_files;
mod reads;
mod real;
mod segments;
mod writes;
mod zero_fill;

/// A single-threaded executor. When all tasks are waiting, time jumps to the next timer.
#[derive(Clone, Default)]
pub(super) struct TestExecutor(Arc<ExecutorState>);

#[derive(Default)]
struct ExecutorState {
    tasks: Mutex<Vec<TestTask>>,
    timers: Mutex<BTreeSet<u64>>,
    now: AtomicU64,
}

struct TestTask {
    future: BoxFuture<'static, ()>,
    ready: Arc<Ready>,
}

struct Ready(AtomicBool);

impl Wake for Ready {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::SeqCst);
    }
}

impl Spawner for TestExecutor {
    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) -> Box<dyn Abort> {
        self.spawn_thread(name, future).unwrap();
        Box::new(NoAbort)
    }

    fn spawn_thread(&self, _name: &'static str, future: BoxFuture<'static, ()>) -> io::Result<()> {
        let ready = Arc::new(Ready(AtomicBool::new(true)));
        self.0.tasks.lock().push(TestTask { future, ready });
        Ok(())
    }

    fn spawn_blocking(&self, _name: &'static str, work: Box<dyn FnOnce() + Send>) {
        work();
    }
}

struct NoAbort;

impl Abort for NoAbort {
    fn abort(&self) {}
}

struct Sleep {
    executor: TestExecutor,
    until: u64,
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<()> {
        if self.executor.0.now.load(Ordering::SeqCst) >= self.until {
            return Poll::Ready(());
        }
        // All tasks are polled again when time advances, so the waker is not needed.
        self.executor.0.timers.lock().insert(self.until);
        Poll::Pending
    }
}

impl TimeSource for TestExecutor {
    fn now(&self) -> Instant {
        Instant::from_nanos(self.0.now.load(Ordering::SeqCst))
    }

    fn wall(&self) -> UnixNanos {
        UnixNanos(self.0.now.load(Ordering::SeqCst))
    }

    fn sleep_until(&self, deadline: Instant) -> BoxFuture<'static, ()> {
        Box::pin(Sleep { executor: self.clone(), until: deadline.as_nanos() })
    }
}

impl TestExecutor {
    pub(super) fn runtime(&self) -> Runtime {
        Runtime { clock: Clock::new(self.clone()), random: Random::from_seed(0), tasks: Tasks::new(self.clone()) }
    }

    /// Runs all tasks until `main` completes. Panics on a deadlock.
    pub(super) fn run<T>(&self, main: impl Future<Output = T>) -> T {
        let mut main = pin!(main);
        let ready = Arc::new(Ready(AtomicBool::new(true)));
        let waker = Waker::from(Arc::clone(&ready));
        loop {
            let mut worked = false;
            if ready.0.swap(false, Ordering::SeqCst) {
                worked = true;
                if let Poll::Ready(value) = main.as_mut().poll(&mut Context::from_waker(&waker)) {
                    return value;
                }
            }
            worked |= self.poll_tasks();
            if !worked {
                assert!(self.advance_time(&ready), "deadlock: all tasks are waiting");
            }
        }
    }

    /// Runs the tasks until all are waiting, without advancing time.
    pub(super) fn run_until_idle(&self) {
        while self.poll_tasks() {}
    }

    /// Drops all tasks, like a crash.
    pub(super) fn crash(&self) {
        let tasks = std::mem::take(&mut *self.0.tasks.lock());
        drop(tasks);
    }

    pub(super) fn tasks(&self) -> usize {
        self.0.tasks.lock().len()
    }

    fn poll_tasks(&self) -> bool {
        let mut worked = false;
        let tasks = std::mem::take(&mut *self.0.tasks.lock());
        let mut pending = Vec::with_capacity(tasks.len());
        for mut task in tasks {
            if !task.ready.0.swap(false, Ordering::SeqCst) {
                pending.push(task);
                continue;
            }
            worked = true;
            let waker = Waker::from(Arc::clone(&task.ready));
            if task.future.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
                pending.push(task);
            }
        }
        let mut tasks = self.0.tasks.lock();
        pending.append(&mut tasks);
        *tasks = pending;
        worked
    }

    fn advance_time(&self, main: &Ready) -> bool {
        let Some(next) = self.0.timers.lock().pop_first() else { return false };
        self.0.now.fetch_max(next, Ordering::SeqCst);
        main.0.store(true, Ordering::SeqCst);
        for task in self.0.tasks.lock().iter() {
            task.ready.0.store(true, Ordering::SeqCst);
        }
        true
    }
}

pub(super) fn small() -> Options {
    Options { segment_bytes: 2048, tail_cache_bytes: 1024, group_bytes: 1024, ..Options::default() }
}

pub(super) fn dir() -> PathBuf {
    PathBuf::from("data/log/0")
}

pub(super) fn id(term: u64, index: u64) -> LogId {
    LogId { term, node: term % 3 + 1, index }
}

/// Returns an entry whose content is derived from its id. It has two parts, and the second is `size` bytes long.
pub(super) fn entry(term: u64, index: u64, size: usize) -> Entry {
    let mut parts = Parts::builder();
    parts.push(format!("{term}/{index}").as_bytes());
    parts.push(&vec![u8::try_from((term * 31 + index) % 251).unwrap(); size]);
    Entry { id: id(term, index), time: index * 1000, kind: EntryKind::Normal, parts: parts.finish() }
}

pub(super) fn entries(term: u64, indexes: std::ops::Range<u64>, size: usize) -> Vec<Entry> {
    indexes.map(|index| entry(term, index, size)).collect()
}

impl Log {
    /// Appends the entries and waits until they are on disk.
    pub(super) async fn append_synced(&self, entries: Vec<Entry>) -> Result<(), Error> {
        let (done, result) = callback();
        self.append(entries, done);
        result.await.unwrap_or(Err(Error::Closed))
    }

    pub(super) async fn read_parts(&self, entry: u64, parts: std::ops::Range<u16>) -> Result<PartsRead, Error> {
        self.read_ranges(&[PartSpan { entry, parts }]).await.remove(0)
    }

    /// Clears the read-ahead cache, so that the next read goes to the disk.
    pub(super) fn clear_read_ahead(&self) {
        self.0.shared.index.lock().invalidate_read_ahead(0);
    }

    /// Returns all entries above the purge point.
    pub(super) async fn all(&self) -> Result<Vec<Entry>, Error> {
        let state = self.state();
        let from = state.purged.map_or(1, |purged| purged.index + 1);
        match state.last {
            Some(last) if last.index >= from => self.entries(from, last.index + 1, u64::MAX).await,
            _ => Ok(Vec::new()),
        }
    }
}

/// An executor with a log on an in-memory disk.
pub(super) struct Fixture {
    pub(super) executor: TestExecutor,
    pub(super) disk: MemoryDisk,
    pub(super) log: Log,
}

impl Fixture {
    pub(super) fn new(options: Options) -> Self {
        Self::on(MemoryDisk::new(), options)
    }

    pub(super) fn on(disk: MemoryDisk, options: Options) -> Self {
        Self::try_on(disk, options).unwrap()
    }

    pub(super) fn try_on(disk: MemoryDisk, options: Options) -> Result<Self, Error> {
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let (executor, log) = open(shared, options)?;
        Ok(Self { executor, disk, log })
    }

    pub(super) fn run<T>(&self, main: impl Future<Output = T>) -> T {
        self.executor.run(main)
    }

    pub(super) fn has_part(&self, entry: u64, part: u16) -> bool {
        let locations = self.run(self.log.locate(vec![PartSpan { entry, parts: part..part + 1 }])).unwrap();
        locations[0].holder != Holder::None
    }

    /// Runs the log's periodic work.
    pub(super) fn tick(&self) {
        self.log.check_disk_space();
        self.executor.run_until_idle();
    }

    /// Returns the numbers of the segment files, including the spares.
    pub(super) fn segment_files(&self) -> Vec<u64> {
        let names = self.run(Disk::list(&self.disk, &dir())).unwrap();
        names.iter().filter_map(|name| segment::number(name)).collect()
    }

    /// Simulates a process crash and reopens the log.
    pub(super) fn restart(self, options: Options) -> Self {
        self.disk.fence();
        self.executor.crash();
        Self::on(self.disk.process_crash(), options)
    }
}

/// Purges the log up to `last` and removes every removable segment.
pub(super) fn purge_and_remove(fixture: &Fixture, last: u64) {
    fixture.log.applied(last);
    fixture.run(fixture.log.purge(id(1, last))).unwrap();
    let mut segments = fixture.log.segments();
    segments.retain(|info| info.sealed && info.last.is_none_or(|it| it <= last));
    fixture.run(fixture.log.remove_segments(segments)).unwrap();
}

pub(super) fn open(disk: Arc<dyn Disk>, options: Options) -> Result<(TestExecutor, Log), Error> {
    let executor = TestExecutor::default();
    let runtime = executor.runtime();
    let log = executor.run(Log::open(disk, dir(), options, &runtime))?;
    Ok((executor, log))
}

//! Tests that the next segment is zero-filled in the background, and that this never touches a group.

use std::io::ErrorKind;
use std::time::Duration;

use super::*;
use crate::fs::faulty::{Call, Fault, Operation};
use crate::fs::{FaultyDisk, RealDisk};
use crate::log::next_segment::STEP_BYTES;
use crate::log::writer::ZERO_FILL_BYTES;

const SEGMENT_BYTES: u64 = 2 * STEP_BYTES;
const SMALL_BYTES: usize = 16 << 10;

fn options() -> Options {
    Options { segment_bytes: SEGMENT_BYTES, ..Options::default() }
}

/// Appends one entry at a time until the log has reached `offset` in its `nth` segment, counted from 1.
async fn append_until(log: &Log, entry_bytes: usize, nth: usize, offset: u64) -> Result<(), Error> {
    loop {
        let segments = log.segments();
        if (segments.len(), segments.last().map_or(0, |last| last.bytes)) >= (nth, offset) {
            return Ok(());
        }

        let index = log.state().last.map_or(1, |last| last.index + 1);
        log.append_synced(entries(1, index..index + 1, entry_bytes)).await?;
    }
}

/// Opens a log whose second segment has this fault in the first call of an operation after `skipped` others.
fn with_fault(
    inner: Arc<dyn Disk>,
    dir: PathBuf,
    operation: Operation,
    skipped: u64,
    fault: Fault,
) -> (TestExecutor, Log) {
    let second = segment::path(&dir, 2);
    let calls = AtomicU64::new(0);
    let decide = move |call: &Call<'_>| {
        let is_match = call.operation == operation && call.path == second;
        if is_match && calls.fetch_add(1, Ordering::SeqCst) == skipped { fault } else { Fault::None }
    };

    let executor = TestExecutor::default();
    let runtime = executor.runtime();
    let disk = Arc::new(FaultyDisk::new(inner, runtime.clock.clone(), decide));
    let log = executor.run(Log::open(disk, dir, options(), &runtime)).unwrap();
    (executor, log)
}

#[test]
fn the_writer_fills_only_the_first_segment() {
    let fixture = Fixture::new(options());
    let zero_fills_until = |nth, offset| {
        let before = fixture.disk.counters().zero_fills;
        fixture.run(append_until(&fixture.log, SMALL_BYTES, nth, offset)).unwrap();
        fixture.disk.counters().zero_fills - before
    };

    assert!(zero_fills_until(2, 0) > SEGMENT_BYTES / ZERO_FILL_BYTES / 2);
    assert_eq!(zero_fills_until(2, SEGMENT_BYTES / 3), 0);
    assert_eq!(zero_fills_until(3, SEGMENT_BYTES / 3), SEGMENT_BYTES / STEP_BYTES);
}

#[test]
fn an_idle_log_does_not_go_on_filling() {
    let fixture = Fixture::new(options());
    let clock = fixture.executor.runtime().clock;
    fixture.run(append_until(&fixture.log, SMALL_BYTES, 1, SEGMENT_BYTES * 5 / 8)).unwrap();
    fixture.run(clock.sleep(Duration::from_secs(1)));

    let counters = fixture.disk.counters();
    fixture.run(clock.sleep(Duration::from_secs(60)));
    assert_eq!(fixture.disk.counters(), counters);
}

#[test]
fn nothing_is_filled_for_large_groups() {
    let fixture = Fixture::new(options());
    fixture.run(append_until(&fixture.log, 256 << 10, 3, 0)).unwrap();
    assert_eq!(fixture.disk.counters().zero_fills, 0);
}

#[test]
fn a_slow_step_delays_only_the_switch_and_overwrites_nothing() {
    const DELAY: Duration = Duration::from_secs(60);

    // Only a real file loses its content to `zero_fill`.
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("log");
    let (executor, log) = with_fault(Arc::new(RealDisk), dir.clone(), Operation::Write, 0, Fault::Delay(DELAY));
    let runtime = executor.runtime();
    let start = runtime.clock.now();

    executor.run(append_until(&log, SMALL_BYTES, 1, SEGMENT_BYTES * 7 / 8)).unwrap();
    assert!(runtime.clock.now().since(start) < DELAY);
    executor.run(append_until(&log, SMALL_BYTES, 2, SEGMENT_BYTES / 8)).unwrap();
    assert!(runtime.clock.now().since(start) >= DELAY);

    executor.run(runtime.clock.sleep(2 * DELAY));
    let last = log.state().last.unwrap().index;
    executor.run(log.close()).unwrap();
    drop(log);
    executor.run_until_idle();
    let log = executor.run(Log::open(Arc::new(RealDisk), dir, options(), &runtime)).unwrap();
    assert!(executor.run(log.all()).unwrap() == entries(1, 1..last + 1, SMALL_BYTES));
}

#[test]
fn a_failed_step_stops_the_log_and_loses_nothing() {
    // The first sync of a segment is that of its preallocation.
    for (operation, skipped, error) in
        [(Operation::Write, 0, ErrorKind::Other), (Operation::Sync, 1, ErrorKind::StorageFull)]
    {
        let disk = MemoryDisk::new();
        let (executor, log) = with_fault(Arc::new(disk.clone()), dir(), operation, skipped, Fault::Fail(error));
        executor.run(append_until(&log, SMALL_BYTES, 1, SEGMENT_BYTES * 3 / 4)).unwrap_err();

        let acknowledged = log.state().synced_index;
        let recovered = Fixture::on(disk.power_loss(&Random::from_seed(1)), options());
        assert_eq!(recovered.log.state().last, Some(id(1, acknowledged)), "{operation:?}");
    }
}

#[test]
fn a_step_on_a_full_disk_leaves_the_filling_to_the_writer() {
    let full = Fault::Fail(ErrorKind::StorageFull);
    let (executor, log) = with_fault(Arc::new(MemoryDisk::new()), dir(), Operation::Write, 0, full);
    executor.run(append_until(&log, SMALL_BYTES, 2, SEGMENT_BYTES / 8)).unwrap();
}

#[test]
fn acknowledged_entries_survive_a_power_loss_while_a_segment_is_filled_or_in_use() {
    let fixture = Fixture::new(options());
    for (nth, offset) in [(1, SEGMENT_BYTES * 5 / 8), (2, 0), (2, SEGMENT_BYTES * 5 / 8)] {
        fixture.run(append_until(&fixture.log, SMALL_BYTES, nth, offset)).unwrap();
        let last = fixture.log.state().last.unwrap().index;

        let recovered = Fixture::on(fixture.disk.power_loss(&Random::from_seed(last)), options());
        assert!(recovered.run(recovered.log.all()).unwrap() == entries(1, 1..last + 1, SMALL_BYTES), "{nth}, {offset}");
    }
}

//! Tests with more segments than the open file limit, and with no file descriptor available when one is needed.

use std::time::Duration;

use super::*;
use crate::fs::FaultyDisk;
use crate::fs::faulty::{Fault, Operation};
use crate::log::files::MAX_OPEN_FILES;

/// Files that are open in addition to the cache: the active segment, the spares, `flushed`, and one that is being read.
const EXTRA_OPEN_FILES: usize = 3 + spares::SPARE_SEGMENTS;

/// This many entries fill more segments than may be open.
const ENTRY_COUNT: u64 = 1000;

#[test]
fn a_long_log_is_fully_readable_with_few_open_files() {
    let disk = MemoryDisk::new();
    disk.set_max_open_files(MAX_OPEN_FILES + EXTRA_OPEN_FILES);
    let mut fixture = Fixture::on(disk, small());
    fixture.run(fixture.log.append_synced(entries(1, 1..ENTRY_COUNT, 200))).unwrap();
    fixture.log.applied(ENTRY_COUNT);
    for _ in 0..2 {
        let segments = fixture.log.segments().len();
        assert!(segments > 3 * MAX_OPEN_FILES, "{segments}");
        for index in (1..ENTRY_COUNT).map(|index| 1 + index * 389 % (ENTRY_COUNT - 1)) {
            fixture.log.clear_read_ahead();
            let read = fixture.run(fixture.log.read_part(index, 0)).unwrap();
            assert_eq!(read.bytes, format!("1/{index}"));
        }
        assert_eq!(fixture.run(fixture.log.all()).unwrap(), entries(1, 1..ENTRY_COUNT, 200));
        fixture = fixture.restart(small());
    }
}

#[test]
fn a_segment_is_used_up_while_no_other_file_can_be_opened() {
    let fixture = Fixture::new(small());
    let mut acknowledged = 0;
    let mut fill_until = |segments: usize| {
        while fixture.log.segments().len() < segments {
            fixture.run(fixture.log.append_synced(entries(1, acknowledged + 1..acknowledged + 2, 100)))?;
            acknowledged += 1;
        }
        fixture.executor.run_until_idle();
        Ok::<_, Error>(acknowledged)
    };
    fill_until(1).unwrap();
    // The next segment is already open, but the one after it cannot be opened.
    fixture.disk.set_max_open_files(0);
    fill_until(2).unwrap();
    fixture.disk.set_max_open_files(usize::MAX);
    fixture.log.check_disk_space();
    fixture.executor.run_until_idle();
    // That segment was opened as soon as possible, rather than when it was needed.
    fixture.disk.set_max_open_files(0);
    let last = fill_until(3).unwrap();
    let error = fill_until(4).unwrap_err();
    assert!(error.is_out_of_files(), "{error}");
    let disk = fixture.disk.process_crash();
    disk.set_max_open_files(usize::MAX);
    let reopened = Fixture::on(disk, small());
    let kept = reopened.run(reopened.log.all()).unwrap();
    assert!(kept.len() as u64 > last + 5, "the last segment was used up: {last}, {}", kept.len());
    assert_eq!(kept, entries(1, 1..kept.len() as u64 + 1, 100));
}

#[test]
fn a_segment_file_is_removed_only_after_its_reads_finish() {
    let (disk, delay_opens) = (MemoryDisk::new(), Arc::new(AtomicBool::new(false)));
    let (executor, should_delay) = (TestExecutor::default(), Arc::clone(&delay_opens));
    let runtime = executor.runtime();
    let faulty = FaultyDisk::new(Arc::new(disk.clone()), runtime.clock.clone(), move |call| {
        let is_open = call.operation == Operation::Open && should_delay.load(Ordering::SeqCst);
        if is_open { Fault::Delay(Duration::from_millis(1)) } else { Fault::None }
    });
    let log = executor.run(Log::open(Arc::new(faulty), dir(), small(), &runtime)).unwrap();
    executor.run(log.append_synced(entries(1, 1..60, 200))).unwrap();
    log.applied(59);
    executor.run(log.purge(id(1, 59))).unwrap();
    let first = log.segments()[0];
    log.0.shared.files.close_idle();
    delay_opens.store(true, Ordering::SeqCst);
    let (read, removed) =
        executor.run(async { futures_util::future::join(log.read_part(1, 0), log.remove_segments(vec![first])).await });
    assert_eq!(read.unwrap().bytes, "1/1");
    removed.unwrap();
    assert!(log.segments().iter().all(|segment| segment.number != first.number));
    let file_exists = || {
        executor.run(Disk::list(&disk, &dir())).unwrap().iter().any(|name| segment::number(name) == Some(first.number))
    };
    assert!(file_exists(), "the file is kept because it was being read during the removal");
    log.check_disk_space();
    executor.run_until_idle();
    assert!(!file_exists());
}

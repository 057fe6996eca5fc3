//! Tests with disks that fail, write partially, are slow, fake syncs or flip bits. Each fault is detected, contained
//! and reported with a specific error.

use std::io::ErrorKind;
use std::time::Duration;

use super::*;
use crate::fs::FaultyDisk;
use crate::fs::faulty::{Call, Fault, Operation};

/// Opens a log with a new executor, on a disk whose faults `decide` chooses.
fn faulty(
    inner: &MemoryDisk,
    decide: impl Fn(&Call<'_>) -> Fault + Send + Sync + 'static,
) -> (TestExecutor, Result<Log, Error>) {
    let executor = TestExecutor::default();
    let runtime = executor.runtime();
    let disk: Arc<dyn Disk> = Arc::new(FaultyDisk::new(Arc::new(inner.clone()), runtime.clock.clone(), decide));
    let log = executor.run(Log::open(disk, dir(), small(), &runtime));
    (executor, log)
}

/// Injects `fault` into the nth call that matches `is_target`.
fn nth(
    n: u64,
    fault: Fault,
    is_target: impl Fn(&Call<'_>) -> bool + Send + Sync,
) -> impl Fn(&Call<'_>) -> Fault + Send + Sync {
    let count = AtomicU64::new(0);
    move |call| {
        if is_target(call) && count.fetch_add(1, Ordering::SeqCst) == n { fault } else { Fault::None }
    }
}

/// How far a scripted run got, and the error that ended it.
struct Outcome {
    acknowledged: u64,
    requested: u64,
    error: Option<Error>,
}

/// Appends, votes and reads until something fails.
fn script(executor: &TestExecutor, log: &Log) -> Outcome {
    let mut outcome = Outcome { acknowledged: 0, requested: 0, error: None };
    let result = executor.run(async {
        for index in 1..30 {
            outcome.requested = index;
            log.append_synced(entries(1, index..index + 1, 150)).await?;
            outcome.acknowledged = index;
            log.applied(index);
            log.save_vote(Vote { term: index, node: 1, committed: false }).await?;
            if index % 10 == 0 {
                assert_eq!(log.read_part(index / 2, 0).await?.bytes, format!("1/{}", index / 2));
            }
        }
        Ok(())
    });
    outcome.error = result.err();
    outcome
}

/// Recovers a crashed disk and checks that it has everything that was acknowledged and nothing that was never
/// requested.
fn assert_kept(disk: MemoryDisk, outcome: &Outcome, case: &str) {
    let fixture = Fixture::try_on(disk, small()).unwrap_or_else(|error| panic!("{case}: {error}"));
    let last = fixture.log.state().last.map_or(0, |last| last.index);
    assert!((outcome.acknowledged..=outcome.requested).contains(&last), "{case}: {last}");
    assert!(fixture.log.state().vote.term >= outcome.acknowledged.saturating_sub(1), "{case}");
    assert_eq!(fixture.run(fixture.log.all()).unwrap(), entries(1, 1..last + 1, 150), "{case}");
}

#[test]
fn any_failed_call_loses_no_acknowledged_write_and_stops_further_writes() {
    let kinds = [Fault::Fail(ErrorKind::Other), Fault::Short];
    let (mut injected, mut failed) = (0, 0);
    for fault in kinds {
        for n in 0.. {
            let disk = MemoryDisk::new();
            let counted = Arc::new(AtomicU64::new(0));
            let read = Arc::new(AtomicBool::new(false));
            let (count, is_read) = (Arc::clone(&counted), Arc::clone(&read));
            let decide = nth(n, fault, move |call| {
                if count.fetch_add(1, Ordering::SeqCst) == n {
                    is_read.store(call.operation == Operation::Read, Ordering::SeqCst);
                }
                true
            });
            let case = format!("{fault:?} at call {n}");
            let (executor, log) = faulty(&disk, decide);
            let Ok(log) = log else {
                injected += 1;
                assert_kept(disk.process_crash(), &Outcome { acknowledged: 0, requested: 0, error: None }, &case);
                continue;
            };
            let outcome = script(&executor, &log);
            if counted.load(Ordering::SeqCst) <= n {
                break;
            }
            injected += 1;
            if let Some(error) = &outcome.error {
                // A failed read affects only its caller. Any other failure stops the log.
                assert_eq!(log.state().failed, !read.load(Ordering::SeqCst), "{case}: {error}");
                if log.state().failed {
                    failed += 1;
                    let later =
                        executor.run(log.append_synced(entries(1, outcome.requested + 1..outcome.requested + 2, 1)));
                    assert!(later.is_err(), "{case}: a write was acknowledged after a failure");
                    assert!(log.failure().borrow().is_some());
                }
            }
            let random = Random::from_seed(n);
            executor.crash();
            assert_kept(disk.process_crash(), &outcome, &case);
            assert_kept(disk.power_loss(&random), &outcome, &case);
        }
    }
    assert!(injected > 200 && failed > 100, "{injected} faults injected, {failed} logs failed");
}

fn is_segment_sync(call: &Call<'_>) -> bool {
    call.operation == Operation::Sync && call.path.extension().is_some_and(|extension| extension == "seg")
}

#[test]
fn after_a_failed_sync_nothing_is_written_and_the_next_open_truncates_there() {
    // A segment's first sync is for its preallocation, and the second is for its first group.
    for n in [4, 5, 7, 11] {
        let disk = MemoryDisk::new();
        let (executor, log) = faulty(&disk, nth(n, Fault::Fail(ErrorKind::Other), is_segment_sync));
        let log = log.unwrap();
        let outcome = script(&executor, &log);
        assert!(matches!(outcome.error, Some(Error::Disk { .. })), "{n}");
        let before = disk.counters();
        for _ in 0..3 {
            assert!(executor.run(log.save_vote(Vote::default())).is_err());
            assert!(
                executor.run(log.append_synced(entries(1, outcome.requested + 1..outcome.requested + 2, 1))).is_err()
            );
            assert!(executor.run(log.synced(outcome.requested + 1)).is_err());
        }
        assert!(executor.run(log.close()).is_err());
        assert_eq!(disk.counters(), before, "nothing is written after the failure");
        executor.crash();
        // Open twice: the truncated data must not reappear once the sync failure marker is gone.
        let fixture = Fixture::on(disk.process_crash(), small()).restart(small());
        let state = fixture.log.state();
        let votes = state.vote.term;
        // Entries and votes alternate. Exactly the acknowledged ones remain.
        assert_eq!(state.last.map_or(0, |last| last.index), outcome.acknowledged, "{n}");
        assert!(votes == outcome.acknowledged || votes + 1 == outcome.acknowledged, "{n}: {votes}");
        let next = outcome.acknowledged + 1;
        fixture.run(fixture.log.append_synced(entries(1, next..next + 3, 150))).unwrap();
        let fixture = Fixture::on(fixture.disk.power_loss(&Random::from_seed(n)), small());
        assert_eq!(fixture.run(fixture.log.all()).unwrap(), entries(1, 1..next + 3, 150));
    }
}

#[test]
fn data_recovered_after_a_failed_sync_is_durable_even_without_the_marker() {
    let mut unacknowledged_entries = 0;
    for n in 4..16 {
        let disk = MemoryDisk::new();
        let sync = nth(n, Fault::Fail(ErrorKind::Other), is_segment_sync);
        let (executor, log) = faulty(&disk, move |call| {
            let is_marker = call.path.ends_with(recovery::SYNC_FAILURE_FILE) && call.operation == Operation::Create;
            if is_marker { Fault::Fail(ErrorKind::Other) } else { sync(call) }
        });
        let outcome = script(&executor, &log.unwrap());
        assert!(outcome.error.is_some());
        // The pages of the failed sync are now marked clean but are not on disk.
        for name in executor.run(Disk::list(&disk, &dir())).unwrap() {
            disk.mark_unsynced_clean(&dir().join(name));
        }
        executor.crash();
        let fixture = Fixture::on(disk.process_crash(), small());
        let (recovered, vote) = (fixture.run(fixture.log.all()).unwrap(), fixture.log.state().vote);
        unacknowledged_entries += recovered.len() as u64 - outcome.acknowledged;
        let lost = Fixture::on(fixture.disk.power_loss(&Random::from_seed(n)), small());
        assert_eq!((lost.run(lost.log.all()).unwrap(), lost.log.state().vote), (recovered, vote), "{n}");
    }
    assert!(unacknowledged_entries > 2, "the page cache holds entries whose sync failed: {unacknowledged_entries}");
}

#[test]
fn with_interval_syncing_only_a_failed_sync_of_the_active_segment_loses_acknowledged_entries() {
    let options = Options { sync_policy: SyncPolicy::Interval(Duration::from_secs(3600)), ..small() };
    let mut kept = 0;
    let mut marked = 0;

    for n in 0..80 {
        let memory = MemoryDisk::new();
        let executor = TestExecutor::default();
        let runtime = executor.runtime();
        let fault = nth(n, Fault::Fail(ErrorKind::Other), |call| call.operation != Operation::Read);
        let was_sync = Arc::new(AtomicBool::new(false));
        let is_sync = Arc::clone(&was_sync);
        let decide = move |call: &Call<'_>| {
            let fault = fault(call);
            is_sync.fetch_or(matches!(fault, Fault::Fail(_)) && is_segment_sync(call), Ordering::SeqCst);
            fault
        };
        let disk: Arc<dyn Disk> = Arc::new(FaultyDisk::new(Arc::new(memory.clone()), runtime.clock.clone(), decide));
        let Ok(log) = executor.run(Log::open(Arc::clone(&disk), dir(), options, &runtime)) else { continue };

        let append = |index: &u64| executor.run(log.append_synced(entries(1, *index..index + 1, 150))).is_ok();
        let acknowledged = (1..100).take_while(append).last().unwrap_or(0);
        if !log.state().failed {
            continue;
        }
        if executor.run(crate::log::has_failed_sync(&disk, &dir())).unwrap() {
            assert!(was_sync.load(Ordering::SeqCst), "call {n}");
            marked += 1;
            continue;
        }

        executor.crash();
        let recovered = Fixture::on(memory.power_loss(&Random::from_seed(n)), options);
        assert!(recovered.log.state().last.map_or(0, |last| last.index) >= acknowledged, "call {n}");
        kept += 1;
    }

    assert!(kept > 20, "{kept}");
    assert!(marked > 0);
}

#[test]
fn appends_to_a_slow_disk_are_acknowledged_in_order() {
    let disk = MemoryDisk::new();
    let random = Random::from_seed(1);
    let (executor, log) = faulty(&disk, move |_| Fault::Delay(Duration::from_micros(random.below(50_000))));
    let log = log.unwrap();
    let callbacks = Arc::new(Mutex::new(Vec::new()));
    for index in 1..40 {
        let callbacks = Arc::clone(&callbacks);
        let done = Box::new(move |result: Result<(), Error>| callbacks.lock().push((index, result.is_ok())));
        log.append(entries(1, index..index + 1, 200), done);
        if index % 7 == 0 {
            executor.run(log.synced(index)).unwrap();
        }
    }
    executor.run(log.synced(39)).unwrap();
    assert_eq!(*callbacks.lock(), (1..40).map(|index| (index, true)).collect::<Vec<_>>());
    assert!(log.stats().fdatasync_latency.buckets[10..].iter().sum::<u64>() > 0);
}

#[test]
fn a_faked_sync_is_detected_if_a_later_group_survived() {
    let (mut detected, mut shorter) = (0, 0);
    for seed in 0..300 {
        let disk = MemoryDisk::new();
        let lying = Arc::new(AtomicBool::new(false));
        let lies = Arc::clone(&lying);
        let (executor, log) = faulty(&disk, move |call| {
            if lies.load(Ordering::SeqCst) && call.operation == Operation::Sync { Fault::SkipSync } else { Fault::None }
        });
        let log = log.unwrap();
        executor.run(log.append_synced(entries(1, 1..4, 60))).unwrap();
        lying.store(true, Ordering::SeqCst);
        for index in 4..9 {
            executor.run(log.append_synced(entries(1, index..index + 1, 60))).unwrap();
        }
        executor.crash();
        match Fixture::try_on(disk.power_loss(&Random::from_seed(seed)), small()) {
            Err(Error::Corrupt { path, reason: what, .. }) => {
                assert!(path.starts_with(dir()) && what.contains("had been synced"), "{what}");
                detected += 1;
            }
            Err(error) => panic!("{error}"),
            Ok(fixture) => {
                // No later group survived to reveal the loss, but the recovered entries are still a prefix.
                let found = fixture.run(fixture.log.all()).unwrap();
                assert!(found.len() >= 3);
                assert_eq!(found, entries(1, 1..found.len() as u64 + 1, 60));
                shorter += 1;
            }
        }
    }
    assert!(detected > 30 && shorter > 30, "{detected} detected, {shorter} without a later group");
}

#[test]
fn a_bit_flip_during_a_read_is_reported_and_the_next_read_succeeds() {
    let disk = MemoryDisk::new();
    let flipping = Arc::new(AtomicU64::new(u64::MAX));
    let bit = Arc::clone(&flipping);
    let (executor, log) = faulty(&disk, move |call| match bit.load(Ordering::SeqCst) {
        u64::MAX => Fault::None,
        _ if call.operation != Operation::Read => Fault::None,
        bit => Fault::FlipBit(bit),
    });
    let log = log.unwrap();
    executor.run(log.append_synced(entries(1, 1..20, 100))).unwrap();
    log.applied(19);
    assert!(log.cached_part(3, 1).is_none());
    let mut detected = 0;
    for bit in 0..400 * 8 {
        // Clear the read-ahead cache, so that every read goes to the disk.
        log.0.shared.index.lock().invalidate_read_ahead(0);
        flipping.store(bit, Ordering::SeqCst);
        match executor.run(log.read_part(3, 1)) {
            Ok(read) => assert_eq!(Some(read.bytes), entry(1, 3, 100).parts.get(1)),
            Err(error) => {
                assert!(error.is_corruption() && error.to_string().contains(".seg is corrupt at byte"), "{error}");
                detected += 1;
            }
        }
        flipping.store(u64::MAX, Ordering::SeqCst);
        log.0.shared.index.lock().invalidate_read_ahead(0);
        assert!(executor.run(log.read_part(3, 1)).is_ok());
    }
    assert!(detected > 500, "{detected}");
    assert!(!log.state().failed, "a failed read does not stop the log");
}

#[test]
fn a_bad_sector_is_reported_as_corruption_by_reads_and_by_scrubbing() {
    let fault = Arc::new(parking_lot::Mutex::new(Fault::None));
    let of_reads = Arc::clone(&fault);
    let decide = move |call: &Call<'_>| if call.operation == Operation::Read { *of_reads.lock() } else { Fault::None };
    let (executor, log) = faulty(&MemoryDisk::new(), decide);
    let log = log.unwrap();
    for index in 1..40 {
        executor.run(log.append_synced(entries(1, index..index + 1, 100))).unwrap();
    }
    log.applied(39);
    *fault.lock() = Fault::BadSector;
    assert!(executor.run(log.read_part(3, 1)).is_err_and(|error| error.is_corruption()));
    let segment = *log.corrupt_segments().borrow().first().unwrap();
    let scrubbed = executor.run(log.scrub(crate::log::ScrubCursor::start_of(segment), 1 << 20)).unwrap();
    assert_eq!(scrubbed.corruptions.len(), 1);
    assert!(scrubbed.next.is_none());
}

/// Writes several segments, and returns a disk on which one byte near the end of the first one is unreadable.
fn with_a_bad_sector(executor: &TestExecutor) -> (Log, Arc<dyn Disk>) {
    let runtime = executor.runtime();
    let decide = |call: &Call<'_>| {
        let is_first = call.path == crate::log::segment::path(&dir(), 1);
        if is_first { Fault::BadByte(50_000) } else { Fault::None }
    };
    let disk: Arc<dyn Disk> = Arc::new(FaultyDisk::new(Arc::new(MemoryDisk::new()), runtime.clock.clone(), decide));
    let options = Options { segment_bytes: 64 << 10, ..small() };
    let log = executor.run(Log::open(Arc::clone(&disk), dir(), options, &runtime)).unwrap();
    for index in 1..=100 {
        executor.run(log.append_synced(entries(1, index..index + 1, 1000))).unwrap();
    }
    log.applied(100);
    (log, disk)
}

#[test]
fn a_bad_sector_does_not_hide_the_entries_before_it() {
    let executor = TestExecutor::default();
    let (log, _) = with_a_bad_sector(&executor);
    for index in 1..=30 {
        assert_eq!(executor.run(log.read_part(index, 1)).unwrap().bytes.len(), 1000);
    }
    assert!((31..=60).any(|index| executor.run(log.read_part(index, 1)).is_err_and(|error| error.is_corruption())));
}

#[test]
fn a_bad_sector_in_a_sealed_segment_does_not_prevent_a_start() {
    let fixture = Fixture::new(small());
    for index in 1..40 {
        fixture.run(fixture.log.append_synced(entries(1, index..index + 1, 100))).unwrap();
    }
    fixture.disk.fence();
    fixture.executor.crash();
    let first = crate::log::segment::path(&dir(), 1);
    let decide = move |call: &Call<'_>| if call.path == first { Fault::BadByte(700) } else { Fault::None };
    let (_executor, log) = faulty(&fixture.disk.process_crash(), decide);
    assert_eq!(log.unwrap().state().last, Some(id(1, 39)));
}

#[test]
fn the_entries_around_a_bad_sector_are_salvaged() {
    let executor = TestExecutor::default();
    let (_log, disk) = with_a_bad_sector(&executor);
    let mut salvage = executor.run(Salvage::open(disk, &dir())).unwrap();
    assert!(salvage.report().findings.iter().any(|finding| finding.reason.contains("the disk cannot read")));
    let salvaged = (1..=100).filter(|index| executor.run(salvage.part(*index, 1)).is_ok()).count();
    assert!((94..100).contains(&salvaged), "{salvaged}");
}

#[test]
fn a_sector_that_fails_after_the_scan_costs_only_its_entries() {
    let fault = Arc::new(parking_lot::Mutex::new(Fault::None));
    let current = Arc::clone(&fault);
    let executor = TestExecutor::default();
    let runtime = executor.runtime();
    let decide = move |_: &Call<'_>| *current.lock();
    let disk: Arc<dyn Disk> = Arc::new(FaultyDisk::new(Arc::new(MemoryDisk::new()), runtime.clock.clone(), decide));
    let options = Options { segment_bytes: 1 << 20, ..small() };
    let log = executor.run(Log::open(Arc::clone(&disk), dir(), options, &runtime)).unwrap();
    for index in 1..=100 {
        executor.run(log.append_synced(entries(1, index..index + 1, 1000))).unwrap();
    }
    let mut salvage = executor.run(Salvage::open(disk, &dir())).unwrap();
    *fault.lock() = Fault::BadByte(50_000);
    let mut found = Vec::new();
    while let Some(entry) = executor.run(salvage.next_entry(found.last().map_or(1, |last| last + 1))).unwrap() {
        found.push(entry.id.index);
    }
    assert!((94..100).contains(&found.len()) && found.ends_with(&[100]), "{found:?}");
}

#[test]
fn any_bit_flip_is_detected_or_harmless() {
    flip_every_bit(&Fixture::new(small()), 1);
}

#[test]
fn any_bit_flip_in_a_recycled_file_is_detected_or_harmless() {
    let fixture = Fixture::new(small());
    // The recycled files hold once-valid entries at the same offsets.
    fixture.run(fixture.log.append_synced(entries(1, 1..40, 120))).unwrap();
    purge_and_remove(&fixture, 39);
    flip_every_bit(&fixture, 40);
    let reused = |info: &SegmentInfo| {
        let file = fixture.run(Disk::open(&fixture.disk, &segment::path(&dir(), info.number))).unwrap();
        let header = fixture.run(file.read_at(0, segment::SEGMENT_HEADER_BYTES)).unwrap();
        let header = segment::Header::decode(&header, info.number, &dir()).unwrap();
        matches!(header, segment::HeaderStatus::Valid(header) if header.reused)
    };
    assert!(fixture.log.segments().iter().filter(|info| reused(info)).count() >= 2);
}

fn flip_every_bit(fixture: &Fixture, from: u64) {
    fixture.run(fixture.log.append_synced(entries(1, from..from + 15, 120))).unwrap();
    fixture.run(fixture.log.save_vote(Vote { term: 3, node: 2, committed: true })).unwrap();
    fixture.run(fixture.log.append_synced(entries(1, from + 15..from + 19, 120))).unwrap();
    // The mark written by a clean close removes the one blind spot: bit rot in the very last group.
    fixture.run(fixture.log.close()).unwrap();
    let expected = entries(1, from..from + 19, 120);
    let state = fixture.log.state();
    let (mut detected, mut harmless) = (0, 0);
    for info in fixture.log.segments() {
        let path = segment::path(&dir(), info.number);
        for byte in 0..info.bytes + 40 {
            let disk = fixture.disk.copy();
            assert!(disk.flip_bit(&path, byte * 8 + byte % 8));
            let found = Fixture::try_on(disk, small()).and_then(|reopened| {
                let entries = reopened.run(reopened.log.all())?;
                Ok((reopened.log.state(), entries))
            });
            match found {
                Ok((found, entries)) => {
                    assert_eq!(
                        (found, entries),
                        (state.clone(), expected.clone()),
                        "byte {byte} of {}",
                        path.display()
                    );
                    harmless += 1;
                }
                Err(error) => {
                    assert!(error.is_corruption(), "{error}");
                    assert!(error.to_string().contains("data/log/0/"), "{error}");
                    detected += 1;
                }
            }
        }
    }
    assert!(detected > 3000 && harmless > 0, "{detected} detected, {harmless} harmless");
}

#[test]
fn a_bit_flip_during_a_write_is_found_by_the_check() {
    let disk = MemoryDisk::new();
    let is_write = |call: &Call<'_>| call.operation == Operation::Write;
    let (executor, log) = faulty(&disk, nth(3, Fault::FlipBit(2000), is_write));
    let log = log.unwrap();
    for index in 1..6 {
        executor.run(log.append_synced(entries(1, index..index + 1, 300))).unwrap();
    }
    let report = executor.run(check(Arc::new(disk.copy()), &dir())).unwrap();
    assert!(report.findings.iter().any(|finding| !finding.torn && finding.reason.contains("checksum")), "{report:?}");
    executor.crash();
    let found = Fixture::try_on(disk.process_crash(), small()).and_then(|fixture| fixture.run(fixture.log.all()));
    assert!(found.is_err_and(|error| error.is_corruption()));
}

#[test]
fn the_check_passes_an_intact_log_and_reports_a_torn_tail() {
    let fixture = Fixture::new(small());
    fixture.run(fixture.log.append_synced(entries(1, 1..40, 120))).unwrap();
    let body = Body { entry: 900, part: 1, time: 1, bytes: "x".into() };
    fixture.run(fixture.log.insert_bodies(vec![body])).unwrap();
    let report = fixture.run(check(Arc::new(fixture.disk.copy()), &dir())).unwrap();
    assert_eq!((report.entries, report.bodies, report.findings.len()), (39, 1, 0), "{report:?}");
    let newest = fixture.log.segments().into_iter().rfind(|info| !info.bodies_only).unwrap();
    let path = segment::path(&dir(), newest.number);
    let file = fixture.run(Disk::open(&fixture.disk, &path)).unwrap();
    fixture.run(file.write_at(newest.bytes, &["torn".into()])).unwrap();
    let report = fixture.run(check(Arc::new(fixture.disk.copy()), &dir())).unwrap();
    assert!(matches!(&report.findings[..], [finding] if finding.torn && finding.offset == newest.bytes), "{report:?}");
    let reopened = fixture.restart(small());
    assert_eq!(reopened.run(reopened.log.all()).unwrap().len(), 39);
}

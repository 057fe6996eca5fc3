//! Tests the log on a disk without free space.

use std::time::Duration;

use super::*;

const SEGMENT_BYTES: u64 = 64 << 10;

fn options() -> Options {
    Options { segment_bytes: SEGMENT_BYTES, ..small() }
}

/// Takes all free space, like another program.
fn fill(fixture: &Fixture, name: &str) {
    let free = fixture.run(Disk::free_space(&fixture.disk, &dir())).unwrap();
    let file = fixture.run(Disk::create(&fixture.disk, Path::new(name))).unwrap();
    fixture.run(file.allocate(free)).unwrap();
}

/// Returns a log with one entry and its spares, on a disk that has no space left.
fn full_log(options: Options) -> Fixture {
    let disk = MemoryDisk::new();
    disk.set_capacity(40 << 20);
    let fixture = Fixture::on(disk, options);

    fixture.run(fixture.log.append_synced(entries(1, 1..2, 10))).unwrap();
    fixture.tick();
    fill(&fixture, "other");
    fixture
}

/// Appends entries without waiting for them, for as long as the next one fits. Returns the last index.
fn append_while_they_fit(fixture: &Fixture, mut next_size: impl FnMut() -> usize) -> u64 {
    let mut last = fixture.log.state().last.unwrap().index;
    loop {
        let entry = entry(1, last + 1, next_size());
        if !fixture.log.has_space_for(Log::append_bytes([entry.parts.as_bytes().len()])) {
            return last;
        }
        fixture.log.append(vec![entry], Box::new(Result::unwrap));
        last += 1;
    }
}

/// Appends small entries until not even one fits. Returns the last index.
fn use_up(fixture: &Fixture) -> u64 {
    let mut last = 0;
    while std::mem::replace(&mut last, append_while_they_fit(fixture, || 500)) != last {
        fixture.executor.run_until_idle();
    }
    last
}

#[test]
fn the_spares_are_preallocated_and_survive_a_restart() {
    let fixture = full_log(options());
    let files = fixture.segment_files();
    assert_eq!(files.len(), 1 + spares::SPARE_SEGMENTS);

    let fixture = fixture.restart(options());
    fixture.executor.run_until_idle();
    assert_eq!(fixture.segment_files(), files);

    let last = use_up(&fixture);
    assert!(last * 500 > 2 * SEGMENT_BYTES * 4 / 5, "{last}");
    let reopened = Fixture::on(fixture.disk.power_loss(&Random::from_seed(1)), options());
    assert_eq!(reopened.log.state().last, Some(id(1, last)));
}

#[test]
fn entries_that_fit_are_written_and_leave_space_for_votes() {
    for seed in 0..200 {
        let random = Random::from_seed(seed);
        let max_size = [10, 300, 5000, 40_000, 70_000][usize::try_from(seed % 5).unwrap()];
        let fixture = full_log(options());

        for _ in 0..20 {
            let last = append_while_they_fit(&fixture, || usize::try_from(random.below(max_size)).unwrap());
            fixture.executor.run_until_idle();
            assert_eq!(fixture.log.state().synced_index, last, "seed {seed}");
        }
        for term in 1..200 {
            fixture.run(fixture.log.save_vote(Vote { term, node: 1, committed: false })).unwrap();
        }
    }
}

#[test]
fn removed_segments_become_spares_without_any_free_space() {
    let fixture = full_log(Options { reserve_bytes: 1 << 20, ..options() });
    let mut before = 0;

    for round in 0..10 {
        let last = use_up(&fixture);
        assert!(last > before + 50, "round {round}: {before}, {last}");
        assert!(fixture.run(fixture.log.allocate(1000)).unwrap_err().is_disk_full());
        assert!(fixture.log.is_nearly_full() && fixture.log.send_capacity().bytes == 0);

        purge_and_remove(&fixture, last);
        fill(&fixture, &format!("other-{round}"));
        before = last;
    }
}

#[test]
fn a_write_without_space_waits_until_there_is_some() {
    let fixture = full_log(options());
    let clock = fixture.executor.runtime().clock;
    let mut append = pin!(fixture.log.append_synced(entries(1, 2..6, 60_000)));

    assert!(fixture.run(clock.timeout(Duration::from_secs(60), &mut append)).is_err());
    assert!(fixture.log.is_waiting_for_space() && !fixture.log.state().failed);
    assert!(fixture.log.stalled_for() < Duration::from_secs(1), "the disk does not count as hung");

    // All segments are sealed now, and the newest has the only copy of the hard state.
    let removed = fixture.log.segments().split_off(2);
    let job = fixture.log.0.shared.manage_files(|reply| FileJob::Remove { segments: removed, reply });
    fixture.run(job).unwrap();

    fixture.run(Disk::remove(&fixture.disk, Path::new("other"))).unwrap();
    fixture.run(append).unwrap();
    assert!(!fixture.log.is_waiting_for_space());

    let reopened = Fixture::on(fixture.disk.process_crash(), options());
    assert_eq!(reopened.run(reopened.log.all()).unwrap()[1..], entries(1, 2..6, 60_000));
}

#[test]
fn closing_ends_the_wait_for_space() {
    let fixture = full_log(options());
    let append = fixture.log.append_synced(entries(1, 2..3, 1 << 20));

    let (appended, closed) = fixture.run(futures_util::future::join(append, fixture.log.close()));

    assert!(appended.unwrap_err().is_disk_full() && closed.unwrap_err().is_disk_full());
    assert_eq!(fixture.restart(options()).log.state().last, Some(id(1, 1)));
}

#[test]
fn space_for_an_entry_larger_than_a_segment_is_allocated_before_the_append() {
    let fixture = full_log(options());
    let bytes = Log::append_bytes([1_000_100]);
    assert!(!fixture.log.has_space_for(bytes));
    assert!(fixture.run(fixture.log.allocate(bytes)).unwrap_err().is_disk_full());

    fixture.run(Disk::remove(&fixture.disk, Path::new("other"))).unwrap();
    fixture.run(fixture.log.allocate(bytes)).unwrap();
    fill(&fixture, "other");

    assert!(fixture.log.has_space_for(bytes));
    fixture.run(fixture.log.append_synced(entries(1, 2..3, 1_000_000))).unwrap();
}

#[test]
fn a_small_segment_serves_until_the_disk_has_space_for_a_normal_one() {
    let options = Options { segment_bytes: 8 << 20, ..small() };
    let disk = MemoryDisk::new();
    disk.set_capacity(3 << 20);
    let fixture = Fixture::on(disk, options);

    fixture.run(fixture.log.append_synced(entries(1, 1..2, 1000))).unwrap();
    fixture.run(fixture.log.allocate(400_000)).unwrap();
    fixture.run(fixture.log.append_synced(entries(1, 2..3, 399_000))).unwrap();
    fixture.run(fixture.log.allocate(400_000)).unwrap();
    assert_eq!(fixture.segment_files().len(), 2);

    fixture.disk.set_capacity(u64::MAX);
    fixture.tick();
    assert_eq!(fixture.segment_files().len(), 2, "the small spare was replaced");
    assert!(fixture.log.has_space_for(3 << 20));
}

#[test]
fn a_torn_tail_is_erased_without_free_space() {
    let fixture = full_log(options());
    let active = fixture.log.segments()[0];
    let file = fixture.run(Disk::open(&fixture.disk, &segment::path(&dir(), active.number))).unwrap();
    fixture.run(file.write_at(active.bytes, &[vec![7; 9000].into()])).unwrap();
    // Whatever the log gave up would be gone.
    fixture.disk.set_capacity(0);

    let fixture = fixture.restart(options());

    let report = fixture.run(check(Arc::new(fixture.disk.copy()), &dir())).unwrap();
    assert_eq!(report.findings, []);
    fixture.run(fixture.log.append_synced(entries(1, 2..3, 20_000))).unwrap();
}

#[test]
fn lent_space_does_not_end_the_nearly_full_state() {
    let fixture = full_log(Options { reserve_bytes: 1 << 20, ..options() });
    let lent = crate::fs::LentSpace::default();
    fixture.log.disregard(lent.clone());
    assert!(fixture.run(fixture.log.allocate(0)).is_ok() && fixture.log.is_nearly_full());

    fixture.run(Disk::remove(&fixture.disk, Path::new("other"))).unwrap();
    lent.add(40 << 20);
    assert!(fixture.run(fixture.log.allocate(0)).is_ok() && fixture.log.is_nearly_full());

    lent.clear();
    assert!(fixture.run(fixture.log.allocate(0)).is_ok() && !fixture.log.is_nearly_full());
}

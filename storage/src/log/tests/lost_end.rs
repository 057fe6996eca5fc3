//! Tests that a log notices when it has lost groups that were synced, and only then.

use std::time::Duration;

use super::*;

/// Returns a log of several segments whose end is recorded in the file `flushed`.
fn recorded_log() -> Fixture {
    let fixture = Fixture::new(small());
    for index in 1..=30 {
        fixture.run(fixture.log.append_synced(entries(1, index..index + 1, 100))).unwrap();
    }
    fixture.tick();
    fixture
}

fn assert_detected(fixture: &Fixture, disk: MemoryDisk, case: &str) {
    let report = fixture.run(check(Arc::new(disk.copy()), &dir())).unwrap();
    assert!(report.findings.iter().any(|finding| !finding.torn && !finding.harmless), "{case}: {report:?}");

    // The first attempt must leave the evidence in place.
    for _ in 0..2 {
        let error = Fixture::try_on(disk.clone(), small()).err().unwrap_or_else(|| panic!("{case} is not noticed"));
        assert!(error.is_corruption(), "{case}: {error}");
    }
}

#[test]
fn a_newest_segment_that_was_cut_short_is_corruption() {
    let fixture = recorded_log();
    let newest = fixture.log.segments().pop().unwrap();

    for len in 0..newest.bytes {
        let disk = fixture.disk.copy();
        let file = fixture.run(Disk::open(&disk, &segment::path(&dir(), newest.number))).unwrap();
        fixture.run(file.set_len(len)).unwrap();

        assert_detected(&fixture, disk, &format!("a cut at byte {len}"));
    }
}

#[test]
fn deleted_newest_segments_are_corruption() {
    let fixture = recorded_log();
    let disk = fixture.disk.copy();

    for segment in fixture.log.segments().iter().rev() {
        fixture.run(Disk::remove(&disk, &segment::path(&dir(), segment.number))).unwrap();

        assert_detected(&fixture, disk.copy(), &format!("the removal of segment {}", segment.number));
    }
}

#[test]
fn closing_records_the_last_write() {
    let fixture = recorded_log();
    fixture.run(fixture.log.save_vote(Vote { term: 2, node: 1, committed: false })).unwrap();
    let newest = fixture.log.segments().pop().unwrap();
    fixture.run(fixture.log.close()).unwrap();

    let disk = fixture.disk.power_loss(&Random::from_seed(1));
    let file = fixture.run(Disk::open(&disk, &segment::path(&dir(), newest.number))).unwrap();
    fixture.run(file.set_len(newest.bytes - 1)).unwrap();

    assert_detected(&fixture, disk, "the loss of the vote");
}

#[test]
fn a_missing_or_corrupt_record_accuses_nothing() {
    let fixture = recorded_log();
    let path = dir().join("flushed");

    for bit in 0..12 * 8 {
        let disk = fixture.disk.copy();
        assert!(disk.flip_bit(&path, bit));
        assert_eq!(Fixture::on(disk, small()).log.state().last, Some(id(1, 30)));
    }

    fixture.run(Disk::remove(&fixture.disk, &path)).unwrap();
    assert_eq!(fixture.restart(small()).log.state().last, Some(id(1, 30)));
}

#[test]
fn entries_that_are_not_synced_yet_are_not_recorded() {
    let options = Options { sync_policy: SyncPolicy::Interval(Duration::from_millis(50)), ..small() };
    let fixture = Fixture::new(options);
    let clock = fixture.executor.runtime().clock;
    let mut shortened = 0;

    for index in 1..=60 {
        fixture.run(fixture.log.append_synced(entries(1, index..index + 1, 100))).unwrap();
        fixture.run(clock.sleep(Duration::from_millis(20)));
        fixture.tick();

        for seed in 0..5 {
            let reopened = Fixture::on(fixture.disk.power_loss(&Random::from_seed(seed)), options);
            shortened += u64::from(reopened.log.state().last < Some(id(1, index)));
        }
    }
    assert!(shortened > 20, "{shortened}");
}

#[test]
fn recording_takes_one_sync_per_check_and_none_while_idle() {
    let fixture = recorded_log();
    fixture.run(fixture.executor.runtime().clock.sleep(Duration::from_secs(1)));
    let idle = fixture.disk.counters();
    fixture.tick();
    assert_eq!(fixture.disk.counters().syncs, idle.syncs);

    fixture.run(fixture.log.save_vote(Vote::default())).unwrap();
    fixture.run(fixture.log.save_vote(Vote::default())).unwrap();
    fixture.tick();
    assert_eq!(fixture.disk.counters().syncs, idle.syncs + 3);
}

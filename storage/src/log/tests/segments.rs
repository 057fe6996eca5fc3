//! Tests segment rollover, removal and recycling, and body segments.

use std::time::Duration;

use super::*;

#[test]
fn a_frame_larger_than_a_segment_gets_its_own_segment() {
    let fixture = Fixture::new(small());
    let sizes = [10, 5000, 10, 100_000, 3000, 10];
    for (n, size) in sizes.iter().enumerate() {
        let index = n as u64 + 1;
        fixture.run(fixture.log.append_synced(entries(1, index..index + 1, *size))).unwrap();
    }
    let expected: Vec<Entry> = sizes.iter().enumerate().map(|(n, size)| entry(1, n as u64 + 1, *size)).collect();
    assert_eq!(fixture.run(fixture.log.all()).unwrap(), expected);
    let fixture = fixture.restart(small());
    assert_eq!(fixture.run(fixture.log.all()).unwrap(), expected);
    assert_eq!(fixture.run(fixture.log.read_part(4, 1)).unwrap().bytes.len(), 100_000);
    fixture.run(fixture.log.append_synced(entries(1, 7..9, 500))).unwrap();
    assert_eq!(fixture.restart(small()).log.state().last, Some(id(1, 8)));
}

#[test]
fn a_full_segment_rolls_over() {
    let fixture = Fixture::new(small());
    fixture.run(fixture.log.append_synced(entries(1, 1..100, 200))).unwrap();
    let segments = fixture.log.segments();
    assert!(segments.iter().all(|segment| segment.bytes <= small().segment_bytes), "{segments:?}");
    // The segments are also more than half full.
    assert!((segments.len() as u64) < 2 * 99 * 250 / small().segment_bytes, "{segments:?}");
}

#[test]
fn two_segments_may_start_with_the_same_index() {
    let options = Options { segment_bytes: 700, ..small() };
    let fixture = Fixture::new(options);
    // Each entry fills a segment, so entry 2 starts a segment in every term.
    fixture.run(fixture.log.append_synced(entries(1, 1..4, 500))).unwrap();
    for term in 2..5 {
        fixture.run(fixture.log.truncate_after(Some(id(1, 1)))).unwrap();
        fixture.run(fixture.log.append_synced(entries(term, 2..4, 500))).unwrap();
    }
    let begins = fixture.log.segments().iter().filter(|segment| segment.first == Some(2)).count();
    assert!(begins >= 2, "{:?}", fixture.log.segments());
    let mut expected = entries(1, 1..2, 500);
    expected.extend(entries(4, 2..4, 500));
    let fixture = fixture.restart(options);
    assert_eq!(fixture.run(fixture.log.all()).unwrap(), expected);
}

#[test]
fn a_started_purge_hides_entries_at_once_and_frees_segments_when_it_is_on_disk() {
    let fixture = Fixture::new(small());
    fixture.run(fixture.log.append_synced(entries(1, 1..60, 200))).unwrap();
    let first = fixture.log.segments()[0];
    let upto = id(1, first.last.unwrap());
    fixture.log.start_purge(upto);
    assert_eq!(fixture.log.state().purged, Some(upto));
    // The writer has not run yet.
    let removed = fixture.run(fixture.log.remove_segments(vec![first]));
    assert!(matches!(removed, Err(Error::Rejected { .. })), "{removed:?}");
    fixture.run(fixture.log.purge(upto)).unwrap();
    fixture.run(fixture.log.remove_segments(vec![first])).unwrap();
    assert_eq!(fixture.restart(small()).log.state().purged, Some(upto));
}

#[test]
fn only_sealed_and_purged_segments_are_removed() {
    let fixture = Fixture::new(small());
    fixture.run(fixture.log.append_synced(entries(1, 1..60, 200))).unwrap();
    let segments = fixture.log.segments();
    assert!(segments.len() > 4);
    let is_rejected = |segment: SegmentInfo| fixture.run(fixture.log.remove_segments(vec![segment])).is_err();
    assert!(is_rejected(segments[0]), "not purged");
    let purged = segments[2].last.unwrap();
    fixture.run(fixture.log.purge(id(1, purged))).unwrap();
    assert!(is_rejected(*segments.last().unwrap()), "not sealed");
    assert!(is_rejected(segments[3]), "not purged");
    let part = fixture.run(fixture.log.read_part(1, 0)).unwrap();
    assert_eq!(part.bytes, "1/1");
    let numbers: Vec<u64> = segments[..3].iter().map(|segment| segment.number).collect();
    fixture.run(fixture.log.remove_segments(segments[..3].to_vec())).unwrap();
    assert_eq!(fixture.log.segments()[0], segments[3]);
    fixture.log.applied(59);
    let names = fixture.run(Disk::list(&fixture.disk, &dir())).unwrap();
    assert!(numbers.iter().all(|number| !names.iter().any(|name| segment::number(name) == Some(*number))));
    let fixture = fixture.restart(small());
    assert!(matches!(fixture.run(fixture.log.read_part(1, 0)), Err(Error::NotFound { .. })));
    assert!(!fixture.has_part(1, 0) && fixture.has_part(purged + 1, 0));
    assert_eq!(fixture.run(fixture.log.all()).unwrap(), entries(1, purged + 1..60, 200));
}

#[test]
fn a_drained_log_has_one_segment_and_its_spares() {
    let fixture = Fixture::new(small());
    for from in (1..200).step_by(8) {
        fixture.run(fixture.log.append_synced(entries(1, from..from + 8, 100))).unwrap();
    }
    fixture.run(fixture.log.purge(id(1, 200))).unwrap();
    let mut sealed = fixture.log.segments();
    sealed.retain(|segment| segment.sealed);
    fixture.run(fixture.log.remove_segments(sealed)).unwrap();
    fixture.run(fixture.executor.runtime().clock.sleep(Duration::from_secs(61)));
    fixture.log.check_disk_space();
    fixture.executor.run_until_idle();
    let names = fixture.run(Disk::list(&fixture.disk, &dir())).unwrap();
    assert_eq!(names.len(), 4, "three segments and the file `flushed`: {names:?}");
}

#[test]
fn removed_segment_files_are_recycled_and_dropped_by_a_restart() {
    let fixture = Fixture::new(small());
    fixture.run(fixture.log.append_synced(entries(1, 1..60, 200))).unwrap();
    purge_and_remove(&fixture, 59);
    let free = |disk: &MemoryDisk, executor: &TestExecutor| {
        let names = executor.run(Disk::list(disk, &dir())).unwrap();
        names.iter().filter(|name| segment::is_recyclable(name)).count()
    };
    let freed = free(&fixture.disk, &fixture.executor);
    assert!(freed > 3, "{freed}");
    fixture.run(fixture.log.append_synced(entries(1, 60..80, 200))).unwrap();
    fixture.executor.run_until_idle();
    let left = free(&fixture.disk, &fixture.executor);
    assert!(left + 2 <= freed, "{left} of {freed} are left");
    let lost: Vec<_> = (0..20).map(|seed| fixture.disk.power_loss(&Random::from_seed(seed))).collect();
    for disk in std::iter::once(fixture.disk.process_crash()).chain(lost) {
        let fixture = Fixture::on(disk, small());
        assert_eq!(fixture.run(fixture.log.all()).unwrap(), entries(1, 60..80, 200));
        assert_eq!(free(&fixture.disk, &fixture.executor), 0);
        fixture.run(fixture.log.append_synced(entries(1, 80..90, 200))).unwrap();
        let fixture = fixture.restart(small());
        assert_eq!(fixture.run(fixture.log.all()).unwrap(), entries(1, 60..90, 200));
    }
}

#[test]
fn recyclable_files_are_limited_in_number_and_age() {
    let fixture = Fixture::new(small());
    fixture.run(fixture.log.append_synced(entries(1, 1..200, 200))).unwrap();
    let free = || {
        let names = fixture.run(Disk::list(&fixture.disk, &dir())).unwrap();
        names.iter().filter(|name| segment::is_recyclable(name)).count()
    };
    fixture.tick();
    let before = fixture.log.segments().len();
    purge_and_remove(&fixture, 199);
    assert!(before > spares::MAX_RECYCLABLE_FILES + 4, "{before}");
    assert_eq!(free(), spares::MAX_RECYCLABLE_FILES);
    let run_disk_check = || {
        fixture.log.check_disk_space();
        fixture.executor.run_until_idle();
    };
    run_disk_check();
    assert_eq!(free(), spares::MAX_RECYCLABLE_FILES, "the files are kept for recycling");
    fixture.run(fixture.executor.runtime().clock.sleep(spares::RECYCLE_TIMEOUT));
    run_disk_check();
    assert_eq!(free(), 0);
}

#[test]
fn a_file_that_is_being_read_is_not_recycled() {
    let fixture = Fixture::new(small());
    fixture.run(fixture.log.append_synced(entries(1, 1..60, 200))).unwrap();
    let files: Vec<_> =
        fixture.log.0.shared.index.lock().segments.values().map(|segment| segment.file.clone()).collect();
    purge_and_remove(&fixture, 59);
    let names = fixture.run(Disk::list(&fixture.disk, &dir())).unwrap();
    assert!(!names.iter().any(|name| segment::is_recyclable(name)), "{names:?}");
    drop(files);
}

fn bodies(range: std::ops::Range<u64>) -> Vec<Body> {
    let body = |entry: u64, part: u16| Body { entry, part, time: entry, bytes: format!("body {entry}/{part}").into() };
    range.flat_map(|entry| [body(entry, 4), body(entry, 1), body(entry, 2)]).collect()
}

#[test]
fn inserted_bodies_are_readable_and_durable() {
    let fixture = Fixture::new(small());
    fixture.run(fixture.log.append_synced(entries(1, 1..6, 50))).unwrap();
    fixture.run(fixture.log.purge(id(2, 90))).unwrap();
    fixture.run(fixture.log.insert_bodies(bodies(3..40))).unwrap();
    fixture.run(fixture.log.insert_bodies(bodies(40..90))).unwrap();
    fixture.run(fixture.log.insert_bodies(Vec::new())).unwrap();
    let lost = fixture.disk.power_loss(&Random::from_seed(1));
    for fixture in [fixture, Fixture::on(lost, small())] {
        for entry in 3..90 {
            for part in [1, 2, 4] {
                let read = fixture.run(fixture.log.read_part(entry, part)).unwrap();
                assert_eq!((read.time, read.bytes), (entry, format!("body {entry}/{part}").into()));
                assert!(fixture.has_part(entry, part));
            }
            assert!(!fixture.has_part(entry, 3) || entry < 6);
            assert!(fixture.run(fixture.log.read_part(entry, 3)).is_err());
        }
        // Parts without an inserted body are still read from the log.
        assert_eq!(fixture.run(fixture.log.read_part(4, 0)).unwrap().bytes, "1/4");
        let mut body_segments = fixture.log.segments();
        body_segments.retain(|info| info.bodies_only);
        assert!(!body_segments.is_empty());
        fixture.run(fixture.log.remove_segments(body_segments)).unwrap();
        assert!(fixture.run(fixture.log.read_part(50, 1)).is_err());
        fixture.run(fixture.log.insert_bodies(bodies(50..51))).unwrap();
        assert!(fixture.run(fixture.log.read_part(50, 1)).is_ok());
    }
}

#[test]
fn reinserted_parts_do_not_hide_their_neighbors() {
    let fixture = Fixture::new(small());
    let part = |part: u16| Body { entry: 50, part, time: 1, bytes: format!("part {part}").into() };
    fixture.run(fixture.log.insert_bodies((0..12).map(part).collect())).unwrap();
    for copied in [0..2, 4..7, 6..9, 11..12] {
        fixture.run(fixture.log.insert_bodies(copied.map(part).collect())).unwrap();
    }
    for fixture in [Fixture::on(fixture.disk.process_crash(), small()), fixture] {
        for part in 0..12 {
            assert_eq!(fixture.run(fixture.log.read_part(50, part)).unwrap().bytes, format!("part {part}"));
        }
        assert!(!fixture.has_part(50, 12));
    }
}

#[test]
fn a_copy_of_small_parts_is_hardly_larger_than_their_entry() {
    let fixture = Fixture::new(Options::default());
    for size in [0, 40, 700, 1500, 5000] {
        let mut parts = Parts::builder();
        (0..500_u16).for_each(|part| parts.push(&part.to_le_bytes().repeat(size / 2)));
        let parts = parts.finish();
        let entry = size as u64;

        let body = |part: u16| Body { entry, part, time: 7, bytes: parts.get(part).unwrap() };
        fixture.run(fixture.log.insert_bodies((0..500).map(body).collect())).unwrap();
        fixture.run(fixture.log.finish_body_file()).unwrap();

        let path = segment::path(&dir(), fixture.log.segments().pop().unwrap().number);
        let len = fixture.run(async { Disk::open(&fixture.disk, &path).await?.len().await }).unwrap();
        assert!(len < parts.as_bytes().len() as u64 * 21 / 20 + 700, "{len} bytes for parts of {size}");

        let reopened = Fixture::on(fixture.disk.process_crash(), Options::default());
        for wanted in [0..500, 41..44, 499..500] {
            let read = reopened.run(reopened.log.read_parts(entry, wanted.clone())).unwrap();
            assert_eq!(read.bytes, wanted.map(|part| parts.get(part).unwrap()).collect::<Vec<_>>());
            assert_eq!(read.time, 7);
        }
    }
}

#[test]
fn a_missing_segment_above_the_purge_point_is_corruption() {
    let fixture = Fixture::new(small());
    fixture.run(fixture.log.append_synced(entries(1, 1..60, 200))).unwrap();
    let segments = fixture.log.segments();
    fixture.run(fixture.log.purge(id(1, segments[1].last.unwrap()))).unwrap();
    for (position, is_valid) in [(0, true), (1, true), (2, false), (3, false)] {
        let disk = fixture.disk.process_crash();
        let path = segment::path(&dir(), segments[position].number);
        fixture.run(Disk::remove(&disk, &path)).unwrap();
        let opened = Fixture::try_on(disk, small());
        assert_eq!(opened.is_ok(), is_valid, "segment {position}");
        assert!(is_valid || opened.is_err_and(|error| error.is_corruption()));
    }
}

#[test]
fn an_unknown_version_has_its_own_error() {
    let fixture = Fixture::new(small());
    fixture.run(fixture.log.append_synced(entries(1, 1..2, 10))).unwrap();
    let number = fixture.log.segments()[0].number;
    let path = segment::path(&dir(), number);
    let file = fixture.run(Disk::open(&fixture.disk, &path)).unwrap();
    let mut header = fixture.run(file.read_at(0, segment::SEGMENT_HEADER_BYTES)).unwrap().to_vec();
    header[8] = 9;
    let checksum = crc32c::crc32c(&header[..segment::SEGMENT_HEADER_BYTES - 4]);
    header[segment::SEGMENT_HEADER_BYTES - 4..].copy_from_slice(&checksum.to_le_bytes());
    fixture.run(file.write_at(0, &[header.into()])).unwrap();
    let error = Fixture::try_on(fixture.disk.process_crash(), small()).err().unwrap();
    assert!(matches!(error, Error::UnknownVersion { found: 9, supported: 1, .. }));
    assert!(error.to_string().contains("has format version 9"), "{error}");
}

#[test]
fn a_quickly_filling_disk_is_detected_without_periodic_checks() {
    let disk = MemoryDisk::new();
    disk.set_capacity(4 << 20);
    let fixture = Fixture::on(disk, Options { reserve_bytes: 1 << 20, ..small() });
    let mut next = 1;
    while !fixture.log.is_nearly_full() {
        fixture.run(fixture.log.append_synced(entries(1, next..next + 1, 500))).unwrap();
        next += 1;
    }
}

#[test]
fn recyclable_files_do_not_make_the_disk_nearly_full() {
    let reserve_bytes = 1 << 20;
    let disk = MemoryDisk::new();
    disk.set_capacity(40 << 20);
    let fixture = Fixture::on(disk, Options { reserve_bytes, ..small() });
    fixture.run(fixture.log.append_synced(entries(1, 1..200, 200))).unwrap();
    purge_and_remove(&fixture, 199);
    fixture.executor.run_until_idle();

    let free = fixture.run(Disk::free_space(&fixture.disk, &dir())).unwrap();
    let other = fixture.run(Disk::create(&fixture.disk, &PathBuf::from("other"))).unwrap();
    // The second spare counts toward the reserve.
    fixture.run(other.allocate(free + small().segment_bytes - reserve_bytes + 1)).unwrap();
    fixture.log.check_disk_space();
    fixture.executor.run_until_idle();

    assert!(!fixture.log.is_nearly_full());
    assert!(fixture.log.free_bytes().unwrap() > reserve_bytes);
}

#[test]
fn a_nearly_full_disk_is_detected_and_so_is_freed_space() {
    let options = Options { reserve_bytes: 1 << 20, ..small() };
    let disk = MemoryDisk::new();
    disk.set_capacity(40 << 20);
    let fixture = Fixture::on(disk, options);
    let check_nearly_full = || {
        fixture.log.check_disk_space();
        fixture.executor.run_until_idle();
        fixture.log.is_nearly_full()
    };
    assert!(!check_nearly_full());
    assert!(fixture.log.free_bytes().is_some_and(|free| free > 39 << 20));
    let other = PathBuf::from("other");
    let file = fixture.run(Disk::create(&fixture.disk, &other)).unwrap();
    fixture.run(file.allocate((39 << 20) + 8192)).unwrap();
    assert!(check_nearly_full(), "{:?}", fixture.log.free_bytes());
    fixture.run(fixture.log.append_synced(entries(1, 1..20, 500))).unwrap();
    assert!(check_nearly_full(), "the reserve can still be written to");
    purge_and_remove(&fixture, 19);
    let names = fixture.run(Disk::list(&fixture.disk, &dir())).unwrap();
    assert!(!names.iter().any(|name| segment::is_recyclable(name)), "files are removed instead of recycled: {names:?}");
    fixture.run(file.set_len(39 << 20)).unwrap();
    assert!(check_nearly_full(), "hysteresis keeps the disk marked as nearly full");
    fixture.run(file.set_len(30 << 20)).unwrap();
    assert!(!check_nearly_full());
}

//! Tests what reads return, which cache serves them, and how many disk reads they cause.

use super::*;

fn filled(options: Options, count: u64, size: usize) -> Fixture {
    let fixture = Fixture::new(options);
    for from in (1..=count).step_by(16) {
        fixture.run(fixture.log.append_synced(entries(1, from..(from + 16).min(count + 1), size))).unwrap();
    }
    fixture
}

#[test]
fn unapplied_entries_stay_in_memory_and_applied_ones_leave_it() {
    let fixture = filled(small(), 64, 200);
    assert!(fixture.log.stats().tail_bytes > 64 * 200);
    assert!(fixture.log.cached_part(1, 1).is_some());
    fixture.log.applied(60);
    assert!(fixture.log.stats().tail_bytes < 5 * 500);
    assert!(fixture.log.cached_part(1, 1).is_none());
    assert!(fixture.log.cached_part(61, 1).is_some(), "an unapplied entry stays cached");
    assert_eq!(fixture.run(fixture.log.all()).unwrap(), entries(1, 1..65, 200));
}

#[test]
fn unsynced_entries_stay_in_memory() {
    let fixture = Fixture::new(small());
    fixture.log.append(entries(1, 1..33, 200), Box::new(|result| result.unwrap()));
    fixture.log.applied(32);
    assert!(fixture.log.cached_part(1, 1).is_some());
    fixture.run(fixture.log.synced(32)).unwrap();
    assert!(fixture.log.cached_part(1, 1).is_none());
}

#[test]
fn every_part_of_every_entry_is_readable_from_the_files() {
    let fixture = filled(small(), 200, 77).restart(small());
    for index in (1..=200).chain((1..=200).rev()) {
        let read = fixture.run(fixture.log.read_part(index, 1)).unwrap();
        assert_eq!(Some(read.bytes), entry(1, index, 77).parts.get(1));
        assert_eq!(read.time, index * 1000);
    }
    assert!(matches!(fixture.run(fixture.log.read_part(3, 2)), Err(Error::NotFound { entry: 3, part: 2 })));
    assert!(matches!(fixture.run(fixture.log.read_part(201, 0)), Err(Error::NotFound { entry: 201, part: 0 })));
}

#[test]
fn sequential_reads_hit_the_disk_about_once_per_mib() {
    let options = Options { segment_bytes: 64 << 20, tail_cache_bytes: 0, group_bytes: 1 << 20, ..Options::default() };
    let fixture = filled(options, 8192, 1024).restart(options);
    let read = |index| drop(fixture.run(fixture.log.read_part(index, 1)).unwrap());

    // The first 64 KiB show that the access is sequential.
    (1..=64).for_each(read);
    let before = fixture.log.stats().file_reads;
    (65..=8192).for_each(read);

    // 8.8 MiB in total. The reads start small and double in size.
    let reads = fixture.log.stats().file_reads - before;
    assert!(reads <= 24, "{reads}");
    assert_eq!(fixture.run(fixture.log.entries(1, 8193, u64::MAX)).unwrap().len(), 8192);
}

#[test]
fn the_read_ahead_cache_is_bounded() {
    let options = Options { segment_bytes: 64 << 20, tail_cache_bytes: 0, group_bytes: 1 << 20, ..Options::default() };
    let fixture = filled(options, 3072, 8 << 10).restart(options);
    let mut max_bytes = 0;
    for index in 1..=3072 {
        fixture.run(fixture.log.read_part(index, 1)).unwrap();
        let stats = fixture.log.stats();
        max_bytes = max_bytes.max(stats.read_ahead_bytes);
        assert!(stats.read_ahead_bytes <= stats.max_read_ahead_bytes, "{stats:?}");
    }
    // The cache came within one chunk of its limit.
    assert!(max_bytes + (1 << 20) > fixture.log.stats().max_read_ahead_bytes, "{max_bytes}");
}

#[test]
fn the_page_cache_keeps_the_most_recent_writes_and_reads() {
    const MAX_CACHE_BYTES: u64 = 8 << 20;
    let options = Options {
        segment_bytes: 4 << 20,
        tail_cache_bytes: 0,
        page_cache_bytes: MAX_CACHE_BYTES,
        group_bytes: 1 << 20,
        ..Options::default()
    };
    let fixture = filled(options, 3072, 8 << 10);
    fixture.executor.run_until_idle();
    let (stats, evicted) = (fixture.log.stats(), fixture.disk.counters().bytes_evicted);
    assert!(stats.page_cache_bytes <= MAX_CACHE_BYTES && stats.page_cache_bytes > MAX_CACHE_BYTES / 4, "{stats:?}");
    assert!(evicted > stats.bytes - MAX_CACHE_BYTES && evicted < stats.bytes, "{evicted} of {}", stats.bytes);
    // After a restart, nothing counts as recently written.
    let fixture = fixture.restart(options);
    let before = fixture.disk.counters().bytes_evicted;
    let max_bytes = fixture.log.stats().max_page_cache_bytes;
    let mut read = 0;
    for _ in 0..4 {
        fixture.log.clear_read_ahead();
        let entries = fixture.run(fixture.log.entries(1, 3073, u64::MAX)).unwrap();
        read += entries.iter().map(|entry| entry.parts.as_bytes().len() as u64).sum::<u64>();
        assert!(fixture.log.stats().page_cache_bytes <= max_bytes);
    }
    fixture.executor.run_until_idle();
    let evicted = fixture.disk.counters().bytes_evicted - before;
    assert!(evicted + (max_bytes - MAX_CACHE_BYTES) >= read, "{evicted} of {read}");
    assert!(evicted < read, "the most recently read data stays cached");
}

#[test]
fn a_read_returns_at_least_one_entry_and_stops_at_the_limit() {
    for fixture in [filled(small(), 32, 300), filled(small(), 32, 300).restart(small())] {
        assert_eq!(fixture.run(fixture.log.entries(5, 20, 1)).unwrap(), entries(1, 5..6, 300));
        let some = fixture.run(fixture.log.entries(5, 30, 1000)).unwrap();
        assert!((3..5).contains(&some.len()));
        assert_eq!(fixture.run(fixture.log.entries(30, 99, u64::MAX)).unwrap(), entries(1, 30..33, 300));
        assert!(matches!(fixture.run(fixture.log.entries(33, 34, 1)), Err(Error::NotFound { entry: 33, .. })));
        assert!(fixture.run(fixture.log.entries(7, 7, 1)).unwrap().is_empty());
    }
}

#[test]
fn below_the_purge_point_parts_are_readable_and_entries_are_not() {
    let fixture = filled(small(), 64, 100);
    fixture.run(fixture.log.purge(id(1, 40))).unwrap();
    assert!(matches!(fixture.run(fixture.log.entries(40, 50, 1)), Err(Error::Purged { index: 40 })));
    assert_eq!(fixture.run(fixture.log.entries(41, 65, u64::MAX)).unwrap().len(), 24);
    let fixture = fixture.restart(small());
    assert_eq!(fixture.run(fixture.log.read_part(7, 0)).unwrap().bytes, "1/7");
    assert!(fixture.run(fixture.log.entries(7, 50, 1)).is_err());
}

#[test]
fn positions_are_sparse() {
    let options = Options { segment_bytes: 4 << 20, tail_cache_bytes: 0, group_bytes: 1 << 20, ..Options::default() };
    let fixture = filled(options, 8192, 1024);
    let samples = fixture.log.0.shared.index.lock().positions.len();
    assert!((130..160).contains(&samples), "{samples} samples of 9 MiB");
    let segments = fixture.log.segments().len();
    let fixture = fixture.restart(options);
    assert_eq!(fixture.log.segments().len(), segments);
    let recovered = fixture.log.0.shared.index.lock().positions.len();
    assert_eq!(recovered, samples, "footers and frames give the same samples");
}

#[test]
fn a_truncation_invalidates_the_read_ahead_cache() {
    let options = Options { segment_bytes: 1 << 20, tail_cache_bytes: 0, group_bytes: 1024, ..Options::default() };
    let fixture = filled(options, 64, 100).restart(options);
    assert_eq!(fixture.run(fixture.log.all()).unwrap().len(), 64);
    fixture.run(fixture.log.truncate_after(Some(id(1, 30)))).unwrap();
    fixture.run(fixture.log.append_synced(entries(2, 31..65, 90))).unwrap();
    fixture.log.applied(64);
    let read = fixture.run(fixture.log.all()).unwrap();
    assert_eq!(read[..30], entries(1, 1..31, 100));
    assert_eq!(read[30..], entries(2, 31..65, 90));
}

#[test]
fn part_ranges_are_read_from_memory_segments_and_body_files() {
    let parts = |index: u64| {
        let mut builder = Parts::builder();
        (0..9_u64).for_each(|part| builder.push(&[index as u8, part as u8].repeat(40)));
        builder.finish()
    };
    let fixture = Fixture::new(small());
    let wanted: Vec<Entry> = (1..=40).map(|index| Entry { parts: parts(index), ..entry(1, index, 1) }).collect();
    fixture.run(fixture.log.append_synced(wanted.clone())).unwrap();
    let check = |fixture: &Fixture, index: u64| {
        let read = fixture.run(fixture.log.read_parts(index, 2..7)).unwrap();
        let entry = &wanted[usize::try_from(index).unwrap() - 1];
        assert_eq!(read.time, entry.time);
        assert_eq!(read.bytes, (2..7).map(|part| entry.parts.get(part).unwrap()).collect::<Vec<_>>(), "{index}");
    };
    assert!(fixture.log.cached_parts(7, 2..7).is_some());
    check(&fixture, 7);
    let fixture = fixture.restart(small());
    assert!(fixture.log.cached_parts(7, 2..7).is_none());
    (1..=40).for_each(|index| check(&fixture, index));
    fixture.run(fixture.log.entries(40, 41, 1)).unwrap();
    check(&fixture, 40);
    assert!(fixture.log.cached_parts(40, 2..7).is_some(), "the entry is in the read-ahead cache");
    assert!(matches!(fixture.run(fixture.log.read_parts(7, 8..10)), Err(Error::NotFound { entry: 7, part: 9 })));
    assert!(matches!(fixture.run(fixture.log.read_parts(41, 0..1)), Err(Error::NotFound { entry: 41, part: 0 })));
    let body = |part: u16| Body { entry: 7, part, time: 7_000, bytes: parts(7).get(part).unwrap() };
    fixture.run(fixture.log.insert_bodies((0..9).map(body).collect())).unwrap();
    assert!(fixture.log.cached_parts(7, 2..7).is_none());
    check(&fixture, 7);
}

/// A slow consumer that holds one message must not pin 1 MiB of the log in memory.
#[test]
fn a_small_part_does_not_pin_a_large_buffer() {
    let options = Options { tail_cache_bytes: 1 << 20, ..Options::default() };
    let fixture = filled(options, 64, 200);
    let large = |fixture: &Fixture| {
        let mut parts = Parts::builder();
        (0..8).for_each(|part| parts.push(&vec![part; if part == 7 { 2000 } else { 100 }]));
        let entry = Entry { id: id(1, 65), time: 65, kind: EntryKind::Normal, parts: parts.finish() };
        fixture.run(fixture.log.append_synced(vec![entry])).unwrap();
    };
    large(&fixture);
    let read = |fixture: &Fixture, index, part| fixture.run(fixture.log.read_part(index, part)).unwrap().bytes;
    assert!(read(&fixture, 65, 1).is_unique(), "a small part of a cached entry is copied");
    assert!(!read(&fixture, 65, 7).is_unique(), "a part that makes up most of its entry is not copied");
    let fixture = fixture.restart(Options { tail_cache_bytes: 0, ..options });
    fixture.log.applied(65);
    assert!(read(&fixture, 7, 1).is_unique(), "a small part that was read from a file is copied");
}

#[test]
fn a_read_during_a_truncation_does_not_mix_old_and_new_entries() {
    let fixture = filled(small(), 64, 77).restart(small());
    let mut reading = pin!(fixture.log.entries(1, 65, u64::MAX));
    assert!(reading.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    // The first segment has been read, but the others have not.
    fixture.executor.run_until_idle();
    fixture.run(fixture.log.truncate_after(Some(id(1, 1)))).unwrap();
    fixture.run(fixture.log.append_synced(entries(2, 2..65, 77))).unwrap();
    assert_eq!(fixture.run(reading).unwrap(), [entries(1, 1..2, 77), entries(2, 2..65, 77)].concat());
}

#[test]
fn a_read_during_a_purge_returns_purged() {
    let fixture = filled(small(), 64, 77).restart(small());
    let mut reading = pin!(fixture.log.entries(1, 65, u64::MAX));
    assert!(reading.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    purge_and_remove(&fixture, 60);
    assert!(matches!(fixture.run(reading), Err(Error::Purged { index: 1 })));
}

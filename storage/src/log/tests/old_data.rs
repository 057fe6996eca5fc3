//! Tests what old data costs to open and to read, and that the row index finds it.

use std::collections::BTreeMap;
use std::ops::Range;

use super::*;

const EVENT_BYTES: u64 = 200;
const EVENTS: u64 = 40_000;

fn options() -> Options {
    Options { segment_bytes: 2 << 20, tail_cache_bytes: 0, ..Options::default() }
}

fn event(entry: u64, part: u16) -> Bytes {
    format!("{entry:0100}{part:0100}").into()
}

fn body(entry: u64, part: u16) -> Body {
    Body { entry, part, time: entry, bytes: event(entry, part) }
}

/// Returns a reopened log with the events in entries of `per_entry` parts, or in body files.
fn store(per_entry: u16, is_moved: bool) -> Fixture {
    let fixture = Fixture::new(options());
    let indexes: Vec<u64> = (1..=EVENTS / u64::from(per_entry)).collect();

    for indexes in indexes.chunks(4000 / usize::from(per_entry)) {
        if is_moved {
            let bodies = indexes.iter().flat_map(|index| (0..per_entry).map(|part| body(*index, part)));
            fixture.run(fixture.log.insert_bodies(bodies.collect())).unwrap();
        } else {
            let entries = indexes.iter().map(|index| {
                let mut parts = Parts::builder();
                (0..per_entry).for_each(|part| parts.push(&event(*index, part)));
                Entry { id: id(1, *index), time: *index, kind: EntryKind::Normal, parts: parts.finish() }
            });
            fixture.run(fixture.log.append_synced(entries.collect())).unwrap();
        }
    }

    fixture.run(fixture.log.close()).unwrap();
    fixture.restart(options())
}

/// Reads and checks these events, `batch` at a time, and returns the bytes read from disk per event.
fn replay(fixture: &Fixture, per_entry: u16, events: impl Iterator<Item = u64>, batch: usize) -> u64 {
    let span = |number: u64| {
        let part = (number % u64::from(per_entry)) as u16;
        PartSpan { entry: 1 + number / u64::from(per_entry), parts: part..part + 1 }
    };
    let spans: Vec<PartSpan> = events.map(span).collect();
    let before = fixture.disk.counters().bytes_read;

    for spans in spans.chunks(batch) {
        for (span, read) in spans.iter().zip(fixture.run(fixture.log.read_ranges(spans))) {
            assert_eq!(read.unwrap(), PartsRead { time: span.entry, bytes: vec![event(span.entry, span.parts.start)] });
        }
    }
    (fixture.disk.counters().bytes_read - before) / spans.len() as u64
}

#[test]
fn a_replay_reads_about_what_it_delivers() {
    for is_moved in [false, true] {
        for per_entry in [1, 10, 100, 4000] {
            let fixture = store(per_entry, is_moved);
            let case = format!("{per_entry} parts per entry, moved: {is_moved}");

            for batch in [1, 100] {
                let scattered = replay(&fixture, per_entry, (7..EVENTS).step_by(100), batch);
                assert!(scattered <= 4096, "{scattered} bytes for one event in 100; {case}");
            }
            let bursts = replay(&fixture, per_entry, (0..EVENTS).filter(|number| number % 4000 < 100), 100);
            assert!(bursts <= 2 * EVENT_BYTES, "{bursts} bytes per event in bursts; {case}");
            let adjacent = replay(&fixture, per_entry, 0..EVENTS, 500);
            assert!(adjacent <= 2 * EVENT_BYTES, "{adjacent} bytes per adjacent event; {case}");
        }
    }
}

#[test]
fn a_start_reads_neither_the_bodies_nor_their_rows() {
    let disk = store(1, true).disk.process_crash();
    let before = disk.counters().bytes_read;

    let fixture = Fixture::on(disk, options());

    let segments = fixture.log.0.shared.index.lock().segments.clone();
    assert!(segments.len() > 3 && segments.values().all(|segment| segment.rows.are_in_footer()));
    // The in-memory disk has no holes, so the unused next segment is read too.
    let read = fixture.disk.counters().bytes_read - before;
    assert!(read < options().segment_bytes + (128 << 10), "{read}");
}

#[test]
fn a_corrupt_footer_loses_nothing_and_is_reported() {
    for is_moved in [false, true] {
        let intact = store(1, is_moved);
        let first = intact.log.segments()[0];
        let path = segment::path(&dir(), first.number);

        // The summary, the directory of a body file, and a page.
        for offset in [100, 330, 3000] {
            let disk = intact.disk.process_crash();
            assert!(disk.flip_bit(&path, 8 * (first.bytes + offset)));
            let report = intact.run(check(Arc::new(disk.copy()), &dir())).unwrap();
            assert!(report.findings.iter().any(|finding| finding.path == path), "{offset}: {report:?}");

            let reopened = Fixture::on(disk, options());
            replay(&reopened, 1, (0..EVENTS / 2).step_by(50), 100);
            if is_moved && offset > 100 {
                assert!(reopened.log.segments()[0].has_corrupt_footer, "{offset}");
            }
        }
    }
}

#[test]
fn a_body_file_is_read_without_its_footer_until_the_disk_has_space_for_it() {
    let fixture = Fixture::new(options());
    fixture.run(fixture.log.insert_bodies((1..=2000).map(|entry| body(entry, 0)).collect())).unwrap();
    let disk = fixture.disk.process_crash();
    let spare = segment::path(&dir(), 1);
    fixture.run(Disk::remove(&disk, &spare)).unwrap();
    disk.set_capacity(fixture.log.segments()[0].bytes);

    let fixture = Fixture::on(disk, options());
    let rows = fixture.log.0.shared.index.lock().segments.values().next().unwrap().rows.clone();
    replay(&fixture, 1, 0..2000, 100);
    assert!(!rows.are_in_footer());

    fixture.disk.set_capacity(u64::MAX);
    fixture.log.check_disk_space();
    fixture.executor.run_until_idle();
    replay(&fixture, 1, 0..2000, 100);
    assert!(rows.are_in_footer());
}

#[test]
fn the_rows_of_truncated_entries_are_ignored() {
    let options = Options { segment_bytes: 100 << 10, ..options() };
    let mut fixture = Fixture::new(options);
    let random = Random::from_seed(7);
    let mut expected: Vec<Entry> = Vec::new();

    for term in 1..30 {
        expected.truncate(expected.len().saturating_sub(random.below(150) as usize));
        fixture.run(fixture.log.truncate_after(expected.last().map(|last| last.id))).unwrap();
        let next = expected.len() as u64 + 1;
        let new = entries(term, next..next + 120, 100 + random.below(400) as usize);
        fixture.run(fixture.log.append_synced(new.clone())).unwrap();
        expected.extend(new);

        if term % 3 == 0 {
            fixture = fixture.restart(options);
        }
        for entry in expected.iter().rev() {
            let read = fixture.run(fixture.log.read_part_uncached(entry.id.index, 0)).unwrap();
            assert_eq!(Some(read.bytes), entry.parts.get(0));
        }
    }
}

#[test]
fn the_newest_copy_of_a_body_is_found_whatever_the_order_of_inserts() {
    let options = Options { segment_bytes: 64 << 10, ..options() };
    let mut fixture = Fixture::new(options);
    let random = Random::from_seed(3);
    let random_span = || {
        let start = random.below(30) as u16;
        PartSpan { entry: random.below(40).pow(3), parts: start..start + 1 + random.below(12) as u16 }
    };
    let mut model: BTreeMap<(u64, u16), Bytes> = BTreeMap::new();

    for round in 0..900 {
        let PartSpan { entry, parts } = random_span();
        let versioned = |part| Body { entry, part, time: entry, bytes: format!("{entry}/{part}/{round:060}").into() };
        model.extend(parts.clone().map(|part| ((entry, part), versioned(part).bytes)));
        fixture.run(fixture.log.insert_bodies(parts.map(versioned).collect())).unwrap();
        if round % 200 == 199 {
            fixture = fixture.restart(options);
        }

        let spans: Vec<PartSpan> = (0..8).map(|_| random_span()).collect();
        let expected = |entry, parts: Range<u16>| parts.map(|part| model.get(&(entry, part)).cloned()).collect();
        for (span, read) in spans.iter().zip(fixture.run(fixture.log.read_ranges(&spans))) {
            let expected: Option<Vec<Bytes>> = expected(span.entry, span.parts.clone());
            assert_eq!(read.ok().map(|read| read.bytes), expected, "{span:?}");
        }
        for Location { span, holder, .. } in fixture.run(fixture.log.locate(spans)).unwrap() {
            assert!(span.parts.clone().all(|part| model.contains_key(&(span.entry, part)) == (holder != Holder::None)));
        }
    }
}

#[test]
fn the_release_mark_is_durable() {
    let fixture = Fixture::new(small());
    fixture.run(fixture.log.set_release_mark(80)).unwrap();
    fixture.run(fixture.log.set_release_mark(70)).unwrap();

    let fixture = Fixture::on(fixture.disk.power_loss(&Random::from_seed(1)), small());
    assert_eq!(fixture.log.release_mark(), 70);

    assert!(fixture.disk.flip_bit(&dir().join("released"), 0));
    assert_eq!(fixture.restart(small()).log.release_mark(), 0);
}

//! Flips bits throughout sealed segments. Every flip is detected, corrupt data is never returned, and the rest stays
//! readable.

use super::*;

/// Every Nth bit is flipped.
const BIT_STRIDE: usize = 61;
const ENTRIES: u64 = 40;
/// The entries and parts in the body file. Consecutive parts share a frame.
const BODIES: [(u64, u16); 7] = [(900, 1), (901, 1), (902, 3), (902, 4), (902, 5), (903, 0), (903, 1)];

/// Returns a log with several sealed segments and one body segment.
fn fixture() -> Fixture {
    let fixture = Fixture::new(small());
    for from in (1..=ENTRIES).step_by(4) {
        fixture.run(fixture.log.append_synced(entries(1, from..from + 4, 120))).unwrap();
    }
    let bodies = BODIES.map(|(entry, part)| Body { entry, part, time: 1, bytes: vec![7; 100].into() }).to_vec();
    fixture.run(fixture.log.insert_bodies(bodies)).unwrap();
    fixture.run(fixture.log.finish_body_file()).unwrap();
    fixture.log.applied(ENTRIES);
    fixture
}

/// Returns how many entries cannot be read in full. Panics if wrong data is returned.
async fn lost(salvage: &mut Salvage) -> u64 {
    let mut lost = 0;
    for index in 1..=ENTRIES {
        let written = entry(1, index, 120);
        let mut intact = true;
        for part in 0..2 {
            match salvage.part(index, part).await {
                Ok(read) => assert_eq!((read.time, Some(read.bytes)), (written.time, written.parts.get(part))),
                Err(Error::Corrupt { .. } | Error::NotFound { .. }) => intact = false,
                Err(error) => panic!("{error}"),
            }
        }
        lost += u64::from(!intact);
    }

    let mut incomplete = BTreeSet::new();
    for (entry, part) in BODIES {
        match salvage.part(entry, part).await {
            Ok(read) => assert_eq!(read.bytes, vec![7; 100]),
            Err(Error::Corrupt { .. } | Error::NotFound { .. }) => drop(incomplete.insert(entry)),
            Err(error) => panic!("{error}"),
        }
    }
    lost + incomplete.len() as u64
}

/// Scrubs a sealed segment in small steps and returns the corruption found.
fn scrub(fixture: &Fixture, segment: u64) -> Vec<ScrubCorruption> {
    let (mut next, mut corruptions, mut bytes) = (Some(ScrubCursor::start_of(segment)), Vec::new(), 0);
    while let Some(cursor) = next {
        let result = fixture.run(fixture.log.scrub(cursor, 600)).unwrap();
        corruptions.extend(result.corruptions);
        bytes += result.bytes;
        next = result.next;
    }
    assert!(bytes > 0, "segment {segment} was not read");
    corruptions
}

#[test]
fn any_bit_flip_in_a_sealed_segment_is_detected_and_loses_at_most_one_entry() {
    let fixture = fixture();
    let disk: Arc<dyn Disk> = Arc::new(fixture.disk.clone());
    let sealed: Vec<SegmentInfo> = fixture.log.segments().into_iter().filter(|info| info.sealed).collect();
    assert!(sealed.len() > 3 && sealed.iter().any(|info| info.bodies_only));
    let (mut lossy, mut harmless) = (0, 0);
    for info in &sealed {
        assert!(scrub(&fixture, info.number).is_empty());
        let path = segment::path(&dir(), info.number);
        // A log segment has unused space before its trailer.
        let len = fixture.run(async { disk.open(&path).await?.len().await }).unwrap();
        let trailer = if info.bodies_only { info.bytes..len } else { len - 32..len };
        for bit in (0..usize::try_from(len * 8).unwrap()).step_by(BIT_STRIDE) {
            let (bit, byte) = (bit as u64, bit as u64 / 8);
            if byte >= info.bytes && !trailer.contains(&byte) {
                continue;
            }
            assert!(fixture.disk.flip_bit(&path, bit));
            let mut salvage = fixture.run(Salvage::open(Arc::clone(&disk), &dir())).unwrap();
            let findings = &salvage.report().findings;
            assert!(findings.iter().any(|finding| finding.path == path), "bit {bit} of {path:?}: {findings:?}");
            let is_harmless = findings.iter().all(|finding| finding.harmless);
            let lost = fixture.run(lost(&mut salvage));
            assert!(lost <= u64::from(!is_harmless), "bit {bit} of {path:?} loses {lost}: {:?}", salvage.report());
            (lossy, harmless) = (lossy + lost, harmless + u64::from(is_harmless));
            assert!(!scrub(&fixture, info.number).is_empty(), "bit {bit} of {path:?} is not found by the scrub");
            assert!(fixture.disk.flip_bit(&path, bit));
        }
    }
    assert!(lossy > 50 && harmless > 5, "{lossy} flips lost data, {harmless} were harmless");
}

#[test]
fn the_timestamp_of_a_corrupt_entry_is_never_too_early() {
    let fixture = fixture();
    let sealed: Vec<SegmentInfo> = fixture.log.segments().into_iter().filter(|info| info.sealed).collect();
    let second = sealed.iter().find(|info| info.number == 2).unwrap();
    let first = second.first.unwrap();
    let path = segment::path(&dir(), second.number);
    let bytes = fixture.run(async { Disk::open(&fixture.disk, &path).await?.read_at(0, 2000).await }).unwrap();
    let body = bytes.windows(20).position(|window| window.iter().all(|byte| *byte == window[0] && *byte > 0)).unwrap();
    // Corrupt the body of the segment's first entry, and then its frame header, which is shortly before the body.
    for (byte, expected) in [(body + 5, first * 1000), (body - 40, first * 1000)] {
        assert!(fixture.disk.flip_bit(&path, 8 * byte as u64));
        fixture.log.applied(ENTRIES);
        assert!(fixture.run(fixture.log.read_part(first, 1)).is_err(), "byte {byte}");
        assert_eq!(fixture.run(fixture.log.time_of(first)), Some(expected), "byte {byte}");
        // A corrupt frame header also makes the following entries unreadable.
        for later in first + 1..=second.last.unwrap() {
            let time = fixture.run(fixture.log.time_of(later)).unwrap();
            assert!(time >= later * 1000, "byte {byte}: entry {later} at {time}");
        }
        assert!(fixture.disk.flip_bit(&path, 8 * byte as u64));
        fixture.log.clear_read_ahead();
    }
}

#[test]
fn salvage_skips_truncated_entries() {
    let fixture = Fixture::new(small());
    fixture.run(fixture.log.append_synced(entries(1, 1..20, 120))).unwrap();
    fixture.run(fixture.log.truncate_after(Some(id(1, 9)))).unwrap();
    fixture.run(fixture.log.append_synced(entries(2, 10..15, 50))).unwrap();
    let mut salvage = fixture.run(Salvage::open(Arc::new(fixture.disk.copy()), &dir())).unwrap();
    let (mut from, mut found) = (0, Vec::new());
    while let Some(entry) = fixture.run(salvage.next_entry(from)).unwrap() {
        from = entry.id.index + 1;
        found.push(entry);
    }
    let mut expected = entries(1, 1..10, 120);
    expected.extend(entries(2, 10..15, 50));
    assert_eq!(found, expected);
}

#[test]
fn scrubbing_skips_missing_and_active_segments() {
    let fixture = fixture();
    let written = fixture.log.segments().into_iter().find(|info| !info.sealed).unwrap();
    for segment in [written.number, 999] {
        let result = fixture.run(fixture.log.scrub(ScrubCursor::start_of(segment), 600)).unwrap();
        assert!(result.bytes == 0 && result.corruptions.is_empty() && result.next.is_none());
    }
}

#[test]
fn a_corrupt_body_does_not_hide_the_others_in_its_frame() {
    let fixture = Fixture::new(small());
    let body = |part: u16| Body { entry: 9, part, time: 1, bytes: format!("the body {part}").into() };
    fixture.run(fixture.log.insert_bodies((3..8).map(body).collect())).unwrap();

    let number = fixture.log.segments()[0].number;
    let path = segment::path(&dir(), number);
    let bytes = fixture.run(async { Disk::open(&fixture.disk, &path).await?.read_at(0, 2000).await }).unwrap();
    let offset = bytes.windows(10).position(|window| window == b"the body 5").unwrap();
    assert!(fixture.disk.flip_bit(&path, 8 * offset as u64));

    for part in 3..8 {
        match fixture.run(fixture.log.read_part(9, part)) {
            Ok(read) => assert_eq!(read.bytes, body(part).bytes),
            Err(error) => assert!(part == 5 && error.is_corruption(), "{part}: {error}"),
        }
    }
    let lost: Vec<_> = scrub(&fixture, number).iter().map(|corruption| corruption.lost).collect();
    assert_eq!(lost, [Some((9, Some(5)))]);
}

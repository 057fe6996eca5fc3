//! Tests which segments are selected for reclaiming, and what remains of the log afterward.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use kubemq_runtime::Runtime;
use kubemq_storage::fs::MemoryDisk;
use kubemq_storage::log::{Holder, Location, Options};
use kubemq_storage::{Entry, EntryKind, LogId, Parts};

use super::*;
use crate::state_machine::{RestoreError, StateWalker, WalkStep};

fn segment(number: u64, first: u64, last: u64) -> SegmentInfo {
    let first = Some(first);
    let last = Some(last);
    SegmentInfo {
        number,
        first,
        last,
        bytes: 100,
        parts: 3,
        sealed: true,
        bodies_only: false,
        has_corrupt_footer: false,
    }
}

fn options(upto: u64) -> SweepOptions {
    SweepOptions { upto, max_ranges: usize::MAX, is_disk_low: false, preferred: BTreeSet::new() }
}

/// Makes a plan from referenced parts, each given as its segment and the size of its copy.
fn sweep(segments: &[SegmentInfo], options: SweepOptions, usage: &[(u64, u64)]) -> ReclaimPlan {
    let mut sweep = Sweep::new(segments.to_vec(), options);
    for (number, body_bytes) in usage.iter().copied() {
        let range = part_range(segments[number as usize - 1].first.unwrap(), 1, 1);
        let location = Location { position: 0, span: range.span(), holder: Holder::BodyFile(number), body_bytes };
        sweep.add(&[range], &[location]).unwrap();
    }
    sweep.finish(100)
}

fn sparse(plan: &ReclaimPlan) -> Vec<u64> {
    plan.sparse.iter().map(|sparse| sparse.segment.number).collect()
}

/// Returns the unreferenced and the sparse segments.
fn selected(segments: &[SegmentInfo], upto: u64, usage: &[(u64, u64)]) -> (Vec<u64>, Vec<u64>) {
    let plan = sweep(segments, options(upto), usage);
    (numbers(&plan.unreferenced), sparse(&plan))
}

#[test]
fn segments_are_selected_by_their_referenced_bytes() {
    let segments = [segment(1, 0, 9), segment(2, 10, 19), segment(3, 20, 29), segment(4, 30, 39)];
    assert_eq!(selected(&segments, 39, &[]), (vec![1, 2, 3, 4], vec![]));
    assert_eq!(selected(&segments, 39, &[(1, 24), (2, 25), (3, 1)]), (vec![4], vec![1, 3]));
    // Fuller segments are compacted if together they free a whole one, or if the disk is low on space.
    let usage = [(1, 26), (2, 74), (3, 75), (4, 90)];
    assert_eq!(selected(&segments, 39, &usage), (vec![], vec![1, 2]));
    assert_eq!(sparse(&sweep(&segments, SweepOptions { is_disk_low: true, ..options(39) }, &usage)), [1, 2, 3]);
    // Segments that extend past the snapshot are not selected.
    assert_eq!(selected(&segments, 28, &[(2, 100)]), (vec![1], vec![]));
    let open = SegmentInfo { sealed: false, ..segment(1, 0, 9) };
    assert_eq!(selected(&[open], 39, &[]), (vec![], vec![]));
}

#[test]
fn a_segment_without_entries_is_removed_with_its_predecessors() {
    let vote = SegmentInfo { first: None, last: None, ..segment(2, 0, 0) };
    let segments = [segment(1, 0, 9), vote, segment(3, 10, 12)];
    assert_eq!(selected(&segments, 8, &[]).0, Vec::<u64>::new());
    assert_eq!(selected(&segments, 9, &[]).0, [1, 2]);
}

#[test]
fn a_well_used_file_with_the_same_entries_does_not_starve_a_sparse_one() {
    let files = [1, 2].map(|number| SegmentInfo { bodies_only: true, ..segment(number, 0, 9) });
    let usage = [(1, 99), (2, 1)];

    let first = sweep(&files, SweepOptions { max_ranges: 1, ..options(9) }, &usage);
    assert!(first.is_empty());

    let second = sweep(&files, SweepOptions { max_ranges: 1, preferred: first.unfinished, ..options(9) }, &usage);
    assert_eq!(sparse(&second), [2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_newest_body_file_is_compacted_once_and_not_into_itself() {
    let log = open(&MemoryDisk::new()).await;
    let bodies = (1..50).map(|entry| Body { entry, part: 1, time: entry, bytes: content(entry, 1) });
    log.insert_bodies(bodies.collect()).await.unwrap();
    let referenced = [part_range(7, 1, 1)];

    reclaim(&log, 50, &referenced).await;

    assert_readable(&log, &referenced).await;
    assert_eq!(log.segments().iter().map(|segment| segment.parts).sum::<u64>(), 1);
    let next = make_plan(&log, 50, &referenced, usize::MAX).await;
    assert!(next.is_empty() && !next.has_spared_segments);
}

#[tokio::test(flavor = "multi_thread")]
async fn references_out_of_order_plan_nothing() {
    let log = open(&MemoryDisk::new()).await;
    append(&log, 1..100).await;

    let walk = Walk::new(Box::new(Source(vec![part_range(90, 1, 1), part_range(1, 1, 1)])), None);
    assert!(ReclaimPlan::compute(&log, options(99), walk).await.is_err());
}

/// Found by the simulation: bodies received with a snapshot were lost because the file that they were appended to had
/// been unreferenced when the plan was made.
#[tokio::test(flavor = "multi_thread")]
async fn bodies_inserted_after_planning_are_kept() {
    let log = open(&MemoryDisk::new()).await;
    let insert_body = async |entry: u64| {
        let body = Body { entry, part: 1, time: entry, bytes: content(entry, 1) };
        log.insert_bodies(vec![body]).await.unwrap();
    };
    insert_body(3).await;
    let mut plan = make_plan(&log, 9, &[], usize::MAX).await;
    insert_body(12).await;
    execute(&mut plan, &log, 20).await.unwrap();
    assert_readable(&log, &[part_range(12, 1, 1)]).await;
    reclaim(&log, 20, &[]).await;
    assert!(log.segments().iter().all(|segment| !segment.bodies_only), "{:?}", log.segments());
}

const PARTS: u16 = 20;

fn content(entry: u64, part: u16) -> Bytes {
    format!("{entry}/{part}").repeat(8).into()
}

fn part_range(entry: u64, first: u16, count: u16) -> PartRange {
    let bytes = (first..first + count).map(|part| content(entry, part).len()).sum::<usize>();
    PartRange { entry, first, count, bytes: u32::try_from(bytes).unwrap() }
}

async fn open(disk: &MemoryDisk) -> Log {
    let options = Options { segment_bytes: 16 << 10, tail_cache_bytes: 1 << 10, ..Options::default() };
    Log::open(Arc::new(disk.clone()), PathBuf::from("log"), options, &Runtime::real()).await.unwrap()
}

async fn append(log: &Log, entries: Range<u64>) {
    append_each(log, entries, content).await;
}

async fn append_each(log: &Log, entries: Range<u64>, content: fn(u64, u16) -> Bytes) {
    for index in entries {
        let mut parts = Parts::builder();
        parts.push(b"envelope");
        (1..PARTS).for_each(|part| parts.push(&content(index, part)));
        let id = LogId { term: 1, node: 1, index };
        log.append(vec![Entry { id, time: index, kind: EntryKind::Normal, parts: parts.finish() }], Box::new(drop));
        log.synced(index).await.unwrap();
        log.applied(index);
    }
}

/// Yields these ranges, a few at a time.
struct Source(Vec<PartRange>);

impl StateWalker<Vec<PartRange>> for Source {
    fn next(&mut self) -> Result<WalkStep<Vec<PartRange>>, RestoreError> {
        if self.0.is_empty() {
            return Ok(WalkStep::End);
        }
        let rest = self.0.split_off(self.0.len().min(7));
        Ok(WalkStep::Item(std::mem::replace(&mut self.0, rest)))
    }

    fn feed(&mut self, _: Option<Bytes>) {}
}

async fn make_plan(log: &Log, upto: u64, referenced: &[PartRange], max_ranges: usize) -> ReclaimPlan {
    let walk = Walk::new(Box::new(Source(referenced.to_vec())), None);
    ReclaimPlan::compute(log, SweepOptions { max_ranges, ..options(upto) }, walk).await.unwrap()
}

async fn execute(plan: &mut ReclaimPlan, log: &Log, purged: u64) -> Result<bool, Error> {
    let limit = ReclaimLimit::without_leases(purged);
    Ok(plan.remove_unreferenced(log, limit).await? | plan.compact(log, limit).await?)
}

async fn reclaim(log: &Log, upto: u64, referenced: &[PartRange]) {
    log.purge(LogId { term: 1, node: 1, index: upto }).await.unwrap();
    let mut plan = make_plan(log, upto, referenced, usize::MAX).await;
    execute(&mut plan, log, upto).await.unwrap();
    assert!(!plan.needs_another_round(log));
    assert!(plan.is_empty());
}

async fn assert_readable(log: &Log, referenced: &[PartRange]) {
    for PartRange { entry, first, count, .. } in referenced {
        for part in *first..first + count {
            let read = log.read_part(*entry, part).await.unwrap();
            assert_eq!((read.time, read.bytes), (*entry, content(*entry, part)));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_referenced_part_per_entry_does_not_pin_the_segments() {
    let disk = MemoryDisk::new();
    let log = open(&disk).await;
    append(&log, 1..300).await;
    let before = log.segments().iter().map(|segment| segment.bytes).sum::<u64>();
    let mut referenced: Vec<PartRange> =
        (1..280).map(|entry| part_range(entry, 1 + u16::try_from(entry % 17).unwrap(), 2)).collect();
    reclaim(&log, 280, &referenced).await;
    let after: u64 = log.segments().iter().map(|segment| segment.bytes).sum();
    assert!(after * 4 < before, "{after} of {before} bytes are left: {:?}", log.segments());
    assert_readable(&log, &referenced).await;

    // Body files are compacted again when they become sparse, and removed when they become unreferenced.
    referenced.retain(|part_range| part_range.entry % 9 == 0);
    append(&log, 300..400).await;
    reclaim(&log, 380, &referenced).await;
    assert_readable(&log, &referenced).await;
    log.close().await.unwrap();
    let log = open(&disk.process_crash()).await;
    assert_readable(&log, &referenced).await;
    reclaim(&log, 390, &referenced).await;
    assert_readable(&log, &referenced).await;
    reclaim(&log, 395, &[]).await;
    assert!(log.segments().len() <= 2, "{:?}", log.segments());
    assert!(
        log.read_part(referenced[0].entry, referenced[0].first).await.is_err(),
        "unreferenced parts are eventually removed"
    );
}

fn numbers(segments: &[SegmentInfo]) -> Vec<u64> {
    segments.iter().map(|segment| segment.number).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_well_used_segment_is_not_compacted() {
    let disk = MemoryDisk::new();
    let log = open(&disk).await;
    append(&log, 1..200).await;
    let before = log.segments();
    let referenced: Vec<PartRange> = (1..190).map(|entry| part_range(entry, 3, PARTS / 2)).collect();
    reclaim(&log, 190, &referenced).await;
    assert_eq!(numbers(&log.segments()), numbers(&before));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_segment_with_an_unreadable_part_is_kept() {
    let disk = MemoryDisk::new();
    let log = open(&disk).await;
    append(&log, 1..100).await;
    log.close().await.unwrap();
    let log = open(&disk).await;
    let first = log.segments()[0];
    log.purge(LogId { term: 1, node: 1, index: 90 }).await.unwrap();
    let referenced: Vec<PartRange> = (1..90).map(|entry| part_range(entry, 1, 1)).collect();
    let mut plan = make_plan(&log, 90, &referenced, usize::MAX).await;
    // Corrupt some of the first entries.
    for bit in (4000..40_000).step_by(8) {
        assert!(disk.flip_bit(&PathBuf::from(format!("log/{:012}.seg", first.number)), bit));
    }
    assert!(execute(&mut plan, &log, 90).await.is_err());
    let left = log.segments();
    assert_eq!(left[0], first);
    let entries = |segment: &&SegmentInfo| !segment.bodies_only && segment.last.is_some_and(|last| last < 90);
    assert_eq!(left.iter().filter(entries).count(), 1, "the other segments are reclaimed: {left:?}");
    assert_readable(&log, &referenced[60..]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_does_not_copy_again_what_an_interrupted_attempt_copied() {
    let log = open(&MemoryDisk::new()).await;
    append(&log, 1..100).await;
    log.purge(LogId { term: 1, node: 1, index: 90 }).await.unwrap();
    let referenced: Vec<PartRange> = (1..90).map(|entry| part_range(entry, 1, 1)).collect();
    let mut plan = make_plan(&log, 90, &referenced, usize::MAX).await;
    let planned: usize = plan.sparse.iter().map(|sparse| sparse.referenced.len()).sum();
    let first = &plan.sparse[0];
    copy(&log, first.segment.number, first.referenced.batches()[0].spans()[..1].to_vec()).await.unwrap();
    execute(&mut plan, &log, 90).await.unwrap();
    let copied: u64 = log.segments().iter().filter(|segment| segment.bodies_only).map(|segment| segment.parts).sum();
    assert_eq!(copied, planned as u64);
    assert_readable(&log, &referenced).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn small_referenced_parts_do_not_pin_large_unreferenced_ones() {
    let disk = MemoryDisk::new();
    let log = open(&disk).await;
    let content = |_, part| if part % 2 == 0 { Bytes::from(vec![7; 1000]) } else { Bytes::from_static(b"small") };
    append_each(&log, 1..100, content).await;
    let before: u64 = log.segments().iter().map(|segment| segment.bytes).sum();
    let small = (1..90).flat_map(|entry| (1..PARTS).step_by(2).map(move |part| (entry, part)));
    let referenced: Vec<PartRange> =
        small.map(|(entry, first)| PartRange { entry, first, count: 1, bytes: 5 }).collect();
    reclaim(&log, 90, &referenced).await;
    let after: u64 = log.segments().iter().map(|segment| segment.bytes).sum();
    assert!(after * 4 < before, "{after} of {before} bytes are left: {:?}", log.segments());
    for PartRange { entry, first, .. } in referenced {
        assert_eq!(log.read_part(entry, first).await.unwrap().bytes, "small");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_completes_with_a_small_limit_per_round() {
    const MAX_RANGES: usize = 20;
    let disk = MemoryDisk::new();
    let log = open(&disk).await;
    append(&log, 1..100).await;
    log.purge(LogId { term: 1, node: 1, index: 90 }).await.unwrap();
    let referenced: Vec<PartRange> =
        (1..90).flat_map(|entry| [part_range(entry, 3, 1), part_range(entry, 9, 1)]).collect();
    let mut rounds = 0;
    loop {
        let mut plan = make_plan(&log, 90, &referenced, MAX_RANGES).await;
        let planned: usize = plan.sparse.iter().map(|sparse| sparse.referenced.len()).sum();
        assert!(planned <= MAX_RANGES, "{planned}");
        assert!(execute(&mut plan, &log, 90).await.unwrap());
        rounds += 1;
        if !plan.needs_another_round(&log) {
            break;
        }
        assert!(rounds < referenced.len(), "compaction terminates");
    }
    assert!(rounds > 5, "a segment has more ranges than one round copies");
    let entries = |segment: &&SegmentInfo| !segment.bodies_only && segment.last.is_some_and(|last| last < 90);
    assert_eq!(log.segments().iter().filter(entries).count(), 0, "{:?}", log.segments());
    assert_readable(&log, &referenced).await;
}

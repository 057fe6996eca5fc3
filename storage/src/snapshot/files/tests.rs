use super::*;
use crate::fs::MemoryDisk;
use crate::fs::memory::{Observer, Step};
use futures_util::FutureExt;
use kubemq_runtime::Random;
use std::sync::atomic::{AtomicU64, Ordering};

fn dir() -> PathBuf {
    PathBuf::from("/data/snapshots")
}

/// Runs a future to completion. Calls to the in-memory disk are ready immediately, so it only has to poll through
/// yields.
fn run_now<T>(future: impl Future<Output = T>) -> T {
    let mut future = Box::pin(future);
    (0..10_000).find_map(|_| future.as_mut().now_or_never()).expect("a memory disk never waits")
}

fn open(disk: &MemoryDisk) -> Files {
    run_now(Files::open(Arc::new(disk.clone()), dir())).unwrap()
}

/// Writes a complete snapshot.
async fn write(files: &Files, meta: Bytes, chunks: impl IntoIterator<Item = Bytes>) -> Result<SnapshotFile, Error> {
    let mut writer = files.begin(Reserve::Normal, meta).await?;
    for chunk in chunks {
        if let Err(error) = writer.push(chunk).await {
            writer.abandon().await;
            return Err(error);
        }
    }
    writer.finish().await
}

/// The content of a snapshot file.
#[derive(Debug)]
struct Loaded {
    file: SnapshotFile,
    meta: Bytes,
    chunks: Vec<Bytes>,
}

async fn read(files: &Files, file: &SnapshotFile) -> Result<Loaded, Error> {
    let mut reader = files.open_snapshot(file).await?.reader().await?;
    let mut chunks = Vec::new();
    while let Some(chunk) = reader.next_chunk().await? {
        chunks.push(chunk);
    }
    Ok(Loaded { file: file.clone(), meta: reader.meta().clone(), chunks })
}

async fn newest(files: &Files) -> Result<Option<Loaded>, Error> {
    match files.files().last() {
        Some(file) => read(files, file).await.map(Some),
        None => Ok(None),
    }
}

fn meta(number: u64) -> Bytes {
    Bytes::from(format!("metadata of {number}"))
}

/// Returns chunks derived from `number`: empty ones, small ones, and one that is larger than a write buffer.
fn chunks(number: u64) -> Vec<Bytes> {
    let random = Random::from_seed(number);
    let lengths = [0, 1, 700, 9_000, 300_000, 1_200_000, 5];
    let chunk = |length| {
        let mut bytes = vec![0; length];
        random.fill(&mut bytes);
        Bytes::from(bytes)
    };
    lengths.into_iter().map(chunk).collect()
}

fn small(number: u64) -> Vec<Bytes> {
    (0..700).map(|n| Bytes::from(format!("chunk {n} of {number}"))).collect()
}

#[test]
fn snapshots_round_trip_and_two_are_kept() {
    let disk = MemoryDisk::new();
    let snapshots = open(&disk);
    assert!(run_now(newest(&snapshots)).unwrap().is_none());
    for number in 1..=4 {
        let file = run_now(write(&snapshots, meta(number), chunks(number))).unwrap();
        let loaded = run_now(newest(&snapshots)).unwrap().unwrap();
        assert_eq!((loaded.file, loaded.meta, loaded.chunks), (file, meta(number), chunks(number)));
    }
    for snapshots in [snapshots, open(&disk)] {
        let files = snapshots.files();
        assert_eq!(files.iter().map(|file| file.number).collect::<Vec<_>>(), [3, 4]);
        let loaded = run_now(read(&snapshots, &files[0])).unwrap();
        assert_eq!((loaded.meta, loaded.chunks), (meta(3), chunks(3)));
    }
    assert_eq!(run_now(disk.list(&dir())).unwrap().len(), 2);
}

/// Makes the disk full.
fn fill(disk: &MemoryDisk) {
    const CAPACITY: u64 = 1 << 40;
    disk.set_capacity(CAPACITY);
    disk.set_capacity(CAPACITY - run_now(disk.free_space(&dir())).unwrap());
}

#[test]
fn reserved_space_allows_repeated_snapshots_on_a_full_disk() {
    let disk = MemoryDisk::new();
    let snapshots = open(&disk);
    run_now(write(&snapshots, meta(1), chunks(1))).unwrap();
    fill(&disk);
    let full = run_now(write(&snapshots, meta(2), chunks(2))).unwrap_err();
    assert!(full.is_disk_full(), "no space was reserved: {full}");
    disk.set_capacity(u64::MAX);
    run_now(snapshots.reserve_space(Reserve::Normal)).unwrap();
    fill(&disk);
    for (number, snapshots) in [(3, snapshots), (4, open(&disk)), (5, open(&disk))] {
        run_now(write(&snapshots, meta(number), chunks(number))).unwrap();
        assert_eq!(run_now(newest(&snapshots)).unwrap().unwrap().chunks, chunks(number));
        // Reserve the space that this snapshot did not use and that an older one freed.
        run_now(snapshots.reserve_space(Reserve::Normal)).unwrap();
        fill(&disk);
    }
}

/// Writes a snapshot that may use the reserves up to `max`.
async fn write_using(files: &Files, max: Reserve, number: u64) -> Result<SnapshotFile, Error> {
    let mut writer = files.begin(max, meta(number)).await?;
    for chunk in chunks(number) {
        writer.push(chunk).await?;
    }
    writer.finish().await
}

fn reserve_files(disk: &MemoryDisk) -> Vec<String> {
    run_now(disk.list(&dir())).unwrap().into_iter().filter(|name| name.ends_with(".free")).collect()
}

#[test]
fn each_reserve_is_kept_for_its_purpose_and_the_last_is_refilled_first() {
    let disk = MemoryDisk::new();
    let snapshots = open(&disk);
    run_now(snapshots.reserve_space(Reserve::Normal)).unwrap();
    run_now(write_using(&snapshots, Reserve::LastResort, 1)).unwrap();
    assert_eq!(reserve_files(&disk), ["compaction.free", "last-resort.free"], "the normal reserve is used first");
    // Another process takes what each snapshot releases.
    fill(&disk);
    run_now(snapshots.reserve_space(Reserve::Normal)).unwrap();
    assert!(run_now(write(&snapshots, meta(2), chunks(2))).unwrap_err().is_disk_full());
    run_now(write_using(&snapshots, Reserve::Compaction, 2)).unwrap();
    fill(&disk);
    assert!(run_now(write_using(&snapshots, Reserve::Compaction, 3)).unwrap_err().is_disk_full());

    let snapshots = open(&disk);
    run_now(write_using(&snapshots, Reserve::LastResort, 3)).unwrap();
    assert_eq!(run_now(newest(&snapshots)).unwrap().unwrap().chunks, chunks(3));
    run_now(snapshots.reserve_space(Reserve::Normal)).unwrap();
    assert_eq!(snapshots.0.reserves.largest(Reserve::LastResort), Reserve::LastResort);
}

#[test]
fn a_snapshot_that_does_not_fit_leaves_the_space_reserved() {
    let disk = MemoryDisk::new();
    let snapshots = open(&disk);
    run_now(snapshots.reserve_space(Reserve::Normal)).unwrap();
    fill(&disk);
    assert!(run_now(write(&snapshots, meta(1), (1..=4).flat_map(chunks))).unwrap_err().is_disk_full());
    fill(&disk);
    run_now(write(&snapshots, meta(2), chunks(2))).unwrap();
    assert_eq!(run_now(newest(&snapshots)).unwrap().unwrap().chunks, chunks(2));
}

#[test]
fn an_empty_snapshot_is_valid() {
    let snapshots = open(&MemoryDisk::new());
    run_now(write(&snapshots, Bytes::new(), [])).unwrap();
    let loaded = run_now(newest(&snapshots)).unwrap().unwrap();
    assert_eq!((loaded.meta, loaded.chunks), (Bytes::new(), vec![]));
}

#[test]
fn abandoned_snapshots_are_removed_immediately_and_dropped_ones_at_the_next_open() {
    let disk = MemoryDisk::new();
    let snapshots = open(&disk);
    let mut writer = run_now(snapshots.begin(Reserve::Normal, meta(1))).unwrap();
    run_now(writer.push(Bytes::from_static(b"a chunk"))).unwrap();
    run_now(writer.abandon());
    assert!(run_now(disk.list(&dir())).unwrap().is_empty());
    drop(run_now(snapshots.begin(Reserve::Normal, meta(2))).unwrap());
    assert_eq!(run_now(disk.list(&dir())).unwrap().len(), 1);
    open(&disk);
    assert!(run_now(disk.list(&dir())).unwrap().is_empty());
}

#[test]
fn a_reader_continues_while_newer_snapshots_are_written() {
    let snapshots = open(&MemoryDisk::new());
    let file = run_now(write(&snapshots, meta(1), chunks(1))).unwrap();
    let mut reader = run_now(run_now(snapshots.open_snapshot(&file)).unwrap().reader()).unwrap();
    for number in 2..6 {
        run_now(write(&snapshots, meta(number), small(number))).unwrap();
    }
    assert!(!snapshots.files().contains(&file));
    assert_eq!(reader.meta(), &meta(1));
    for chunk in chunks(1) {
        assert_eq!(run_now(reader.next_chunk()).unwrap(), Some(chunk));
    }
    assert_eq!(run_now(reader.next_chunk()).unwrap(), None);
    assert_eq!(run_now(reader.next_chunk()).unwrap(), None);
}

#[test]
fn oversized_metadata_and_chunks_are_rejected() {
    let disk = MemoryDisk::new();
    let snapshots = open(&disk);
    let rejected = run_now(write(&snapshots, Bytes::from(vec![0; MAX_META_BYTES + 1]), []));
    assert!(matches!(rejected, Err(Error::Rejected { .. })));
    let rejected = run_now(write(&snapshots, meta(1), [Bytes::from(vec![0; MAX_CHUNK_BYTES + 1])]));
    assert!(matches!(rejected, Err(Error::Rejected { .. })));
    assert!(run_now(disk.list(&dir())).unwrap().is_empty());
}

/// Modifies the file `name` on the disk.
fn corrupt(disk: &MemoryDisk, name: &str, change: impl FnOnce(&mut Vec<u8>)) {
    let path = dir().join(name);
    let file = run_now(disk.open(&path)).unwrap();
    let length = usize::try_from(run_now(file.len()).unwrap()).unwrap();
    let mut bytes = run_now(file.read_at(0, length)).unwrap().to_vec();
    change(&mut bytes);
    run_now(file.set_len(0)).unwrap();
    run_now(file.write_at(0, &[Bytes::from(bytes)])).unwrap();
}

#[test]
fn every_bit_flip_and_truncation_is_detected() {
    let disk = MemoryDisk::new();
    let snapshots = open(&disk);
    let content = [Bytes::from_static(b"first"), Bytes::new(), Bytes::from_static(b"third")];
    let file = run_now(write(&snapshots, Bytes::from_static(b"meta"), content.clone())).unwrap();
    let path = dir().join(&file.name);
    let length = run_now(run_now(disk.open(&path)).unwrap().len()).unwrap();
    let fails = |case: &str| match run_now(read(&open(&disk), &file)) {
        Err(Error::Corrupt { path: named, .. } | Error::UnknownVersion { path: named, .. }) => assert_eq!(named, path),
        other => panic!("{case}: {other:?}"),
    };
    for bit in 0..length * 8 {
        let byte = usize::try_from(bit / 8).unwrap();
        corrupt(&disk, &file.name, |bytes| bytes[byte] ^= 1 << (bit % 8));
        fails(&format!("bit {bit}"));
        corrupt(&disk, &file.name, |bytes| bytes[byte] ^= 1 << (bit % 8));
    }
    for cut in 0..length {
        let copy = disk.copy();
        corrupt(&copy, &file.name, |bytes| bytes.truncate(usize::try_from(cut).unwrap()));
        let snapshots = open(&copy);
        assert!(matches!(run_now(read(&snapshots, &file)), Err(Error::Corrupt { .. })), "truncated at {cut}");
    }
    corrupt(&disk, &file.name, |bytes| bytes.push(0));
    fails("an extra byte");
    corrupt(&disk, &file.name, |bytes| bytes.truncate(bytes.len() - 1));
    assert_eq!(run_now(read(&open(&disk), &file)).unwrap().chunks, content);
}

#[test]
fn swapped_and_missing_chunks_are_detected() {
    let disk = MemoryDisk::new();
    let snapshots = open(&disk);
    let file =
        run_now(write(&snapshots, Bytes::new(), [Bytes::from_static(b"aaaa"), Bytes::from_static(b"bbbb")])).unwrap();
    let (first, second) = (HEADER_BYTES, HEADER_BYTES + CHUNK_HEADER_BYTES + 4);
    let swapped = disk.copy();
    corrupt(&swapped, &file.name, |bytes| {
        let (head, tail) = bytes.split_at_mut(second);
        head[first..].swap_with_slice(&mut tail[..CHUNK_HEADER_BYTES + 4]);
    });
    assert!(matches!(run_now(read(&open(&swapped), &file)), Err(Error::Corrupt { .. })));
    let dropped = disk.copy();
    corrupt(&dropped, &file.name, |bytes| drop(bytes.drain(second..second + CHUNK_HEADER_BYTES + 4)));
    assert!(matches!(run_now(read(&open(&dropped), &file)), Err(Error::Corrupt { .. })));
}

#[test]
fn a_corrupt_snapshot_does_not_displace_an_intact_one() {
    let disk = MemoryDisk::new();
    let snapshots = open(&disk);
    for number in 1..=2 {
        run_now(write(&snapshots, meta(number), small(number))).unwrap();
    }
    let newest = snapshots.files()[1].clone();
    corrupt(&disk, &newest.name, |bytes| bytes[200] ^= 1);
    let snapshots = open(&disk);
    assert!(matches!(run_now(read(&snapshots, &newest)), Err(Error::Corrupt { .. })));
    run_now(write(&snapshots, meta(3), small(3))).unwrap();
    assert_eq!(snapshots.files().iter().map(|file| file.number).collect::<Vec<_>>(), [1, 3]);
    assert_eq!(run_now(read(&snapshots, &snapshots.files()[0])).unwrap().meta, meta(1));
}

#[test]
fn a_snapshot_from_a_newer_version_has_its_own_error() {
    let disk = MemoryDisk::new();
    let snapshots = open(&disk);
    let file = run_now(write(&snapshots, meta(1), small(1))).unwrap();
    corrupt(&disk, &file.name, |bytes| bytes[8] = 9);
    assert!(matches!(run_now(read(&snapshots, &file)), Err(Error::UnknownVersion { found: 9, supported: 1, .. })));
}

/// Writes four snapshots, and after every disk operation checks what a crash would leave.
fn crash_everywhere(crash: fn(&MemoryDisk, u64) -> MemoryDisk) -> u64 {
    let disk = MemoryDisk::new();
    let snapshots = open(&disk);
    let completed = Arc::new(AtomicU64::new(0));
    let crash_points = Arc::new(AtomicU64::new(0));
    let observer: Observer = {
        let (completed, crash_points) = (Arc::clone(&completed), Arc::clone(&crash_points));
        Arc::new(move |step: Step, disk: &MemoryDisk| {
            let completed = completed.load(Ordering::Relaxed);
            for seed in 0..4 {
                let crash_point = crash_points.fetch_add(1, Ordering::Relaxed);
                let found = open(&crash(disk, crash_point));
                let case = format!("crash point {crash_point} (seed {seed}) after {step:?} with {completed} completed");
                let loaded = run_now(newest(&found)).expect(&case);
                let number = loaded.as_ref().map_or(0, |loaded| loaded.file.number);
                // The newest is the last completed snapshot or the one that was being completed.
                assert!(number == completed || number == completed + 1, "{case}: found {number}");
                if let Some(loaded) = loaded {
                    assert_eq!((loaded.meta, loaded.chunks), (meta(number), small(number)), "{case}");
                }
                // No partial snapshot is visible, and every visible one is readable.
                for file in found.files() {
                    run_now(read(&found, &file)).expect(&case);
                }
                let names = run_now(found.0.disk.list(&dir())).unwrap();
                assert_eq!(names.len(), found.files().len(), "{case}: {names:?}");
            }
        })
    };
    disk.observe(observer);
    for number in 1..=4 {
        run_now(write(&snapshots, meta(number), small(number))).unwrap();
        completed.store(number, Ordering::Relaxed);
    }
    crash_points.load(Ordering::Relaxed)
}

#[test]
fn a_power_loss_at_any_point_leaves_the_last_or_the_previous_snapshot_intact() {
    let crash_points = crash_everywhere(|disk, seed| disk.power_loss(&Random::from_seed(seed)));
    assert!(crash_points >= 100, "{crash_points} crash points");
}

#[test]
fn a_process_crash_at_any_point_leaves_the_last_or_the_previous_snapshot_intact() {
    let crash_points = crash_everywhere(|disk, _| disk.process_crash());
    assert!(crash_points >= 100, "{crash_points} crash points");
}

//! The decoders that may receive corrupt bytes, and the invariants that must hold for the input that they accept.
#![expect(clippy::expect_used, clippy::panic, reason = "a broken invariant is reported by panicking")]

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use kubemq_broker::{Operation, State, decode_run_block};
use kubemq_raft::entry_format::Envelope;
use kubemq_raft::network::PeerFrame;
use kubemq_runtime::{Random, Runtime};
use kubemq_server::config::{Config, Sources};
use kubemq_storage::fs::{Disk, MemoryDisk};
use kubemq_storage::log::{self, Log};
use kubemq_storage::snapshot::Snapshots;
use kubemq_storage::{Entry, EntryKind, LogId, Parts, Vote};

use crate::{amqp, protocols, samples};

/// The result of passing bytes to a decoder.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    /// The bytes were rejected.
    Rejected,
    /// The bytes were accepted, and the result satisfies the invariants.
    Accepted,
    /// The bytes were accepted, but the result violates an invariant.
    Violated,
}

impl Verdict {
    pub(crate) fn accepted(is_valid: bool) -> Self {
        if is_valid { Self::Accepted } else { Self::Violated }
    }
}

/// A decoder to fuzz.
pub struct Target {
    /// Its name on the command line.
    pub name: &'static str,
    /// The number of seeds in a test run.
    pub seeds: u64,
    /// Returns valid bytes.
    pub(crate) sample: fn(&Random) -> Vec<u8>,
    /// Decodes bytes. May panic if accepted input violates an invariant.
    pub(crate) read: fn(&[u8]) -> Verdict,
}

/// All fuzz targets.
pub const TARGETS: [Target; 17] = [
    Target { name: "operation", seeds: 30_000, sample: operation, read: read_operation },
    Target { name: "snapshot", seeds: 10_000, sample: samples::snapshot, read: read_snapshot },
    Target { name: "runs", seeds: 5_000, sample: samples::runs, read: read_runs },
    Target { name: "timers", seeds: 5_000, sample: samples::timers, read: read_timers },
    Target { name: "pack", seeds: 10_000, sample: pack, read: read_pack },
    Target { name: "envelope", seeds: 20_000, sample: samples::envelope, read: read_envelope },
    Target { name: "frame", seeds: 20_000, sample: samples::frame, read: read_frame },
    Target { name: "config", seeds: 1_000, sample: samples::config, read: read_config },
    Target { name: "log", seeds: 300, sample: log_sample, read: read_log },
    Target { name: "snapshot_file", seeds: 300, sample: snapshot_file, read: read_snapshot_file },
    Target { name: "http2", seeds: 5_000, sample: protocols::http2, read: protocols::read_http2 },
    Target { name: "stomp", seeds: 5_000, sample: protocols::stomp, read: protocols::read_stomp },
    Target { name: "memcached", seeds: 5_000, sample: protocols::memcached, read: protocols::read_memcached },
    Target { name: "peer", seeds: 5_000, sample: protocols::peer, read: protocols::read_peer },
    Target { name: "kafka", seeds: 20_000, sample: protocols::kafka_request, read: protocols::read_kafka_request },
    Target { name: "kafka_batch", seeds: 3_000, sample: protocols::kafka_batch, read: protocols::read_kafka_batch },
    Target { name: "amqp", seeds: 20_000, sample: amqp::frame, read: amqp::read_frame },
];

fn pack(random: &Random) -> Vec<u8> {
    let mut samples = kubemq_formats::packs::fuzzing::samples();

    samples.swap_remove(random.below(samples.len() as u64) as usize)
}

fn read_pack(bytes: &[u8]) -> Verdict {
    if kubemq_formats::packs::fuzzing::decode(bytes) { Verdict::Accepted } else { Verdict::Rejected }
}

fn operation(random: &Random) -> Vec<u8> {
    samples::operation(random).to_bytes().to_vec()
}

/// An accepted operation survives a round trip, can be applied to any state, and leaves a state that can be
/// snapshotted.
fn read_operation(bytes: &[u8]) -> Verdict {
    let bytes = Bytes::copy_from_slice(bytes);
    let decoded = Operation::decode(&bytes);
    if let Ok(operation) = &decoded {
        assert_eq!(Operation::decode(&operation.to_bytes()).as_ref(), Ok(operation));
    }
    let state = samples::state(&Random::from_seed(bytes.len() as u64 % 16));
    // A state skips operations that it cannot decode.
    let keeps_working = samples::keeps_working(state, &[bytes]);
    if keeps_working && decoded.is_err() { Verdict::Rejected } else { Verdict::accepted(keeps_working) }
}

/// A restored state keeps working like any other.
fn read_snapshot(bytes: &[u8]) -> Verdict {
    let chunks = bytes.chunks(700).map(Bytes::copy_from_slice);
    let Ok(state) = State::restore(chunks) else { return Verdict::Rejected };
    let random = Random::from_seed(bytes.len() as u64);
    let operations: Vec<Bytes> = (0..20).map(|_| samples::operation(&random).to_bytes()).collect();
    Verdict::accepted(samples::keeps_working(state, &operations))
}

fn read_runs(bytes: &[u8]) -> Verdict {
    let block = Bytes::copy_from_slice(bytes);
    decode_run_block(&block).map_or(Verdict::Rejected, |runs| Verdict::accepted(runs.len() <= block.len()))
}

/// A state reloads its own timer blocks and rejects all others.
fn read_timers(bytes: &[u8]) -> Verdict {
    let (block, snapshot) = (Bytes::copy_from_slice(bytes), samples::delayed().snapshot());
    let mut state = samples::delayed().clone();
    let Some((_, own)) = snapshot.sealed_blocks().find(|(key, _)| state.reload(*key, &block)) else {
        return Verdict::Rejected;
    };
    Verdict::accepted(own == block)
}

fn read_envelope(bytes: &[u8]) -> Verdict {
    let Ok(envelope) = Envelope::decode(bytes) else { return Verdict::Rejected };
    Verdict::accepted(Envelope::decode(&envelope.encode()) == Ok(envelope))
}

fn read_frame(bytes: &[u8]) -> Verdict {
    let Ok(frame) = PeerFrame::from_bytes(Bytes::copy_from_slice(bytes)) else { return Verdict::Rejected };
    Verdict::accepted(frame.to_bytes() == bytes)
}

/// Any file yields either a configuration or a list of errors.
fn read_config(bytes: &[u8]) -> Verdict {
    let dir = tempfile::tempdir().expect("create a temporary directory");
    let mut verdict = Verdict::Rejected;
    for extension in ["toml", "json", "yaml"] {
        let file = dir.path().join(format!("config.{extension}"));
        std::fs::write(&file, bytes).expect("write the configuration file");
        match Config::load(&Sources { file: Some(file), ..Sources::default() }) {
            Ok(config) if !config.host.is_empty() => verdict = Verdict::Accepted,
            Err(invalid) if !invalid.to_string().is_empty() => {}
            _ => return Verdict::Violated,
        }
    }
    verdict
}

/// The directory of the log's single segment, or of the single snapshot.
const DIR: &str = "/log";

/// Runs `work` in a runtime, which opening a log requires.
fn with_runtime<T>(work: impl AsyncFnOnce(&Runtime) -> T) -> T {
    let executor = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("start the executor");
    executor.block_on(async { work(&Runtime::real()).await })
}

fn options() -> log::Options {
    log::Options { segment_bytes: 8 << 10, ..log::Options::default() }
}

/// Writes a snapshot to an empty disk and returns the bytes of its file, and its path.
async fn write_snapshot(meta: Bytes, chunks: Vec<Bytes>, runtime: &Runtime) -> (Vec<u8>, PathBuf) {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let snapshots = Snapshots::open(Arc::clone(&disk), DIR.into(), runtime).await.expect("open the snapshot directory");
    let mut writer = snapshots.begin(meta).await.expect("start a snapshot file");
    for chunk in chunks {
        writer.push(chunk).await.expect("write a chunk");
    }
    let path = Path::new(DIR).join(writer.finish().await.expect("finish the snapshot").name);
    let file = disk.open(&path).await.expect("open the snapshot file");
    let length = usize::try_from(file.len().await.expect("get the file's length")).expect("the length fits in a usize");
    (file.read_at(0, length).await.expect("read the file").to_vec(), path)
}

fn snapshot_file(random: &Random) -> Vec<u8> {
    let piece = || Bytes::from(vec![7; usize::try_from(random.below(500)).expect("the length fits in a usize")]);
    let chunks = (0..random.below(5)).map(|_| piece()).collect();
    with_runtime(async |runtime| write_snapshot(piece(), chunks, runtime).await.0)
}

/// If a file can be read to its end, writing its contents again produces the same bytes.
fn read_snapshot_file(bytes: &[u8]) -> Verdict {
    with_runtime(async |runtime| {
        let (_, path) = write_snapshot(Bytes::new(), Vec::new(), runtime).await;
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
        disk.create_dir_all(Path::new(DIR)).await.expect("create the directory");
        let file = disk.create(&path).await.expect("create the file");
        file.write_at(0, &[Bytes::copy_from_slice(bytes)]).await.expect("write the file");
        let snapshots = Snapshots::open(disk, DIR.into(), runtime).await.expect("open the snapshot directory");
        let found = snapshots.files().pop().expect("the snapshot file is listed");
        let Ok(held) = snapshots.open_snapshot(&found).await else { return Verdict::Rejected };
        let Ok(mut reader) = held.reader().await else { return Verdict::Rejected };
        let mut chunks = Vec::new();
        loop {
            match reader.next_chunk().await {
                Ok(Some(chunk)) => chunks.push(chunk),
                Ok(None) => break,
                Err(_) => return Verdict::Rejected,
            }
        }
        Verdict::accepted(write_snapshot(reader.meta().clone(), chunks, runtime).await.0 == bytes)
    })
}

fn id(index: u64) -> LogId {
    LogId { term: 1, node: 1, index }
}

/// Returns the bytes of a log segment, without trailing zeros.
fn log_sample(random: &Random) -> Vec<u8> {
    let disk = MemoryDisk::new();
    with_runtime(async |runtime| {
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let log = Log::open(shared.clone(), DIR.into(), options(), runtime).await.expect("open a new log");
        log.save_vote(Vote { term: 1, node: 1, committed: true }).await.expect("save the vote");
        let last = 1 + random.below(8);
        for index in 1..=last {
            let mut parts = Parts::builder();
            parts.push(b"head");
            parts.push(&[7; 60]);
            let entry = Entry { id: id(index), time: index, kind: EntryKind::Normal, parts: parts.finish() };
            log.append(vec![entry], Box::new(drop));
        }
        log.synced(last).await.expect("sync the entries");
        log.close().await.expect("close the log");
        let names = shared.list(Path::new(DIR)).await.expect("list the directory");
        let name = names.iter().filter(|name| name.ends_with(".seg")).min().expect("the log has a segment").clone();
        let file = shared.open(&Path::new(DIR).join(&name)).await.expect("open the segment");
        let mut bytes = file.read_at(0, 8 << 10).await.expect("read the segment").to_vec();
        let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |at| at + 1);
        bytes.truncate(end);
        bytes
    })
}

/// A log that opens can be read to its end, closed and reopened with the same state. The offline check must also
/// complete on corrupt input.
fn read_log(bytes: &[u8]) -> Verdict {
    with_runtime(async |runtime| {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
        disk.create_dir_all(Path::new(DIR)).await.expect("create the directory");
        let path = Path::new(DIR).join(format!("{:012}.seg", 1));
        let file = disk.create(&path).await.expect("create the file");
        file.write_at(0, &[Bytes::copy_from_slice(bytes)]).await.expect("write the file");
        file.allocate(8 << 10).await.expect("allocate the segment");
        log::check(Arc::clone(&disk), Path::new(DIR)).await.expect("the check completes");
        let Ok(log) = Log::open(Arc::clone(&disk), DIR.into(), options(), runtime).await else {
            return Verdict::Rejected;
        };
        let state = log.state();
        let last = state.last.map_or(0, |last| last.index);
        let purged = state.purged.map_or(0, |purged| purged.index);
        let entries = log
            .entries(purged + 1, last + 1, u64::MAX)
            .await
            .expect("the entries that an open log reports can be read");
        assert_eq!(entries.len() as u64, last - purged);
        if entries.is_empty() {
            // The only segment was torn at its start.
            return Verdict::Rejected;
        }
        log.close().await.expect("close the log");
        let again = Log::open(disk, DIR.into(), options(), runtime).await.unwrap_or_else(|error| panic!("{error}"));
        let same = again.state().last == state.last && again.state().vote == state.vote;
        again.close().await.expect("close the log");
        Verdict::accepted(same)
    })
}

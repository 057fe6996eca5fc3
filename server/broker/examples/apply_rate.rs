//! Measures how fast operations are applied on one core, and prints one line per workload. Run it in release mode.
//!
//! The operations are encoded in advance, as they would arrive from the log, so the measurement includes decoding.
//! Rates are based on CPU time (Linux only), so that other processes have little effect. Snapshots are measured in
//! wall-clock time.

#![expect(clippy::print_stdout, reason = "prints its measurements")]
#![expect(clippy::disallowed_methods, reason = "measures wall-clock time and never runs in the simulation")]

use std::time::{Duration, Instant};

use bytes::Bytes;
use kubemq_broker::{BatchView, Kind, Name, NameError, Operation, Sequences, State};

const BATCH: u64 = 1024;
const MESSAGES: u64 = 4 * 1024 * 1024;

fn main() -> Result<(), NameError> {
    for channels in [1, 10, 1_000, 100_000] {
        publish_and_ack(channels)?;
    }
    Ok(())
}

/// Publishes to the channels round-robin, measures a snapshot, then acks everything in batches as a consumer would.
fn publish_and_ack(channels: u64) -> Result<(), NameError> {
    let mut state = State::default();
    let message = Bytes::from(vec![b'm'; 64]);
    let mut names = Vec::new();
    for number in 0..channels {
        names.push(Name::new(&format!("a.channel.of.usual.length.{number}"))?);
    }
    let publish = |number: u64| Operation::Publish {
        kind: Kind::Queue,
        channel: names[(number % channels) as usize].clone(),
        delay_ms: 0,
        expiration_ms: 0,
        options: None,
        message: message.clone(),
    };
    let mut spent = Duration::ZERO;
    for batch in 0..MESSAGES / BATCH {
        let operations: Vec<Bytes> =
            (batch * BATCH..(batch + 1) * BATCH).map(|number| publish(number).to_bytes()).collect();
        spent += apply(&mut state, &operations);
    }
    report(channels, "publish", MESSAGES, spent);

    measure_snapshot(&mut state, channels, &publish(0).to_bytes());

    let ids: Vec<_> = state.channels(Kind::Queue).map(|channel| (channel.id(), channel.next_sequence())).collect();
    let mut acks = Vec::new();
    for (channel, next) in ids {
        for first in (1..next).step_by(4) {
            let sequences = Sequences::range(first, (first + 3).min(next - 1));
            acks.push(Operation::Ack { channel, sequences }.to_bytes());
        }
    }
    let mut spent = Duration::ZERO;
    for operations in acks.chunks(BATCH as usize) {
        spent += apply(&mut state, operations);
    }
    report(channels, "ack of 4", acks.len() as u64, spent);
    Ok(())
}

/// Measures the cost of a snapshot: taking it, the first change to the state afterward, encoding it and restoring it.
fn measure_snapshot(state: &mut State, channels: u64, operation: &Bytes) {
    let start = Instant::now();
    let snapshot = state.snapshot();
    let taken = start.elapsed();
    let start = Instant::now();
    apply(state, std::slice::from_ref(operation));
    let first = start.elapsed();
    let start = Instant::now();
    let chunks: Vec<Bytes> = snapshot.chunks().all().unwrap_or_default();
    let (written, bytes) = (start.elapsed(), chunks.iter().map(Bytes::len).sum::<usize>());
    let start = Instant::now();
    let restored = State::restore(chunks).is_ok();
    let read = start.elapsed();
    let index = state.index_bytes();
    println!(
        "{channels:>7} channels: snapshot of a {index}-byte index: taken in {taken:?}, first change {first:?}, \
         {bytes} bytes written in {written:?}, read in {read:?}: {restored}"
    );
}

fn apply(state: &mut State, operations: &[Bytes]) -> Duration {
    let entry = state.entry() + 1;
    let batch = BatchView { origin: 1, epoch: 1, number: entry, first_part: 1, operations };
    let start = cpu_time();
    let applied = state.apply(entry, 1_700_000_000_000_000_000 + entry, &[batch]);
    let spent = cpu_time() - start;
    drop(applied);
    spent
}

/// Returns this thread's CPU time so far, or zero if the system does not report it.
fn cpu_time() -> Duration {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    let nanos = text.split(' ').next().and_then(|number| number.parse().ok());
    Duration::from_nanos(nanos.unwrap_or_default())
}

fn report(channels: u64, workload: &str, count: u64, spent: Duration) {
    println!("{channels:>7} channels: {workload}: {:.2} M/s", count as f64 / spent.as_secs_f64() / 1e6);
}

//! Millions of delayed messages: checks memory use and order, and that none is early or lost across a restart.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use kubemq_load::grouped;
use kubemq_proto::kubemq::{QueueMessage, QueueMessagePolicy};

use super::fixture::{Fixture, MIB, mebibytes};
use super::traffic;

const CHANNEL: &str = "delayed";

/// Messages per request.
const BATCH_SIZE: u64 = 1000;

/// The maximum delay, in seconds.
const DAY_SECONDS: u64 = 86_400;

/// When due times are spread over a day, only messages due within this time of the start are checked. Sending and
/// restarting take less time than this.
const OBSERVATION_WINDOW: Duration = Duration::from_secs(600);

/// Allowed clock skew between this process and the broker, in nanoseconds. A message may appear this much early.
const MAX_SKEW_NANOS: i64 = 10_000_000;

/// Due times by message number, in nanoseconds since the Unix epoch, or 0 for messages that are not checked.
type DueTimes = Vec<i64>;

/// Sends ten million messages that become due over a day, and receives those of the first minutes.
pub(super) async fn over_a_day(fixture: &mut Fixture) -> anyhow::Result<()> {
    let count = fixture.plan.scaled(10_000_000);
    let watched_until = wall(fixture)? + i64::try_from(OBSERVATION_WINDOW.as_nanos())?;
    // The step is coprime to the length of the day, so the messages due in each minute come from the whole range.
    let delay = |number: u64| 30 + number.wrapping_mul(7919) % (DAY_SECONDS - 30);
    let (due_times, half, full) = send(fixture, count, delay).await?;
    check_growth(fixture, half, full);
    fixture.kill_and_restart(None).await?;
    let waiting = fixture.stored_messages()?;
    fixture.require("none lost by a restart", format!("{waiting:.0}"), waiting == super::backlog::as_f64(count));
    let soon = wall(fixture)? + 60_000_000_000;
    let due = due_times.iter().filter(|&&due| due > 0 && due <= soon.min(watched_until)).count() as u64;
    receive(fixture, &due_times, due).await
}

/// Sends ten million messages that all become due within a second or two.
pub(super) async fn at_once(fixture: &mut Fixture) -> anyhow::Result<()> {
    let count = fixture.plan.scaled(10_000_000);
    // The due time must be after the last send and the restart.
    let due_in = Duration::from_secs(40 + count / 100_000);
    let (clock, begin) = (fixture.runtime.clock.clone(), fixture.runtime.clock.now());
    let delay = move |_| due_in.saturating_sub(clock.now().since(begin)).as_secs().max(1);
    let (due_times, half, full) = send(fixture, count, delay).await?;
    check_growth(fixture, half, full);
    fixture.kill_and_restart(None).await?;
    let early = fixture.metric("kubemq_messages_pending")?;
    fixture.require("none released before the restart", format!("{early:.0}"), early == 0.0);
    receive(fixture, &due_times, count).await?;
    // A released message's location takes as much memory as its due time did, so memory may grow by the index limit and
    // no more.
    let peak = fixture.peak()?;
    let found = format!("{} and {}", mebibytes(peak), mebibytes(half));
    fixture.require(
        "peak RSS while receiving ≤ RSS with half the messages + limits.index",
        found,
        peak <= half + 256 * MIB,
    );
    Ok(())
}

/// Records whether the second half of the messages increased memory use. The index is bounded regardless of their
/// number.
fn check_growth(fixture: &mut Fixture, half: u64, full: u64) {
    let found = format!("{} and {}", mebibytes(full), mebibytes(half));
    fixture.require("RSS with all messages ≤ RSS with half + 64 MiB", found, full <= half + 64 * MIB);
}

/// Sends `count` messages with the delay in seconds that `delay` returns. Returns their due times, and the resident
/// memory after half and after all of them.
async fn send(
    fixture: &mut Fixture,
    count: u64,
    delay: impl Fn(u64) -> u64 + Send + Sync + 'static,
) -> anyhow::Result<(DueTimes, u64, u64)> {
    let begin = fixture.runtime.clock.now();
    let mut client = traffic::connect(fixture.address()?).await?;
    let mut due_times = DueTimes::with_capacity(usize::try_from(count)?);
    let numbers = Arc::new(AtomicU64::new(0));
    let delay = Arc::new(delay);
    let mut resident = [0, 0];
    for (half, until) in [count / 2, count].into_iter().enumerate() {
        let (numbers, delay) = (Arc::clone(&numbers), Arc::clone(&delay));
        let next = move || {
            let from = numbers.load(Ordering::Relaxed);
            let to = (from + BATCH_SIZE).min(until);
            numbers.store(to, Ordering::Relaxed);
            (from..to).map(|number| delayed(number, delay(number))).collect()
        };
        traffic::send(&mut client, next, |results| due_times.extend(results.iter().map(|result| result.delayed_to)))
            .await?;
        resident[half] = fixture.resident()?;
    }
    let time = fixture.runtime.clock.now().since(begin);
    fixture.record_load(format!("{} delayed messages", grouped(count)), time);
    Ok((due_times, resident[0], resident[1]))
}

fn delayed(number: u64, seconds: u64) -> QueueMessage {
    let delay_seconds = i32::try_from(seconds).unwrap_or(i32::MAX);
    let policy = QueueMessagePolicy { delay_seconds, ..QueueMessagePolicy::default() };
    QueueMessage { policy: Some(policy), ..traffic::message(CHANNEL, number.to_be_bytes().to_vec()) }
}

/// Receives `count` messages and checks their order and timing.
async fn receive(fixture: &mut Fixture, due_times: &DueTimes, count: u64) -> anyhow::Result<()> {
    let (mut disordered, mut early, mut duplicates) = (0_u64, 0_u64, 0_u64);
    let mut last = (0, 0);
    let mut seen = vec![false; due_times.len()];
    let clock = fixture.runtime.clock.clone();
    let begin = clock.now();
    // No message may be due for a while, so an empty Get is retried.
    let deadline = begin + OBSERVATION_WINDOW;
    let mut received = 0;
    while received < count && clock.now() < deadline {
        received += traffic::drain(fixture.address()?, CHANNEL, count - received, |message| {
            let number = message
                .body
                .first_chunk()
                .map(|bytes| u64::from_be_bytes(*bytes))
                .context("unexpected message body")?;
            let index = usize::try_from(number)?;
            let due = due_times.get(index).copied().context("a message that was never sent")?;
            let now = i64::try_from(clock.wall().0)?;
            disordered += u64::from((due, number) < last);
            early += u64::from(now + MAX_SKEW_NANOS < due);
            duplicates += u64::from(std::mem::replace(&mut seen[index], true));
            last = (due, number);
            Ok(())
        })
        .await?;
    }
    let time = clock.now().since(begin);
    fixture.require("received", format!("{} of {}", grouped(received), grouped(count)), received >= count);
    for (problem, found) in [("out of order", disordered), ("early", early), ("twice", duplicates)] {
        fixture.require(format!("none {problem}"), grouped(found), found == 0);
    }
    fixture.require("time to receive them, including the wait", super::row::text(time), true);
    Ok(())
}

fn wall(fixture: &Fixture) -> anyhow::Result<i64> {
    Ok(i64::try_from(fixture.runtime.clock.wall().0)?)
}

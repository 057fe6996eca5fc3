//! Noisy neighbors: how a client that saturates the broker affects another client.

use std::cell::Cell;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::Context as _;
use futures_util::future;
use kubemq_load::{Load, Mode, grouped, grouped_rate};

use super::fixture::{Fixture, MIB, mebibytes};
use super::latency::{P99Latency, check_other_clients};
use super::traffic;

/// A load in a separate process, so that it does not delay the measuring client. It is killed when dropped.
struct Noise(Child);

impl Noise {
    fn start(fixture: &Fixture, arguments: &[&str]) -> anyhow::Result<Self> {
        let mut command = Command::new(&fixture.plan.broker);
        command.args(["bench", "queue", "--address", fixture.address()?, "--duration", "600"]).args(arguments);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        Ok(Self(command.spawn().context("could not start the background load")?))
    }
}

impl Drop for Noise {
    fn drop(&mut self) {
        // The process may have exited already.
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// Saturates one channel with 64 KiB bodies while another carries 100 messages of 1 KiB per second.
pub(super) async fn noisy(fixture: &mut Fixture) -> anyhow::Result<()> {
    let load = Load {
        rate: Some(100.0),
        warm_up: Duration::from_secs(3),
        duration: Duration::from_secs(30),
        ..fixture.load(Mode::EndToEnd, "quiet")?
    };
    let quiet = P99Latency::measure(fixture, &load).await?;
    let begin = fixture.runtime.clock.now();
    let before = fixture.metric("kubemq_log_written_bytes_total")?;
    let noise = Noise::start(fixture, &["--mode", "end-to-end", "--size", "65536", "--prefix", "noise"])?;
    let busy = P99Latency::measure(fixture, &load).await?;
    let time = fixture.runtime.clock.now().since(begin);
    let written = (fixture.metric("kubemq_log_written_bytes_total")? - before) / time.as_secs_f64();
    drop(noise);
    let rate = mebibytes(written as u64);
    fixture.record_load(
        format!("64 messages of 64 KiB in flight through one channel ({rate}/s), 100/s of 1 KiB through another"),
        time,
    );
    check_other_clients(fixture, &quiet, &busy);
    Ok(())
}

/// Messages per second that are published during the drain.
///
/// The rate is fixed because the publisher, the consumer and the broker share the CPUs. A closed loop would use all
/// remaining CPU time, and would slow down by whatever the consumer uses, regardless of the broker.
const PUBLISH_RATE: u64 = 100_000;

/// Drains `count` messages from `channel` on a separate thread, so that the measured publisher has the main thread to
/// itself.
async fn drain_on_a_thread(fixture: &Fixture, channel: &'static str, count: u64) -> anyhow::Result<u64> {
    let address = fixture.address()?.to_owned();
    let draining = fixture.runtime.tasks.spawn_blocking("drain", move || {
        let executor = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        executor.block_on(traffic::drain(&address, channel, count, |_| Ok(())))
    });
    draining.await.context("the drain task failed")?
}

/// Drains ten million messages while others are published.
pub(super) async fn drain_while_publishing(fixture: &mut Fixture) -> anyhow::Result<()> {
    let messages = Some(fixture.plan.scaled(10_000_000));
    let load = Load { messages, size: 100, batch: 100, ..fixture.load(Mode::Upstream, "drained")? };
    let count = fixture.run(&load).await?.messages;
    let warm_up = Duration::from_secs(1);
    let unthrottled = Load { warm_up, duration: Duration::from_secs(15), ..fixture.load(Mode::Upstream, "published")? };
    let paced = Load { rate: Some(fixture.plan.scaled(PUBLISH_RATE) as f64), ..unthrottled.clone() };
    let baseline = [fixture.run(&paced).await?.rate, fixture.run(&unthrottled).await?.rate];

    let before = fixture.resident()?;
    let begin = fixture.runtime.clock.now();
    let is_drained = Cell::new(false);
    let draining = async {
        let drained = drain_on_a_thread(fixture, "drained.0", count).await;
        is_drained.set(true);
        drained
    };
    let publishing = async {
        let paced = fixture.run(&paced).await?.rate;
        // The measurement is valid only if the drain was still running.
        let overlapped = !is_drained.get();
        anyhow::Ok((paced, overlapped, fixture.run(&unthrottled).await?.rate))
    };
    let mut peak = before;
    let watching = fixture.wait_until(super::TEST_TIMEOUT, |fixture| {
        peak = peak.max(fixture.resident()?);
        Ok(is_drained.get())
    });
    let (drained, published, watched) = future::join3(draining, publishing, watching).await;
    let (drained, (paced, overlapped, unthrottled), _) = (drained?, published?, watched?);
    let time = fixture.runtime.clock.now().since(begin);
    fixture.record_load(format!("{} × 100 B drained while others are published", grouped(count)), time);
    fixture.require("all drained", grouped(drained), drained == count);
    let found = format!("{} of {}", grouped_rate(paced), grouped_rate(baseline[0]));
    fixture.require(
        format!("rate of a publisher at {}/s falls ≤ 10 %", grouped(fixture.plan.scaled(PUBLISH_RATE))),
        found,
        paced >= 0.9 * baseline[0],
    );
    fixture.require("the drain ran during the whole measurement", if overlapped { "yes" } else { "no" }, overlapped);
    let found =
        format!("{} of {} = {:.2}", grouped_rate(unthrottled), grouped_rate(baseline[1]), unthrottled / baseline[1]);
    fixture.require("rate of an unthrottled publisher on the same CPUs", found, true);
    let grown = peak - before;
    fixture.require("RSS growth ≤ 128 MiB", mebibytes(grown), grown <= 128 * MIB);
    Ok(())
}

//! Large backlogs, and how long a broker takes to restart with them.

use std::time::Duration;

use kubemq_load::{Load, Mode, grouped};

use super::fixture::{Fixture, MIB, mebibytes};
use super::row::text;
use super::traffic;

/// Builds a backlog of 100 million messages of 100 B in one channel, with 1,000 per request.
pub(super) async fn in_batches(fixture: &mut Fixture) -> anyhow::Result<()> {
    let count = fixture.plan.scaled(100_000_000);
    let load = fixture.load(Mode::Upstream, "backlog")?;
    let load = Load { messages: Some(count), size: 100, batch: 1000, in_flight: 16_000, ..load };
    check_backlog(fixture, &load, "one channel, 1,000 per request").await
}

/// Sends ten million messages one at a time to 1,000 channels.
pub(super) async fn one_by_one(fixture: &mut Fixture) -> anyhow::Result<()> {
    let count = fixture.plan.scaled(10_000_000);
    let load = Load { messages: Some(count), size: 100, channels: 1000, ..fixture.load(Mode::Upstream, "backlog")? };
    check_backlog(fixture, &load, "round-robin over 1,000 channels, one per request").await
}

async fn check_backlog(fixture: &mut Fixture, load: &Load, description: &str) -> anyhow::Result<()> {
    let count = load.messages.unwrap_or(0);
    let report = fixture.run(load).await?;
    let time = Duration::from_secs_f64(report.seconds);
    fixture.record_load(format!("{} × {} B, {description}", grouped(count), load.size), time);
    let pending = fixture.metric("kubemq_messages_pending")?;
    fixture.require("all queued", format!("{pending:.0}"), pending == as_f64(report.messages));
    let index = fixture.metric("kubemq_index_memory_bytes")?;
    fixture.require("index in memory ≤ 256 MiB", mebibytes(index as u64), index <= as_f64(256 * MIB));
    // A kill is the worst case: the next start replays everything written since the last snapshot.
    fixture.kill_and_restart(Some(&load.channel(load.channels - 1))).await?;
    let pending = fixture.metric("kubemq_messages_pending")?;
    fixture.require("none lost by a restart", format!("{pending:.0}"), pending == as_f64(report.messages - 1));
    let (channel, all) = (load.channel(0), report.messages / load.channels as u64);
    let sample_size = all.min(100_000);
    let received = traffic::drain(fixture.address()?, &channel, sample_size, |_| Ok(())).await?;
    fixture.require(
        format!("{} received immediately", grouped(sample_size)),
        grouped(received),
        received >= sample_size,
    );
    Ok(())
}

/// Restarts with a backlog of 1 GiB.
pub(super) async fn restart_with_1_gib(fixture: &mut Fixture) -> anyhow::Result<()> {
    restart(fixture, 1, Duration::from_secs(1)).await
}

/// Restarts with a backlog of 10 GiB.
pub(super) async fn restart_with_10_gib(fixture: &mut Fixture) -> anyhow::Result<()> {
    restart(fixture, 10, Duration::from_secs(5)).await
}

async fn restart(fixture: &mut Fixture, gibibytes: u64, bound: Duration) -> anyhow::Result<()> {
    let count = fixture.plan.scaled(gibibytes << 20);
    let load = Load { messages: Some(count), channels: 16, batch: 16, ..fixture.load(Mode::Upstream, "living")? };
    let report = fixture.run(&load).await?;
    let time = Duration::from_secs_f64(report.seconds);
    fixture.record_load(format!("{} × 1 KiB queued in 16 channels", grouped(report.messages)), time);
    let restart = fixture.kill_and_restart(Some(&load.channel(0))).await?;
    fixture.require(format!("ready ≤ {}", text(bound)), text(restart.ready), restart.ready <= bound);
    Ok(())
}

#[expect(clippy::cast_precision_loss, reason = "counts are far below 2^52")]
pub(super) fn as_f64(count: u64) -> f64 {
    count as f64
}

//! Stalled subscribers and oversized uploads: their memory use and their impact on other clients.

use std::pin::pin;
use std::time::Duration;

use anyhow::bail;
use futures_util::StreamExt as _;
use futures_util::future::{self, Either};
use futures_util::stream::FuturesUnordered;
use kubemq_load::{Load, Mode, grouped};

use super::backlog::as_f64;
use super::fixture::{Fixture, MIB, mebibytes};
use super::latency::{P99Latency, check_other_clients};
use super::many::subscription;
use super::row::text;
use super::{traffic, upload};

/// The memory limit in bytes: 1.25 times the configured budgets for large requests, the unsynced log tail and the tail
/// cache.
pub(super) const MEMORY_BUDGET: u64 = 480 * MIB;

/// Interval between small messages during the uploads.
const SEND_INTERVAL: Duration = Duration::from_millis(10);

/// The maximum latency of a small message.
const MAX_LATENCY: Duration = Duration::from_secs(5);

/// One hundred stalled subscribers next to active ones.
pub(super) async fn stalled(fixture: &mut Fixture) -> anyhow::Result<()> {
    const STALLED: usize = 100;
    let before = fixture.resident()?;
    let events = |fixture: &Fixture, seconds| -> anyhow::Result<Load> {
        let load = fixture.load(Mode::Events, "stalled")?;
        let duration = Duration::from_secs(seconds);
        let warm_up = Duration::from_secs(2);
        Ok(Load { channels: STALLED, rate: Some(8000.0), size: 8192, in_flight: 8192, warm_up, duration, ..load })
    };
    let quiet = P99Latency::measure(fixture, &events(fixture, 10)?).await?;
    let mut stalled = Vec::new();
    for number in 0..STALLED {
        let mut client = traffic::connect(fixture.address()?).await?;
        let events = client.subscribe_to_events(subscription(&format!("stalled.{number}"))).await?.into_inner();
        stalled.push((client, events));
    }
    let begin = fixture.runtime.clock.now();
    let busy = P99Latency::measure(fixture, &events(fixture, 30)?).await?;
    let description = format!(
        "8,000 events of 8 KiB per second to {STALLED} channels, each with one active and one stalled subscriber"
    );
    fixture.record_load(description, fixture.runtime.clock.now().since(begin));
    let dropped = fixture.metric("kubemq_subscribers_dropped_total")?;
    fixture.require(
        "events that overflow a stalled subscriber's buffer are dropped",
        format!("{dropped:.0}"),
        dropped > 0.0,
    );
    let waiting = fixture.metric("kubemq_subscribers_waiting_bytes")?;
    fixture.require("waiting ≤ limits.subscribers = 512 MiB", mebibytes(waiting as u64), waiting <= as_f64(512 * MIB));
    let grown = fixture.resident()?.saturating_sub(before);
    fixture.require("RSS growth ≤ 512 + 128 MiB", mebibytes(grown), grown <= 640 * MIB);
    check_other_clients(fixture, &quiet, &busy);
    Ok(())
}

/// Sends 64 concurrent uploads of 100 MB, each on its own connection, while another client sends small messages one at
/// a time.
pub(super) async fn uploads(fixture: &mut Fixture) -> anyhow::Result<()> {
    const UPLOADS: u64 = 64;
    // With its name and field lengths, the message is just within the size limit.
    let size = usize::try_from(fixture.plan.scaled(100_000_000))?;
    let (address, clock) = (fixture.address()?.to_owned(), fixture.runtime.clock.clone());
    let begin = clock.now();
    let mut uploads: FuturesUnordered<_> =
        (0..UPLOADS).map(|number| upload::send(&address, format!("large.{}", number % 8), size)).collect();
    let (mut sent, mut slowest) = (0_u64, Duration::ZERO);
    {
        let stored = pin!(async {
            while let Some(stored) = uploads.next().await {
                stored?;
            }
            anyhow::Ok(())
        });
        let others = pin!(async {
            let mut client = traffic::connect(&address).await?;
            loop {
                let started = clock.now();
                let response = client.send_queue_message(traffic::message("small", "small")).await?.into_inner();
                if response.is_error {
                    bail!("a small message was rejected: {}", response.error);
                }
                sent += 1;
                slowest = slowest.max(clock.now().since(started));
                clock.sleep(SEND_INTERVAL).await;
            }
        });
        match future::select(stored, others).await {
            Either::Left((stored, _)) => stored?,
            Either::Right((rejected, _)) => rejected?,
        }
    }
    let time = clock.now().since(begin);
    fixture
        .record_load(format!("{UPLOADS} × {} B concurrently, each on its own connection", grouped(size as u64)), time);
    let peak = fixture.peak()?;
    fixture.require(
        format!("RSS ≤ 1.25 × (256 + 64 + 64 MiB) = {}", mebibytes(MEMORY_BUDGET)),
        mebibytes(peak),
        peak <= MEMORY_BUDGET,
    );
    let found = format!("{}, the slowest {}", grouped(sent), text(slowest));
    fixture.require("other clients are served meanwhile, each within 5 s", found, sent > 0 && slowest <= MAX_LATENCY);
    let pending = fixture.metric("kubemq_messages_pending")?;
    fixture.require("all stored", format!("{pending:.0}"), pending == as_f64(UPLOADS + sent));
    Ok(())
}

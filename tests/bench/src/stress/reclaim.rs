//! Disk reclamation: how much space remains in use after all messages, nearly all, or only another channel's are
//! settled.

use std::time::Duration;

use kubemq_load::{Load, Mode, grouped};

use super::backlog::as_f64;
use super::fixture::{Fixture, MIB, mebibytes};
use super::traffic;

/// The default segment size.
const SEGMENT_BYTES: u64 = 64 * MIB;

/// Disk space that the index, two snapshots and three reserves of 4 MiB may use in addition to the log.
const OVERHEAD_BYTES: u64 = 16 * MIB;

/// Timeout for reclaiming disk space. A snapshot is written a minute after the last write, referenced messages in
/// sparse segments are copied, and freed files are kept for reuse for another minute.
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(400);

/// Sends and consumes a million messages of 1 KiB.
pub(super) async fn in_and_out(fixture: &mut Fixture) -> anyhow::Result<()> {
    let count = fixture.plan.scaled(1_000_000);
    let load = Load { messages: Some(count), ..fixture.load(Mode::EndToEnd, "through")? };
    let report = fixture.run(&load).await?;
    let time = Duration::from_secs_f64(report.seconds);
    fixture.record_load(format!("{} × 1 KiB sent and consumed", grouped(report.messages)), time);
    fixture.wait_until(RECLAIM_TIMEOUT, |fixture| Ok(fixture.metric("kubemq_store_segments")? <= 2.0)).await?;
    let segments = fixture.metric("kubemq_store_segments")?;
    fixture.require("segments left ≤ 2", format!("{segments:.0}"), segments <= 2.0);
    fixture.kill_and_restart(None).await?;
    Ok(())
}

/// Leaves one unconsumed message in each segment.
pub(super) async fn one_in_each_segment(fixture: &mut Fixture) -> anyhow::Result<()> {
    let segments = fixture.plan.scaled(32);
    let mut client = traffic::connect(fixture.address()?).await?;
    let begin = fixture.runtime.clock.now();
    for _ in 0..segments {
        let mut kept = Some(vec![traffic::message("kept", vec![7; 1024])]);
        traffic::send(&mut client, move || kept.take().unwrap_or_default(), |_| {}).await?;
        // Put slightly more than a segment of settled messages between two unconsumed ones.
        let load = Load { messages: Some(SEGMENT_BYTES / 1024), ..fixture.load(Mode::EndToEnd, "through")? };
        fixture.run(&load).await?;
    }
    let time = fixture.runtime.clock.now().since(begin);
    fixture.record_load(format!("{segments} segments written, each with 1 unconsumed message of 1 KiB"), time);
    check_remaining(fixture, "kept", segments, 1024).await
}

/// Sends one message in fifty to a channel without a consumer.
pub(super) async fn unread_beside_busy(fixture: &mut Fixture) -> anyhow::Result<()> {
    const ROUNDS: u64 = 40;
    let busy = fixture.plan.scaled(2 << 20) / ROUNDS;
    let unread = busy / 50;
    let begin = fixture.runtime.clock.now();
    for _ in 0..ROUNDS {
        let load = fixture.load(Mode::Upstream, "unread")?;
        fixture.run(&Load { messages: Some(unread), ..load }).await?;
        let load = fixture.load(Mode::EndToEnd, "busy")?;
        fixture.run(&Load { messages: Some(busy), ..load }).await?;
    }
    let time = fixture.runtime.clock.now().since(begin);
    let (busy, kept) = (ROUNDS * busy, ROUNDS * unread);
    fixture.record_load(format!("{} × 1 KiB through one channel, {} into another", grouped(busy), grouped(kept)), time);
    check_remaining(fixture, "unread.0", kept, 1024).await
}

/// Waits until disk use is within the bound for `kept` messages of `size` bytes, then receives them after a restart.
async fn check_remaining(fixture: &mut Fixture, channel: &str, kept: u64, size: u64) -> anyhow::Result<()> {
    let bound = 4 * kept * size + 2 * SEGMENT_BYTES + OVERHEAD_BYTES;
    fixture.wait_until(RECLAIM_TIMEOUT, |fixture| Ok(fixture.disk() <= bound)).await?;
    let disk = fixture.disk();
    let requirement = format!(
        "disk ≤ 4 × unconsumed data + 2 segments + 16 MiB of index, snapshots and reserves = {}",
        mebibytes(bound)
    );
    fixture.require(requirement, mebibytes(disk), disk <= bound);
    fixture.kill_and_restart(Some(channel)).await?;
    let received = traffic::drain(fixture.address()?, channel, kept - 1, |_| Ok(())).await?;
    fixture.require("all of them received", grouped(received + 1), as_f64(received + 1) == as_f64(kept));
    Ok(())
}

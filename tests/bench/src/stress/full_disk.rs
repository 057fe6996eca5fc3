//! Another program fills the disk: sends are rejected, settlements still work, nothing is lost, and sends resume
//! afterwards.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use kubemq_load::grouped;
use kubemq_proto::strings::Rejection;

use super::fixture::{Fixture, MIB, mebibytes};
use super::row::text;
use super::traffic;

const CHANNEL: &str = "kept";

/// The message size.
const MESSAGE_BYTES: usize = 1024;

/// Messages per request.
const BATCH_SIZE: u64 = 1000;

/// The disk size. The broker keeps four segments free, which leaves enough space for the messages.
const DISK_BYTES: u64 = 1024 * MIB;

/// The space that the filler file leaves free.
const FREE_BYTES: u64 = 128 * MIB;

/// How long the broker may take to detect that the disk is full, or has space again.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// Keeps a backlog while another file fills the disk and is then removed.
pub(super) async fn filled_externally(fixture: &mut Fixture) -> anyhow::Result<()> {
    let count = fixture.plan.scaled(400_000);
    fixture.start_over_on_small_disk(DISK_BYTES)?;
    let begin = fixture.runtime.clock.now();
    let mut client = traffic::connect(fixture.address()?).await?;
    let numbers = AtomicU64::new(0);
    let next = move || {
        let from = numbers.fetch_add(BATCH_SIZE, Ordering::Relaxed);
        (from..count.min(from + BATCH_SIZE)).map(|number| traffic::message(CHANNEL, body(number))).collect()
    };
    traffic::send(&mut client, next, |_| {}).await?;
    let time = fixture.runtime.clock.now().since(begin);
    let (disk, left) = (mebibytes(DISK_BYTES), mebibytes(FREE_BYTES));
    fixture.record_load(
        format!("{} × 1 KiB queued on a disk of {disk}, of which another file leaves {left} free", grouped(count)),
        time,
    );

    fixture.small_disk()?.leave_free(FREE_BYTES)?;
    let (error, took) = probe_sends(fixture, true).await?;
    fixture.require(format!("sends are rejected within {DETECTION_TIMEOUT:?}"), text(took), took <= DETECTION_TIMEOUT);
    let names_the_cause = error == Rejection::NoSpace.to_string();
    fixture.require("the error names the cause", error, names_the_cause);
    let mut seen = vec![false; usize::try_from(count)?];
    let settled = receive(fixture, count / 2, &mut seen).await?;
    fixture.require("half of them settled meanwhile", grouped(settled), settled >= count / 2);

    fixture.small_disk()?.remove_filler()?;
    let (_, took) = probe_sends(fixture, false).await?;
    fixture.require(
        format!("sends resume within {DETECTION_TIMEOUT:?} of freeing space"),
        text(took),
        took <= DETECTION_TIMEOUT,
    );
    fixture.kill_and_restart(None).await?;
    // The last settled messages may be redelivered, so receive until the channel is empty.
    receive(fixture, u64::MAX, &mut seen).await?;
    let lost = seen.iter().filter(|seen| !**seen).count() as u64;
    fixture.require("none lost", grouped(lost), lost == 0);
    Ok(())
}

fn body(number: u64) -> Vec<u8> {
    let mut body = vec![0; MESSAGE_BYTES];
    body[..8].copy_from_slice(&number.to_be_bytes());
    body
}

/// Sends until sends are rejected, or accepted, as requested. Returns the last error message and the elapsed time.
async fn probe_sends(fixture: &Fixture, until_rejected: bool) -> anyhow::Result<(String, Duration)> {
    let begin = fixture.runtime.clock.now();
    let mut client = traffic::connect(fixture.address()?).await?;
    loop {
        let response = client.send_queue_message(traffic::message("probes", "x")).await?.into_inner();
        let took = fixture.runtime.clock.now().since(begin);
        if response.is_error == until_rejected || took > 2 * DETECTION_TIMEOUT {
            return Ok((response.error, took));
        }
        fixture.runtime.clock.sleep(Duration::from_millis(50)).await;
    }
}

/// Receives and settles `count` messages, and marks them in `seen`.
async fn receive(fixture: &Fixture, count: u64, seen: &mut [bool]) -> anyhow::Result<u64> {
    traffic::drain(fixture.address()?, CHANNEL, count, |message| {
        let number =
            message.body.first_chunk().map(|bytes| u64::from_be_bytes(*bytes)).context("unexpected message body")?;
        *seen.get_mut(usize::try_from(number)?).context("a message that was never sent")? = true;
        Ok(())
    })
    .await
}

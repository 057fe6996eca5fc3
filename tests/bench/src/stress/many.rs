//! Large numbers of channels, connections and streams.

use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::Context as _;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use kubemq_load::{Load, Mode, grouped, grouped_rate};
use kubemq_proto::kubemq::subscribe::SubscribeType;
use kubemq_proto::kubemq::{Event, QueuesDownstreamRequest, QueuesDownstreamRequestType, Subscribe};
use kubemq_runtime::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::backlog::as_f64;
use super::fixture::Fixture;
use super::latency::{P99Latency, check_other_clients};
use super::row::text;
use super::traffic;
use crate::table::median;

/// File descriptors that a process needs in addition to its connections.
const EXTRA_FILES: u64 = 200;

/// Timeout for received messages to be settled.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);

/// How many connections or streams are opened concurrently.
const OPEN_CONCURRENCY: usize = 64;

/// Creates 100,000 channels. Each holds ten messages, except the one that the other clients use.
pub(super) async fn channels(fixture: &mut Fixture) -> anyhow::Result<()> {
    let count = fixture.plan.scaled(100_000) - 1;
    let channels = usize::try_from(count)?;
    let quiet = other_clients_latency(fixture).await?;
    let before = fixture.resident()?;
    let load = Load { channels, size: 100, messages: Some(count), ..fixture.load(Mode::Upstream, "many")? };
    let first = fixture.run(&load).await?;
    let grown = fixture.resident()?.saturating_sub(before) / count;
    let rest = fixture.run(&Load { messages: Some(9 * count), ..load.clone() }).await?;
    let time = Duration::from_secs_f64(first.seconds + rest.seconds);
    fixture.record_load(format!("{} channels, 10 × 100 B in each", grouped(count)), time);
    let found = fixture.metric("kubemq_channels")?;
    fixture.require("channels", format!("{found:.0}"), found > as_f64(count));
    fixture.require("RSS per channel with one message", format!("{grown} B"), true);
    let busy = other_clients_latency(fixture).await?;
    check_other_clients(fixture, &quiet, &busy);
    // The other clients' messages must be settled before the broker is killed.
    fixture
        .wait_until(SETTLE_TIMEOUT, |fixture| Ok(fixture.metric("kubemq_messages_pending")? <= as_f64(10 * count)))
        .await?;
    let restart = fixture.kill_and_restart(Some(&load.channel(channels / 2))).await?;
    let pending = fixture.metric("kubemq_messages_pending")?;
    fixture.require("none lost by a restart", format!("{pending:.0}"), pending == as_f64(10 * count - 1));
    let bound = Duration::from_secs(5);
    fixture.require(format!("ready ≤ {}", text(bound)), text(restart.ready), restart.ready <= bound);
    Ok(())
}

/// Twenty thousand connections, each with a subscription.
pub(super) async fn connections(fixture: &mut Fixture) -> anyhow::Result<()> {
    let wanted = fixture.plan.scaled(20_000);
    let count = wanted.min(raise_open_file_limit(wanted + EXTRA_FILES)?.saturating_sub(EXTRA_FILES));
    fixture.require(format!("{} connections", grouped(wanted)), allowed(count, wanted), true);
    // Restart the broker, which inherits its open file limit from this process.
    fixture.start_over()?;
    let quiet = other_clients_latency(fixture).await?;
    let before = fixture.resident()?;
    let begin = fixture.runtime.clock.now();
    let address = fixture.address()?.to_owned();
    let opening = stream::iter(0..count).map(|number| {
        let address = address.clone();
        async move {
            let mut client = traffic::connect(&address).await?;
            let events = client.subscribe_to_events(subscription(&format!("connection.{number}"))).await?;
            anyhow::Ok((number, client, events.into_inner()))
        }
    });
    let mut connected: Vec<_> = opening.buffer_unordered(OPEN_CONCURRENCY).try_collect().await?;
    let time = fixture.runtime.clock.now().since(begin);
    fixture.record_load(format!("{} connections with a subscription each", grouped(count)), time);
    let each = fixture.resident()?.saturating_sub(before) / count;
    fixture.require("RSS per connection ≤ 64 KiB", format!("{} B", grouped(each)), each <= 64 * 1024);
    let busy = other_clients_latency(fixture).await?;
    check_other_clients(fixture, &quiet, &busy);
    let (number, client, events) = connected.last_mut().context("no connection")?;
    client.send_event(event(&format!("connection.{number}"))).await?;
    let got = fixture.runtime.clock.timeout(Duration::from_secs(10), events.message()).await;
    let got = matches!(got, Ok(Ok(Some(_))));
    fixture.require("the last connection is served", if got { "yes" } else { "no" }, got);
    Ok(())
}

/// 5,000 streams, each with a waiting consumer.
pub(super) async fn idle_streams(fixture: &mut Fixture) -> anyhow::Result<()> {
    const CONNECTIONS: u64 = 50;
    let count = fixture.plan.scaled(5_000).max(CONNECTIONS);
    let before = fixture.resident()?;
    let begin = fixture.runtime.clock.now();
    let mut open = Vec::new();
    for connection in 0..CONNECTIONS {
        let client = traffic::connect(fixture.address()?).await?;
        let opening = stream::iter(0..count / CONNECTIONS).map(|number| {
            let mut client = client.clone();
            async move {
                let (requests, outbox) = mpsc::channel(1);
                requests.try_send(long_poll(&format!("idle.{connection}.{number}"))).ok();
                let responses = client.queues_downstream(ReceiverStream::new(outbox)).await?.into_inner();
                anyhow::Ok((requests, responses))
            }
        });
        open.push(opening.buffer_unordered(OPEN_CONCURRENCY).try_collect::<Vec<_>>().await?);
    }
    fixture
        .record_load(format!("{} streams with an open Get", grouped(count)), fixture.runtime.clock.now().since(begin));
    fixture
        .wait_until(Duration::from_secs(20), |fixture| Ok(fixture.metric("kubemq_queue_polls")? >= as_f64(count)))
        .await?;
    let polls = fixture.metric("kubemq_queue_polls")?;
    fixture.require("all waiting", format!("{polls:.0}"), polls >= as_f64(count));
    let each = fixture.resident()?.saturating_sub(before) / count;
    fixture.require("RSS per stream ≤ 32 KiB", format!("{} B", grouped(each)), each <= 32 * 1024);
    Ok(())
}

/// Runs the same load on one channel and on 10,000, alternating three times, each on a new broker.
pub(super) async fn against_one_channel(fixture: &mut Fixture) -> anyhow::Result<()> {
    const ROUNDS: usize = 3;
    let many = usize::try_from(fixture.plan.scaled(10_000))?;
    let (mut one, mut all) = (Vec::new(), Vec::new());
    let begin = fixture.runtime.clock.now();
    for _ in 0..ROUNDS {
        for (channels, samples) in [(1, &mut one), (many, &mut all)] {
            fixture.start_over()?;
            let load = Load { channels, ..fixture.load(Mode::Upstream, "wide")? };
            // Create all channels before measuring.
            fixture.run(&Load { messages: Some(channels as u64), ..load.clone() }).await?;
            let before = [fixture.metric("kubemq_log_fdatasync_total")?, fixture.metric("kubemq_operations_total")?];
            let report = fixture.run(&Load { duration: Duration::from_secs(5), ..load }).await?;
            let syncs = fixture.metric("kubemq_log_fdatasync_total")? - before[0];
            let operations = fixture.metric("kubemq_operations_total")? - before[1];
            samples.push([report.rate, syncs / report.seconds, operations / syncs.max(1.0)]);
        }
    }
    // Saturate the log: the messages that accumulate during one fdatasync are made durable by the next.
    let (messages_per_sync, per_sync_small) =
        (messages_per_sync(fixture, 1024).await?, messages_per_sync(fixture, 100).await?);
    let time = fixture.runtime.clock.now().since(begin);
    fixture
        .record_load(format!("1,024 messages of 1 KiB in flight, to 1 channel and to {}", grouped(many as u64)), time);
    let [one_rate, one_syncs, per_sync_one_channel] = medians(&one);
    let [rate, syncs, per_sync_many_channels] = medians(&all);
    fixture.require(
        "throughput ≥ 0.8 ×",
        format!("{} against {} = {:.2}", grouped_rate(rate), grouped_rate(one_rate), rate / one_rate),
        rate >= 0.8 * one_rate,
    );
    fixture.require(
        "fdatasync per second within 20 %",
        format!("{} against {}", grouped_rate(syncs), grouped_rate(one_syncs)),
        (syncs / one_syncs - 1.0).abs() <= 0.2,
    );
    fixture.require(
        "messages per fdatasync at saturation (16,384 in flight) ≥ 500",
        format!(
            "{messages_per_sync:.0}; with 100 B messages {per_sync_small:.0}; with 1,024 in flight \
             {per_sync_one_channel:.0} and {per_sync_many_channels:.0}"
        ),
        messages_per_sync >= 500.0,
    );
    Ok(())
}

/// Returns how many messages of the given size one fdatasync makes durable at saturation.
async fn messages_per_sync(fixture: &Fixture, size: usize) -> anyhow::Result<f64> {
    let load = fixture.load(Mode::Upstream, "deep")?;
    let before = [fixture.metric("kubemq_log_fdatasync_total")?, fixture.metric("kubemq_operations_total")?];
    fixture.run(&Load { size, in_flight: 16_384, duration: Duration::from_secs(5), ..load }).await?;
    let syncs = fixture.metric("kubemq_log_fdatasync_total")? - before[0];
    Ok((fixture.metric("kubemq_operations_total")? - before[1]) / syncs.max(1.0))
}

/// Returns the median of each figure separately.
fn medians(samples: &[[f64; 3]]) -> [f64; 3] {
    [0, 1, 2].map(|figure| median(samples.iter().map(|sample| sample[figure])))
}

/// Measures the end-to-end latency of 1,000 messages per second on separate connections.
async fn other_clients_latency(fixture: &Fixture) -> anyhow::Result<P99Latency> {
    let load = Load {
        rate: Some(1000.0),
        warm_up: Duration::from_secs(2),
        duration: Duration::from_secs(10),
        ..fixture.load(Mode::EndToEnd, "others")?
    };
    P99Latency::measure(fixture, &load).await
}

pub(super) fn subscription(channel: &str) -> Subscribe {
    Subscribe {
        subscribe_type_data: SubscribeType::Events.into(),
        client_id: "kubemq-bench".to_owned(),
        channel: channel.to_owned(),
        ..Subscribe::default()
    }
}

fn event(channel: &str) -> Event {
    Event {
        event_id: "event".to_owned(),
        client_id: "kubemq-bench".to_owned(),
        channel: channel.to_owned(),
        body: "event".into(),
        ..Event::default()
    }
}

fn long_poll(channel: &str) -> QueuesDownstreamRequest {
    QueuesDownstreamRequest {
        request_id: "get".to_owned(),
        client_id: "kubemq-bench".to_owned(),
        request_type_data: QueuesDownstreamRequestType::Get.into(),
        channel: channel.to_owned(),
        max_items: 1,
        wait_timeout: 3_600_000,
        ..QueuesDownstreamRequest::default()
    }
}

/// Raises the open file limit of this process and its children to `wanted`, if permitted. Returns the resulting limit.
fn raise_open_file_limit(wanted: u64) -> anyhow::Result<u64> {
    let (soft, hard) = open_file_limits()?;
    if soft >= wanted {
        return Ok(soft);
    }
    // Exceeding the hard limit needs a privilege. Raising the soft limit up to it always works.
    for limit in [wanted, hard.min(wanted)] {
        let arguments = [format!("--pid={}", std::process::id()), format!("--nofile={limit}:{}", limit.max(hard))];
        let status = Command::new("prlimit").args(arguments).stderr(Stdio::null()).status();
        if status.context("could not run prlimit to raise the open file limit")?.success() {
            return Ok(limit);
        }
    }
    Ok(soft)
}

/// Returns the soft and hard open file limits of this process.
fn open_file_limits() -> anyhow::Result<(u64, u64)> {
    let text = std::fs::read_to_string("/proc/self/limits").context("could not read the limits of this process")?;
    let line = text.lines().find_map(|line| line.strip_prefix("Max open files"));
    let mut limits =
        line.context("no open file limit in /proc/self/limits")?.split_whitespace().map(|limit| limit.parse());
    let mut next = || limits.next().and_then(Result::ok).unwrap_or(u64::MAX);
    Ok((next(), next()))
}

fn allowed(count: u64, wanted: u64) -> String {
    let reason = if count < wanted { ", capped by this machine's open file limit" } else { "" };
    format!("{}{reason}", grouped(count))
}

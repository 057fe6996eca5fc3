//! Compares this broker with other brokers: the same payload and number of messages in flight, each with its own client
//! library.
//!
//! A separate program, `kubemq-peers`, measures the other brokers. `tests/bench/peers/install` builds it and installs
//! the servers; neither is part of the workspace build. A broker that is unavailable is listed with the reason.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, bail};
use kubemq_cli::bench::{Mode, grouped_rate, time};
use kubemq_cli::output;
use kubemq_runtime::Runtime;

use crate::machine::conditions;
use crate::process::Server;
use crate::table::{Plan, medians};
use crate::workload::{NO_GOAL, Sample, Workload, workload};

/// The workloads that every broker supports: name, `kubemq-peers` argument, messages in flight and channels.
const WORKLOADS: [(&str, &str, u64, usize); 9] = [
    ("publish, 1 in flight", "publish", 1, 1),
    ("publish, 64 in flight", "publish", 64, 1),
    ("publish, 64 in flight, 16 channels", "publish", 64, 16),
    ("publish, 1024 in flight", "publish", 1024, 1),
    ("publish, 1024 in flight, 16 channels", "publish", 1024, 16),
    ("publish + get + ack, 64 in flight", "end-to-end", 64, 1),
    ("publish + get + ack, 64 in flight, 16 channels", "end-to-end", 64, 16),
    ("publish + get + ack, 1024 in flight", "end-to-end", 1024, 1),
    ("publish + get + ack, 1024 in flight, 16 channels", "end-to-end", 1024, 16),
];

/// Another broker in one of its modes.
struct Peer {
    name: &'static str,
    /// The name that `kubemq-peers` and `install` use.
    system: &'static str,
    /// Whether the broker syncs to disk before it acknowledges.
    synced: bool,
    durability: &'static str,
    /// Warm-up time in seconds. Java needs longer, to compile its hot code.
    warm_up: u64,
    nodes: u8,
}

const PEERS: [Peer; 7] = [
    peer("NATS JetStream", "nats", true, "`sync_interval: always`"),
    peer("RabbitMQ quorum queue", "rabbitmq", true, "fsync before the confirm"),
    peer("Redis Streams", "redis", true, "`appendfsync always`"),
    Peer { warm_up: 8, ..peer("Kafka", "kafka", true, "`log.flush.interval.messages=1`") },
    peer("NATS JetStream", "nats", false, "default: fsync every 2 min"),
    peer("Redis Streams", "redis", false, "`appendfsync everysec`"),
    Peer { warm_up: 8, ..peer("Kafka", "kafka", false, "default: flushed by the OS") },
];

const fn peer(name: &'static str, system: &'static str, synced: bool, durability: &'static str) -> Peer {
    Peer { name, system, synced, durability, warm_up: 1, nodes: 1 }
}

/// One table row: a broker under one workload.
struct Line {
    name: &'static str,
    durability: &'static str,
    /// Whether the broker syncs to disk before it acknowledges.
    synced: bool,
    /// The measurement, or the reason why there is none.
    sample: Result<Sample, String>,
}

/// Returns the directory that `install` uses, next to this program's directory.
fn install_directory() -> anyhow::Result<PathBuf> {
    let program = std::env::current_exe().context("could not find the path of this program")?;
    let target = program.parent().and_then(Path::parent).context("this program is not in a target directory")?;
    Ok(target.join("peers"))
}

/// Returns whether any workload's name contains `only`.
pub(crate) fn has_workload(only: &str) -> bool {
    WORKLOADS.iter().any(|workload| workload.0.contains(only))
}

/// Returns whether `kubemq-peers` is installed.
pub(crate) fn are_installed() -> bool {
    install_directory().is_ok_and(|directory| program(&directory).is_file())
}

fn program(directory: &Path) -> PathBuf {
    directory.join("build/release/kubemq-peers")
}

/// Measures every broker under every workload and returns the section of the results.
pub(crate) async fn run(plan: &Plan<'_>, runtime: &Runtime) -> anyhow::Result<String> {
    let directory = install_directory()?;
    if !program(&directory).is_file() {
        bail!("other brokers are not installed: run tests/bench/peers/install");
    }
    let conditions = conditions(plan.directory, plan.broker);
    let mut sections = Vec::new();
    for (name, argument, in_flight, channels) in WORKLOADS.into_iter().filter(|workload| workload.0.contains(plan.only))
    {
        output::note(format_args!("{name}"));
        let mode = if argument == "publish" { Mode::Upstream } else { Mode::EndToEnd };
        // Use several connections where consumers on a single one would block each other.
        let connections = if mode == Mode::EndToEnd && channels > 1 { 4 } else { 1 };
        let own = Workload { channels, connections, ..workload(name, mode, in_flight, NO_GOAL) };
        let mut lines = Vec::new();
        for (durability, synced) in [("group", true), ("interval", false)] {
            let sample = broker(&own, durability, plan, runtime).await.map_err(|error| format!("{error:#}"));
            lines.push(Line { name: "**KubeMQ**", durability, synced, sample });
        }
        for peer in &PEERS {
            let (durability, synced) = (peer.durability, peer.synced);
            let sample =
                measure(peer, &directory, argument, in_flight, channels, plan).map_err(|error| format!("{error:#}"));
            lines.push(Line { name: peer.name, durability, synced, sample });
        }
        sections.push((name, lines));
    }
    Ok(render(&conditions, &versions(&directory), plan, &sections))
}

/// Measures NATS and RabbitMQ with three copies of each message, and returns a table of the results.
pub(crate) fn as_three_nodes(plan: &Plan<'_>) -> anyhow::Result<String> {
    let directory = install_directory()?;
    let mut text = format!(
        "\n\
         ## Other brokers as three nodes\n\n\
         Measured with 1024 messages in flight. {}.\n\n\
         | Broker | Durability | publish | publish + get + ack |\n\
         |---|---|---|---|\n",
        versions(&directory)[..2].join("; ")
    );
    for peer in PEERS.into_iter().filter(|peer| ["nats", "rabbitmq"].contains(&peer.system)) {
        let peer = Peer { nodes: 3, ..peer };
        let cells =
            ["publish", "end-to-end"].map(|argument| match measure(&peer, &directory, argument, 1024, 1, plan) {
                Ok(sample) => format!("{}/s, p50 {}", grouped_rate(sample.rate), time(sample.p50_us)),
                Err(error) => format!("{error:#}"),
            });
        writeln!(text, "| {} | {} | {} |", peer.name, peer.durability, cells.join(" | "))?;
    }
    Ok(text)
}

/// Returns the rate at which a RabbitMQ quorum queue publishes, delivers and acknowledges with 1024 messages in flight.
pub(crate) fn quorum_queue_rate(plan: &Plan<'_>) -> anyhow::Result<f64> {
    let peer = PEERS.iter().find(|peer| peer.system == "rabbitmq").context("RabbitMQ is not listed")?;
    Ok(measure(peer, &install_directory()?, "end-to-end", 1024, 1, plan)?.rate)
}

/// Measures this broker for the planned number of rounds, each in a new process, and returns the medians.
async fn broker(workload: &Workload, durability: &str, plan: &Plan<'_>, runtime: &Runtime) -> anyhow::Result<Sample> {
    let mut samples = Vec::new();
    for _ in 0..plan.rounds {
        let server = Server::broker(plan.broker, plan.directory, durability, &runtime.clock)?;
        samples.push(workload.measure(&server, plan.directory, plan.times, runtime).await?);
    }
    Ok(medians(&samples))
}

/// Measures another broker in the same way. `kubemq-peers` limits its own run time and stops its server.
fn measure(
    peer: &Peer,
    directory: &Path,
    argument: &str,
    in_flight: u64,
    channels: usize,
    plan: &Plan<'_>,
) -> anyhow::Result<Sample> {
    if let Ok(reason) = std::fs::read_to_string(directory.join(peer.system).join("missing")) {
        bail!("unavailable: {}", reason.trim());
    }
    if !directory.join(peer.system).is_dir() {
        bail!("not installed");
    }
    let mut samples = Vec::new();
    for _ in 0..plan.rounds {
        let mut command = Command::new(program(directory));
        command.args([
            peer.system,
            argument,
            "--in-flight",
            &in_flight.to_string(),
            "--channels",
            &channels.to_string(),
        ]);
        command.args(["--seconds", &plan.times.duration.as_secs().to_string()]);
        command.args(["--warm-up", &peer.warm_up.to_string(), "--nodes", &peer.nodes.to_string()]);
        command.arg("--directory").arg(plan.directory).arg("--servers").arg(directory);
        if peer.synced {
            command.arg("--synced");
        }
        let output = command.output().context("could not start kubemq-peers")?;
        if !output.status.success() {
            bail!("{}", String::from_utf8_lossy(&output.stderr).lines().last().unwrap_or("kubemq-peers failed"));
        }
        samples.push(sample(&output.stdout)?);
    }
    Ok(medians(&samples))
}

/// Parses the output of `kubemq-peers`.
fn sample(line: &[u8]) -> anyhow::Result<Sample> {
    let line: serde_json::Value = serde_json::from_slice(line).context("kubemq-peers printed invalid JSON")?;
    let number = |name: &str| line.get(name).and_then(serde_json::Value::as_f64).with_context(|| format!("no {name}"));
    Ok(Sample {
        rate: number("rate")?,
        p50_us: number("p50_us")?,
        p99_us: number("p99_us")?,
        client_us: number("client_us")?,
        server_us: number("server_us")?,
        amplification: f64::NAN,
        resident_bytes: number("resident_bytes")?,
        syncs: f64::NAN,
        flushes: number("flushes")?,
    })
}

/// Returns the version of each server, one per line.
fn versions(directory: &Path) -> Vec<String> {
    let first_line = |command: &mut Command| {
        let output = command.output().ok()?;
        String::from_utf8_lossy(&output.stdout).lines().next().map(ToOwned::to_owned)
    };
    let file = |name: &str| {
        let text = std::fs::read_to_string(directory.join(name).join("version")).ok()?;
        Some(text.lines().collect::<Vec<_>>().join(", "))
    };
    let kafka = std::fs::read_dir(directory.join("kafka/lib")).ok().and_then(|mut entries| {
        entries.find_map(|entry| {
            let name = entry.ok()?.file_name().into_string().ok()?;
            name.starts_with("kafka_").then(|| name.trim_end_matches(".jar").to_owned())
        })
    });
    let found = [
        ("NATS", first_line(Command::new(directory.join("nats/nats-server")).arg("--version"))),
        ("RabbitMQ", file("rabbitmq")),
        ("Redis", file("redis")),
        (
            "Kafka",
            kafka
                .zip(first_line(Command::new("java").arg("--version")))
                .map(|(kafka, java)| format!("{kafka} on {java}")),
        ),
    ];
    found
        .into_iter()
        .map(|(name, version)| format!("{name}: {}", version.as_deref().unwrap_or("not installed")))
        .collect()
}

/// Describes each broker's client setup, so that readers can assess the figures.
const CLIENTS: [&str; 5] = [
    "KubeMQ: `kubemq bench` with one upstream stream and one downstream stream per channel. Two Gets are open, and \
     each transaction is acknowledged with the next Get. End-to-end runs over 16 channels use four connections. \
     Stored messages are deleted when acknowledged.",
    "NATS: async-nats 0.51 with one stream per channel. Each `publish` awaits its acknowledgement. End-to-end runs \
     use work-queue streams with one pull consumer each, and acknowledge every message.",
    "RabbitMQ: lapin 4.12; persistent messages with publisher confirms; one consumer per queue, up to 1000 messages \
     acknowledged at once.",
    "Redis: redis 1.8 with one `XADD` per message, pipelined on 64 connections when synced (the server reads 16 KiB \
     per connection and fsync) and on 4 otherwise. One round trip has `XREADGROUP` plus `XACK` and `XDEL` for the \
     previous batch. Rewrites of the append-only file are disabled.",
    "Kafka: rdkafka 0.39 (librdkafka, because the Java client would compete for CPU while it warms up) with \
     acks=all, no linger, and one request in flight so that batches form. Each channel is a topic with one partition. \
     End-to-end runs commit after every half of the in-flight limit. The warm-up is 8 s, against 1 s for the others. \
     Java has a 1 GiB heap.",
];

fn render(
    conditions: &[(&str, String)],
    versions: &[String],
    plan: &Plan<'_>,
    sections: &[(&str, Vec<Line>)],
) -> String {
    let mut text = String::from("# Other brokers\n\n");
    writeln!(
        text,
        "Generated by `kubemq-bench table` and `kubemq-bench peers`, with the servers that \
         `tests/bench/peers/install` fetches. Messages are 1 KiB and the load is a closed loop. The server and the \
         client share the machine. Figures are medians of {} runs of {} s, each with a new process and directory on \
         the same disk.",
        plan.rounds,
        plan.times.duration.as_secs_f64()
    )
    .ok();
    text.push_str(
        "Flushes are counted for the whole disk, across all processes. With one message in flight, a mode that \
         flushes less than once per message does not really sync.\n\
         \"Fastest\" compares KubeMQ with every other broker that has the same durability guarantee. This is the goal \
         for `group` with 1024 in flight and in every workload with consumers, and for `interval` with 1024 in \
         flight.\n\n",
    );
    for (name, value) in conditions {
        writeln!(text, "- {name}: {value}").ok();
    }
    for line in versions {
        writeln!(text, "- {line}").ok();
    }
    text.push_str("\nClients:\n\n");
    for line in CLIENTS {
        writeln!(text, "- {line}").ok();
    }
    for (name, lines) in sections {
        write!(
            text,
            "\n\
             ## {name}\n\n\
             | Broker | Durability | Messages/s | p50 | p99 | Server µs | Client µs | Server RSS | Flushes/s | \
             Messages per flush | Fastest |\n\
             |---|---|---|---|---|---|---|---|---|---|---|\n"
        )
        .ok();
        for line in lines {
            write_line(&mut text, line, lines);
        }
    }
    text
}

fn write_line(text: &mut String, line: &Line, all: &[Line]) {
    let Line { name, durability, synced, sample } = line;
    let sample = match sample {
        Ok(sample) => sample,
        Err(reason) => {
            writeln!(text, "| {name} | {durability} | {} | | | | | | | | |", reason.replace('|', "/")).ok();
            return;
        }
    };
    // This broker's row is the first for each durability level.
    let own = all.iter().find(|other| other.synced == *synced).and_then(|own| own.sample.as_ref().ok());
    let is_own = own.is_some_and(|own| std::ptr::eq(own, sample));
    let is_fastest = match (is_own, is_fastest(all, *synced)) {
        (true, Some(true)) => "yes",
        (true, Some(false)) => "**no**",
        _ => "",
    };
    let flushes = if sample.flushes > 0.0 { format!("{:.1}", sample.rate / sample.flushes) } else { "–".to_owned() };
    writeln!(
        text,
        "| {name} | {durability} | {} | {} | {} | {:.1} | {:.1} | {:.0} MiB | {:.0} | {flushes} | {is_fastest} |",
        grouped_rate(sample.rate),
        time(sample.p50_us),
        time(sample.p99_us),
        sample.server_us,
        sample.client_us,
        sample.resident_bytes / f64::from(1 << 20),
        sample.flushes,
    )
    .ok();
}

/// Returns whether this broker, whose row is the first for its durability level, is faster than every other measured
/// broker at that level. Returns `None` if there is nothing to compare.
fn is_fastest(lines: &[Line], synced: bool) -> Option<bool> {
    let mut rates = lines.iter().filter(|line| line.synced == synced).map(|line| Some(line.sample.as_ref().ok()?.rate));
    let own = rates.next()??;
    let best = rates.flatten().max_by(f64::total_cmp)?;
    Some(own > best)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(synced: bool, rate: Option<f64>) -> Line {
        let text = rate.map(|rate| {
            format!(
                r#"{{"rate":{rate},"p50_us":1,"p99_us":2,"client_us":3,"server_us":4,"resident_bytes":5,"flushes":6}}"#
            )
        });
        let sample = text.ok_or_else(|| "not here".to_owned()).map(|text| sample(text.as_bytes()).unwrap());
        Line { name: "", durability: "", synced, sample }
    }

    #[test]
    fn fastest_compares_brokers_with_the_same_durability() {
        let lines =
            |own, other, apart| vec![line(true, own), line(false, Some(1.0)), line(true, other), line(false, apart)];
        assert_eq!(is_fastest(&lines(Some(2.0), Some(1.0), Some(9.0)), true), Some(true));
        assert_eq!(is_fastest(&lines(Some(2.0), Some(1.0), Some(9.0)), false), Some(false));
        assert_eq!(is_fastest(&lines(Some(1.0), Some(2.0), None), true), Some(false));
        assert_eq!(is_fastest(&lines(Some(1.0), Some(2.0), None), false), None);
        assert_eq!(is_fastest(&lines(None, Some(2.0), None), true), None);
    }

    #[test]
    fn unavailable_broker_is_listed_with_the_reason() {
        let section = ("publish", vec![line(true, Some(7.0)), line(true, None)]);
        let plan = Plan {
            broker: Path::new("kubemq"),
            directory: Path::new("."),
            rounds: 1,
            times: crate::workload::Times { warm_up: std::time::Duration::ZERO, duration: std::time::Duration::ZERO },
            only: "",
        };
        let text = render(&[], &[], &plan, &[section]);
        assert!(text.contains("| not here |"), "{text}");
    }
}

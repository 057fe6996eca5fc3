//! Runs the end-to-end load of `tests/bench/go`, which uses each broker's usual Go client.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::ValueEnum as _;
use serde::Deserialize;

use crate::Sample;
use crate::load::Load;

/// What the program prints.
#[derive(Deserialize)]
struct Report {
    messages: f64,
    seconds: f64,
    p50_us: f64,
    p99_us: f64,
}

/// Measures the rate and the latencies. The program limits its own time.
pub(crate) fn measure(address: &str, load: &Load<'_>, warm_up: Duration) -> anyhow::Result<Sample> {
    let arguments = load.arguments;
    let system = arguments.system.to_possible_value().context("the broker has no name")?;
    let mut command = Command::new(arguments.go_clients.as_ref().context("this work needs --go-clients")?);
    command.args(["-system", system.get_name(), "-address", address, "-queue", load.channel(0)]);
    command.args(["-size", &arguments.size.to_string(), "-in-flight", &load.workload.in_flight.to_string()]);
    command.args(["-warm-up", &format!("{}ms", warm_up.as_millis()), "-duration", &format!("{}s", arguments.seconds)]);

    let output = command.output().context("could not start the Go client")?;
    ensure!(output.status.success(), "the Go client failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    let Report { messages, seconds, p50_us, p99_us } = serde_json::from_slice(&output.stdout)?;
    Ok(Sample { rate: messages / seconds, p50_us, p99_us, client_us: f64::NAN, server_us: f64::NAN, flushes: f64::NAN })
}

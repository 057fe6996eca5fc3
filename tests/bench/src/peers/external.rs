//! Measures the other brokers with a separate program, `kubemq-peers`. `tests/bench/peers/install` builds it and
//! installs the servers; neither is part of the workspace build.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, bail, ensure};
use serde_json::Value;

use super::{KAFKA, NATS, Outcome, RABBITMQ, REDIS, Row, Work};
use crate::table::Plan;
use crate::workload::{NO_SAMPLE, Sample};

/// The directory that `install` fills.
pub(super) struct Installed(PathBuf);

impl Installed {
    /// Finds the directory, which is next to this program's.
    pub(super) fn find() -> anyhow::Result<Self> {
        let program = std::env::current_exe().context("could not find the path of this program")?;
        let target = program.parent().and_then(Path::parent).context("this program is not in a target directory")?;
        let installed = Self(target.join("peers"));
        ensure!(installed.program().is_file(), "the other brokers are not installed: run tests/bench/peers/install");
        Ok(installed)
    }

    fn program(&self) -> PathBuf {
        self.0.join("build/release/kubemq-peers")
    }

    /// Starts `kubemq-peers` for `rows`, which all have the same number of nodes. `go` is the program with the Go clients.
    pub(super) fn start(
        &self,
        system: &str,
        flushes: bool,
        rows: &[Row],
        go: Option<&Path>,
        plan: &Plan<'_>,
    ) -> anyhow::Result<Peer> {
        if let Ok(reason) = std::fs::read_to_string(self.0.join(system).join("missing")) {
            bail!("unavailable: {}", reason.trim());
        }
        ensure!(self.0.join(system).is_dir(), "not installed");
        let mut command = Command::new(self.program());
        command.arg(system).args(rows.iter().map(argument)).args(flushes.then_some("--synced"));
        command.args(["--nodes", &rows[0].nodes.to_string()]);
        command.args(["--seconds", &plan.times.duration.as_secs().to_string()]);
        command.args(["--warm-up", &plan.times.warm_up.as_secs().to_string()]);
        command.arg("--directory").arg(plan.directory).arg("--servers").arg(&self.0);
        if let Some(go) = go {
            command.arg("--go-clients").arg(go);
        }
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().map(Peer).context("could not start kubemq-peers")
    }

    /// Returns the name and version of each broker.
    pub(super) fn versions(&self) -> [(&'static str, String); 4] {
        let first_line = |command: &mut Command| {
            let output = command.arg("--version").output().ok()?;
            String::from_utf8_lossy(&output.stdout).lines().next().map(ToOwned::to_owned)
        };
        let file = |name: &str| {
            let text = std::fs::read_to_string(self.0.join(name).join("version")).ok()?;
            Some(text.lines().collect::<Vec<_>>().join(", "))
        };
        let kafka = std::fs::read_dir(self.0.join("kafka/lib")).ok().and_then(|mut entries| {
            entries.find_map(|entry| {
                let name = entry.ok()?.file_name().into_string().ok()?;
                name.starts_with("kafka_").then(|| name.trim_end_matches(".jar").to_owned())
            })
        });
        let java = first_line(&mut Command::new("java"));
        let found = [
            (REDIS, file("redis")),
            (NATS, first_line(&mut Command::new(self.0.join("nats/nats-server")))),
            (RABBITMQ, file("rabbitmq")),
            (KAFKA, kafka.zip(java).map(|(kafka, java)| format!("{kafka} on {java}"))),
        ];
        found.map(|(broker, version)| (broker.name, version.unwrap_or_else(|| "not installed".to_owned())))
    }
}

/// A running `kubemq-peers`. It limits the time of each round, and stops its servers when its input ends.
pub(super) struct Peer(Child);

impl Peer {
    /// Measures each row once.
    pub(super) fn run_round(&mut self) -> anyhow::Result<Vec<Outcome>> {
        let child = &mut self.0;
        // If the program has exited, its error output says why.
        writeln!(child.stdin.as_mut().context("kubemq-peers has no input")?).ok();
        let mut outcomes = Vec::new();
        for line in BufReader::new(child.stdout.as_mut().context("kubemq-peers has no output")?).lines() {
            match line?.as_str() {
                "" => return Ok(outcomes),
                line => outcomes.push(outcome(line)?),
            }
        }
        let mut errors = String::new();
        child.stderr.as_mut().context("kubemq-peers has no error output")?.read_to_string(&mut errors)?;
        bail!("{}", errors.lines().last().unwrap_or("kubemq-peers failed"))
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        // This closes its input first.
        self.0.wait().ok();
    }
}

/// Returns the argument of `kubemq-peers` that selects a row's workload.
fn argument(row: &Row) -> String {
    let work = match row.work {
        Work::Publish => "publish",
        Work::EndToEnd => "end-to-end",
        Work::GoClients => "go-clients",
        Work::Worker => "worker",
    };
    let rate = row.rate.map_or_else(String::new, |rate| format!("@{rate}"));
    format!("{work}:{}:{}{rate}", row.in_flight, row.channels)
}

/// Parses a line that `kubemq-peers` printed.
fn outcome(line: &str) -> anyhow::Result<Outcome> {
    let line: Value = serde_json::from_str(line).context("kubemq-peers printed invalid JSON")?;
    if let Some(error) = line["error"].as_str() {
        return Ok(Err(error.to_owned()));
    }
    let number = |name: &str| line[name].as_f64().with_context(|| format!("kubemq-peers printed no {name}"));
    let cost = |name: &str| number(name).unwrap_or(f64::NAN);
    Ok(Ok(Sample {
        rate: number("rate")?,
        p50_us: number("p50_us")?,
        p99_us: number("p99_us")?,
        client_us: cost("client_us"),
        server_us: cost("server_us"),
        flushes: cost("flushes"),
        ..NO_SAMPLE
    }))
}

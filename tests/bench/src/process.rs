//! Runs servers as processes: started in a new directory, ready after their ready line, and killed when dropped.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail};
use kubemq_cli::client::{Token, endpoint};
use kubemq_load::{Load, Mode};
use kubemq_runtime::{Clock, Instant};
use kubemq_tests::Client;
use kubemq_tests::http::http_get;
use tempfile::TempDir;

/// The maximum duration of a load. Each stress test also has its own timeout.
const MAX_LOAD_DURATION: Duration = Duration::from_secs(86_400);

/// A running server.
pub(crate) struct Server {
    child: Child,
    /// The gRPC address.
    pub(crate) address: String,
    /// The management HTTP address. The floor server has none.
    pub(crate) http: String,
    /// The REST address.
    pub(crate) rest: String,
    /// The time from process start to the ready line.
    pub(crate) start_up: Duration,
    /// Removed after the server has stopped.
    _data: Option<TempDir>,
}

impl Server {
    /// Starts the floor server, which is this program with the `serve-floor` command.
    pub(crate) fn floor(clock: &Clock) -> anyhow::Result<Self> {
        let program = std::env::current_exe().context("could not find the path of this program")?;
        let mut command = Command::new(program);
        command.arg("serve-floor");
        Self::start(command, None, clock)
    }

    /// Starts the broker with an empty data directory under `directory`.
    pub(crate) fn broker(program: &Path, directory: &Path, clock: &Clock) -> anyhow::Result<Self> {
        let data = TempDir::new_in(directory).context("could not create a data directory")?;
        let directory = data.path().join("data");
        let command = server_command(Command::new(program), &directory);
        Self::start(command, Some(data), clock)
    }

    /// Runs `command` and waits for its ready line. Keeps `data` until the process has ended.
    pub(crate) fn start(command: Command, data: Option<TempDir>, clock: &Clock) -> anyhow::Result<Self> {
        Self::launch(command, data, clock)?.ready(clock)
    }

    /// Runs `command` without waiting until it is ready, because its peers may have to start first.
    pub(crate) fn launch(mut command: Command, data: Option<TempDir>, clock: &Clock) -> anyhow::Result<Launched> {
        let begin = clock.now();
        let mut child = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .with_context(|| format!("could not start {}", command.get_program().display()))?;
        let stdout = child.stdout.take();
        let [address, http, rest] = [const { String::new() }; 3];
        let server = Self { child, address, http, rest, start_up: Duration::ZERO, _data: data };
        Ok(Launched { server, stdout: stdout.context("the server has no standard output")?, begin })
    }

    /// Connects to the server.
    pub(crate) async fn client(&self) -> Client {
        Client::connect(&self.address.replace("[::]", "127.0.0.1")).await
    }

    /// Returns a default load for the caller to adjust: a closed loop with 1024 messages of 1 KiB in flight to one
    /// channel.
    pub(crate) fn load(&self, mode: Mode, prefix: &str) -> anyhow::Result<Load> {
        Ok(Load {
            address: self.address.clone(),
            endpoint: endpoint(&self.address)?,
            receiver_endpoint: None,
            token: Token::default(),
            client_id: "kubemq-bench".to_owned(),
            mode,
            rate: None,
            in_flight: 1024,
            size: 1024,
            channels: 1,
            prefix: prefix.to_owned(),
            connections: 1,
            batch: 1,
            items: None,
            events: 0,
            receivers: 1,
            messages: None,
            duration: MAX_LOAD_DURATION,
            warm_up: Duration::ZERO,
            broker_process: Some(self.id()),
        })
    }

    /// Returns the process id.
    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns the sum of a metric over all its labels, or 0 if there is no such metric.
    pub(crate) fn metric(&self, name: &str) -> anyhow::Result<f64> {
        self.metrics(&[name])
    }

    /// Returns the sum of several metrics over all their labels, from a single scrape.
    pub(crate) fn metrics(&self, names: &[&str]) -> anyhow::Result<f64> {
        let (_, text) = http_get(&self.http, "/metrics").context("could not read the metrics")?;
        let lines = text.lines().filter(|line| line.split(['{', ' ']).next().is_some_and(|name| names.contains(&name)));
        Ok(lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum())
    }

    /// Returns whether the process has exited.
    pub(crate) fn has_exited(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }
}

/// A server that may not be ready yet.
pub(crate) struct Launched {
    server: Server,
    stdout: ChildStdout,
    begin: Instant,
}

impl Launched {
    /// Waits for the ready line.
    pub(crate) fn ready(self, clock: &Clock) -> anyhow::Result<Server> {
        let Self { mut server, stdout, begin } = self;
        for line in BufReader::new(stdout).lines() {
            let line = line.context("could not read the server's output")?;
            if let Some(ready) = ready_line(&line) {
                server.start_up = clock.now().since(begin);
                server.address = named(&ready, "grpc").unwrap_or_default();
                server.http = named(&ready, "http").unwrap_or_default();
                server.rest = named(&ready, "rest").unwrap_or_default();
                return Ok(server);
            }
        }
        bail!("the server exited before it was ready: run it by hand to see why")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The process may have exited already.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

/// Adds the arguments that make the broker `command` serve `data` on any free ports.
pub(crate) fn server_command(mut command: Command, data: &Path) -> Command {
    command.arg("server").arg("--data").arg(data);
    command.args(["--grpc-port", "0", "--http-port", "0", "--rest-port", "0"]);
    // The log would be interleaved with the results. To diagnose a startup failure, run the server by hand.
    command.stderr(Stdio::null());
    command
}

fn ready_line(line: &str) -> Option<serde_json::Value> {
    let line: serde_json::Value = serde_json::from_str(line).ok()?;
    (line.get("message")?.as_str()? == "ready").then_some(line)
}

fn named(line: &serde_json::Value, name: &str) -> Option<String> {
    Some(line.get(name)?.as_str()?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_ready_line_has_the_address() {
        let ready = ready_line(r#"{"message":"ready","grpc":"127.0.0.1:7","http":"127.0.0.1:8"}"#).unwrap();
        assert_eq!(named(&ready, "grpc").as_deref(), Some("127.0.0.1:7"));
        assert_eq!(named(&ready, "http").as_deref(), Some("127.0.0.1:8"));
        assert_eq!(ready_line(r#"{"message":"loaded","grpc":"127.0.0.1:7"}"#), None);
        assert_eq!(ready_line("ready"), None);
    }
}

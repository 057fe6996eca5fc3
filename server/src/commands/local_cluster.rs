//! `kubemq cluster dev`: runs three nodes on this machine, each in its own process, and restarts any that exits.

use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::process::{ExitCode, ExitStatus, Stdio};
use std::time::Duration;

use futures_util::future::select_all;
use kubemq_cli::output;
use kubemq_runtime::Clock;
use tokio::process::{Child, ChildStdin, Command};
use tokio::signal::unix::{SignalKind, signal};

/// The node names.
const NODES: [&str; 3] = ["a", "b", "c"];
/// The first REST port if none is given.
const DEFAULT_REST_PORT: u16 = 9090;
/// How long the nodes may take to stop.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a node stays down before it is restarted.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// An exit within this time of the start is a quick failure.
const MIN_STABLE_UPTIME: Duration = Duration::from_secs(10);
/// The command gives up after this many quick failures of one node in a row.
const MAX_QUICK_FAILURES: u32 = 5;
/// The exit code of a server whose configuration is invalid, or whose port or data directory is in use.
const EXIT_REJECTED: i32 = 1;

/// The ports of the first node. The other two nodes use the next two of each.
#[derive(Clone, Copy)]
pub(super) struct Ports {
    pub(super) grpc: u16,
    pub(super) http: u16,
    /// `None` selects the default, or no REST if that is taken.
    pub(super) rest: Option<u16>,
    /// `None` leaves the Kafka port off.
    pub(super) kafka: Option<u16>,
    pub(super) peers: u16,
}

/// Why the cluster stopped without being asked to.
#[derive(Debug, thiserror::Error)]
enum DevClusterError {
    #[error("port {0} is too high: three consecutive ports are needed")]
    PortTooHigh(u16),
    #[error("node {0} cannot start; its log above gives the cause")]
    Rejected(&'static str),
    #[error("node {0} exited soon after starting {MAX_QUICK_FAILURES} times in a row; its log above gives the cause")]
    KeepsFailing(&'static str),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Runs the nodes until a signal arrives or one of them cannot be kept running.
pub(super) fn run(data: &Path, settings: &[String], ports: Ports) -> ExitCode {
    let executor = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match executor.map_err(DevClusterError::Io).and_then(|executor| executor.block_on(serve(data, settings, ports))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            output::note(format_args!("error: {error}"));
            ExitCode::FAILURE
        }
    }
}

async fn serve(data: &Path, settings: &[String], ports: Ports) -> Result<(), DevClusterError> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let clock = Clock::real();
    let mut nodes = nodes(data, settings, ports)?;
    let supervisors = nodes.iter_mut().map(|node| Box::pin(node.supervise(&clock)));
    let result = tokio::select! {
        biased;
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
        (failure, ..) = select_all(supervisors) => Err(failure),
    };
    let mut processes: Vec<Child> = nodes.iter_mut().filter_map(|node| node.process.take()).collect();
    for process in &processes {
        // If the signal came from a terminal, the nodes have already received it too.
        if let Some(id) = process.id().and_then(|id| i32::try_from(id).ok()).and_then(rustix::process::Pid::from_raw) {
            rustix::process::kill_process(id, rustix::process::Signal::TERM).ok();
        }
    }
    let deadline = clock.now() + SHUTDOWN_TIMEOUT;
    for process in &mut processes {
        clock.timeout_at(deadline, process.wait()).await.ok();
    }
    result
}

/// Returns the nodes, which are not started yet.
fn nodes(data: &Path, settings: &[String], ports: Ports) -> Result<Vec<DevNode>, DevClusterError> {
    let [grpc, http, peers] = [consecutive(ports.grpc)?, consecutive(ports.http)?, consecutive(ports.peers)?];
    let kafka = ports.kafka.map(consecutive).transpose()?;
    let other_ports: Vec<u16> = [grpc, http, peers].into_iter().chain(kafka).flatten().collect();
    let rest = match ports.rest {
        Some(first) => Some(consecutive(first)?),
        None => default_rest_ports(consecutive(DEFAULT_REST_PORT)?, &other_ports),
    };
    let peers: Vec<String> = NODES.iter().zip(peers).map(|(name, port)| format!("{name}=127.0.0.1:{port}")).collect();
    let program = std::env::current_exe()?;
    let node = |(number, name): (usize, &'static str)| {
        let mut command = Command::new(&program);
        command
            .args(["server", "--name", name, "--peers", &peers.join(",")])
            .arg("--data")
            .arg(data.join(name))
            .args(["--grpc-port", &grpc[number].to_string(), "--http-port", &http[number].to_string()])
            .args(["--set", "grpc.bindAddress=127.0.0.1", "--set", "api.bindAddress=127.0.0.1"])
            .arg("--stop-on-stdin-close")
            .stdin(Stdio::piped())
            .kill_on_drop(true);
        match rest {
            Some(rest) => command.args(["--rest-port", &rest[number].to_string()]),
            None => command.args(["--set", "rest.enable=false"]),
        };
        if let Some(kafka) = kafka {
            command.args(["--set", "kafka.enable=true", "--set", &format!("kafka.port={}", kafka[number])]);
        }
        command.args(settings.iter().flat_map(|setting| ["--set", setting]));
        DevNode { name, command, process: None, stdin: None }
    };
    Ok(NODES.into_iter().enumerate().map(node).collect())
}

/// Returns one port for each node. With 0, each node picks a free port.
fn consecutive(first: u16) -> Result<[u16; 3], DevClusterError> {
    match first.checked_add(2) {
        Some(_) if first == 0 => Ok([0; 3]),
        Some(last) => Ok([first, first + 1, last]),
        None => Err(DevClusterError::PortTooHigh(first)),
    }
}

/// Returns the default REST ports, unless another program has one of them or the nodes use it for something else.
fn default_rest_ports(ports: [u16; 3], other_ports: &[u16]) -> Option<[u16; 3]> {
    let is_taken = |port: &u16| other_ports.contains(port) || TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_err();
    let Some(taken) = ports.into_iter().find(is_taken) else { return Some(ports) };
    output::note(format_args!("REST is disabled because port {taken} is in use; choose other ports with --rest-port"));
    None
}

/// A node and its most recent process.
struct DevNode {
    name: &'static str,
    command: Command,
    process: Option<Child>,
    /// The system closes this pipe however our process ends, and the node then stops.
    stdin: Option<ChildStdin>,
}

impl DevNode {
    /// Keeps the node running, and returns once that is impossible. If canceled, it leaves the process running.
    async fn supervise(&mut self, clock: &Clock) -> DevClusterError {
        let mut quick_failures = 0;
        loop {
            let started = clock.now();
            let status = match self.run_once().await {
                Ok(status) if status.code() == Some(EXIT_REJECTED) => return DevClusterError::Rejected(self.name),
                Ok(status) => status,
                Err(error) => return error.into(),
            };
            quick_failures = if clock.now().since(started) < MIN_STABLE_UPTIME { quick_failures + 1 } else { 0 };
            if quick_failures == MAX_QUICK_FAILURES {
                return DevClusterError::KeepsFailing(self.name);
            }
            clock.sleep(RESTART_DELAY).await;
            output::note(format_args!("node {} exited ({status}); restarting it", self.name));
        }
    }

    async fn run_once(&mut self) -> io::Result<ExitStatus> {
        let process = self.process.insert(self.command.spawn()?);
        // Waiting would close it.
        self.stdin = process.stdin.take();
        process.wait().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_rest_ports_are_used_only_if_all_are_free() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let taken = listener.local_addr().unwrap().port();
        assert_eq!(default_rest_ports([0, 0, 0], &[8080]), Some([0, 0, 0]));
        assert_eq!(default_rest_ports([0, 0, taken], &[8080]), None);
        assert_eq!(default_rest_ports([0, 0, 0], &[0]), None, "the nodes use the port for something else");
    }

    #[tokio::test]
    async fn a_node_that_keeps_failing_is_given_up() {
        let directory = tempfile::tempdir().unwrap();
        for (code, starts) in [(70, MAX_QUICK_FAILURES as usize), (EXIT_REJECTED, 1)] {
            let mut command = Command::new("sh");
            command.args(["-c", &format!("echo >> {code}; exit {code}")]).current_dir(directory.path());
            let failure = DevNode { name: "a", command, process: None, stdin: None }.supervise(&Clock::real()).await;
            assert_eq!(matches!(failure, DevClusterError::KeepsFailing("a")), starts > 1, "{failure}");
            assert_eq!(std::fs::read(directory.path().join(code.to_string())).unwrap().len(), starts);
        }
    }
}

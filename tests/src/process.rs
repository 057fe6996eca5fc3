//! Runs the real binary as a process: start, stop, kill, restart on the same directory and ports, and read its log.
//!
//! Dropping a [`Server`] always kills its process. Output goes to files, so nothing here can block on a pipe. The
//! process gets a clean environment instead of inheriting the caller's.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::net::TcpSocket;

use crate::cluster::Cluster;
use crate::http::http_get;
use crate::wait::{WAIT_TIMEOUT, now, sleep, wait_until};

/// The worker threads of a cluster node. The default on two cores is one, which would hide races between tasks.
const CLUSTER_WORKER_THREADS: &str = "3";
/// The worker threads of any node whose load exceeds `KUBEMQ_SPREAD_PERCENT`, if that is set.
const SPREAD_THREADS: &str = "4";

/// Options for starting the server.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The program to run. Defaults to the [`binary`] under test.
    pub program: Option<PathBuf>,
    /// The data directory. Defaults to a directory inside the server's temporary directory.
    pub data: Option<PathBuf>,
    /// The gRPC port. Defaults to a port reserved for this server.
    pub grpc_port: Option<u16>,
    /// Additional arguments after `server`.
    pub arguments: Vec<String>,
    /// Environment variables in addition to `PATH` and `HOME`.
    pub environment: BTreeMap<String, String>,
    /// A wrapper script that execs the server, whose command line is `"$@"`. Use it to set limits, mount file systems
    /// or switch users.
    pub shell: Option<String>,
    /// Whether lines of level ERROR are expected in the log.
    pub errors_expected: bool,
}

impl Options {
    /// Returns the default options with these [settings](Self::set).
    #[must_use]
    pub fn of(settings: &[&str]) -> Self {
        let mut options = Self::default();
        options.set(settings);
        options
    }

    /// Adds `key=value` settings. A key in upper case is an environment variable, as secrets require.
    ///
    /// # Panics
    ///
    /// Panics if a setting has no `=`.
    pub fn set(&mut self, settings: &[&str]) {
        for setting in settings {
            let (name, value) = setting.split_once('=').expect("a setting as key=value");
            if name.contains(char::is_lowercase) {
                self.arguments.extend(["--set".to_owned(), (*setting).to_owned()]);
            } else {
                self.environment.insert(name.to_owned(), value.to_owned());
            }
        }
    }
}

/// The result of a process that was expected to fail at startup.
#[derive(Debug)]
pub struct StartupFailure {
    /// The exit status.
    pub status: ExitStatus,
    /// Everything it printed.
    pub output: String,
}

/// A server with its own directory, either running or killed and awaiting a restart.
pub struct Server {
    child: Option<Child>,
    directory: TempDir,
    options: Options,
    grpc_port: u16,
    http_port: u16,
    rest_port: u16,
    /// Sockets that reserve the ports while no process is running.
    _reserved_ports: [TcpSocket; 3],
    starts: usize,
    /// The rest of its cluster, if the test knows only this node.
    pub(crate) other_nodes: Option<Box<Cluster>>,
}

/// Returns the path of the binary under test: `KUBEMQ_BIN`, or the one built next to the tests.
///
/// # Panics
///
/// Panics when there is none.
#[must_use]
pub fn binary() -> PathBuf {
    if let Some(path) = std::env::var_os("KUBEMQ_BIN") {
        return PathBuf::from(path);
    }
    let here = std::env::current_exe().expect("the path of this test");
    let found = here.ancestors().skip(1).take(3).map(|dir| dir.join("kubemq")).find(|path| path.is_file());
    found.unwrap_or_else(|| panic!("no kubemq beside {}: run `cargo build -p kubemq-server`", here.display()))
}

impl Server {
    /// Starts a server with default options and waits until it is ready.
    pub async fn start() -> Self {
        Self::start_with(Options::default()).await
    }

    /// Starts a server and waits until it is ready.
    ///
    /// # Panics
    ///
    /// Panics with the server's log if it exits or does not become ready in time.
    pub async fn start_with(options: Options) -> Self {
        let mut server = Self::prepare(options);
        server.launch();
        server.wait_ready().await;
        server
    }

    /// Starts a server without waiting until it is ready. Its gRPC port is already known.
    pub fn start_without_waiting(options: Options) -> Self {
        let mut server = Self::prepare(options);
        server.launch();
        server
    }

    /// Starts a server that is expected to fail at startup, and returns its exit status and output.
    ///
    /// # Panics
    ///
    /// Panics if the server keeps running.
    pub async fn expect_startup_failure(options: Options) -> StartupFailure {
        let mut server = Self::prepare(Options { errors_expected: true, ..options });
        server.launch();
        let status = server.wait_exit(WAIT_TIMEOUT).await;
        StartupFailure { status, output: server.log() }
    }

    /// Starts a server that may either become ready or fail at startup.
    ///
    /// # Errors
    ///
    /// Returns the exit status and output if startup fails.
    ///
    /// # Panics
    ///
    /// Panics if the server neither becomes ready nor exits in time.
    pub async fn try_start(options: Options) -> Result<Self, StartupFailure> {
        let mut server = Self::prepare(Options { errors_expected: true, ..options });
        server.launch();
        let exit_status = wait_until("the ready line or an exit", WAIT_TIMEOUT, async || {
            let exit_status = server.child.as_mut().and_then(|child| child.try_wait().expect("a status"));
            if exit_status.is_none() && ready_line(&server.output()).is_none() { None } else { Some(exit_status) }
        });
        match exit_status.await {
            Some(status) => {
                server.wait_exit(WAIT_TIMEOUT).await;
                Err(StartupFailure { status, output: server.log() })
            }
            None => {
                server.wait_ready().await;
                Ok(server)
            }
        }
    }

    /// Creates a server's directory and reserves its ports, without starting it.
    #[must_use]
    pub fn prepare(options: Options) -> Self {
        let directory = tempfile::Builder::new().prefix("kubemq-test-").tempdir().expect("a temporary directory");
        let [(grpc, free_port), (http, http_port), (rest, rest_port)] = [free_port(), free_port(), free_port()];
        let grpc_port = options.grpc_port.unwrap_or(free_port);
        Self {
            child: None,
            directory,
            options,
            grpc_port,
            http_port,
            rest_port,
            _reserved_ports: [grpc, http, rest],
            starts: 0,
            other_nodes: None,
        }
    }

    /// Returns the data directory.
    #[must_use]
    pub fn data(&self) -> PathBuf {
        self.options.data.clone().unwrap_or_else(|| self.directory.path().join("data"))
    }

    /// Returns the address of the gRPC API, as `host:port`.
    #[must_use]
    pub fn grpc(&self) -> String {
        format!("127.0.0.1:{}", self.grpc_port)
    }

    /// Returns the gRPC port.
    #[must_use]
    pub fn grpc_port(&self) -> u16 {
        self.grpc_port
    }

    /// Returns the address of the HTTP port, as `host:port`.
    #[must_use]
    pub fn http(&self) -> String {
        format!("127.0.0.1:{}", self.http_port)
    }

    /// Returns the address of the REST interface, as `host:port`.
    #[must_use]
    pub fn rest(&self) -> String {
        format!("127.0.0.1:{}", self.rest_port)
    }

    /// Returns the current resident memory in bytes.
    #[must_use]
    pub fn memory(&self) -> u64 {
        self.status("VmRSS:")
    }

    /// Returns the peak resident memory since the process started, in bytes.
    #[must_use]
    pub fn peak_memory(&self) -> u64 {
        self.status("VmHWM:")
    }

    /// Returns how many bytes the process has read from files.
    #[must_use]
    pub fn bytes_read(&self) -> u64 {
        let io = std::fs::read_to_string(format!("/proc/{}/io", self.id())).expect("the I/O counters of the process");
        io.lines().find_map(|line| line.strip_prefix("rchar: ")?.parse().ok()).expect("the number of bytes read")
    }

    /// Returns the sum of a metric over all its labels, or 0 if there is no such metric.
    #[must_use]
    pub fn metric(&self, name: &str) -> f64 {
        let (_, text) = http_get(&self.http(), "/metrics").expect("the metrics");
        let lines = text.lines().filter(|line| line.split(['{', ' ']).next() == Some(name));
        lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
    }

    /// Returns how many sockets the process has open. Its runtimes share one for signals, which counts once.
    #[must_use]
    pub fn sockets(&self) -> usize {
        let files = std::fs::read_dir(format!("/proc/{}/fd", self.id())).expect("the open files of the process");
        let links: BTreeSet<PathBuf> = files.flatten().flat_map(|file| std::fs::read_link(file.path())).collect();
        links.iter().filter(|link| link.to_string_lossy().starts_with("socket:")).count()
    }

    fn status(&self, name: &str) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.id())).expect("the status of the process");
        let line =
            status.lines().find_map(|line| line.strip_prefix(name)).expect("a memory line in the process status");
        line.trim().trim_end_matches(" kB").parse::<u64>().expect("a number of KiB") * 1024
    }

    /// Returns the process id.
    ///
    /// # Panics
    ///
    /// Panics if no process is running.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.child.as_ref().expect("a running process").id()
    }

    /// Returns whether the server has a process. A killed server has none until it is restarted.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// Starts the process, reusing the directory and ports, without waiting until it is ready.
    ///
    /// # Panics
    ///
    /// Panics if a process is already running.
    pub fn launch(&mut self) {
        assert!(self.child.is_none(), "the process is already running");
        self.starts += 1;
        let output = output_file(&self.output_path());
        let errors = output.try_clone().expect("a second handle");
        let program = self.options.program.clone().unwrap_or_else(binary);
        let mut command = match &self.options.shell {
            Some(script) => {
                let mut shell = Command::new("sh");
                shell.args(["-c", script, "sh"]).arg(&program);
                shell
            }
            None => Command::new(&program),
        };
        command.arg("server").arg("--data").arg(self.data());
        command.arg("--grpc-port").arg(self.grpc_port.to_string());
        command.arg("--http-port").arg(self.http_port.to_string());
        command.arg("--rest-port").arg(self.rest_port.to_string());
        command.args(&self.options.arguments).current_dir(self.directory.path());
        command.env_clear();
        if let Some(percent) = std::env::var_os("KUBEMQ_SPREAD_PERCENT") {
            command.env("KUBEMQ_WORKERS_MAX_THREADS", SPREAD_THREADS).env("KUBEMQ_WORKERS_BUSY_PERCENT", percent);
        } else if self.options.arguments.iter().any(|argument| argument == "--peers") {
            command.env("KUBEMQ_WORKER_THREADS", CLUSTER_WORKER_THREADS);
        }
        // This passes on the library of `tests/stalls`. A test's own shim replaces it.
        command.envs(std::env::var_os("LD_PRELOAD").map(|library| ("LD_PRELOAD", library)));
        command.envs(&self.options.environment);
        for name in ["PATH", "HOME", "RUST_BACKTRACE"] {
            command.envs(std::env::var_os(name).map(|value| (name, value)));
        }
        command.stdin(Stdio::null()).stdout(output).stderr(errors);
        let child = command.spawn().unwrap_or_else(|error| panic!("could not start {}: {error}", program.display()));
        record_pid(child.id());
        self.child = Some(child);
    }

    /// Waits until the most recently started process has printed its ready line.
    ///
    /// # Panics
    ///
    /// Panics with the log if the process exits or does not become ready in time.
    pub async fn wait_ready(&mut self) {
        let started = now();
        loop {
            if let Some(line) = ready_line(&self.output()) {
                self.grpc_port = port(&line, "grpc");
                self.http_port = port(&line, "http");
                return;
            }
            if let Some(status) = self.child.as_mut().and_then(|child| child.try_wait().expect("a status")) {
                // A summary of failures shows only the first line.
                let log = self.log();
                let cause: Vec<&str> = log.lines().filter(|line| !line.starts_with('{')).collect();
                panic!("the server exited ({status}) before it was ready: {}\n{log}", cause.join(" "));
            }
            assert!(
                now().since(started) < WAIT_TIMEOUT,
                "the server is not ready after {WAIT_TIMEOUT:?}:\n{}",
                self.log()
            );
            crate::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Returns the ready line of the most recently started process, if it has been printed.
    #[must_use]
    pub fn ready(&self) -> Option<serde_json::Value> {
        ready_line(&self.output())
    }

    /// Kills the process immediately, as `kill -9` does, and reaps it.
    ///
    /// # Panics
    ///
    /// Panics if the process had already exited.
    pub fn kill(&mut self) {
        let mut child = self.child.take().expect("a running process");
        let before = child.try_wait().expect("a status");
        assert!(before.is_none(), "the server had already exited ({before:?}):\n{}", self.log());
        child.kill().expect("to kill the process");
        child.wait().expect("to reap the process");
        remove_pid(child.id());
    }

    /// Returns the options, so that the caller can change them for the next start.
    pub fn options(&mut self) -> &mut Options {
        &mut self.options
    }

    /// Suspends the process for `time`.
    pub async fn freeze(&self, time: Duration) {
        self.freeze_during(sleep(time)).await;
    }

    /// Suspends the process until `work` is done.
    pub async fn freeze_during(&self, work: impl Future<Output = ()>) {
        self.signal("-STOP");
        work.await;
        self.signal("-CONT");
    }

    /// Sends SIGTERM.
    pub fn terminate(&self) {
        self.signal("-TERM");
    }

    /// Sends a signal, given as an option of `kill`.
    ///
    /// # Panics
    ///
    /// Panics if no process is running.
    pub fn signal(&self, name: &str) {
        let sent = Command::new("kill").args([name, &self.id().to_string()]).status();
        assert!(sent.is_ok_and(|status| status.success()), "could not send {name}");
    }

    /// Waits until the process has exited and returns its status.
    pub async fn wait_exit(&mut self, deadline: Duration) -> ExitStatus {
        let mut child = self.child.take().expect("a running process");
        let id = child.id();
        let waited = wait_until("the process to exit", deadline, async || child.try_wait().expect("a status"));
        let status = futures_util::FutureExt::catch_unwind(std::panic::AssertUnwindSafe(waited)).await;
        remove_pid(id);
        status.unwrap_or_else(|_| {
            child.kill().ok();
            child.wait().ok();
            panic!("the process did not exit within {deadline:?}:\n{}", self.log())
        })
    }

    /// Starts the program again on the same directory and ports, and waits until it is ready.
    pub async fn restart(&mut self) {
        self.launch();
        self.wait_ready().await;
    }

    /// Starts the process again and kills it after the given time, whether or not it is ready.
    pub async fn start_and_kill(&mut self, lifetime: Duration) {
        self.launch();
        crate::sleep(lifetime).await;
        self.kill();
    }

    /// Returns the output of all starts, each under a heading. A running server writes it with a delay, so wait for a
    /// line instead of asserting it.
    #[must_use]
    pub fn log(&self) -> String {
        let mut log = String::new();
        for start in 1..=self.starts {
            let path = self.directory.path().join(format!("output-{start}.log"));
            log += &format!("--- start {start}\n{}", std::fs::read_to_string(path).unwrap_or_default());
        }
        log
    }

    fn output_path(&self) -> PathBuf {
        self.directory.path().join(format!("output-{}.log", self.starts))
    }

    fn output(&self) -> String {
        std::fs::read_to_string(self.output_path()).unwrap_or_default()
    }

    /// Returns the ERROR lines and panic messages in the log.
    #[must_use]
    pub fn error_lines(&self) -> Vec<String> {
        let marks = ["\"level\":\"ERROR\"", "\"level\":\"error\"", " ERROR ", "panicked at"];
        let is_error = |line: &&str| marks.iter().any(|mark| line.contains(mark));
        self.log().lines().filter(is_error).map(str::to_owned).collect()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().ok();
            child.wait().ok();
            remove_pid(child.id());
        }
        let errors = self.error_lines();
        if std::thread::panicking() {
            let log = self.log();
            let tail = log.char_indices().rev().nth(6000).map_or(0, |(at, _)| at);
            #[expect(clippy::print_stderr, reason = "the server's log is part of the failure report")]
            {
                eprintln!("the server's log ends with:\n{}", &log[tail..]);
            }
        } else if !self.options.errors_expected {
            assert!(errors.is_empty(), "the server logged errors:\n{}", errors.join("\n"));
        }
    }
}

/// Returns a free port and a socket that reserves it. The socket does not listen, so the server can still bind the
/// port, but the kernel assigns it to no other process, even between restarts.
///
/// # Panics
///
/// Panics if no port is free.
#[must_use]
pub fn free_port() -> (TcpSocket, u16) {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.set_reuseaddr(true).expect("to set SO_REUSEADDR");
    socket.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
    let port = socket.local_addr().expect("the socket's address").port();
    (keep_reserved(socket), port)
}

/// Only Linux lets the server bind a reserved port. Elsewhere the port is released, and another process may take it.
fn keep_reserved(socket: TcpSocket) -> TcpSocket {
    if cfg!(target_os = "linux") { socket } else { TcpSocket::new_v4().expect("a socket") }
}

/// Reserves three consecutive ports and returns the first.
///
/// # Panics
///
/// Panics if there are none.
#[must_use]
pub fn consecutive_ports() -> ([TcpSocket; 3], u16) {
    let reserve = |port: u16| {
        let socket = TcpSocket::new_v4().ok()?;
        socket.bind(([127, 0, 0, 1], port).into()).ok()?;
        // Only now, so that a port that another test has reserved is rejected.
        socket.set_reuseaddr(true).ok()?;
        Some(keep_reserved(socket))
    };
    let attempt = |_| {
        let (socket, first) = free_port();
        Some(([socket, reserve(first.checked_add(1)?)?, reserve(first.checked_add(2)?)?], first))
    };
    (0..100).find_map(attempt).expect("three consecutive free ports")
}

#[expect(clippy::disallowed_types, reason = "the harness does not use the broker's disk interface")]
fn output_file(path: &Path) -> std::fs::File {
    std::fs::File::create(path).expect("a file for the output")
}

fn ready_line(output: &str) -> Option<serde_json::Value> {
    let lines = output.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
    lines.into_iter().find(|line| line["message"] == "ready")
}

fn port(line: &serde_json::Value, name: &str) -> u16 {
    let address = line[name].as_str().unwrap_or_else(|| panic!("no `{name}` in the ready line {line}"));
    let port = address.rsplit(':').next().and_then(|port| port.parse().ok());
    port.unwrap_or_else(|| panic!("no port in `{address}`"))
}

// A killed test process cannot stop its servers. Their process ids are recorded as files in `KUBEMQ_TEST_PROCESSES`, so
// that `tests/run` can stop them.
static PID_FILES_LOCK: Mutex<()> = Mutex::new(());

fn pid_directory() -> Option<PathBuf> {
    std::env::var_os("KUBEMQ_TEST_PROCESSES").map(PathBuf::from)
}

fn record_pid(id: u32) {
    let _guard = PID_FILES_LOCK.lock();
    if let Some(pid_directory) = pid_directory() {
        std::fs::write(pid_directory.join(id.to_string()), "").expect("to record the process id");
    }
}

fn remove_pid(id: u32) {
    let _guard = PID_FILES_LOCK.lock();
    if let Some(pid_directory) = pid_directory() {
        std::fs::remove_file(pid_directory.join(id.to_string())).ok();
    }
}

//! Real servers for tests. Each starts on a free loopback port and stops when the test ends.
//!
//! `tests/services` installs them in the folder named by `SERVICES_DIR`. There is one file per server.
#![allow(dead_code, unreachable_pub, reason = "shared by two test binaries, and neither uses all of it")]
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "these tests run outside the simulation")]

pub mod activemq;
pub mod artemis;
pub mod cassandra;
pub mod certificates;
pub mod clouds;
pub mod hazelcast;
pub mod hdfs;
pub mod kafka;
pub mod line;
pub mod memcached;
pub mod mongodb;
pub mod mosquitto;
pub mod mysql;
pub mod nats;
pub mod nginx;
pub mod opensearch;
pub mod pgbouncer;
mod ports;
pub mod postgres;
pub mod rabbitmq;
pub mod redis;
pub mod seaweedfs;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

pub(crate) use ports::free_port;

/// How long a server may take to start listening. Most take less than a second, and some take half a minute.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// How many times to start a server that exits immediately. The child processes of a killed server may linger for a few
/// seconds.
const MAX_START_ATTEMPTS: usize = 50;

/// A server process, which can be killed and restarted.
pub struct Process {
    command: Box<dyn Fn() -> Command + Send + Sync>,
    child: Option<Child>,
    log: PathBuf,
    /// The port that it listens on at 127.0.0.1.
    pub port: u16,
}

impl Process {
    /// Starts a server and waits until it listens on a port. Its output is logged in its folder.
    pub async fn start(folder: &Path, port: u16, command: impl Fn() -> Command + Send + Sync + 'static) -> Self {
        let mut process = Self { command: Box::new(command), child: None, log: folder.join("log"), port };
        process.run().await;
        process
    }

    /// Restarts the server on the same port and with the same data.
    pub async fn run(&mut self) {
        let deadline = Instant::now() + START_TIMEOUT;
        // A killed server may leave state behind that briefly keeps its successor from starting.
        for attempt in 1..=MAX_START_ATTEMPTS {
            let log = File::options().create(true).append(true).open(&self.log).expect("the log opens");
            let mut command = (self.command)();
            command.stdin(Stdio::null()).stdout(log.try_clone().expect("the log handle can be cloned")).stderr(log);
            let mut child = command.spawn().unwrap_or_else(|error| panic!("{command:?} does not start: {error}"));
            let outcome = loop {
                if let Some(outcome) = child.try_wait().expect("the child's status is readable") {
                    break outcome.to_string();
                }
                if TcpStream::connect(("127.0.0.1", self.port)).await.is_ok() {
                    self.child = Some(child);
                    return;
                }
                if Instant::now() > deadline {
                    child.kill().expect("the process can be killed");
                    break "silence".to_owned();
                }
                sleep(Duration::from_millis(20)).await;
            };
            if attempt == MAX_START_ATTEMPTS || Instant::now() > deadline {
                let log = std::fs::read_to_string(&self.log).unwrap_or_default();
                panic!("{command:?} does not listen on port {} ({outcome}):\n{log}", self.port);
            }
            sleep(Duration::from_millis(200)).await;
        }
    }

    /// Stops the server gracefully and waits until it has exited.
    pub fn stop(&mut self) {
        if let Some(mut child) = self.child.take() {
            run(Command::new("kill").arg(child.id().to_string()));
            child.wait().expect("the process exits");
        }
    }

    /// Makes the server read its configuration again, with SIGHUP. Returns once it has logged `confirmation`.
    pub async fn reload(&self, confirmation: &str) {
        let before = self.count_in_log(confirmation);
        let child = self.child.as_ref().expect("the server is running");
        let deadline = Instant::now() + START_TIMEOUT;

        // A server may drop a signal that arrives while it is still handling the one before.
        while self.count_in_log(confirmation) == before {
            assert!(Instant::now() < deadline, "the server has not logged `{confirmation}`");
            run(Command::new("kill").args(["-HUP", &child.id().to_string()]));
            sleep(Duration::from_millis(500)).await;
        }
    }

    /// Waits until the server has logged this text.
    pub async fn wait_for_log(&self, text: &str) {
        let deadline = Instant::now() + START_TIMEOUT;

        while self.count_in_log(text) == 0 {
            assert!(Instant::now() < deadline, "the server has not logged `{text}`");
            sleep(Duration::from_millis(20)).await;
        }
    }

    fn count_in_log(&self, text: &str) -> usize {
        std::fs::read_to_string(&self.log).expect("the log is readable").matches(text).count()
    }

    /// Creates or removes a file in the server's folder, which the Java brokers take as the switch of a fault.
    pub fn set_switch(&self, name: &str, is_on: bool) {
        let path = self.log.with_file_name(name);
        if is_on { std::fs::write(path, "") } else { std::fs::remove_file(path) }.expect("the folder is writable");
    }

    /// Kills the server and starts it again.
    pub async fn crash_and_restart(&mut self) {
        self.kill();
        self.run().await;
    }

    /// Kills the server, like `kill -9`.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().expect("the process can be killed");
            child.wait().expect("the process exits");
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Returns the folder where a server is installed.
pub fn installed(name: &str) -> PathBuf {
    let services = std::env::var("SERVICES_DIR").expect("SERVICES_DIR names the folder that tests/services fills");
    let folder = Path::new(&services).join(name);
    assert!(folder.join(".done").exists(), "{name} is missing in {services}: run tests/services install {name}");
    folder
}

/// Returns whether to use the current release of a database, from conda-forge, instead of Debian's.
pub fn uses_current_release() -> bool {
    std::env::var_os("KUBEMQ_CURRENT_DATABASES").is_some()
}

/// Returns a command for a program in an unpacked Debian package, with the package's libraries on its path.
pub fn debian(name: &str, program: &str) -> Command {
    let folder = installed(name);
    let mut command = unprivileged(&folder.join(program));
    command.env("LD_LIBRARY_PATH", folder.join("usr/lib/x86_64-linux-gnu"));
    command
}

/// Returns a command that does not run as root, which some servers refuse to do.
pub fn unprivileged(program: &Path) -> Command {
    if !is_root() {
        return Command::new(program);
    }
    let mut command = Command::new("setpriv");
    command.args(["--reuid=nobody", "--regid=nogroup", "--clear-groups", "--"]).arg(program);
    command
}

/// Returns a command for a Java program, with a small heap and the options that let it start quickly.
pub fn java(max_heap: &str) -> Command {
    let mut command = unprivileged("java".as_ref());
    command.args(["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]).arg(format!("-Xmx{max_heap}"));
    command
}

fn is_root() -> bool {
    std::fs::read_to_string("/proc/self/status").is_ok_and(|status| status.contains("\nUid:\t0\t"))
}

/// Returns a new folder that an unprivileged command can write to.
pub fn folder() -> TempDir {
    let folder = tempfile::Builder::new().prefix("kubemq-test-").tempdir().expect("the folder can be created");
    grant_access(folder.path());
    folder
}

/// Lets an unprivileged command read and write a file or folder.
pub fn grant_access(path: &Path) {
    if is_root() {
        run(Command::new("chown").arg("nobody:nogroup").arg(path));
    }
}

/// Runs a command to completion.
pub fn run(command: &mut Command) {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?} does not start: {error}"));
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?} failed:\n{out}{err}");
}

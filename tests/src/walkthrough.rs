//! Follows a page of the manual as a reader would: in one shell, in a new directory, but on free ports.
//!
//! | Code block | Meaning |
//! |---|---|
//! | `sh` | Commands, all of which must succeed |
//! | `text` | The output of the commands before it. They are repeated until they print it, so they must be safe to repeat |
//! | any other that starts with `# NAME` or `// NAME` | Text that is appended to the file `NAME` |

use std::collections::BTreeMap;
use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;
use tokio::net::TcpSocket;

use crate::process::{binary, consecutive_ports};
use crate::wait::{WAIT_TIMEOUT, now, sleep, wait_until};

/// The ports in the manual. Each is the first of three, which the nodes of `kubemq cluster dev` use.
const GRPC_PORT: u16 = 50000;
const MANAGEMENT_PORT: u16 = 8080;
const REST_PORT: u16 = 9090;
const KAFKA_PORT: u16 = 9192;
const PEER_PORT: u16 = 5228;
const HTTP_SOURCE_PORT: u16 = 8083;
const PROVIDER_PORT: u16 = 3000;

/// The timeout for one block of commands, which may restart three nodes in turn.
const BLOCK_TIMEOUT: Duration = WAIT_TIMEOUT.saturating_mul(3);

/// The time between two runs of commands that have not printed the expected output yet.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Defines `run`, which executes the file `commands`. When the test closes the shell's input, even by being killed, the
/// shell stops every process that it has started.
const PRELUDE: &str = r#"
trap 'kill -KILL 0' EXIT
set -o pipefail
run() {
    local failed=0
    trap 'failed=1' ERR
    source "$CONTROL/commands" > "$CONTROL/stdout" 2> "$CONTROL/stderr" < /dev/null
    echo $failed > "$CONTROL/result"
}
"#;

/// One thing that a page tells its reader to do.
#[derive(Clone, Copy, Debug)]
pub enum Step<'a> {
    /// Append text to a file.
    Append {
        /// The name of the file.
        file: &'a str,
        /// The text.
        text: &'a str,
    },
    /// Run commands.
    Run {
        /// The commands.
        commands: &'a str,
        /// Their standard output, if the page shows it.
        output: Option<&'a str>,
    },
}

/// Returns the steps of a page.
///
/// # Panics
///
/// Panics if a code block is none of those in the module's table.
#[must_use]
pub fn steps(page: &str) -> Vec<Step<'_>> {
    let mut steps = Vec::new();
    for block in page.split("\n```").skip(1).step_by(2) {
        let (language, text) = block.split_once('\n').expect("a code block with text");
        match (language, steps.last_mut()) {
            ("sh", _) => steps.push(Step::Run { commands: text, output: None }),
            ("text", Some(Step::Run { output, .. })) => *output = Some(text),
            _ => {
                let comment = text.strip_prefix("# ").or_else(|| text.strip_prefix("// "));
                let file = comment.and_then(|rest| rest.split([',', '\n']).next());
                steps.push(Step::Append { file: file.expect("a block that starts with its file name"), text });
            }
        }
    }
    steps
}

/// A reader's shell. Dropping it stops every process that was started in it.
pub struct Reader {
    shell: Child,
    /// The working directory is `work`. The files through which the test controls the shell are beside it.
    root: TempDir,
    /// The free port that replaces each port of the manual.
    ports: BTreeMap<u16, u16>,
    _reserved_ports: Vec<TcpSocket>,
}

impl Reader {
    /// Opens a shell in an empty directory.
    ///
    /// # Panics
    ///
    /// Panics if it cannot be started.
    #[must_use]
    pub fn new() -> Self {
        let mut ports = BTreeMap::new();
        let mut reserved_ports = Vec::new();
        for documented in
            [GRPC_PORT, MANAGEMENT_PORT, REST_PORT, KAFKA_PORT, PEER_PORT, HTTP_SOURCE_PORT, PROVIDER_PORT]
        {
            let (sockets, first) = consecutive_ports();
            ports.extend((0..3).map(|offset| (documented + offset, first + offset)));
            reserved_ports.extend(sockets);
        }
        let root = tempfile::Builder::new().prefix("kubemq-test-").tempdir().expect("a temporary directory");
        let work = root.path().join("work");
        std::fs::create_dir(&work).expect("to create the working directory");

        let programs = binary().parent().expect("the directory of the binary").to_owned();
        let path = format!("{}:{}", programs.display(), std::env::var("PATH").expect("a PATH"));
        let mut command = Command::new("bash");
        command.current_dir(work).process_group(0).stdin(Stdio::piped()).stderr(Stdio::null());
        command.env_clear().env("PATH", path).env("HOME", root.path()).env("CONTROL", root.path());
        command.env("KUBEMQ_ADDRESS", format!("127.0.0.1:{}", ports[&GRPC_PORT]));
        command.env("KUBEMQ_GRPC_PORT", ports[&GRPC_PORT].to_string());
        command.env("KUBEMQ_API_PORT", ports[&MANAGEMENT_PORT].to_string());
        command.env("KUBEMQ_REST_PORT", ports[&REST_PORT].to_string());
        command.env("GRPC_BIND_ADDRESS", "127.0.0.1").env("API_BIND_ADDRESS", "127.0.0.1");
        command.env("STORE_SEGMENT_SIZE", "1MiB");
        let shell = command.spawn().expect("to start bash");
        let mut reader = Self { shell, root, ports, _reserved_ports: reserved_ports };
        reader.send(PRELUDE);
        reader
    }

    /// Opens a shell in a copy of the files of `directory`.
    ///
    /// # Panics
    ///
    /// Panics if they cannot be copied.
    #[must_use]
    pub fn in_copy_of(directory: &Path) -> Self {
        let reader = Self::new();
        for entry in std::fs::read_dir(directory).expect("the directory of an example") {
            let entry = entry.expect("a directory entry");
            let text = std::fs::read_to_string(entry.path()).expect("a text file");
            std::fs::write(reader.path(entry.file_name()), reader.with_free_ports(&text)).expect("to copy the file");
        }
        reader
    }

    /// Returns the path of a file in the working directory.
    pub fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.root.path().join("work").join(name)
    }

    /// Returns the gRPC address that replaces `localhost:50000`.
    #[must_use]
    pub fn grpc(&self) -> String {
        format!("127.0.0.1:{}", self.ports[&GRPC_PORT])
    }

    /// Follows all steps of a page.
    pub async fn follow(&mut self, page: &str) {
        for step in steps(page) {
            self.take(step).await;
        }
    }

    /// Takes one step. If that starts a broker, it waits until the broker is ready.
    ///
    /// # Panics
    ///
    /// Panics if the step does not work as the page shows it.
    pub async fn take(&mut self, step: Step<'_>) {
        match step {
            Step::Append { file, text } => {
                let before = std::fs::read_to_string(self.path(file)).unwrap_or_default();
                // A broker that reloads the file must not see half of it.
                let new = self.root.path().join("new");
                std::fs::write(&new, before + &self.with_free_ports(text) + "\n").expect("to write the file");
                std::fs::rename(new, self.path(file)).expect("to replace the file");
            }
            Step::Run { commands, output: Some(expected) } => self.run_until(commands, expected).await,
            Step::Run { commands, output: None } => {
                if let Err(output) = self.run(commands).await {
                    panic!("a command failed:\n{commands}\n{output}");
                }
                self.wait_for_brokers(commands).await;
            }
        }
    }

    async fn run_until(&mut self, commands: &str, expected: &str) {
        let expected = self.with_free_ports(expected);
        let started = now();
        loop {
            let result = self.run(commands).await;
            // The widths of columns depend on the ports, and `ls` prints columns only on a terminal.
            if result.as_ref().is_ok_and(|output| output.split_whitespace().eq(expected.split_whitespace())) {
                return;
            }
            assert!(now().since(started) < WAIT_TIMEOUT, "{commands}\nexpected:\n{expected}\ngot:\n{result:?}");
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Runs a command that must fail.
    ///
    /// # Panics
    ///
    /// Panics unless it fails and prints `expected`.
    pub async fn assert_fails(&mut self, command: &str, expected: &str) {
        let output = self.run(command).await.expect_err(command);
        assert!(output.contains(expected), "{command}\n{output}");
    }

    /// Runs commands once, and returns their standard output.
    ///
    /// # Errors
    ///
    /// Returns all their output if one of them failed.
    pub async fn run(&mut self, commands: &str) -> Result<String, String> {
        let cluster = format!(
            "kubemq cluster dev --grpc-port {GRPC_PORT} --http-port {MANAGEMENT_PORT} --rest-port {REST_PORT} \
             --cluster-port {PEER_PORT}"
        );
        let script = self.with_free_ports(&commands.replace("kubemq cluster dev", &cluster));
        let control = self.root.path().to_owned();
        std::fs::write(control.join("commands"), script).expect("to write the commands");
        std::fs::write(control.join("result"), "").expect("to clear the result");
        self.send("run\n");
        let read = |name: &str| std::fs::read_to_string(control.join(name)).expect("a file of the shell");
        let result = wait_until(commands, BLOCK_TIMEOUT, async || read("result").chars().next()).await;
        if result == '0' { Ok(read("stdout")) } else { Err(read("stdout") + &read("stderr")) }
    }

    /// Waits for the ready lines of the brokers that `commands` started in the background.
    async fn wait_for_brokers(&self, commands: &str) {
        for line in commands.lines() {
            let nodes = usize::from(line.contains("kubemq server")) + 3 * usize::from(line.contains("cluster dev"));
            if let Some(log) = line.split(' ').find(|word| nodes > 0 && word.strip_suffix(".log").is_some()) {
                let ready_lines = || self.read(log).matches(r#""message":"ready""#).count();
                wait_until("the ready lines", WAIT_TIMEOUT, async || (ready_lines() >= nodes).then_some(())).await;
            }
        }
    }

    fn read(&self, name: impl AsRef<Path>) -> String {
        std::fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    fn send(&mut self, text: &str) {
        let input = self.shell.stdin.as_mut().expect("the shell's input");
        input.write_all(text.as_bytes()).expect("the shell is running");
    }

    /// Replaces each number in `text` that is a port of the manual.
    fn with_free_ports(&self, text: &str) -> String {
        let replace = |part: &str| {
            let number = part.trim_end_matches(|character: char| !character.is_ascii_digit());
            let port = number.parse().ok().and_then(|port: u16| self.ports.get(&port));
            port.map_or_else(|| part.to_owned(), |port| format!("{port}{}", &part[number.len()..]))
        };
        text.split_inclusive(|character: char| !character.is_ascii_digit()).map(replace).collect()
    }
}

impl Default for Reader {
    fn default() -> Self {
        Self::new()
    }
}

impl Drop for Reader {
    #[expect(clippy::print_stderr, reason = "the logs are part of the failure report")]
    fn drop(&mut self) {
        // The shell leads its own process group. It may be busy with a command, so closing its input is not enough.
        Command::new("kill").args(["-KILL", "--", &format!("-{}", self.shell.id())]).status().ok();
        self.shell.wait().ok();
        if std::thread::panicking() {
            let files = std::fs::read_dir(self.path("")).into_iter().flatten().flatten().map(|entry| entry.path());
            for log in files.filter(|path| path.extension().is_some_and(|extension| extension == "log")) {
                eprintln!("--- {}\n{}", log.display(), self.read(&log));
            }
        }
    }
}

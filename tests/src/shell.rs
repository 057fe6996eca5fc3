//! Runs CLI commands the way scripts do: JSON on standard output, and exit codes.

use std::io::Write as _;
use std::process::{Child, Command, Output, Stdio};

use serde_json::Value;

use crate::Server;
use crate::process::binary;
use crate::wait::{WAIT_TIMEOUT, runtime, wait_until};

/// Returns the program as a command without arguments, with its standard streams piped.
#[must_use]
pub fn program() -> Command {
    let mut command = Command::new(binary());
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Returns a command that connects to `server`, with its standard streams piped.
#[must_use]
pub fn command(server: &Server, arguments: &[&str]) -> Command {
    let mut command = program();
    command.args(arguments).args(["--address", &server.grpc(), "--output", "json"]);
    command
}

/// Runs a command to completion with `input` as its standard input, without blocking the test's tasks.
///
/// # Panics
///
/// Panics when it cannot be started.
pub async fn run(server: &Server, arguments: &[&str], input: &str) -> Output {
    finish(command(server, arguments).spawn().expect("to start the command"), input).await
}

/// Runs a short `bench` load and returns the report. On a busy machine the run may be too short to measure a single
/// message, in which case it is repeated for twice as long.
///
/// # Panics
///
/// Panics when the command fails.
pub async fn measure(server: &Server, load: &[&str]) -> Value {
    let mut seconds = 0.3_f64;
    wait_until("a run that measures at least one message", WAIT_TIMEOUT, async || {
        let duration = seconds.to_string();
        seconds *= 2.0;

        let output = run(server, &[&["bench"], load, &["--duration", &duration, "--warmup", "0.1"]].concat(), "").await;
        assert_eq!(output.status.code(), Some(0), "{output:?}");
        lines(&output).pop().filter(|report| report["messages"].as_u64() > Some(0))
    })
    .await
}

/// Waits for an already started command to finish, like [`run`].
///
/// # Panics
///
/// Panics if waiting for the process fails.
pub async fn finish(mut child: Child, input: &str) -> Output {
    let input = input.to_owned();
    let waiting = runtime().tasks.spawn_blocking("command", move || {
        // The write fails if the command has closed its input without reading it.
        child.stdin.take().expect("the command's stdin").write_all(input.as_bytes()).ok();
        child.wait_with_output().expect("the command's output")
    });
    waiting.await.expect("the command to finish")
}

/// Parses a command's output as one JSON value per line.
///
/// # Panics
///
/// Panics when a line is not JSON.
#[must_use]
pub fn lines(output: &Output) -> Vec<Value> {
    let text = String::from_utf8_lossy(&output.stdout);
    text.lines().map(|line| serde_json::from_str(line).expect("a line of JSON")).collect()
}

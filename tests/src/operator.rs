//! What an operator does to nodes: runs commands against them, changes their peers and copies their directories.

use std::path::Path;
use std::process::{Command, Output};

use crate::client::{Client, bodies};
use crate::http::http_get;
use crate::process::{Options, Server};
use crate::shell;
use crate::wait::{WAIT_TIMEOUT, wait_until};

/// Runs the program with these arguments.
///
/// # Panics
///
/// Panics if it cannot be started.
pub async fn kubemq(arguments: &[&str]) -> Output {
    let child = shell::program().args(arguments).spawn().expect("to start the command");
    shell::finish(child, "").await
}

/// Returns all that a command printed.
///
/// # Panics
///
/// Panics unless the command ended with this exit code.
pub fn printed(output: &Output, code: i32) -> String {
    let text = format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert_eq!(output.status.code(), Some(code), "{text}");
    text
}

/// Copies a directory, replacing the one at `to`.
///
/// # Panics
///
/// Panics if the copy fails.
pub fn copy_directory(from: &Path, to: &Path) {
    std::fs::remove_dir_all(to).ok();
    assert!(Command::new("cp").arg("-a").arg(from).arg(to).status().is_ok_and(|status| status.success()));
}

impl Options {
    /// Sets the node's name and its `--peers`, each given as `name=host:port`.
    pub fn set_peers(&mut self, name: &str, peers: &[String]) {
        self.clear_peers();
        self.arguments.extend(["--name", name, "--peers", &peers.join(",")].map(str::to_owned));
    }

    /// Removes the node's name and its `--peers`.
    pub fn clear_peers(&mut self) {
        while let Some(at) = self.arguments.iter().position(|flag| flag == "--name" || flag == "--peers") {
            self.arguments.drain(at..at + 2);
        }
    }
}

impl Server {
    /// Runs a command against the node's management port, and returns all that it printed.
    ///
    /// # Panics
    ///
    /// Panics if the command fails.
    pub async fn manage(&self, arguments: &[&str]) -> String {
        printed(&kubemq(&[arguments, &["--management", &self.http()]].concat()).await, 0)
    }

    /// Stops the process with SIGTERM.
    ///
    /// # Panics
    ///
    /// Panics if it does not exit cleanly.
    pub async fn stop(&mut self) {
        self.terminate();
        assert!(self.wait_exit(WAIT_TIMEOUT).await.success(), "{}", self.log());
    }

    /// Deletes the data directory of a stopped node.
    ///
    /// # Panics
    ///
    /// Panics if there is none.
    pub fn lose_data(&self) {
        std::fs::remove_dir_all(self.data()).expect("to delete the data directory");
    }

    /// Waits until the log contains a text.
    pub async fn wait_for_log(&self, text: &str) {
        wait_until(text, WAIT_TIMEOUT, async || self.log().contains(text).then_some(())).await;
    }

    /// Waits until the value of a [metric](Self::metric) meets a condition.
    pub async fn wait_for_metric(&self, name: &str, condition: impl Fn(f64) -> bool) {
        wait_until(name, WAIT_TIMEOUT, async || condition(self.metric(name)).then_some(())).await;
    }

    /// Waits until `/ready` succeeds. Unlike the ready line, that also shows when an outage has ended and the ports are
    /// open again.
    pub async fn wait_until_in_service(&self) {
        let is_ready = async || http_get(&self.http(), "/ready").ok().filter(|(status, _)| *status == 200);
        wait_until("the node to be in service", WAIT_TIMEOUT, is_ready).await;
    }

    /// Waits until `/ready` succeeds and a queue holds exactly these bodies.
    pub async fn wait_for_queue(&self, queue: &str, expected: &[&str]) {
        let description = format!("{expected:?} in the queue {queue}");
        wait_until(&description, WAIT_TIMEOUT, async || {
            http_get(&self.http(), "/ready").ok().filter(|(status, _)| *status == 200)?;
            let peeked = Client::try_connect(&self.grpc()).await.ok()?.peek(queue, 1000, 1).await;
            (bodies(&peeked.messages) == expected).then_some(())
        })
        .await;
    }

    /// Sends messages to a queue.
    pub async fn fill(&self, queue: &str, bodies: &[&str]) {
        Client::connect(&self.grpc()).await.fill(queue, bodies.iter().map(|body| (*body).to_owned())).await;
    }
}

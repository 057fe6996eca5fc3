//! The test harness: runs the real binary as a process, and provides API clients, helpers that wait for a state, and a
//! history checker.
//!
//! The harness treats the broker as a black box: it starts the binary, connects to its ports, kills it and reads its
//! log. It deliberately knows nothing about the broker's internals, so a passing test shows what users get.
//!
//! Start reading in [`process`], then [`client`].
#![expect(
    clippy::expect_used,
    clippy::panic,
    reason = "the harness fails the calling test by panicking with a description of the failure"
)]

pub mod across_nodes;
pub mod api;
pub mod checker;
pub mod client;
pub mod cluster;
pub mod collector;
pub mod corruption;
pub mod errors;
pub mod history;
pub mod http;
pub mod http_source;
pub mod ledger;
pub mod manual;
pub mod network;
pub mod operator;
pub mod process;
pub mod proxy;
pub mod pubsub;
pub mod raw;
pub mod rest;
pub mod sdk;
pub mod secured;
pub mod settings;
pub mod shell;
pub mod shim;
pub mod small_disk;
pub mod sources;
pub mod stored;
pub mod wait;
pub mod walkthrough;
pub mod workload;

use std::time::Duration;

pub use client::{Client, Duplex, get, message, settle};
pub use process::{Options, Server};
pub use wait::{now, sleep, wait_until};

/// Starts a server with default options, and connects to it. See [`across_nodes`] for running a test on a cluster instead.
pub async fn connected() -> (Server, Client) {
    if across_nodes::is_requested() {
        return Box::pin(across_nodes::connected()).await;
    }

    connected_with(Options::default()).await
}

/// Starts a single server with these options, and connects to it.
pub async fn connected_with(options: Options) -> (Server, Client) {
    let server = Server::start_with(options).await;
    let client = Client::connect(&server.grpc()).await;
    (server, client)
}

/// Awaits `future` and returns its output and the elapsed time.
pub async fn timed<T>(future: impl Future<Output = T>) -> (T, Duration) {
    let started = now();
    let value = future.await;
    (value, now().since(started))
}

/// Maximum number of attempts in a punctuality check.
const MAX_ATTEMPTS: usize = 10;

/// Asserts that `wait`, which waits for `seconds`, finishes at most `slack` seconds late. The best of several attempts
/// counts, because a busy machine is occasionally late. No attempt may finish early.
///
/// # Panics
///
/// Panics if an attempt finishes early or every attempt is too late.
pub async fn assert_punctual(seconds: f64, slack: f64, mut wait: impl AsyncFnMut()) {
    assert_takes(seconds, slack, async || timed(wait()).await.1).await;
}

/// Like [`assert_punctual`], for an `attempt` that measures its own wait and returns it.
///
/// # Panics
///
/// Panics if an attempt finishes early or every attempt is too late.
pub async fn assert_takes(seconds: f64, slack: f64, mut attempt: impl AsyncFnMut() -> Duration) {
    let mut best = f64::INFINITY;
    for _ in 0..MAX_ATTEMPTS {
        let took = Box::pin(attempt()).await.as_secs_f64();
        assert!(took > seconds - 0.05, "took {took} s, less than {seconds}");
        assert_soon(Duration::from_secs_f64((took - seconds).max(0.0)));
        best = best.min(took);
        if best <= seconds + slack {
            return;
        }
    }
    panic!("the fastest attempt took {best} s, more than {slack} s over the expected {seconds} s");
}

/// Asserts that an operation that should be immediate took no longer than a busy machine can explain.
///
/// # Panics
///
/// Panics if the assertion fails.
pub fn assert_soon(took: Duration) {
    assert!(took < Duration::from_secs(10), "took {took:?}");
}

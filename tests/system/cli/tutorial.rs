//! Guarantee: the tutorial works, and prints what it shows.
//!
//! Its worker needs the Python SDK, so here a stand-in makes the same calls. `sdk::tutorial` runs the real one.

use std::fmt::Write as _;
use std::path::PathBuf;

use kubemq_proto::kubemq::QueuesDownstreamRequestType::{AckAll, NAckAll};
use kubemq_runtime::OnFailure;
use kubemq_tests::client::attributes;
use kubemq_tests::wait::runtime;
use kubemq_tests::walkthrough::{Reader, Step, steps};
use kubemq_tests::{Client, get, message, settle};
use serde_json::Value;

const PAGE: &str = include_str!("../../../deploy/manual/tutorial.md");

/// Does what `worker.py` does.
async fn work(client: Client, directory: PathBuf) {
    let mut stream = client.downstream().await;
    let mut log = String::new();
    loop {
        let response = stream.get(get("orders", 1, 10_000)).await;
        let Some(received) = response.messages.first() else { continue };
        let order: Value = serde_json::from_slice(&received.body).unwrap();
        let item = order["item"].as_str().unwrap();
        let is_on_menu = std::fs::read_to_string(directory.join("menu.txt")).unwrap().contains(item);
        if is_on_menu {
            assert!(!client.send(message("receipts", received.body.clone())).await.is_error);
        }
        let outcome = if is_on_menu { "served".to_owned() } else { format!("no {item}") };
        writeln!(log, "order {}, attempt {}: {outcome}", order["id"], attributes(received).receive_count).unwrap();
        std::fs::write(directory.join("worker.log"), &log).unwrap();
        stream.send(settle(if is_on_menu { AckAll } else { NAckAll }, &response.transaction_id)).await;
    }
}

#[tokio::test]
async fn the_tutorial_prints_what_it_shows() {
    // `sleep` takes the worker's place among the shell's jobs.
    let page = PAGE.replace("python3 -u worker.py > worker.log 2>&1", "sleep 600");
    let mut reader = Reader::new();
    let mut worker = None;
    for step in steps(&page) {
        if matches!(step, Step::Run { commands, .. } if commands.contains("pip install")) {
            let client = Client::connect(&reader.grpc()).await;
            worker =
                Some(runtime().tasks.spawn("worker", OnFailure::Log, work(client, reader.path(""))).abort_on_drop());
        } else {
            if matches!(step, Step::Run { commands, .. } if commands.starts_with("kill %")) {
                drop(worker.take());
            }
            reader.take(step).await;
        }
    }
}

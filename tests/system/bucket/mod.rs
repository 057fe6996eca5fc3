//! Guarantee: only its owner changes a bucket, and an operator learns what is wrong with it.

mod backups;
mod check;
mod ownership;
mod services;

use std::path::Path;

use kubemq_runtime::Random;
use kubemq_tests::api::Api;
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::stored::{from_first, stored};
use kubemq_tests::{Client, Options, Server};

/// Returns the options of a node that offloads at once.
fn offloading_to(url: &str) -> Options {
    Options::of(&[&format!("bucket.url={url}"), "store.packAfter=1s", "store.offloadAfter=1s"])
}

fn in_directory(directory: &Path) -> Options {
    offloading_to(&format!("file://{}", directory.display()))
}

/// Returns a body that is large enough for an object, even after compression.
fn large_body() -> Vec<u8> {
    let mut body = vec![0; 1200 << 10];
    Random::from_seed(1).fill(&mut body);
    body
}

/// Stores one event in a channel, and waits until it is in the bucket.
pub(crate) async fn offload(server: &Server, channel: &str) {
    Client::connect(&server.grpc()).await.store_all(&[stored(channel, large_body())]).await;

    let path = format!("/channels/events_store/{channel}");
    Api::of(server).get_when(&path, |channel| channel["offloadedBytes"].as_u64() > Some(0)).await;
}

async fn assert_readable(server: &Server, channel: &str) {
    let client = Client::connect(&server.grpc()).await;
    let event = client.read(from_first(channel, "reader")).await.next().await;

    assert!(event.body == large_body());
}

async fn wait_until_owner(server: &Server) {
    Api::of(server).get_when("/bucket", |status| status["owned"] == true).await;
}

/// Returns the output of a `kubemq bucket check` that must fail.
async fn failed_check(server: &Server) -> String {
    printed(&kubemq(&["bucket", "check", "--management", &server.http()]).await, 1)
}

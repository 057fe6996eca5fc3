//! Packing and compaction of stored events, seen through the ports and the files of real nodes.

mod compaction;
mod corruption;
mod features;
mod format_6;
mod log_files;
mod missing_object;
mod offloading;
mod old_data;

use std::ops::RangeInclusive;

use kubemq_proto::kubemq::Event;
use kubemq_tests::client::unique;
use kubemq_tests::stored::{from_first, stored};
use kubemq_tests::{Client, Options, Server};

use super::with_kafka;

/// Nodes pack within seconds, and soon reclaim the space of the originals.
const SETTINGS: [&str; 4] =
    ["store.packAfter=1s", "store.segmentSize=1MiB", "store.snapshotIdle=1", "limits.tailCache=1MiB"];

/// Returns the options for [`SETTINGS`] and further ones, which override them.
fn options(settings: &[&str]) -> Options {
    with_kafka(Options::default(), &[&SETTINGS, settings].concat())
}

/// Returns the text by which a body is found in the log.
fn label(channel: &str, number: u64) -> String {
    format!("<{channel} {number}>")
}

/// Returns a body that compresses well.
fn body(channel: &str, number: u64) -> String {
    label(channel, number) + &"x".repeat(1000)
}

/// Stores the [`body`] of each number.
async fn store(server: &Server, channel: &str, numbers: RangeInclusive<u64>) {
    let events: Vec<Event> = numbers.map(|number| stored(channel, body(channel, number))).collect();

    Client::connect(&server.grpc()).await.store_all(&events).await;
}

/// Subscribes from the first event, and expects these sequences with their [`body`].
async fn assert_events(server: &Server, channel: &str, sequences: impl IntoIterator<Item = u64>) {
    let client = Client::connect(&server.grpc()).await;
    let mut events = client.read(from_first(channel, &unique("reader"))).await;

    for sequence in sequences {
        let event = events.next().await;
        assert_eq!(event.sequence, sequence, "{channel}");
        assert_eq!(event.body, body(channel, sequence));
    }
}

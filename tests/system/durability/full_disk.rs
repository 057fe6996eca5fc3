//! Guarantee: while another program fills the disk, sends are rejected with a clear error and settlements still work.
//! Nothing is lost, and sends resume once there is space. Consuming messages frees that space without outside help,
//! even on a completely full disk.

use std::ops::Range;
use std::time::Duration;

use kubemq_proto::strings::Rejection;
use kubemq_tests::api::Api;
use kubemq_tests::client::{bodies, message};
use kubemq_tests::http::http_get;
use kubemq_tests::process::Options;
use kubemq_tests::small_disk::SmallDisk;
use kubemq_tests::stored::{from_first, stored};
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Server, connected_with, sleep, test_on_file_systems, wait_until};

const MIB: u64 = 1 << 20;

test_on_file_systems!(externally_filled_disk_rejects_sends_and_loses_nothing);
test_on_file_systems!(a_send_larger_than_the_free_space_is_rejected);
test_on_file_systems!(each_receive_is_stored_on_a_completely_full_disk);
test_on_file_systems!(a_log_that_was_copied_on_write_serves_a_full_disk [btrfs: Btrfs]);
// XFS and btrfs create inodes as they need them.
test_on_file_systems!(a_disk_without_inodes_rejects_sends_and_serves_consumers [tmpfs: Tmpfs, ext4: Ext4]);
test_on_file_systems!(consuming_frees_a_completely_full_disk);
test_on_file_systems!(full_disk_is_freed_although_every_segment_is_referenced);
test_on_file_systems!(binding_waits_for_free_disk_space);

async fn externally_filled_disk_rejects_sends_and_loses_nothing(disk: SmallDisk) {
    let data = Some(disk.path().join("data"));
    // The server logs an error when the disk is nearly full.
    let options = Options { data, errors_expected: true, ..Options::of(&["store.segmentSize=1MiB"]) };
    let (mut server, client) = connected_with(options).await;
    let body = |number: usize| format!("{number:01000}");
    client.fill("q", (0..1000).map(body)).await;

    // The server keeps at least four segments' worth of space in reserve, one of them as a spare.
    disk.leave_free(2 * MIB).unwrap();
    let rejection = wait_until("a rejected send", WAIT_TIMEOUT, async || {
        let response = client.send(message("refused", "x")).await;
        response.is_error.then_some(response.error)
    });
    assert_eq!(rejection.await, Rejection::NoSpace.to_string());
    assert!(server.metric("kubemq_store_nearly_full") > 0.0);
    assert_eq!(bodies(&client.take("q", 400).await), (0..400).map(body).collect::<Vec<_>>());
    server.kill();
    server.restart().await;
    let client = Client::connect(&server.grpc()).await;
    assert_eq!(bodies(&client.take("q", 200).await), (400..600).map(body).collect::<Vec<_>>());

    disk.remove_filler().unwrap();
    let accepted = async || (!client.send(message("q", body(1000))).await.is_error).then_some(());
    wait_until("a send that is accepted", WAIT_TIMEOUT, accepted).await;
    server.kill();
    server.restart().await;
    let client = Client::connect(&server.grpc()).await;
    assert_eq!(bodies(&client.take("q", 401).await), (600..=1000).map(body).collect::<Vec<_>>());
    client.assert_empty("q").await;
}

async fn a_send_larger_than_the_free_space_is_rejected(disk: SmallDisk) {
    let data = Some(disk.path().join("data"));
    let options = Options { data, errors_expected: true, ..Options::of(&["store.segmentSize=1MiB"]) };
    let (server, client) = connected_with(options).await;
    client.fill("q", ["first"]).await;

    // The disk is not nearly full, because the reserve is at most 16 MiB.
    disk.leave_free(20 * MIB).unwrap();
    server.wait_for_metric("kubemq_store_free_bytes", |bytes| bytes <= 20.0 * MIB as f64).await;

    let large = vec![7; 24 << 20];
    let no_space = Rejection::NoSpace.to_string();
    assert_eq!(client.send(message("q", large.clone())).await.error, no_space);
    assert_eq!(client.store_event(stored("events", large.clone())).await.error, no_space);

    let results = client.batch(large.chunks(64 << 10).map(|body| message("q", body.to_vec()))).await.results;
    let accepted = results.iter().take_while(|result| !result.is_error).count();
    assert!(accepted > 0 && accepted < results.len(), "{accepted} messages were accepted");
    assert!(results[accepted..].iter().all(|result| result.error == no_space));

    client.take("q", 1 + accepted).await;
    client.assert_empty("q").await;
}

/// Starts a server with a hundred messages in a segment that has space for all their receives.
async fn start_with_messages(disk: &SmallDisk) -> Server {
    let data = Some(disk.path().join("data"));
    let options = Options { data, errors_expected: true, ..Options::of(&["store.segmentSize=1MiB"]) };
    let server = Server::start_with(options).await;

    Client::connect(&server.grpc()).await.fill("q", (0..100).map(|number| number.to_string())).await;
    server
}

/// Receives these messages one by one, so that the log overwrites its last block again and again.
async fn receive_each(server: &Server, numbers: Range<usize>) {
    let client = Client::connect(&server.grpc()).await;
    for number in numbers {
        assert_eq!(bodies(&client.take("q", 1).await), [number.to_string()]);
    }
}

async fn each_receive_is_stored_on_a_completely_full_disk(disk: SmallDisk) {
    let mut server = start_with_messages(&disk).await;
    disk.leave_free(0).unwrap();
    receive_each(&server, 0..50).await;

    server.kill();
    disk.leave_free(0).unwrap();
    server.restart().await;
    receive_each(&server, 50..100).await;
}

async fn a_log_that_was_copied_on_write_serves_a_full_disk(disk: SmallDisk) {
    let mut server = start_with_messages(&disk).await;
    server.stop().await;

    // A copy has no attributes, like the files of earlier versions.
    let copy = disk.path().join("copy");
    for file in std::fs::read_dir(server.data().join("log")).unwrap() {
        let path = file.unwrap().path();
        std::fs::write(&copy, std::fs::read(&path).unwrap()).unwrap();
        std::fs::rename(&copy, path).unwrap();
    }

    server.restart().await;
    receive_each(&server, 0..10).await;
    disk.leave_free(0).unwrap();
    receive_each(&server, 10..100).await;
}

async fn a_disk_without_inodes_rejects_sends_and_serves_consumers(disk: SmallDisk) {
    let data = Some(disk.path().join("data"));
    let options = Options { data, errors_expected: true, ..Options::of(&["store.segmentSize=1MiB"]) };
    let (mut server, client) = connected_with(options).await;
    client.fill("q", ["one", "two"]).await;
    client.store("history", 1..=3).await;

    let are_reserved = async || (std::fs::read_dir(server.data().join("inodes")).ok()?.count() == 16).then_some(());
    wait_until("the spare inodes", WAIT_TIMEOUT, are_reserved).await;

    let other_files = disk.use_up_inodes().unwrap();
    let api = Api::of(&server);
    api.get_when("/overview", |overview| overview.to_string().contains("inodes left")).await;
    while !client.send(message("bulk", vec![7; 300_000])).await.is_error {}
    api.get_when("/overview", |overview| overview.to_string().contains("has no inodes left")).await;
    assert_eq!(bodies(&client.take("q", 1).await), ["one"]);

    server.kill();
    server.restart().await;
    let client = Client::connect(&server.grpc()).await;
    assert_eq!(bodies(&client.take("q", 1).await), ["two"]);
    assert_eq!(client.read(from_first("history", "new")).await.sequences(3).await, [1, 2, 3]);

    drop(other_files);
    let accepted = async || (!client.send(message("q", "three")).await.is_error).then_some(());
    wait_until("a send that is accepted", WAIT_TIMEOUT, accepted).await;
}

/// Stores messages in many segments, fills the rest of the disk with another file, and consumes the messages. Sends
/// must then resume, even if `pin_segments` leaves a message of another queue in each segment.
async fn assert_consuming_frees_space(disk: SmallDisk, pin_segments: bool) {
    const ROUNDS: usize = 30;
    let data = Some(disk.path().join("data"));
    let options =
        Options { data, errors_expected: true, ..Options::of(&["store.segmentSize=1MiB", "store.snapshotIdle=1"]) };
    let (mut server, client) = connected_with(options).await;
    for round in 0..ROUNDS {
        if pin_segments {
            client.fill("stays", [round.to_string()]).await;
        }
        client.fill("goes", (0..16).map(|_| vec![7; 60_000])).await;
    }
    disk.leave_free(0).unwrap();
    let is_rejected = async || client.send(message("goes", "x")).await.is_error.then_some(());
    wait_until("a rejected send", WAIT_TIMEOUT, is_rejected).await;
    while !client.receive("goes", 100, 1).await.messages.is_empty() {}
    let accepted = async || (!client.send(message("goes", "last")).await.is_error).then_some(());
    wait_until("a send that is accepted", WAIT_TIMEOUT, accepted).await;
    server.kill();
    server.restart().await;
    let client = Client::connect(&server.grpc()).await;
    assert_eq!(bodies(&client.take("goes", 1).await), ["last"]);
    if pin_segments {
        let stay: Vec<String> = (0..ROUNDS).map(|round| round.to_string()).collect();
        assert_eq!(bodies(&client.take("stays", ROUNDS).await), stay);
    }
}

async fn consuming_frees_a_completely_full_disk(disk: SmallDisk) {
    assert_consuming_frees_space(disk, false).await;
}

async fn full_disk_is_freed_although_every_segment_is_referenced(disk: SmallDisk) {
    assert_consuming_frees_space(disk, true).await;
}

async fn binding_waits_for_free_disk_space(disk: SmallDisk) {
    let file = disk.path().join("bindings.yaml");
    std::fs::write(&file, "bindings:\n").unwrap();
    let data = Some(disk.path().join("data"));
    let arguments = ["--set", "store.segmentSize=1MiB", "--bindings", file.to_str().unwrap()].map(str::to_owned).into();
    let server = Server::start_with(Options { data, arguments, errors_expected: true, ..Options::default() }).await;
    let client = Client::connect(&server.grpc()).await;
    client.fill("in", (0..20).map(|number| number.to_string())).await;
    disk.leave_free(2 * MIB).unwrap();
    let is_rejected = async || client.send(message("refused", "x")).await.is_error.then_some(());
    wait_until("a rejected send", WAIT_TIMEOUT, is_rejected).await;

    let moves = "{name: moves, source: {kind: kubemq.queue, properties: {channel: in}}, target: {kind: kubemq.queue, \
                 properties: {channel: out}}}";
    std::fs::write(&file, format!("bindings:\n  - {moves}\n")).unwrap();
    let waits =
        async || http_get(&server.http(), "/bindings").ok().filter(|(_, text)| text.contains("waiting")).map(drop);
    wait_until("the binding to wait for its target", WAIT_TIMEOUT, waits).await;
    // Longer than a binding would take to blame the message and dead-letter it.
    sleep(Duration::from_secs(10)).await;

    disk.remove_filler().unwrap();
    let mut moved = Vec::new();
    let all = wait_until("all messages", WAIT_TIMEOUT, async || {
        moved.extend(bodies(&client.receive("out", 20, 1).await.messages));
        (moved.len() == 20).then_some(())
    });
    all.await;
    assert_eq!(moved, (0..20).map(|number| number.to_string()).collect::<Vec<_>>());
    client.assert_empty("moves.dead-letters").await;
}

//! Guarantee: a node acknowledges nothing once its data directory has been deleted, moved or replaced.

use std::fs;
use std::path::Path;

use kubemq_tests::operator::copy_directory;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, Server, message};

/// The exit code for a failure of the node's state or disk.
const FATAL_EXIT_CODE: i32 = 70;

async fn start(durability: &str) -> Server {
    let settings = ["store.segmentSize=1MiB", &format!("durability={durability}")];
    Server::start_with(Options { errors_expected: true, ..Options::of(&settings) }).await
}

fn delete(data: &Path) {
    fs::remove_dir_all(data).unwrap();
}

fn delete_log(data: &Path) {
    delete(&data.join("log"));
}

fn move_away(data: &Path) {
    fs::rename(data, data.with_extension("moved")).unwrap();
}

fn replace_with_copy(data: &Path) {
    move_away(data);
    copy_directory(&data.with_extension("moved"), data);
}

async fn assert_exits_with_the_cause(server: &mut Server) {
    assert_eq!(server.wait_exit(WAIT_TIMEOUT).await.code(), Some(FATAL_EXIT_CODE), "{}", server.log());
    assert!(server.log().contains("was deleted, moved or replaced"), "{}", server.log());
    assert!(server.log().contains("put the directory back"), "{}", server.log());
}

#[tokio::test]
async fn the_first_send_after_the_loss_is_not_acknowledged() {
    for durability in ["group", "interval"] {
        for lose in [delete, delete_log, move_away, replace_with_copy] {
            let mut server = start(durability).await;
            let mut client = Client::connect(&server.grpc()).await;
            client.fill("orders", ["before"]).await;

            server.freeze_during(async { lose(&server.data()) }).await;

            let sent = client.api.send_queue_message(message("orders", "after")).await;
            assert!(!sent.is_ok_and(|result| !result.into_inner().is_error), "{durability}: {}", server.log());
            assert_exits_with_the_cause(&mut server).await;
        }
    }
}

#[tokio::test]
async fn an_idle_node_stops_and_a_directory_that_is_put_back_is_whole() {
    let mut server = start("group").await;
    server.fill("orders", &["kept"]).await;

    move_away(&server.data());
    assert_exits_with_the_cause(&mut server).await;

    copy_directory(&server.data().with_extension("moved"), &server.data());
    server.restart().await;
    server.wait_for_queue("orders", &["kept"]).await;
}

#[tokio::test]
async fn the_directory_that_replaces_it_loses_nothing() {
    let mut other = start("group").await;
    for body in ["1", "2", "3"] {
        other.fill("orders", &[body]).await;
    }
    other.stop().await;
    let mut server = start("group").await;
    let mut client = Client::connect(&server.grpc()).await;

    let replacing = async {
        move_away(&server.data());
        copy_directory(&other.data(), &server.data());
    };
    server.freeze_during(replacing).await;
    client.api.send_queue_message(message("orders", "rejected")).await.ok();
    assert_exits_with_the_cause(&mut server).await;

    server.restart().await;
    server.wait_for_queue("orders", &["1", "2", "3"]).await;
}

#[tokio::test]
async fn a_directory_that_the_path_leaves_again_may_be_removed() {
    let project = tempfile::tempdir().unwrap();
    let build = project.path().join("build");
    fs::create_dir(&build).unwrap();
    let server = Server::start_with(Options { data: Some(build.join("../data")), ..Options::default() }).await;

    fs::remove_dir(build).unwrap();

    server.fill("orders", &["after"]).await;
}

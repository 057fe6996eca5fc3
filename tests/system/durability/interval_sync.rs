//! Guarantee: with durability `interval`, messages are acknowledged before the fsync, a process crash loses nothing,
//! and a node that may have lost data to a power failure or a failed flush logs that.

use kubemq_tests::process::Options;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Server};

#[tokio::test]
async fn messages_are_acknowledged_before_the_fsync_and_survive_a_kill() {
    let options = Options::of(&["KUBEMQ_DURABILITY=interval", "STORE_FLUSH_INTERVAL_MILLISECONDS=60000"]);
    let mut server = Server::start_with(options).await;
    assert_eq!(server.ready().unwrap()["durability"], "interval (60000 ms)");
    let before = server.metric("kubemq_log_fdatasync_total");
    let client = Client::connect(&server.grpc()).await;
    for number in 0..100 {
        client.fill("lazy", [format!("{number}")]).await;
    }
    let syncs = server.metric("kubemq_log_fdatasync_total") - before;
    assert!(syncs < 50.0, "{syncs} fsyncs for 100 acknowledgements");
    assert!(server.metric("kubemq_log_unflushed_bytes") > 1000.0);

    server.kill();
    server.restart().await;
    assert!(!server.log().contains("the machine went down"), "only the process died: {}", server.log());
    let client = Client::connect(&server.grpc()).await;
    let bodies: Vec<_> = client.take("lazy", 100).await.into_iter().map(|message| message.body).collect();
    assert_eq!(bodies, (0..100).map(|number| format!("{number}").into_bytes()).collect::<Vec<_>>());

    // Simulate a power loss: the `RUNNING` file names a different boot of the machine.
    server.kill();
    std::fs::write(server.data().join("RUNNING"), "another boot of the machine").unwrap();
    server.restart().await;
    assert!(server.log().contains("recently acknowledged messages may be lost"), "{}", server.log());

    server.stop().await;
    assert!(!server.data().join("RUNNING").exists(), "a clean shutdown syncs everything and removes the marker");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_failed_flush_of_the_next_segment_loses_no_acknowledged_message() {
    let disk = kubemq_tests::shim::failing_flush("log-keeper", "EIO");
    let mut environment = disk.environment();
    environment.insert("KUBEMQ_DURABILITY".to_owned(), "interval".to_owned());
    environment.insert("STORE_FLUSH_INTERVAL_MILLISECONDS".to_owned(), "60000".to_owned());
    let options = Options { environment, errors_expected: true, ..Options::of(&["store.segmentSize=2MiB"]) };
    let mut server = Server::start_with(options).await;

    disk.set(1);
    let mut client = Client::connect(&server.grpc()).await;
    let mut acknowledged = 0;
    while let Ok(response) = client.api.send_queue_message(kubemq_tests::message("q", vec![7; 8000])).await
        && !response.get_ref().is_error
    {
        acknowledged += 1;
        assert!(acknowledged < 1000, "no flush has failed");
    }
    assert_eq!(server.wait_exit(WAIT_TIMEOUT).await.code(), Some(70));

    disk.set(0);
    server.restart().await;
    assert!(!server.log().contains("may be lost"), "{}", server.log());
    assert_eq!(Client::connect(&server.grpc()).await.take("q", acknowledged).await.len(), acknowledged);
}

//! Guarantee: the limit on channels is a setting, reaching it is logged, and changing it loses nothing.

use kubemq_tests::client::message;
use kubemq_tests::http::http_get;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, Server, wait_until};

async fn limit_is(server: &Server, channels: u64) {
    let line = format!(r#"kubemq_buffer_limit{{buffer="channels"}} {channels}"#);
    let limit = async || http_get(&server.http(), "/metrics").ok()?.1.lines().any(|it| it == line).then_some(());
    wait_until("the limit to apply", WAIT_TIMEOUT, limit).await;
}

#[tokio::test]
async fn the_limit_on_channels_is_a_setting() {
    let limited = |channels: &str| [("STORE_MAX_QUEUES".to_owned(), channels.to_owned())];
    let mut server = Server::start_with(Options { environment: limited("2").into(), ..Options::default() }).await;
    limit_is(&server, 2).await;
    let client = Client::connect(&server.grpc()).await;
    client.fill_with([message("a", "1"), message("b", "1")]).await;
    assert!(client.send(message("c", "1")).await.is_error);
    server.wait_for_log("raise store.maxQueues").await;

    // The log is replayed under the limit that applied at the time, whatever the setting is now.
    for (channels, limit) in [("1", 1), ("200000", 200_000)] {
        server.options().environment = limited(channels).into();
        server.kill();
        server.restart().await;
        limit_is(&server, limit).await;
        assert_eq!(Client::connect(&server.grpc()).await.queues_info("").await.total_queue, 2);
    }
    Client::connect(&server.grpc()).await.fill("c", ["1"]).await;
}

//! Logs and traces.

use kubemq_proto::kubemq::QueueMessage;
use kubemq_tests::collector::Collector;
use kubemq_tests::http::http_get;
use kubemq_tests::process::free_port;
use kubemq_tests::wait::{WAIT_TIMEOUT, timeout};
use kubemq_tests::{Options, Server, message, wait_until};
use tokio::io::AsyncReadExt as _;

use super::connected;

fn traced_message() -> QueueMessage {
    let parent = format!("00-{:032x}-00f067aa0ba902b7-01", 1);
    QueueMessage { tags: [("traceparent".to_owned(), parent)].into(), ..message("q", "x") }
}

#[tokio::test]
async fn spans_are_exported_with_the_configured_transport_and_service_name() {
    for (setting, expected) in
        [("telemetry.exporter.protocol=grpc", "PRI * HTTP/2.0"), ("telemetry.serviceName=east-broker", "east-broker")]
    {
        let (socket, port) = free_port();
        let collector = socket.listen(16).unwrap();
        let endpoint = format!("telemetry.exporter.endpoint=127.0.0.1:{port}");
        let (_server, client) = connected(&[&endpoint, "telemetry.exporter.insecure=true", setting]).await;
        client.send(traced_message()).await;

        let receiving = async {
            let (mut connection, _) = collector.accept().await.unwrap();
            let mut received = Vec::new();
            while !String::from_utf8_lossy(&received).contains(expected) {
                assert_ne!(connection.read_buf(&mut received).await.unwrap(), 0, "{setting}: {received:?}");
            }
        };
        timeout(WAIT_TIMEOUT, receiving).await.expect(setting);
    }
}

#[tokio::test]
async fn tracing_can_be_disabled() {
    for (setting, spans) in [("telemetry.enable=true", 1), ("telemetry.enable=false", 0)] {
        let collector = Collector::start();
        let (mut server, client) =
            connected(&[&format!("telemetry.exporter.endpoint={}", collector.url), setting]).await;
        client.send(traced_message()).await;

        // The shutdown exports the remaining spans.
        server.stop().await;
        assert_eq!(collector.spans().len(), spans, "{setting}");
    }
}

#[tokio::test]
async fn the_log_has_the_configured_level_and_format() {
    let last_line = async |setting: &str| {
        let mut server = Server::start_without_waiting(Options::of(&[setting]));
        let is_ready = async || http_get(&server.http(), "/ready").ok().filter(|(status, _)| *status == 200);
        wait_until("the server to be ready", WAIT_TIMEOUT, is_ready).await;

        server.stop().await;
        server.log().lines().find(|line| line.contains("shutdown completed")).map(str::to_owned)
    };

    assert!(last_line("log.format=json").await.unwrap().starts_with('{'));
    assert!(!last_line("log.format=text").await.unwrap().starts_with('{'));
    assert_eq!(last_line("log.level=warn").await, None);
}

//! Guarantee: a client that sends at full speed does not starve others. They are served during the flood, not after it.

use kubemq_proto::kubemq::QueuesUpstreamRequest;
use kubemq_tests::client::bodies;
use kubemq_tests::{Client, Server, message};

#[tokio::test]
async fn a_quiet_channel_is_served_while_another_is_flooded() {
    const FLOOD: usize = 3000;
    const QUIET: usize = 20;
    let server = Server::start().await;
    let flooding = Client::connect(&server.grpc()).await;
    let quiet = Client::connect(&server.grpc()).await;
    // About 190 MiB, sent as fast as the server accepts it.
    let mut flood = flooding.api.clone();
    let requests = (0..FLOOD).map(|number| QueuesUpstreamRequest {
        request_id: number.to_string(),
        messages: vec![message("flooded", vec![7; 65_536])],
    });
    let requests = futures_util::StreamExt::chain(tokio_stream::iter(requests), futures_util::stream::pending());
    let mut responses = Box::pin(flood.queues_upstream(requests)).await.unwrap().into_inner();
    let mut stored = 0;
    // The first response shows that the flood has started.
    assert!(responses.message().await.unwrap().is_some());
    stored += 1;
    let others = async {
        for number in 0..QUIET {
            quiet.fill("quiet", [number.to_string()]).await;
            assert_eq!(bodies(&quiet.take("quiet", 1).await), [number.to_string()]);
        }
    };
    let mut others = Box::pin(others);
    loop {
        tokio::select! {
            biased;
            () = &mut others => break,
            response = responses.message() => {
                assert!(response.unwrap().is_some());
                stored += 1;
                assert!(stored < FLOOD, "the other client was served only after the whole flood");
            }
        }
    }
    while stored < FLOOD {
        assert!(responses.message().await.unwrap().is_some(), "after {stored}");
        stored += 1;
    }
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn draining_a_backlog_does_not_block_publishers_or_grow_memory() {
    const BACKLOG: usize = 20_000;
    let server = Server::start().await;
    let client = Client::connect(&server.grpc()).await;
    for _ in 0..BACKLOG / 1000 {
        client.fill("backlog", (0..1000).map(|number| format!("{number:0512}"))).await;
    }
    let before = server.memory();
    let drained = async {
        let mut left = BACKLOG;
        while left > 0 {
            left -= client.take("backlog", 500).await.len();
        }
    };
    let publisher = Client::connect(&server.grpc()).await;
    let mut published = 0_u64;
    let mut drained = Box::pin(drained);
    loop {
        tokio::select! {
            biased;
            () = &mut drained => break,
            () = publisher.fill("published", ["one"]) => published += 1,
        }
    }
    assert!(published >= 20, "{published} messages were published while {BACKLOG} were drained");
    let grown = server.memory().saturating_sub(before);
    assert!(grown < 128 << 20, "memory grew by {} MiB", grown >> 20);
}

//! The notices that let kubemq-go free the messages of its polls.

use kubemq_proto::kubemq::QueuesDownstreamRequest;
use kubemq_proto::kubemq::QueuesDownstreamRequestType::{AckAll, Get};
use kubemq_tests::{Client, get, settle};
use tonic::transport::Endpoint;

use super::connected;

/// A request id as kubemq-go makes them.
const UUID: &str = "3f2b8c1e-7d4a-4e9b-a6c5-0d1e2f3a4b5c";

/// Polls three times and settles only the second poll. Returns the numbers of the polls that are reported as complete.
async fn completed_polls(client: &Client, queue: &str, request_id: &str) -> Vec<usize> {
    client.fill(queue, ["a", "b", "c"]).await;
    let mut stream = client.downstream().await;
    let poll = || QueuesDownstreamRequest { request_id: request_id.to_owned(), ..get(queue, 1, 5000) };

    let mut polls = vec![stream.get(poll()).await.transaction_id, stream.get(poll()).await.transaction_id];
    stream.send(settle(AckAll, &polls[1])).await;
    polls.push(stream.get(poll()).await.transaction_id);
    stream.half_close();

    let mut completed = Vec::new();
    while let Some(notice) = stream.next_within(kubemq_tests::wait::WAIT_TIMEOUT).await.unwrap() {
        assert!(notice.transaction_complete && !notice.is_error && notice.request_type_data != i32::from(Get));
        completed.push(polls.iter().position(|poll| *poll == notice.transaction_id).unwrap());
    }
    completed
}

#[tokio::test]
async fn only_clients_that_look_like_the_go_sdk_learn_of_settled_polls() {
    // The harness's client has Go's user agent.
    let (server, go) = connected(&[]).await;
    assert_eq!(completed_polls(&go, "sdk", UUID).await, [1]);
    assert_eq!(completed_polls(&go, "generated", "poll-1").await, [0; 0]);

    let channel = Endpoint::from_shared(format!("http://{}", server.grpc())).unwrap().connect().await.unwrap();
    assert_eq!(completed_polls(&Client::from_channel(channel), "rust", UUID).await, [0; 0]);

    for setting in ["grpc.completeGoPolls=false", "compatibility=strict"] {
        let (_server, go) = connected(&[setting]).await;
        assert_eq!(completed_polls(&go, "sdk", UUID).await, [0; 0], "{setting}");
    }
}

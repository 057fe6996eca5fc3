//! The notices that let kubemq-go free the messages of its polls.

use kubemq_proto::kubemq::QueuesDownstreamRequestType::{AckAll, Get};
use kubemq_tests::{Client, settle};
use tonic::transport::Endpoint;

use super::connected;

/// Polls three times and settles only the second poll. Returns the numbers of the polls that are reported as complete.
async fn completed_polls(client: &Client, queue: &str) -> Vec<usize> {
    client.fill(queue, ["a", "b", "c"]).await;
    let mut stream = client.downstream().await;
    let mut polls = vec![stream.hold(queue, 1).await.0, stream.hold(queue, 1).await.0];
    stream.send(settle(AckAll, &polls[1])).await;
    polls.push(stream.hold(queue, 1).await.0);
    stream.half_close();

    let mut completed = Vec::new();
    while let Some(notice) = stream.next_within(kubemq_tests::wait::WAIT_TIMEOUT).await.unwrap() {
        assert!(notice.transaction_complete && !notice.is_error && notice.request_type_data != i32::from(Get));
        completed.push(polls.iter().position(|poll| *poll == notice.transaction_id).unwrap());
    }
    completed
}

#[tokio::test]
async fn only_go_clients_learn_of_settled_polls_and_only_on_request() {
    // The harness's client has Go's user agent.
    let (server, go) = connected(&["grpc.completeGoPolls=true"]).await;
    assert_eq!(completed_polls(&go, "go").await, [1]);

    let channel = Endpoint::from_shared(format!("http://{}", server.grpc())).unwrap().connect().await.unwrap();
    assert_eq!(completed_polls(&Client::from_channel(channel), "rust").await, [0; 0]);

    let (_server, go) = connected(&[]).await;
    assert_eq!(completed_polls(&go, "go").await, [0; 0]);
}

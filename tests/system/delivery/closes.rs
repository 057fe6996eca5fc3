//! Guarantee: a message on which its consumers keep closing becomes a dead letter, but no close drops a message.

use kubemq_proto::downstream::UNCOUNTED_CLOSE;
use kubemq_proto::kubemq::QueuesDownstreamRequestType::CloseByClient;
use kubemq_tests::api::Api;
use kubemq_tests::client::{bodies, receive_counts};
use kubemq_tests::{Client, connected, get, settle};
use serde_json::json;

/// Receives the only message of `q` six times, closing the transaction and the stream in turn. Returns its counts.
async fn close_six_times(client: &Client) -> Vec<i32> {
    let mut counts = Vec::new();
    for _ in 0..3 {
        let mut worker = client.downstream().await;

        // A marked close neither counts nor uses up a free one.
        let mut marked = settle(CloseByClient, &worker.get(get("q", 1, 60_000)).await.transaction_id);
        marked.metadata.insert(UNCOUNTED_CLOSE.to_owned(), "true".to_owned());
        worker.send(marked).await;

        let response = worker.get(get("q", 1, 60_000)).await;
        counts.extend(receive_counts(&response.messages));
        worker.send(settle(CloseByClient, &response.transaction_id)).await;

        counts.extend(receive_counts(&worker.get(get("q", 1, 60_000)).await.messages));
    }

    counts
}

#[tokio::test]
async fn closes_count_after_the_first_three() {
    let (server, client) = connected().await;
    let api = Api::of(&server);
    api.ok("PUT", "/rules/queues/q", &json!({"spec": {"maxReceiveCount": 3, "deadLetterQueue": "dead"}})).await;
    client.fill("q", ["malformed"]).await;

    assert_eq!(close_six_times(&client).await, [1, 1, 1, 1, 2, 3]);

    assert_eq!(bodies(&client.downstream().await.get(get("dead", 1, 60_000)).await.messages), ["malformed"]);
    client.assert_empty("q").await;
}

#[tokio::test]
async fn closes_never_count_without_a_dead_letter_queue() {
    let (server, client) = connected().await;
    Api::of(&server).ok("PUT", "/rules/queues/q", &json!({"spec": {"maxReceiveCount": 1}})).await;
    client.fill("q", ["kept"]).await;

    assert_eq!(close_six_times(&client).await, [1; 6]);
}

#[tokio::test]
async fn a_close_spares_the_rest_of_its_batch() {
    let (server, client) = connected().await;
    let rule = json!({"spec": {"maxReceiveCount": 1, "deadLetterQueue": "dead"}});
    Api::of(&server).ok("PUT", "/rules/queues/q", &rule).await;
    client.fill("q", ["malformed", "good"]).await;

    let mut worker = client.downstream().await;
    for _ in 0..4 {
        let response = worker.get(get("q", 2, 60_000)).await;
        worker.send(settle(CloseByClient, &response.transaction_id)).await;
    }

    assert_eq!(bodies(&worker.get(get("dead", 1, 60_000)).await.messages), ["malformed"]);
    assert_eq!(bodies(&worker.get(get("q", 1, 60_000)).await.messages), ["good"]);
}

//! Guarantee: `batchWait` ends a poll soon after its first message, and a batch that was held back is not sent late.

use std::time::Duration;

use kubemq_proto::kubemq::QueuesDownstreamRequest;
use kubemq_proto::strings::Rejection;
use kubemq_tests::api::Api;
use kubemq_tests::client::{bodies, receive_counts};
use kubemq_tests::cluster::Cluster;
use kubemq_tests::rest::Rest;
use kubemq_tests::{Client, Server, get, sleep};
use serde_json::json;

/// Longer than any test runs, in seconds.
const HOUR: i32 = 3600;

#[tokio::test(flavor = "multi_thread")]
async fn batch_wait_ends_every_kind_of_poll_on_every_node() {
    let cluster = Cluster::start().await;
    Api::of(&cluster.nodes[0]).ok("PUT", "/rules/queues/%3E", &json!({"spec": {"batchWait": "50ms"}})).await;

    for (number, node) in cluster.nodes.iter().enumerate() {
        let queue = format!("q{number}");
        let client = Client::connect(&node.grpc()).await;
        Api::of(node).get_when("/rules", |rules| rules.to_string().contains("batchWait")).await;

        client.fill(&queue, ["unary"]).await;
        assert_eq!(bodies(&client.receive(&queue, 10, HOUR).await.messages), ["unary"]);

        client.fill(&queue, ["rest"]).await;
        let request = json!({"ClientID": "c", "Channel": queue, "MaxNumberOfMessages": 10, "WaitTimeSeconds": HOUR});
        assert_eq!(Rest::new(node.rest()).post("/queue/receive", &request).await.data()["MessagesReceived"], 1);

        let mut worker = client.downstream().await;
        for auto_ack in [true, false] {
            worker.send(QueuesDownstreamRequest { auto_ack, ..get(&queue, 10, HOUR * 1000) }).await;
            client.fill(&queue, ["stream"]).await;
            assert_eq!(bodies(&worker.next().await.messages), ["stream"]);
        }
    }
}

#[tokio::test]
async fn a_stall_at_the_end_of_a_wait_strands_no_message() {
    let server = Server::start().await;
    let api = Api::of(&server);
    let client = Client::connect(&server.grpc()).await;
    let queues = ["manual", "auto"];
    for queue in queues {
        client.fill(queue, ["job"]).await;
    }

    let mut worker = client.downstream().await;
    for queue in queues {
        worker.send(QueuesDownstreamRequest { auto_ack: queue == "auto", ..get(queue, 10, 6_000) }).await;
        let path = format!("/channels/queues/{queue}/messages/1");
        api.get_when(&path, |message| message["status"] == "in_flight").await;
    }

    server.freeze(Duration::from_secs(7)).await;
    for _ in queues {
        assert_eq!(worker.next().await.error, Rejection::Undelivered.to_string());
    }

    // The next poll does not wait for a full batch, and the first one did not count as a delivery.
    for queue in queues {
        assert_eq!(receive_counts(&worker.get(get(queue, 10, HOUR * 1000)).await.messages), [1]);
    }
}

#[tokio::test]
async fn a_poll_that_is_sent_during_a_stall_strands_no_message() {
    let server = Server::start().await;
    let client = Client::connect(&server.grpc()).await;
    let mut worker = client.downstream().await;

    // A node that also stalls just before or after the freeze delivers, so a busy machine may need another attempt.
    for _attempt in 0..5 {
        client.fill("work", ["job"]).await;
        let poll = async {
            // The signal takes a moment to stop every thread.
            sleep(Duration::from_millis(100)).await;
            worker.send(get("work", 1, 100)).await;
            sleep(Duration::from_millis(1500)).await;
        };
        server.freeze_during(poll).await;

        let response = worker.next().await;
        if response.messages.is_empty() {
            assert_eq!(response.error, Rejection::Undelivered.to_string());
            assert_eq!(receive_counts(&worker.get(get("work", 1, HOUR * 1000)).await.messages), [1]);
            return;
        }

        sleep(Duration::from_secs(2)).await;
    }

    panic!("every poll got its message after an SDK would have given up");
}

//! Guarantee: a requeue to a reserved name makes a message, its key or its queue wait, and is no failed delivery.

use std::time::Duration;

use kubemq_proto::kubemq::{QueueMessage, StreamRequestType};
use kubemq_tests::api::Api;
use kubemq_tests::client::{attributes, legacy_receive, legacy_request, unique};
use kubemq_tests::cluster::Cluster;
use kubemq_tests::{Options, Server, connected_with, now};
use serde_json::json;

use super::{TENANT, Worker, followers, job, send_jobs, set_rule, wait_for_deliveries};

#[derive(Clone, Copy, Debug)]
enum Stream {
    Downstream,
    Legacy,
}

const STREAMS: [Stream; 2] = [Stream::Downstream, Stream::Legacy];

/// Receives the next message of `queue`, requeues it to `name`, and returns it.
async fn postpone(server: &Server, stream: Stream, queue: &str, name: &str) -> QueueMessage {
    let mut worker = Worker::connect(server, queue).await;

    match stream {
        Stream::Downstream => {
            let job = worker.take().await;
            worker.commit(job.requeue_request(name)).await;
            job.message
        }
        Stream::Legacy => {
            let mut legacy = worker.client.stream().await;
            let received = legacy.round_trip(legacy_receive(queue, 3600, 120)).await;
            let response = legacy.round_trip(legacy_request(StreamRequestType::ResendMessage, name)).await;

            assert_eq!(response.error, "", "{name}");
            received.message.unwrap()
        }
    }
}

/// A queue in which `a1` was postponed for an hour.
struct WaitingQueue {
    name: String,
    /// Which of `a2` and `b1` it still delivers.
    delivered: &'static [&'static str],
}

async fn postpone_in_every_way(server: &Server) -> Vec<WaitingQueue> {
    let cases: [(&str, &'static [&'static str]); 3] = [("after", &["a2", "b1"]), ("key", &["b1"]), ("all", &[])];

    let mut queues = Vec::new();
    for stream in STREAMS {
        for (scope, delivered) in cases {
            let name = unique(&format!("hooks.{scope}"));
            set_rule([server], &name, &json!({"fairBy": TENANT, "maxInFlightPerKey": 1})).await;
            send_jobs(server, &name, &["a1"]).await;

            postpone(server, stream, &name, &format!("{name}..{scope}.1h")).await;
            queues.push(WaitingQueue { name, delivered });
        }
    }

    queues
}

async fn assert_waits(server: &Server, queues: &[WaitingQueue]) {
    for queue in queues {
        send_jobs(server, &queue.name, &["a2", "b1"]).await;

        let mut worker = Worker::connect(server, &queue.name).await;
        let mut finished = worker.finish(queue.delivered.len()).await;
        finished.sort();

        assert_eq!(finished, queue.delivered, "in {}", queue.name);
        worker.assert_gets_nothing().await;
        assert!(worker.client.queue_info(&queue.name).await.waiting > 0, "{} lost its message", queue.name);
    }
}

#[tokio::test]
async fn each_name_holds_back_its_messages_also_after_a_restart() {
    let mut server = Server::start().await;
    let queues = postpone_in_every_way(&server).await;
    assert_waits(&server, &queues).await;

    server.kill();
    server.restart().await;
    wait_for_deliveries([&server]).await;
    assert_waits(&server, &queues).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waits_hold_under_a_new_leader() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let queues = postpone_in_every_way(&cluster.nodes[leader]).await;

    cluster.nodes[leader].kill();
    let survivors = followers(&cluster, leader);
    wait_for_deliveries(survivors).await;
    assert_waits(survivors[0], &queues).await;
}

#[tokio::test]
async fn a_postponed_message_keeps_its_id_its_position_and_its_attempts() {
    let server = Server::start().await;
    let cases = [
        ("after", json!({"maxReceiveCount": 1, "orderBy": TENANT})),
        ("key", json!({"maxReceiveCount": 1, "fairBy": TENANT, "lease": "1h"})),
        ("all", json!({"maxReceiveCount": 1})),
    ];

    for (scope, rule) in cases {
        set_rule([&server], scope, &rule).await;
        send_jobs(&server, scope, &["a1", "a2"]).await;
        let name = format!("{scope}..{scope}.300ms");

        let began = now();
        let first = postpone(&server, Stream::Downstream, scope, &name).await;
        postpone(&server, Stream::Legacy, scope, &name).await;
        let again = Worker::connect(&server, scope).await.take_expected("a1").await;

        assert!(now().since(began) >= Duration::from_millis(590), "{scope}");
        assert_eq!(again.message.message_id, first.message_id, "{scope}");
        assert_eq!(attributes(&again.message).sequence, 1, "{scope}");
        assert_eq!(again.receive_count(), 1, "{scope}");
    }
}

#[tokio::test]
async fn postponing_needs_only_the_right_to_read() {
    let policy = json!([
        {"ClientID": "sender", "Channel": "q", "Queues": true, "Write": true},
        {"ClientID": "C", "Channel": "q|empty", "Queues": true, "Read": true},
    ]);
    let options = Options::of(&["AUTHORIZATION_ENABLE=true", &format!("AUTHORIZATION_POLICY_DATA={policy}")]);
    let (server, client) = connected_with(options).await;
    client.fill_with([QueueMessage { client_id: "sender".to_owned(), ..job("q", "a1") }]).await;

    for stream in STREAMS {
        postpone(&server, stream, "q", "q..after.1ms").await;
    }

    let mut worker = Worker::connect(&server, "q").await;
    let job = worker.take_expected("a1").await;
    assert!(worker.stream.round_trip(job.requeue_request("q")).await.error.contains("access denied"));
}

#[tokio::test]
async fn a_bad_name_is_rejected_and_counts_as_a_nack() {
    let server = Server::start().await;
    set_rule([&server], "q", &json!({"fairBy": TENANT, "maxInFlightPerKey": 1})).await;
    send_jobs(&server, "q", &["a1"]).await;
    let mut worker = Worker::connect(&server, "q").await;

    let cases = [
        ("q..after", "cannot postpone the message"),
        ("q..after.soon", "is not a duration"),
        ("q..key.30", "needs a unit"),
        ("q..key.Sat, 09 Jan 2027 16:00:00 GMTs", "is not a duration"),
        ("other..after.1s", "must start with its own queue, q"),
        ("q..later.1s", "use q..after.30s"),
    ];
    for (name, cause) in cases {
        let job = worker.take_expected("a1").await;
        let error = worker.stream.round_trip(job.requeue_request(name)).await.error;
        assert!(error.contains(cause), "{name}: {error}");

        let mut legacy = worker.client.stream().await;
        legacy.round_trip(legacy_receive("q", 3600, 120)).await;
        let error = legacy.round_trip(legacy_request(StreamRequestType::ResendMessage, name)).await.error;
        assert!(error.contains(cause), "{name}: {error}");
    }

    assert_eq!(worker.take_expected("a1").await.receive_count(), 13);
    server.wait_for_log("asked to try later with an invalid name").await;
}

#[tokio::test]
async fn a_wait_of_more_than_a_day_is_accepted() {
    let server = Server::start().await;
    send_jobs(&server, "q", &["a1", "a2"]).await;

    postpone(&server, Stream::Downstream, "q", "q..after.25h").await;
    postpone(&server, Stream::Legacy, "q", "q..after.9999999999s").await;

    Api::of(&server).get_when("/channels/queues/q", |queue| queue["backingOff"] == 2).await;
    Worker::connect(&server, "q").await.assert_gets_nothing().await;
}

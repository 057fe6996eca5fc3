//! Guarantee: any node extends or settles a lease by its receipt, and a receipt never affects another delivery.

use kubemq_proto::kubemq::QueuesDownstreamRequestType::{AckAll, NAckAll, ReQueueAll};
use kubemq_proto::kubemq::request::RequestType;
use kubemq_proto::kubemq::subscribe::SubscribeType;
use kubemq_proto::kubemq::{QueuesDownstreamRequest, Request};
use kubemq_tests::api::Api;
use kubemq_tests::client::{MANAGEMENT_CHANNEL, attributes, unique};
use kubemq_tests::cluster::Cluster;
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::pubsub::{executed, request};
use kubemq_tests::rest::Rest;
use kubemq_tests::small_disk::SmallDisk;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, Server, connected_with, settle, test_on_file_systems, wait_until};
use serde_json::{Value, json};

use super::{RECEIPT_TAG, TENANT, Worker, send_jobs, set_rule};

/// How a worker sends its receipt.
#[derive(Clone, Copy, Debug)]
pub(super) enum Via {
    Query,
    Rest,
}

const ACTIONS: [&str; 3] = ["extend", "ack", "nack"];

impl Via {
    const ALL: [Self; 2] = [Self::Query, Self::Rest];

    /// Returns the response, or the error that the call was rejected with.
    async fn call(self, server: &Server, action: &str, body: &Value) -> Result<Value, String> {
        match self {
            Self::Query => {
                let query = request(RequestType::Query, MANAGEMENT_CHANNEL, body.to_string(), 60_000);
                let client = Client::connect(&server.grpc()).await;
                let response = client.send_request(Request { metadata: action.to_owned(), ..query }).await.unwrap();

                if response.executed {
                    Ok(serde_json::from_slice(&response.body).unwrap())
                } else {
                    Err(response.error)
                }
            }
            Self::Rest => {
                let response = Rest::new(server.rest()).post(&format!("/queue/{action}"), body).await;

                if response.status == 200 { Ok(response.data()) } else { Err(response.rejection().1) }
            }
        }
    }

    /// Acts on a lease, and returns whether it was held.
    pub(super) async fn act(self, server: &Server, action: &str, receipt: &str) -> bool {
        let response = self.call(server, action, &json!({"receipt": receipt})).await.unwrap();

        response["held"].as_bool().unwrap_or_else(|| panic!("{action} by {self:?}: {response}"))
    }
}

/// A message that was received through REST.
pub(super) struct Leased {
    pub(super) sequence: u64,
    pub(super) receive_count: u64,
    pub(super) receipt: String,
}

pub(super) async fn lease_through_rest(server: &Server, queue: &str) -> Leased {
    let poll = json!({"ClientID": "C", "Channel": queue, "MaxNumberOfMessages": 1, "WaitTimeSeconds": 60});
    let data = Rest::new(server.rest()).post("/queue/receive", &poll).await.data();
    let message = &data["Messages"][0];

    Leased {
        receipt: message["Tags"][RECEIPT_TAG].as_str().unwrap_or_else(|| panic!("no receipt: {data}")).to_owned(),
        sequence: message["Attributes"]["Sequence"].as_u64().unwrap(),
        receive_count: message["Attributes"]["ReceiveCount"].as_u64().unwrap(),
    }
}

pub(super) async fn assert_not_held(server: &Server, receipt: &str) {
    for via in Via::ALL {
        for action in ACTIONS {
            assert!(!via.act(server, action, receipt).await, "{action} by {via:?}");
        }
    }
}

/// Receives through one node, and uses the receipts at another.
async fn assert_receipts_settle(receiver: &Server, settler: &Server, via: Via) {
    let queue = unique("jobs");
    let dead_letters = format!("{queue}.dead");
    set_rule([receiver, settler], &queue, &json!({"lease": "1h", "maxReceiveCount": 2, "fairBy": TENANT})).await;
    send_jobs(receiver, &queue, &["a1", "a2"]).await;

    let first = lease_through_rest(receiver, &queue).await;
    assert!(via.act(settler, "extend", &first.receipt).await);
    assert!(via.act(settler, "nack", &first.receipt).await);

    let second = lease_through_rest(receiver, &queue).await;
    assert_eq!((second.sequence, second.receive_count), (1, 2), "a nack counts, and keeps the position");
    assert_not_held(settler, &first.receipt).await;
    let failure = json!({"receipt": second.receipt, "error": "the mailbox is full"});
    assert_eq!(via.call(settler, "nack", &failure).await, Ok(json!({"held": true})));

    let other = lease_through_rest(receiver, &queue).await;
    assert_eq!(other.sequence, 2);
    assert!(via.act(settler, "ack", &other.receipt).await);
    assert_not_held(receiver, &other.receipt).await;

    let page = Api::of(settler).ok("POST", &format!("/channels/queues/{dead_letters}/browse"), &json!({})).await;
    let letter = &page["items"][0];
    let shown = json!([letter["body"], letter["reason"], letter["origin"], letter["attempts"]]);
    assert_eq!(shown, json!(["a1", "the mailbox is full", queue, 2]), "{page}");

    settler.manage(&["queues", "redrive", &dead_letters, "--yes"]).await;
    let mut worker = Worker::connect(receiver, &queue).await;
    let redriven = worker.take_expected("a1").await;
    assert_eq!(redriven.receive_count(), 1);
    assert_eq!(redriven.message.tags.keys().collect::<Vec<_>>(), ["tenant", RECEIPT_TAG]);
    assert!(via.act(settler, "ack", redriven.receipt()).await);
    assert_eq!(worker.client.queue_info(&queue).await.waiting, 0);
}

#[tokio::test]
async fn a_receipt_extends_acks_and_nacks_and_its_error_is_the_reason_of_the_dead_letter() {
    let server = Server::start().await;

    for via in Via::ALL {
        Box::pin(assert_receipts_settle(&server, &server, via)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receipt_works_at_another_node() {
    let cluster = Cluster::start().await;
    let [a, b, c] = [0, 1, 2].map(|node| &cluster.nodes[node]);

    Box::pin(assert_receipts_settle(a, b, Via::Query)).await;
    Box::pin(assert_receipts_settle(b, c, Via::Rest)).await;
}

#[tokio::test]
async fn a_corrected_job_loses_the_record_of_its_nack() {
    let server = Server::start().await;
    set_rule([&server], "q", &json!({"lease": "1h", "maxReceiveCount": 1})).await;
    send_jobs(&server, "q", &["a1"]).await;
    let failure = json!({"receipt": lease_through_rest(&server, "q").await.receipt, "error": "no such mailbox"});
    assert_eq!(Via::Rest.call(&server, "nack", &failure).await, Ok(json!({"held": true})));

    Api::of(&server).ok("POST", "/channels/queues/q.dead/messages/1/correct", &json!({"body": "a2"})).await;

    let corrected = Worker::connect(&server, "q").await.take_expected("a2").await;
    assert_eq!(corrected.message.tags.keys().collect::<Vec<_>>(), ["tenant", RECEIPT_TAG]);
}

#[tokio::test]
async fn a_lease_can_be_extended_after_its_rule_was_removed() {
    let server = Server::start().await;
    let api = Api::of(&server);
    let lease_end = async || api.get("/channels/queues/q/messages/1").await["leaseUntil"].as_str().unwrap().to_owned();
    let receipt = lease_first_message(&server).await;
    let first_end = lease_end().await;
    set_rule([&server], "q", &json!({"maxReceiveCount": 5})).await;

    // The API shows the time with limited precision.
    wait_until("an extension to move the end of the lease", WAIT_TIMEOUT, async || {
        assert!(Via::Rest.act(&server, "extend", &receipt).await);
        (lease_end().await.get(..19) > first_end.get(..19)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_settlement_on_the_stream_after_an_ack_by_receipt_changes_nothing() {
    let server = Server::start().await;
    set_rule([&server], "q", &json!({"lease": "1h", "maxInFlight": 1})).await;
    send_jobs(&server, "q", &["a1", "a2", "a3", "a4"]).await;
    let mut worker = Worker::connect(&server, "q").await;

    let first = worker.take_expected("a1").await;
    assert!(Via::Query.act(&server, "ack", first.receipt()).await);
    let second = worker.take_expected("a2").await;
    worker.ack(&first).await;
    worker.assert_gets_nothing().await;

    assert!(Via::Query.act(&server, "ack", second.receipt()).await);
    worker.nack(&second).await;
    let third = worker.take_expected("a3").await;

    worker.ack(&third).await;
    assert_not_held(&server, third.receipt()).await;
    assert_eq!(worker.client.queue_info("q").await.waiting, 1);
}

#[tokio::test]
async fn a_settlement_on_the_stream_of_an_earlier_holder_leaves_the_current_lease_alone() {
    let server = Server::start().await;

    for (kind, suffix) in [(AckAll, None), (NAckAll, None), (ReQueueAll, Some(".other"))] {
        let queue = unique("jobs");
        set_rule([&server], &queue, &json!({"lease": "1h"})).await;
        send_jobs(&server, &queue, &["a1", "a2"]).await;
        let mut late = Worker::connect(&server, &queue).await;

        // The second message keeps the transaction open.
        let (transaction, messages) = late.stream.hold(&queue, 2).await;
        assert!(Via::Rest.act(&server, "nack", &messages[0].tags[RECEIPT_TAG]).await);
        let current = lease_through_rest(&server, &queue).await;

        set_rule([&server], &queue, &json!({"lease": "1h", "maxReceiveCount": 1})).await;
        let re_queue_channel = suffix.map(|suffix| format!("{queue}{suffix}")).unwrap_or_default();
        late.commit(QueuesDownstreamRequest { re_queue_channel, ..settle(kind, &transaction) }).await;

        assert_not_held(&server, &messages[1].tags[RECEIPT_TAG]).await;
        assert!(Via::Rest.act(&server, "ack", &current.receipt).await, "after {kind:?}");
    }
}

test_on_file_systems!(on_a_full_disk_a_nack_makes_a_dead_letter_without_its_reason [tmpfs: Tmpfs]);

async fn on_a_full_disk_a_nack_makes_a_dead_letter_without_its_reason(disk: SmallDisk) {
    let data = Some(disk.path().join("data"));
    let options = Options { data, errors_expected: true, ..Options::of(&["store.segmentSize=1MiB"]) };
    let server = Server::start_with(options).await;
    set_rule([&server], "q", &json!({"lease": "1h", "maxReceiveCount": 1})).await;
    send_jobs(&server, "q", &["a1"]).await;
    let receipt = lease_through_rest(&server, "q").await.receipt;

    disk.leave_free(2 << 20).unwrap();
    server.wait_for_metric("kubemq_store_nearly_full", |is_full| is_full > 0.0).await;

    let failure = json!({"receipt": receipt, "error": "the mailbox is full"});
    assert_eq!(Via::Query.call(&server, "nack", &failure).await, Ok(json!({"held": true})));
    server.wait_for_queue("q.dead", &["a1"]).await;
}

/// Creates the queue `q` with one leased message, and returns its receipt.
async fn lease_first_message(server: &Server) -> String {
    set_rule([server], "q", &json!({"lease": "1h"})).await;
    send_jobs(server, "q", &["a1"]).await;

    lease_through_rest(server, "q").await.receipt
}

#[tokio::test]
async fn a_malformed_or_foreign_receipt_touches_no_message() {
    let server = Server::start().await;
    let of_deleted_queue = lease_first_message(&server).await;
    let of_other_broker = lease_first_message(&Server::start().await).await;
    assert_not_held(&server, &of_other_broker).await;
    assert!(Via::Rest.act(&server, "extend", &of_deleted_queue).await);

    Api::of(&server).ok("DELETE", "/channels/queues/q", &Value::Null).await;
    let receipt = lease_first_message(&server).await;
    assert_not_held(&server, &of_deleted_queue).await;

    let truncated = &receipt[..receipt.len() - 1];
    for body in [json!({}), json!({"receipt": ""}), json!({"receipt": "1"}), json!({"receipt": truncated})] {
        for via in Via::ALL {
            let error = via.call(&server, "ack", &body).await.unwrap_err();
            assert!(error.contains("invalid receipt"), "{body} by {via:?}: {error}");
        }
    }

    assert!(Via::Rest.act(&server, "ack", &receipt).await);
}

#[tokio::test]
async fn after_a_restore_a_receipt_settles_only_the_delivery_that_it_was_given_for() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup").display().to_string();
    let server = Server::start().await;
    set_rule([&server], "q", &json!({"lease": "1h"})).await;
    send_jobs(&server, "q", &["saved1", "saved2"]).await;
    let in_backup = lease_through_rest(&server, "q").await;
    server.manage(&["backup", "save", &file]).await;

    send_jobs(&server, "q", &["lost"]).await;
    let of_saved_message = lease_through_rest(&server, "q").await;
    let of_lost_message = lease_through_rest(&server, "q").await;

    let mut restored = Server::prepare(Options::default());
    printed(&kubemq(&["backup", "restore", &file, "--data", restored.data().to_str().unwrap()]).await, 0);
    restored.restart().await;
    send_jobs(&restored, "q", &["new"]).await;
    let mut worker = Worker::connect(&restored, "q").await;
    let jobs = [worker.take_expected("saved2").await, worker.take_expected("new").await];
    assert_eq!(attributes(&jobs[1].message).sequence, of_lost_message.sequence, "the sequence is used again");

    assert_not_held(&restored, &of_saved_message.receipt).await;
    assert_not_held(&restored, &of_lost_message.receipt).await;
    for receipt in [&in_backup.receipt, jobs[0].receipt(), jobs[1].receipt()] {
        assert!(Via::Rest.act(&restored, "ack", receipt).await);
    }
    assert_eq!(worker.client.queue_info("q").await.waiting, 0);
}

#[tokio::test]
async fn a_receipt_needs_the_right_to_read_its_queue() {
    let policy = json!([{"ClientID": "C", "Channel": "q", "Queues": true, "Read": true, "Write": true}]);
    let rules = json!([{"kind": "queues", "pattern": "q", "lease": "1h"}]);
    let options = Options::of(&[
        "AUTHORIZATION_ENABLE=true",
        &format!("AUTHORIZATION_POLICY_DATA={policy}"),
        &format!("KUBEMQ_CHANNELS={rules}"),
    ]);
    let (server, client) = connected_with(options).await;
    client.fill("q", ["job"]).await;
    let receipt = lease_through_rest(&server, "q").await.receipt;

    for action in ACTIONS {
        let response = Via::Rest.call(&server, action, &json!({"receipt": receipt, "clientId": "other"})).await;
        assert!(response.as_ref().is_err_and(|error| error.contains("access denied")), "{action}: {response:?}");
    }

    assert!(Via::Query.act(&server, "ack", &receipt).await);
}

#[tokio::test]
async fn a_stopping_node_takes_receipts_for_as_long_as_it_waits_for_jobs() {
    let (mut server, client) = connected_with(Options::of(&["shutdown.graceSeconds=600"])).await;
    set_rule([&server], "q", &json!({"lease": "1h"})).await;
    send_jobs(&server, "q", &["a1", "a2", "a3", "a4", "a5"]).await;
    let mut worker = Worker::connect(&server, "q").await;
    let (_, jobs) = worker.stream.hold("q", 5).await;

    server.terminate();
    server.wait_for_log("waiting for consumers to settle").await;
    for (via, jobs) in Via::ALL.into_iter().zip(jobs.chunks(2)) {
        assert!(via.act(&server, "extend", &jobs[0].tags[RECEIPT_TAG]).await);
        assert!(via.act(&server, "ack", &jobs[0].tags[RECEIPT_TAG]).await);
        assert!(via.act(&server, "nack", &jobs[1].tags[RECEIPT_TAG]).await);
    }

    for channel in [MANAGEMENT_CHANNEL, "other"] {
        let status = client.send_request(request(RequestType::Query, channel, "x", 60_000)).await.unwrap_err();
        assert_eq!(status.code(), tonic::Code::Unavailable, "{status}");
        assert!(status.message().contains("shutdown mode"), "{status}");
    }

    assert!(Via::Rest.act(&server, "ack", &jobs[4].tags[RECEIPT_TAG]).await);
    server.wait_exit(WAIT_TIMEOUT).await;
}

#[tokio::test]
async fn a_node_that_no_longer_takes_receipts_responds_with_status_503() {
    let (server, client) = connected_with(Options::default()).await;
    let receipt = json!({"receipt": lease_first_message(&server).await});
    let mut responder = client.requests(SubscribeType::Queries, "slow", "").await;

    // A query in progress keeps the port open.
    let query = client.send_request(request(RequestType::Query, "slow", "x", 60_000));
    let stop = async {
        let query = responder.next().await;
        server.terminate();

        let status = wait_until("an extension to be rejected", WAIT_TIMEOUT, async || {
            Some(Rest::new(server.rest()).post("/queue/extend", &receipt).await.status).filter(|status| *status != 200)
        });
        assert_eq!(status.await, 503);
        client.send_response(executed(&query)).await.unwrap();
    };

    tokio::join!(query, stop).0.unwrap();
}

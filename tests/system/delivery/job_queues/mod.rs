//! Queues of background jobs: turns, limits, postponed messages and leases.
//!
//! A job's body names its tenant: `acme2` belongs to `acme`, and `2` has no tenant. A final `!` means a high priority.

mod leases;
mod limits;
mod receipts;
mod try_later;
mod turns;

use kubemq_proto::kubemq::QueuesDownstreamRequestType::{AckAll, NAckAll, ReQueueAll};
use kubemq_proto::kubemq::{QueueMessage, QueuesDownstreamRequest};
use kubemq_tests::api::Api;
use kubemq_tests::client::{Downstream, attributes, bodies, unique};
use kubemq_tests::cluster::Cluster;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Server, get, message, settle, wait_until};
use serde_json::{Value, json};

const TENANT: &str = "tags.tenant";
const RECEIPT_TAG: &str = "x-kubemq-receipt";

/// The wait of a poll that must get a message, in milliseconds. It outlasts the timeout of the test.
const LONG_WAIT: i32 = 120_000;
/// The wait of a poll that must get nothing, in milliseconds.
const SHORT_WAIT: i32 = 100;

fn job(queue: &str, body: &str) -> QueueMessage {
    let mut job = message(queue, body.to_owned());

    let tenant: String = body.chars().take_while(char::is_ascii_alphabetic).collect();
    if !tenant.is_empty() {
        job.tags.insert("tenant".to_owned(), tenant);
    }
    if body.ends_with('!') {
        job.tags.insert("priority".to_owned(), "9".to_owned());
    }

    job
}

pub(crate) async fn send_jobs(server: &Server, queue: &str, bodies: &[&str]) {
    let client = Client::connect(&server.grpc()).await;

    client.fill_with(bodies.iter().map(|body| job(queue, body))).await;
}

/// Stores the rule of a queue, and waits until it applies on all of these nodes.
pub(crate) async fn set_rule(nodes: impl IntoIterator<Item = &Server>, queue: &str, spec: &Value) {
    let path = format!("/rules/queues/{queue}");
    let rule = json!({"spec": spec});

    for node in nodes {
        let api = Api::of(node);

        // A new cluster accepts these settings only once it has raised its protocol level.
        wait_until(&format!("the rule {spec} to be active"), WAIT_TIMEOUT, async || {
            let response = api.call("PUT", &path, &rule).await;
            (response.json()["status"]["state"] == "active").then_some(())
        })
        .await;
    }
}

/// Returns the nodes other than `leader`.
fn followers(cluster: &Cluster, leader: usize) -> [&Server; 2] {
    [1, 2].map(|step| &cluster.nodes[(leader + step) % 3])
}

/// Waits until messages are delivered through each of these nodes. After that, an empty poll is not due to an election.
async fn wait_for_deliveries(nodes: impl IntoIterator<Item = &Server>) {
    for node in nodes {
        let queue = unique("probe");

        send_jobs(node, &queue, &["probe"]).await;
        Worker::connect(node, &queue).await.finish(1).await;
    }
}

/// A message that a [`Worker`] holds.
pub(crate) struct Job {
    transaction: String,
    message: QueueMessage,
}

impl Job {
    fn body(&self) -> String {
        String::from_utf8_lossy(&self.message.body).into_owned()
    }

    fn receive_count(&self) -> i32 {
        attributes(&self.message).receive_count
    }

    fn receipt(&self) -> &str {
        &self.message.tags[RECEIPT_TAG]
    }

    fn requeue_request(&self, name: &str) -> QueuesDownstreamRequest {
        QueuesDownstreamRequest { re_queue_channel: name.to_owned(), ..settle(ReQueueAll, &self.transaction) }
    }
}

/// A consumer of one queue, with its own connection.
pub(crate) struct Worker {
    client: Client,
    stream: Downstream,
    queue: String,
}

impl Worker {
    pub(crate) async fn connect(server: &Server, queue: &str) -> Self {
        let client = Client::connect(&server.grpc()).await;
        let stream = client.downstream().await;

        Self { client, stream, queue: queue.to_owned() }
    }

    /// Waits for the next message.
    async fn take(&mut self) -> Job {
        let mut response = self.stream.get(get(&self.queue, 1, LONG_WAIT)).await;
        let message = response.messages.pop().unwrap_or_else(|| panic!("no message in {}: {response:?}", self.queue));

        Job { transaction: response.transaction_id, message }
    }

    /// Waits for the next message, which must have this body.
    pub(crate) async fn take_expected(&mut self, body: &str) -> Job {
        let job = self.take().await;

        assert_eq!(job.body(), body, "in {}", self.queue);
        job
    }

    /// Takes and acknowledges `count` messages, one at a time, and returns their bodies.
    async fn finish(&mut self, count: usize) -> Vec<String> {
        let mut finished = Vec::new();
        for _ in 0..count {
            let job = self.take().await;

            self.ack(&job).await;
            finished.push(job.body());
        }

        finished
    }

    pub(crate) async fn assert_gets_nothing(&mut self) {
        let response = self.stream.get(get(&self.queue, 1, SHORT_WAIT)).await;

        assert_eq!(response.error, "", "in {}", self.queue);
        assert!(response.messages.is_empty(), "{} delivered {:?}", self.queue, bodies(&response.messages));
    }

    pub(crate) async fn ack(&mut self, job: &Job) {
        self.commit(settle(AckAll, &job.transaction)).await;
    }

    async fn nack(&mut self, job: &Job) {
        self.commit(settle(NAckAll, &job.transaction)).await;
    }

    pub(crate) async fn requeue(&mut self, job: &Job, name: &str) {
        self.commit(job.requeue_request(name)).await;
    }

    /// Sends a settlement that must succeed, and waits for its commit.
    async fn commit(&mut self, settlement: QueuesDownstreamRequest) {
        self.stream.send(settlement).await;

        // The response to a poll follows the stream's earlier settlements, and their errors.
        self.stream.get(get("empty", 1, 0)).await;
    }
}

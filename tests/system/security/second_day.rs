//! Guarantee: a service with three replicas works through an `apply`, a rotation and a failover, and only the failover
//! can make it run a job twice.

use kubemq_proto::kubemq::{QueueMessage, QueuesDownstreamRequest, QueuesDownstreamRequestType};
use kubemq_tests::client::{Downstream, Duplex, attributes, settle};
use kubemq_tests::cluster::Cluster;
use kubemq_tests::operator::printed;
use kubemq_tests::secured::{SecurityFiles, with_token};
use kubemq_tests::{Server, get, shell};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::users::ADMIN;

const BEFORE: &str = "
users:
- name: worker
  password: file:old.password
  grants:
  - {kind: queues, pattern: shop.jobs, rights: [read]}
  - {kind: queues, pattern: shop.retired, rights: [read]}
";
/// It moves the grant that is in use to a group, drops the other, and changes the password.
const AFTER: &str = "
rules:
- {kind: queues, pattern: shop.>, maxReceiveCount: 5}
groups:
- name: shop
  grants:
  - {kind: queues, pattern: shop.jobs, rights: [read]}
users:
- {name: worker, password: 'file:new.password', groups: [shop]}
";

/// A replica of the service, and the job that it runs.
struct Replica {
    stream: Downstream,
    client_id: String,
    transaction: String,
    job: QueueMessage,
}

impl Replica {
    /// Connects, and takes a job.
    async fn start(files: &SecurityFiles, node: &Server, number: usize, password: &str) -> Self {
        let (requests, receiver) = mpsc::channel(8);
        let request = with_token(&format!("worker:{password}"), ReceiverStream::new(receiver));
        let responses = files.connect(node, None).await.unwrap().api.queues_downstream(request).await.unwrap();

        let stream = Duplex::new(requests, responses.into_inner());
        let client_id = format!("pod-{number}");
        let mut replica = Self { stream, client_id, transaction: String::new(), job: QueueMessage::default() };
        replica.take().await;
        replica
    }

    async fn take(&mut self) {
        let request = QueuesDownstreamRequest { client_id: self.client_id.clone(), ..get("shop.jobs", 1, 50_000) };
        let mut response = self.stream.get(request).await;

        assert_eq!(response.messages.len(), 1, "{response:?}");
        self.transaction = response.transaction_id;
        self.job = response.messages.remove(0);
    }

    /// Checks that the job is still its own, acknowledges it, and returns its sequence.
    async fn finish(&mut self) -> u64 {
        let sequence = attributes(&self.job).sequence;
        assert_eq!(self.stream.active_offsets(&self.transaction).await, [sequence as i64]);

        self.stream.send(settle(QueuesDownstreamRequestType::AckAll, &self.transaction)).await;
        let status = settle(QueuesDownstreamRequestType::TransactionStatus, &self.transaction);
        assert!(self.stream.round_trip(status).await.transaction_complete);
        sequence
    }
}

#[tokio::test]
async fn three_replicas_work_through_an_apply_a_rotation_and_a_failover() {
    let files = SecurityFiles::create(&[]);
    let mut options = files.options(&["authentication.users=true"]);
    options.environment.insert("AUTHENTICATION_ADMIN_PASSWORD".to_owned(), "the-admins-password".to_owned());
    let mut cluster = Cluster::start_with(&options).await;

    let [old, new] = ["the-old-password", "the-new-password"];
    for (name, text) in [("old.password", old), ("new.password", new), ("before.yaml", BEFORE), ("after.yaml", AFTER)] {
        std::fs::write(files.path(name), text).unwrap();
    }
    let [ca, before, after] =
        ["ca.pem", "before.yaml", "after.yaml"].map(|name| files.path(name).display().to_string());
    let run = async |node: &Server, words: &[&str], input: &str| {
        printed(&shell::run(node, &[words, &["--ca", &ca, "--token", ADMIN]].concat(), input).await, 0)
    };

    let first = &cluster.nodes[0];
    run(first, &["cluster", "transfer", "c"], "").await;
    run(first, &["definitions", "apply", &before], "").await;
    run(first, &["queues", "send", "shop.jobs", "-", "--lines"], &"job\n".repeat(6)).await;
    let mut replicas = Vec::new();
    for (number, node) in cluster.nodes.iter().enumerate() {
        replicas.push(Replica::start(&files, node, number, old).await);
    }

    run(first, &["definitions", "apply", &after, "--prune", "--yes"], "").await;
    run(first, &["definitions", "diff", &after], "").await;
    let mut done = Vec::new();
    for (number, node) in cluster.nodes.iter().enumerate() {
        done.push(replicas[number].finish().await);
        replicas[number] = Replica::start(&files, node, number, new).await;
    }
    run(first, &["users", "retire-password", "worker", "--yes"], "").await;

    // The job of the leader's replica goes to another.
    cluster.nodes[2].kill();
    done.push(replicas[0].finish().await);
    done.push(replicas[1].finish().await);
    replicas[0].take().await;
    done.push(replicas[0].finish().await);

    assert_eq!(done, [1, 2, 3, 4, 5, 6]);
}

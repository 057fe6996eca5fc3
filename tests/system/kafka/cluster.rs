//! Guarantees: any node serves any request; and a leader change loses nothing, repeats nothing and causes no rebalance.

use std::collections::BTreeMap;

use kafka_protocol::messages::{
    ApiVersionsRequest, CreateTopicsRequest, FetchRequest, JoinGroupRequest, MetadataRequest,
};
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::wait_until;
use tokio::net::TcpSocket;

use super::compression::open_as;
use super::connection::{Connection, text};
use super::error_codes::{NOT_COORDINATOR, REBALANCE_IN_PROGRESS};
use super::raw::*;
use super::{KafkaCluster, scenarios};
use crate::cluster::health::make_leader;
use crate::cluster::out_of_service::is_refused;

#[tokio::test]
async fn a_follower_serves_every_request() {
    let KafkaCluster { cluster, addresses, .. } = &KafkaCluster::start(&[]).await;
    scenarios::run_all(&addresses[(cluster.leader().await + 1) % 3]).await;
}

/// Returns the sorted addresses of the brokers that a node lists, and that of the controller. `None` means that it has
/// closed the connection.
async fn brokers(address: &str) -> Option<(Vec<String>, String)> {
    let request = MetadataRequest::default().with_topics(Some(Vec::new()));
    let metadata = Connection::open(address).await.try_call(12, &request).await?;
    let mut all: Vec<_> = metadata.brokers.iter().map(|broker| format!("{}:{}", broker.host, broker.port)).collect();
    let controller = metadata.brokers.iter().position(|broker| broker.node_id == metadata.controller_id).unwrap();
    let controller = all[controller].clone();
    all.sort();
    Some((all, controller))
}

#[tokio::test]
async fn a_failover_keeps_producer_sequences_groups_and_waiting_fetches() {
    let KafkaCluster { cluster, addresses, .. } = &mut KafkaCluster::start(&[]).await;
    let leader = cluster.leader().await;
    let survivor = &addresses[(leader + 1) % 3];
    let mut sorted = addresses.to_vec();
    sorted.sort();
    let expected = Some((sorted, addresses[leader].clone()));
    wait_until("three brokers", WAIT_TIMEOUT, async || (brokers(survivor).await == expected).then_some(())).await;

    let mut before = with_topic(&addresses[leader], "orders", 2).await;
    let id = before.producer_id().await;
    let member = before.join_alone("billing", "orders", &[0, 1]).await;
    assert_eq!(before.produce("orders", 1, idempotent_batch(id, 0, 0, &["a", "b"])).await, Ok(0));
    assert_eq!(before.commit(&member, "orders", 1, 1).await, 0);
    let mut waiting = Connection::open(survivor).await;
    waiting.send(12, &fetch_request("orders", 1, 2)).await;
    // The producer cannot know whether this batch was stored.
    before.send(9, &produce_request("orders", 1, idempotent_batch(id, 0, 2, &["c"]))).await;
    cluster.nodes[leader].kill();

    let mut after = Connection::open(survivor).await;
    for (sequence, values) in [(0, &["a", "b"][..]), (2, &["c"]), (3, &["d"])] {
        let batch = idempotent_batch(id, 0, sequence, values);
        let offset =
            wait_until("a leader", WAIT_TIMEOUT, async || after.produce("orders", 1, batch.clone()).await.ok());
        assert_eq!(offset.await, i64::from(sequence));
    }
    assert_eq!(values(&after.fetch_until("orders", 1, 4).await), ["a", "b", "c", "d"]);
    assert_eq!(values(&fetched(&waiting.receive::<FetchRequest>(12).await).unwrap())[0], "c");
    after.wait_for_coordinator("billing").await;
    assert_eq!(after.call(4, &member.heartbeat()).await.error_code, 0);
    assert_eq!(after.committed("billing", "orders", 1).await, 1);
    assert_ne!(brokers(survivor).await.unwrap().1, addresses[leader]);
    let is_under_replicated = async || {
        let metadata = after.call(12, &metadata_request("orders")).await;
        let partition = metadata.topics[0].partitions.first()?;
        let counts = [&partition.replica_nodes, &partition.isr_nodes, &partition.offline_replicas].map(Vec::len);
        (counts == [3, 2, 1]).then_some(())
    };
    wait_until("an offline replica", WAIT_TIMEOUT, is_under_replicated).await;
}

/// Returns the port of each broker id that a node lists for this client software, if there are `count` of them.
async fn broker_ports(address: &str, software: &str, count: usize) -> Option<BTreeMap<i32, i32>> {
    let mut kafka = Connection::open(address).await;
    kafka.try_call(3, &ApiVersionsRequest::default().with_client_software_name(text(software))).await?;

    let brokers = kafka.try_call(12, &metadata_request("orders")).await?.brokers;
    let ports: BTreeMap<i32, i32> = brokers.iter().map(|broker| (broker.node_id.0, broker.port)).collect();
    (ports.len() == count).then_some(ports)
}

#[tokio::test]
async fn a_restored_cluster_lists_only_its_own_brokers() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup").display().to_string();
    let original = KafkaCluster::start(&[]).await;
    wait_until("three brokers", WAIT_TIMEOUT, async || broker_ports(&original.addresses[0], "tool", 3).await).await;
    original.cluster.wait_until_healthy().await;
    original.cluster.nodes[0].manage(&["backup", "save", &file]).await;

    let mut restored = KafkaCluster::prepare(&[]);
    let data = restored.cluster.nodes[0].data();
    printed(&kubemq(&["backup", "restore", &file, "--data", data.to_str().unwrap()]).await, 0);
    restored.cluster.start_all().await;

    // librdkafka is also told of removed brokers, and would connect to them.
    let list = async || broker_ports(&restored.addresses[0], "librdkafka", 3).await;
    let ports = wait_until("three brokers", WAIT_TIMEOUT, list).await;
    for port in ports.values() {
        assert!(restored.addresses.contains(&format!("127.0.0.1:{port}")), "{port} is not a port of this cluster");
    }
}

#[tokio::test]
async fn broker_ids_do_not_change_while_a_new_cluster_starts() {
    let KafkaCluster { cluster, addresses, .. } = &mut KafkaCluster::prepare(&[]);
    let watch = async |address: &str| {
        let mut ports = BTreeMap::new();
        let request = MetadataRequest::default().with_topics(Some(Vec::new()));
        let has_all = async || {
            let socket = TcpSocket::new_v4().unwrap().connect(address.parse().unwrap()).await.ok()?;
            for broker in Connection::over(socket).try_call(12, &request).await?.brokers {
                assert_eq!(*ports.entry(broker.node_id.0).or_insert(broker.port), broker.port);
            }
            (ports.len() == 3).then_some(())
        };
        wait_until("three brokers", WAIT_TIMEOUT, has_all).await;
        ports
    };

    let ((), first, second) = tokio::join!(cluster.start_all(), watch(&addresses[0]), watch(&addresses[1]));

    assert_eq!(first, second);
}

#[tokio::test]
async fn brokers_keep_their_ids_when_the_leader_is_removed() {
    let KafkaCluster { cluster, addresses, .. } = &KafkaCluster::start(&[]).await;
    let list = async |node: usize, software: &str, count: usize| broker_ports(&addresses[node], software, count).await;
    let mut before = wait_until("three brokers", WAIT_TIMEOUT, async || list(0, "tool", 3).await).await;
    let first = addresses.iter().position(|address| address.ends_with(&format!(":{}", before[&1]))).unwrap();
    let survivor = (first + 1) % 3;

    make_leader(cluster, first).await;
    cluster.nodes[survivor].manage(&["cluster", "remove", ["a", "b", "c"][first]]).await;

    let after = wait_until("two brokers", WAIT_TIMEOUT, async || list(survivor, "tool", 2).await).await;
    let with_removed = wait_until("the removed broker", WAIT_TIMEOUT, async || list(survivor, "librdkafka", 3).await);
    assert_eq!(with_removed.await, before);

    before.remove(&1);
    assert_eq!(after, before);
}

#[tokio::test]
async fn a_join_that_waits_during_a_failover_is_told_that_the_coordinator_has_moved() {
    let KafkaCluster { cluster, addresses, .. } = &mut KafkaCluster::start(&[]).await;
    let leader = cluster.leader().await;
    let survivor = &addresses[(leader + 1) % 3];
    let mut first = with_topic(survivor, "orders", 1).await;
    let member = first.join_alone("billing", "orders", &[0]).await;
    let mut second = Connection::open(survivor).await;
    second.send(3, &join_request("billing", "orders")).await;
    let is_rebalancing =
        async || (first.call(4, &member.heartbeat()).await.error_code == REBALANCE_IN_PROGRESS).then_some(());
    wait_until("the rebalance", WAIT_TIMEOUT, is_rebalancing).await;
    cluster.nodes[leader].kill();
    assert_eq!(second.receive::<JoinGroupRequest>(3).await.error_code, NOT_COORDINATOR);
}

#[tokio::test]
async fn a_node_without_a_majority_closes_its_connections_and_serves_again_later() {
    let shared = ["kafka.advertisedHost=balancer.example", "kafka.advertisedPort=9092"];
    let KafkaCluster { cluster, addresses, .. } = &mut KafkaCluster::start(&shared).await;
    let mut kafka = with_topic(&addresses[0], "orders", 1).await;
    assert_eq!(brokers(&addresses[0]).await.unwrap().0, ["balancer.example:9092"], "one broker for each address");
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    kafka.assert_closed().await;
    wait_until("the port to close", WAIT_TIMEOUT, async || is_refused(&addresses[0]).await.then_some(())).await;

    cluster.nodes[1].restart().await;
    cluster.nodes[0].wait_until_in_service().await;
    wait_until("the node to serve", WAIT_TIMEOUT, async || brokers(&addresses[0]).await).await;
}

#[tokio::test]
async fn only_the_producers_and_consumers_of_librdkafka_still_see_a_dead_broker() {
    let KafkaCluster { cluster, addresses, .. } = &mut KafkaCluster::start(&[]).await;
    let leader = cluster.leader().await;
    let survivor = &addresses[(leader + 1) % 3];
    let has_brokers = async |count: usize| brokers(survivor).await.filter(|(all, _)| all.len() == count);
    wait_until("three brokers", WAIT_TIMEOUT, async || has_brokers(3).await).await;
    Connection::open(survivor).await.create("orders", 1).await;

    cluster.nodes[leader].kill();
    wait_until("two brokers", WAIT_TIMEOUT, async || has_brokers(2).await).await;

    let for_tools = MetadataRequest::default().with_topics(Some(Vec::new()));
    for (software, expected) in [("librdkafka", 3), ("confluent-kafka-python", 3), ("kgo", 2)] {
        let mut kafka = open_as(software, survivor).await;

        assert_eq!(kafka.call(12, &metadata_request("orders")).await.brokers.len(), expected, "{software}");
        assert_eq!(kafka.call(12, &for_tools).await.brokers.len(), 2, "{software}");
    }
}

#[tokio::test]
async fn three_nodes_behind_one_address_are_three_replicas() {
    let shared = ["kafka.advertisedHost=balancer.example", "kafka.advertisedPort=9092"];
    let KafkaCluster { cluster, addresses, .. } = &mut KafkaCluster::start(&shared).await;
    cluster.wait_until_healthy().await;
    let leader = cluster.leader().await;
    let mut kafka = Connection::open(&addresses[leader]).await;

    let create = CreateTopicsRequest::default().with_topics(vec![new_topic("orders", 1).with_replication_factor(2)]);
    assert_eq!(kafka.call(7, &create).await.topics[0].replication_factor, 3);
    wait_for_replicas_in_sync(&mut kafka, 3).await;

    cluster.nodes[(leader + 1) % 3].kill();
    wait_for_replicas_in_sync(&mut kafka, 2).await;
}

async fn wait_for_replicas_in_sync(kafka: &mut Connection, count: usize) {
    let partition = wait_until("the replicas in sync", WAIT_TIMEOUT, async || {
        let mut metadata = kafka.call(12, &metadata_request("orders")).await;
        metadata.topics[0].partitions.pop().filter(|partition| partition.isr_nodes.len() == count)
    })
    .await;

    assert_eq!(Vec::from_iter(partition.replica_nodes.iter().map(|id| id.0)), [1, 1001, 1002]);
    assert_eq!([partition.isr_nodes, partition.offline_replicas].concat(), partition.replica_nodes);
}

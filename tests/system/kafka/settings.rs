//! The defaults of topics, and the addresses that clients learn.

use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{DescribeConfigsRequest, FindCoordinatorRequest, MetadataRequest};
use kubemq_tests::api::Api;
use kubemq_tests::cluster::Cluster;
use kubemq_tests::process::free_port;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Options, wait_until};

use super::compression::open_as;
use super::connection::{Connection, text};
use super::error_codes::MESSAGE_TOO_LARGE;
use super::raw::*;
use super::{address, start, with_kafka};

const TOPIC: i8 = 2;
const BROKER: i8 = 4;

async fn config_value(kafka: &mut Connection, resource_type: i8, name: &str, key: &str) -> String {
    let resource = DescribeConfigsResource::default().with_resource_type(resource_type).with_resource_name(text(name));
    let resource = resource.with_configuration_keys(Some(vec![text(key)]));

    let response = kafka.call(4, &DescribeConfigsRequest::default().with_resources(vec![resource])).await;
    response.results[0].configs[0].value.as_deref().unwrap().to_owned()
}

/// Returns the addresses that a port lists, or none while it does not serve.
async fn advertised(address: &str) -> Vec<String> {
    let request = MetadataRequest::default().with_topics(Some(Vec::new()));
    let metadata = Connection::open(address).await.try_call(12, &request).await.unwrap_or_default();

    metadata.brokers.iter().map(|broker| format!("{}:{}", broker.host, broker.port)).collect()
}

#[tokio::test]
async fn topics_get_the_configured_partitions_and_batch_size() {
    let server = start(&["kafka.defaultPartitions=3", "kafka.maxMessageBytes=1500000"]).await;
    let mut kafka = Connection::open(&address(&server)).await;
    assert_eq!(kafka.try_create(configured_topic("explicit", 1, &[("max.message.bytes", "1000")])).await, 0);
    assert_eq!(kafka.try_create(new_topic("created", -1)).await, 0);

    for (topic, partitions, max_bytes) in [("used", 3, "1500000"), ("created", 3, "1500000"), ("explicit", 1, "1000")] {
        assert_eq!(kafka.call(12, &metadata_request(topic)).await.topics[0].partitions.len(), partitions, "{topic}");
        assert_eq!(config_value(&mut kafka, TOPIC, topic, "max.message.bytes").await, max_bytes, "{topic}");
    }
    assert_eq!(config_value(&mut kafka, BROKER, "1", "num.partitions").await, "3");
    assert_eq!(config_value(&mut kafka, BROKER, "1", "message.max.bytes").await, "1500000");

    let sized = |bytes: usize| batch_of(&[&"x".repeat(bytes)]);
    assert_eq!(kafka.produce("used", 2, sized(1_400_000)).await, Ok(0));
    assert_eq!(kafka.produce("used", 2, sized(1_500_000)).await, Err(MESSAGE_TOO_LARGE));
    assert_eq!(kafka.produce("explicit", 0, sized(1000)).await, Err(MESSAGE_TOO_LARGE));
}

#[tokio::test]
async fn each_kafka_port_advertises_its_own_addresses() {
    let ports = [(); 3].map(|()| free_port());
    let options = |node: usize| {
        let port = format!("kafka.externalPort={}", ports[node].1);
        let published = format!("kafka.externalAdvertisedPort={}", 19092 + node);
        let options = with_kafka(Options::default(), &["kafka.advertisedHost=in.example", "kafka.advertisedPort=9092"]);
        with_kafka(options, &["kafka.externalAdvertisedHost=out.example", &port, &published])
    };
    let cluster = Cluster::start_each(options).await;
    let main = address(&cluster.nodes[0]);
    let external = format!("127.0.0.1:{}", ports[0].1);
    assert_eq!(cluster.nodes[0].ready().unwrap()["kafka_external_advertised"], "out.example:19092");

    let all = ["out.example:19092", "out.example:19093", "out.example:19094"];
    wait_until("three brokers", WAIT_TIMEOUT, async || (advertised(&external).await == all).then_some(())).await;
    assert_eq!(advertised(&main).await, ["in.example:9092"]);

    let mut outside = Connection::open(&external).await;
    let coordinator = outside.call(3, &FindCoordinatorRequest::default().with_key(text("billing"))).await;
    assert_eq!(coordinator.host.as_str(), "out.example");

    let mut inside = Connection::open(&main).await;
    outside.create("orders", 1).await;
    assert_eq!(outside.produce("orders", 0, batch_of(&["a"])).await, Ok(0));
    assert_eq!(values(&inside.fetch("orders", 0, 0).await.unwrap()), ["a"]);
}

#[tokio::test]
async fn java_clients_of_a_single_address_get_spare_brokers_that_lead_nothing() {
    let server = start(&["kafka.advertisedHost=balancer.example", "kafka.advertisedPort=9092"]).await;

    for (software, expected) in [("apache-kafka-java", &[1, 1001, 1002, 1003][..]), ("librdkafka", &[1])] {
        let mut kafka = open_as(software, &address(&server)).await;

        let metadata = kafka.call(12, &metadata_request("orders")).await;
        let ids: Vec<i32> = metadata.brokers.iter().map(|broker| broker.node_id.0).collect();
        assert_eq!(ids, expected);
        assert!(metadata.brokers.iter().all(|it| it.host.as_str() == "balancer.example" && it.port == 9092));

        let partition = &metadata.topics[0].partitions[0];
        assert_eq!((partition.leader_id.0, partition.replica_nodes.len()), (1, 1));

        let for_tools = kafka.call(12, &MetadataRequest::default().with_topics(Some(Vec::new()))).await;
        assert_eq!(for_tools.brokers.len(), 1);
    }
}

#[tokio::test]
async fn a_topic_setting_without_effect_is_reported() {
    let server = start(&[]).await;
    let mut kafka = Connection::open(&address(&server)).await;
    let settings = [
        ("remote.storage.enable", "true"),
        ("min.insync.replicas", "2"),
        ("retention.ms", "60000"),
        ("local.retention.ms", "-2"),
    ];
    assert_eq!(kafka.try_create(configured_topic("tiered", 1, &settings)).await, 0);

    let resource = DescribeConfigsResource::default().with_resource_type(2).with_resource_name(text("tiered"));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]).with_include_documentation(true);
    let described = kafka.call(4, &request).await.results.remove(0).configs;
    let note = |key: &str| described.iter().find(|config| config.name.as_str() == key).unwrap().documentation.clone();
    assert!(note("remote.storage.enable").unwrap().contains("no effect"));
    assert_eq!(note("retention.ms"), None);

    let is_listed = |overview: &serde_json::Value| overview["problems"].to_string().contains("topic_setting_ignored");
    let overview = Api::of(&server).get_when("/overview", is_listed).await;
    assert!(
        overview.to_string().contains("Topic tiered has settings without effect: remote.storage.enable."),
        "{overview}"
    );

    let log = server.log();
    let is_logged = |key: &str| log.lines().any(|line| line.contains("has no effect") && line.contains(key));
    assert_eq!(settings.map(|(key, _)| is_logged(key)), [true, true, false, false]);
}

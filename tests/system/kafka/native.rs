//! Guarantee: a topic is a channel of stored events, which native clients and operators see too.

use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::*;
use kafka_protocol::records::Record;
use kubemq_proto::kubemq::Event;
use kubemq_tests::api::Api;
use kubemq_tests::http::http_get;
use kubemq_tests::stored::{from_first, stored};
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Server, wait_until};
use serde_json::{Value, json};

use super::connection::{CLIENT_ID, Connection, text};
use super::error_codes::{INVALID_CONFIG, UNKNOWN_TOPIC_OR_PARTITION};
use super::raw::*;
use super::{KafkaCluster, address, start};

#[tokio::test]
async fn records_and_stored_events_are_the_same_through_any_node() {
    let KafkaCluster { cluster, addresses, .. } = &KafkaCluster::start(&[]).await;
    let mut first = Connection::open(&addresses[0]).await;
    assert_eq!(first.call(12, &metadata_request("orders")).await.topics[0].error_code, 0);
    for (offset, address) in (0..).zip(addresses) {
        let headers = [(text("region"), Some("eu".into()))].into();
        let record = Record { key: Some("k".into()), headers, timestamp: 1234, ..record(address) };
        assert_eq!(Connection::open(address).await.produce("orders", 0, batch(vec![record])).await, Ok(offset));
    }
    let client = Client::connect(&cluster.nodes[1].grpc()).await;
    let mut subscription = client.read(from_first("orders", "native")).await;
    for (sequence, address) in (1..).zip(addresses) {
        let event = subscription.next().await;
        assert_eq!((event.sequence, &event.body[..]), (sequence, address.as_bytes()));
        assert_eq!(["kafka.key", "kafka.timestamp_ms", "region"].map(|tag| &event.tags[tag]), ["k", "1234", "eu"]);
    }

    let tags = [("kafka.key", "native"), ("region", "us")].map(|(name, value)| (name.to_owned(), value.to_owned()));
    assert!(client.store_event(Event { tags: tags.into(), ..stored("orders", "back") }).await.sent);
    for address in addresses {
        let records = Connection::open(address).await.fetch("orders", 0, 3).await.unwrap();
        assert_eq!(values(&records), ["back"]);
        assert_eq!(records[0].key, Some("native".into()));
        assert_eq!(records[0].headers[&text::<kafka_protocol::protocol::StrBytes>("region")], Some("us".into()));
    }
}

fn open_connections(server: &Server) -> u64 {
    let (_, metrics) = http_get(&server.http(), "/metrics").unwrap();
    let line = metrics.lines().find(|line| line.starts_with("kubemq_connections") && line.contains("\"kafka\""));
    line.unwrap().rsplit(' ').next().unwrap().parse().unwrap()
}

#[tokio::test]
async fn operators_see_partitions_groups_clients_and_connections() {
    let server = start(&[]).await;
    let api = Api::of(&server);
    let mut kafka = with_topic(&address(&server), "orders", 2).await;
    kafka.produce("orders", 1, batch_of(&["a", "b", "c"])).await.unwrap();
    let member = kafka.join_alone("billing", "orders", &[0, 1]).await;
    assert_eq!(kafka.commit(&member, "orders", 1, 1).await, 0);

    let topic = api.get("/channels/events_store/orders/partitions").await;
    assert_eq!([0, 1].map(|partition| &topic["partitions"][partition]["endOffset"]), [0, 3]);
    let expected = json!({
        "name": "billing",
        "state": "Stable",
        "assignor": "range",
        "lag": 2,
        "members": [{"id": member.id.as_str(), "clientId": CLIENT_ID, "host": "127.0.0.1", "partitions": [0, 1]}],
        "offsets": [{"partition": 1, "offset": 1, "lag": 2}],
    });
    assert_eq!(topic["groups"], json!([expected]));
    assert_eq!(api.problem("GET", "/channels/events_store/none/partitions", &Value::Null).await.0, 404);
    api.get_when("/clients", |clients| clients.to_string().contains(CLIENT_ID)).await;

    // A client that leaves during a long fetch must not keep its connection until the fetch ends.
    assert_eq!(open_connections(&server), 1);
    kafka.send(12, &fetch_request("orders", 0, 0)).await;
    drop(kafka);
    wait_until("the connection to end", WAIT_TIMEOUT, async || (open_connections(&server) == 0).then_some(())).await;
}

#[tokio::test]
async fn the_settings_of_a_channel_show_the_retention_of_its_topic() {
    let server = start(&[]).await;
    let request =
        CreateTopicsRequest::default().with_topics(vec![configured_topic("orders", 2, &[("retention.ms", "3600000")])]);
    assert_eq!(Connection::open(&address(&server)).await.call(7, &request).await.topics[0].error_code, 0);
    for channel in ["orders", "orders~1"] {
        let settings = Api::of(&server).get(&format!("/channels/events_store/{channel}/settings")).await;
        let age = settings["items"].as_array().unwrap().iter().find(|item| item["name"] == "maxAge").unwrap();
        assert_eq!([&age["value"], &age["rule"]], ["1h", "topic configuration"], "{channel}");
    }
}

#[tokio::test]
async fn the_port_is_off_by_default() {
    assert_eq!(Server::start().await.ready().unwrap().get("kafka"), None);
}

#[tokio::test]
async fn settings_reach_the_clients_and_the_ready_line() {
    let settings = ["kafka.advertisedHost=kafka.example", "kafka.advertisedPort=19092", "kafka.autoCreateTopics=false"];
    let server = start(&settings).await;
    assert_eq!(server.ready().unwrap()["kafka_advertised"], "kafka.example:19092");
    let mut kafka = Connection::open(&address(&server)).await;
    let metadata = kafka.call(12, &metadata_request("orders")).await;
    let [broker] = &metadata.brokers[..] else { panic!("{metadata:?}") };
    assert_eq!(
        (broker.host.as_str(), broker.port, metadata.topics[0].error_code),
        ("kafka.example", 19092, UNKNOWN_TOPIC_OR_PARTITION)
    );

    let id = text(&broker.node_id.0.to_string());
    let resource = DescribeConfigsResource::default().with_resource_type(4).with_resource_name(id);
    let resource = resource.with_configuration_keys(Some(vec![text("auto.create.topics.enable")]));
    let response = kafka.call(4, &DescribeConfigsRequest::default().with_resources(vec![resource])).await;
    let config = &response.results[0].configs[0];
    assert_eq!((config.value.as_deref(), config.read_only), (Some("false"), true));
}

#[tokio::test]
async fn a_rejected_configuration_of_a_new_topic_is_logged_with_its_consequence() {
    let server = start(&[]).await;
    let mut kafka = Connection::open(&address(&server)).await;
    assert_eq!(
        kafka.try_create(configured_topic("users", 3, &[("confluent.tier.enable", "true")])).await,
        INVALID_CONFIG
    );
    let is_warning =
        |line: &str| ["users", "confluent.tier.enable", "the default retention"].iter().all(|part| line.contains(part));
    wait_until("the warning", WAIT_TIMEOUT, async || server.log().lines().any(is_warning).then_some(())).await;
}

#[tokio::test]
async fn asking_for_the_offsets_topic_does_not_create_it() {
    let server = start(&[]).await;
    let mut kafka = Connection::open(&address(&server)).await;
    for (topic, error_code) in [("orders", 0), ("__consumer_offsets", UNKNOWN_TOPIC_OR_PARTITION)] {
        let request = metadata_request(topic).with_allow_auto_topic_creation(true);
        assert_eq!(kafka.call(12, &request).await.topics[0].error_code, error_code, "{topic}");
    }
}

#[tokio::test]
async fn a_shutdown_ends_waiting_fetches_and_keeps_records_and_offsets() {
    let mut server = start(&[]).await;
    let mut kafka = with_topic(&address(&server), "orders", 2).await;
    kafka.produce("orders", 1, batch_of(&["kept"])).await.unwrap();
    assert_eq!(kafka.commit(&Member::outside("billing"), "orders", 1, 1).await, 0);
    kafka.send(12, &fetch_request("orders", 1, 1)).await;
    server.stop().await;
    assert!(!server.log().contains("grace period"), "{}", server.log());

    server.restart().await;
    let mut kafka = Connection::open(&address(&server)).await;
    assert_eq!(values(&kafka.fetch("orders", 1, 0).await.unwrap()), ["kept"]);
    assert_eq!(kafka.committed("billing", "orders", 1).await, 1);
}

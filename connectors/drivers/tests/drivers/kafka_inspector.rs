//! What `kubemq migrate kafka` reads from its source, against librdkafka's mock cluster.

use std::collections::BTreeSet;

use kubemq_drivers::inspect::{self, Group};
use kubemq_drivers::sources;
use rdkafka::mocking::{MockCluster, MockCoordinator};
use rdkafka::types::RDKafkaApiKey::OffsetFetch;
use rdkafka::types::RDKafkaRespErr::RD_KAFKA_RESP_ERR_NOT_COORDINATOR as NOT_COORDINATOR;

use crate::brokers::values;

#[tokio::test(flavor = "multi_thread")]
async fn offsets_are_read_after_their_coordinator_has_moved() {
    let cluster = MockCluster::new(2).unwrap();
    let move_to = |broker| cluster.coordinator(MockCoordinator::Group("billing".into()), broker).unwrap();
    move_to(1);

    let properties =
        vec![("brokers", cluster.bootstrap_servers()), ("topics", "a".into()), ("consumer_group", "g".into())];
    let inspector = inspect::connect(values(&sources::kafka::KIND, &properties)).await.unwrap();
    let group = Group { name: "billing".into(), is_active: false, uses_consumer_protocol: false };
    let topics = BTreeSet::from(["a".to_owned()]);
    inspector.commits(&group, &topics).await.unwrap();

    move_to(2);
    cluster.request_errors(OffsetFetch, &[NOT_COORDINATOR]);
    inspector.commits(&group, &topics).await.unwrap();

    cluster.request_errors(OffsetFetch, &[NOT_COORDINATOR; 3]);
    let failure = inspector.commits(&group, &topics).await.unwrap_err().to_string();
    assert!(failure.contains("the offsets of the group `billing`: NotCoordinator"), "{failure}");
}

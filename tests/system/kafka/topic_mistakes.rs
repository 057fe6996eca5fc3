//! Guarantee: a tool that does not know this broker's topic settings loses no records by its mistakes.

use kafka_protocol::messages::alter_configs_request::AlterConfigsResource;
use kafka_protocol::messages::{
    AlterConfigsRequest, IncrementalAlterConfigsRequest, incremental_alter_configs_request as incremental,
};

use super::connection::{Connection, text};
use super::error_codes::{INVALID_CONFIG, UNKNOWN_TOPIC_OR_PARTITION};
use super::keep_offsets::{create_mirror, delete};
use super::raw::{batch_of, configured_topic, metadata_request};
use super::{address, start};

const TOPIC_RESOURCE: i8 = 2;
const SET_KEY: i8 = 0;
const DELETE_KEY: i8 = 1;

#[tokio::test]
async fn a_topic_whose_configuration_was_rejected_is_not_created_with_the_defaults() {
    let server = start(&[]).await;
    let mut kafka = Connection::open(&address(&server)).await;
    let use_topic = async |kafka: &mut Connection| {
        kafka.call(12, &metadata_request("t").with_allow_auto_topic_creation(true)).await.topics[0].error_code
    };

    assert_eq!(kafka.try_create(configured_topic("t", 1, &[("vendor.key", "true")])).await, INVALID_CONFIG);
    assert_eq!(use_topic(&mut kafka).await, UNKNOWN_TOPIC_OR_PARTITION);

    kafka.create("t", 1).await;
    delete(&mut kafka, "t").await;
    assert_eq!(use_topic(&mut kafka).await, 0);
}

#[tokio::test]
async fn a_mirror_ends_only_when_it_is_set_to_false() {
    let server = start(&[]).await;
    let mut kafka = Connection::open(&address(&server)).await;
    create_mirror(&mut kafka, "t", 1).await;

    let everything = AlterConfigsResource::default().with_resource_type(TOPIC_RESOURCE).with_resource_name(text("t"));
    let replaced = kafka.call(2, &AlterConfigsRequest::default().with_resources(vec![everything])).await;
    assert_eq!(replaced.responses[0].error_code, INVALID_CONFIG);

    let mut change = async |operation: i8, value: Option<&str>| {
        let key = incremental::AlterableConfig::default().with_name(text("kubemq.mirror"));
        let topic = incremental::AlterConfigsResource::default()
            .with_resource_type(TOPIC_RESOURCE)
            .with_resource_name(text("t"))
            .with_configs(vec![key.with_config_operation(operation).with_value(value.map(text))]);

        kafka.call(1, &IncrementalAlterConfigsRequest::default().with_resources(vec![topic])).await.responses[0]
            .error_code
    };
    assert_eq!(change(DELETE_KEY, None).await, INVALID_CONFIG);
    assert_eq!(change(SET_KEY, Some("false")).await, 0);
    assert_eq!(kafka.produce("t", 0, batch_of(&["x"])).await, Ok(0));
}

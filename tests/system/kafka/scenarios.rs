//! Guarantee: requests get the responses that Apache Kafka gives. `apache.rs` runs the same scenarios against it.

use bytes::Bytes;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::offset_delete_request::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::Decodable as _;
use kafka_protocol::records::Record;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::wait_until;

use super::connection::{CLIENT_ID, Connection, text};
use super::error_codes::*;
use super::raw::*;

/// Declares a test of each scenario against one node, and a function that runs all of them against any address.
macro_rules! scenarios {
    ($($name:ident,)*) => {
        pub(super) async fn run_all(address: &str) {
            $(Box::pin($name(address)).await;)*
        }

        mod one_node {
            $(#[tokio::test]
            async fn $name() {
                let server = crate::kafka::start(&[]).await;
                Box::pin(super::$name(&crate::kafka::address(&server))).await;
            })*
        }
    };
}

scenarios! {
    a_newer_request_for_versions_gets_the_oldest_format,
    records_are_the_same_in_every_version,
    pipelined_requests_take_effect_and_are_answered_in_order,
    an_idempotent_batch_is_stored_once_and_in_sequence,
    a_fetch_waits_for_records_and_reports_wrong_offsets,
    offsets_are_found_by_time_inside_batches,
    bad_batches_are_rejected_and_store_nothing,
    topics_are_created_grown_trimmed_and_deleted,
    records_are_deleted_only_if_the_cleanup_policy_allows_it,
    topic_configuration_is_changed_and_takes_effect,
    a_second_member_causes_a_rebalance,
    a_static_member_returns_without_a_rebalance,
    groups_work_in_every_version,
    groups_and_their_offsets_are_listed_and_deleted,
    topics_are_fetched_and_deleted_by_id,
    one_request_covers_several_groups,
    the_greatest_timestamp_is_found,
}

async fn a_newer_request_for_versions_gets_the_oldest_format(address: &str) {
    let mut kafka = Connection::open(address).await;
    kafka.write_frame(&[0, 18, 0, 99, 0, 0, 0, 7, 0, 0, 0, 1, 1, 0]).await;
    let mut frame = kafka.read_frame().await.unwrap();
    assert_eq!(frame.split_to(4), [0, 0, 0, 7][..]);
    let response = ApiVersionsResponse::decode(&mut frame, 0).unwrap();
    assert_eq!(response.error_code, UNSUPPORTED_VERSION);
    assert!(response.api_keys.iter().any(|api| api.api_key == 18 && api.max_version >= 3));
    let request =
        ApiVersionsRequest::default().with_client_software_name(text("a")).with_client_software_version(text("1"));
    let versions = kafka.call(3, &request).await.api_keys;
    assert_eq!(
        versions.iter().find(|api| api.api_key == 0).unwrap().min_version,
        0,
        "librdkafka needs this to compress"
    );
}

async fn records_are_the_same_in_every_version(address: &str) {
    let mut kafka = with_topic(address, "versions", 2).await;
    let headers = [("z", Some(Bytes::from_static(b"\xff"))), ("kafka.key", Some("h".into())), ("a", None)];
    let headers = headers.into_iter().map(|(name, value)| (text(name), value)).collect();
    let sent = vec![
        Record { key: Some(Bytes::from_static(b"\0\xff")), headers, ..record("value") },
        Record { key: Some("tombstone".into()), value: None, ..record("") },
        Record { key: Some(Bytes::new()), ..record("") },
    ];
    for (version, offset) in (3..=9).zip((0..).step_by(3)) {
        let response = kafka.call(version, &produce_request("versions", 1, batch(sent.clone()))).await;
        assert_eq!(produced(&response), Ok(offset), "v{version}");
    }
    let contents = |it: &Record| (it.key.clone(), it.value.clone(), it.timestamp, Vec::from_iter(it.headers.clone()));
    for version in 4..=12 {
        let response = kafka.call(version, &fetch_request("versions", 1, 18)).await;
        let partition = &response.responses[0].partitions[0];
        assert_eq!((partition.high_watermark, partition.last_stable_offset), (21, 21), "v{version}");
        let records = fetched(&response).unwrap();
        assert_eq!(records.iter().map(|record| record.offset).collect::<Vec<_>>(), [18, 19, 20]);
        assert_eq!(Vec::from_iter(records.iter().map(contents)), Vec::from_iter(sent.iter().map(contents)));
    }
    for version in 1..=6 {
        let response = kafka.call(version, &list_offsets_request("versions", 1, LATEST)).await;
        assert_eq!(response.topics[0].partitions[0].offset, 21, "v{version}");
    }
    for version in 0..=12 {
        let response = kafka.call(version, &metadata_request("versions")).await;
        let partitions = &response.topics[0].partitions;
        assert_eq!(partitions.len(), 2, "v{version}");
        assert!(response.brokers.iter().any(|broker| broker.node_id == partitions[0].leader_id));
        let all = MetadataRequest::default().with_topics((version == 0).then(Vec::new));
        assert!(kafka.call(version, &all).await.topics.iter().any(|topic| topic.name == Some(text("versions"))));
    }
    let id = kafka.call(12, &metadata_request("versions")).await.topics[0].topic_id;
    let by_id = MetadataRequestTopic::default().with_topic_id(id).with_name(None);
    let response = kafka.call(12, &MetadataRequest::default().with_topics(Some(vec![by_id]))).await;
    assert_eq!(response.topics[0].name, Some(text("versions")));
}

async fn pipelined_requests_take_effect_and_are_answered_in_order(address: &str) {
    // More than the limit of requests in flight.
    const COUNT: i64 = 200;
    let mut kafka = with_topic(address, "pipelined", 1).await;
    for number in 0..COUNT {
        let request = produce_request("pipelined", 0, batch_of(&[&number.to_string()]));
        kafka.send(9, &request.with_acks(if number % 10 == 5 { 0 } else { -1 })).await;
    }
    kafka.send(6, &list_offsets_request("pipelined", 0, LATEST)).await;
    for number in 0..COUNT {
        match number % 10 {
            5 => kafka.skip_response(),
            _ => assert_eq!(produced(&kafka.receive::<ProduceRequest>(9).await), Ok(number)),
        }
    }
    assert_eq!(kafka.receive::<ListOffsetsRequest>(6).await.topics[0].partitions[0].offset, COUNT);
    let expected: Vec<String> = (0..COUNT).map(|number| number.to_string()).collect();
    assert_eq!(values(&kafka.fetch_until("pipelined", 0, expected.len()).await), expected);
}

async fn an_idempotent_batch_is_stored_once_and_in_sequence(address: &str) {
    let mut kafka = with_topic(address, "idempotent", 1).await;
    let id = kafka.producer_id().await;
    assert_ne!(kafka.producer_id().await, id);
    let rows: [(_, _, &[&str], _); 7] = [
        (0, 0, &["a", "b"], Ok(0)),
        (0, 2, &["c"], Ok(2)),
        (0, 0, &["a", "b"], Ok(0)),
        (0, 4, &["gap"], Err(OUT_OF_ORDER_SEQUENCE_NUMBER)),
        (1, 3, &["new epoch in the middle"], Err(OUT_OF_ORDER_SEQUENCE_NUMBER)),
        (1, 0, &["d"], Ok(3)),
        (0, 3, &["old epoch"], Err(INVALID_PRODUCER_EPOCH)),
    ];
    for (epoch, sequence, values, expected) in rows {
        let result = kafka.produce("idempotent", 0, idempotent_batch(id, epoch, sequence, values)).await;
        assert_eq!(result, expected, "{values:?}");
    }
    assert_eq!(values(&kafka.fetch_until("idempotent", 0, 4).await), ["a", "b", "c", "d"]);
}

async fn a_fetch_waits_for_records_and_reports_wrong_offsets(address: &str) {
    let mut producer = with_topic(address, "waiting", 1).await;
    let mut consumer = Connection::open(address).await;
    let empty = consumer.call(12, &fetch_request("waiting", 0, 0).with_max_wait_ms(10)).await;
    assert_eq!(fetched(&empty), Ok(Vec::new()));
    let mut one_byte = fetch_request("waiting", 0, 0).with_max_bytes(1);
    one_byte.topics[0].partitions[0].partition_max_bytes = 1;
    consumer.send(12, &one_byte).await;
    assert_eq!(producer.produce("waiting", 0, batch_of(&["larger than the limit"])).await, Ok(0));
    assert_eq!(values(&fetched(&consumer.receive::<FetchRequest>(12).await).unwrap()), ["larger than the limit"]);
    assert_eq!(consumer.fetch("waiting", 0, 5).await, Err(OFFSET_OUT_OF_RANGE));
    assert_eq!(consumer.fetch("waiting", 1, 0).await, Err(UNKNOWN_TOPIC_OR_PARTITION));
    assert_eq!(consumer.fetch("missing", 0, 0).await, Err(UNKNOWN_TOPIC_OR_PARTITION));
    let stale_session = fetch_request("waiting", 0, 0).with_session_id(77).with_session_epoch(3);
    assert_eq!(consumer.call(12, &stale_session).await.error_code, FETCH_SESSION_ID_NOT_FOUND);
}

async fn offsets_are_found_by_time_inside_batches(address: &str) {
    let mut kafka = with_topic(address, "times", 1).await;
    let start = record("").timestamp - 1000;
    let records = [10, 30, 20, 40].map(|time| Record { timestamp: start + time, ..record("x") });
    kafka.produce("times", 0, batch(records.to_vec())).await.unwrap();
    for (time, expected) in [(0, 0), (10, 0), (15, 1), (20, 1), (31, 3), (41, -1)] {
        assert_eq!(kafka.offset("times", 0, start + time).await, Ok(expected), "{time}");
    }
}

async fn bad_batches_are_rejected_and_store_nothing(address: &str) {
    let mut kafka = with_topic(address, "bad", 1).await;
    let mut flipped = batch_of(&["value"]).to_vec();
    *flipped.last_mut().unwrap() ^= 1;
    assert_eq!(kafka.produce("bad", 0, flipped.into()).await, Err(CORRUPT_MESSAGE));
    assert_eq!(kafka.produce("bad", 0, batch_of(&[&"x".repeat(1_600_000)])).await, Err(MESSAGE_TOO_LARGE));
    assert_eq!(kafka.produce("bad", 1, batch_of(&["x"])).await, Err(UNKNOWN_TOPIC_OR_PARTITION));
    assert_eq!(
        produced(&kafka.call(9, &produce_request("bad", 0, batch_of(&["x"])).with_acks(2)).await),
        Err(INVALID_REQUIRED_ACKS)
    );
    assert_eq!(kafka.offset("bad", 0, LATEST).await, Ok(0));
    // Without a response, only a closed connection can tell the producer.
    kafka.send(9, &produce_request("bad", 1, batch_of(&["x"])).with_acks(0)).await;
    kafka.assert_closed().await;
}

/// Waits until a topic has this many partitions; 0 means that it does not exist.
async fn wait_for_partitions(kafka: &mut Connection, topic: &str, count: usize) {
    let request = metadata_request(topic).with_allow_auto_topic_creation(false);
    let has_them = async || (kafka.call(12, &request).await.topics[0].partitions.len() == count).then_some(());
    wait_until("the partitions", WAIT_TIMEOUT, has_them).await;
}

async fn topics_are_created_grown_trimmed_and_deleted(address: &str) {
    let mut kafka = with_topic(address, "managed", 1).await;
    assert_eq!(kafka.try_create(new_topic("managed", 1)).await, TOPIC_ALREADY_EXISTS);
    assert_eq!(kafka.try_create(new_topic("with space", 1)).await, INVALID_TOPIC_EXCEPTION);
    assert_eq!(kafka.try_create(new_topic("none", 0)).await, INVALID_PARTITIONS);
    assert_eq!(kafka.try_create(new_topic("none", 1).with_replication_factor(0)).await, INVALID_REPLICATION_FACTOR);
    let dry_run = CreateTopicsRequest::default().with_topics(vec![new_topic("none", 2)]).with_validate_only(true);
    assert_eq!(kafka.call(2, &dry_run).await.topics[0].error_code, 0);
    let unknown = metadata_request("none").with_allow_auto_topic_creation(false);
    assert_eq!(kafka.call(12, &unknown).await.topics[0].error_code, UNKNOWN_TOPIC_OR_PARTITION);

    kafka.produce("managed", 0, batch_of(&["a", "b", "c"])).await.unwrap();
    for (count, expected) in [(3, 0), (2, INVALID_PARTITIONS)] {
        let topic =
            CreatePartitionsTopic::default().with_name(text("managed")).with_count(count).with_assignments(None);
        let request = CreatePartitionsRequest::default().with_topics(vec![topic]).with_timeout_ms(30_000);
        assert_eq!(kafka.call(3, &request).await.results[0].error_code, expected);
    }
    wait_for_partitions(&mut kafka, "managed", 3).await;
    assert_eq!(kafka.produce("managed", 0, batch_of(&["d"])).await, Ok(3));
    assert_eq!(values(&kafka.fetch_until("managed", 0, 4).await), ["a", "b", "c", "d"]);

    for (offset, expected) in [(2, (0, 2)), (9, (1, -1))] {
        let partitions = vec![DeleteRecordsPartition::default().with_offset(offset)];
        let topics = vec![DeleteRecordsTopic::default().with_name(text("managed")).with_partitions(partitions)];
        let response =
            kafka.call(2, &DeleteRecordsRequest::default().with_topics(topics).with_timeout_ms(30_000)).await;
        let trimmed = &response.topics[0].partitions[0];
        assert_eq!((trimmed.error_code, trimmed.low_watermark), expected);
    }
    assert_eq!(kafka.offset("managed", 0, EARLIEST).await, Ok(2));
    assert_eq!(kafka.fetch("managed", 0, 1).await, Err(OFFSET_OUT_OF_RANGE));

    let delete = DeleteTopicsRequest::default().with_topic_names(vec![text("managed")]).with_timeout_ms(30_000);
    assert_eq!(kafka.call(5, &delete).await.responses[0].error_code, 0);
    wait_for_partitions(&mut kafka, "managed", 0).await;
    assert_eq!(kafka.call(1, &delete).await.responses[0].error_code, UNKNOWN_TOPIC_OR_PARTITION);
}

async fn records_are_deleted_only_if_the_cleanup_policy_allows_it(address: &str) {
    let mut kafka = Connection::open(address).await;

    for (topic, policy, error_code, start) in
        [("table", "compact", POLICY_VIOLATION, 0), ("window", "compact,delete", 0, 1)]
    {
        assert_eq!(kafka.try_create(configured_topic(topic, 1, &[("cleanup.policy", policy)])).await, 0);
        wait_until("a leader", WAIT_TIMEOUT, async || kafka.offset(topic, 0, LATEST).await.ok()).await;
        kafka.produce(topic, 0, batch(vec![Record { key: Some("key".into()), ..record("value") }])).await.unwrap();

        let partitions = vec![DeleteRecordsPartition::default().with_offset(1)];
        let topics = vec![DeleteRecordsTopic::default().with_name(text(topic)).with_partitions(partitions)];
        let response =
            kafka.call(2, &DeleteRecordsRequest::default().with_topics(topics).with_timeout_ms(30_000)).await;

        assert_eq!(response.topics[0].partitions[0].error_code, error_code);
        assert_eq!(kafka.offset(topic, 0, EARLIEST).await, Ok(start));
    }
}

/// Waits until a key of the topic `configured` has a value, or else has its default.
async fn wait_for_config(kafka: &mut Connection, key: &str, value: Option<&str>) {
    let resource = DescribeConfigsResource::default().with_resource_type(2).with_resource_name(text("configured"));
    let request =
        DescribeConfigsRequest::default().with_resources(vec![resource.with_configuration_keys(Some(vec![text(key)]))]);
    wait_until(key, WAIT_TIMEOUT, async || {
        let response = kafka.call(4, &request).await;
        let [config] = &response.results[0].configs[..] else { return None };
        let explicit = config.value.as_deref().filter(|_| config.config_source == 1);
        (explicit == value).then_some(())
    })
    .await;
}

async fn topic_configuration_is_changed_and_takes_effect(address: &str) {
    let mut kafka = Connection::open(address).await;
    let with = |key: &str, value: &str| configured_topic("configured", 1, &[(key, value)]);
    assert_eq!(kafka.try_create(with("no.such.key", "1")).await, INVALID_CONFIG);
    assert_eq!(kafka.try_create(with("retention.ms", "soon")).await, INVALID_CONFIG);
    assert_eq!(kafka.try_create(with("retention.ms", "86400000")).await, 0);
    wait_for_config(&mut kafka, "retention.ms", Some("86400000")).await;

    let edit = incremental_alter_configs_request::AlterableConfig::default().with_name(text("max.message.bytes"));
    let resource = incremental_alter_configs_request::AlterConfigsResource::default().with_resource_type(2);
    let resource =
        resource.with_resource_name(text("configured")).with_configs(vec![edit.with_value(Some(text("200")))]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    assert_eq!(kafka.call(1, &request).await.responses[0].error_code, 0);
    wait_for_config(&mut kafka, "max.message.bytes", Some("200")).await;
    wait_for_config(&mut kafka, "retention.ms", Some("86400000")).await;
    let large = batch_of(&[&"x".repeat(200)]);
    let is_rejected =
        async || (kafka.produce("configured", 0, large.clone()).await == Err(MESSAGE_TOO_LARGE)).then_some(());
    wait_until("the limit", WAIT_TIMEOUT, is_rejected).await;

    let config = alter_configs_request::AlterableConfig::default().with_name(text("message.timestamp.type"));
    let resource = alter_configs_request::AlterConfigsResource::default().with_resource_type(2);
    let resource = resource.with_resource_name(text("configured"));
    let resource = resource.with_configs(vec![config.with_value(Some(text("LogAppendTime")))]);
    assert_eq!(
        kafka.call(2, &AlterConfigsRequest::default().with_resources(vec![resource])).await.responses[0].error_code,
        0
    );
    wait_for_config(&mut kafka, "retention.ms", None).await;
    let request = produce_request("configured", 0, batch(vec![Record { timestamp: 5, ..record("x") }]));
    wait_until("the log's time", WAIT_TIMEOUT, async || {
        (kafka.call(9, &request).await.responses[0].partition_responses[0].log_append_time_ms > 5).then_some(())
    })
    .await;
}

async fn a_second_member_causes_a_rebalance(address: &str) {
    let mut first = with_topic(address, "shared", 2).await;
    let mut second = Connection::open(address).await;
    let alone = first.join_alone("pair", "shared", &[0, 1]).await;
    assert_eq!(first.call(4, &alone.heartbeat()).await.error_code, 0);
    assert_eq!(first.commit(&alone, "shared", 1, 7).await, 0);
    assert_eq!(first.commit(&Member::outside("pair"), "shared", 1, 9).await, UNKNOWN_MEMBER_ID);

    let join = join_request("pair", "shared");
    assert_eq!(second.call(7, &join.clone().with_session_timeout_ms(10)).await.error_code, INVALID_SESSION_TIMEOUT);
    let rejected = second.call(7, &join).await;
    assert_eq!(rejected.error_code, MEMBER_ID_REQUIRED);
    second.send(7, &join.clone().with_member_id(rejected.member_id)).await;
    let is_rebalancing =
        async || (first.call(4, &alone.heartbeat()).await.error_code == REBALANCE_IN_PROGRESS).then_some(());
    wait_until("the rebalance", WAIT_TIMEOUT, is_rebalancing).await;
    let joined = first.call(7, &join.with_member_id(alone.id.clone())).await;
    assert_eq!((&joined.leader, joined.members.len()), (&alone.id, 2));
    assert_eq!(joined.members[0].metadata, consumer_bytes("shared", None));
    let leader = Member::of("pair", &joined);
    let follower = Member::of("pair", &second.receive::<JoinGroupRequest>(7).await);

    let [zero, one] = [0, 1].map(|partition| consumer_bytes("shared", Some(&[partition])));
    second.send(3, &follower.sync(&[])).await;
    assert_eq!(
        first.call(3, &leader.sync(&[(&leader, zero.clone()), (&follower, one.clone())])).await.assignment,
        zero
    );
    assert_eq!(second.receive::<SyncGroupRequest>(3).await.assignment, one);
    assert_eq!(first.commit(&alone, "shared", 1, 8).await, ILLEGAL_GENERATION);
    assert_eq!(second.committed("pair", "shared", 1).await, 7);
    assert_eq!(second.committed("pair", "shared", 0).await, -1);
}

async fn a_static_member_returns_without_a_rebalance(address: &str) {
    let mut kafka = with_topic(address, "static", 1).await;
    kafka.wait_for_coordinator("pets").await;
    let instance = Some(text("pod-0"));
    let join = join_request("pets", "static").with_group_instance_id(instance.clone());
    let before = Member::of("pets", &kafka.call(5, &join).await);
    let assignment = consumer_bytes("static", Some(&[0]));
    let sync = before.sync(&[(&before, assignment.clone())]).with_group_instance_id(instance.clone());
    assert_eq!(kafka.call(3, &sync).await.error_code, 0);

    let after = Member::of("pets", &kafka.call(5, &join).await);
    assert_eq!(after.generation, before.generation);
    assert_eq!(kafka.call(3, &after.sync(&[]).with_group_instance_id(instance.clone())).await.assignment, assignment);
    assert_eq!(
        kafka.call(4, &before.heartbeat().with_group_instance_id(instance.clone())).await.error_code,
        FENCED_INSTANCE_ID
    );
    let leaving = [instance, Some(text("unknown"))].map(|id| MemberIdentity::default().with_group_instance_id(id));
    let left =
        kafka.call(4, &LeaveGroupRequest::default().with_group_id(text("pets")).with_members(leaving.to_vec())).await;
    assert_eq!(left.members.iter().map(|member| member.error_code).collect::<Vec<_>>(), [0, UNKNOWN_MEMBER_ID]);
}

async fn groups_work_in_every_version(address: &str) {
    with_topic(address, "old", 1).await.wait_for_coordinator("any").await;
    let run = async |version: i16| {
        let mut kafka = Connection::open(address).await;
        let group = format!("version-{version}");
        let found = kafka.call(version.min(3), &FindCoordinatorRequest::default().with_key(text(&group))).await;
        assert_eq!((found.error_code, found.host.as_str()), (0, "127.0.0.1"));
        let mut joined = kafka.call(version, &join_request(&group, "old")).await;
        assert_eq!(joined.error_code, if version < 4 { 0 } else { 79 }, "v{version}");
        if version >= 4 {
            joined = kafka.call(version, &join_request(&group, "old").with_member_id(joined.member_id)).await;
        }
        let member = Member::of(&group, &joined);
        let mut sync = member.sync(&[(&member, consumer_bytes("old", Some(&[0])))]);
        if version >= 5 {
            sync = sync.with_protocol_type(Some(text("consumer"))).with_protocol_name(Some(text("range")));
        }
        assert_eq!(kafka.call(version.min(5), &sync).await.assignment, consumer_bytes("old", Some(&[0])));
        assert_eq!(kafka.call(version.min(4), &member.heartbeat()).await.error_code, 0);
        let committed = kafka.call((version + 1).max(2), &member.commit("old", 0, 3)).await;
        assert_eq!(committed.topics[0].partitions[0].error_code, 0);
        let offsets = kafka.call(version.max(1), &offset_fetch_request(&group, "old", 0)).await;
        let offset = &offsets.topics[0].partitions[0];
        assert_eq!((offset.committed_offset, offset.metadata.as_deref()), (3, Some("note")));
        let described =
            kafka.call(version.min(5), &DescribeGroupsRequest::default().with_groups(vec![text(&group)])).await;
        let described = &described.groups[0];
        assert_eq!((described.group_state.as_str(), described.protocol_data.as_str()), ("Stable", "range"));
        let client = &described.members[0];
        assert_eq!((client.client_id.as_str(), client.client_host.as_str()), (CLIENT_ID, "/127.0.0.1"));
        let leave = LeaveGroupRequest::default().with_group_id(text(&group)).with_member_id(member.id.clone());
        assert_eq!(kafka.call(version.min(2), &leave).await.error_code, 0);
        assert_eq!(kafka.call(version.min(2), &leave).await.error_code, UNKNOWN_MEMBER_ID);
    };
    futures_util::future::join_all((0..=7).map(run)).await;
}

async fn groups_and_their_offsets_are_listed_and_deleted(address: &str) {
    let mut kafka = with_topic(address, "listed", 2).await;
    let member = kafka.join_alone("busy", "listed", &[0, 1]).await;
    assert_eq!(kafka.commit(&member, "listed", 0, 0).await, 0);
    for partition in [0, 1] {
        assert_eq!(kafka.commit(&Member::outside("idle"), "listed", partition, 0).await, 0);
    }
    let empty = kafka.call(4, &ListGroupsRequest::default().with_states_filter(vec![text("Empty")])).await.groups;
    assert_eq!(["idle", "busy"].map(|name| empty.iter().any(|group| group.group_id.as_str() == name)), [true, false]);

    for (group, expected) in [("busy", GROUP_SUBSCRIBED_TO_TOPIC), ("idle", 0)] {
        let topic = OffsetDeleteRequestTopic::default().with_name(text("listed"));
        let topics = vec![topic.with_partitions(vec![OffsetDeleteRequestPartition::default()])];
        let response =
            kafka.call(0, &OffsetDeleteRequest::default().with_group_id(text(group)).with_topics(topics)).await;
        assert_eq!(response.topics[0].partitions[0].error_code, expected);
    }
    let all = kafka.call(7, &OffsetFetchRequest::default().with_group_id(text("idle")).with_topics(None)).await;
    assert_eq!(all.topics[0].partitions.iter().map(|offset| offset.partition_index).collect::<Vec<_>>(), [1]);

    for (group, expected) in [("busy", NON_EMPTY_GROUP), ("idle", 0), ("idle", GROUP_ID_NOT_FOUND)] {
        let response = kafka.call(2, &DeleteGroupsRequest::default().with_groups_names(vec![text(group)])).await;
        assert_eq!(response.results[0].error_code, expected, "{group}");
    }
    assert_eq!(kafka.committed("idle", "listed", 1).await, -1);
}

async fn topics_are_fetched_and_deleted_by_id(address: &str) {
    let mut kafka = with_topic(address, "by-id", 1).await;
    assert_eq!(produced(&kafka.call(11, &produce_request("by-id", 0, batch_of(&["a"]))).await), Ok(0));
    let id = kafka.call(12, &metadata_request("by-id")).await.topics[0].topic_id;

    let mut fetch = fetch_request("", 0, 0);
    fetch.topics[0].topic_id = id;
    for version in 13..=17 {
        let response = kafka.call(version, &fetch).await;
        assert_eq!(response.responses[0].topic_id, id);
        assert_eq!(values(&fetched(&response).unwrap()), ["a"], "v{version}");
    }

    let topic = delete_topics_request::DeleteTopicState::default().with_name(None).with_topic_id(id);
    let delete = DeleteTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(30_000);
    let deleted = kafka.call(6, &delete).await.responses.remove(0);
    assert_eq!((deleted.error_code, deleted.name, deleted.topic_id), (0, Some(text("by-id")), id));
    wait_for_partitions(&mut kafka, "by-id", 0).await;

    kafka.create("by-id", 1).await;
    assert_eq!(fetched(&kafka.call(17, &fetch).await), Err(UNKNOWN_TOPIC_ID));
    assert_eq!(kafka.call(6, &delete).await.responses[0].error_code, UNKNOWN_TOPIC_ID);
}

async fn one_request_covers_several_groups(address: &str) {
    let mut kafka = with_topic(address, "batched", 1).await;
    let names = ["left", "right"];
    for (group, offset) in names.into_iter().zip([3, 4]) {
        kafka.wait_for_coordinator(group).await;
        let response = kafka.call(9, &Member::outside(group).commit("batched", 0, offset)).await;
        assert_eq!(response.topics[0].partitions[0].error_code, 0);
    }

    let find = FindCoordinatorRequest::default().with_coordinator_keys(vec![text("left"), text("right")]);
    for version in 4..=6 {
        let found = kafka.call(version, &find).await.coordinators;
        assert_eq!(Vec::from_iter(found.iter().map(|it| it.key.as_str())), names);
        assert!(found.iter().all(|it| it.error_code == 0 && it.host.as_str() == "127.0.0.1"));
    }

    let group = |name: &str| {
        offset_fetch_request::OffsetFetchRequestGroup::default().with_group_id(text(name)).with_topics(None)
    };
    let fetch = OffsetFetchRequest::default().with_groups(names.map(group).to_vec());
    for version in 8..=9 {
        let groups = kafka.call(version, &fetch).await.groups;
        let offsets = groups.iter().map(|it| (it.group_id.as_str(), it.topics[0].partitions[0].committed_offset));
        assert_eq!(Vec::from_iter(offsets), [("left", 3), ("right", 4)]);
    }

    for (group_type, is_listed) in [("Classic", true), ("Consumer", false)] {
        let listed = kafka.call(5, &ListGroupsRequest::default().with_types_filter(vec![text(group_type)])).await;
        assert_eq!(listed.groups.iter().any(|it| it.group_id.as_str() == "left"), is_listed);
    }
}

async fn the_greatest_timestamp_is_found(address: &str) {
    let mut kafka = with_topic(address, "greatest", 2).await;
    let start = record("").timestamp - 1000;
    let records = [10, 40, 40, 20].map(|time| Record { timestamp: start + time, ..record("x") });
    kafka.produce("greatest", 0, batch(records.to_vec())).await.unwrap();

    // -4 and -5 ask for the first local and the last tiered offset.
    for (partition, query, expected) in
        [(0, -3, (1, start + 40)), (1, -3, (-1, -1)), (0, -4, (0, -1)), (0, -5, (-1, -1))]
    {
        let response = kafka.call(9, &list_offsets_request("greatest", partition, query)).await;
        let found = &response.topics[0].partitions[0];
        assert_eq!((found.error_code, (found.offset, found.timestamp)), (0, expected), "{partition} {query}");
    }
}

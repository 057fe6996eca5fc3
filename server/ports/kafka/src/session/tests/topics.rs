//! Metadata and the administration of topics.

use kubemq_broker::limits::MAX_PARTITIONS;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn metadata_creates_topics_only_on_request_and_hides_what_is_none() {
    let fixture = Fixture::new(2).await;
    fixture.store(event("a/b", "native", &[])).await.unwrap();
    let names = ["new", "a/b", "t~1", ".audit", "a..b", "c/d"].map(str::to_owned);
    let codes =
        async |create| fixture.kafka.metadata().topics(&names, create).await.into_iter().map(code).collect::<Vec<_>>();
    let invalid = Some(ErrorCode::InvalidTopic);
    assert_eq!(
        codes(false).await,
        [Some(ErrorCode::UnknownTopicOrPartition), None, invalid, invalid, invalid, invalid]
    );
    assert_eq!(codes(true).await, [None, None, invalid, invalid, invalid, invalid]);
    let all = fixture.kafka.metadata().all_topics().await.unwrap();
    assert_eq!(all.iter().map(|topic| (&*topic.name, topic.partitions)).collect::<Vec<_>>(), [("new", 1), ("t", 2)]);
    assert_eq!(fixture.kafka.metadata().topic_by_id(all[1].id).await.as_ref(), Ok(&all[1]));
    assert_eq!(code(fixture.kafka.metadata().topic_by_id(all[1].id + 1).await), Some(ErrorCode::UnknownTopicId));
    let own = Address { host: "here".to_owned(), port: 9092 };
    let cluster = fixture.kafka.metadata().cluster(&own);
    assert_eq!((cluster.id.is_empty(), cluster.brokers), (false, vec![Broker { id: 1, address: own }]));
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_can_be_created_once_after_a_native_client_has_subscribed_to_it() {
    let fixture = Fixture::new(1).await;
    let session = fixture.node.session();
    for (name, partitions) in [("one", 1), ("three", 3)] {
        let _subscription =
            session.stored_events().subscribe_stored(&subscriber(name, ""), Position::First).await.unwrap();
        fixture.create(name, partitions, &[("retention.ms", "-1")]).await.unwrap();
        assert_eq!(
            fixture.kafka.metadata().topics(&[name.to_owned()], false).await.remove(0).unwrap().partitions,
            partitions
        );
        assert!(fixture.kafka.config(name).unwrap().max_age().is_some());
        assert_eq!(code(fixture.create(name, partitions, &[]).await), Some(ErrorCode::TopicAlreadyExists));
    }
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_only_grow_and_up_to_their_limit() {
    let fixture = Fixture::new(2).await;
    let max = i32::from(MAX_PARTITIONS);
    fixture.store(event("taken~1", "native", &[])).await.unwrap();
    assert_eq!(code(fixture.create("t", 1, &[]).await), Some(ErrorCode::TopicAlreadyExists));
    assert_eq!(code(fixture.create("taken", 2, &[]).await), Some(ErrorCode::InvalidTopic));
    assert_eq!(code(fixture.create("u", 1, &[("no.such.key", "1")]).await), Some(ErrorCode::InvalidConfig));
    for count in [0, 1, 2, max + 1] {
        assert_eq!(
            code(fixture.kafka.admin().create_partitions("t", count, false).await),
            Some(ErrorCode::InvalidPartitions)
        );
    }
    assert_eq!(
        code(fixture.kafka.admin().create_partitions("u", 2, false).await),
        Some(ErrorCode::UnknownTopicOrPartition)
    );
    fixture.kafka.admin().create_partitions("t", max, true).await.unwrap();
    assert_eq!(code(fixture.fetch(2, 0).await), Some(ErrorCode::UnknownTopicOrPartition));
    fixture.kafka.admin().create_partitions("t", max, false).await.unwrap();
    assert_eq!(fixture.produce(batch(max - 1, &["last"])).await, Ok(0));
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_changes_of_a_configuration_are_all_kept() {
    let fixture = Fixture::with(options(), 1, &[("segment.ms", "5")]).await;
    let set = async |name: &str, value: &str, validate_only| {
        let changes = [(name.to_owned(), ConfigChange::Set(value.to_owned()))];
        fixture.kafka.admin().alter_topic_config("t", &changes, validate_only).await.unwrap();
    };
    tokio::join!(set("retention.ms", "-1", false), set("flush.ms", "7", false), set("segment.ms", "6", true));
    let explicit = async || {
        let entries =
            fixture.kafka.admin().topic_config("t").await.unwrap().into_iter().filter(|entry| entry.is_explicit);
        entries.map(|entry| (entry.name.to_owned(), entry.value)).collect::<Vec<_>>()
    };
    assert_eq!(explicit().await, pairs(&[("flush.ms", "7"), ("retention.ms", "-1"), ("segment.ms", "5")]));
    fixture.kafka.admin().replace_topic_config("t", &[], false).await.unwrap();
    assert_eq!((explicit().await, fixture.config("retention.ms").await), (Vec::new(), "604800000".to_owned()));
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_records_moves_the_start_of_one_partition() {
    let fixture = Fixture::new(1).await;
    fixture.produce(batch(0, &["a", "b"])).await.unwrap();
    fixture.kafka.admin().create_partitions("t", 2, false).await.unwrap();
    fixture.produce(batch(1, &["x"])).await.unwrap();
    fixture.produce(batch(0, &["c", "d"])).await.unwrap();
    assert_eq!(code(fixture.kafka.admin().delete_records(&at(0), 5).await), Some(ErrorCode::OffsetOutOfRange));
    for (before, first, contents) in
        [(1, 1, &["b", "c", "d"][..]), (0, 1, &["b", "c", "d"]), (3, 3, &["d"]), (-1, 4, &[])]
    {
        assert_eq!(fixture.kafka.admin().delete_records(&at(0), before).await, Ok(first));
        assert_eq!(fixture.contents(0).await, contents);
        assert_eq!(code(fixture.fetch(0, first - 1).await), Some(ErrorCode::OffsetOutOfRange));
    }
    assert_eq!(fixture.contents(1).await, ["x"]);
    fixture.node.stop().await;
}

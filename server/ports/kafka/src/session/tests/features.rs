//! Where Kafka clients meet the other features. Backups and offset resets are tested in `kubemq-management`.

use futures_util::FutureExt as _;
use kubemq_broker::{AUDIT_CHANNEL, Limits, Name, SubscriberKey};
use kubemq_gateway::inspect::lag;
use kubemq_gateway::{Caller, Identity};
use kubemq_policy::access::{self, Access, Matching};
use kubemq_policy::routing::Routing;
use kubemq_status::traffic::Side;
use serde_json::json;

use super::*;

fn bodies(events: &[Message]) -> Vec<&[u8]> {
    events.iter().map(|event| &event.body[..]).collect()
}

fn policy(records: &serde_json::Value) -> access::Policy {
    access::Policy::parse(&records.to_string(), Matching::Whole).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn native_events_are_partitioned_by_their_tags_and_read_in_commit_order() {
    let fixture = Fixture::new(4).await;
    // Kafka's Java client sends the key `abc` to partition 3 of 4.
    fixture.store(event("t", "a", &[("kafka.key", "abc")])).await.unwrap();
    fixture.produce(batch(1, &["b"])).await.unwrap();
    fixture.store(event("t", "c", &[("kafka.key", "abc"), ("kafka.partition", "5")])).await.unwrap();
    fixture.store(event("t", "d", &[])).await.unwrap();
    for (partition, expected) in [(0, &["d"][..]), (1, &["b", "c"]), (2, &[]), (3, &["a"])] {
        assert_eq!(fixture.contents(partition).await, expected);
    }
    assert_eq!(bodies(&fixture.receive("t", "", 4).await), [b"a", b"b", b"c", b"d"]);
    assert_eq!(bodies(&fixture.receive("t~1", "", 2).await), [b"b", b"c"]);
    assert_eq!(fixture.store(event("t~1", "e", &[])).await, Err(Error::IsPartition));
    assert_eq!(
        fixture.node.session().channel_admin().delete_channel("", Kind::EventsStore, "t~1").await,
        Err(Error::IsPartition)
    );
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dedup_and_filters_apply_only_to_native_clients() {
    let rules = vec![rule("t", &json!({"dedupBy": "tags.order", "filters": {"g": {"tags.order": "wanted"}}}))];
    let fixture = Fixture::with(Options { rules, ..options() }, 2, &[]).await;
    for partition in ["0", "1"] {
        fixture.store(event("t", "native", &[("order", "1"), ("kafka.partition", partition)])).await.unwrap();
    }
    let ordered =
        |order: &'static str| Record { headers: vec![("order".to_owned(), Some(order.into()))], ..record(order, 1) };
    let records = vec![ordered("1"), ordered("1"), ordered("wanted")];
    fixture.produce(ProduceBatch { records, ..batch(1, &[]) }).await.unwrap();
    assert_eq!(fixture.contents(0).await, ["native"]);
    let member = fixture.join("g").await;
    assert_eq!(fixture.contents(1).await, ["1", "1", "wanted"]);
    assert!(
        !fixture.kafka.service.is_new_warning("dedupBy", "t")
            && !fixture.kafka.service.is_new_warning("filters", "t g")
    );
    fixture.leave(member).await;
    for channel in ["t", "t~1"] {
        assert_eq!(bodies(&fixture.receive(channel, "g", 1).await), [b"wanted"], "{channel}");
    }
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_routed_copy_is_partitioned_and_a_partition_is_no_destination() {
    let fixture = Fixture::with(Options { routing: Routing::enabled(None), ..options() }, 2, &[]).await;
    let session = fixture.node.session();
    let route = async |route| {
        session.sender().route_event(Kind::EventsStore, event(route, "r", &[("kafka.partition", "1")])).await
    };
    assert!(route("other;events_store:t").await.unwrap().result.is_ok());
    assert_eq!(route("t;events_store:t~0").await.unwrap().result, Err(Error::IsPartition));
    assert_eq!([fixture.contents(0).await, fixture.contents(1).await], [&[][..], &["r"]]);
    let routed = ProduceBatch {
        to: TopicPartition { topic: "other;events_store:t".to_owned(), partition: 0 },
        ..batch(0, &["x"])
    };
    assert_eq!(code(fixture.produce(routed).await), Some(ErrorCode::UnknownTopicOrPartition));
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_has_native_or_kafka_members_and_hands_over_its_offset() {
    let fixture = Fixture::new(1).await;
    let session = fixture.node.session();
    fixture.produce(batch(0, &["a", "b", "c"])).await.unwrap();
    let native = session.stored_events().subscribe_stored(&subscriber("t", "g"), Position::Sequence(2)).await.unwrap();
    assert_eq!(
        code(fixture.kafka.groups().join_group(join_request("g")).await),
        Some(ErrorCode::InconsistentGroupProtocol)
    );
    assert_eq!(code(fixture.commit(&outside("g"), 0, 0).await), Some(ErrorCode::UnknownMemberId));
    drop(native);
    let member = fixture.join("g").await;
    assert_eq!(fixture.committed("g", 0).await, 1);
    let rejected = session.stored_events().subscribe_stored(&subscriber("t", "g"), Position::First).await;
    assert_eq!(rejected.err(), Some(Error::GroupHasKafkaMembers));
    fixture.commit(&member, 0, 2).await.unwrap();
    fixture.leave(member).await;
    assert_eq!(bodies(&fixture.receive("t", "g", 1).await), [b"c"]);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_the_channel_removes_all_of_the_topic() {
    let fixture = Fixture::with(options(), 2, &[("retention.ms", "-1")]).await;
    let numbered = || ProduceBatch { producer: Some(ProducerSequence::default()), ..batch(0, &["a"]) };
    fixture.produce(numbered()).await.unwrap();
    fixture.commit(&outside("g"), 0, 1).await.unwrap();
    fixture.node.session().channel_admin().delete_channel("", Kind::EventsStore, "t").await.unwrap();
    let unknown = Some(ErrorCode::UnknownTopicOrPartition);
    assert_eq!((code(fixture.produce(numbered()).await), code(fixture.fetch(0, 0).await)), (unknown, unknown));
    assert_eq!(fixture.kafka.metadata().topics(&["t".to_owned()], true).await.remove(0).unwrap().partitions, 1);
    fixture.produce(numbered()).await.unwrap();
    assert_eq!((fixture.contents(0).await.len(), fixture.committed("g", 0).await), (1, -1));
    assert_eq!(fixture.config("retention.ms").await, "604800000");
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_policy_decides_by_the_name_of_the_topic() {
    let fixture = Fixture::new(2).await;
    let access = Access::with_policy(policy(&json!([
        {"ClientID": "reader", "Channel": "t|new", "EventsStore": true, "Read": true},
        {"ClientID": "writer", "Channel": "t", "EventsStore": true, "Write": true},
        {"ClientID": "native", "Channel": "t~.*", "EventsStore": true, "Read": true},
    ])));
    let session = |client: &str| {
        fixture.node.gateway().session(Caller {
            identity: Identity::of(client),
            access: access.clone(),
            ..Caller::default()
        })
    };
    let [reader, writer, nobody] =
        ["reader", "writer", "native"].map(|client| fixture.service.session(&session(client), "ignored"));
    let denied = Some(ErrorCode::TopicAuthorizationFailed);
    let names = ["t".to_owned(), "new".to_owned()];
    assert_eq!(nobody.metadata().topics(&names, true).await.into_iter().map(code).collect::<Vec<_>>(), [denied; 2]);
    assert_eq!(
        reader.metadata().topics(&names, true).await.into_iter().map(code).collect::<Vec<_>>(),
        [None, Some(ErrorCode::UnknownTopicOrPartition)]
    );
    assert_eq!(
        (nobody.metadata().all_topics().await, writer.metadata().all_topics().await.unwrap().len()),
        (Ok(vec![]), 1)
    );
    assert_eq!(
        code(nobody.reader().list_offsets(&[(at(0), OffsetQuery::Latest)], Isolation::default()).await.remove(0)),
        denied
    );
    assert_eq!(code(nobody.admin().topic_config("t").await), denied);
    assert_eq!(code(reader.producer().produce(vec![batch(0, &["a"])]).await.await.remove(0)), denied);
    assert_eq!(
        code(
            reader
                .admin()
                .create_topic(&NewTopic { name: "new".to_owned(), partitions: 1, config: vec![] }, false)
                .await
        ),
        denied
    );
    assert_eq!(
        [code(reader.admin().delete_topic("t").await), code(reader.admin().create_partitions("t", 3, false).await)],
        [denied; 2]
    );
    assert_eq!(
        [
            code(reader.admin().delete_records(&at(0), 0).await),
            code(reader.admin().replace_topic_config("t", &[], false).await)
        ],
        [denied; 2]
    );
    assert!(writer.producer().produce(vec![batch(0, &["a"])]).await.await[0].is_ok());
    let request = fetch_request(&[(1, 0)], LONG_WAIT);
    assert_eq!(code(writer.reader().fetch(&request).await.partitions.next().unwrap()), denied);
    let partition = |client: &str| Subscriber { client: client.to_owned(), ..subscriber("t~1", "") };
    assert!(session("reader").stored_events().subscribe_stored(&partition("reader"), Position::First).await.is_ok());
    assert_eq!(
        session("native").stored_events().subscribe_stored(&partition("native"), Position::First).await.err(),
        Some(Error::AccessDenied)
    );

    let member = fixture.join("g").await;
    let group_denied = Some(ErrorCode::GroupAuthorizationFailed);
    assert_eq!(
        [
            code(writer.groups().join_group(join_request("other")).await),
            code(writer.groups().heartbeat(member.clone()).await)
        ],
        [group_denied; 2]
    );
    assert_eq!(
        [code(writer.groups().describe_group("g").await), code(writer.groups().leave_group("g", vec![]).await)],
        [group_denied; 2]
    );
    assert_eq!(reader.groups().heartbeat(member.clone()).await, Ok(()));
    fixture.commit(&member, 0, 1).await.unwrap();
    fixture.leave(member).await;
    let offsets = vec![CommittedOffset { at: at(0), ..CommittedOffset::default() }];
    assert_eq!(code(writer.offsets().commit_offsets(outside("g"), offsets).await.remove(0)), denied);
    assert_eq!(
        (code(writer.groups().delete_group("g").await), writer.groups().list_groups().await),
        (group_denied, Ok(vec![]))
    );
    assert_eq!(reader.groups().list_groups().await.unwrap().len(), 1);

    let mut waiting = Box::pin(reader.reader().fetch(&request));
    assert!(waiting.as_mut().now_or_never().is_none());
    access.replace(policy(&json!([{"ClientID": "writer", "Channel": "t", "EventsStore": true, "Write": true}])));
    assert_eq!(code(waiting.await.partitions.next().unwrap()), denied);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_join_needs_the_right_to_the_topics_of_a_generation_that_is_not_stored_yet() {
    let fixture = Fixture::new(1).await;
    let rules = json!([{"ClientID": "outsider", "Channel": "u", "EventsStore": true, "Read": true}]);
    let access = Access::with_policy(policy(&rules));
    let caller = Caller { identity: Identity::of("outsider"), access, ..Caller::default() };
    let outsider = fixture.service.session(&fixture.node.gateway().session(caller), "");
    fixture.kafka.groups().join_group(join_request("g")).await.unwrap();
    let request =
        |group: &str| JoinRequest { topics: vec!["u".to_owned()], requires_member_id: true, ..join_request(group) };
    assert_eq!(code(outsider.groups().join_group(request("g")).await), Some(ErrorCode::GroupAuthorizationFailed));
    assert_eq!(code(outsider.groups().join_group(request("own")).await), None);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscription_whose_channel_becomes_a_partition_needs_the_right_to_the_topic() {
    let fixture = Fixture::new(1).await;
    let rules = json!([{"ClientID": "native", "Channel": "t~.*", "EventsStore": true, "Read": true}]);
    let access = Access::with_policy(policy(&rules));
    let session =
        fixture.node.gateway().session(Caller { identity: Identity::of("native"), access, ..Caller::default() });
    let mut subscription =
        session.stored_events().subscribe_stored(&subscriber("t~1", ""), Position::First).await.unwrap();
    fixture.node.session().channel_admin().delete_channel("", Kind::EventsStore, "t~1").await.unwrap();
    fixture.kafka.admin().create_partitions("t", 2, false).await.unwrap();
    fixture.produce(batch(1, &["secret"])).await.unwrap();
    assert_eq!(poll_fn(|cx| subscription.poll_next(cx)).await.err(), Some(Error::AccessDenied));
    drop(subscription);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_are_audited_but_neither_commits_nor_automatic_creations() {
    let fixture = Fixture::new(2).await;
    let kafka = &fixture.kafka;
    kafka.metadata().topics(&["app-repartition".to_owned()], true).await;
    let mut repartitioned = batch(0, &["a"]);
    repartitioned.to.topic = "app-repartition".to_owned();
    let from = repartitioned.to.clone();
    fixture.produce(repartitioned).await.unwrap();
    assert_eq!(kafka.admin().delete_records(&from, -1).await, Ok(1));
    fixture.commit(&outside("g"), 0, 0).await.unwrap();
    assert!(fixture.create("t", 1, &[]).await.is_err());
    kafka.admin().create_partitions("t", 3, false).await.unwrap();
    kafka.admin().replace_topic_config("t", &pairs(&[("retention.ms", "-1")]), false).await.unwrap();
    kafka.admin().delete_records(&at(0), -1).await.unwrap();
    fixture.produce(batch(1, &["a"])).await.unwrap();
    kafka.admin().delete_records(&at(1), -1).await.unwrap();
    kafka.offsets().delete_offsets("g", &[at(0)]).await.unwrap();
    kafka.groups().delete_group("g").await.unwrap();
    kafka.admin().delete_topic("t").await.unwrap();
    let expected = [
        "topic.create",
        "topic.partitions",
        "topic.configure",
        "topic.trim",
        "subscriber.delete",
        "group.delete",
        "channel.delete",
    ];
    assert_eq!(kafka.read(|state| state.audit_trail().unwrap().waiting()), expected.len() as u64);
    let records = fixture.receive(AUDIT_CHANNEL, "", expected.len()).await;
    assert_eq!(records.iter().map(|record| &*record.tags["action"]).collect::<Vec<_>>(), expected);
    assert!(records.iter().all(|record| record.tags["actor"] == "test"));
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn operators_see_records_once_and_kafka_clients_with_their_groups() {
    let fixture = Fixture::new(2).await;
    let gateway = fixture.node.gateway();
    let client =
        fixture.service.session(&gateway.session(Caller { identity: Identity::of("app"), ..Caller::default() }), "");
    let numbered = || ProduceBatch { producer: Some(ProducerSequence::default()), ..batch(1, &["a", "b", "c"]) };
    assert!(client.producer().produce(vec![numbered(), numbered()]).await.await.iter().all(Result::is_ok));
    client.reader().fetch(&fetch_request(&[(1, 1)], Duration::ZERO)).await.partitions.for_each(drop);
    let traffic = gateway.traffic().snapshot(|_, _| true);
    let counts: Vec<_> =
        traffic.iter().map(|((_, side, channel, _), counts)| (*side, &**channel, counts.messages)).collect();
    assert_eq!(counts, [(Side::Send, "t", 3), (Side::Receive, "t", 2)]);
    let report = gateway.inspector().report(true).clients.remove(0);
    assert!(report.client == "app" && report.channels[0].sends && report.channels[0].receives);
    let session = fixture.node.session();
    let listed = session.channel_admin().channels("", Kind::EventsStore, |_| true).await.unwrap().stored;
    assert_eq!(listed.iter().map(|channel| (&*channel.name, channel.totals.sent)).collect::<Vec<_>>(), [("t", 3)]);
    let member = fixture.join("g").await;
    fixture.commit(&member, 1, 2).await.unwrap();
    let TopicOverview { partitions, groups } = fixture.overview().await;
    assert_eq!(
        (partitions[1].end_offset, &groups[0].offsets[..], groups[0].group.members.len()),
        (3, &[None, Some(2)][..], 1)
    );
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lag_of_a_group_covers_all_partitions_and_what_the_topic_held_before_it_grew() {
    let fixture = Fixture::new(1).await;
    fixture.produce(batch(0, &["a", "b", "c"])).await.unwrap();
    fixture.commit(&outside("g"), 0, 1).await.unwrap();
    fixture.kafka.admin().create_partitions("t", 3, false).await.unwrap();
    fixture.produce(batch(1, &["d", "e"])).await.unwrap();
    fixture.produce(batch(2, &["f"])).await.unwrap();
    fixture.commit(&outside("g"), 1, 1).await.unwrap();
    let listed = fixture.node.session().channel_admin().channels("", Kind::EventsStore, |_| true).await.unwrap().stored;
    let lags: Vec<_> = listed[0].subscriber_lags.iter().map(|it| (it.name.as_str(), it.lag)).collect();
    assert_eq!(lags, [("g", 3)]);
    let backlog = |name: &str| {
        let group = SubscriberKey::group(&Name::new(name).unwrap());
        fixture.kafka.read(|state| lag::backlog(state, state.kafka().topic("t").unwrap(), Some(&group)))
    };
    assert_eq!(backlog("g"), 4, "a partition without an offset counts in full");
    assert_eq!(backlog("other"), 6);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_count_as_channels_and_topics_are_never_idle() {
    let state = Limits { channels: 4, ..Limits::default() };
    let fixture = Fixture::with(Options { state, ..options() }, 2, &[]).await;
    assert_eq!(code(fixture.create("u", 2, &[]).await), Some(ErrorCode::PolicyViolation));
    fixture.store(event("implicit", "a", &[])).await.unwrap();
    assert_eq!(
        code(fixture.kafka.metadata().topics(&["u".to_owned()], true).await.remove(0)),
        Some(ErrorCode::PolicyViolation)
    );
    let is_explicit = || fixture.kafka.read(|state| state.kafka().topic("implicit").unwrap().is_explicit());
    assert!(!is_explicit());
    let to = TopicPartition { topic: "implicit".to_owned(), partition: 0 };
    fixture.produce(ProduceBatch { to, ..batch(0, &["b"]) }).await.unwrap();
    assert!(is_explicit());
    fixture.node.stop().await;
}

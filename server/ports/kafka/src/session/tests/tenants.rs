//! What the clients of one topic can do to other clients.

use futures_util::future::join_all;
use kubemq_broker::AUDIT_CHANNEL;
use kubemq_broker::limits::MAX_GROUPS;
use kubemq_gateway::{Caller, Identity};
use kubemq_policy::access::{Access, Matching, Policy};
use serde_json::json;

use super::*;

const TOPIC_DENIED: Option<ErrorCode> = Some(ErrorCode::TopicAuthorizationFailed);
const GROUP_DENIED: Option<ErrorCode> = Some(ErrorCode::GroupAuthorizationFailed);

/// Returns a client with one permission, `Read` or `Write`, on the topics that match.
pub(super) fn client(fixture: &Fixture, permission: &str, topics: &str) -> KafkaSession {
    named_client(fixture, "app", permission, topics)
}

pub(super) fn named_client(fixture: &Fixture, name: &str, permission: &str, topics: &str) -> KafkaSession {
    let records = json!([{"ClientID": name, "Channel": topics, "EventsStore": true, permission: true}]);
    let access = Access::with_policy(Policy::parse(&records.to_string(), Matching::Whole).unwrap());

    fixture.service.session(
        &fixture.node.gateway().session(Caller { identity: Identity::of(name), access, ..Caller::default() }),
        "",
    )
}

/// Commits offset 2 in partition 0, and returns the error.
async fn try_commit(kafka: &KafkaSession, by: Membership, topic: &str, metadata_bytes: usize) -> Option<ErrorCode> {
    let at = TopicPartition { topic: topic.to_owned(), partition: 0 };
    let offset = CommittedOffset { at, offset: 2, metadata: "m".repeat(metadata_bytes) };

    code(kafka.offsets().commit_offsets(by, vec![offset]).await.remove(0))
}

/// Gives the native group `g` an offset at the start of a topic.
async fn add_native_offset(fixture: &Fixture, topic: &str) {
    use kubemq_broker::{Name, Operation, Start, SubscriberKey};

    let subscriber = SubscriberKey::group(&Name::new("g").unwrap());
    let open = Operation::OpenCursor { channel: Name::new(topic).unwrap(), subscriber, start: Start::First };
    fixture.node.gateway().proposer().submit(vec![open.to_bytes()]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn resetting_a_native_group_needs_write_and_is_audited() {
    let fixture = Fixture::new(1).await;
    let reader = client(&fixture, "Read", "t");
    add_native_offset(&fixture, "t").await;

    assert_eq!(try_commit(&reader, outside("g"), "t", 0).await, TOPIC_DENIED);
    assert_eq!(try_commit(&reader, outside("own"), "t", 0).await, None);
    assert_eq!(fixture.committed("g", 0).await, 0);

    assert_eq!(try_commit(&fixture.kafka, outside("g"), "t", 0).await, None);
    assert_eq!(fixture.committed("g", 0).await, 2);
    assert_eq!(fixture.kafka.read(|state| state.audit_trail().unwrap().waiting()), 2);
    assert_eq!(&*fixture.receive(AUDIT_CHANNEL, "", 2).await[1].tags["action"], "subscriber.reset");
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_takes_over_native_offsets_only_in_the_topics_of_its_group() {
    let fixture = Fixture::new(1).await;
    let reader = client(&fixture, "Read", "t|u");
    add_native_offset(&fixture, "t").await;
    add_native_offset(&fixture, "u").await;
    let member = fixture.join("g").await;

    assert_eq!(try_commit(&reader, member.clone(), "t", 0).await, None);
    assert_eq!(try_commit(&reader, member.clone(), "u", 0).await, TOPIC_DENIED);

    let session = fixture.node.session();
    let native = session.stored_events().subscribe_stored(&subscriber("u", "g"), Position::First).await.unwrap();
    assert_eq!(try_commit(&fixture.kafka, member, "u", 0).await, Some(ErrorCode::UnknownMemberId));
    drop(native);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_group_belongs_to_the_readers_of_its_offsets() {
    let fixture = Fixture::new(1).await;
    fixture.create("u", 1, &[]).await.unwrap();
    let owner = client(&fixture, "Read", "t");
    let other = named_client(&fixture, "other", "Read", "u");
    let join =
        |topic: &str| JoinRequest { topics: vec![topic.to_owned()], requires_member_id: true, ..join_request("g") };
    assert_eq!(try_commit(&owner, outside("g"), "t", 0).await, None);

    assert_eq!(code(other.groups().join_group(join("u")).await), GROUP_DENIED);
    assert_eq!(code(other.groups().describe_group("g").await), GROUP_DENIED);
    assert_eq!(try_commit(&other, outside("g"), "u", 0).await, GROUP_DENIED);

    assert_eq!(code(owner.groups().join_group(join("t")).await), None);
    fixture.node.stop().await;
}

/// Starts to join the group `g` for one topic, and returns the error.
async fn try_join(kafka: &KafkaSession, topic: &str) -> Option<ErrorCode> {
    let request = JoinRequest { topics: vec![topic.to_owned()], requires_member_id: true, ..join_request("g") };

    code(kafka.groups().join_group(request).await)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_topic_keeps_only_other_clients_out_of_a_group() {
    let mut fixture = Fixture::new(1).await;
    fixture.create("legacy", 1, &[]).await.unwrap();
    fixture.create("new", 1, &[]).await.unwrap();
    assert_eq!(try_commit(&fixture.kafka, outside("g"), "legacy", 0).await, None);
    assert_eq!(try_commit(&fixture.kafka, outside("g"), "t", 0).await, None);

    // The offsets are older than the policy, and the service commits none.
    fixture.kafka = named_client(&fixture, "billing", "Read", "t|legacy");
    fixture.leave(fixture.join("g").await).await;

    let other = named_client(&fixture, "shop", "Read", "t|new");
    assert_eq!(try_commit(&other, outside("g"), "t", 0).await, None);
    assert_eq!(try_join(&other, "t").await, GROUP_DENIED);
    assert_eq!(try_commit(&other, outside("g"), "new", 0).await, GROUP_DENIED);
    assert!(other.groups().list_groups().await.unwrap().is_empty());

    let billing = named_client(&fixture, "billing", "Read", "t|new");
    assert_eq!(try_join(&billing, "t").await, None);
    assert_eq!(try_commit(&billing, outside("g"), "new", 0).await, None);
    assert_eq!(billing.groups().list_groups().await.unwrap().len(), 1);

    assert_eq!(try_join(&billing, "legacy").await, GROUP_DENIED);
    assert_eq!(try_commit(&billing, outside("g"), "legacy", 0).await, TOPIC_DENIED);
    assert_eq!(code(billing.groups().delete_group("g").await), GROUP_DENIED);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_earlier_reader_has_no_claim_on_a_group_that_another_team_took_over() {
    let fixture = Fixture::new(1).await;
    fixture.create("payroll", 1, &[]).await.unwrap();
    let before = named_client(&fixture, "shop", "Read", "t");
    let after = named_client(&fixture, "shop", "Read", "u");
    let billing = named_client(&fixture, "billing", "Read", "t|payroll");

    assert_eq!(try_commit(&before, outside("g"), "t", 0).await, None);
    assert_eq!(try_join(&after, "u").await, None, "the group's only client may move to another topic");

    assert_eq!(try_commit(&billing, outside("g"), "t", 0).await, None);
    assert_eq!(try_join(&after, "u").await, GROUP_DENIED);

    assert_eq!(try_commit(&billing, outside("g"), "payroll", 0).await, None);
    assert_eq!(try_join(&before, "t").await, GROUP_DENIED);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn producer_ids_searches_and_groups_without_topics_need_a_permission() {
    let fixture = Fixture::new(1).await;
    let reader = client(&fixture, "Read", "t");
    let writer = client(&fixture, "Write", "t");

    assert_eq!(code(reader.producer().new_producer_id().await), Some(ErrorCode::ClusterAuthorizationFailed));
    assert_eq!(code(writer.producer().new_producer_id().await), None);

    let search = [(at(0), OffsetQuery::Time(1))];
    assert_eq!(code(writer.reader().list_offsets(&search, Isolation::default()).await.remove(0)), TOPIC_DENIED);
    assert_eq!(code(reader.reader().list_offsets(&search, Isolation::default()).await.remove(0)), None);

    let join = || JoinRequest { topics: Vec::new(), requires_member_id: true, ..join_request("workers") };
    assert_eq!(code(writer.groups().join_group(join()).await), GROUP_DENIED);
    assert_eq!(code(reader.groups().join_group(join()).await), None);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commits_stop_neither_sends_nor_the_groups_of_other_topics() {
    let fixture = Fixture::with(Options { index_bytes: 1 << 20, ..options() }, 1, &[]).await;
    fixture.create("u", 1, &[]).await.unwrap();
    let kafka = &fixture.kafka;
    let commit_all =
        |bytes: usize| join_all((0..300).map(move |group| try_commit(kafka, outside(&format!("{group}")), "t", bytes)));
    assert!(commit_all(0).await.iter().all(Option::is_none));

    let grown = commit_all(4000).await;
    assert!(grown.contains(&None) && grown.contains(&Some(ErrorCode::OffsetMetadataTooLarge)));
    let usage = fixture.service.usage().offset_bytes;
    assert!(usage.used <= usage.limit / 2, "{usage:?}");

    fixture.produce(batch(0, &["a"])).await.unwrap();
    assert_eq!(try_commit(kafka, outside("other"), "u", 4000).await, None);

    assert!(commit_all(0).await.iter().all(Option::is_none));
    assert_eq!(try_commit(kafka, outside("new"), "t", 4000).await, None, "the space is free again");
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn throwaway_groups_do_not_lock_out_a_new_group() {
    let fixture = Fixture::new(1).await;
    for first in (0..MAX_GROUPS).step_by(500) {
        let commits = (first..first + 500).map(|job| try_commit(&fixture.kafka, outside(&job.to_string()), "t", 0));
        assert!(join_all(commits).await.iter().all(Option::is_none));
    }

    let member = fixture.join("new").await;
    fixture.commit(&member, 0, 1).await.unwrap();

    let usage = fixture.service.usage();
    assert_eq!((usage.active.used, usage.stored.used), (1, MAX_GROUPS as u64 + 1));
    assert_eq!(fixture.committed("0", 0).await, 2);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn producers_are_described_to_the_clients_that_may_see_the_topic() {
    let fixture = Fixture::new(1).await;

    for (permission, topic, expected) in [("Read", "t", None), ("Write", "t", None), ("Write", "other", TOPIC_DENIED)] {
        let kafka = client(&fixture, permission, topic);
        assert_eq!(code(kafka.transactions().describe_producers(&[at(0)]).await.remove(0)), expected);
    }
    fixture.node.stop().await;
}

//! Groups and their offsets.

use kubemq_broker::limits::MAX_COMMIT_METADATA_BYTES;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_group_and_its_offsets_survive_a_restart_without_a_rebalance() {
    let disk = MemoryDisk::default();
    let fixture = Fixture::open(options(), &disk).await;
    fixture.create("t", 2, &[]).await.unwrap();
    let member = fixture.join("g").await;
    fixture.commit(&member, 1, 7).await.unwrap();
    let before = fixture.kafka.groups().describe_group("g").await.unwrap();
    fixture.node.raft().snapshot().await.unwrap();
    fixture.node.stop().await;

    let fixture = Fixture::open(options(), &disk).await;
    assert_eq!(fixture.kafka.groups().heartbeat(member.clone()).await, Ok(()));
    assert_eq!((before.phase, &*before.members[0].client_id), (GroupPhase::Stable, "test"));
    assert_eq!(fixture.kafka.groups().describe_group("g").await, Ok(before));
    let expected = CommittedOffset { at: at(1), offset: 7, metadata: "m".to_owned() };
    assert_eq!(
        (fixture.kafka.offsets().all_committed_offsets("g").await, fixture.committed("g", 0).await),
        (Ok(vec![expected]), -1)
    );
    let stale = Membership { generation: member.generation - 1, ..member };
    assert_eq!(code(fixture.commit(&stale, 1, 0).await), Some(ErrorCode::IllegalGeneration));
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_coordinator_that_is_fenced_starts_again_and_the_commit_succeeds() {
    let fixture = Fixture::new(1).await;
    let member = fixture.join("g").await;
    let epoch = fixture.kafka.read(|state| state.kafka().groups().epoch()) + 1;
    let begin = kubemq_broker::Operation::from(kubemq_broker::KafkaOperation::NewCoordinator { epoch });
    assert_eq!(fixture.node.gateway().proposer().submit(vec![begin.to_bytes()]).await, Ok(vec![Outcome::Recorded]));
    assert_eq!((fixture.commit(&member, 0, 3).await, fixture.committed("g", 0).await), (Ok(()), 3));
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_offset_of_a_commit_has_its_own_result() {
    let fixture = Fixture::new(2).await;
    let offset = |partition, bytes| CommittedOffset { at: at(partition), offset: 1, metadata: "m".repeat(bytes) };
    let offsets = vec![offset(2, 0), offset(0, MAX_COMMIT_METADATA_BYTES), offset(1, MAX_COMMIT_METADATA_BYTES + 1)];
    let codes: Vec<_> =
        fixture.kafka.offsets().commit_offsets(outside("g"), offsets).await.into_iter().map(code).collect();
    assert_eq!(codes, [Some(ErrorCode::UnknownTopicOrPartition), None, Some(ErrorCode::OffsetMetadataTooLarge)]);
    assert_eq!([fixture.committed("g", 0).await, fixture.committed("g", 1).await], [1, -1]);
    for group in [String::new(), "g".repeat(257)] {
        assert_eq!(code(fixture.commit(&outside(&group), 0, 1).await), Some(ErrorCode::InvalidGroupId));
    }
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_negative_offset_is_read_back_and_counts_as_nothing_consumed() {
    let fixture = Fixture::new(1).await;
    fixture.produce(batch(0, &["a", "b"])).await.unwrap();
    for offset in [2, -1, -2] {
        assert_eq!((fixture.commit(&outside("g"), 0, offset).await, fixture.committed("g", 0).await), (Ok(()), offset));
    }
    let key = kubemq_broker::SubscriberKey::group(&kubemq_broker::Name::new("g").unwrap());
    assert_eq!(fixture.kafka.read(|state| state.kafka().topic("t").unwrap().cursor(&key)), Some(0));
    let overview = fixture.overview().await;
    assert_eq!(overview.groups[0].offsets, [None]);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_and_groups_are_deleted_only_without_members() {
    let fixture = Fixture::new(2).await;
    let kafka = &fixture.kafka;
    let member = fixture.join("g").await;
    for partition in [0, 1] {
        fixture.commit(&member, partition, 1).await.unwrap();
    }
    assert_eq!(code(kafka.groups().delete_group("g").await), Some(ErrorCode::NonEmptyGroup));
    assert_eq!(
        code(kafka.offsets().delete_offsets("g", &[at(0)]).await.unwrap().remove(0)),
        Some(ErrorCode::GroupSubscribedToTopic)
    );
    fixture.leave(member).await;
    assert_eq!(kafka.offsets().delete_offsets("g", &[at(0), at(0)]).await, Ok(vec![Ok(()), Ok(())]));
    assert_eq!([fixture.committed("g", 0).await, fixture.committed("g", 1).await], [-1, 1]);
    assert_eq!(kafka.groups().list_groups().await.unwrap()[0].phase, GroupPhase::Empty);
    assert_eq!((kafka.groups().delete_group("g").await, fixture.committed("g", 1).await), (Ok(()), -1));
    assert_eq!(
        (kafka.groups().list_groups().await, kafka.groups().describe_group("g").await.unwrap().phase),
        (Ok(vec![]), GroupPhase::Dead)
    );
    assert_eq!(code(kafka.offsets().delete_offsets("g", &[at(0)]).await), Some(ErrorCode::GroupIdNotFound));
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_to_the_coordinator_are_bounded() {
    let fixture = Fixture::new(1).await;
    let kafka = &fixture.kafka;
    let membership = fixture.join("g").await;
    let offset = CommittedOffset { at: at(0), offset: 1, metadata: "m".repeat(MAX_COMMIT_METADATA_BYTES) };
    let offsets = vec![offset; MAX_TOTAL_METADATA_BYTES / MAX_COMMIT_METADATA_BYTES + 1];
    let results = kafka.offsets().commit_offsets(membership.clone(), offsets).await;
    assert!(results.into_iter().all(|result| code(result) == Some(ErrorCode::OffsetMetadataTooLarge)));
    let member_id = "m".repeat(1000);
    let assignments = vec![Assignment { member_id: member_id.clone(), assignment: Bytes::new() }];
    let sync = SyncRequest { membership, assignments, ..SyncRequest::default() };
    assert_eq!(code(kafka.groups().sync_group(sync).await), Some(ErrorCode::InvalidRequest));
    let leaving = vec![MemberIdentity { member_id, instance_id: None }];
    assert_eq!(code(kafka.groups().leave_group("g", leaving).await), Some(ErrorCode::InvalidRequest));
    fixture.node.stop().await;
}

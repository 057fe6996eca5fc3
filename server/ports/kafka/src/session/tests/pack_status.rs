//! What operators see of packing and compaction.

use kubemq_broker::{Channel, Name, Operation, TOPIC_PREFIX};
use kubemq_status::report::NodeReport;
use kubemq_status::{PackJob, Sizes};

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn log_directories_have_the_stored_size_of_partitions_and_the_overview_the_original_one() {
    let fixture = Fixture::new(2).await;
    fixture.fill(0, 300).await;
    fixture.fill(1, 100).await;
    let stored = async || fixture.kafka.metadata().partition_sizes().await.remove(0).1;
    let before = stored().await;

    fixture.pack().await;

    let overview = fixture.overview().await;
    assert_eq!(overview.partitions.iter().map(|it| it.bytes as i64).collect::<Vec<_>>(), before);
    assert!(
        stored().await.iter().zip(&before).all(|(now, before)| (1..before / 4).contains(now)),
        "{:?}",
        stored().await
    );
    let sizes = fixture.topic(Sizes::of);
    assert_eq!((sizes.stored, sizes.unpacked), (fixture.topic(|channel| channel.packs().stored_bytes()), 0));
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_report_has_the_jobs_that_are_overdue_with_their_problems() {
    let fixture = Fixture::new(1).await;
    let id = fixture.topic(Channel::id);
    let replica = fixture.node.replica();
    let now = replica.clock().now().0;
    replica.status().packing().mark_due(PackJob::Packing, id, &"t".into(), now);
    replica.status().packing().mark_due(PackJob::Compaction, id, &"t".into(), now - 90_000_000_000);
    replica.status().packing().record_problem(PackJob::Compaction, id, "no space".to_owned());

    let sent = serde_json::to_string(&fixture.node.gateway().inspector().report(false)).unwrap();

    let jobs = serde_json::from_str::<NodeReport>(&sent).unwrap().pack_jobs;
    let jobs: Vec<_> = jobs.iter().map(|it| (&*it.job, &*it.channel, it.problem.as_deref())).collect();
    assert_eq!(jobs, [("compaction", "t", Some("no space"))]);
    assert_eq!(serde_json::from_str::<NodeReport>(r#"{"version":"0.4.0"}"#).unwrap().pack_jobs, []);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_compacted_topic_of_the_previous_release_is_listed_until_it_is_confirmed() {
    let fixture = Fixture::new(1).await;
    let gateway = fixture.node.gateway();
    let name = Name::new(&format!("{TOPIC_PREFIX}t")).unwrap();
    let stored = Operation::Put { name, revision: None, value: r#"{"cleanup.policy":"compact,delete"}"#.into() };
    fixture.node.gateway().proposer().submit(vec![stored.to_bytes()]).await.unwrap();
    kubemq_node::testing::until(&fixture.node, || !gateway.topic_settings().unconfirmed_compactions().is_empty()).await;
    assert_eq!(gateway.topic_settings().unconfirmed_compactions(), [("t".to_owned(), "compact,delete".to_owned())]);
    assert_eq!(gateway.topic_settings().compacted_by("t"), None);

    let change = [("cleanup.policy".to_owned(), ConfigChange::Set("compact,delete".to_owned()))];
    fixture.kafka.admin().alter_topic_config("t", &change, false).await.unwrap();

    kubemq_node::testing::until(&fixture.node, || gateway.topic_settings().unconfirmed_compactions().is_empty()).await;
    assert_eq!(gateway.topic_settings().compacted_by("t").as_deref(), Some("key"));
    fixture.node.stop().await;
}

//! Retention of topics and partitions.

use serde_json::json;

use super::*;
use crate::maintenance::retention::{OldestEvents, Retention, RetentionLimits, enforce_once};

impl Fixture {
    /// Runs retention twice, because a topic follows its partitions one check later. Returns the number of events in
    /// the topic's channel.
    pub(super) async fn enforce_retention(&self) -> u64 {
        let replica = self.node.replica();
        for _ in 0..2 {
            enforce_once(replica, &self.node.gateway().0.kafka.retention.known(replica), &mut OldestEvents::default())
                .await;
        }
        self.kafka.read(|state| state.topic("t").unwrap().waiting())
    }
}

fn with_defaults(defaults: RetentionLimits) -> Options {
    Options { retention: Retention { defaults, ..Retention::default() }, ..options() }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_configuration_overrides_the_store_and_only_tightens_a_rule() {
    let hour = RetentionLimits { age: Some(Duration::from_secs(3600)), events: None, bytes: Some(500) };
    let fixture = Fixture::with(with_defaults(hour), 1, &[]).await;
    let bound = json!({"maxAge": "2h", "maxBytes": 700});
    for (has_rule, config, expected) in [
        (false, &[][..], ["3600000", "500"]),
        (false, &[("retention.ms", "9000000"), ("retention.bytes", "900")], ["9000000", "900"]),
        (false, &[("retention.ms", "-1"), ("retention.bytes", "-1")], ["-1", "-1"]),
        (false, &[("cleanup.policy", "compact"), ("retention.ms", "5")], ["-1", "-1"]),
        (true, &[], ["7200000", "700"]),
        (true, &[("retention.ms", "9000000"), ("retention.bytes", "-1")], ["7200000", "700"]),
        (true, &[("retention.ms", "5"), ("retention.bytes", "6")], ["5", "6"]),
        (true, &[("cleanup.policy", "compact")], ["7200000", "700"]),
    ] {
        fixture.node.replica().rules().set_file_rules(has_rule.then(|| rule("t", &bound)).into_iter().collect());
        fixture.kafka.replace_topic_config("t", &pairs(config), false).await.unwrap();
        assert_eq!(
            [fixture.config("retention.ms").await, fixture.config("retention.bytes").await],
            expected,
            "{config:?}"
        );
    }
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_compacted_topic_keeps_every_key_until_it_has_an_age_limit() {
    let keyed = || {
        let records = ["a", "b"].map(|key| Record { key: Some(key.into()), ..record("value", 1) });
        ProduceBatch { records: records.to_vec(), ..batch(1, &[]) }
    };
    let one = RetentionLimits { age: Some(Duration::ZERO), events: Some(1), bytes: Some(1) };
    let fixture = Fixture::with(with_defaults(one), 2, &[("cleanup.policy", "compact")]).await;
    fixture.produce(keyed()).await.unwrap();
    assert_eq!((fixture.enforce_retention().await, fixture.contents(1).await.len()), (2, 2));
    fixture.node.stop().await;

    let fixture = Fixture::with(options(), 2, &[("cleanup.policy", "compact,delete"), ("retention.ms", "0")]).await;
    fixture.produce(keyed()).await.unwrap();
    assert_eq!((fixture.enforce_retention().await, fixture.contents(1).await.len()), (0, 0));
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_follow_a_rule_that_trims_their_topic() {
    let rules = vec![rule("t", &json!({"maxMessages": 3}))];
    let fixture = Fixture::with(Options { rules, ..options() }, 2, &[]).await;
    let batches = vec![batch(0, &["a", "b"]), batch(1, &["c", "d", "e"]), batch(0, &["f"])];
    assert!(fixture.kafka.produce(batches).await.await.iter().all(Result::is_ok));
    assert_eq!(fixture.enforce_retention().await, 3);
    assert_eq!([fixture.contents(0).await, fixture.contents(1).await], [&["f"][..], &["d", "e"]]);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_byte_limit_applies_to_each_partition_and_the_topic_follows() {
    let fixture = Fixture::with(options(), 2, &[("retention.bytes", "2500")]).await;
    let large = "x".repeat(1_000);
    let three = [large.as_str(); 3];
    fixture.produce(batch(0, &three)).await.unwrap();
    assert_eq!((fixture.enforce_retention().await, fixture.contents(0).await.len()), (2, 2));
    // The quiet partition keeps its old records, but the topic does not keep all that came after them.
    for _ in 0..3 {
        fixture.produce(batch(1, &three)).await.unwrap();
    }
    assert_eq!(fixture.enforce_retention().await, 4);
    assert_eq!([fixture.contents(0).await.len(), fixture.contents(1).await.len()], [2, 2]);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_size_limit_removes_no_small_events_for_the_large_ones_before_them() {
    let large = "x".repeat(20_000);
    let values = [vec![large.as_str(); 4], vec!["small"; 96]].concat();

    // One batch is one run. Single records fill a block of runs.
    for (batch_size, is_rule) in [(100, true), (1, true), (100, false), (1, false)] {
        let rules = Vec::from_iter(is_rule.then(|| rule("t", &json!({"maxBytes": 30_000}))));
        let config = Vec::from_iter((!is_rule).then_some(("retention.bytes", "30000")));
        let fixture = Fixture::with(Options { rules, pack_after: None, ..options() }, 1, &config).await;
        for values in values.chunks(batch_size) {
            fixture.produce(batch(0, values)).await.unwrap();
        }
        assert_eq!(fixture.enforce_retention().await, 1 + 96, "batches of {batch_size}, rule: {is_rule}");

        fixture.produce(batch(0, &[&large])).await.unwrap();
        assert_eq!(fixture.enforce_retention().await, 96 + 1, "batches of {batch_size}, rule: {is_rule}");
        assert_eq!(fixture.contents(0).await[0], "small");
        fixture.node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_size_limit_removes_all_the_large_events_that_exceed_it() {
    let rules = vec![rule("t", &json!({"maxBytes": 30_000}))];
    let fixture = Fixture::with(Options { rules, pack_after: None, ..options() }, 1, &[]).await;
    let large = "x".repeat(20_000);

    fixture.produce(batch(0, &[vec!["small"; 96], vec![large.as_str(); 4]].concat())).await.unwrap();
    assert_eq!(fixture.enforce_retention().await, 1);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_events_do_not_count_toward_a_size_limit_on_packed_ones() {
    let fixture = Fixture::new(1).await;
    let large = "x".repeat(100_000);
    fixture.produce(batch(0, &[vec![large.as_str(); 4], vec!["small"; 96]].concat())).await.unwrap();
    fixture.pack().await;
    fixture.kafka.delete_records(&at(0), 4).await.unwrap();

    fixture.node.replica().rules().set_file_rules(vec![rule("t", &json!({"maxBytes": 30_000}))]);
    assert_eq!(fixture.enforce_retention().await, 96);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pattern_that_matches_a_topic_applies_to_its_partitions() {
    // `*.b` matches `a.b`, but not the name `a.b~1`.
    let rules = vec![rule("*.b", &json!({"maxMessages": 2, "filters": {"g": {"tags.order": "wanted"}}}))];
    let fixture = Fixture::with(Options { rules, ..options() }, 1, &[]).await;
    fixture.create("a.b", 2, &[]).await.unwrap();
    for order in ["trimmed", "filtered", "wanted"] {
        fixture.store(event("a.b", order, &[("order", order), ("kafka.partition", "1")])).await.unwrap();
    }
    fixture.enforce_retention().await;
    assert_eq!(fixture.receive("a.b~1", "", 1).await[0].body, "filtered");
    assert_eq!(fixture.receive("a.b~1", "g", 1).await[0].body, "wanted");
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn records_from_before_a_topic_grew_count_only_against_partition_0() {
    let fixture = Fixture::with(Options { pack_after: None, ..options() }, 1, &[("retention.bytes", "2500")]).await;
    let old = "o".repeat(1_000);
    let new = "n".repeat(1_000);
    fixture.produce(batch(0, &[old.as_str(); 2])).await.unwrap();
    fixture.kafka.create_partitions("t", 2, false).await.unwrap();

    fixture.produce(batch(1, &[new.as_str(); 20])).await.unwrap();
    assert_eq!(fixture.enforce_retention().await, 2 + 4, "the topic's channel stays bounded");
    assert_eq!(fixture.contents(0).await, [old.as_str(); 2]);
    assert_eq!(fixture.contents(1).await, [new.as_str(); 2]);

    // Subscribers, lag, limits by count and snapshots all cope with the gap.
    let initials: Vec<u8> = fixture.receive("t", "", 6).await.iter().map(|event| event.body[0]).collect();
    assert_eq!(initials, b"oonnnn");
    let state = State::restore(fixture.kafka.read(State::snapshot).chunks().all().unwrap()).unwrap();
    let topic = state.topic("t").unwrap();
    assert_eq!([1, 10, 22].map(|sequence| topic.waiting_after(sequence)), [5, 4, 0]);
    assert_eq!([6, 5, 3].map(|count| topic.excess_over_count(count)), [0, 1, 19]);

    fixture.produce(batch(0, &[new.as_str()])).await.unwrap();
    fixture.enforce_retention().await;
    assert_eq!(fixture.contents(0).await, [old, new]);
    fixture.node.stop().await;
}

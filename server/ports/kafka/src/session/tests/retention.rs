//! Retention of topics and partitions.

use std::ops::Range;

use kubemq_broker::Channel;
use kubemq_maintenance::retention::{Retention, RetentionCache, RetentionEnforcer, RetentionLimits};
use kubemq_maintenance::testing::{Packer, Progress};
use kubemq_runtime::Random;
use serde_json::json;

use super::transactions::Producer;
use super::*;

/// The `retention.ms` of the tests that choose which events are too old.
pub(super) const MAX_AGE: (&str, &str) = ("retention.ms", "7200000");
pub(super) const MAX_AGE_NANOS: u64 = 7_200_000_000_000;

/// A record of this size fills a span of packed events by itself.
const SPAN_BYTES: usize = 300_000;

/// Returns bytes that do not compress.
pub(super) fn noise(random: &Random, bytes: usize) -> Vec<u8> {
    let mut all = Vec::with_capacity(bytes + 8);
    while all.len() < bytes {
        all.extend_from_slice(&random.u64().to_le_bytes());
    }

    all.truncate(bytes);
    all
}

pub(super) fn keyed(key: &str, value: impl Into<Bytes>) -> Record {
    Record { key: Some(key.to_owned().into()), value: Some(value.into()), ..Record::default() }
}

impl Fixture {
    /// Runs retention twice, because a topic follows its partitions one check later. Returns the number of events in
    /// the topic's channel.
    pub(super) async fn enforce_retention(&self) -> u64 {
        self.enforce_retention_at(self.node.gateway().time().now().0, &mut RetentionCache::default()).await
    }

    pub(super) async fn enforce_retention_at(&self, now: u64, known: &mut RetentionCache) -> u64 {
        let replica = self.node.replica();
        for _ in 0..2 {
            RetentionEnforcer::new(replica)
                .enforce_once(&self.node.gateway().topic_settings().of_members(), known, now)
                .await;
        }
        self.topic(Channel::waiting)
    }

    /// Runs retention at the time at which the topic's events up to `sequence` have just expired.
    async fn expire(&self, sequence: u64) -> u64 {
        let stored_at = self.node.gateway().state().index().stored_at(self.topic(Channel::id), sequence).await;

        self.enforce_retention_at(stored_at.unwrap().unwrap() + 1 + MAX_AGE_NANOS, &mut RetentionCache::default()).await
    }

    async fn produce_records(&self, partition: i32, records: Vec<Record>) {
        self.produce(ProduceBatch { records, ..batch(partition, &[]) }).await.unwrap();
    }

    /// Produces and packs records that take [`SPAN_BYTES`] when compressed, each in a span of its own.
    async fn produce_spans(&self, partition: i32, count: usize) {
        for _ in 0..count {
            let sequence = self.topic(Channel::next_sequence);
            let mut value = noise(&Random::from_seed(sequence), SPAN_BYTES);
            // The zeros make the pack worthwhile.
            value.resize(2 * SPAN_BYTES, 0);
            self.produce_records(partition, vec![keyed(&sequence.to_string(), value)]).await;
            self.pack().await;
        }
    }

    fn offsets_of(&self, partition: u16) -> Range<u64> {
        self.kafka
            .read(|state| state.kafka().partition(state.kafka().topic("t").unwrap(), partition).unwrap().offsets())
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
        fixture
            .node
            .gateway()
            .state()
            .rules()
            .set_file_rules(has_rule.then(|| rule("t", &bound)).into_iter().collect());
        fixture.kafka.admin().replace_topic_config("t", &pairs(config), false).await.unwrap();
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
    assert!(fixture.kafka.producer().produce(batches).await.await.iter().all(Result::is_ok));
    assert_eq!(fixture.enforce_retention().await, 3);
    assert_eq!([fixture.contents(0).await, fixture.contents(1).await], [&["f"][..], &["d", "e"]]);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_byte_limit_applies_to_each_partition_and_the_topic_follows() {
    // Two spans reach the limit.
    let fixture = Fixture::with(options(), 2, &[("retention.bytes", "500000")]).await;
    fixture.produce_spans(0, 3).await;
    assert_eq!(fixture.enforce_retention().await, 2);
    assert_eq!(fixture.offsets_of(0), 1..3);

    // The quiet partition keeps its old records, but the topic does not keep all that came after them.
    fixture.produce_spans(1, 6).await;
    assert_eq!(fixture.enforce_retention().await, 4);
    assert_eq!([fixture.offsets_of(0), fixture.offsets_of(1)], [1..3, 4..6]);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_size_limit_removes_no_small_events_for_the_large_ones_before_them() {
    let large = "x".repeat(20_000);
    let values = [vec![large.as_str(); 4], vec!["small"; 96]].concat();

    // One batch is one run. Single records fill a block of runs.
    for batch_size in [100, 1] {
        let rules = vec![rule("t", &json!({"maxBytes": 30_000}))];
        let fixture = Fixture::with(Options { rules, pack_after: None, ..options() }, 1, &[]).await;
        for values in values.chunks(batch_size) {
            fixture.produce(batch(0, values)).await.unwrap();
        }
        assert_eq!(fixture.enforce_retention().await, 1 + 96, "batches of {batch_size}");

        fixture.produce(batch(0, &[&large])).await.unwrap();
        assert_eq!(fixture.enforce_retention().await, 96 + 1, "batches of {batch_size}");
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
    fixture.kafka.admin().delete_records(&at(0), 4).await.unwrap();

    fixture.node.gateway().state().rules().set_file_rules(vec![rule("t", &json!({"maxBytes": 30_000}))]);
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
    // One span reaches the limit.
    let fixture = Fixture::with(options(), 1, &[("retention.bytes", "250000")]).await;
    let random = Random::from_seed(0);
    fixture.produce_records(0, ["a", "b"].map(|key| keyed(key, noise(&random, 120_000))).into()).await;
    fixture.kafka.admin().create_partitions("t", 2, false).await.unwrap();

    fixture.produce_spans(1, 6).await;
    assert_eq!(fixture.enforce_retention().await, 2 + 2, "the topic's channel stays bounded");
    assert_eq!([fixture.offsets_of(0), fixture.offsets_of(1)], [0..2, 5..6]);

    // Subscribers, lag and snapshots all cope with the gap.
    let sizes: Vec<usize> = fixture.receive("t", "", 4).await.iter().map(|event| event.body.len()).collect();
    assert_eq!(sizes, [120_000, 120_000, 2 * SPAN_BYTES, 2 * SPAN_BYTES]);
    let state = State::restore(fixture.kafka.read(State::snapshot).chunks().all().unwrap()).unwrap();
    assert_eq!([1, 4, 8].map(|sequence| state.kafka().topic("t").unwrap().waiting_after(sequence)), [3, 2, 0]);

    // So does a limit by count.
    fixture.node.gateway().state().rules().set_file_rules(vec![rule("t", &json!({"maxMessages": 3}))]);
    assert_eq!(fixture.enforce_retention().await, 3);
    assert_eq!(fixture.offsets_of(0), 1..2);

    fixture.node.gateway().state().rules().set_file_rules(Vec::new());
    fixture.produce_spans(0, 1).await;
    fixture.enforce_retention().await;
    assert_eq!(fixture.offsets_of(0), 2..3);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_compacted_topic_that_grows_keeps_its_unexpired_keys() {
    for rule_spec in [None, Some(json!({"maxMessages": 3}))] {
        let fixture = Fixture::compacted(1, &[("cleanup.policy", "compact,delete"), MAX_AGE]).await;
        for key in ["expired", "a", "b"] {
            fixture.produce_records(0, vec![keyed(key, key)]).await;
        }
        fixture.kafka.admin().create_partitions("t", 2, false).await.unwrap();
        fixture.produce_records(0, vec![keyed("busy", "one"), keyed("busy", "two")]).await;
        fixture.compact().await;

        match &rule_spec {
            Some(spec) => {
                fixture.node.gateway().state().rules().set_file_rules(vec![rule("t", spec)]);
                fixture.enforce_retention().await
            }
            None => fixture.expire(1).await,
        };
        assert_eq!(fixture.contents(0).await, ["a", "b", "two"], "{rule_spec:?}");
        fixture.node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_start_does_not_pass_an_offset_in_the_gap_after_the_expired_records() {
    let fixture = Fixture::compacted(1, &[("cleanup.policy", "compact,delete"), MAX_AGE]).await;
    for (key, value) in [("expired", "old"), ("busy", "one"), ("busy", "two"), ("busy", "three")] {
        fixture.produce_records(0, vec![keyed(key, value)]).await;
    }
    fixture.compact().await;

    assert_eq!(fixture.expire(1).await, 1);
    assert_eq!(values(&fixture.fetch(0, 1).await.unwrap()), ["three"]);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn records_that_wait_behind_a_transaction_do_not_count_until_they_are_packed() {
    let fixture = Fixture::with(options(), 1, &[("retention.bytes", "1000000")]).await;
    fixture.produce_spans(0, 1).await;
    let mut transaction = Producer::init(&fixture.kafka, "producer").await;
    transaction.produce(batch(0, &["open"])).await.unwrap();

    let value = Bytes::from(vec![0; 1_000_000]);
    for _ in 0..70 {
        fixture.produce_records(0, vec![keyed("zeros", value.clone())]).await;
    }
    fixture.pack().await;
    assert_eq!(fixture.enforce_retention().await, 72);

    transaction.end(true).await;
    fixture.pack().await;
    assert_eq!(fixture.enforce_retention().await, 72, "they fit once they are compressed");
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_near_its_byte_limit_is_packed_whatever_its_records_and_settings_are() {
    let config = [("retention.bytes", "500000"), ("retention.ms", "3000000")];
    let fixture = Fixture::with(Options { pack_after: None, ..options() }, 1, &config).await;
    let replica = fixture.node.replica();
    let retention = fixture.node.gateway().topic_settings().retention();
    let packer = Packer::new(replica, None, retention.clone());

    // The first records compress very well, and the others not at all.
    let random = Random::from_seed(1);
    let values = [vec![0; 1_000_000]].into_iter().chain(std::iter::repeat_with(|| noise(&random, SPAN_BYTES)).take(7));
    for value in values {
        fixture.produce_records(0, vec![keyed("key", value)]).await;
        packer
            .pack_once(
                &retention.known(&kubemq_replica::catalog::Catalog::new(replica), replica.rules()),
                &mut Progress::default(),
            )
            .await;
    }

    // A pass of the node's own packer may have joined two of them.
    assert!((2..=3).contains(&fixture.enforce_retention().await));
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_compaction_removed_from_newer_records_does_not_count_against_older_ones() {
    let fixture = Fixture::compacted(1, &[("cleanup.policy", "compact,delete")]).await;
    let random = Random::from_seed(1);

    // Two spans end up in one pack. The first loses much that compressed well, and the second a little that did not.
    let first = vec![keyed("old", noise(&random, SPAN_BYTES)), keyed("zeros", vec![0; 600_000])];
    let second = vec![keyed("noise", noise(&random, 100_000)), keyed("new", vec![0; SPAN_BYTES])];
    for records in [first, second] {
        fixture.produce_records(0, records).await;
        fixture.pack().await;
    }
    fixture.produce_records(0, vec![keyed("zeros", "small"), keyed("noise", "small")]).await;
    fixture.compact().await;

    let config = pairs(&[("cleanup.policy", "compact,delete"), ("retention.bytes", "50000")]);
    fixture.kafka.admin().replace_topic_config("t", &config, false).await.unwrap();
    assert_eq!(fixture.enforce_retention().await, 4);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn aborted_records_do_not_count_toward_a_size_limit() {
    let rules = vec![rule("t", &json!({"maxBytes": 100_000}))];
    let fixture = Fixture::with(Options { pack_after: None, ..options() }, 1, &[]).await;

    // The large record is in the second of two full blocks of runs.
    let mut transaction = Producer::init(&fixture.kafka, "producer").await;
    for number in 0..140 {
        if number == 100 {
            transaction.produce(batch(0, &[&"x".repeat(500_000)])).await.unwrap();
        }
        fixture.produce(batch(0, &["small"])).await.unwrap();
    }
    transaction.end(false).await;

    fixture.node.gateway().state().rules().set_file_rules(rules);
    assert_eq!(fixture.enforce_retention().await, 140);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_topic_is_empty_once_its_last_abort_has_expired() {
    for (partitions, grows) in [(1, false), (1, true), (2, false)] {
        let fixture = Fixture::with(options(), partitions, &[MAX_AGE]).await;
        fixture.produce(batch(0, &["kept"])).await.unwrap();
        let mut transaction = Producer::init(&fixture.kafka, "producer").await;
        transaction.produce(batch(0, &["aborted", "aborted"])).await.unwrap();
        transaction.end(false).await;
        let after_abort = fixture.node.gateway().time().now().0 + 1;
        if grows {
            fixture.kafka.admin().create_partitions("t", 2, false).await.unwrap();
        }

        assert_eq!(fixture.expire(1).await, 0);
        assert_eq!(fixture.offsets_of(0), 1..3, "a consumer in a young gap is not reset");

        fixture.commit(&outside("g"), 0, 3).await.unwrap();
        fixture.enforce_retention_at(after_abort + MAX_AGE_NANOS, &mut RetentionCache::default()).await;
        assert_eq!(fixture.offsets_of(0), 3..3);

        assert_eq!(fixture.produce(batch(0, &["new"])).await, Ok(3));
        assert_eq!(fixture.contents(0).await, ["new"]);
        fixture.node.stop().await;
    }
}

const DAY_NANOS: u64 = 24 * 3600 * 1_000_000_000;

impl Fixture {
    /// Runs retention as it would this many days from now.
    async fn enforce_retention_in(&self, days: u64) -> u64 {
        self.enforce_retention_at(self.node.gateway().time().now().0 + days * DAY_NANOS, &mut RetentionCache::default())
            .await
    }

    /// Returns who holds the topic's old events, and how many.
    fn spared(&self) -> Vec<(String, u64)> {
        let report = self.node.gateway().inspector().report(false);

        report.spared_events.into_iter().map(|spared| (spared.holder, spared.events)).collect()
    }

    async fn save_offset(&self, client: &str, next: u64) {
        let subscriber = Subscriber { client: client.into(), ..subscriber("t", "") };

        self.node.session().stored_events().create_offset(&subscriber, Position::Sequence(next)).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_default_age_spares_unread_events_until_their_offset_lapses() {
    let fixture = Fixture::new(1).await;
    fixture.produce(batch(0, &["1", "2", "3", "4", "5"])).await.unwrap();
    fixture.save_offset("once-look", 1).await;
    fixture.save_offset("archive", 3).await;
    fixture.commit(&outside("g"), 0, 4).await.unwrap();

    assert_eq!(fixture.enforce_retention_in(8).await, 3);
    assert_eq!(fixture.spared(), [("archive".to_owned(), 3)]);
    assert_eq!(fixture.contents(0).await, ["3", "4", "5"]);

    assert_eq!(fixture.enforce_retention_in(31).await, 0);
    assert_eq!(fixture.spared(), []);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_configured_age_deletes_unread_events() {
    let retention = Retention { spares_unread: false, ..Retention::default() };
    let by_rule = vec![rule("t", &json!({"maxAge": "7d"}))];

    for (options, rules, config) in [
        (Options { retention, ..options() }, Vec::new(), &[][..]),
        (options(), by_rule, &[]),
        (options(), Vec::new(), &[MAX_AGE]),
    ] {
        let fixture = Fixture::with(options, 1, config).await;
        fixture.node.gateway().state().rules().set_file_rules(rules);
        fixture.produce(batch(0, &["unread"])).await.unwrap();
        fixture.save_offset("archive", 1).await;

        assert_eq!(fixture.enforce_retention_in(8).await, 0);
        fixture.node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_offset_holds_events_in_all_channels_of_a_topic_that_has_grown() {
    for is_packed in [false, true] {
        let fixture = Fixture::new(1).await;
        let padding = "x".repeat(20_000);
        fixture.produce(batch(0, &[&padding, "old"])).await.unwrap();
        fixture.kafka.admin().create_partitions("t", 2, false).await.unwrap();
        for partition in [1, 0, 1] {
            fixture.produce(batch(partition, &["new"])).await.unwrap();
        }
        if is_packed {
            fixture.pack().await;
        }

        // The group has yet to read a record from before the topic grew.
        fixture.commit(&outside("g"), 0, 1).await.unwrap();
        fixture.save_offset("archive", 5).await;
        assert_eq!(fixture.enforce_retention_in(8).await, 4);
        assert_eq!(fixture.spared(), [("g".to_owned(), 2)]);
        assert_eq!(fixture.contents(0).await, ["old", "new"]);

        // The partitions are read, but a subscriber to the whole topic lacks the last record.
        fixture.commit(&outside("g"), 0, 3).await.unwrap();
        assert_eq!(fixture.enforce_retention_in(8).await, 1);
        assert_eq!([fixture.offsets_of(0), fixture.offsets_of(1)], [3..3, 1..2]);
        fixture.node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_holds_its_partition_for_as_long_as_it_has_members() {
    let fixture = Fixture::new(2).await;
    for partition in [0, 1, 0, 1] {
        fixture.produce(batch(partition, &["record"])).await.unwrap();
    }
    let member = fixture.join("g").await;
    fixture.commit(&member, 0, 1).await.unwrap();
    fixture.commit(&member, 1, 2).await.unwrap();

    fixture.enforce_retention_in(31).await;

    assert_eq!(fixture.spared(), [("g".to_owned(), 1)]);
    assert_eq!([fixture.offsets_of(0), fixture.offsets_of(1)], [1..2, 2..2]);
    assert_eq!(fixture.contents(0).await, ["record"]);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_gap_of_a_restore_is_read_packed_and_trimmed_like_any_other() {
    const GAP: i64 = 1 << 40;

    for partitions in [1, 2] {
        let fixture = Fixture::new(partitions).await;
        let padding = "x".repeat(20_000);
        fixture.produce(batch(0, &[&padding])).await.unwrap();
        let skip = kubemq_broker::Operation::SkipSequences { count: GAP.unsigned_abs() };
        fixture.node.gateway().proposer().submit(vec![skip.to_bytes()]).await.unwrap();

        // The gap stays while a group is before its end.
        fixture.commit(&outside("g"), 0, 1).await.unwrap();
        fixture.pack().await;
        assert_eq!(fixture.enforce_retention_in(8).await, 0);
        assert_eq!(fixture.offsets_of(0).start, 1);

        assert_eq!(fixture.produce(batch(0, &[&padding])).await, Ok(GAP + 1));
        fixture.node.gateway().proposer().submit(vec![skip.to_bytes()]).await.unwrap();
        fixture.produce(batch(0, &["last"])).await.unwrap();
        fixture.pack().await;

        assert_eq!(values(&fixture.fetch(0, GAP + 100).await.unwrap()), ["last"]);
        assert_eq!(fixture.receive("t", "native", 2).await[1].body, "last");
        assert_eq!(fixture.enforce_retention_in(31).await, 0);
        fixture.node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_keeps_its_records_while_a_document_about_it_is_unreadable() {
    let hour = RetentionLimits { age: Some(Duration::from_secs(3600)), events: None, bytes: None };
    let fixture = Fixture::with(with_defaults(hour), 1, &[]).await;
    let catalog = fixture.node.gateway().catalog();
    let member = format!("members/{}", fixture.node.gateway().node_id());
    let next_day = fixture.node.gateway().time().now().0 + 12 * MAX_AGE_NANOS;
    let kept = async || fixture.enforce_retention_at(next_day, &mut RetentionCache::default()).await;
    fixture.produce(batch(0, &["a", "b"])).await.unwrap();

    for (name, content) in [
        ("rules/events_store/*".to_owned(), json!({"keepFor": "1y"})),
        (format!("{member}/rules"), json!([{"kind": "events_store", "pattern": "t", "keepFor": "1y"}])),
        ("topics/t".to_owned(), json!({"retention.ms": "forever"})),
    ] {
        catalog.put(&name, None, Some(&content)).await.unwrap();
        assert_eq!(kept().await, 2, "{name}");
        catalog.put::<()>(&name, None, None).await.unwrap();
    }

    catalog.put("topics/t", None, Some(&json!({"retention.ms": -1}))).await.unwrap();
    let admin = fixture.kafka.admin();
    let change = [("segment.ms".to_owned(), ConfigChange::Set("1000".to_owned()))];
    let unreadable = Some(ErrorCode::KafkaStorageError);
    assert_eq!(code(admin.alter_topic_config("t", &change, false).await), unreadable);
    assert_eq!(code(admin.delete_records(&at(0), -1).await), unreadable);
    assert_eq!(code(fixture.produce(batch(0, &["c"])).await), unreadable);

    // Another channel gets its retention meanwhile.
    fixture.store(event("other", "a", &[])).await.unwrap();
    assert_eq!(kept().await, 2);
    assert_eq!(fixture.kafka.read(|state| state.kafka().topic("other").map(Channel::waiting)), Some(0));

    admin.replace_topic_config("t", &pairs(&[("retention.ms", "-1")]), false).await.unwrap();
    assert_eq!(fixture.contents(0).await, ["a", "b"]);
    admin.replace_topic_config("t", &pairs(&[MAX_AGE]), false).await.unwrap();
    assert_eq!(kept().await, 0);
    fixture.node.stop().await;
}

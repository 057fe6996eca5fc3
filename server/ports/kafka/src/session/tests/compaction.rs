//! Compaction by key.

use kubemq_broker::{Channel, Name, Operation, SubscriberKey, TOPIC_PREFIX};
use kubemq_maintenance::testing::Progress;
use kubemq_node::testing::until;
use kubemq_runtime::Random;
use serde_json::json;

use super::*;

const COMPACT: [(&str, &str); 2] = [("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0")];

/// A record's offset, key and value.
type Keyed = (i64, String, Option<String>);

impl Fixture {
    /// Starts a node that compacts nothing by itself within a test, because the events are too young for it.
    pub(super) async fn compacted(partitions: i32, config: &[(&str, &str)]) -> Self {
        Self::with(options(), partitions, &[&COMPACT, config].concat()).await
    }

    pub(super) async fn compact(&self) {
        let replica = self.node.replica();
        let settings = self.node.gateway().topic_settings().of_members();
        // A pass covers only the events before its start.
        let stored = self.kafka.read(State::time);
        until(&self.node, || replica.clock().now().0 > stored).await;

        self.packer().compact_once(&settings, &mut Progress::default()).await;
    }

    /// Deletes records as a user has to: while the cleanup policy allows it.
    async fn delete_compacted(&self, partition: i32, before: i64) {
        let policy = |value: &str| [("cleanup.policy".to_owned(), ConfigChange::Set(value.to_owned()))];

        self.kafka.admin().alter_topic_config("t", &policy("compact,delete"), false).await.unwrap();
        self.kafka.admin().delete_records(&at(partition), before).await.unwrap();
        self.kafka.admin().alter_topic_config("t", &policy("compact"), false).await.unwrap();
    }

    async fn put(&self, partition: i32, key: &str, value: Option<&str>) -> Keyed {
        let bytes = |text: &str| Bytes::from(text.to_owned());
        let records = vec![Record { key: Some(bytes(key)), value: value.map(bytes), ..Record::default() }];
        let batch = ProduceBatch { to: at(partition), records, ..ProduceBatch::default() };
        let offset = self.produce(in_some_form(batch, self.topic(Channel::next_sequence))).await;

        (offset.unwrap(), key.to_owned(), value.map(str::to_owned))
    }

    async fn records(&self, partition: i32) -> Vec<Keyed> {
        let text = |bytes: Bytes| String::from_utf8(bytes.to_vec()).unwrap();
        let mut offset = self.find(partition, OffsetQuery::Earliest).await.offset;
        let mut all = Vec::new();

        while offset < self.find(partition, OffsetQuery::Latest).await.offset {
            let fetched = self.fetch(partition, offset).await.unwrap();
            assert!(!fetched.records.is_empty(), "a fetch continues past a gap to a record");
            offset = fetched.next_offset;
            all.extend(
                fetched.records.into_iter().map(|it| (it.offset, text(it.key.unwrap_or_default()), it.value.map(text))),
            );
        }
        all
    }

    async fn offsets(&self, partition: i32) -> Vec<i64> {
        self.records(partition).await.into_iter().map(|(offset, ..)| offset).collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_partition_keeps_the_last_record_of_each_key_at_its_offset() {
    let fixture = Fixture::compacted(1, &[]).await;
    let random = Random::from_seed(3);
    let mut expected: Vec<Vec<Keyed>> = vec![Vec::new(); 3];

    for round in 0..12 {
        if round == 4 {
            fixture.kafka.admin().create_partitions("t", 3, false).await.unwrap();
        }
        for _ in 0..random.below(60) {
            let partition = random.below(fixture.topic(|channel| channel.kafka().partition_count()).into()) as usize;
            let key = random.below(15).to_string();
            let value = (random.below(5) > 0).then(|| format!("{:0500}", random.u64()));
            expected[partition].retain(|(_, other, _)| *other != key);
            expected[partition].push(fixture.put(partition as i32, &key, value.as_deref()).await);
        }
        if round % 3 == 0 {
            fixture.pack().await;
        }
        fixture.compact().await;

        for partition in 0..fixture.topic(|channel| channel.kafka().partition_count()) {
            assert_eq!(fixture.records(partition.into()).await, expected[usize::from(partition)], "round {round}");
            assert_eq!(fixture.find(partition.into(), OffsetQuery::Earliest).await.offset, 0);
        }
    }

    let count = expected.iter().map(Vec::len).sum::<usize>();
    let id = fixture.topic(Channel::id);
    let mut backward = fixture.browse(id, true).await;
    backward.reverse();
    assert_eq!(backward, fixture.browse(id, false).await);
    assert_eq!((backward.len(), fixture.topic(Channel::waiting)), (count, count as u64));
    assert_eq!(
        fixture.topic(|topic| topic.packs().compacted() + topic.waiting()),
        fixture.topic(Channel::next_sequence) - 1
    );
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sizes_of_a_compacted_topic_do_not_drift() {
    let fixture = Fixture::compacted(1, &[]).await;
    let random = Random::from_seed(5);

    for round in 0..3 {
        // Packs end within blocks of runs, and the first ones compress far better than the later ones.
        for number in 0..330 {
            let value = match (number / 30 % 2, number < 160) {
                (0, _) => "small".to_owned(),
                (_, true) => "x".repeat(45_000),
                (_, false) => (0..2_800).map(|_| format!("{:016x}", random.u64())).collect(),
            };
            fixture.put(0, &(number % 20).to_string(), Some(&value)).await;
        }
        fixture.pack().await;
        fixture.compact().await;

        let size = fixture.topic(|channel| channel.packs().size());
        assert!(size.count == 20 && size.bytes < 20 * 100 && size.stored < 20 * 200, "round {round}: {size:?}");
    }
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tombstone_expires_only_after_a_pass_has_kept_it_and_never_as_the_last_record() {
    let fixture = Fixture::compacted(1, &[("delete.retention.ms", "3600000")]).await;
    for (key, value) in [("a", Some("1")), ("a", None), ("b", Some("1")), ("b", None)] {
        fixture.put(0, key, value).await;
    }
    for _ in 0..2 {
        fixture.compact().await;
        assert_eq!(fixture.offsets(0).await, [1, 3]);
    }

    let expire = [("delete.retention.ms".to_owned(), ConfigChange::Set("0".to_owned()))];
    fixture.kafka.admin().alter_topic_config("t", &expire, false).await.unwrap();
    fixture.compact().await;
    assert_eq!(fixture.offsets(0).await, [3]);

    fixture.put(0, "c", Some("1")).await;
    fixture.compact().await;
    fixture.compact().await;
    assert_eq!(fixture.offsets(0).await, [4]);

    let entry = fixture.kafka.read(State::entry);
    fixture.compact().await;
    assert_eq!(fixture.kafka.read(State::entry), entry, "a clean topic causes no writes");
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lags_and_the_dirty_ratio_decide_when_a_pass_runs() {
    let fixture = Fixture::compacted(1, &[]).await;
    let configure = async |config: &[(&str, &str)]| {
        fixture
            .kafka
            .admin()
            .replace_topic_config("t", &pairs(&[&COMPACT[..1], config].concat()), false)
            .await
            .unwrap();
        fixture.node.gateway().runtime().clock.sleep(Duration::from_millis(3)).await;
        fixture.compact().await;
        fixture.records(0).await.len()
    };
    for key in 0..20 {
        fixture.put(0, &(key % 10).to_string(), Some("v")).await;
    }
    assert_eq!(configure(&[("min.compaction.lag.ms", "3600000")]).await, 20);
    assert_eq!(configure(&[]).await, 10);

    fixture.put(0, "1", Some("v")).await;
    assert_eq!(configure(&[]).await, 11);
    assert_eq!(configure(&[("min.cleanable.dirty.ratio", "0.05")]).await, 10);

    fixture.put(0, "2", Some("v")).await;
    assert_eq!(configure(&[("max.compaction.lag.ms", "3600000")]).await, 11);
    assert_eq!(configure(&[("max.compaction.lag.ms", "1")]).await, 10);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_without_a_key_is_rejected_and_a_native_event_without_one_stays() {
    let fixture = Fixture::compacted(1, &[]).await;
    assert_eq!(code(fixture.produce(batch(0, &["a"])).await), Some(ErrorCode::InvalidRecord));

    for _ in 0..2 {
        fixture.store(event("t", "native", &[])).await.unwrap();
        fixture.put(0, "", Some("an empty key is a key")).await;
    }
    fixture.compact().await;

    assert_eq!(fixture.offsets(0).await, [0, 2, 3]);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_of_the_previous_release_keeps_every_value_until_its_policy_is_set_again() {
    let fixture = Fixture::new(1).await;
    let name = Name::new(&format!("{TOPIC_PREFIX}t")).unwrap();
    let stored = Operation::Put { name, revision: None, value: r#"{"cleanup.policy":"compact"}"#.into() };
    fixture.node.gateway().proposer().submit(vec![stored.to_bytes()]).await.unwrap();
    fixture.produce(batch(0, &["without a key"])).await.unwrap();
    fixture.put(0, "a", Some("1")).await;
    fixture.put(0, "a", Some("2")).await;

    for (name, value, expected) in [("segment.ms", "60000", &[0, 1, 2][..]), ("cleanup.policy", "compact", &[0, 2])] {
        let change = [(name.to_owned(), ConfigChange::Set(value.to_owned()))];
        fixture.kafka.admin().alter_topic_config("t", &change, false).await.unwrap();
        fixture.compact().await;
        assert_eq!(fixture.offsets(0).await, expected, "after {name}");
    }
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rule_compacts_a_native_channel_and_a_group_moves_past_the_gaps() {
    let rules = vec![rule("t", &json!({"compactBy": "tags.user"}))];
    let fixture = Fixture::with(Options { rules, ..options() }, 1, &[]).await;
    assert_eq!(fixture.config("retention.ms").await, "-1", "the rule lifts the default retention");
    fixture.store(event("t", "first", &[("user", "quiet"), ("team", "x")])).await.unwrap();
    let updates = (0..3_000).map(|number| event("t", &number.to_string(), &[("user", "busy"), ("team", "x")]));
    fixture.node.session().events().store_events(updates.collect()).await;
    fixture.compact().await;
    fixture.store(event("t", "unpacked", &[])).await.unwrap();

    let received = fixture.receive("t", "g", 3).await;
    assert_eq!(received.iter().map(|event| &event.body).collect::<Vec<_>>(), ["first", "2999", "unpacked"]);
    let group = SubscriberKey::group(&Name::new("g").unwrap());
    until(&fixture.node, || fixture.topic(|topic| topic.cursor(&group)) == Some(3_002)).await;

    // With another key, nothing counts as clean.
    fixture.node.gateway().state().rules().set_file_rules(vec![rule("t", &json!({"compactBy": "tags.team"}))]);
    fixture.compact().await;
    assert_eq!(fixture.contents(0).await, ["2999", "unpacked"]);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_that_its_partition_has_trimmed_does_not_outlive_its_tombstone_for_native_subscribers() {
    let fixture = Fixture::compacted(2, &[("delete.retention.ms", "0")]).await;
    fixture.put(1, "a", Some("deleted")).await;
    fixture.delete_compacted(1, -1).await;
    fixture.put(1, "a", None).await;
    fixture.put(1, "b", Some("kept")).await;

    fixture.compact().await;
    fixture.compact().await;

    assert_eq!(fixture.receive("t", "", 1).await[0].body, "kept");
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trimmed_tombstone_stays_while_a_pass_skips_the_pack_with_its_value() {
    let fixture = Fixture::compacted(2, &[("delete.retention.ms", "3600000")]).await;
    let set = async |key: &str, value: &str| {
        let change = [(key.to_owned(), ConfigChange::Set(value.to_owned()))];
        fixture.kafka.admin().alter_topic_config("t", &change, false).await.unwrap();
    };
    fixture.put(0, "large", Some(&"x".repeat(700_000))).await;
    fixture.put(1, "a", Some("deleted")).await;
    fixture.compact().await;
    fixture.put(0, "b", None).await;
    fixture.put(0, "c", Some("last")).await;
    fixture.compact().await;

    // No pass covers this tombstone, but its pack is merged with that of the other one.
    set("min.cleanable.dirty.ratio", "0.9").await;
    fixture.put(1, "a", None).await;
    for key in 0..8 {
        fixture.put(0, &key.to_string(), Some(&"x".repeat(20_000))).await;
        fixture.pack().await;
    }
    let merged = fixture.topic(|topic| topic.packs().list()[1].summary);
    assert!(merged.first == 3 && merged.end > 5 && merged.tombstone_time > 0, "{merged:?}");

    fixture.delete_compacted(1, -1).await;
    set("delete.retention.ms", "0").await;
    fixture.compact().await;

    let events = fixture.browse(fixture.topic(Channel::id), false).await;
    assert_eq!(Vec::from_iter(events.iter().map(|(sequence, _)| *sequence))[..4], [1, 2, 4, 5]);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_the_records_of_one_partition_does_not_move_the_start_of_a_compacted_other() {
    let fixture = Fixture::compacted(1, &[]).await;
    for value in ["1", "2", "3"] {
        fixture.put(0, "a", Some(value)).await;
    }
    fixture.kafka.admin().create_partitions("t", 2, false).await.unwrap();
    fixture.put(1, "b", Some("1")).await;
    fixture.compact().await;

    fixture.delete_compacted(1, -1).await;
    fixture.enforce_retention().await;

    // A consumer whose offset is out of range may skip to the end, past the key's last value.
    assert_eq!(fixture.fetch(0, 0).await.unwrap().records[0].offset, 2);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trimmed_tombstone_does_not_keep_a_pass_due() {
    let fixture = Fixture::compacted(1, &[("delete.retention.ms", "3600000")]).await;
    fixture.put(0, "a", None).await;
    fixture.put(0, "b", Some("1")).await;
    fixture.compact().await;
    let has_tombstones = |topic: &Channel| topic.packs().list().iter().any(|pack| pack.summary.tombstone_time > 0);
    assert!(fixture.topic(has_tombstones));

    fixture.delete_compacted(0, 1).await;
    let expire = [("delete.retention.ms".to_owned(), ConfigChange::Set("0".to_owned()))];
    fixture.kafka.admin().alter_topic_config("t", &expire, false).await.unwrap();
    fixture.compact().await;

    assert!(!fixture.topic(has_tombstones));
    assert_eq!(fixture.offsets(0).await, [1]);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pass_ends_when_its_map_of_keys_is_full_and_the_next_goes_on() {
    let fixture = Fixture::compacted(1, &[]).await;
    let value = "x".repeat(600_000);
    for key in ["a", "b", "c", "d"] {
        fixture.put(0, key, Some(&value)).await;
        fixture.put(0, key, Some(&value)).await;
        fixture.pack().await;
    }
    let settings = fixture.node.gateway().topic_settings().of_members();
    let mut packer = fixture.packer();
    assert_eq!(packer.max_keys, kubemq_maintenance::limits::packs::MAX_COMPACTION_KEYS);
    packer.max_keys = 2;

    packer.compact_once(&settings, &mut Progress::default()).await;
    assert_eq!(fixture.offsets(0).await, [1, 3, 4, 5, 6, 7]);

    fixture.compact().await;
    assert_eq!(fixture.offsets(0).await, [1, 3, 5, 7]);
    fixture.node.stop().await;
}

/// Compacts a channel whose 200 survivors lie at both ends of its sequences: 10 at the start, and the others at the end.
async fn unevenly_compacted(partitions: i32) -> Fixture {
    let fixture = Fixture::compacted(partitions, &[]).await;
    let records = |keys: &mut dyn Iterator<Item = u64>| {
        let record = |key: u64| Record { key: Some(format!("{key:04}").into()), ..record(&"v".repeat(300), 1) };
        ProduceBatch { records: keys.map(record).collect(), ..batch(0, &[]) }
    };

    fixture.produce(records(&mut (0..10))).await.unwrap();
    for _ in 0..4 {
        fixture.produce(records(&mut (0..1_000).map(|number| 10 + number % 190))).await.unwrap();
        fixture.pack().await;
    }
    fixture.compact().await;

    assert_eq!((fixture.offsets(0).await.len(), fixture.topic(Channel::waiting)), (200, 200));
    fixture
}

#[tokio::test(flavor = "multi_thread")]
async fn a_limit_on_a_compacted_channel_removes_exactly_its_excess() {
    for partitions in [1, 2] {
        let fixture = unevenly_compacted(partitions).await;
        let each = fixture.topic(Channel::waiting_bytes) / 200;

        for (limit, left) in [
            (json!({"maxMessages": 195}), 195),
            (json!({"maxMessages": 150}), 150),
            (json!({"maxBytes": 99 * each}), 99),
        ] {
            fixture.node.gateway().state().rules().set_file_rules(vec![rule("t", &limit)]);
            assert_eq!(fixture.enforce_retention().await, left);
            assert_eq!(fixture.offsets(0).await.len() as u64, left);
        }
        fixture.node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_count_stays_exact_and_the_lag_an_upper_bound_when_a_trim_ends_in_a_gap() {
    let fixture = unevenly_compacted(1).await;
    let offsets = fixture.offsets(0).await;
    for sequence in (0..4_010).step_by(97) {
        let behind = offsets.iter().filter(|offset| **offset >= sequence).count() as u64;
        assert!((behind..=200).contains(&fixture.topic(|topic| topic.waiting_after(sequence as u64))), "{sequence}");
    }

    for (before, left) in [(7, 193), (3_500, 190), (3_910, 100)] {
        fixture.delete_compacted(0, before).await;
        assert_eq!((fixture.offsets(0).await.len(), fixture.topic(Channel::waiting)), (left, left as u64));
    }
    fixture.node.stop().await;
}

//! Checks retention against a plain model, in random histories with compaction, aborts, open transactions, added
//! partitions and a packer that lags.
//!
//! The model is a list of records, of which the oldest are packed. It judges a check of retention only by the records that
//! were there before and after it.

use std::collections::BTreeSet;

use kubemq_broker::{Channel, ChannelId};
use kubemq_maintenance::retention::RetentionCache;
use kubemq_runtime::Random;
use serde_json::json;

use super::bucket_reads::fixture::{Downloads, ReadBucket};
use super::retention::{MAX_AGE, MAX_AGE_NANOS, noise};
use super::transactions::Producer;
use super::*;

/// `KUBEMQ_RETENTION_SEEDS` overrides this.
const SEEDS: u64 = 16;
const STEPS: usize = 90;
/// The original size at which a span of packed events is full, and also a compressed block.
const SPAN_BYTES: u64 = 256 << 10;

/// A record that was produced. Its index in the model is its sequence in the topic's channel, minus one.
struct Stored {
    partition: usize,
    offset: u64,
    time: u64,
    bytes: u64,
    /// How many of its bytes are random, and how many are zeros.
    noise: u64,
    zeros: u64,
}

impl Stored {
    /// Returns the most that it can take in a pack.
    fn max_packed_bytes(&self) -> u64 {
        self.bytes - self.zeros + self.zeros / 200 + 80
    }
}

#[derive(Debug)]
struct Limits {
    max_events: Option<u64>,
    max_bytes: Option<u64>,
    partition_bytes: Option<u64>,
    /// Records from before this time are too old.
    expired_before: u64,
    is_compacted: bool,
}

/// The indexes of the records that readers find.
struct Contents {
    topic: BTreeSet<usize>,
    partitions: Vec<BTreeSet<usize>>,
    first_offsets: Vec<u64>,
    /// The records before this index have been packed.
    packed: usize,
}

struct Model {
    records: Vec<Stored>,
    limits: Limits,
    /// The number of records from before the topic grew.
    unsplit: usize,
    /// The records before this index have been packed.
    packed: usize,
    /// The most random bytes that were ever packed at once.
    max_pack_noise: u64,
}

impl Model {
    /// Returns the index from which the records are young enough, and within the limits of the topic's channel.
    fn first_allowed(&self, topic: &BTreeSet<usize>) -> usize {
        let mut events = 0;
        let mut bytes = 0;
        let last_over = topic.iter().rfind(|index| {
            events += 1;
            bytes += self.records[**index].bytes;
            self.limits.max_events.is_some_and(|max| events > max)
                || self.limits.max_bytes.is_some_and(|max| bytes > max)
        });

        let first_young = self.records.partition_point(|record| record.time < self.limits.expired_before);
        first_young.max(last_over.map_or(0, |index| index + 1))
    }

    /// Returns whether the packed records after one of `held` may reach `retention.bytes` for this many partitions.
    fn may_be_displaced(&self, index: usize, held: &BTreeSet<usize>, packed: usize, partitions: usize) -> bool {
        let newer = held.range(index + 1..).take_while(|newer| **newer < packed);
        let bytes: u64 = newer.map(|newer| self.records[*newer].max_packed_bytes()).sum();

        self.limits.partition_bytes.is_some_and(|limit| bytes >= limit * partitions as u64)
    }

    fn check_nothing_is_lost(&self, before: &Contents, after: &Contents) -> Result<(), String> {
        let first_allowed = self.first_allowed(&before.topic);

        for (number, held) in before.partitions.iter().enumerate() {
            let mut removed = held.difference(&after.partitions[number]).copied();
            if let Some(index) =
                removed.find(|index| *index >= first_allowed && !self.may_be_displaced(*index, held, after.packed, 1))
            {
                return Err(format!("partition {number} lost record {index}, which was within its limits"));
            }
        }

        for index in before.topic.difference(&after.topic).copied().filter(|index| *index >= first_allowed) {
            let is_held = after.partitions[self.records[index].partition].contains(&index);
            if is_held && !self.may_be_displaced(index, &before.topic, after.packed, before.partitions.len()) {
                return Err(format!("the topic's channel lost record {index}, which was within its limits"));
            }
        }
        Ok(())
    }

    /// A start may pass the offset of a record that was compacted or aborted only on its way to one that it removes, or
    /// if that record has expired and the partition is empty.
    fn check_no_gap_is_passed(&self, before: &Contents, after: &Contents) -> Result<(), String> {
        for (number, held) in before.partitions.iter().enumerate() {
            let removed = held.difference(&after.partitions[number]).chain(before.topic.difference(&after.topic));
            let last_removed = removed.max().copied();

            let offsets = before.first_offsets[number]..after.first_offsets[number];
            let last_passed =
                self.records.iter().rposition(|it| it.partition == number && offsets.contains(&it.offset));
            let has_expired = after.partitions[number].is_empty()
                && last_passed.is_some_and(|index| self.records[index].time < self.limits.expired_before);
            if last_passed > last_removed && !has_expired {
                return Err(format!(
                    "partition {number} passed {last_passed:?}, but removed only up to {last_removed:?}"
                ));
            }
        }
        Ok(())
    }

    fn check_limits_hold(&self, after: &Contents) -> Result<(), String> {
        let first_allowed = self.first_allowed(&after.topic);
        if let Some(index) = after.partitions.iter().chain([&after.topic]).flatten().find(|it| **it < first_allowed) {
            return Err(format!("record {index} stays, although the limits end at {first_allowed}"));
        }

        // One span is beyond the limit. After compaction, so may be the block at its end.
        let Some(limit) = self.limits.partition_bytes else { return Ok(()) };
        let distance = (SPAN_BYTES + self.max_pack_noise) * if self.limits.is_compacted { 2 } else { 1 };
        let packed_noise = |held: &BTreeSet<usize>, from: usize| -> u64 {
            held.range(from..self.packed.max(from)).map(|index| self.records[*index].noise).sum()
        };

        let partitions = after.partitions.iter().map(|held| (packed_noise(held, 0), limit));
        let topic = (packed_noise(&after.topic, self.unsplit), limit * after.partitions.len() as u64);
        match partitions.chain([topic]).find(|(bytes, limit)| *bytes > limit + distance) {
            Some((bytes, limit)) => Err(format!("{bytes} packed bytes stay with a limit of {limit}")),
            None => Ok(()),
        }
    }
}

/// A node and its model.
struct History {
    fixture: Fixture,
    model: Model,
    random: Random,
    known: RetentionCache,
    bucket: Arc<ReadBucket>,
    /// If packs are offloaded: what happens to the downloads of retention.
    downloads: Option<Downloads>,
    transaction: Option<Producer>,
    /// How many tenths of each new value are random.
    noise_tenths: u64,
    /// How many records retention has removed from the partitions.
    removed: usize,
}

impl History {
    /// The bits of the seed choose the limits, so that sixteen seeds have every combination.
    async fn start(seed: u64, downloads: Option<Downloads>) -> Self {
        let random = Random::from_seed(seed);
        let limits = Limits {
            is_compacted: seed & 1 != 0,
            partition_bytes: (seed & 2 != 0).then(|| 20_000 + random.below(200_000)),
            max_bytes: (seed & 4 != 0).then(|| 300_000 + random.below(900_000)),
            max_events: (seed & 8 != 0).then(|| 100 + random.below(200)),
            expired_before: 0,
        };

        let partition_bytes = limits.partition_bytes.map_or("-1".to_owned(), |bytes| bytes.to_string());
        let policy = if limits.is_compacted { "compact,delete" } else { "delete" };
        let config = [
            MAX_AGE,
            ("retention.bytes", &partition_bytes),
            ("cleanup.policy", policy),
            ("min.cleanable.dirty.ratio", "0"),
        ];
        let spec = json!({
            "maxMessages": limits.max_events.unwrap_or(1 << 30),
            "maxBytes": limits.max_bytes.unwrap_or(1 << 40),
        });
        let options = Options { rules: vec![rule("t", &spec)], pack_after: None, ..options() };
        let bucket = ReadBucket::new();
        let options = if downloads.is_some() { bucket.add_to(options) } else { options };

        Self {
            fixture: Fixture::with(options, 1, &config).await,
            model: Model { records: Vec::new(), limits, unsplit: 0, packed: 0, max_pack_noise: 0 },
            random,
            known: RetentionCache::default(),
            bucket,
            downloads,
            transaction: None,
            noise_tenths: 10,
            removed: 0,
        }
    }

    async fn step(&mut self) -> Result<(), String> {
        let partitions = self.fixture.topic(|channel| channel.kafka().partition_count());

        match self.random.below(40) {
            0 if partitions < 3 => self.grow(partitions).await,
            1 | 2 | 29..=32 => self.noise_tenths = [0, 0, 5, 10, 10][self.random.below(5) as usize],
            3..=5 => self.begin_or_end_transaction().await,
            6..=9 => self.fixture.pack().await,
            10..=12 if self.downloads.is_some() => {
                self.fixture.pack().await;
                self.bucket.offload(&self.fixture).await;
            }
            10..=12 => self.fixture.compact().await,
            13..=20 => return self.check_retention().await,
            // These fill blocks of runs.
            21..=23 => {
                for _ in 0..30 {
                    self.produce(1, 100).await;
                }
            }
            24..=28 => self.produce(12, 2_000).await,
            _ => self.produce(5, 60_000).await,
        }

        let packed = self.first_unpacked();
        let newly_packed = self.model.records.iter().take(packed).skip(self.model.packed);
        self.model.max_pack_noise = self.model.max_pack_noise.max(newly_packed.map(|record| record.noise).sum());
        self.model.packed = packed;
        Ok(())
    }

    fn first_unpacked(&self) -> usize {
        self.fixture.topic(Channel::first_unpacked) as usize - 1
    }

    async fn grow(&mut self, partitions: u16) {
        if partitions == 1 {
            self.model.unsplit = self.model.records.len();
        }
        self.fixture.kafka.admin().create_partitions("t", i32::from(partitions) + 1, false).await.unwrap();
    }

    async fn begin_or_end_transaction(&mut self) {
        match self.transaction.take() {
            Some(transaction) => transaction.end(self.random.below(3) == 0).await,
            None => {
                self.transaction = Some(Producer::init(&self.fixture.kafka, "producer").await);
                self.produce_batch(3, 60_000, true).await;
            }
        }
    }

    async fn produce(&mut self, max_records: u64, max_bytes: u64) {
        let is_transactional = self.random.below(3) == 0;

        self.produce_batch(max_records, max_bytes, is_transactional).await;
    }

    async fn produce_batch(&mut self, max_records: u64, max_bytes: u64, is_transactional: bool) {
        let partition =
            self.random.below(self.fixture.topic(|channel| channel.kafka().partition_count()).into()) as usize;
        let first = self.model.records.len();

        let mut records = Vec::new();
        for _ in 0..=self.random.below(max_records) {
            let bytes = self.random.below(max_bytes);
            let random_bytes = bytes * self.noise_tenths / 10;
            let mut value = noise(&self.random, random_bytes as usize);
            value.resize(bytes as usize, 0);

            // Half of the keys are written again soon, and the others never.
            let key = if self.random.below(2) == 0 { self.random.below(3) } else { self.random.u64() };
            records.push(Record { key: Some(key.to_string().into()), value: Some(value.into()), ..Record::default() });
            let zeros = bytes - random_bytes;
            self.model.records.push(Stored { partition, offset: 0, time: 0, bytes: 0, noise: random_bytes, zeros });
        }

        let batch = in_some_form(ProduceBatch { records, ..batch(partition as i32, &[]) }, first as u64);
        let base_offset = match &mut self.transaction {
            Some(transaction) if is_transactional => transaction.produce(batch).await.unwrap(),
            _ => self.fixture.produce(batch).await.unwrap(),
        };

        let stored = self.read(self.fixture.topic(Channel::id), first as u64 + 1..u64::MAX).await;
        for (record, offset) in self.model.records[first..].iter_mut().zip(base_offset as u64..) {
            record.offset = offset;
        }
        for (sequence, time, bytes) in stored {
            let record = &mut self.model.records[sequence as usize - 1];
            record.time = time;
            record.bytes = bytes;
        }
    }

    /// Returns the sequence, the time and the size of each event.
    async fn read(&self, channel: ChannelId, mut sequences: std::ops::Range<u64>) -> Vec<(u64, u64, u64)> {
        let store = &self.fixture.store;
        let reader = store.events();
        let mut events = Vec::new();

        loop {
            let plan = reader.plan(channel, sequences.clone(), 1 << 20).await.unwrap();
            let read = reader.read(&plan).await.or_error().unwrap();
            let Some(next) = read.next_sequence() else { return events };

            sequences.start = next;
            events
                .extend(read.events.into_iter().filter_map(|it| Some((it.sequence, it.time, it.event?.len() as u64))));
        }
    }

    async fn contents(&self) -> Contents {
        let events = self.read(self.fixture.topic(Channel::id), 1..u64::MAX).await;
        let topic = events.iter().map(|(sequence, ..)| *sequence as usize - 1).collect();
        let mut contents =
            Contents { topic, partitions: Vec::new(), first_offsets: Vec::new(), packed: self.first_unpacked() };

        for number in 0..self.fixture.topic(|channel| channel.kafka().partition_count()) {
            let extents: Vec<_> = self.fixture.kafka.read(|state| {
                let partition = state.kafka().partition(state.kafka().topic("t").unwrap(), number).unwrap();
                partition.extents().map(|(channel, sequences)| (channel.id(), sequences)).collect()
            });
            contents.first_offsets.push(extents[0].1.start - 1);

            let mut offsets = BTreeSet::new();
            for (channel, sequences) in extents {
                offsets.extend(self.read(channel, sequences).await.iter().map(|(sequence, ..)| sequence - 1));
            }
            let is_held = |record: &Stored| record.partition == usize::from(number) && offsets.contains(&record.offset);
            contents
                .partitions
                .push((0..self.model.records.len()).filter(|it| is_held(&self.model.records[*it])).collect());
        }
        contents
    }

    /// Lets some of the oldest records expire, and runs retention.
    async fn check_retention(&mut self) -> Result<(), String> {
        let before = self.contents().await;
        if let Some(index) = before.topic.iter().nth(self.random.below(1 + before.topic.len() as u64 / 8) as usize) {
            self.model.limits.expired_before = self.model.limits.expired_before.max(self.model.records[*index].time);
        }

        if let Some(downloads) = self.downloads {
            self.bucket.reset(&self.fixture, downloads).await;
        }
        self.fixture.enforce_retention_at(self.model.limits.expired_before + MAX_AGE_NANOS, &mut self.known).await;
        if self.downloads.is_some() {
            self.bucket.reset(&self.fixture, Downloads::Work).await;
        }

        let after = self.contents().await;
        let count = |contents: &Contents| contents.partitions.iter().map(BTreeSet::len).sum::<usize>();
        self.removed += count(&before) - count(&after);

        self.model.check_nothing_is_lost(&before, &after)?;
        self.model.check_no_gap_is_passed(&before, &after)?;

        // Without the bucket, the blocks at a cut stay.
        if self.downloads == Some(Downloads::Fail) { Ok(()) } else { self.model.check_limits_hold(&after) }
    }

    async fn check_expiry_without_bucket(&mut self) {
        if let Some(transaction) = self.transaction.take() {
            transaction.end(false).await;
        }
        self.bucket.reset(&self.fixture, Downloads::Fail).await;

        let later = self.fixture.node.gateway().time().now().0 + 2 * MAX_AGE_NANOS;
        assert_eq!(self.fixture.enforce_retention_at(later, &mut self.known).await, 0);
        assert!(self.contents().await.partitions.iter().all(BTreeSet::is_empty));
        self.fixture.kafka.read(|state| {
            assert!(
                state
                    .kafka()
                    .partitions(state.kafka().topic("t").unwrap())
                    .all(|partition| partition.offsets().is_empty())
            );
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_removes_what_exceeds_a_limit_and_nothing_else() {
    check_histories(None).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_of_offloaded_events_is_exact_while_the_bucket_works() {
    check_histories(Some(Downloads::Work)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_removes_nothing_early_while_the_bucket_fails() {
    check_histories(Some(Downloads::Fail)).await;
}

async fn check_histories(downloads: Option<Downloads>) {
    let seeds = std::env::var("KUBEMQ_RETENTION_SEEDS").map_or(SEEDS, |seeds| seeds.parse().unwrap());
    let mut failures = Vec::new();
    let mut removed = 0;

    // Odd seeds compact their topics, which rules out offloading.
    for seed in (0..seeds).filter(|seed| downloads.is_none() || seed & 1 == 0) {
        let mut history = History::start(seed, downloads).await;
        for step in 0..STEPS {
            if let Err(failure) = Box::pin(history.step()).await {
                failures.push(format!("seed {seed}, step {step}: {failure}; {:?}", history.model.limits));
                break;
            }
        }

        if downloads.is_some() {
            Box::pin(history.check_expiry_without_bucket()).await;
        }

        removed += history.removed;
        history.fixture.node.stop().await;
    }

    assert!(failures.is_empty(), "{failures:#?}");
    assert!(removed > 0);
}

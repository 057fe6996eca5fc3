//! Packing changes nothing that a reader sees.

use kubemq_broker::{Channel, ChannelId, KafkaOperation, Operation};
use kubemq_formats::packs::MAX_PACK_BYTES;
use kubemq_formats::topics::RecordPosition;
use kubemq_maintenance::limits::packs::{MIN_PACK_BYTES, SWEEP_WINDOW_BYTES};
use kubemq_maintenance::testing::{Packer, Progress};
use kubemq_runtime::Random;

use super::*;

/// What the readers of one channel see.
#[derive(Debug, PartialEq)]
pub(super) struct View {
    /// The start, the first and last sequences, the number of events, and the lag at some offsets.
    figures: Vec<Option<u64>>,
    /// The sequence, time and bytes of each event.
    events: Vec<(u64, u64, Bytes)>,
    /// The sequences and bytes that browsing finds, forward and then backward.
    browsed: Vec<(u64, Bytes)>,
    /// The first event that searches by time and by position find.
    found: Vec<Option<u64>>,
}

impl Fixture {
    pub(super) fn packer(&self) -> Packer {
        let retention = self.node.gateway().topic_settings().retention().clone();
        Packer::new(self.node.replica(), Some(Duration::ZERO), retention)
    }

    /// Packs everything that is worth a pack, and cleans up.
    pub(super) async fn pack(&self) {
        let settings = self.node.gateway().topic_settings().of_members();
        while self.packer().pack_once(&settings, &mut Progress::default()).await {}
    }

    pub(super) fn topic<T>(&self, query: impl FnOnce(&Channel) -> T) -> T {
        self.kafka.read(|state| query(state.kafka().topic("t").unwrap()))
    }

    pub(super) async fn submit(&self, operation: impl Into<Operation>) {
        self.node.gateway().proposer().submit(vec![operation.into().to_bytes()]).await.unwrap();
    }

    async fn read_events(&self, id: ChannelId, max_bytes: u64) -> Vec<(u64, u64, Bytes)> {
        let store = &self.store;
        let reader = store.events();
        let mut events = Vec::new();
        let mut next = 1;

        loop {
            let read =
                reader.read(&reader.plan(id, next..u64::MAX, max_bytes).await.unwrap()).await.or_error().unwrap();
            let Some(following) = read.next_sequence() else { return events };
            next = following;
            events.extend(read.events.into_iter().filter_map(|it| Some((it.sequence, it.time, it.event?))));
        }
    }

    pub(super) async fn browse(&self, id: ChannelId, reverse: bool) -> Vec<(u64, Bytes)> {
        let mut browsed: Vec<(u64, Bytes)> = Vec::new();

        loop {
            let after = |(last, _): &(u64, Bytes)| if reverse { last - 1 } else { last + 1 };
            let from = browsed.last().map_or(if reverse { u64::MAX } else { 0 }, after);
            let page = self.node.gateway().state().index().messages(id, from, reverse, 50).await.unwrap();
            if page.is_empty() {
                return browsed;
            }

            let deliveries = self.node.gateway().inspector().read_batch(Kind::EventsStore, &page).await.unwrap();
            browsed.extend(deliveries.into_iter().map(Option::unwrap).map(|it| (it.sequence, it.message)));
        }
    }

    async fn view(&self, id: ChannelId) -> View {
        let store = &self.store;
        let index = store.index();
        let events = self.read_events(id, 20_000).await;
        let samples = || events.iter().step_by(events.len() / 5 + 1);
        let browsed = [self.browse(id, false).await, self.browse(id, true).await].concat();

        let mut found = Vec::new();
        for (sequence, time, _) in samples() {
            let location = index.message(id, *sequence).await.unwrap().unwrap();
            for first in [
                index.first_event_from(id, *time).await,
                index.first_event_from(id, time + 1).await,
                index.first_from_body(id, location.entry, location.part + 1).await,
            ] {
                let first = first.unwrap();
                found.push(events.iter().map(|(sequence, ..)| *sequence).find(|sequence| *sequence >= first));
            }
            found.push(index.stored_at(id, *sequence).await.unwrap());
        }

        let figures = self.kafka.read(|state| {
            let it = state.channel_by_id(id).unwrap();
            let lags = samples().map(|(sequence, ..)| Some(it.waiting_after(*sequence)));
            [Some(it.start()), it.first_sequence(), it.last_sequence(), Some(it.waiting())]
                .into_iter()
                .chain(lags)
                .collect()
        });
        View { figures, events, browsed, found }
    }

    /// Returns the views of the topic's channel and of its partitions, and what Kafka consumers fetch.
    pub(super) async fn views(&self) -> (Vec<View>, Vec<Vec<String>>) {
        let mut views = Vec::new();
        for id in self.topic(|topic| [&[topic.id()], topic.kafka().partition_ids()].concat()) {
            views.push(self.view(id).await);
        }

        let mut contents = Vec::new();
        for partition in 0..self.topic(|channel| channel.kafka().partition_count()) {
            contents.push(self.contents(partition.into()).await);
        }
        (views, contents)
    }

    /// Checks that the positions of the topic's events lead to the same events in the partitions.
    async fn assert_positions(&self, views: &[View]) {
        let sequences: Vec<u64> = views[0].events.iter().map(|(sequence, ..)| *sequence).step_by(5).collect();
        let store = &self.store;
        let index = store.index();
        let positions = index.record_positions(self.topic(Channel::id), &sequences).await.unwrap();

        for (sequence, time, bytes) in views[0].events.iter().step_by(5) {
            for (partition, view) in views[1..].iter().enumerate() {
                if let Some((own, ..)) = view.events.iter().find(|it| it.1 == *time && it.2 == *bytes) {
                    assert_eq!(positions[sequence], RecordPosition { partition: partition as u16, offset: own - 1 });
                }
            }
        }
    }

    /// Produces `count` records of about 200 bytes.
    pub(super) async fn fill(&self, partition: i32, count: u64) {
        self.produce(self.numbered(partition, count)).await.unwrap();
    }

    pub(super) fn numbered(&self, partition: i32, count: u64) -> ProduceBatch {
        let end = self.topic(Channel::next_sequence);
        let values: Vec<String> = (end..end + count).map(|number| format!("{number:0200}")).collect();

        batch(partition, &values.iter().map(String::as_str).collect::<Vec<_>>())
    }

    pub(super) async fn change_at_random(&self, random: &Random) {
        let partitions = self.topic(|channel| channel.kafka().partition_count());
        let partition = random.below(partitions.into()) as i32;
        let id = self.topic(Channel::id);
        let upto = self.topic(|topic| topic.start() + random.below(topic.next_sequence() - topic.start() + 1));

        match random.below(24) {
            0 if partitions < 4 => {
                self.kafka.admin().create_partitions("t", i32::from(partitions) + 1, false).await.unwrap()
            }
            1 => self.submit(Operation::Trim { channel: id, upto }).await,
            2 => self.submit(KafkaOperation::TrimAfterSplit { topic: id, upto }).await,
            3 | 4 => {
                let end = self.find(partition, OffsetQuery::Latest).await.offset;
                self.kafka.admin().delete_records(&at(partition), random.below(end as u64 + 1) as i64).await.unwrap();
            }
            5..=9 => self.store(event("t", "native", &[("kafka.partition", &partition.to_string())])).await.unwrap(),
            _ => {
                let batch = self.numbered(partition, 1 + random.below(40));
                self.produce(in_some_form(batch, self.topic(Channel::next_sequence))).await.unwrap();
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn packing_changes_nothing_that_a_reader_sees() {
    for seed in 0..3 {
        let random = Random::from_seed(seed);
        let disk = MemoryDisk::default();
        let fixture = Fixture::open(options(), &disk).await;
        fixture.create("t", 1, &[]).await.unwrap();

        for round in 0..12 {
            for _ in 0..12 {
                fixture.change_at_random(&random).await;
            }
            let before = fixture.views().await;
            fixture.assert_positions(&before.0).await;
            fixture.pack().await;
            fixture.assert_positions(&before.0).await;
            assert!(fixture.views().await == before, "seed {seed}, round {round}");
        }
        fixture.fill(0, 200).await;
        fixture.pack().await;
        assert_eq!(fixture.topic(Channel::unpacked_count), 0);
        assert_eq!(fixture.node.gateway().status().packing().backlogs(0), []);

        // The originals are no longer referenced, so this reads only packs.
        let before = fixture.views().await;
        fixture.node.raft().snapshot().await.unwrap();
        fixture.node.stop().await;
        let fixture = Fixture::open(options(), &disk).await;
        assert!(fixture.views().await == before, "seed {seed}");
        fixture.node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_that_was_planned_before_its_events_were_packed_gets_them_all() {
    let fixture = Fixture::new(1).await;
    fixture.fill(0, 100).await;
    let store = &fixture.store;
    let reader = store.events();
    let mut plan = reader.plan(fixture.topic(Channel::id), 1..101, u64::MAX).await.unwrap();
    let contents =
        async |plan: &_| reader.read(plan).await.events.into_iter().map(|it| it.event.unwrap()).collect::<Vec<_>>();
    let before = contents(&plan).await;

    fixture.pack().await;
    // As if their segment had been reclaimed.
    plan.ranges.iter_mut().for_each(|range| range.entry += 1_000_000);

    assert_eq!(contents(&plan).await, before);
    assert_eq!(fixture.store.corruption().skipped(), 0);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscriber_gets_packed_events_that_are_far_larger_than_their_neighbors() {
    let fixture = Fixture::new(1).await;
    let large = "x".repeat(400_000);
    fixture.fill(0, 1_000).await;
    for _ in 0..6 {
        fixture.produce(batch(0, &[&large])).await.unwrap();
    }
    fixture.fill(0, 3_000).await;
    fixture.pack().await;
    fixture.fill(0, 1).await;

    let received = fixture.receive("t", "", 4_007).await;

    let bodies: Vec<String> = received.iter().map(|event| String::from_utf8(event.body.to_vec()).unwrap()).collect();
    assert!(bodies == fixture.contents(0).await);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn packs_have_a_max_size_and_small_ones_are_merged() {
    let fixture = Fixture::new(2).await;
    fixture.fill(0, MIN_PACK_BYTES / 400).await;
    fixture.pack().await;
    assert_eq!(fixture.topic(|topic| topic.packs().list().len()), 0, "too little for a pack");

    for count in [1, 2, 3, 4, 5, 6, 7, 1] {
        fixture.fill(1, 100).await;
        fixture.pack().await;
        assert_eq!(fixture.topic(|topic| topic.packs().list().len()), count);
    }

    let value = "x".repeat(100_000);
    for _ in 0..=SWEEP_WINDOW_BYTES / 1_000_000 {
        fixture.produce(batch(0, &[value.as_str(); 10])).await.unwrap();
    }
    fixture.pack().await;
    let sizes: Vec<u64> =
        fixture.topic(|topic| topic.packs().list().iter().map(|pack| pack.summary.bytes.into()).collect());
    assert!(
        sizes.iter().sum::<u64>() > SWEEP_WINDOW_BYTES && sizes.iter().all(|size| *size <= MAX_PACK_BYTES),
        "{sizes:?}"
    );
    assert!(fixture.topic(|channel| channel.packs().stored_bytes()) < 100_000);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quiet_partition_keeps_only_its_own_records_on_disk() {
    let fixture = Fixture::new(2).await;
    fixture.fill(0, 1).await;
    for _ in 0..3 {
        fixture.fill(1, 500).await;
        fixture.pack().await;
    }

    fixture.kafka.admin().delete_records(&at(1), -1).await.unwrap();
    fixture.submit(Operation::Trim { channel: fixture.topic(Channel::id), upto: u64::MAX }).await;
    fixture.pack().await;
    assert_eq!(fixture.contents(0).await.len(), 1);
    assert!(fixture.topic(|topic| topic.packs().list().len() == 1 && topic.packs().list()[0].summary.bytes < 400));

    fixture.kafka.admin().delete_records(&at(0), -1).await.unwrap();
    fixture.pack().await;
    assert_eq!(fixture.topic(|channel| channel.packs().stored_bytes()), 0);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_events_that_do_not_compress_are_packed_only_on_the_way_to_some_that_do() {
    let fixture = Fixture::new(1).await;
    let random = Random::from_seed(1);
    for _ in 0..20 {
        let body: Vec<u8> = (0..32_000).flat_map(|_| random.u64().to_le_bytes()).collect();
        fixture.store(Message { body: body.into(), ..event("t", "", &[]) }).await.unwrap();
    }
    fixture.pack().await;
    assert_eq!(fixture.topic(Channel::unpacked_count), 20);
    assert_eq!(fixture.node.gateway().status().packing().backlogs(0), []);

    fixture.fill(0, 100).await;
    fixture.node.gateway().status().packing().retry_incompressible(u64::MAX);
    fixture.pack().await;
    assert_eq!(fixture.topic(Channel::unpacked_count), 0);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_byte_limit_of_a_topic_measures_packs_and_a_native_one_measures_events() {
    let fixture = Fixture::with(options(), 2, &[("retention.bytes", "100000")]).await;
    fixture.fill(0, 2_000).await;
    assert_eq!(fixture.enforce_retention().await, 2_000, "only packs count");
    fixture.pack().await;
    fixture.fill(0, 2_000).await;
    let small = pairs(&[("retention.bytes", "100")]);
    fixture.kafka.admin().replace_topic_config("t", &small, false).await.unwrap();
    assert_eq!(fixture.enforce_retention().await, 4_000, "the unpacked ones may compress far better");

    fixture.pack().await;
    let quarter = fixture.topic(|topic| topic.packs().size().stored) / 4;
    for (limit, kept) in [(3 * quarter, 4_000), (quarter, 2_000)] {
        let config = pairs(&[("retention.bytes", &limit.to_string())]);
        fixture.kafka.admin().replace_topic_config("t", &config, false).await.unwrap();
        assert_eq!(fixture.enforce_retention().await, kept, "only packs that are wholly beyond the limit go");
    }

    let bytes = fixture.topic(|topic| topic.waiting_bytes() / topic.waiting()) * 500;
    fixture.node.gateway().state().rules().set_file_rules(vec![rule("t", &serde_json::json!({"maxBytes": bytes}))]);
    assert!((490..=500).contains(&fixture.enforce_retention().await));
    assert_eq!(fixture.contents(0).await.len() as u64, fixture.topic(Channel::waiting));
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_by_age_cuts_a_pack_at_the_exact_event() {
    let fixture = Fixture::new(2).await;
    fixture.fill(0, 60).await;
    fixture.fill(1, 60).await;
    let between = fixture.node.gateway().time().now().0;
    let clock = &fixture.node.gateway().runtime().clock;
    clock.sleep(Duration::from_millis(2)).await;
    fixture.fill(1, 30).await;
    fixture.pack().await;

    let mut firsts = Vec::new();
    for id in fixture.topic(|topic| [&[topic.id()], topic.kafka().partition_ids()].concat()) {
        firsts.push(fixture.node.gateway().state().index().first_event_from(id, between + 1).await.unwrap());
    }
    assert_eq!(firsts, [121, 61, 61]);

    fixture.kafka.admin().replace_topic_config("t", &pairs(&[("retention.ms", "0")]), false).await.unwrap();
    assert_eq!(fixture.enforce_retention().await, 0);
    fixture.pack().await;
    assert_eq!(fixture.topic(|channel| channel.packs().stored_bytes()), 0);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_channel_with_a_short_retention_is_not_packed() {
    let retention = (kubemq_maintenance::limits::packs::MIN_PACKED_RETENTION.as_millis() - 1).to_string();
    let fixture = Fixture::with(options(), 1, &[("retention.ms", &retention)]).await;
    fixture.fill(0, 500).await;

    fixture.pack().await;

    assert_eq!(fixture.topic(Channel::unpacked_count), 500);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_size_limit_removes_only_its_excess_from_a_pack_with_uneven_events() {
    let fixture = Fixture::new(1).await;
    let large = "x".repeat(20_000);
    fixture.produce(batch(0, &[large.as_str(); 40])).await.unwrap();
    fixture.fill(0, 900).await;
    fixture.pack().await;

    let limit = fixture.topic(Channel::waiting_bytes) - 100_000;
    fixture.node.gateway().state().rules().set_file_rules(vec![rule("t", &serde_json::json!({"maxBytes": limit}))]);

    assert_eq!(fixture.enforce_retention().await, 935);
    assert_eq!(fixture.contents(0).await.len(), 935);
    fixture.node.stop().await;
}

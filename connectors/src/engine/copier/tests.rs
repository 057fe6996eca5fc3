use std::ops::Range;

use async_trait::async_trait;
use parking_lot::Mutex;

use super::*;
use crate::config::{self, Tree, ValueResolver};
use crate::engine::Phase;
use crate::mirror::{EncodedRecords, Partition, Record};
use crate::registry::ECHO_ONLY;
use crate::saved_value::Content;

/// One partition of the source, its mirror, and the reader between them.
#[derive(Default)]
struct Sides {
    id: String,
    offsets: Range<i64>,
    source: Vec<Record>,
    is_offline: bool,
    mirror: Vec<Record>,
    end: i64,
    saved: BTreeMap<String, Content>,
    source_start: i64,
    tombstone_ttl: Option<Duration>,
    comparisons: u32,
    rejects_saves: bool,
    rejects_skips: bool,
    calls: u32,
    /// Every call with a multiple of this number fails.
    failure_period: u32,
}

impl Sides {
    /// Adds offsets, of which every third has no record.
    fn grow(&mut self, end: i64, value: &'static str) {
        let offsets = (self.offsets.end..end).filter(|offset| offset % 3 != 2);
        self.source.extend(offsets.map(|offset| Record { offset, value: Some(value.into()), ..Record::default() }));
        self.offsets.end = end;
    }

    /// Adds a record for each key, and compacts the source. A key in upper case is deleted, and its tombstone removed.
    fn write(&mut self, keys: &str) {
        for letter in keys.chars() {
            let key = Some(bytes::Bytes::from(letter.to_ascii_lowercase().to_string()));
            self.source.retain(|record| record.key != key);
            if letter.is_lowercase() {
                self.source.push(Record {
                    offset: self.offsets.end,
                    key,
                    value: Some("v".into()),
                    ..Record::default()
                });
            }
            self.offsets.end += 1;
        }
    }

    fn keep(&mut self, offsets: Range<i64>) {
        self.source.retain(|record| offsets.contains(&record.offset));
        self.offsets = offsets;
    }

    fn call(&mut self) -> Result<(), Failure> {
        self.calls += 1;
        if self.calls.is_multiple_of(self.failure_period) { Err(Failure::unavailable("injected")) } else { Ok(()) }
    }
}

#[derive(Clone, Default)]
struct Fake(Arc<Mutex<Sides>>);

struct Reader {
    sides: Arc<Mutex<Sides>>,
    position: Mutex<Option<i64>>,
}

#[async_trait]
impl LogReader for Reader {
    async fn topics(&self) -> Result<Vec<SourceTopic>, Failure> {
        let sides = self.sides.lock();
        let offsets = if sides.is_offline { None } else { Some(sides.offsets.clone()) };
        Ok(vec![SourceTopic { name: "t".to_owned(), id: sides.id.clone(), partitions: vec![offsets], problem: None }])
    }

    async fn assign(&self, offsets: Vec<(Partition, i64)>) -> Result<(), Failure> {
        assert_eq!(self.position.lock().replace(offsets[0].1), None);
        Ok(())
    }

    async fn unassign(&self, _: Vec<Partition>) -> Result<(), Failure> {
        assert!(self.position.lock().take().is_some());
        Ok(())
    }

    async fn read(&self) -> Result<Vec<Batch>, Failure> {
        runtime::sleep(Duration::from_millis(300)).await;
        let mut sides = self.sides.lock();
        let Some(position) = *self.position.lock() else { return Ok(Vec::new()) };
        let partition = Partition { topic: "t".to_owned(), number: 0 };

        // Like librdkafka, it reads on after records that it could not decode.
        let next_offset = sides.offsets.end.min(position + 5);
        *self.position.lock() = Some(next_offset);
        if position < sides.offsets.start || position > sides.offsets.end || sides.call().is_err() {
            return Ok(vec![Batch { partition, problem: Some("unreadable".to_owned()), ..Batch::default() }]);
        }

        let mut records = EncodedRecords::default();
        for record in sides.source.iter().filter(|record| (position..next_offset).contains(&record.offset)) {
            records.push(record.offset, record.timestamp, record.key.as_deref(), record.value.as_deref());
        }
        Ok(vec![Batch { partition, records, next_offset, problem: None }])
    }

    async fn publish_progress(&self, _: Vec<(Partition, i64)>) -> Result<(), Failure> {
        Ok(())
    }
}

#[async_trait]
impl Mirrors for Fake {
    async fn ends(&self, _: &str) -> Result<Vec<i64>, Failure> {
        let mut sides = self.0.lock();
        sides.call()?;
        Ok(vec![sides.end])
    }

    async fn last_records(&self, _: &Partition, _: i64) -> Result<Vec<Record>, Failure> {
        Ok(self.0.lock().mirror.last().cloned().into_iter().collect())
    }

    async fn first_records(&self, _: &Partition, offsets: Range<i64>) -> Result<Vec<Record>, Failure> {
        Ok(self.0.lock().mirror.iter().filter(|record| offsets.contains(&record.offset)).take(2).cloned().collect())
    }

    fn tombstone_ttl(&self, _: &str) -> Option<Duration> {
        self.0.lock().tombstone_ttl
    }

    async fn set_source_starts(&self, _: &str, starts: Vec<i64>) -> Result<(), Failure> {
        self.0.lock().source_start = starts[0];
        Ok(())
    }

    async fn copy(&self, _: &Partition, offsets: Range<i64>, records: Vec<Record>) -> Result<(), Failure> {
        let mut sides = self.0.lock();
        assert_eq!(offsets.start, sides.end);

        sides.call()?;
        sides.mirror.extend(records);
        sides.end = offsets.end;
        sides.call()
    }

    async fn skip_deleted(&self, partition: &Partition, offsets: Range<i64>) -> Result<(), Failure> {
        if self.0.lock().rejects_skips {
            return Err(Failure::unavailable("cannot skip"));
        }
        self.copy(partition, offsets, Vec::new()).await
    }
}

struct FakeValue {
    sides: Arc<Mutex<Sides>>,
    name: String,
}

#[async_trait]
impl SavedValue for FakeValue {
    async fn load(&self) -> Result<Option<Content>, Failure> {
        Ok(self.sides.lock().saved.get(&self.name).cloned())
    }

    async fn save(&self, content: Content) -> Result<(), Failure> {
        let mut sides = self.sides.lock();
        if sides.rejects_saves {
            return Err(Failure::unavailable("cannot save"));
        }

        sides.saved.insert(self.name.clone(), content);
        Ok(())
    }
}

fn binding() -> Binding {
    let text = "bindings: [{name: b, source: {kind: queue, properties: {channel: q}}, target: {kind: events-store}}]";
    let file = kubemq_schema::file::parse(text, std::path::Path::new("bindings.yaml")).unwrap();
    let Tree::Section(entries) = file else { panic!("not a section") };
    let resolver = ValueResolver::new([].into(), std::path::PathBuf::new());

    config::read(&entries[0].tree, &ECHO_ONLY, &resolver).unwrap().remove(0)
}

impl Fake {
    /// Returns a source with 30 offsets that are already copied.
    async fn copied() -> Self {
        let fake = Self::default();
        fake.0.lock().id = "first".to_owned();
        fake.0.lock().grow(30, "old");
        fake.expect(Phase::Running, "", 30).await;
        fake
    }

    /// Returns a compacted source whose keys from `a` to `h` are already copied.
    async fn compacted(tombstone_ttl: Duration) -> Self {
        let fake = Self::default();
        fake.0.lock().tombstone_ttl = Some(tombstone_ttl);
        fake.0.lock().write("abcdefgh");
        fake.expect(Phase::Running, "", 8).await;
        assert_eq!(fake.0.lock().comparisons, 0);
        fake
    }

    fn reader(&self) -> Arc<dyn LogReader> {
        Arc::new(Reader { sides: Arc::clone(&self.0), position: Mutex::default() })
    }

    /// Starts a copier, and cancels it after some minutes.
    async fn run(&self) -> Arc<State> {
        let sides = Arc::clone(&self.0);
        let fake = self.clone();
        let copier = Copier {
            binding: Arc::new(binding()),
            reader: self.reader(),
            open_reader: Box::new(move || {
                fake.0.lock().comparisons += 1;
                Box::pin(std::future::ready(Ok(fake.reader())))
            }),
            comparisons: Comparisons::default(),
            mirrors: Arc::new(self.clone()),
            saved_value: Box::new(move |name: &str| {
                Box::new(FakeValue { sides: Arc::clone(&sides), name: name.to_owned() }) as Box<dyn SavedValue>
            }),
            state: Arc::default(),
            metrics: Arc::default(),
        };

        assert!(runtime::timeout(Duration::from_secs(300), copier.run()).await.is_err());
        copier.state
    }

    async fn expect(&self, phase: Phase, text: &str, end: i64) {
        let (actual, reason) = self.run().await.current();
        assert!(actual == phase && reason.contains(text), "{actual:?}: {reason}");
        assert_eq!(self.0.lock().end, end);
    }
}

#[tokio::test(start_paused = true)]
async fn failed_reads_and_writes_leave_no_gap_and_no_duplicate() {
    for failure_period in 9..25 {
        let fake = Fake::default();
        fake.0.lock().failure_period = failure_period;
        fake.0.lock().grow(90, "a");
        assert_eq!(fake.run().await.progress().unwrap().lag, 0);

        let sides = fake.0.lock();
        assert_eq!(sides.mirror, sides.source, "{failure_period}");
        assert_eq!(sides.end, 90);
    }
}

#[tokio::test(start_paused = true)]
async fn restored_mirror_gets_its_lost_records_again() {
    let fake = Fake::copied().await;
    fake.0.lock().mirror.retain(|record| record.offset < 10);
    fake.0.lock().end = 10;
    fake.expect(Phase::Running, "", 30).await;

    let sides = fake.0.lock();
    assert_eq!(sides.mirror, sides.source);
}

#[tokio::test(start_paused = true)]
async fn truncated_source_is_not_followed_even_after_it_has_grown_again() {
    let fake = Fake::copied().await;
    fake.0.lock().keep(0..20);
    fake.expect(Phase::Waiting, "ends before the mirror's offset 30", 30).await;

    fake.0.lock().grow(60, "new");
    fake.expect(Phase::Waiting, "different records at offset 28", 30).await;
}

#[tokio::test(start_paused = true)]
async fn recreated_source_needs_a_new_mirror() {
    let fake = Fake::copied().await;
    fake.0.lock().id = "second".to_owned();
    fake.0.lock().grow(60, "new");
    fake.expect(Phase::Waiting, "created again", 30).await;

    fake.0.lock().mirror.clear();
    fake.0.lock().end = 0;
    fake.expect(Phase::Running, "", 60).await;
}

#[tokio::test(start_paused = true)]
async fn offline_partition_and_deleted_offsets_are_reported() {
    let fake = Fake::copied().await;
    fake.0.lock().grow(60, "new");
    fake.0.lock().is_offline = true;
    fake.expect(Phase::Waiting, "partition 0: its leader", 30).await;

    fake.0.lock().keep(42..60);
    fake.0.lock().is_offline = false;
    fake.expect(Phase::Running, "deleted 12 offsets", 60).await;
    assert_eq!(fake.0.lock().source_start, 42);
}

#[tokio::test(start_paused = true)]
async fn missed_offsets_are_saved_first_counted_once_and_kept_as_long_as_the_mirror() {
    let fake = Fake::copied().await;
    fake.0.lock().grow(60, "new");
    fake.0.lock().keep(42..60);
    fake.0.lock().rejects_saves = true;
    fake.expect(Phase::Waiting, "cannot save", 30).await;

    fake.0.lock().rejects_saves = false;
    fake.0.lock().rejects_skips = true;
    fake.expect(Phase::Waiting, "cannot skip", 30).await;

    fake.0.lock().keep(45..60);
    fake.0.lock().rejects_skips = false;
    fake.expect(Phase::Running, "deleted 15 offsets", 60).await;
    assert_eq!(fake.run().await.missed_offsets(), 15);

    fake.0.lock().mirror.clear();
    fake.0.lock().end = 0;
    fake.expect(Phase::Running, "", 60).await;
    assert_eq!(fake.run().await.missed_offsets(), 0);
}

#[tokio::test(start_paused = true)]
async fn key_whose_tombstone_was_never_copied_is_found_among_many_that_were_overwritten() {
    for (offset, key) in "ABCDEFGH".chars().enumerate() {
        let fake = Fake::compacted(Duration::ZERO).await;
        fake.0.lock().write(&format!("abcdefgh{key}"));

        for _restart in 0..2 {
            fake.expect(Phase::Waiting, &format!("deleted the key of the record at offset {offset},"), 17).await;
        }
        assert!(fake.run().await.progress().unwrap().pending_topics.is_empty());

        fake.0.lock().mirror.clear();
        fake.0.lock().end = 0;
        fake.expect(Phase::Running, "", 17).await;
    }
}

#[tokio::test(start_paused = true)]
async fn keys_are_compared_once_and_only_after_a_long_pause() {
    for (tombstone_ttl, comparisons) in [(Duration::ZERO, 1), (Duration::from_secs(3600), 0)] {
        let fake = Fake::compacted(tombstone_ttl).await;
        fake.0.lock().write("abcabcdXe");

        let progress = fake.run().await.progress().unwrap();
        assert!(progress.stuck_topics.is_empty() && progress.pending_topics.is_empty(), "{progress:?}");
        assert_eq!(fake.0.lock().comparisons, comparisons);
    }
}

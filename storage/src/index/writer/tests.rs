use super::super::{MemoryIndex, SledIndex, SledOptions};
use super::*;
use std::time::Duration;

const TEST_TIMEOUT: Duration = Duration::from_secs(20);

fn block(byte: u8) -> Bytes {
    Bytes::from(vec![byte; 1500])
}

async fn wait_for(writer: &IndexWriter, runtime: &Runtime, condition: impl FnMut(&IndexState) -> bool) -> IndexState {
    let mut state = writer.state();
    runtime
        .clock
        .timeout(TEST_TIMEOUT, state.wait_for(condition))
        .await
        .expect("the state changes in time")
        .expect("the index thread is running");
    state.borrow().clone()
}

#[tokio::test]
async fn blocks_round_trip() {
    let runtime = Runtime::real();
    let writer = IndexWriter::start(|| Ok((MemoryIndex::new(), OpenOutcome::Fresh)), &runtime);
    for first in 0..100 {
        writer.put(BlockKey::runs(1, first), block(u8::try_from(first).unwrap())).unwrap();
    }
    assert_eq!(writer.get(BlockKey::runs(1, 7)).await, Ok(Some(block(7))));
    writer.remove(KeySpace::Runs, 1, 0..=49).unwrap();
    let missing = writer.missing(vec![BlockKey::runs(1, 49), BlockKey::runs(1, 50), BlockKey::runs(2, 50)]).await;
    assert_eq!(missing, Ok(vec![BlockKey::runs(1, 49), BlockKey::runs(2, 50)]));
    writer.shrink();
    writer.close().await;
    assert_eq!(writer.stats(), IndexStats { blocks: 50, disk_bytes: 0, written: 100, rejected: 0 });
    assert_eq!(writer.get(BlockKey::runs(1, 50)).await, Err(IndexError::Closed));
    assert_eq!(*writer.state().borrow(), IndexState::Closed);
}

#[tokio::test]
async fn a_full_queue_rejects_immediately() {
    let runtime = Runtime::real();
    let (release, gate) = std::sync::mpsc::channel::<()>();
    let open = move || {
        gate.recv().ok();
        Ok((MemoryIndex::new(), OpenOutcome::Fresh))
    };
    let writer = IndexWriter::start(open, &runtime);
    let max_blocks = MAX_QUEUED_BYTES / (64 * 1024);
    for n in 0..max_blocks {
        writer.put(BlockKey::runs(1, n as u64), Bytes::from(vec![0; 64 * 1024])).unwrap();
    }
    assert_eq!(writer.put(BlockKey::runs(2, 0), block(0)), Err(IndexQueueFull), "the queued bytes are limited");
    for _ in max_blocks..MAX_QUEUED_REQUESTS {
        writer.remove(KeySpace::Runs, 9, 0..=1).unwrap();
    }
    assert_eq!(
        writer.put(BlockKey::runs(2, 0), Bytes::new()),
        Err(IndexQueueFull),
        "the number of queued requests is limited"
    );
    assert_eq!(writer.remove(KeySpace::Runs, 9, 0..=1), Err(IndexQueueFull));
    assert_eq!(writer.stats().rejected, 3);
    release.send(()).unwrap();
    assert_eq!(writer.missing(vec![BlockKey::runs(1, 0), BlockKey::runs(2, 0)]).await, Ok(vec![BlockKey::runs(2, 0)]));
    writer.put(BlockKey::runs(2, 0), block(0)).unwrap();
    assert_eq!(writer.missing(vec![BlockKey::runs(2, 0)]).await, Ok(vec![]));
}

#[tokio::test]
async fn a_read_waits_for_queued_writes_only_after_a_miss() {
    let runtime = Runtime::real();
    let (release, gate) = std::sync::mpsc::channel::<()>();
    let open = move || {
        let mut inner = MemoryIndex::new();
        inner.put(BlockKey::runs(1, 1), &block(1))?;
        // Each put blocks until the test releases it.
        let before_put = move || {
            gate.recv().ok();
            Ok(())
        };
        Ok((HookedIndex { inner, before_put: Box::new(before_put), can_clear: true }, OpenOutcome::Kept))
    };
    let writer = IndexWriter::start(open, &runtime);
    for first in 2..10 {
        writer.put(BlockKey::runs(1, first), block(2)).unwrap();
    }
    let [stored, queued, absent] = [1, 9, 10].map(|first| {
        let writer = writer.clone();
        async move { writer.get(BlockKey::runs(1, first)).await }
    });
    let (mut queued, mut absent) = (Box::pin(queued), Box::pin(absent));
    let both = async { tokio::join!(&mut queued, &mut absent) };
    let wait = async {
        // Queue the read before the first put is released. Otherwise the thread may already wait in the second put.
        let read = runtime.clock.timeout(TEST_TIMEOUT, stored);
        futures_util::future::join(read, async { release.send(()).unwrap() }).await.0.unwrap()
    };
    let mut both = Box::pin(both);
    let found = tokio::select! {
        biased;
        _ = &mut both => panic!("these reads must wait for the seven queued puts"),
        found = wait => found,
    };
    assert_eq!(found, Ok(Some(block(1))));
    assert!(writer.stats().written <= 1, "{:?}", writer.stats());
    for _ in 3..10 {
        release.send(()).unwrap();
    }
    let found = runtime.clock.timeout(TEST_TIMEOUT, both).await.unwrap();
    assert_eq!(found, (Ok(Some(block(2))), Ok(None)));
}

#[tokio::test]
async fn corruption_at_open_is_reported_so_that_the_index_is_rebuilt() {
    let runtime = Runtime::real();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("index");
    let start = || {
        let path = path.clone();
        IndexWriter::start(move || SledIndex::open(&path, SledOptions::default()), &runtime)
    };
    let writer = start();
    for first in 0..100 {
        writer.put(BlockKey::runs(1, first), block(1)).unwrap();
    }
    writer.close().await;
    std::fs::write(path.join("conf"), b"this is not what sled wrote").unwrap();

    let writer = start();
    let state = wait_for(&writer, &runtime, |state| *state != IndexState::Opening).await;
    let IndexState::Open { generation: 1, outcome } = state else { panic!("{state:?}") };
    assert!(matches!(outcome, OpenOutcome::Replaced { .. }), "{outcome:?}");
    assert_eq!(writer.missing(vec![BlockKey::runs(1, 5)]).await, Ok(vec![BlockKey::runs(1, 5)]));
    for first in 0..100 {
        writer.put(BlockKey::runs(1, first), block(1)).unwrap();
    }
    writer.close().await;

    let writer = start();
    let state = wait_for(&writer, &runtime, |state| *state != IndexState::Opening).await;
    assert_eq!(state, IndexState::Open { generation: 1, outcome: OpenOutcome::Kept });
    assert_eq!(writer.missing(vec![BlockKey::runs(1, 5)]).await, Ok(vec![]));
    assert_eq!(writer.stats().blocks, 100);
}

/// An index that runs a fallible hook before each put, and whose clear can be made to fail.
struct HookedIndex {
    inner: MemoryIndex,
    before_put: Box<dyn FnMut() -> Result<(), IndexError> + Send>,
    can_clear: bool,
}

fn injected_failure() -> IndexError {
    IndexError::Corrupt { dir: "/nowhere".into(), reason: "planned".to_owned() }
}

/// Returns an index whose tenth put fails.
fn failing(can_clear: bool) -> HookedIndex {
    let mut puts = 0;
    let before_put = move || {
        puts += 1;
        if puts == 10 { Err(injected_failure()) } else { Ok(()) }
    };
    HookedIndex { inner: MemoryIndex::new(), before_put: Box::new(before_put), can_clear }
}

impl Index for HookedIndex {
    fn put(&mut self, key: BlockKey, block: &Bytes) -> Result<(), IndexError> {
        (self.before_put)()?;
        self.inner.put(key, block)
    }

    fn get(&mut self, key: BlockKey) -> Result<Option<Bytes>, IndexError> {
        self.inner.get(key)
    }

    fn remove_range(&mut self, space: KeySpace, owner: u64, range: RangeInclusive<u64>) -> Result<u64, IndexError> {
        self.inner.remove_range(space, owner, range)
    }

    fn clear(&mut self) -> Result<(), IndexError> {
        if self.can_clear { self.inner.clear() } else { Err(injected_failure()) }
    }

    fn shrink(&mut self) -> Result<bool, IndexError> {
        self.inner.shrink()
    }

    fn flush(&mut self) -> Result<(), IndexError> {
        self.inner.flush()
    }

    fn len(&self) -> u64 {
        self.inner.len()
    }

    fn disk_bytes(&self) -> u64 {
        self.inner.disk_bytes()
    }
}

#[tokio::test]
async fn a_failure_while_running_clears_the_index_and_is_reported() {
    let runtime = Runtime::real();
    let open = || Ok((failing(true), OpenOutcome::Kept));
    let writer = IndexWriter::start(open, &runtime);
    for first in 0..10 {
        writer.put(BlockKey::runs(1, first), block(1)).unwrap();
    }
    let state = wait_for(&writer, &runtime, |state| matches!(state, IndexState::Open { generation: 2, .. })).await;
    let IndexState::Open { outcome, .. } = state else { panic!("{state:?}") };
    assert!(outcome.is_empty());
    assert_eq!(writer.missing(vec![BlockKey::runs(1, 0)]).await, Ok(vec![BlockKey::runs(1, 0)]));
    writer.put(BlockKey::runs(1, 0), block(1)).unwrap();
    assert_eq!(writer.missing(vec![BlockKey::runs(1, 0)]).await, Ok(vec![]));
}

#[tokio::test]
async fn an_index_that_cannot_be_cleared_is_disabled() {
    let runtime = Runtime::real();
    let open = || Ok((failing(false), OpenOutcome::Kept));
    let writer = IndexWriter::start(open, &runtime);
    for first in 0..10 {
        writer.put(BlockKey::runs(1, first), block(1)).unwrap();
    }
    let state = wait_for(&writer, &runtime, |state| matches!(state, IndexState::Failed(_))).await;
    assert_eq!(state, IndexState::Failed(injected_failure()));
    assert_eq!(writer.get(BlockKey::runs(1, 0)).await, Err(IndexError::Closed));
    assert_eq!(writer.put(BlockKey::runs(1, 0), block(1)), Err(IndexQueueFull));
}

//! Keeps the on-disk index in step with the state. Blocks are written as they are sealed, and all are rewritten if the
//! index is found empty or corrupt. Nothing waits for these writes, and recovery does not use the index.

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::{Effect, SnapshotBlocks, State};
use kubemq_runtime::chain;
use kubemq_runtime::sync::watch::Closed;
use kubemq_storage::index::{BlockKey, IndexQueueFull, IndexState, IndexWriter, KeySpace, OpenOutcome};
use kubemq_storage::snapshot::OpenSnapshot;

use crate::replication::index_source::IndexSource;

/// The backoff before blocks are offered again to a busy index.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);
/// How often to check whether the index missed a block or should be compacted.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Writes sealed blocks to the index. Clones feed the same index.
#[derive(Clone)]
pub(crate) struct IndexFeed {
    index: IndexWriter,
    /// Set when an update could not be queued, so the index is incomplete.
    is_incomplete: Arc<AtomicBool>,
}

impl IndexFeed {
    pub(crate) fn new(index: IndexWriter) -> Self {
        Self { index, is_incomplete: Arc::default() }
    }

    /// Forwards the blocks that applied entries sealed or made obsolete. Never waits.
    pub(crate) fn apply_effects(&self, effects: &[Effect]) {
        for effect in effects {
            let taken = match effect {
                Effect::Sealed { key, block } => self.index.put(on_disk(*key), block.clone()),
                Effect::Dropped { key } => self.remove(*key),
                Effect::Deleted { channel } => self.index.remove(KeySpace::Runs, channel.0, 0..=u64::MAX),
                Effect::Created { .. }
                | Effect::DocumentsChanged { .. }
                | Effect::DeclarationsChanged
                | Effect::Lost { .. }
                | Effect::CursorReset { .. }
                | Effect::GroupRewound { .. }
                | Effect::Ready { .. }
                | Effect::Settled { .. }
                | Effect::LeasesBegan { .. }
                | Effect::LeasesEnded { .. }
                | Effect::WaitsEnded { .. }
                | Effect::Expiring { .. }
                | Effect::TimerSet { .. } => {
                    continue;
                }
            };
            if taken.is_err() {
                self.is_incomplete.store(true, Ordering::Relaxed);
            }
        }
    }

    /// Returns the on-disk index.
    pub(super) fn index(&self) -> &IndexWriter {
        &self.index
    }

    fn remove(&self, key: kubemq_broker::BlockKey) -> Result<(), IndexQueueFull> {
        let BlockKey { space, owner, first } = on_disk(key);
        self.index.remove(space, owner, first..=first)
    }

    /// Rebuilds the index whenever it opens empty or is incomplete, and compacts it, until the node stops. The index of
    /// a node that `is_new` always starts empty, which is not logged.
    pub(crate) async fn maintain(self, source: IndexSource, is_new: bool) {
        let mut state = self.index.state();
        let mut filled = 0;
        loop {
            let seen = state.borrow_and_update().clone();
            match seen {
                IndexState::Opening => {}
                IndexState::Open { generation: number, outcome: opening } => {
                    let is_incomplete = self.is_incomplete.swap(false, Ordering::Relaxed);
                    let empty = opening.is_empty() && number > filled;
                    filled = number;
                    if empty || is_incomplete {
                        let Rebuild { blocks, result, .. } = self.rebuild(&source, &BTreeSet::new()).await;
                        if let Err(error) = result {
                            tracing::error!(error = %chain(&*error), "could not rebuild the on-disk index");
                        } else if (blocks > 0 && !is_new)
                            || is_incomplete
                            || matches!(opening, OpenOutcome::Replaced { .. })
                        {
                            tracing::warn!(blocks, found = ?opening, "rebuilt the on-disk index");
                        }
                    }
                    self.index.shrink();
                }
                IndexState::Failed(error) => {
                    tracing::error!(error = %chain(&error), "the on-disk index failed and is disabled until the next restart");
                }
                IndexState::Closed => return,
            }
            let changed = source.clock.timeout(CHECK_INTERVAL, state.changed()).await;
            if changed == Ok(Err(Closed)) {
                return;
            }
        }
    }

    /// Writes every block to the index: first those in memory, then the evicted ones, from the newest durable snapshot.
    /// Also loads the blocks in `wanted` into memory.
    pub(crate) async fn rebuild(&self, source: &IndexSource, wanted: &BTreeSet<kubemq_broker::BlockKey>) -> Rebuild {
        let mut found = Rebuild { blocks: 0, loaded: 0, result: Ok(()) };
        // Take this before the durable snapshot, so that it includes any block that is evicted from now on.
        let snapshot = source.shared_state.read(State::snapshot);
        for (key, block) in snapshot.sealed_blocks() {
            found.blocks += u64::from(self.put(source, key, &block).await);
        }
        drop(snapshot);
        if let Some(held) = source.raft.durable_snapshot() {
            found.result = self.put_evicted(source, &held, wanted, &mut found).await;
        }
        let missing = source.shared_state.read(|state| wanted.iter().find(|block| state.is_evicted(**block)).copied());
        if let (Some(key), Ok(())) = (missing, &found.result) {
            found.result = Err(Box::new(NotInSnapshot { key: on_disk(key) }));
        }
        found
    }

    async fn put_evicted(
        &self,
        source: &IndexSource,
        held: &OpenSnapshot,
        wanted: &BTreeSet<kubemq_broker::BlockKey>,
        found: &mut Rebuild,
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        let mut reader = held.reader().await?;
        let mut blocks = SnapshotBlocks::default();
        while let Some(chunk) = reader.next_chunk().await? {
            blocks.push(chunk);
            while let Some((key, block)) = blocks.next_block()? {
                let load = source.shared_state.index_blocks().load(key, wanted.contains(&key).then_some(&block));
                found.loaded += u64::from(load.is_loaded);
                if load.was_evicted {
                    found.blocks += u64::from(self.put(source, key, &block).await);
                }
            }
        }
        Ok(())
    }

    /// Writes a block, and retries while the index is busy. Returns `false` if the index has failed or closed.
    async fn put(&self, source: &IndexSource, key: kubemq_broker::BlockKey, block: &Bytes) -> bool {
        while self.index.put(on_disk(key), block.clone()).is_err() {
            if matches!(*self.index.state().borrow(), IndexState::Failed(_) | IndexState::Closed) {
                return false;
            }
            source.clock.sleep(RETRY_BACKOFF).await;
        }
        true
    }
}

/// The result of a rebuild.
pub(crate) struct Rebuild {
    /// How many blocks were written to the index.
    pub blocks: u64,
    /// How many blocks were loaded into memory.
    pub loaded: u64,
    /// Whether all blocks were found.
    pub result: Result<(), Box<dyn Error + Send + Sync>>,
}

/// An evicted block cannot be found.
#[derive(Debug, thiserror::Error)]
#[error("block {key} is neither in the index nor in the newest snapshot")]
struct NotInSnapshot {
    key: BlockKey,
}

pub(crate) fn on_disk(key: kubemq_broker::BlockKey) -> BlockKey {
    match key {
        kubemq_broker::BlockKey::Runs { channel, first_sequence } => BlockKey::runs(channel.0, first_sequence),
        kubemq_broker::BlockKey::Timers { bucket, first } => BlockKey::timers(bucket, first),
    }
}

//! Drives walks over the state, and reads the previous snapshot for walkers that need it.
//!
//! A walk uses CPU and reads from disk, so it belongs on a dedicated thread. Callers that already run on one use a
//! [`Walk`] directly; others receive its items through an [`BackgroundWalk`]. The snapshot file is read only on demand,
//! chunk by chunk.

use std::ops::Range;

use bytes::Bytes;
use kubemq_runtime::sync::mpsc;
use kubemq_runtime::{OnFailure, Tasks};
use kubemq_storage::snapshot::{OpenSnapshot, SnapshotReader};

use crate::error::Error;
use crate::state_machine::{RestoreError, StateWalker, WalkStep};

/// Max items that a background walk may be ahead of its consumer.
const READ_AHEAD_ITEMS: usize = 4;

/// A walker and the snapshot that it may need.
pub(crate) struct Walk<T> {
    walker: Box<dyn StateWalker<T>>,
    previous: PreviousSnapshot,
}

/// The snapshot that holds the evicted part of the state.
enum PreviousSnapshot {
    /// There is no previous snapshot, or it has not been needed yet.
    Unread(Option<OpenSnapshot>),
    Reading(SnapshotReader),
    /// The end of the snapshot has been reported.
    Ended,
}

impl<T: Send + 'static> Walk<T> {
    pub(crate) fn new(walker: Box<dyn StateWalker<T>>, previous: Option<OpenSnapshot>) -> Self {
        Self { walker, previous: PreviousSnapshot::Unread(previous) }
    }

    /// Returns the next item, or `None` at the end. May use the CPU for a while. Not cancel safe.
    ///
    /// # Errors
    ///
    /// Fails if the previous snapshot is needed and is unreadable or lacks required data.
    pub(crate) async fn next(&mut self) -> Result<Option<T>, Error> {
        loop {
            match self.walker.next()? {
                WalkStep::Item(next) => return Ok(Some(next)),
                WalkStep::End => return Ok(None),
                WalkStep::NeedPreviousChunk => {
                    let chunk = self.previous.next_chunk().await?;
                    self.walker.feed(chunk);
                }
                WalkStep::NeedPreviousBytes(range) => {
                    let bytes = self.previous.reread(range).await?;
                    self.walker.feed(Some(bytes));
                }
            }
        }
    }

    /// Runs the walk on a dedicated thread, which exits when the consumer is dropped.
    pub(crate) fn in_background(mut self, tasks: &Tasks, name: &'static str) -> BackgroundWalk<T> {
        let (sender, receiver) = mpsc::channel(READ_AHEAD_ITEMS);
        drop(tasks.spawn_thread(name, OnFailure::Log, async move {
            loop {
                let next = self.next().await;
                let has_more = matches!(next, Ok(Some(_)));
                if sender.send(next).await.is_err() || !has_more {
                    return;
                }
            }
        }));
        BackgroundWalk(receiver)
    }
}

impl PreviousSnapshot {
    async fn next_chunk(&mut self) -> Result<Option<Bytes>, Error> {
        if let Self::Unread(held) = self {
            let held = held.take().ok_or_else(|| RestoreError("there is no previous snapshot".to_owned()))?;
            *self = Self::Reading(held.reader().await?);
        }
        let Self::Reading(reader) = self else {
            return Err(RestoreError("the previous snapshot is missing required data".to_owned()).into());
        };
        let chunk = reader.next_chunk().await?;
        if chunk.is_none() {
            *self = Self::Ended;
        }
        Ok(chunk)
    }

    async fn reread(&self, range: Range<u64>) -> Result<Bytes, Error> {
        let Self::Reading(reader) = self else {
            return Err(RestoreError("the previous snapshot is not being read".to_owned()).into());
        };
        Ok(reader.reread(range).await?)
    }
}

/// Receives the items of a walk that runs on another thread.
pub struct BackgroundWalk<T>(mpsc::Receiver<Result<Option<T>, Error>>);

impl<T> BackgroundWalk<T> {
    /// Returns the next item, or `None` at the end. Cancel safe.
    ///
    /// # Errors
    ///
    /// Fails if the previous snapshot is needed and cannot be read, or if the walk panicked.
    pub async fn next(&mut self) -> Result<Option<T>, Error> {
        self.0.recv().await.unwrap_or_else(|| Err(Error::Stopped("the task that walks the state panicked".to_owned())))
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;
    use std::sync::Arc;

    use kubemq_runtime::Runtime;
    use kubemq_storage::fs::MemoryDisk;
    use kubemq_storage::snapshot::Snapshots;

    use super::*;

    /// Replays scripted steps and yields the chunks of the previous snapshot that it is fed.
    struct Script {
        steps: std::vec::IntoIter<WalkStep<Bytes>>,
        fed: Option<Bytes>,
    }

    impl StateWalker<Bytes> for Script {
        fn next(&mut self) -> Result<WalkStep<Bytes>, RestoreError> {
            Ok(self.fed.take().map_or_else(|| self.steps.next().unwrap_or(WalkStep::End), WalkStep::Item))
        }

        fn feed(&mut self, chunk: Option<Bytes>) {
            self.fed = chunk;
        }
    }

    fn script(steps: Vec<WalkStep<Bytes>>) -> Box<dyn StateWalker<Bytes>> {
        Box::new(Script { steps: steps.into_iter(), fed: None })
    }

    async fn held(runtime: &Runtime) -> OpenSnapshot {
        let disk = Arc::new(MemoryDisk::new());
        let snapshots = Snapshots::open(disk, PathBuf::from("/snapshots"), runtime).await.unwrap();
        let mut writer = snapshots.begin(Bytes::new()).await.unwrap();
        for chunk in [&b"one"[..], b"two"] {
            writer.push(Bytes::from_static(chunk)).await.unwrap();
        }
        let file = writer.finish().await.unwrap();
        snapshots.open_snapshot(&file).await.unwrap()
    }

    const MEMORY: Bytes = Bytes::from_static(b"memory");

    #[tokio::test]
    async fn the_previous_snapshot_is_read_on_demand() {
        let runtime = Runtime::real();
        let held = held(&runtime).await;
        let requesting = |times: usize| {
            let mut steps = vec![WalkStep::Item(MEMORY)];
            steps.extend(vec![WalkStep::NeedPreviousChunk; times]);
            script(steps)
        };
        for times in 0..=3 {
            let mut walked = Walk::new(requesting(times), Some(held.clone())).in_background(&runtime.tasks, "walk");
            let mut found = Vec::new();
            while let Some(chunk) = walked.next().await.unwrap() {
                found.push(chunk);
            }
            let all = [MEMORY, Bytes::from_static(b"one"), Bytes::from_static(b"two")];
            assert_eq!(found, all[..=times.min(2)], "{times} chunks requested");
        }
        // Request more chunks than the snapshot has.
        let mut walk = Walk::new(requesting(4), Some(held));
        for _ in 0..3 {
            walk.next().await.unwrap();
        }
        assert!(matches!(walk.next().await, Err(Error::Snapshot(_))));
    }

    #[tokio::test]
    async fn bytes_are_read_again_across_chunks() {
        let mut steps = vec![WalkStep::NeedPreviousChunk; 2];
        steps.extend([1..5, 3..6, 0..1, 5..7].map(WalkStep::NeedPreviousBytes));
        let mut walk = Walk::new(script(steps), Some(held(&Runtime::real()).await));

        for expected in ["one", "two", "netw", "two", "o"] {
            assert_eq!(walk.next().await.unwrap().unwrap(), expected);
        }
        assert!(walk.next().await.is_err(), "the last range ends after the snapshot");
    }

    #[tokio::test]
    async fn a_walk_fails_if_it_needs_a_missing_previous_snapshot() {
        let mut walk = Walk::new(script(vec![WalkStep::Item(MEMORY), WalkStep::NeedPreviousChunk]), None);
        assert_eq!(walk.next().await.unwrap(), Some(MEMORY));
        assert!(matches!(walk.next().await, Err(Error::Snapshot(_))));
    }
}

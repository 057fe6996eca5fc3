//! The preallocated segment that the writer switches to next, and its zero-filling in the background.
//!
//! Small groups sync faster in space that has been written before. Filling the active segment delays one of every hundred
//! or so of their syncs, whichever thread does it, because a sync covers the whole file. So the next segment is filled
//! instead, while small groups fill the second half of the active one. It follows their progress, so an idle log writes
//! nothing.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use kubemq_runtime::sync::oneshot;
use kubemq_runtime::{OnFailure, Task};

use super::file_manager::{FileJob, SpareSegment};
use super::shared::Shared;
use crate::Error;

/// Bytes that are zero-filled and synced at a time. A switch of segments waits for at most one such step.
pub(super) const STEP_BYTES: u64 = 1 << 20;

/// The offset up to which a step has filled the file, or `None` if it lacked a thread or disk space.
type StepResult = Result<Option<u64>, Error>;

pub(super) struct NextSegment {
    request: oneshot::Receiver<Result<SpareSegment, Error>>,
    /// The response to the request, once it has been received.
    spare: Option<Result<SpareSegment, Error>>,
    step: Option<Task<StepResult>>,
    /// The file is zero-filled and synced up to this offset.
    filled: u64,
    /// Set if a step lacked a thread or disk space. The writer then fills the rest itself.
    has_given_up: bool,
}

impl NextSegment {
    /// Requests a segment from the file manager.
    pub(super) fn request(shared: &Shared) -> Self {
        let (reply, request) = oneshot::channel();
        shared.file_jobs.push(FileJob::Preallocate { reply });
        Self { request, spare: None, step: None, filled: 0, has_given_up: false }
    }

    /// Returns whether the segment is ready within `timeout`. It is not while the disk is full.
    pub(super) async fn is_ready_within(&mut self, shared: &Shared, timeout: Duration) -> bool {
        if self.spare.is_none() {
            let response = shared.clock.timeout(timeout, &mut self.request).await;
            self.spare = response.ok().map(|spare| spare.unwrap_or(Err(Error::Closed)));
        }

        matches!(self.spare, Some(Ok(_)))
    }

    /// Starts the next step if it is due, now that a small group ends at `offset` of the active segment. It never waits.
    pub(super) fn keep_pace(&mut self, shared: &Shared, offset: u64) -> Result<(), Error> {
        let len = shared.options.segment_bytes;
        if let Some(step) = &mut self.step {
            let Some(result) = step.now_or_never() else { return Ok(()) };
            self.end_step(result.unwrap_or(Ok(None)))?;
        }

        let range = self.filled..self.filled + STEP_BYTES;
        let is_due = range.start < (2 * offset).saturating_sub(len) && range.end <= len;
        if !is_due || self.has_given_up {
            return Ok(());
        }

        if self.spare.is_none() {
            self.spare = (&mut self.request).now_or_never().map(|spare| spare.unwrap_or(Err(Error::Closed)));
        }
        if let Some(Ok(SpareSegment { file, reused: false, .. })) = &self.spare {
            let file = Arc::clone(file);
            self.step = Some(shared.tasks.spawn_thread("log-zero-fill", OnFailure::Log, async move {
                let end = range.end;
                match file.zero_fill(range).await {
                    Ok(()) => file.sync_data().await.map(|()| Some(end)),
                    // A copy-on-write file system can lack the space, and the active segment may still have some.
                    Err(error) if error.is_disk_full() => Ok(None),
                    Err(error) => Err(error),
                }
            }));
        }
        Ok(())
    }

    fn end_step(&mut self, result: StepResult) -> Result<(), Error> {
        self.step = None;
        match result? {
            Some(filled) => self.filled = filled,
            None => self.has_given_up = true,
        }
        Ok(())
    }

    /// Waits for the segment, and returns it with the offset up to which it is zero-filled.
    pub(super) async fn take(mut self, shared: &Shared) -> Result<(SpareSegment, u64), Error> {
        // Its zeros would overwrite the first groups.
        if let Some(step) = &mut self.step {
            let result = step.await;
            self.end_step(result.unwrap_or(Ok(None)))?;
        }

        let spare = match self.spare {
            Some(spare) => spare,
            None => {
                shared.file_jobs.push(FileJob::PreallocateNow);
                self.request.await.unwrap_or(Err(Error::Closed))
            }
        };
        Ok((spare?, self.filled))
    }
}

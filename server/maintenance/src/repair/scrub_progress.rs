//! Saves how far a scrub has come, so that a node that restarts often still checks its whole log.

use std::path::PathBuf;
use std::sync::Arc;

use kubemq_runtime::{OnFailure, Tasks, chain};
use kubemq_storage::fs::{Disk, small};

const FILE_NAME: &str = "SCRUB";

/// The file that names the segment at which an unfinished pass continues. Losing it only restarts the pass.
#[derive(Clone)]
pub(crate) struct ScrubProgress {
    pub disk: Arc<dyn Disk>,
    pub dir: PathBuf,
}

impl ScrubProgress {
    pub(crate) async fn load(&self, tasks: &Tasks) -> Option<u64> {
        let Self { disk, dir } = self.clone();
        let reading = async move { small::read(&*disk, &dir.join(FILE_NAME)).await.ok()? };

        tasks.spawn_thread("scrub-progress", OnFailure::Log, reading).await.ok()??.trim().parse().ok()
    }

    /// Saves the next segment, or `None` at the end of a pass.
    pub(super) async fn save(&self, tasks: &Tasks, segment: Option<u64>) {
        let Self { disk, dir } = self.clone();
        let writing = async move {
            match segment {
                Some(segment) => small::write(&*disk, &dir, FILE_NAME, format!("{segment}\n")).await,
                None => small::remove(&*disk, &dir.join(FILE_NAME)).await,
            }
        };

        if let Ok(Err(error)) = tasks.spawn_thread("scrub-progress", OnFailure::Log, writing).await {
            tracing::debug!(error = %chain(&error), "cannot save the scrub's progress; a restart repeats part of it");
        }
    }
}

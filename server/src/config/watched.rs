//! Detects changes of configuration files.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use kubemq_runtime::Clock;

/// How often configuration files and secrets are polled for changes.
pub(crate) const FILE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait after a file changes before reading it, because the writer may not have finished.
const RELOAD_DEBOUNCE: Duration = Duration::from_millis(200);

/// Files with their last known modification times.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct WatchedFiles(Vec<(PathBuf, Option<SystemTime>)>);

impl WatchedFiles {
    /// Adds files with their current modification times.
    pub(super) fn add(&mut self, paths: impl IntoIterator<Item = PathBuf>) {
        self.0.extend(paths.into_iter().map(|path| (path.clone(), modified_time(&path))));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Waits until a file has changed and its writer seems to have finished. Each change is reported once.
    pub(crate) async fn changed(&mut self, clock: &Clock) {
        while !self.refresh() {
            clock.sleep(FILE_POLL_INTERVAL).await;
        }
        clock.sleep(RELOAD_DEBOUNCE).await;
        self.refresh();
    }

    /// Records the current modification times, and returns whether any has changed.
    fn refresh(&mut self) -> bool {
        let mut has_changed = false;
        for (path, known) in &mut self.0 {
            let current = modified_time(path);
            has_changed |= std::mem::replace(known, current) != current;
        }
        has_changed
    }
}

fn modified_time(path: &Path) -> Option<SystemTime> {
    std::fs::metadata(path).and_then(|file| file.modified()).ok()
}

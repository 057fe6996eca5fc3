//! Saves cluster time next to the log, so that it keeps advancing while no process is running.
//!
//! The file maps one reading of the boot clock, which runs until the host shuts down, to cluster time. After a crash
//! the next process resumes from that point, regardless of changes to the wall clock. The file is never fsynced,
//! because it is useless after a reboot anyway.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kubemq_runtime::{Boot, Clock, Instant, OnFailure, Runtime, chain};
use kubemq_storage::Error;
use kubemq_storage::fs::Disk;

use super::{ClusterTime, nanos};

/// Max bytes read from the file.
const MAX_FILE_BYTES: usize = 512;
/// The min interval between writes, so that a node does not rewrite the file for every entry from the leader.
const MIN_WRITE_INTERVAL: Duration = Duration::from_millis(100);

/// The file in which a node saves cluster time.
#[derive(Clone)]
pub struct TimeFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
}

/// Cluster time at one reading of the boot clock.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct SavedTime {
    /// The host's boot id.
    boot: String,
    /// Nanoseconds since that boot.
    at: u64,
    /// Cluster time.
    time: u64,
}

impl SavedTime {
    pub(super) fn new(boot: &Boot, time: u64, at: Instant) -> Self {
        Self { boot: boot.id.clone(), at: nanos(boot.uptime).saturating_add(at.as_nanos()), time }
    }

    /// Returns the current cluster time, or `None` if the host has rebooted since.
    pub(super) fn time_now(&self, clock: &Clock) -> Option<u64> {
        let boot = clock.boot().filter(|boot| boot.id == self.boot)?;
        let now = nanos(boot.uptime).saturating_add(clock.now().as_nanos());
        // If the boot clock is behind the saved reading, it is a different clock, as in a container with its own time
        // namespace.
        Some(self.time.saturating_add(now.checked_sub(self.at)?))
    }

    /// Encodes one line: the boot id, the boot clock reading, cluster time, and a checksum of these.
    fn encode(&self) -> Bytes {
        let text = format!("{} {:020} {:020}", self.boot, self.at, self.time);
        format!("{text} {:08x}\n", crc32c::crc32c(text.as_bytes())).into()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (text, sum) = std::str::from_utf8(bytes).ok()?.lines().next()?.rsplit_once(' ')?;
        if u32::from_str_radix(sum, 16) != Ok(crc32c::crc32c(text.as_bytes())) {
            return None;
        }
        let [boot, at, time] = text.split(' ').collect::<Vec<_>>().try_into().ok()?;
        Some(Self { boot: boot.to_owned(), at: at.parse().ok()?, time: time.parse().ok()? })
    }
}

impl TimeFile {
    /// Creates a handle for the file at `path`, which need not exist.
    pub fn new(disk: Arc<dyn Disk>, path: impl Into<PathBuf>) -> Self {
        Self { disk, path: path.into() }
    }

    /// Returns what the previous process saved. An unreadable file is treated as missing, and the wall clock is used
    /// instead.
    pub(crate) async fn read(&self, runtime: &Runtime) -> Option<SavedTime> {
        let file = self.clone();
        let read = async move {
            let bytes = file.disk.open(&file.path).await.ok()?.read_at(0, MAX_FILE_BYTES).await.ok()?;
            SavedTime::decode(&bytes)
        };
        runtime.tasks.spawn_thread("time-file", OnFailure::Log, read).await.ok()?
    }

    pub(super) async fn write(&self, saved: &SavedTime) -> Result<(), Error> {
        let file = match self.disk.open(&self.path).await {
            Err(error) if error.is_missing() => self.disk.create(&self.path).await?,
            file => file?,
        };
        // Use a single write of constant length, so that a crash leaves either the old line or the new one.
        file.write_at(0, &[saved.encode()]).await
    }
}

/// Keeps `file` up to date with the timeline of `time` for as long as the node runs.
pub(crate) async fn save_time_loop(time: ClusterTime, file: TimeFile, runtime: Runtime) {
    // Without a boot id, the next process could not resume from the file.
    let Some(boot) = runtime.clock.boot() else { return };
    loop {
        time.diverged().await;
        let (cluster_time, at) = time.checkpoint();
        let saved = SavedTime::new(&boot, cluster_time, at);
        let file = file.clone();
        let written = runtime.tasks.spawn_thread("time-file", OnFailure::Log, async move { file.write(&saved).await });
        if let Ok(Err(error)) = written.await {
            tracing::warn!(error = %chain(&error), "failed to save cluster time; a restart will rely on the wall clock");
        }
        runtime.clock.sleep(MIN_WRITE_INTERVAL).await;
    }
}

//! Disk baselines: fdatasync latency through the same interface that the log uses, and the cost of the page cache that
//! written data occupies until it reaches the disk.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use hdrhistogram::Histogram;
use kubemq_load::time;
use kubemq_runtime::Clock;
use kubemq_storage::fs::{Disk as _, File, RealDisk};

/// The append size for which the machine's fdatasync latency is reported.
pub(crate) const SMALL_APPEND_BYTES: usize = 4096;

/// The size of the preallocated file. A run ends when the file is full, because overwriting it would measure something
/// else.
const FILE_BYTES: u64 = 1 << 30;

/// Latencies of `write + fdatasync`, in nanoseconds.
pub(crate) type Latencies = Histogram<u64>;

/// Appends `size` bytes at a time to a preallocated file in `directory`, each followed by an fdatasync, for about
/// `duration`.
pub(crate) async fn synced_appends(
    directory: &Path,
    clock: &Clock,
    size: usize,
    duration: Duration,
) -> anyhow::Result<Latencies> {
    let path = directory.join("appends");
    let file: Arc<dyn File> = RealDisk.create(&path).await.context("could not create the file to append to")?;
    file.allocate(FILE_BYTES).await.context("could not preallocate the file")?;
    file.sync_data().await.context("could not sync")?;
    let block = Bytes::from(vec![0x5A; size]);
    let mut latencies = Histogram::new_with_bounds(1000, 60_000_000_000, 3)?;
    let end = clock.now() + duration;
    let mut offset: u64 = 0;
    while clock.now() < end && offset + size as u64 <= FILE_BYTES {
        let start = clock.now();
        file.write_at(offset, std::slice::from_ref(&block)).await.context("could not append")?;
        file.sync_data().await.context("could not sync")?;
        latencies.saturating_record(u64::try_from(clock.now().since(start).as_nanos()).unwrap_or(u64::MAX));
        offset += size as u64;
    }
    drop(file);
    RealDisk.remove(&path).await.context("could not remove the file")?;
    Ok(latencies)
}

/// The size of the file that [`page_cache`] writes, and of each write.
const CACHED_FILE_BYTES: u64 = 512 << 20;
const CACHED_WRITE_BYTES: u64 = 256 << 10;

/// Returns the bytes per second that can be written without a sync: to a new file, for which the kernel must allocate
/// memory, and when overwriting it. In a virtual machine whose host reclaims free memory, the first can be slower than
/// any disk.
pub(crate) async fn page_cache(directory: &Path, clock: &Clock) -> anyhow::Result<[f64; 2]> {
    let path = directory.join("cached");
    let file: Arc<dyn File> = RealDisk.create(&path).await.context("could not create the file to write")?;
    let block = Bytes::from(vec![0x5A; usize::try_from(CACHED_WRITE_BYTES)?]);
    let mut rates = [0.0; 2];
    for rate in &mut rates {
        let start = clock.now();
        for offset in (0..CACHED_FILE_BYTES / CACHED_WRITE_BYTES).map(|number| number * CACHED_WRITE_BYTES) {
            file.write_at(offset, std::slice::from_ref(&block)).await.context("could not write")?;
        }
        #[expect(clippy::cast_precision_loss, reason = "a file has far fewer than 2^52 bytes")]
        let bytes = CACHED_FILE_BYTES as f64;
        *rate = bytes / clock.now().since(start).as_secs_f64();
    }
    drop(file);
    RealDisk.remove(&path).await.context("could not remove the file")?;
    Ok(rates)
}

/// Formats latencies as text.
pub(crate) fn text(latencies: &Latencies) -> String {
    #[expect(clippy::cast_precision_loss, reason = "latencies are far below 2^52 ns")]
    let at = |quantile| time(latencies.value_at_quantile(quantile) as f64 / 1000.0);
    format!("p50 {}, p99 {}, max {}, {:.0}/s", at(0.5), at(0.99), at(1.0), 1e9 / latencies.mean())
}

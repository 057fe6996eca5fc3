//! The memory available to the process, which is its cgroup limit or the machine's memory, and the defaults that follow it.

use std::path::{Path, PathBuf};

use super::key::{GIB, Key, MIB};
use super::keys;

/// From this much memory on, buffers and caches have the defaults of their keys.
const FULL_MEMORY: u64 = 2 * GIB;
/// The defaults do not shrink any further below this much memory.
const MIN_MEMORY: u64 = 256 * MIB;
/// What does not shrink: the program, its connections, writes in progress, and the caches of the log and of sled.
const FIXED_MEMORY: u64 = 128 * MIB;
/// By default, the index gets the available memory divided by this.
const INDEX_MEMORY_DIVISOR: u64 = 8;
/// The index memory that each channel gets by default. An empty one needs far less; the rest is for messages.
const INDEX_BYTES_PER_CHANNEL: u64 = 2048;

/// Returns the memory available to the process, if the kernel reports it.
pub(super) fn available() -> Option<u64> {
    limit(Path::new("/"))
}

/// Returns whether a key's default shrinks with the available memory.
pub(super) fn is_scaled(key: &Key) -> bool {
    let scaled = [
        &keys::TAIL_CACHE,
        &keys::PAGE_CACHE,
        &keys::INGEST,
        &keys::RESPONSE_BUDGET,
        &keys::SUBSCRIBERS,
        &keys::QUERY_CACHE,
    ];
    scaled.iter().any(|scaled| scaled.name == key.name)
}

/// Returns such a default for the available memory, in whole mebibytes.
pub(super) fn scaled(default: u64, available: u64) -> u64 {
    let flexible = available.clamp(MIN_MEMORY, FULL_MEMORY) - FIXED_MEMORY;
    default / MIB * flexible / (FULL_MEMORY - FIXED_MEMORY) * MIB
}

/// Returns the default memory limit of the index.
pub(crate) fn default_index_bytes() -> u64 {
    available().unwrap_or(FULL_MEMORY).max(MIN_MEMORY) / INDEX_MEMORY_DIVISOR
}

/// Returns the default limit on channels for an index of this size.
pub(crate) fn default_max_channels(index_bytes: u64) -> u64 {
    (index_bytes / INDEX_BYTES_PER_CHANNEL).max(kubemq_broker::limits::MAX_CHANNELS)
}

/// Returns the lowest memory limit of this process in bytes, or `None` if the kernel reports none.
fn limit(root: &Path) -> Option<u64> {
    let read = |path: &Path| std::fs::read_to_string(root.join(path)).ok();
    let machine = read(Path::new("proc/meminfo")).as_deref().and_then(total_memory);
    let groups = read(Path::new("proc/self/cgroup")).unwrap_or_default();
    let allowed = groups.lines().flat_map(files).filter_map(|file| read(&file)?.trim().parse::<u64>().ok());
    allowed.chain(machine).min()
}

fn total_memory(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    Some(line.split_whitespace().next()?.parse::<u64>().ok()? * 1024)
}

/// Returns the files that may hold a memory limit for a cgroup of the process and for its ancestors.
fn files(line: &str) -> Vec<PathBuf> {
    let mut fields = line.splitn(3, ':').skip(1);
    let (Some(controllers), Some(path)) = (fields.next(), fields.next()) else { return Vec::new() };
    let (root, name) = match controllers {
        "" => ("sys/fs/cgroup", "memory.max"),
        _ if controllers.split(',').any(|controller| controller == "memory") => {
            ("sys/fs/cgroup/memory", "memory.limit_in_bytes")
        }
        _ => return Vec::new(),
    };
    let ancestors = Path::new(path.trim_start_matches('/')).ancestors();
    ancestors.map(|group| Path::new(root).join(group).join(name)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates a root directory with the given files.
    fn root(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        root
    }

    #[test]
    fn lowest_limit_applies() {
        let machine = ("proc/meminfo", "MemTotal:       1000 kB\nMemFree:        10 kB\n");
        let found = |files: &[(&str, &str)]| limit(root(files).path());
        assert_eq!(found(&[]), None);
        assert_eq!(found(&[machine]), Some(1_024_000));
        let own = ("proc/self/cgroup", "0::/pods/one\n");
        let unlimited = ("sys/fs/cgroup/pods/one/memory.max", "max\n");
        assert_eq!(found(&[machine, own, unlimited]), Some(1_024_000));
        let parent = ("sys/fs/cgroup/pods/memory.max", "5000\n");
        assert_eq!(found(&[machine, own, unlimited, parent]), Some(5_000), "the parent cgroup's limit");
        let old = ("proc/self/cgroup", "5:cpu,cpuacct:/x\n4:memory:/x\n");
        let limited = ("sys/fs/cgroup/memory/x/memory.limit_in_bytes", "7000\n");
        let other = ("sys/fs/cgroup/cpu/x/memory.limit_in_bytes", "1\n");
        assert_eq!(found(&[machine, old, limited, other]), Some(7_000), "a cgroup v1 limit");
    }

    #[test]
    fn the_limit_on_channels_follows_the_memory() {
        assert_eq!([1 << 20, 256 << 20, 2 << 30].map(default_max_channels), [100_000, 131_072, 1_048_576]);
    }

    #[test]
    fn limit_is_found_on_this_machine() {
        assert!(limit(Path::new("/")).is_some());
        assert!(default_index_bytes() >= 32 * MIB);
    }
}

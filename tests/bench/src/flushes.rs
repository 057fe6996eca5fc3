//! Counts a disk's cache flushes, as the kernel reports them for the whole device.
//!
//! This covers fsync and fdatasync of every program without slowing them down. An fsync that also commits the file
//! system's journal may count twice. No count is available without `/proc`, or if the device is not a disk.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// The index of the flush count in a line of `/proc/diskstats`. It follows the device's numbers and name, eleven fields
/// for reads and writes, and four for discards.
const FLUSHES_FIELD: usize = 3 + 11 + 4;

/// Returns how many flushes the disk under `directory` has completed since the machine started.
pub(crate) fn completed(directory: &Path) -> Option<u64> {
    let device = std::fs::metadata(directory).ok()?.dev();
    // Decode the device number as the C library does.
    let major = ((device >> 8) & 0xFFF) | ((device >> 32) & !0xFFF);
    let minor = (device & 0xFF) | ((device >> 12) & !0xFF);
    of_device(&std::fs::read_to_string("/proc/diskstats").ok()?, major, minor)
}

fn of_device(statistics: &str, major: u64, minor: u64) -> Option<u64> {
    statistics.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let is = |index: usize, number: u64| fields.get(index).and_then(|field| field.parse().ok()) == Some(number);
        if is(0, major) && is(1, minor) { fields.get(FLUSHES_FIELD)?.parse().ok() } else { None }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_of_the_device_is_read() {
        let text =
            " 7 0 loop0 1 0 2 0 0 0 0 0 0 0 0 0 0 0 0 5 6\n 254 0 vda 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 449 26\n";
        assert_eq!(of_device(text, 254, 0), Some(449));
        assert_eq!(of_device(text, 7, 0), Some(5));
        assert_eq!(of_device(text, 254, 1), None);
    }
}

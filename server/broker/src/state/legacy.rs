//! The snapshot versions that only old releases wrote. Each reader in `restore` asks for the one that concerns its record.

use crate::levels::Feature;

/// The last version without keys, priorities and backoffs.
const WITHOUT_KEYS: u8 = 7;
/// The last version without a protocol level and a catalog.
pub(crate) const WITHOUT_CATALOG: u8 = 6;
/// The last version without expiry lists and failed-delivery counts.
pub(crate) const WITHOUT_EXPIRIES: u8 = 5;
/// The last version that stores delayed messages individually instead of in blocks.
pub(crate) const WITHOUT_TIMER_BLOCKS: u8 = 4;
/// The last version that has an index size limit in the header and no sizes for sealed blocks.
pub(crate) const WITHOUT_SIZES: u8 = 3;
/// The last version whose cursors have no last-used time.
pub(crate) const WITHOUT_LAST_USED: u8 = 2;
/// Version 1 had no cursors and is otherwise the same as version 2.
pub(crate) const OLDEST_VERSION: u8 = 1;

/// Returns the version for a state at a low level. A node may save a snapshot of an old log before its level is raised.
pub(crate) fn snapshot_version(level: u32) -> Option<u8> {
    if level < Feature::Catalog.level() {
        Some(WITHOUT_CATALOG)
    } else {
        (level < Feature::Rules.level()).then_some(WITHOUT_KEYS)
    }
}

//! Body files, which hold parts without their entries. Compaction, a resync, a repair and a restore write them.
//!
//! Memory holds only a few [ranges of entries](super::extents) for each file; its [rows](super::rows) say which parts it
//! has. If several files have a part, the newest counts, and any of them takes precedence over the log's entry with that
//! index.

pub(super) mod file;
pub(super) mod writer;

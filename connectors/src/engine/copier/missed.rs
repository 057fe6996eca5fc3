//! Counts the offsets that a source deleted before they were copied.
//!
//! In the mirror they look like any other gap, so the count is saved before the copy skips them.

use std::collections::BTreeMap;

use super::Copier;
use super::partition::PartitionCopy;
use crate::Failure;
use crate::saved_value::Content;

/// For each partition with a loss: the count, and the offset up to which it has been counted.
type Counts = BTreeMap<i32, (u64, i64)>;

/// The missed offsets of one mirror.
#[derive(Default)]
pub(super) struct MissedOffsets {
    /// `None` until it is loaded.
    saved: Option<Counts>,
}

impl MissedOffsets {
    pub(super) fn total(&self) -> u64 {
        self.saved.iter().flat_map(Counts::values).map(|(count, _)| *count).sum()
    }

    /// Adds the offsets that the partitions are about to skip. A retry counts none of them twice.
    pub(super) async fn update(
        &mut self,
        copier: &Copier,
        mirror: &str,
        partitions: &[PartitionCopy],
    ) -> Result<(), Failure> {
        let value = (copier.saved_value)(&format!("{mirror}:missed"));
        if self.saved.is_none() {
            let loaded = value.load().await?.map(|content| serde_json::from_str::<Counts>(&content.body));
            self.saved = Some(loaded.transpose().map_err(Failure::unavailable)?.unwrap_or_default());
        }

        let mut counts = self.saved.clone().unwrap_or_default();
        if partitions.iter().all(PartitionCopy::is_empty) {
            // The mirror was recreated.
            counts.clear();
        }
        for partition in partitions {
            let Some(missed) = partition.missed() else { continue };
            let (count, counted_to) = counts.entry(partition.source.number).or_default();
            *count += u64::try_from(missed.end - missed.start.max(*counted_to)).unwrap_or(0);
            *counted_to = missed.end;
        }

        if self.saved.as_ref() != Some(&counts) {
            let body = serde_json::to_string(&counts).map_err(Failure::unavailable)?;
            value.save(Content { body, ..Content::default() }).await?;
            self.saved = Some(counts);
        }
        Ok(())
    }
}

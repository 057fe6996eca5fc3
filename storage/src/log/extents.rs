//! The ranges of entries that each body file covers, which find the files that may have a part.

use std::cmp::Reverse;
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::shared::Segment;

/// Max extents per file.
const MAX_EXTENTS: usize = 8;

/// Ascending ranges of entries that include all those of which a file has parts.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Extents(pub(crate) Vec<RangeInclusive<u64>>);

impl Extents {
    pub(super) fn add(&mut self, entries: RangeInclusive<u64>) {
        let extents = &mut self.0;
        extents.push(entries);
        extents.sort_by_key(|extent| *extent.start());

        // A gap that is no longer than the extent before it is not worth remembering.
        extents.dedup_by(|next, previous| {
            let is_near = next.start().saturating_sub(*previous.end()) <= previous.end() - previous.start() + 1;
            if is_near {
                *previous = *previous.start()..=*previous.end().max(next.end());
            }
            is_near
        });

        if extents.len() > MAX_EXTENTS
            && let Some(nearest) = (1..extents.len()).min_by_key(|at| extents[*at].start() - extents[at - 1].end())
        {
            let removed = extents.remove(nearest);
            extents[nearest - 1] = *extents[nearest - 1].start()..=*removed.end();
        }
    }

    /// Returns the lowest and the highest entry.
    pub(super) fn range(&self) -> Option<(u64, u64)> {
        Some((*self.0.first()?.start(), *self.0.last()?.end()))
    }
}

#[derive(Clone)]
struct FileExtent {
    entries: RangeInclusive<u64>,
    /// The highest entry of this extent and of all that are sorted before it.
    reach: u64,
    file: Arc<Segment>,
}

/// Finds the body files that may have parts of an entry. It is immutable, so that it is searched and rebuilt outside
/// the log's lock. Its files stay on disk for as long as it exists.
#[derive(Default)]
pub(crate) struct BodyFiles(Vec<FileExtent>);

impl BodyFiles {
    /// Returns a copy without the `removed` files, which must be sorted, and with the `added` ones.
    pub(crate) fn changed(&self, removed: &[u64], added: Vec<(Segment, Extents)>) -> Self {
        let kept = self.0.iter().filter(|extent| removed.binary_search(&extent.file.number).is_err());
        let mut all: Vec<FileExtent> = kept.cloned().collect();
        for (segment, extents) in added {
            let file = Arc::new(segment);
            all.extend(extents.0.into_iter().map(|entries| FileExtent { entries, reach: 0, file: Arc::clone(&file) }));
        }

        all.sort_by_key(|extent| *extent.entries.start());
        let mut reach = 0;
        for extent in &mut all {
            reach = reach.max(*extent.entries.end());
            extent.reach = reach;
        }
        Self(all)
    }

    /// Returns whether any file may have parts of `entry`.
    pub(crate) fn may_have(&self, entry: u64) -> bool {
        self.starting_up_to(entry).last().is_some_and(|extent| extent.reach >= entry)
    }

    /// Returns the files that may have parts of `entry`, newest first.
    pub(crate) fn candidates(&self, entry: u64) -> Vec<&Segment> {
        let reaching = self.starting_up_to(entry).iter().rev().take_while(|extent| extent.reach >= entry);
        let mut files: Vec<&Segment> =
            reaching.filter(|extent| extent.entries.contains(&entry)).map(|extent| &*extent.file).collect();

        files.sort_by_key(|file| Reverse(file.number));
        files
    }

    fn starting_up_to(&self, entry: u64) -> &[FileExtent] {
        &self.0[..self.0.partition_point(|extent| *extent.entries.start() <= entry)]
    }
}

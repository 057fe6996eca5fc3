//! The pages of rows that were loaded most recently. Segment numbers are never reused, so no page becomes stale.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::Row;

/// The max memory for the pages of all segments.
pub const MAX_ROW_CACHE_BYTES: usize = 4 << 20;
/// The memory overhead per page.
const PAGE_OVERHEAD_BYTES: usize = 96;

/// A segment's number and a page's offset in it.
type PageId = (u64, u64);

#[derive(Default)]
pub(crate) struct RowCache {
    pages: BTreeMap<PageId, Arc<[Row]>>,
    oldest_first: VecDeque<PageId>,
    bytes: usize,
}

impl RowCache {
    pub(crate) fn get(&self, id: PageId) -> Option<Arc<[Row]>> {
        self.pages.get(&id).cloned()
    }

    pub(crate) fn insert(&mut self, id: PageId, page: &Arc<[Row]>) {
        if self.pages.insert(id, Arc::clone(page)).is_some() {
            return;
        }
        self.oldest_first.push_back(id);
        self.bytes += weight(page);

        while self.bytes > MAX_ROW_CACHE_BYTES
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.bytes -= self.pages.remove(&oldest).map_or(0, |page| weight(&page));
        }
    }
}

fn weight(page: &[Row]) -> usize {
    size_of_val(page) + PAGE_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_row_cache_evicts_its_oldest_pages() {
        let page: Arc<[Row]> = vec![Row::default(); 256].into();
        let fitting = (MAX_ROW_CACHE_BYTES / weight(&page)) as u64;
        let mut cache = RowCache::default();

        for offset in 0..=fitting {
            cache.insert((1, offset), &page);
            cache.insert((1, offset), &page);
        }

        assert!(cache.get((1, 0)).is_none());
        assert!((1..=fitting).all(|offset| cache.get((1, offset)).is_some()));
    }
}

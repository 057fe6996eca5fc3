//! Paging. A cursor is the sort key of the last item of a page, so items that come and go do not shift later pages.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kubemq_api::{DEFAULT_PAGE_ITEMS, MAX_PAGE_ITEMS, Page};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Problem;

/// Returns the size of a page.
pub(super) fn limit(limit: Option<usize>) -> Result<usize, Problem> {
    match limit.unwrap_or(DEFAULT_PAGE_ITEMS) {
        limit @ 1..=MAX_PAGE_ITEMS => Ok(limit),
        _ => Err(Problem::invalid("limit", format!("must be between 1 and {MAX_PAGE_ITEMS}"))),
    }
}

pub(super) fn encode_cursor(key: &impl Serialize) -> String {
    URL_SAFE_NO_PAD.encode(serde_json::to_vec(key).unwrap_or_default())
}

/// Decodes a cursor. An empty one selects the first page.
pub(super) fn decode_cursor<K: DeserializeOwned>(cursor: Option<&str>) -> Result<Option<K>, Problem> {
    let Some(cursor) = cursor.filter(|cursor| !cursor.is_empty()) else { return Ok(None) };
    let key = URL_SAFE_NO_PAD.decode(cursor).ok().and_then(|json| serde_json::from_slice(&json).ok());
    key.map(Some).ok_or_else(|| Problem::invalid("cursor", "must be the `next` of an earlier page of the same list"))
}

/// Selects one page from items that are offered in any order. It holds no more than that page.
pub(super) struct Pager<K, T> {
    limit: usize,
    after: Option<K>,
    /// The lowest keys after the cursor: one more than the page has, to know whether another page follows.
    lowest: BTreeMap<K, T>,
    total: u64,
}

impl<K: Ord + Serialize + DeserializeOwned, T> Pager<K, T> {
    pub(super) fn new(size: Option<usize>, cursor: Option<&str>) -> Result<Self, Problem> {
        Ok(Self { limit: limit(size)?, after: decode_cursor(cursor)?, lowest: BTreeMap::new(), total: 0 })
    }

    /// Offers an item. Keys must be unique.
    pub(super) fn offer(&mut self, key: K, item: T) {
        self.total += 1;
        let is_full = self.lowest.len() > self.limit;
        if self.after.as_ref().is_some_and(|after| key <= *after)
            || is_full && self.lowest.last_key_value().is_some_and(|(last, _)| key > *last)
        {
            return;
        }
        self.lowest.insert(key, item);
        if is_full {
            self.lowest.pop_last();
        }
    }

    pub(super) fn finish(mut self) -> Page<T> {
        let has_more = self.lowest.len() > self.limit && self.lowest.pop_last().is_some();
        let next = self.lowest.keys().next_back().filter(|_| has_more).map(encode_cursor);
        let items = self.lowest.into_values().collect();
        Page { items, next, total: Some(self.total), stale: false, missing: Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_cover_every_item_once_in_order() {
        for count in [0_u32, 1, 6, 7, 8, 21, 100] {
            let (mut cursor, mut seen) = (None::<String>, Vec::new());
            loop {
                let mut pager = Pager::new(Some(7), cursor.as_deref()).unwrap();
                (0..count).map(|number| number * 37 % count).for_each(|key| pager.offer(key, key));
                let page = pager.finish();
                assert_eq!(page.total, Some(count.into()));
                assert!(count == 0 || !page.items.is_empty());
                seen.extend(page.items);
                cursor = page.next;
                if cursor.is_none() {
                    break;
                }
            }
            assert_eq!(seen, Vec::from_iter(0..count));
        }
    }
}

//! An LRU cache, bounded in bytes, of the responses to queries that have a cache key.
//!
//! A response is keyed by channel and cache key. Its TTL comes from the query, and is capped by the
//! configuration. Responses are copied out of the connection's buffers, so that
//! they use only the memory that they are charged for. Expired responses are removed on lookup or by eviction.

use std::hash::BuildHasherDefault;
use std::time::Duration;

use bytes::Bytes;
use hashlink::LinkedHashMap;
use kubemq_formats::codec::ResponseRecord;
use kubemq_runtime::Instant;
use kubemq_runtime::hash::FixedHasher;
use parking_lot::Mutex;
use prost::Message as _;

/// The bytes charged for each response in addition to its size.
const ENTRY_OVERHEAD_BYTES: usize = 256;

/// A node's cached responses.
#[derive(Debug)]
pub(super) struct Cache {
    max_bytes: usize,
    max_ttl: Duration,
    entries: Mutex<CacheEntries>,
}

#[derive(Debug, Default)]
struct CacheEntries {
    /// Least recently used first.
    responses: LinkedHashMap<String, CachedResponse, BuildHasherDefault<FixedHasher>>,
    bytes: usize,
    hits: u64,
    misses: u64,
}

#[derive(Debug)]
struct CachedResponse {
    response: ResponseRecord,
    expires_at: Instant,
    bytes: usize,
}

impl Cache {
    /// Returns a cache of at most `max_bytes` bytes, with TTLs capped at `max_ttl`. A size of 0 disables it.
    pub(super) fn new(max_bytes: usize, max_ttl: Duration) -> Self {
        Self { max_bytes, max_ttl, entries: Mutex::default() }
    }

    /// Returns the cached response for `key` on `channel`.
    pub(super) fn get(&self, channel: &str, key: &str, now: Instant) -> Option<ResponseRecord> {
        if self.max_bytes == 0 {
            return None;
        }
        let mut entries = self.entries.lock();
        let found = entries.find(&name(channel, key), now);
        let count = if found.is_some() { &mut entries.hits } else { &mut entries.misses };
        *count += 1;
        found
    }

    /// Caches `response` for `key` on `channel`, with a TTL from now.
    pub(super) fn put(&self, channel: &str, key: &str, response: &ResponseRecord, ttl: Duration, now: Instant) {
        let name = name(channel, key);
        let bytes = name.len() + response.encoded_len() + ENTRY_OVERHEAD_BYTES;
        if bytes > self.max_bytes {
            return;
        }
        let ttl = ttl.min(self.max_ttl);
        let response = ResponseRecord {
            body: Bytes::copy_from_slice(&response.body),
            span: Bytes::copy_from_slice(&response.span),
            ..response.clone()
        };

        let mut entries = self.entries.lock();
        entries.remove(&name);
        while entries.bytes + bytes > self.max_bytes
            && let Some((_, oldest)) = entries.responses.pop_front()
        {
            entries.bytes -= oldest.bytes;
        }

        entries.bytes += bytes;
        debug_assert!(entries.bytes <= self.max_bytes, "the cache counts bytes of responses that it no longer has");
        entries.responses.insert(name, CachedResponse { response, expires_at: now + ttl, bytes });
    }

    /// Returns the number of hits and misses.
    pub(super) fn lookups(&self) -> (u64, u64) {
        let entries = self.entries.lock();
        (entries.hits, entries.misses)
    }

    /// Returns the number of cached responses and their total size.
    pub(super) fn size(&self) -> (usize, usize) {
        let entries = self.entries.lock();
        (entries.responses.len(), entries.bytes)
    }
}

/// Returns the map key. It is unambiguous because channel names contain no NUL.
fn name(channel: &str, key: &str) -> String {
    format!("{channel}\0{key}")
}

impl CacheEntries {
    fn find(&mut self, key: &str, now: Instant) -> Option<ResponseRecord> {
        let entry = self.responses.to_back(key)?;
        if now < entry.expires_at {
            return Some(entry.response.clone());
        }

        self.remove(key);
        None
    }

    fn remove(&mut self, key: &str) {
        if let Some(entry) = self.responses.remove(key) {
            self.bytes -= entry.bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn response(text: &str) -> ResponseRecord {
        ResponseRecord { executed: true, body: Bytes::from(text.to_owned()), ..ResponseRecord::default() }
    }

    fn at(seconds: u64) -> Instant {
        Instant::default() + Duration::from_secs(seconds)
    }

    #[test]
    fn a_response_is_cached_by_channel_and_key_until_it_expires() {
        let cache = Cache::new(1 << 20, HOUR);
        cache.put("a", "k", &response("1"), Duration::from_secs(2), at(0));
        cache.put("b", "k", &response("2"), Duration::from_secs(10), at(0));
        assert_eq!(cache.get("a", "k", at(1)), Some(response("1")));
        assert_eq!(cache.get("b", "k", at(1)), Some(response("2")));
        assert_eq!(cache.get("a", "other", at(1)), None);
        assert_eq!(cache.get("a", "k", at(2)), None);
        assert_eq!(cache.size().0, 1, "an expired response is removed on lookup");
        assert_eq!(cache.lookups(), (2, 2));
        cache.put("b", "k", &response("3"), Duration::from_secs(10), at(5));
        assert_eq!(cache.get("b", "k", at(14)), Some(response("3")), "the TTL starts when the response is stored");
    }

    #[test]
    fn the_ttl_is_capped() {
        let cache = Cache::new(1 << 20, HOUR);
        cache.put("a", "k", &response("1"), Duration::from_secs(900_000), at(0));
        assert!(cache.get("a", "k", at(3599)).is_some());
        assert!(cache.get("a", "k", at(3600)).is_none());
    }

    #[test]
    fn the_least_recently_used_response_is_evicted() {
        let text = "x".repeat(1000);
        let cache = Cache::new(5000, HOUR);
        for key in ["1", "2", "3"] {
            cache.put("a", key, &response(&text), Duration::from_secs(100), at(0));
        }
        assert!(cache.get("a", "1", at(1)).is_some());
        cache.put("a", "4", &response(&text), Duration::from_secs(100), at(1));
        let present = ["1", "2", "3", "4"].map(|key| cache.get("a", key, at(1)).is_some());
        assert_eq!(present, [true, false, true, true]);
        assert!(cache.size().1 <= 5000);
        cache.put("a", "5", &response(&"x".repeat(5000)), Duration::from_secs(100), at(1));
        assert_eq!(cache.get("a", "5", at(1)), None, "a response larger than the cache is not stored");
        assert_eq!(cache.size().0, 3);
    }

    #[test]
    fn a_size_of_zero_disables_the_cache() {
        let cache = Cache::new(0, HOUR);
        cache.put("a", "k", &response("1"), Duration::from_secs(100), at(0));
        assert_eq!((cache.get("a", "k", at(0)), cache.size()), (None, (0, 0)));
    }

    #[test]
    fn a_cached_response_does_not_pin_a_connection_buffer() {
        let buffer = Bytes::from(vec![7; 100_000]);
        let cache = Cache::new(1 << 20, HOUR);
        cache.put(
            "a",
            "k",
            &ResponseRecord { body: buffer.slice(..10), ..ResponseRecord::default() },
            Duration::from_secs(100),
            at(0),
        );
        let cached = cache.get("a", "k", at(0)).unwrap();
        assert!(!buffer.as_ptr_range().contains(&cached.body.as_ptr()));
    }
}

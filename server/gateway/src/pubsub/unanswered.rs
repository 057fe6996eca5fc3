//! Requests from other nodes that this node's responders have received, so that a shutdown can wait for the responses.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use kubemq_proto::frame::Frame;
use kubemq_runtime::{FixedHashMap, Instant};
use parking_lot::Mutex;
use prost::Message;

/// The fields of a `Request` that say where its response goes, and for how long it is awaited.
#[derive(Message)]
pub(super) struct ReplyTo {
    #[prost(string, tag = "7")]
    pub(super) token: String,
    #[prost(int32, tag = "8")]
    timeout_ms: i32,
}

impl ReplyTo {
    pub(super) fn of(request: &Frame) -> Option<Self> {
        let [head, body] = request.clone().into_parts();
        Self::decode(bytes::Buf::chain(head, body)).ok()
    }
}

/// The requests without a response. A request that a responder ignores stays until its timeout.
pub(super) struct Unanswered {
    max_requests: usize,
    /// When each request times out, by the hash of its reply token.
    deadlines: Mutex<FixedHashMap<u64, Instant>>,
}

impl Unanswered {
    pub(super) fn new(max_requests: usize) -> Self {
        Self { max_requests, deadlines: Mutex::default() }
    }

    /// Records a request. A full table starts again, because responders that are so far behind cannot finish during a
    /// shutdown anyway.
    pub(super) fn add(&self, request: &ReplyTo, now: Instant) {
        let timeout = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
        let mut deadlines = self.deadlines.lock();

        if deadlines.len() >= self.max_requests {
            deadlines.retain(|_, deadline| *deadline > now);
            if deadlines.len() > self.max_requests / 2 {
                deadlines.clear();
            }
        }
        deadlines.insert(key(&request.token), now + timeout);
    }

    pub(super) fn remove(&self, token: &str) {
        self.deadlines.lock().remove(&key(token));
    }

    /// Returns whether every request has a response or has timed out.
    pub(super) fn is_empty(&self, now: Instant) -> bool {
        self.deadlines.lock().values().all(|deadline| *deadline <= now)
    }
}

fn key(token: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    token.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use kubemq_formats::codec::RequestRecord;
    use kubemq_runtime::Clock;

    use super::*;

    fn request(token: &str, timeout: i32) -> ReplyTo {
        let request =
            RequestRecord { reply_channel: token.to_owned(), timeout, body: "x".into(), ..RequestRecord::default() };
        ReplyTo::of(&Frame::request(request)).unwrap()
    }

    #[test]
    fn a_request_counts_until_its_response_or_its_timeout() {
        let now = Clock::real().now();
        let later = now + Duration::from_secs(1);
        let unanswered = Unanswered::new(10);
        unanswered.add(&request("ignored", 1000), now);
        unanswered.add(&request("slow", 5000), now);
        assert!(!unanswered.is_empty(later));

        unanswered.remove("slow");
        assert!(!unanswered.is_empty(now));
        assert!(unanswered.is_empty(later));
    }

    #[test]
    fn the_table_is_bounded() {
        let now = Clock::real().now();
        let unanswered = Unanswered::new(10);

        for number in 0..100 {
            unanswered.add(&request(&number.to_string(), 1000), now);
            assert!(unanswered.deadlines.lock().len() <= 10);
        }
    }
}

//! Recognizes a client that reconnects after it has rejected a response as too large.
//!
//! Some SDKs reconnect when a stream ends this way. For a short time the port recognizes them by their client id. It
//! probes their limit again later, because the program may have been restarted with a higher one.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use kubemq_runtime::Instant;
use parking_lot::Mutex;

/// How soon a client must reconnect to be recognized.
const RECONNECT_WINDOW: Duration = Duration::from_secs(5);
/// The maximum number of rejections that are remembered across connections. The oldest is evicted.
pub const MAX_RECENT_REJECTIONS: usize = 256;

/// The most recent cases of a client ending a stream because of a response's size, newest first. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct SizeRejections(Arc<Mutex<VecDeque<SizeRejection>>>);

#[derive(Debug)]
struct SizeRejection {
    client: String,
    bytes: u64,
    at: Instant,
    /// One disconnect in the middle of a response may be a coincidence. A second one at the same size confirms the
    /// rejection.
    is_confirmed: bool,
}

impl SizeRejections {
    /// Records that `client` rejected a response of `bytes`, either explicitly or by disconnecting in the middle of it.
    pub(super) fn record(&self, client: &str, bytes: u64, is_explicit: bool, now: Instant) {
        let mut latest = self.0.lock();
        let is_confirmed = is_explicit || recent(&latest, client, now).any(|rejected| rejected.bytes == bytes);
        latest.truncate(MAX_RECENT_REJECTIONS - 1);
        latest.push_front(SizeRejection { client: client.to_owned(), bytes, at: now, is_confirmed });
    }

    /// Returns the size of the client's most recent confirmed rejection, if that was a moment ago.
    pub(super) fn find(&self, client: &str, now: Instant) -> Option<u64> {
        recent(&self.0.lock(), client, now).find(|rejected| rejected.is_confirmed).map(|rejected| rejected.bytes)
    }
}

fn recent<'a>(
    latest: &'a VecDeque<SizeRejection>,
    client: &'a str,
    now: Instant,
) -> impl Iterator<Item = &'a SizeRejection> {
    let recent = latest.iter().take_while(move |rejected| now.since(rejected.at) < RECONNECT_WINDOW);
    recent.filter(move |rejected| rejected.client == client)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recent_rejections_are_remembered_briefly() {
        let rejections = SizeRejections::default();
        let begin = Instant::default();
        for client in 0..=MAX_RECENT_REJECTIONS {
            rejections.record(&client.to_string(), 7, true, begin);
        }
        assert_eq!(rejections.find("0", begin), None, "the oldest is evicted");
        assert_eq!(rejections.find("1", begin), Some(7));
        assert_eq!(rejections.find("1", begin + RECONNECT_WINDOW), None);
    }

    #[test]
    fn two_disconnects_during_a_response_count_as_a_rejection() {
        let rejections = SizeRejections::default();
        let begin = Instant::default();
        rejections.record("a", 7, false, begin);
        rejections.record("b", 7, false, begin);
        rejections.record("a", 8, false, begin);
        assert_eq!(rejections.find("a", begin), None);
        rejections.record("a", 7, false, begin);
        assert_eq!((rejections.find("a", begin), rejections.find("b", begin)), (Some(7), None));
    }
}

//! Requests that wait for a response, keyed by the reply token that their responders receive.
//!
//! Only a token from this table reaches a requester. It is too long to guess and is valid for one response. Under a
//! policy it also names the request's channel, and in a cluster it ends with the id of the requester's node:
//! `_INBOX.RANDOM[-PATTERN-CHANNEL-][.NODE]`. A responder cannot change either part, because the token would no longer
//! be in the table.

use std::sync::Arc;

use kubemq_formats::codec::ResponseRecord;
use kubemq_proto::id;
use kubemq_runtime::sync::oneshot;
use kubemq_runtime::{FixedHashMap, Random};
use parking_lot::Mutex;

use super::Pattern;

/// The prefix of a token. Responders see it, and KubeMQ 2.4 uses the same one.
const PREFIX: &str = "_INBOX.";

/// Returns the node that waits for the response to `token`. `None` outside a cluster.
pub(super) fn node_of(token: &str) -> Option<u64> {
    let (_, node) = token.strip_prefix(PREFIX)?.rsplit_once('.')?;
    u64::from_str_radix(node, 16).ok()
}

/// Returns the pattern and the channel of the request that `token` belongs to, if it names them.
pub(crate) fn request_channel(token: &str) -> Option<(Pattern, &str)> {
    let (_, rest) = token.strip_prefix(PREFIX)?.split_once('-')?;
    let (pattern, rest) = rest.split_once('-')?;
    Some((Pattern::from_index(pattern.parse().ok()?)?, rest.rsplit_once('-')?.0))
}

/// The pending requests.
#[derive(Debug)]
pub(super) struct Pending {
    max_requests: usize,
    waiting: Mutex<FixedHashMap<Arc<str>, Waiting>>,
}

#[derive(Debug)]
struct Waiting {
    response: oneshot::Sender<ResponseRecord>,
    /// How many other nodes the request was forwarded to, once it is known that no local responder has it.
    copies: Option<usize>,
    /// How many of those copies were dropped.
    dropped: usize,
}

impl Pending {
    pub(super) fn new(max_requests: usize) -> Arc<Self> {
        Arc::new(Self { max_requests, waiting: Mutex::default() })
    }

    /// Registers a request. Returns `None` if too many are pending. `node` is the id of this node, if it is part of a
    /// cluster.
    pub(super) fn register(
        self: &Arc<Self>,
        random: &Random,
        channel: Option<(Pattern, &str)>,
        node: Option<u64>,
    ) -> Option<PendingRequest> {
        let channel = channel.map(|(pattern, name)| format!("-{}-{name}-", pattern.index())).unwrap_or_default();
        let node = node.map(|node| format!(".{node:x}")).unwrap_or_default();
        let token: Arc<str> = format!("{PREFIX}{}{channel}{node}", id::nuid(random)).into();
        let (sender, response) = oneshot::channel();
        let mut waiting = self.waiting.lock();
        if waiting.len() >= self.max_requests {
            return None;
        }
        waiting.insert(Arc::clone(&token), Waiting { response: sender, copies: None, dropped: 0 });
        drop(waiting);
        Some(PendingRequest { pending: Arc::clone(self), token, response })
    }

    /// Delivers `response` to the request with this `token`. Returns whether one was waiting.
    pub(super) fn complete(&self, token: &str, response: ResponseRecord) -> bool {
        let waiting = self.waiting.lock().remove(token);
        waiting.is_some_and(|waiting| waiting.response.send(response).is_ok())
    }

    /// Records that the copy of a request for another node was dropped.
    pub(super) fn record_drop(&self, token: &str) {
        self.update(token, |waiting| waiting.dropped += 1);
    }

    /// Changes a request, and ends it if all its copies are dropped.
    fn update(&self, token: &str, change: impl FnOnce(&mut Waiting)) {
        let mut all = self.waiting.lock();
        let Some(waiting) = all.get_mut(token) else { return };

        change(waiting);
        if waiting.copies.is_some_and(|copies| waiting.dropped >= copies) {
            all.remove(token);
        }
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.lock().len()
    }
}

/// One pending request. Dropping it cancels the request.
#[derive(Debug)]
pub(super) struct PendingRequest {
    pending: Arc<Pending>,
    token: Arc<str>,
    response: oneshot::Receiver<ResponseRecord>,
}

impl PendingRequest {
    pub(super) fn token(&self) -> &str {
        &self.token
    }

    /// Records that only this many copies for other nodes can still reach a responder.
    pub(super) fn set_copies(&self, copies: usize) {
        self.pending.update(&self.token, |waiting| waiting.copies = Some(copies));
    }

    /// Waits for the first response. Returns `None` if all copies were dropped. Cancel safe.
    pub(super) async fn response(&mut self) -> Option<ResponseRecord> {
        (&mut self.response).await.ok()
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        self.pending.waiting.lock().remove(&self.token);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn response(text: &str) -> ResponseRecord {
        ResponseRecord { error: text.to_owned(), ..ResponseRecord::default() }
    }

    #[test]
    fn only_the_first_response_counts() {
        let pending = Pending::new(10);
        let random = Random::from_seed(1);
        let mut one = pending.register(&random, None, None).unwrap();
        let mut two = pending.register(&random, None, Some(0xab)).unwrap();
        assert_ne!(one.token(), two.token());
        assert_eq!((node_of(one.token()), node_of(two.token())), (None, Some(0xab)));
        let token = one.token().to_owned();
        assert!(pending.complete(&token, response("first")));
        assert!(!pending.complete(&token, response("second")));
        assert!(!pending.complete("_EVENTS_.x", response("nobody")));
        assert_eq!(one.response().now_or_never(), Some(Some(response("first"))));
        assert_eq!(two.response().now_or_never(), None);
        assert_eq!(pending.len(), 1);
    }

    #[test]
    fn a_token_names_its_channel_and_its_node() {
        let pending = Pending::new(10);
        let random = Random::from_seed(1);
        for channel in [None, Some((Pattern::Queries, "a-1-b.beef")), Some((Pattern::Commands, "-"))] {
            for node in [None, Some(0xab)] {
                let request = pending.register(&random, channel, node).unwrap();
                assert_eq!((request_channel(request.token()), node_of(request.token())), (channel, node));
            }
        }
    }

    #[test]
    fn a_canceled_request_leaves_nothing_behind() {
        let pending = Pending::new(10);
        let random = Random::from_seed(1);
        let waiting = pending.register(&random, None, None).unwrap();
        let token = waiting.token().to_owned();
        drop(waiting);
        assert_eq!(pending.len(), 0);
        assert!(!pending.complete(&token, response("late")));
    }

    #[test]
    fn a_request_ends_once_all_its_copies_are_dropped() {
        let pending = Pending::new(10);
        let mut request = pending.register(&Random::from_seed(1), None, None).unwrap();
        pending.record_drop(request.token());
        request.set_copies(2);
        assert_eq!(request.response().now_or_never(), None);

        pending.record_drop(request.token());
        assert_eq!(request.response().now_or_never(), Some(None));
    }

    #[test]
    fn the_table_is_bounded() {
        let pending = Pending::new(3);
        let random = Random::from_seed(1);
        let all: Vec<PendingRequest> = std::iter::from_fn(|| pending.register(&random, None, None)).take(10).collect();
        assert_eq!(all.len(), 3);
        drop(all);
        assert!(pending.register(&random, None, None).is_some());
    }
}

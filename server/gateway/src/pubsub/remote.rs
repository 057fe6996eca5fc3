//! Pub/sub across nodes: messages that arrive on links, responses to other nodes, and the channel counters of other nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kubemq_formats::codec::ResponseRecord;
use kubemq_proto::frame::Frame;
use kubemq_replica::links::outgoing::Offer;
use kubemq_replica::links::wire::{Interest, Notification, PubSubBatch, ReadCounters, ResponseToken};
use kubemq_replica::links::{Link, LinkObserver, Links};
use kubemq_status::ChannelCounters;
use prost::Message as _;

use super::filters::Filters;
use super::routes::Recipients;
use super::unanswered::ReplyTo;
use super::{Pattern, PubSub, pending};

/// How long another node may take to return its counters.
const COUNTERS_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a node that shuts down waits for the responses to requests from other nodes. It is short because the node's
/// clients may not move to another node before it exits, and because a response may never come.
pub const RESPONDER_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a node that shuts down checks whether its responders have finished.
const RESPONDER_CHECK_INTERVAL: Duration = Duration::from_millis(5);

impl LinkObserver for PubSub {
    fn opened(&self, link: &Link) {
        self.0.interests.join(link);
    }

    fn closed(&self, link: &Link) {
        self.0.interests.leave(link);
    }

    fn received(&self, link: &Link, batch: &PubSubBatch, payloads: Vec<Bytes>) {
        let Some(pattern) = Pattern::from_index(batch.pattern) else { return };
        let mut payloads = payloads.into_iter();
        let pair = || Some([payloads.next()?, payloads.next()?]);
        let mut frames: Vec<Frame> = std::iter::from_fn(pair).map(Frame::from_parts).collect();
        // The sender's node has applied the filters already, unless it is older or has not caught up after a start.
        let may_have_filters = pattern == Pattern::Events && !batch.groups.is_empty();
        let filters = may_have_filters.then(|| Filters::for_batch(&self.0.rules, &batch.subject, &frames)).flatten();

        // A request is recorded before its delivery, because the response may follow at once.
        let request = frames.first().filter(|_| pattern != Pattern::Events).and_then(ReplyTo::of);
        if let Some(request) = &request {
            self.0.unanswered.add(request, self.now());
        }

        let to =
            Recipients { each: batch.for_each, groups: Some(&batch.groups), parts: None, filters: filters.as_ref() };
        let route = self.routes(pattern).route(&batch.subject);
        let outcome = route.deliver_locally(&mut frames, to, self.0.runtime.clock.wall());

        if let Some(ReplyTo { token, .. }) = request.filter(|_| outcome.taken == 0) {
            self.0.unanswered.remove(&token);
            if outcome.dropped > 0 {
                link.notify(Notification::RequestDropped(ResponseToken { token }));
            }
        }
    }
}

impl PubSub {
    /// Makes the other nodes stop sending requests to this node's responders, and waits at most `max_wait` for the
    /// responses to those that they have sent.
    pub(crate) async fn drain_responders(&self, links: &Links, max_wait: Duration) {
        if !self.0.interests.withdraw_responders() {
            return;
        }

        let clock = &self.0.runtime.clock;
        let timeout = links.stretch(RESPONDER_TIMEOUT).min(max_wait);
        let drained = async {
            // Until a node has confirmed, more of its requests may arrive.
            self.0.interests.wait_for_propagation(clock, timeout).await;
            while !self.0.unanswered.is_empty(clock.now()) {
                clock.sleep(RESPONDER_CHECK_INTERVAL).await;
            }
        };
        if clock.timeout(timeout, drained).await.is_err() {
            tracing::info!("stopping although this node has seen no response to some requests from other nodes");
        }
    }

    /// Routes a validated response to its requester, on this node or another, and waits while the link to that node is
    /// full. Discards it if no request is waiting. Returns `false` if it could not be passed on.
    pub(crate) async fn respond(&self, links: &Links, mut response: ResponseRecord) -> bool {
        let token = std::mem::take(&mut response.reply_channel);
        let Some(node) = pending::node_of(&token).filter(|node| Some(*node) != self.0.interests.node()) else {
            self.complete(&token, response);
            return true;
        };

        self.0.unanswered.remove(&token);
        let Some(link) = links.get(node) else { return !links.may_be_running(node) };

        let payload = response.encode_to_vec().into();
        drop(response);

        match link.offer(Notification::Response(ResponseToken { token }), vec![payload]) {
            Offer::Queued => true,
            Offer::Waiting(mut turn) => {
                turn.wait().await;
                !turn.withdraw()
            }
            Offer::Rejected => false,
        }
    }

    /// Delivers a response that another node forwarded.
    pub fn deliver_remote_response(&self, token: &str, response: Bytes) {
        if let Ok(response) = ResponseRecord::decode(response) {
            self.complete(token, response);
        }
    }

    /// Records that another node dropped a request of this node's client.
    pub fn record_remote_drop(&self, token: &str) {
        self.0.pending.record_drop(token);
    }

    /// Adds the counters of the other nodes to `sum`. Nodes that do not respond in time are left out.
    pub(crate) async fn add_remote_counters(
        &self,
        links: &Links,
        pattern: Pattern,
        sum: &mut BTreeMap<Box<str>, ChannelCounters>,
    ) {
        let broadcast = links.broadcast(&ReadCounters { pattern: pattern.index() });
        let responses = broadcast.gather(&self.0.runtime.clock, links.stretch(COUNTERS_TIMEOUT)).await;
        if !responses.missing.is_empty() {
            tracing::debug!(missing = ?responses.missing, "the channel list lacks the counters of some nodes");
        }
        for (channel, counted) in responses.received.into_values().flatten() {
            sum.entry(channel).or_default().add(&counted);
        }
    }

    /// Makes the other nodes forget their counters of a deleted channel.
    pub(crate) fn forget_remotely(links: &Links, pattern: Pattern, channel: &str) {
        let deleted = Interest { pattern: pattern.index(), channel: channel.to_owned(), ..Interest::default() };
        links.notify_all(&Notification::ForgetCounters(deleted));
    }
}

//! Pub/sub between nodes whose links the test moves by hand.

use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::task::noop_waker_ref;
use kubemq_policy::access::{Matching, Policy};
use kubemq_raft::network::Requests;
use kubemq_replica::links::outgoing::{MAX_OFFERED_BYTES, Outgoing, read};
use kubemq_replica::links::wire::{LinkMessage, Notification};
use kubemq_replica::links::{Link, LinkObserver as _};
use kubemq_runtime::{Clock, Random, Tasks};

use super::*;

const SUBSCRIBER_BYTES: usize = 1 << 20;

fn node(id: u64) -> PubSub {
    let runtime = Runtime { clock: Clock::real(), random: Random::from_seed(id), tasks: Tasks::tokio() };
    let pubsub =
        PubSub::new(&runtime, Limits { subscriber_bytes: SUBSCRIBER_BYTES, ..Limits::default() }, Rules::default());
    pubsub.set_clustered(id);
    pubsub
}

/// A node with subscribers, and its link to the sender's node.
struct Peer {
    node: PubSub,
    sender: PubSub,
    link: Link,
    announcements: Requests,
    subscriptions: RemoteSubscriptions,
    served: Outgoing<ServerMessage>,
    messages: Requests,
}

impl Peer {
    fn new(sender: &PubSub, id: u64) -> Self {
        let outgoing = Outgoing::new();
        let announcements = outgoing.frames();
        let link = Link::new(1, outgoing);
        let node = node(id);
        node.opened(&link);

        let served = Outgoing::new();
        let subscriptions = sender.remote_subscriptions(id, served.clone());
        Self { node, sender: sender.clone(), link, announcements, subscriptions, messages: served.frames(), served }
    }

    fn subscribe(&mut self, pattern: Pattern, group: &str) -> Subscription {
        let subscription = subscribe(&self.node, pattern, group);
        self.exchange();
        subscription
    }

    /// Moves everything that is queued in both directions. Returns how many messages the node received.
    fn exchange(&mut self) -> u32 {
        let mut count = 0;
        while let Some(Some(frame)) = self.messages.next().now_or_never() {
            for (message, payloads) in read(frame).unwrap() {
                let ServerMessage::PubSub(batch) = message else { panic!("not a pub/sub message") };
                count += batch.count;
                self.node.received(&self.link, &batch, payloads);
            }
        }

        while let Some(Some(frame)) = self.announcements.next().now_or_never() {
            for (message, _) in read(frame).unwrap() {
                match message {
                    LinkMessage::Notification(Notification::Interest(interest)) => self.subscriptions.update(interest),
                    LinkMessage::Notification(Notification::RequestDropped(request)) => {
                        self.sender.record_remote_drop(&request.token);
                    }
                    other => panic!("unexpected: {other:?}"),
                }
            }
        }
        count
    }
}

fn subscribe(node: &PubSub, pattern: Pattern, group: &str) -> Subscription {
    let subscribe = SubscriberRecord {
        client_id: "c".into(),
        channel: "a".into(),
        group: group.into(),
        ..SubscriberRecord::default()
    };
    node.subscribe(pattern, &subscribe, &Access::default())
}

/// Sends one batch of numbered events.
fn publish(node: &PubSub, count: usize, bytes: usize) -> Publisher {
    let mut publisher = node.publisher();
    let body = Bytes::from(vec![7; bytes]);
    for number in 0..count {
        publisher.send(EventRecord {
            event_id: number.to_string(),
            channel: "a".into(),
            body: body.clone(),
            ..EventRecord::default()
        });
    }
    publisher.flush();
    publisher
}

/// Returns the numbers of the events that a subscriber has received.
fn received(subscription: &mut Subscription) -> Vec<usize> {
    let mut numbers = Vec::new();
    while let Poll::Ready(Some(frame)) = subscription.poll_next(&mut Context::from_waker(noop_waker_ref())) {
        numbers.push(EventRecord::decode(frame.encode_to_vec().as_slice()).unwrap().event_id.parse().unwrap());
    }
    numbers
}

async fn query(node: &PubSub, bytes: usize, timeout: Duration) -> Result<ResponseRecord, NoResponse> {
    let request = RequestRecord { channel: "a".into(), body: vec![7; bytes].into(), ..RequestRecord::default() };
    node.request(Pattern::Queries, request, node.now() + timeout, &Access::default()).await
}

#[tokio::test]
async fn members_get_equal_shares_of_one_batch_and_each_event_crosses_a_link_once() {
    let sender = node(1);
    let mut peers = [2, 3].map(|id| Peer::new(&sender, id));
    let mut groups = ["g", "h"].map(|group| {
        let mut members = vec![subscribe(&sender, Pattern::Events, group)];
        members.extend([0, 0, 1, 1, 1].map(|peer| peers[peer].subscribe(Pattern::Events, group)));
        members
    });
    let mut single = peers[0].subscribe(Pattern::Events, "");
    let all: Vec<usize> = (0..3000).collect();

    publish(&sender, all.len(), 1);
    assert_eq!(peers[0].exchange(), 3000);
    peers[1].exchange();

    assert_eq!(received(&mut single), all);
    for members in &mut groups {
        let shares: Vec<Vec<usize>> = members.iter_mut().map(received).collect();
        assert!(shares.iter().all(|share| share.is_sorted() && (400..600).contains(&share.len())));
        let mut together = shares.concat();
        together.sort_unstable();
        assert_eq!(together, all);
    }
}

#[tokio::test]
async fn a_remote_member_is_skipped_while_it_is_behind_or_its_node_is_silent() {
    let sender = node(1);
    let mut peer = Peer::new(&sender, 2);
    let mut remote = peer.subscribe(Pattern::Events, "g");
    publish(&sender, 1, SUBSCRIBER_BYTES / 2);
    peer.exchange();

    let _local = subscribe(&sender, Pattern::Events, "g");
    let gets_share = |peer: &mut Peer| {
        publish(&sender, 100, 1);
        peer.exchange() > 0
    };
    assert!(!gets_share(&mut peer));

    received(&mut remote);
    peer.exchange();
    assert!(gets_share(&mut peer));

    peer.served.set_stalled(true);
    assert!(!gets_share(&mut peer));
}

#[tokio::test]
async fn a_remote_member_gets_no_share_of_a_channel_that_it_may_not_read() {
    let policy = |channel: &str| {
        let text = format!(r#"[{{"ClientID": "c", "Channel": "{channel}", "Events": true, "Read": true}}]"#);
        Policy::parse(&text, Matching::Whole).unwrap()
    };
    let access = Access::with_policy(policy("b|>"));
    let sender = node(1);
    sender.set_policy(&access);
    let mut local = subscribe(&sender, Pattern::Events, "g");

    let mut peer = Peer::new(&sender, 2);
    let wildcard = SubscriberRecord {
        client_id: "c".into(),
        channel: ">".into(),
        group: "g".into(),
        ..SubscriberRecord::default()
    };
    let _remote = peer.node.subscribe(Pattern::Events, &wildcard, &access);
    peer.exchange();

    publish(&sender, 100, 1);
    assert_eq!(received(&mut local).len(), 100);

    access.replace(policy("a|>"));
    publish(&sender, 100, 1);
    assert!(peer.exchange() > 0);
}

#[tokio::test]
async fn a_full_link_holds_back_its_sender_and_drops_nothing() {
    let sender = node(1);
    let mut peer = Peer::new(&sender, 2);
    let _subscription = peer.subscribe(Pattern::Events, "");
    assert!(!publish(&sender, 1, MAX_OFFERED_BYTES).is_blocked());

    let mut publisher = publish(&sender, 10, 1);
    assert!(publisher.wait_for_links().now_or_never().is_none());
    assert_eq!(peer.exchange(), 11);
    assert!(publisher.wait_for_links().now_or_never().is_some() && !publisher.is_blocked());
}

#[tokio::test]
async fn a_request_that_reaches_no_responder_fails_without_its_timeout() {
    let long = Duration::from_secs(3600);
    let sender = node(1);
    let mut peer = Peer::new(&sender, 2);
    let _responder = peer.subscribe(Pattern::Queries, "g");
    assert_eq!(query(&sender, MAX_OFFERED_BYTES, Duration::ZERO).await, Err(NoResponse::TimedOut));

    // The link is full.
    assert_eq!(query(&sender, 1, Duration::ZERO).await, Err(NoResponse::NotPassedOn));
    let (result, ()) = tokio::join!(biased; query(&sender, 1, long), async { peer.served.set_stalled(true) });
    assert_eq!(result, Err(NoResponse::NotPassedOn));
    assert_eq!(query(&sender, 1, long).await, Err(NoResponse::NotPassedOn));

    // Only the first request arrives, and fills the responder's buffer.
    peer.served.set_stalled(false);
    assert_eq!(peer.exchange(), 1);
    let (result, _) = tokio::join!(biased; query(&sender, 1, long), async { peer.exchange() });
    assert_eq!(result, Err(NoResponse::NotPassedOn));
    assert_eq!(query(&peer.node, 1, long).await, Err(NoResponse::NotPassedOn));
}

#[tokio::test]
async fn a_node_that_has_withdrawn_its_responders_gets_only_events() {
    let sender = node(1);
    let mut peer = Peer::new(&sender, 2);
    let _responders = ["", "g"].map(|group| peer.subscribe(Pattern::Queries, group));
    let mut events = peer.subscribe(Pattern::Events, "g");

    assert!(peer.node.0.interests.withdraw_responders());
    assert!(!peer.node.0.interests.withdraw_responders());
    peer.exchange();

    assert_eq!(query(&sender, 1, Duration::ZERO).await, Err(NoResponse::TimedOut));
    publish(&sender, 1, 1);
    assert_eq!((peer.exchange(), received(&mut events)), (1, vec![0]));
}

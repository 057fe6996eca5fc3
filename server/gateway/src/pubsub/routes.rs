//! Routes a subject to its subscribers: wildcard subscriptions, groups and the route cache.
//!
//! A subscription without a group receives every matching message. Among the matching subscriptions with the same
//! group, whatever their patterns and nodes, one receives each message. The routes of recently used subjects are cached.
//! A subscription that starts or ends invalidates them before the next send.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use kubemq_broker::Kind;
use kubemq_broker::wildcard::{PatternIndex, has_wildcard};
use kubemq_policy::access::Access;
use kubemq_proto::frame::Frame;
use kubemq_proto::validate::has_empty_token;
use kubemq_runtime::{FixedHashMap, Random, Runtime, UnixNanos};
use kubemq_status::traffic::{Side, Traffic, TrafficRow};
use parking_lot::RwLock;

use super::Pattern;
use super::counters::{AtomicCounters, CountedChannels};
use super::filters::{Filters, selected};
use super::forwarding::{Forwarded, LocalParts, RemoteRoute, draw};
use super::inbox::{Budget, Inbox, InboxReader, Owner, PushOutcome, QueuedFrame};
use super::interests::InterestGuard;
use super::remote_subscriptions::RemoteInterest;

/// The maximum number of routes in one cache generation. The cache has two generations.
pub const ROUTES_PER_GENERATION: usize = 8 * 1024;
/// Routes of longer subjects are not cached.
pub const MAX_CACHED_SUBJECT_BYTES: usize = 1024;

/// The subscriptions of one kind: events, commands or queries.
pub(super) struct Routes {
    /// The index of the messaging pattern.
    pattern: u32,
    subscriptions: RwLock<Subscriptions>,
    /// Incremented on every change, so that the holder of a route can detect that it is stale.
    version: AtomicU64,
    /// The authorization policy, if there is one. It is the same for the whole node.
    access: OnceLock<Access>,
    pub(super) counters: CountedChannels,
    traffic: (Traffic, Kind),
    budget: Arc<Budget>,
    runtime: Runtime,
}

#[derive(Default)]
struct Subscriptions {
    subjects: PatternIndex<Arc<Inbox>>,
    /// The interests of subscribers at other nodes.
    remote: PatternIndex<Arc<RemoteInterest>>,
    /// The routes used in the current generation.
    young: FixedHashMap<Box<str>, Arc<Route>>,
    /// The routes of the previous generation. One that is used again moves to the current generation.
    old: FixedHashMap<Box<str>, Arc<Route>>,
    /// The version of the policy under which the cached routes were computed.
    policy: u64,
}

/// The recipients of one subject.
pub(super) struct Route {
    single: Vec<Receiver>,
    groups: Vec<(Box<str>, Vec<Receiver>)>,
    /// The route to other nodes, if they have subscribers.
    remote: Option<RemoteRoute>,
    pub(super) counters: Arc<AtomicCounters>,
    budget: Arc<Budget>,
    random: Random,
}

/// A subscriber and its traffic counters.
#[derive(Clone)]
struct Receiver {
    inbox: Arc<Inbox>,
    row: Arc<TrafficRow>,
}

/// Frames that are delivered together.
#[derive(Clone, Copy)]
struct DeliveryBatch {
    messages: u64,
    bytes: u64,
    time: UnixNanos,
}

impl Routes {
    /// Returns routes without subscriptions. Queued frames are charged to `budget`, and deliveries are counted in
    /// `traffic`.
    pub(super) fn new(pattern: Pattern, runtime: &Runtime, budget: &Arc<Budget>, traffic: &Traffic) -> Arc<Self> {
        Arc::new(Self {
            pattern: pattern.index(),
            subscriptions: RwLock::default(),
            version: AtomicU64::new(0),
            access: OnceLock::new(),
            counters: CountedChannels::default(),
            traffic: (traffic.clone(), pattern.kind()),
            budget: Arc::clone(budget),
            runtime: runtime.clone(),
        })
    }

    /// Adds a subscription, which ends when it is dropped. `interest` keeps it registered at the other nodes.
    pub(super) fn subscribe(
        self: &Arc<Self>,
        owner: Owner,
        max_bytes: usize,
        interest: Option<InterestGuard>,
    ) -> Subscription {
        let channel = owner.channel.clone();
        self.set_policy(&owner.access);
        let status = interest.as_ref().map(|interest| interest.status.clone());
        let inbox = Arc::new(Inbox::new(owner, max_bytes, Arc::clone(&self.budget), status));
        let counters = self.counters.for_channel(&channel);
        counters.subscribed();
        {
            let mut subscriptions = self.subscriptions.write();
            subscriptions.subjects.insert(&channel, Arc::clone(&inbox));
            self.changed(&mut subscriptions, &channel);
        }
        Subscription { routes: Arc::clone(self), channel, counters, reader: InboxReader::new(inbox), interest }
    }

    /// Makes the routes follow the policy of `access`, if it has one.
    pub(super) fn set_policy(&self, access: &Access) {
        if access.limits_anyone() {
            self.access.get_or_init(|| access.clone());
        }
    }

    /// Adds another node's interest in `channel`.
    pub(super) fn add_remote(&self, channel: &str, interest: Arc<RemoteInterest>) {
        let mut subscriptions = self.subscriptions.write();
        subscriptions.remote.insert(channel, interest);
        self.changed(&mut subscriptions, channel);
    }

    /// Removes another node's interest in `channel`.
    pub(super) fn remove_remote(&self, channel: &str, interest: &Arc<RemoteInterest>) {
        let mut subscriptions = self.subscriptions.write();
        subscriptions.remote.remove(channel, |other| Arc::ptr_eq(other, interest));
        self.changed(&mut subscriptions, channel);
    }

    fn changed(&self, subscriptions: &mut Subscriptions, pattern: &str) {
        if has_wildcard(pattern) {
            subscriptions.young.clear();
            subscriptions.old.clear();
        } else {
            subscriptions.young.remove(pattern);
            subscriptions.old.remove(pattern);
        }
        self.version.fetch_add(1, Ordering::Release);
    }

    /// Returns a number that changes whenever the subscriptions or the policy change.
    pub(super) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire) + self.policy()
    }

    fn policy(&self) -> u64 {
        self.access.get().map_or(0, Access::version)
    }

    /// Returns the recipients of `subject`.
    pub(super) fn route(&self, subject: &str) -> Arc<Route> {
        let policy_version = self.policy();
        {
            let subscriptions = self.subscriptions.read();
            if let Some(route) = subscriptions.young.get(subject).filter(|_| subscriptions.policy == policy_version) {
                return Arc::clone(route);
            }
        }
        let mut subscriptions = self.subscriptions.write();
        let Subscriptions { subjects, remote, young, old, policy } = &mut *subscriptions;
        if std::mem::replace(policy, policy_version) != policy_version {
            young.clear();
            old.clear();
        }
        let route = match old.remove(subject) {
            Some(route) => route,
            None => Arc::new(self.look_up(subjects, remote, subject)),
        };
        if subject.len() <= MAX_CACHED_SUBJECT_BYTES {
            if young.len() >= ROUTES_PER_GENERATION {
                *old = std::mem::take(young);
            }
            young.insert(subject.into(), Arc::clone(&route));
        }
        route
    }

    fn look_up(
        &self,
        subjects: &PatternIndex<Arc<Inbox>>,
        others: &PatternIndex<Arc<RemoteInterest>>,
        subject: &str,
    ) -> Route {
        let mut remote = RemoteRoute::new(self.pattern, subject);
        let mut single = Vec::new();
        let mut groups: BTreeMap<&str, Vec<Receiver>> = BTreeMap::new();
        let (traffic, kind) = &self.traffic;
        // A send to a subject with an empty token succeeds, but reaches no subscriber.
        if !has_empty_token(subject) {
            for inbox in subjects.matching(subject).filter(|inbox| inbox.may_read(*kind, subject)) {
                let members =
                    if inbox.group().is_empty() { &mut single } else { groups.entry(inbox.group()).or_default() };
                let row = traffic.row(*kind, Side::Receive, subject, inbox.client());
                members.push(Receiver { inbox: Arc::clone(inbox), row });
            }
            for interest in others.matching(subject).filter(|it| it.may_read(self.access.get(), *kind, subject)) {
                remote.add(interest);
            }
            groups.values().flatten().for_each(|member| remote.add_local(&member.inbox));
        }
        Route {
            single,
            groups: groups.into_iter().map(|(group, members)| (group.into(), members)).collect(),
            remote: (!remote.is_empty()).then_some(remote),
            counters: self.counters.for_channel(subject),
            budget: Arc::clone(&self.budget),
            random: self.runtime.random.clone(),
        }
    }

    /// Drops the counters of `channel`, and the cached route that refers to them.
    pub(super) fn forget(&self, channel: &str) {
        self.counters.forget(channel);
        self.changed(&mut self.subscriptions.write(), channel);
    }

    /// The maximum number of cached routes: two generations, plus the route being added.
    pub(super) const MAX_CACHED: usize = 2 * ROUTES_PER_GENERATION + 1;

    /// Returns the number of cached routes.
    pub(super) fn cached_routes(&self) -> usize {
        let subscriptions = self.subscriptions.read();
        subscriptions.young.len() + subscriptions.old.len()
    }
}

impl Route {
    /// Drains `frames` to all recipients of this route.
    pub(super) fn deliver(
        &self,
        frames: &mut Vec<Frame>,
        sent_bytes: u64,
        filters: Option<&Filters>,
        runtime: &Runtime,
    ) -> Delivered {
        let time = runtime.clock.wall();
        self.counters.sent(count(frames.len()), sent_bytes, time);

        let mut remote = Forwarded::default();
        let parts = self.remote.as_ref().map(|route| route.deliver(frames, filters, &self.random, &mut remote));
        if remote.dropped > 0 {
            self.counters.delivered(0, 0, remote.dropped);
        }

        let to = Recipients { each: true, groups: None, parts: parts.as_ref(), filters };
        Delivered { local: self.deliver_locally(frames, to, time), remote }
    }

    /// Drains `frames` to the local subscribers that `to` selects.
    pub(super) fn deliver_locally(&self, frames: &mut Vec<Frame>, to: Recipients<'_>, time: UnixNanos) -> PushOutcome {
        let messages = count(frames.len());
        if self.single.is_empty() && self.groups.is_empty() {
            frames.clear();
            return PushOutcome::default();
        }
        let bytes = count(frames.iter().map(Frame::len).sum::<usize>());
        let batch = DeliveryBatch { messages, bytes, time };
        let mut held: Vec<Arc<QueuedFrame>> =
            frames.drain(..).map(|frame| QueuedFrame::new(frame, &self.budget)).collect();
        let mut outcome = PushOutcome::default();
        let mut add = |more: PushOutcome| {
            outcome.taken += more.taken;
            outcome.dropped += more.dropped;
        };
        let groups = self.groups.iter().filter(|(name, _)| to.includes(name));
        for (name, group) in groups {
            let part = to.parts.and_then(|parts| parts.get(&**name)).cloned().unwrap_or(0..held.len());
            let selection = to.filters.and_then(|filters| filters.select(name));
            let selection = selection.as_ref().map(|selection| &selection[part.clone()]);
            let frames = selected(&held[part], selection).cloned();
            match group.as_slice() {
                [only] => add(only.push(frames, batch)),
                members => frames.for_each(|frame| add(self.deliver_to_one(members, frame, batch))),
            }
        }
        if let Some((last, others)) = self.single.split_last().filter(|_| to.each) {
            others.iter().for_each(|receiver| add(receiver.push(held.iter().cloned(), batch)));
            // The last subscriber takes the frames instead of cloning them.
            add(last.push(held.drain(..), batch));
        }
        self.counters.delivered(outcome.taken, batch.bytes_of(outcome.taken), outcome.dropped);
        outcome
    }

    /// Delivers `frame` to a random one of `members`, preferring those that are not behind.
    fn deliver_to_one(&self, members: &[Receiver], frame: Arc<QueuedFrame>, batch: DeliveryBatch) -> PushOutcome {
        let chosen = draw(members, &self.random, |member| member.inbox.is_behind());
        chosen.map(|member| member.push(std::iter::once(frame), batch)).unwrap_or_default()
    }
}

/// The outcome of a send.
pub(super) struct Delivered {
    pub(super) local: PushOutcome,
    pub(super) remote: Forwarded,
}

/// Selects the recipients of a delivery.
#[derive(Clone, Copy)]
pub(super) struct Recipients<'a> {
    /// Whether to include the subscribers without a group.
    pub(super) each: bool,
    /// The groups in which one member is included. `None` means all groups.
    pub(super) groups: Option<&'a [String]>,
    /// The groups that get only a part of the frames.
    pub(super) parts: Option<&'a LocalParts<'a>>,
    /// The filters of the groups, if any has one.
    pub(super) filters: Option<&'a Filters>,
}

impl Recipients<'_> {
    fn includes(&self, group: &str) -> bool {
        self.groups.is_none_or(|groups| groups.iter().any(|other| other == group))
    }
}

impl Receiver {
    /// Queues the frames of `batch` that fit.
    fn push(&self, frames: impl Iterator<Item = Arc<QueuedFrame>>, batch: DeliveryBatch) -> PushOutcome {
        let outcome = self.inbox.push(frames);
        self.row.add(outcome.taken, batch.bytes_of(outcome.taken), batch.time);
        outcome
    }
}

impl DeliveryBatch {
    /// Estimates the size of this many of its messages.
    fn bytes_of(&self, messages: u64) -> u64 {
        self.bytes * messages / self.messages.max(1)
    }
}

fn count(number: usize) -> u64 {
    u64::try_from(number).unwrap_or(u64::MAX)
}

/// A pub/sub subscription. Dropping it unsubscribes.
pub struct Subscription {
    routes: Arc<Routes>,
    channel: Box<str>,
    counters: Arc<AtomicCounters>,
    reader: InboxReader,
    interest: Option<InterestGuard>,
}

impl Subscription {
    /// Ends the subscription at the other nodes only.
    pub fn withdraw(&mut self) {
        drop(self.interest.take());
    }

    /// Ends the subscription at this node. The frames that are queued can still be read.
    pub(crate) fn detach(&self) {
        let mut subscriptions = self.routes.subscriptions.write();
        subscriptions.subjects.remove(&self.channel, |other| Arc::ptr_eq(other, self.reader.inbox()));
        self.routes.changed(&mut subscriptions, &self.channel);
    }

    /// Makes a standby an ordinary member of its group.
    pub fn activate(&self) {
        self.reader.inbox().activate();
    }

    /// Returns the next frame. The subscription itself never ends.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Frame>> {
        self.reader.poll_next(cx)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.reader.inbox().close();
        self.detach();
        self.counters.unsubscribed();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::task::noop_waker_ref;
    use kubemq_formats::codec::EventRecord;
    use kubemq_policy::access::{Matching, Policy};
    use kubemq_runtime::{Clock, Tasks};

    use super::*;

    struct Node {
        runtime: Runtime,
        routes: Arc<Routes>,
        budget: Arc<Budget>,
    }

    impl Node {
        fn new() -> Self {
            let runtime = Runtime { clock: Clock::real(), random: Random::from_seed(1), tasks: Tasks::tokio() };
            let budget = Budget::new(usize::MAX);
            let traffic = Traffic::new(10);
            Self { routes: Routes::new(Pattern::Events, &runtime, &budget, &traffic), runtime, budget }
        }

        fn subscribe(&self, channel: &str, group: &str) -> Subscription {
            self.subscribe_with(channel, group, usize::MAX)
        }

        fn subscribe_with(&self, channel: &str, group: &str, max_bytes: usize) -> Subscription {
            self.subscribe_under(channel, group, max_bytes, Access::default())
        }

        fn subscribe_under(&self, channel: &str, group: &str, max_bytes: usize, access: Access) -> Subscription {
            let owner =
                Owner { client: "c".into(), channel: channel.into(), group: group.into(), access, is_standby: false };
            self.routes.subscribe(owner, max_bytes, None)
        }

        fn send(&self, channel: &str) -> u64 {
            let event = EventRecord { channel: channel.to_owned(), ..EventRecord::default() };
            self.routes.route(channel).deliver(&mut vec![Frame::event(event)], 1, None, &self.runtime).local.taken
        }

        fn counted(&self, channel: &str) -> kubemq_status::ChannelCounters {
            let read = self.routes.counters.read();
            read.into_iter().find(|(name, _)| &**name == channel).map(|(_, counted)| counted).unwrap()
        }
    }

    fn received(subscription: &mut Subscription) -> usize {
        let mut cx = Context::from_waker(noop_waker_ref());
        let mut count = 0;
        while let Poll::Ready(Some(_)) = subscription.poll_next(&mut cx) {
            count += 1;
        }
        count
    }

    #[tokio::test]
    async fn a_wildcard_delivers_only_authorized_channels() {
        let policy = |channel: &str| {
            let text = format!(r#"[{{"ClientID": "c", "Channel": "{channel}", "Events": true, "Read": true}}]"#);
            Policy::parse(&text, Matching::Whole).unwrap()
        };
        let node = Node::new();
        let access = Access::with_policy(policy("a|>"));
        let mut all = node.subscribe_under(">", "", usize::MAX, access.clone());
        assert_eq!((node.send("a"), node.send("b")), (1, 0));
        access.replace(policy("b|>"));
        assert_eq!((node.send("a"), node.send("b"), node.send("b")), (0, 1, 1));
        assert_eq!(received(&mut all), 3);
    }

    #[tokio::test]
    async fn each_group_and_each_single_subscription_gets_a_copy() {
        let node = Node::new();
        let mut single = [node.subscribe("a", ""), node.subscribe("a", ""), node.subscribe(">", "")];
        let mut first = [node.subscribe("a", "g1"), node.subscribe("a", "g1"), node.subscribe("*", "g1")];
        let mut second = [node.subscribe("a", "g2")];
        let mut elsewhere = node.subscribe("b", "g1");
        for _ in 0..300 {
            assert_eq!(node.send("a"), 5);
        }
        assert_eq!(single.each_mut().map(received), [300; 3]);
        let members = first.each_mut().map(received);
        assert_eq!(
            members.iter().sum::<usize>(),
            300,
            "one member of the group gets each message, whatever its pattern"
        );
        assert!(members.iter().all(|count| *count > 50), "{members:?}");
        assert_eq!(second.each_mut().map(received), [300]);
        assert_eq!(received(&mut elsewhere), 0);
        assert_eq!((node.counted("a").sent, node.counted("a").delivered), (300, 1500));
    }

    #[tokio::test]
    async fn a_member_that_is_behind_is_skipped() {
        let node = Node::new();
        let _stalled = node.subscribe_with("a", "g", 200);
        let mut quick = node.subscribe("a", "g");
        for _ in 0..100 {
            node.send("a");
        }
        assert!(received(&mut quick) >= 98);
        assert_eq!(node.counted("a").dropped, 0);
    }

    #[tokio::test]
    async fn a_cached_route_reflects_every_change() {
        let node = Node::new();
        assert_eq!(node.send("a.b"), 0);
        let wide = node.subscribe("a.*", "");
        assert_eq!(node.send("a.b"), 1);
        let narrow = node.subscribe("a.b", "");
        let version = node.routes.version();
        assert_eq!(node.send("a.b"), 2);
        drop(wide);
        assert_ne!(node.routes.version(), version);
        assert_eq!(node.send("a.b"), 1);
        drop(narrow);
        assert_eq!(node.send("a.b"), 0);
        assert_eq!(node.budget.used(), 0);
        assert_eq!(node.counted("a.*").subscribers, 0);
    }

    #[tokio::test]
    async fn the_route_cache_is_bounded_and_keeps_routes_in_use() {
        let node = Node::new();
        let _subscription = node.subscribe(">", "");
        let busy = node.routes.route("busy");
        for number in 0..5 * ROUTES_PER_GENERATION {
            node.routes.route(&format!("n.{number}"));
            assert!(Arc::ptr_eq(&busy, &node.routes.route("busy")));
            assert!(node.routes.cached_routes() <= Routes::MAX_CACHED);
        }
        let long = "x".repeat(MAX_CACHED_SUBJECT_BYTES + 1);
        assert!(!Arc::ptr_eq(&node.routes.route(&long), &node.routes.route(&long)));
    }

    #[tokio::test]
    async fn a_subject_with_an_empty_token_reaches_no_subscriber() {
        let node = Node::new();
        let _all = node.subscribe(">", "");
        for subject in [".a", "a..b", "a"] {
            assert_eq!(node.send(subject), u64::from(subject == "a"), "{subject}");
        }
    }
}

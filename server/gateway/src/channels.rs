//! Creating, deleting, listing and counting channels. A list reflects everything that was acknowledged before it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::{Channel, ChannelId, Feature, Kind, Name, Operation, OperationError, Outcome, State, Totals};
use kubemq_formats::names::{is_forward_queue, is_return_queue};
use kubemq_policy::access::Action;
use kubemq_proto::validate::has_empty_token;
use kubemq_replica::dispatch::View;
use kubemq_replica::{ClusterClock, Leadership, Proposer, Replica, StateReader, Unavailable};
use kubemq_runtime::sync::SyncArc;
use kubemq_status::{ChannelCounters, Sizes};
use tokio::task::coop::consume_budget;

use super::audit::AuditEvent;
use super::common::Common;
use super::inspect::lag::{Lag, topic_lags};
use super::inspect::{Backlog, BacklogCounts, Inspector};
use super::notices::Notices;
use super::receive::RESPONSE_OVERHEAD_BYTES;
use super::{AsOf, Error, Messaging, Session, validate};
use crate::pubsub::Pattern;

/// A channel that was used within this time counts as active.
const ACTIVITY_WINDOW: Duration = Duration::from_secs(60);
/// How long a list waits for the other nodes to report their messages in flight.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// The consumers of this many queues are counted at once, which blocks deliveries.
const QUEUES_PER_COUNT: usize = 2_048;

/// A list of channels of one kind. Each part is sorted by name.
#[derive(Debug)]
pub struct Channels {
    /// Channels known from the replicated state, except those in `pubsub`.
    pub stored: Vec<ChannelView>,
    /// Channels of events, commands or queries that were used on any node.
    pub pubsub: Vec<PubSubChannel>,
}

/// A copy of a channel's statistics from the replicated state.
#[derive(Debug)]
pub struct ChannelView {
    /// The id.
    pub id: ChannelId,
    /// The name.
    pub name: Arc<str>,
    /// The counters since the channel was created.
    pub totals: Totals,
    /// The number of messages that the channel holds.
    pub waiting: u64,
    /// How many of them are work for consumers, as an autoscaler counts it. Only [`ChannelAdmin::channels`] leaves out
    /// those that a limit holds back.
    pub workload: u64,
    /// Their size.
    pub sizes: Sizes,
    /// The first sequence.
    pub first: Option<u64>,
    /// The last sequence.
    pub last: Option<u64>,
    /// When the channel was last used, in nanoseconds since the Unix epoch.
    pub last_activity: u64,
    /// Whether the channel is in use or was used recently. Only [`ChannelAdmin::channels`] sets this.
    pub is_active: bool,
    /// The number of consumers of a queue. Only [`ChannelAdmin::queues`] sets this.
    pub consumers: usize,
    /// The lag of the subscribers to stored events.
    pub subscriber_lags: Vec<Lag>,
}

/// What keeps the messages of a queue from being delivered.
#[derive(Clone, Copy, Debug, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Obstacles {
    backing_off: u64,
    behind_key: u64,
    limited: u64,
    paused: bool,
    in_flight: u64,
}

/// A channel whose messages are not stored.
#[derive(Debug)]
pub struct PubSubChannel {
    /// The name.
    pub name: Box<str>,
    /// The counters, summed over all nodes that responded.
    pub counters: ChannelCounters,
    /// Whether the channel has subscribers or was used recently.
    pub is_active: bool,
}

/// Changes and lists the channels of the cluster, without a permission check.
pub(super) struct ChannelDirectory {
    state: StateReader,
    proposer: Proposer,
    leadership: SyncArc<Leadership>,
    time: ClusterClock,
    messaging: Messaging,
    inspector: SyncArc<Inspector>,
    notices: Arc<Notices>,
}

impl ChannelDirectory {
    pub(super) fn new(replica: &Replica, common: &Common, inspector: SyncArc<Inspector>) -> Self {
        Self {
            state: replica.state(),
            proposer: replica.proposer(),
            leadership: replica.leadership().clone(),
            time: replica.clock(),
            messaging: common.messaging.clone(),
            inspector,
            notices: Arc::clone(&common.notices),
        }
    }

    fn backlog(&self, queue: ChannelId) -> Backlog {
        let now = self.time.now().0;

        self.state
            .view(|view| view.state().channel_by_id(queue).map(|it| Backlog::of(view, it, now)))
            .unwrap_or_default()
    }

    async fn commit(&self, operation: Bytes) -> Result<(), Error> {
        let outcomes = self.proposer.submit(vec![operation]).await?;
        match outcomes[..] {
            [Outcome::Rejected(OperationError::Conflict)] => Err(Error::ChannelReplaced),
            _ => Error::first_of(&outcomes).map_or(Ok(()), Err),
        }
    }

    /// Returns the channels of a kind in the replicated state whose names pass `filter`, sorted by name, except for
    /// empty forward queues.
    async fn views(&self, kind: Kind, filter: impl Fn(&str) -> bool) -> Result<Vec<ChannelView>, Unavailable> {
        self.leadership.barrier().await?;

        let view_of = |view: &View<'_>, channel: &Channel| {
            let is_listed = channel.waiting() > 0 || !is_forward_queue(channel.name());
            is_listed.then(|| Box::new(ChannelView::of(view.state(), channel)))
        };
        let mut by_name = BTreeMap::new();
        let mut scan = self.state.scan(kind);
        while let Some(views) = scan.next_slice(view_of).await {
            by_name.extend(views.into_iter().filter(|it| filter(&it.name)).map(|it| (Arc::clone(&it.name), it)));
        }

        let mut views = Vec::with_capacity(by_name.len());
        for view in by_name.into_values() {
            views.push(*view);
            consume_budget().await;
        }
        Ok(views)
    }
}

/// The caller's operations that create, delete and list channels.
#[derive(Clone, Copy)]
pub struct ChannelAdmin<'a> {
    session: &'a Session,
    directory: &'a ChannelDirectory,
}

impl Session {
    /// Returns the caller's operations that create, delete and list channels.
    #[must_use]
    pub fn channel_admin(&self) -> ChannelAdmin<'_> {
        ChannelAdmin { session: self, directory: &self.gateway.0.channels }
    }
}

impl ChannelAdmin<'_> {
    /// Creates a channel unless it exists.
    ///
    /// # Errors
    ///
    /// If the name is invalid, `client` may not write to the channel, or the change may not have been committed.
    pub async fn create_channel(self, client: &str, kind: Kind, name: &str) -> Result<(), Error> {
        let channel = self.writable(client, kind, name)?;
        self.directory.commit(Operation::Create { kind, channel }.to_bytes()).await
    }

    /// Like [`ChannelAdmin::create_channel`], with an audit record. Applications create their channels at every start, so
    /// only operators' calls are recorded.
    ///
    /// # Errors
    ///
    /// As [`ChannelAdmin::create_channel`].
    pub async fn create_channel_audited(self, kind: Kind, name: &str) -> Result<(), Error> {
        let channel = self.writable("", kind, name)?;
        self.directory.leadership.available().await?;
        let event = AuditEvent::on_channel("channel.create", kind, name);
        self.directory.commit(self.session.with_record("", Operation::Create { kind, channel }, None, event)).await
    }

    /// Deletes a channel with its messages and counters, and records that in the audit trail.
    ///
    /// # Errors
    ///
    /// As [`ChannelAdmin::create_channel`].
    pub async fn delete_channel(self, client: &str, kind: Kind, name: &str) -> Result<(), Error> {
        self.delete_channel_as_of(client, kind, name, None).await
    }

    /// Like [`ChannelAdmin::delete_channel`], but with `as_of` only if it is still the channel that the caller saw.
    ///
    /// # Errors
    ///
    /// Also [`Error::ChannelReplaced`].
    pub async fn delete_channel_as_of(
        self,
        client: &str,
        kind: Kind,
        name: &str,
        as_of: Option<AsOf>,
    ) -> Result<(), Error> {
        let channel = deletable_name(kind, name)?;
        self.session.check(client, kind, name, Action::Write)?;
        self.directory.leadership.available().await?;
        self.require_same(kind, name, as_of).await?;

        let event = self.removal_event("channel.delete", kind, name);
        self.directory
            .commit(self.session.with_record(client, Operation::Delete { kind, channel }, as_of, event))
            .await?;
        if let Some(pattern) = pattern_of(kind) {
            self.directory.messaging.forget(pattern, name);
        }
        Ok(())
    }

    /// Checks that the name still belongs to the channel of `as_of`, if there is one.
    pub(super) async fn require_same(self, kind: Kind, name: &str, as_of: Option<AsOf>) -> Result<(), Error> {
        let Some(as_of) = as_of else { return Ok(()) };
        let current = self.directory.state.read(|state| state.channel(kind, name).map(Channel::id)).await?;

        if current == Some(as_of.channel) { Ok(()) } else { Err(Error::ChannelReplaced) }
    }

    fn writable(self, client: &str, kind: Kind, name: &str) -> Result<Name, Error> {
        let channel = channel_name(kind, name)?;
        self.session.check(client, kind, name, Action::Write)?;

        match kind {
            Kind::Queue => self.session.check_may_create(name)?,
            Kind::Exchange if !self.directory.state.supports(Feature::Topology) => return Err(Error::NeedsUpgrade),
            _ => {}
        }
        Ok(channel)
    }

    /// Returns the audit event of a purge or a deletion, with the number of messages that the channel holds before it.
    #[must_use]
    pub fn removal_event(self, action: &str, kind: Kind, name: &str) -> AuditEvent {
        let messages = self.directory.state.read_local(|state| state.channel(kind, name).map(Channel::waiting));
        AuditEvent::on_channel(action, kind, name).with("messagesBefore", messages)
    }

    /// Lists the channels of a kind that `client` may see and whose names pass `filter`.
    ///
    /// # Errors
    ///
    /// If the state cannot be read now.
    pub async fn channels(self, client: &str, kind: Kind, filter: impl Fn(&str) -> bool) -> Result<Channels, Error> {
        let client = self.session.effective_client_id(client);
        let is_listed = |name: &str| self.lists(client, kind, name) && filter(name);
        let mut stored = self.directory.views(kind, &is_listed).await?;
        let counters = match pattern_of(kind) {
            Some(pattern) => self.directory.messaging.channel_counters(pattern).await,
            None => BTreeMap::new(),
        };

        let now = self.directory.time.now().0;
        let wall = self.session.runtime().clock.wall().0;
        let is_recent = |now: u64, last: u64| now.saturating_sub(last) < nanos(ACTIVITY_WINDOW);

        // A channel that was created but never used is only in the replicated state. A used one is known to the nodes
        // on which it was used.
        stored.retain(|channel| !counters.contains_key(&*channel.name));
        let mut in_flight = None;
        for channel in &mut stored {
            if kind == Kind::Queue && channel.waiting > 0 {
                let workload = self.restricted_workload(channel.id, &channel.name, &mut in_flight).await;
                channel.workload = workload.unwrap_or(channel.waiting);
            }
            channel.is_active =
                is_recent(now, channel.last_activity) || self.directory.state.view(|view| view.is_used(channel.id));
            channel.last_activity = self.directory.time.past_wall_time(channel.last_activity);
            consume_budget().await;
        }
        let pubsub = counters.into_iter().filter(|(name, _)| is_listed(name)).map(|(name, counters)| {
            let is_active = counters.subscribers > 0 || is_recent(wall, counters.last_seen);
            PubSubChannel { name, counters, is_active }
        });
        Ok(Channels { stored, pubsub: pubsub.collect() })
    }

    fn lists(self, client: &str, kind: Kind, channel: &str) -> bool {
        self.session.caller.lists_all_channels || self.session.caller.access.may_see(client, kind, channel)
    }

    /// Returns how many messages of a queue are stored and not in flight, according to the leader; 0 if the queue was
    /// deleted. This checks no permission. Needs level 9.
    ///
    /// # Errors
    ///
    /// If no leader responds in time.
    pub async fn ready_count(self, queue: ChannelId) -> Result<u64, Error> {
        Ok(Box::pin(self.directory.leadership.ready_count(queue)).await?)
    }

    /// Returns how many messages of each queue are in flight, on this node and on those that respond in time.
    pub async fn in_flight_counts(self) -> BTreeMap<String, u64> {
        let remote = self.directory.inspector.remote_reports(false, REPORT_TIMEOUT).await;
        let reports = remote.received.into_values().chain([self.directory.inspector.report(false)]);

        let mut counts = BTreeMap::<String, u64>::new();
        for queue in reports.flat_map(|report| report.channels).filter(|channel| channel.kind == Kind::Queue) {
            *counts.entry(queue.name).or_default() += queue.activity.in_flight;
        }
        counts
    }

    /// Returns what keeps the messages of a listed queue from being delivered, given the [`Self::in_flight_counts`].
    pub async fn obstacles(self, queue: &ChannelView, in_flight: &BTreeMap<String, u64>) -> Obstacles {
        let mut backlog = self.directory.backlog(queue.id);
        backlog.count_keys(&self.directory.inspector).await;

        let held = in_flight.get(&*queue.name).copied().unwrap_or(0);
        let BacklogCounts { in_flight, behind_key, limited, .. } = backlog.counts(held);
        let paused = self.directory.state.is_paused(queue.id);

        Obstacles { backing_off: backlog.backing_off, behind_key, limited, paused, in_flight }
    }

    /// Returns the [workload](Backlog::workload) of a queue, or `None` if that is all its messages because nothing
    /// restricts it. `in_flight` keeps the [`Self::in_flight_counts`] for the next call. This checks no permission.
    pub async fn restricted_workload(
        self,
        queue: ChannelId,
        name: &str,
        in_flight: &mut Option<BTreeMap<String, u64>>,
    ) -> Option<u64> {
        let mut backlog = Some(self.directory.backlog(queue)).filter(Backlog::is_restricted)?;
        backlog.count_keys(&self.directory.inspector).await;

        if in_flight.is_none() {
            *in_flight = Some(Box::pin(self.in_flight_counts()).await);
        }
        Some(backlog.workload(in_flight.as_ref()?.get(name).copied().unwrap_or(0)))
    }

    /// Given the encoded sizes of the items of a list, returns how many of them fit into one response to the caller, who
    /// accepts `max_bytes` of them.
    pub fn fitting_items(self, sizes: impl ExactSizeIterator<Item = usize>, max_bytes: u64) -> usize {
        let max_message_bytes = self.session.limits().max_message_bytes as u64;
        let largest = max_message_bytes - RESPONSE_OVERHEAD_BYTES.min(max_message_bytes / 2);
        let mut space = largest.min(max_bytes);
        let all = sizes.len();
        let fitting = sizes.map_while(|size| space.checked_sub(size as u64).map(|left| space = left)).count();
        if fitting < all {
            self.directory.notices.cut_list(all, fitting);
        }
        fitting
    }

    /// Returns the queues with these names in their order, or all queues by name. Queues that do not exist, or that the
    /// caller may not see, are left out.
    ///
    /// # Errors
    ///
    /// [`Unavailable`] when the state cannot be read now.
    pub async fn queues(self, names: Option<&[&str]>) -> Result<Vec<ChannelView>, Unavailable> {
        let client = self.session.caller.identity.client().unwrap_or_default();
        let is_listed = |name: &str| self.lists(client, Kind::Queue, name);
        let mut queues = match names {
            None => self.directory.views(Kind::Queue, is_listed).await?,
            Some(names) => {
                let named = |state: &State| {
                    let queues =
                        names.iter().filter(|name| is_listed(name)).filter_map(|name| state.channel(Kind::Queue, name));
                    queues.map(|queue| ChannelView::of(state, queue)).collect()
                };
                self.directory.state.read(named).await?
            }
        };

        for slice in queues.chunks_mut(QUEUES_PER_COUNT) {
            let ids: Vec<ChannelId> = slice.iter().map(|queue| queue.id).collect();

            for (queue, consumers) in slice.iter_mut().zip(self.consumer_counts(&ids).await) {
                queue.consumers = consumers;
                queue.last_activity = self.directory.time.past_wall_time(queue.last_activity);
                consume_budget().await;
            }
        }
        Ok(queues)
    }

    /// Returns the leader's counts, or else this node's.
    async fn consumer_counts(self, queues: &[ChannelId]) -> Vec<usize> {
        let ChannelDirectory { state, leadership, .. } = self.directory;

        if state.supports(Feature::Jobs)
            && let Some(counts) = Box::pin(leadership.remote_consumer_counts(queues)).await
        {
            return counts;
        }
        state.view(|view| view.consumer_counts(queues))
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// Returns the pub/sub pattern of a kind, or `None` if it has none.
fn pattern_of(kind: Kind) -> Option<Pattern> {
    match kind {
        Kind::Events => Some(Pattern::Events),
        Kind::Commands => Some(Pattern::Commands),
        Kind::Queries => Some(Pattern::Queries),
        Kind::Queue | Kind::EventsStore | Kind::Exchange => None,
    }
}

/// Also accepts the name of a return queue, which clients cannot create but which outlives its binding.
fn deletable_name(kind: Kind, name: &str) -> Result<Name, Error> {
    if kind == Kind::Queue && (is_return_queue(name) || is_forward_queue(name)) {
        validate::queue_name(name)?;
        return Name::new(name).map_err(|_| Error::QueueName);
    }
    channel_name(kind, name)
}

fn channel_name(kind: Kind, name: &str) -> Result<Name, Error> {
    let error = match kind {
        Kind::Queue => {
            validate::queue_name(name)?;
            if has_empty_token(name) {
                return Err(Error::QueueName);
            }
            Error::QueueName
        }
        Kind::EventsStore | Kind::Events | Kind::Commands | Kind::Queries | Kind::Exchange => {
            validate::channel_name(name)?;
            Error::ChannelName
        }
    };
    Name::new(name).map_err(|_| error)
}

impl ChannelView {
    /// Copies a channel. Its `last_activity` is still in cluster time.
    fn of(state: &State, channel: &Channel) -> Self {
        Self {
            id: channel.id(),
            name: Arc::clone(channel.name()),
            totals: *channel.totals(),
            waiting: channel.waiting(),
            workload: channel.waiting(),
            sizes: Sizes::of(channel),
            first: channel.first_sequence(),
            last: channel.last_sequence(),
            last_activity: channel.last_activity(),
            is_active: false,
            consumers: 0,
            subscriber_lags: topic_lags(state, channel),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_checked_by_kind() {
        assert_eq!(channel_name(Kind::Queue, "a*").err(), Some(Error::QueueName));
        assert_eq!(channel_name(Kind::Queue, "a..b").err(), Some(Error::QueueName));
        assert_eq!(channel_name(Kind::Events, "a*").err(), Some(Error::ChannelWildcard));
        assert_eq!(channel_name(Kind::Commands, "").err(), Some(Error::ChannelName));
        assert!(channel_name(Kind::EventsStore, "a/b:c").is_ok());
    }
}

//! One view of the whole cluster for operators, from any node.
//!
//! Replicated facts come from this node's own state, after a read barrier. The rest comes from the [`Reports`] of
//! all nodes. Without a leader the view is still available, and marked as stale.

mod packed_times;
mod reports;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kubemq_broker::{Channel, ChannelId, Kind, Lookup, Name, Reference, SubscriberKey, Totals};
use kubemq_formats::names::is_forward_queue;
use kubemq_gateway::inspect::{Backlog, BacklogCounts, lag};
use kubemq_gateway::{AsOf, Error, Gateway, Session};
use kubemq_replica::dispatch::View;
use kubemq_status::Sizes;
use kubemq_status::report::ChannelActivity;
use tokio::task::coop::consume_budget;

use self::packed_times::PackedTimes;
pub use self::reports::{ReportCache, Reports};
use crate::state::catch_up;

/// How many channels are copied at a time, so that a long list does not delay the entries that wait to be applied.
const CHANNELS_PER_LOCK: usize = 100;

/// The channels that a caller may see, with their figures.
pub struct Inventory {
    session: Session,
    /// Whether no leader confirmed that this node's state is current.
    pub is_stale: bool,
    /// The reports of the nodes.
    pub reports: Reports,
    /// The sums of those reports.
    activity: BTreeMap<Kind, BTreeMap<Arc<str>, ChannelActivity>>,
    packed_times: PackedTimes,
}

/// A channel and its figures.
#[derive(Clone, Debug)]
pub struct ChannelFigures {
    /// The kind.
    pub kind: Kind,
    /// The name.
    pub name: Arc<str>,
    /// The number of stored messages, including those in flight.
    pub waiting: u64,
    /// What they wait for.
    pub backlog: Backlog,
    /// Whether an operator has paused the queue.
    pub is_paused: bool,
    /// Whether it is a mirror topic, or a partition of one.
    pub is_mirror: bool,
    /// The size of the stored messages.
    pub sizes: Sizes,
    /// The number of events that compaction has removed.
    pub compacted: u64,
    /// The counters of stored messages.
    pub totals: Totals,
    /// What the nodes report.
    pub activity: ChannelActivity,
    /// The first stored message.
    pub oldest: Option<Oldest>,
    /// The sequence of the last stored message.
    pub last_sequence: Option<u64>,
    /// How many of the stored messages are dead letters. Those on their way to an exchange do not count.
    pub dead_letters: u64,
    /// The stored channel that these figures describe.
    pub as_of: Option<AsOf>,
}

/// The first message of a channel.
#[derive(Clone, Copy, Debug)]
pub struct Oldest {
    /// The channel.
    pub channel: ChannelId,
    /// The sequence.
    pub sequence: u64,
    since: Since,
}

/// What the state knows about when a message was stored.
#[derive(Clone, Copy, Debug)]
enum Since {
    /// It came with this log entry.
    Entry(u64),
    /// It was stored, or stored again, at this time.
    Time(u64),
    /// It is in this pack.
    Pack(Reference),
    /// Its index block is on disk.
    Unknown,
}

impl Since {
    fn of(channel: &Channel, sequence: u64) -> Self {
        let packs = channel.packs().list();
        let pack = packs.get(packs.partition_point(|pack| pack.summary.end <= sequence));

        match (pack, channel.locate(sequence)) {
            // With several partitions, a pack may start with an event that only its partition retains.
            (Some(pack), _) if sequence <= pack.summary.first && channel.kafka().split().is_none() => {
                Self::Time(pack.summary.first_time)
            }
            (Some(pack), _) => Self::Pack(pack.body),
            (None, Lookup::Found(location)) => {
                location.copy.map_or(Self::Entry(location.entry), |copy| Self::Time(copy.time))
            }
            (None, Lookup::Evicted(_) | Lookup::Missing) => Self::Unknown,
        }
    }
}

impl ReportCache {
    /// Returns the caller's view of the cluster.
    pub async fn inventory(&self, session: &Session) -> Inventory {
        let (is_current, reports) = tokio::join!(catch_up(session.gateway()), self.collect(session.gateway(), false));
        let mut activity = BTreeMap::<Kind, BTreeMap<Arc<str>, ChannelActivity>>::new();
        for channel in reports.nodes.values().flat_map(|report| &report.channels) {
            activity
                .entry(channel.kind)
                .or_default()
                .entry(channel.name.as_str().into())
                .or_default()
                .add(&channel.activity);
        }
        let packed_times = self.packed_times.clone();
        Inventory { session: session.clone(), is_stale: !is_current, reports, activity, packed_times }
    }

    /// Returns the reports of all nodes, without their clients.
    pub async fn nodes(&self, gateway: &Gateway) -> Reports {
        self.collect(gateway, false).await
    }

    /// Returns the reports of all nodes, with their clients.
    ///
    /// # Errors
    ///
    /// If the caller is not an admin.
    pub async fn clients(&self, session: &Session) -> Result<Reports, Error> {
        session.require_admin()?;
        Ok(self.collect(session.gateway(), true).await)
    }
}

/// Returns a queue's [workload](Backlog::workload), or the stored events that `group` has not received. A group without
/// an offset has received none. A channel that does not exist has no backlog.
///
/// # Errors
///
/// If the caller may not see the channel.
pub async fn backlog(session: &Session, kind: Kind, name: &str, group: Option<&str>) -> Result<u64, Error> {
    if !session.may_see(kind, name) {
        return Err(Error::AccessDenied);
    }
    let group = group.map(Name::new).transpose().map_err(|_| Error::GroupName)?;
    let group = group.as_ref().map(SubscriberKey::group);
    catch_up(session.gateway()).await;

    let found = session.gateway().state().read_local(|state| {
        let channel = state.channel(kind, name)?;
        Some((channel.id(), lag::backlog(state, channel, group.as_ref())))
    });
    let Some((channel, all)) = found else { return Ok(0) };

    Ok(session.channel_admin().restricted_workload(channel, name, &mut None).await.unwrap_or(all))
}

impl Inventory {
    /// Returns one channel, if it exists and the caller may see it.
    pub async fn channel(&self, kind: Kind, name: &str) -> Option<ChannelFigures> {
        let state_reader = self.session.gateway().state();
        let now = self.session.gateway().time().now().0;
        let stored =
            state_reader.view(|view| view.state().channel(kind, name).map(|it| ChannelFigures::stored(view, it, now)));
        let activity = self.activity_of(kind, name);
        let unstored =
            || activity.filter(|it| is_in_use(kind, it)).map(|_| ChannelFigures::unstored(kind, name.into()));
        let mut figures = stored.or_else(unstored)?;
        if !self.session.may_see(kind, name) {
            return None;
        }
        figures.activity = activity.unwrap_or_default();
        figures.backlog.count_keys(self.session.gateway().inspector()).await;
        Some(figures)
    }

    /// Returns the number of consumers or subscribers of a channel.
    #[must_use]
    pub fn consumers(&self, kind: Kind, name: &str) -> u64 {
        self.activity_of(kind, name).filter(|_| self.session.may_see(kind, name)).map_or(0, |it| it.consumers)
    }

    /// Calls `visit` for each channel that the caller may see, in no particular order.
    pub async fn for_each(&self, mut visit: impl FnMut(ChannelFigures) + Send) {
        let state_reader = self.session.gateway().state();
        let mut from = ChannelId(0);
        let mut visited = BTreeSet::new();
        let mut visit_if_allowed = |figures: ChannelFigures| {
            if self.session.may_see(figures.kind, &figures.name) {
                visit(figures);
            }
        };
        loop {
            let now = self.session.gateway().time().now().0;
            let batch: Vec<ChannelFigures> = state_reader.view(|view| {
                let channels = view.state().channels_from(from).take(CHANNELS_PER_LOCK);
                let channels = channels.inspect(|channel| from = ChannelId(channel.id().0 + 1));
                channels.map(|channel| ChannelFigures::stored(view, channel, now)).collect()
            });
            let is_last = batch.len() < CHANNELS_PER_LOCK;
            for mut figures in batch {
                if let Some(activity) = self.activity_of(figures.kind, &figures.name) {
                    figures.activity = activity;
                    visited.insert((figures.kind, Arc::clone(&figures.name)));
                }
                figures.backlog.count_keys(self.session.gateway().inspector()).await;
                visit_if_allowed(figures);
            }
            if is_last {
                break;
            }
            tokio::task::yield_now().await;
        }
        // These have consumers or pub/sub traffic, but nothing was ever stored in them.
        for (kind, channels) in &self.activity {
            let used = channels.iter().filter(|(_, activity)| is_in_use(*kind, activity));
            for (name, activity) in used.filter(|(name, _)| !visited.contains(&(*kind, Arc::clone(name)))) {
                visit_if_allowed(ChannelFigures {
                    activity: *activity,
                    ..ChannelFigures::unstored(*kind, Arc::clone(name))
                });
            }
        }
    }

    fn activity_of(&self, kind: Kind, name: &str) -> Option<ChannelActivity> {
        self.activity.get(&kind)?.get(name).copied()
    }

    /// Returns until when a consumer has postponed a whole queue, in nanoseconds since the Unix epoch.
    #[must_use]
    pub fn wait_end(&self, queue: &ChannelFigures) -> Option<u64> {
        queue.backlog.wait_end.map(|end| self.session.gateway().time().offset().to_wall_time(end))
    }

    /// Returns a number that orders messages by age without reading the disk: about the log entry of their arrival.
    #[must_use]
    pub fn age_rank(&self, oldest: Oldest) -> u64 {
        match oldest.since {
            Since::Entry(entry) => entry,
            Since::Time(time) => self.session.gateway().state().entry_before(time).unwrap_or(0),
            Since::Pack(_) | Since::Unknown => 0,
        }
    }

    /// Keeps the items whose message was stored before `time`, the oldest first. It reads the times of few messages,
    /// because log entries are in the order of their times.
    pub async fn stored_before<T: Send + Sync>(&self, time: u64, mut items: Vec<(Oldest, T)>) -> Vec<T> {
        let others: Vec<_> = items.extract_if(.., |(oldest, _)| !matches!(oldest.since, Since::Entry(_))).collect();
        let mut items = self.sorted_by_age(items).await;

        let mut known_old = 0;
        while known_old < items.len() {
            let middle = known_old.midpoint(items.len());
            match self.stored_at(items[middle].0).await {
                Some(stored_at) if stored_at <= time => known_old = middle + 1,
                Some(_) => items.truncate(middle),
                // The message has left its queue meanwhile, and says nothing about the others.
                None => drop(items.remove(middle)),
            }
        }

        for item in others {
            if self.stored_at(item.0).await.is_some_and(|stored_at| stored_at <= time) {
                items.push(item);
            }
            consume_budget().await;
        }
        self.sorted_by_age(items).await.into_iter().map(|(_, item)| item).collect()
    }

    /// Sorts an item for each of any number of channels, and lets other tasks run meanwhile.
    async fn sorted_by_age<T: Send>(&self, items: Vec<(Oldest, T)>) -> Vec<(Oldest, T)> {
        let mut by_rank = BTreeMap::<u64, Vec<(Oldest, T)>>::new();
        let mut sorted = Vec::with_capacity(items.len());

        for item in items {
            by_rank.entry(self.age_rank(item.0)).or_default().push(item);
            consume_budget().await;
        }
        for same_rank in by_rank.into_values() {
            sorted.extend(same_rank);
            consume_budget().await;
        }
        sorted
    }

    /// Returns when a message was stored in its channel, in nanoseconds since the Unix epoch. This may read the disk.
    pub async fn stored_at(&self, oldest: Oldest) -> Option<u64> {
        let gateway = self.session.gateway();
        let read = gateway.state().stored_at_for_display(oldest.channel, oldest.sequence);
        let time = match oldest.since {
            Since::Time(time) => time,
            Since::Pack(pack) => self.packed_times.get_or_read((pack, oldest.sequence), read).await?,
            Since::Entry(_) | Since::Unknown => read.await?,
        };
        Some(gateway.time().past_wall_time(time))
    }
}

/// Returns whether a channel that the state does not have is shown. A report may still count the deliveries of a topic
/// that was just deleted.
fn is_in_use(kind: Kind, activity: &ChannelActivity) -> bool {
    !kind.is_stored() || activity.consumers > 0
}

impl ChannelFigures {
    fn unstored(kind: Kind, name: Arc<str>) -> Self {
        Self {
            kind,
            name,
            waiting: 0,
            backlog: Backlog::default(),
            is_paused: false,
            is_mirror: false,
            sizes: Sizes::default(),
            compacted: 0,
            totals: Totals::default(),
            activity: ChannelActivity::default(),
            oldest: None,
            last_sequence: None,
            dead_letters: 0,
            as_of: None,
        }
    }

    /// `now` is the cluster time.
    fn stored(view: &View<'_>, channel: &Channel, now: u64) -> Self {
        let first = channel.first_sequence();
        let last = channel.last_sequence();
        let oldest =
            first.map(|sequence| Oldest { channel: channel.id(), sequence, since: Since::of(channel, sequence) });
        Self {
            waiting: channel.waiting(),
            backlog: Backlog::of(view, channel, now),
            is_paused: view.is_paused(channel.id()),
            is_mirror: view.state().packs().owner(channel).is_some_and(|(topic, _)| topic.kafka().is_mirror()),
            sizes: Sizes::of(channel),
            compacted: channel.packs().compacted(),
            totals: *channel.totals(),
            oldest,
            last_sequence: last,
            dead_letters: if channel.kind() == Kind::Queue && !is_forward_queue(channel.name()) {
                channel.dead_letters()
            } else {
                0
            },
            as_of: Some(AsOf::now(view.state(), channel)),
            ..Self::unstored(channel.kind(), Arc::clone(channel.name()))
        }
    }

    /// Returns the number of messages that were sent.
    #[must_use]
    pub fn sent(&self) -> u64 {
        self.totals.sent + self.activity.sent
    }

    /// Returns the number of messages that consumers acknowledged, or that were delivered to subscribers.
    #[must_use]
    pub fn delivered(&self) -> u64 {
        self.totals.settled.saturating_sub(self.totals.unprocessed) + self.activity.delivered
    }

    /// Returns the number of messages that connected consumers hold. Any other message in flight has a lease, which ends
    /// by itself.
    #[must_use]
    pub fn held(&self) -> u64 {
        self.counts().in_flight.min(self.activity.in_flight)
    }

    /// Divides the stored messages that are not backing off by what they wait for.
    #[must_use]
    pub fn counts(&self) -> BacklogCounts {
        self.backlog.counts(self.activity.in_flight)
    }
}

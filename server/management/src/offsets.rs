//! The subscribers of stored events as operators see them, and resets of their offsets.

use std::collections::BTreeMap;
use std::time::Duration;

use kubemq_broker::{Channel, ChannelId, Kind, Name, Operation, OperationError, Outcome, Start, Step, SubscriberKey};
use kubemq_node::catalog::{Catalog, CatalogError};
use kubemq_node::session::{Error, Session};
use kubemq_node::types::access::Action;
use kubemq_proto::subscribe::ONE_OFF_CLIENT_PREFIX;

use crate::audit::{self, AuditEvent};
use crate::error::ManagementError;
use crate::state::{catch_up, channel_id};

/// How long a list waits for the other nodes to count their subscriptions.
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);

/// A client without a group, or a consumer group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SubscriberName {
    /// Whether it is a group.
    pub is_group: bool,
    /// The client id, or the name of the group.
    pub name: String,
}

/// The progress of a subscriber.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offset {
    /// The sequence of the last event that counts as received.
    pub sequence: u64,
    /// The number of stored events after it.
    pub lag: u64,
}

/// One page of the subscribers of a channel.
#[derive(Debug)]
pub struct SubscriberPage {
    /// Each subscriber with its offset and its number of open subscriptions; clients first, each type by name.
    pub items: Vec<(SubscriberName, Offset, u64)>,
    /// Whether another page follows.
    pub has_more: bool,
    /// The number of subscribers in all pages.
    pub total: usize,
    /// Whether no leader confirmed that this node's state is current.
    pub is_stale: bool,
    /// The nodes whose subscriptions are not counted, because they did not respond.
    pub missing: Vec<u64>,
}

/// The next event that a subscriber receives after a reset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResetTo {
    /// The oldest stored event.
    First,
    /// The first event that is stored after the reset.
    End,
    /// The event with this sequence, or the closest one.
    Sequence(u64),
    /// The first event stored at or after this time, in nanoseconds since the Unix epoch.
    Time(u64),
}

impl SubscriberName {
    fn key(&self) -> Option<SubscriberKey> {
        let name = Name::new(&self.name).ok()?;
        Some(if self.is_group { SubscriberKey::group(&name) } else { SubscriberKey::client(&name) })
    }

    fn type_name(&self) -> &'static str {
        if self.is_group { "group" } else { "client" }
    }

    fn not_found(&self, channel: &str) -> ManagementError {
        ManagementError::NotFound(format!("{} {} has no offset in events_store/{channel}", self.type_name(), self.name))
    }

    fn event(&self, action: &str, channel: &str) -> AuditEvent {
        AuditEvent::on_channel(action, Kind::EventsStore, channel).with(self.type_name(), &self.name)
    }
}

impl Offset {
    fn new(channel: &Channel, sequence: u64) -> Self {
        Self { sequence, lag: channel.waiting_after(sequence) }
    }
}

/// Returns up to `limit` subscribers of a channel that sort after `after`. One-time subscribers are left out.
///
/// # Errors
///
/// If the caller may not see the channel, or the channel does not exist.
pub async fn list(
    session: &Session,
    name: &str,
    after: Option<&SubscriberName>,
    limit: usize,
) -> Result<SubscriberPage, ManagementError> {
    if !session.may_see(Kind::EventsStore, name) {
        return Err(Error::AccessDenied.into());
    }
    let replica = session.gateway().replica();
    let is_stale = !catch_up(session.gateway()).await;
    let id = channel_id(session, Kind::EventsStore, name)?;
    let counts = session.gateway().subscription_counts(name, COUNT_TIMEOUT).await;
    let mut members = BTreeMap::<SubscriberKey, u64>::new();
    for (subscriber, count) in counts.received.into_values().flatten() {
        *members.entry(subscriber).or_default() += count;
    }
    let after = after.map(|after| (after.is_group, after.name.as_str()));
    let (mut items, total): (Vec<_>, _) = replica.dispatcher().read(|state| {
        let Some(channel) = state.channel_by_id(id) else { return (Vec::new(), 0) };
        let cursors = || channel.cursor_infos().filter(|cursor| !cursor.name.starts_with(ONE_OFF_CLIENT_PREFIX));
        let items =
            cursors().filter(|cursor| Some((cursor.is_group, cursor.name)) > after).take(limit + 1).map(|cursor| {
                let subscriber = SubscriberName { is_group: cursor.is_group, name: cursor.name.to_owned() };
                let members = subscriber.key().and_then(|key| members.get(&key).copied()).unwrap_or(0);
                (subscriber, Offset::new(channel, cursor.after), members)
            });
        (items.collect(), cursors().count())
    });
    let has_more = items.len() > limit;
    items.truncate(limit);
    Ok(SubscriberPage { items, has_more, total, is_stale, missing: counts.missing.into_keys().collect() })
}

/// Returns a subscriber's offset as of the last applied entry, if it has one and the caller may see the channel.
#[must_use]
pub fn get(session: &Session, name: &str, subscriber: &SubscriberName) -> Option<Offset> {
    let key = subscriber.key().filter(|_| session.may_see(Kind::EventsStore, name))?;
    session.gateway().replica().dispatcher().read(|state| {
        let channel = state.channel(Kind::EventsStore, name)?;
        Some(Offset::new(channel, channel.cursor(&key)?))
    })
}

/// Moves a subscriber's offset, unless this is a dry run. Returns the offsets before and after. The subscriber's
/// subscriptions end with [`Unavailable::OffsetReset`](kubemq_node::session::Unavailable::OffsetReset).
///
/// # Errors
///
/// If the caller may not both read and write the channel, the subscriber has no offset, or the change fails.
pub async fn reset(
    session: &Session,
    name: &str,
    subscriber: &SubscriberName,
    to: ResetTo,
    is_dry_run: bool,
) -> Result<(Offset, Offset), ManagementError> {
    let (channel, key, before) = find(session, name, subscriber).await?;
    let replica = session.gateway().replica();
    let start = match to {
        ResetTo::First => Start::First,
        ResetTo::End => Start::New,
        ResetTo::Sequence(sequence) => Start::At(sequence),
        ResetTo::Time(time) => {
            Start::At(replica.index().first_event_from(channel, replica.offset().to_cluster_time(time)).await?)
        }
    };
    let mut committed = None;
    if !is_dry_run {
        let event = subscriber.event("subscriber.reset", name).with("offsetBefore", before.sequence);
        let event = match start {
            Start::At(sequence) => event.with("to", sequence),
            Start::First => event.with("to", "first"),
            Start::New | Start::Last => event.with("to", "last"),
        };
        let reset = Operation::ResetCursor { channel, subscriber: key, to: Some(start) };
        if let Outcome::Advanced { after } = commit_reset(session, name, subscriber, reset, event).await? {
            committed = Some(after);
        }
    }
    let offset = |channel: &Channel| Offset::new(channel, committed.unwrap_or_else(|| channel.initial_cursor(start)));
    let after = replica.dispatcher().read(|state| state.channel_by_id(channel).map(offset));
    Ok((before, after.unwrap_or(Offset { sequence: committed.unwrap_or(0), lag: 0 })))
}

/// Removes a subscriber's offset unless this is a dry run, and returns it. Its subscriptions end as after a reset,
/// and the next one starts at the position that it asks for.
///
/// # Errors
///
/// As [`reset`].
pub async fn delete(
    session: &Session,
    name: &str,
    subscriber: &SubscriberName,
    is_dry_run: bool,
) -> Result<Offset, ManagementError> {
    let (channel, key, before) = find(session, name, subscriber).await?;
    if is_dry_run {
        return Ok(before);
    }
    let event = subscriber.event("subscriber.delete", name).with("offsetBefore", before.sequence);
    commit_reset(session, name, subscriber, Operation::ResetCursor { channel, subscriber: key, to: None }, event)
        .await?;
    Ok(before)
}

/// Returns an offset that the caller may change.
async fn find(
    session: &Session,
    name: &str,
    subscriber: &SubscriberName,
) -> Result<(ChannelId, SubscriberKey, Offset), ManagementError> {
    session.check("", Kind::EventsStore, name, Action::Read)?;
    session.check("", Kind::EventsStore, name, Action::Write)?;
    let replica = session.gateway().replica();
    replica.leadership().barrier().await?;
    let id = channel_id(session, Kind::EventsStore, name)?;
    if !Catalog::new(replica).is_enabled() {
        return Err(CatalogError::NotUpgraded.into());
    }
    let found = replica.dispatcher().read(|state| {
        let channel = state.channel_by_id(id)?;
        let key = subscriber.key()?;
        let offset = Offset::new(channel, channel.cursor(&key)?);
        Some((state.has_kafka_members(name, &key), key, offset))
    });
    match found.ok_or_else(|| subscriber.not_found(name))? {
        // The state machine checks this too, but a dry run does not reach it.
        (true, ..) => Err(CatalogError::Rejected(OperationError::HasKafkaMembers).into()),
        (false, key, offset) => Ok((id, key, offset)),
    }
}

async fn commit_reset(
    session: &Session,
    name: &str,
    subscriber: &SubscriberName,
    reset: Operation,
    event: AuditEvent,
) -> Result<Outcome, ManagementError> {
    match audit::commit(session, vec![Step::Run(reset)], event).await {
        Err(CatalogError::Rejected(OperationError::Conflict)) => Err(subscriber.not_found(name)),
        outcome => Ok(outcome?),
    }
}

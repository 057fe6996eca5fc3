//! The subscribers of stored events as operators see them, and resets of their offsets.

pub mod groups;
mod partitioned;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kubemq_broker::{
    Channel, ChannelId, KafkaOperation, Kind, Name, Operation, OperationError, Outcome, SetCursor, Start, State, Step,
    SubscriberKey,
};
use kubemq_gateway::{AsOf, Error, Session};
use kubemq_policy::access::Action;
use kubemq_proto::subscribe::ONE_OFF_CLIENT_PREFIX;
use kubemq_replica::catalog::CatalogError;

use self::partitioned::PartitionedGroup;
use crate::audit::{self, AuditEvent};
use crate::error::ManagementError;
use crate::state::{catch_up, channel_as_of, channel_id};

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
    /// For a group that reads a topic by partition, the number of partitions in which it has an offset. `lag` is then
    /// their sum, and `sequence` is that far behind the topic's last event.
    pub partitions: Option<u64>,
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
    pub(crate) fn key(&self) -> Option<SubscriberKey> {
        let name = Name::new(&self.name).ok()?;
        Some(if self.is_group { SubscriberKey::group(&name) } else { SubscriberKey::client(&name) })
    }

    /// Returns `group` or `client`.
    #[must_use]
    pub fn type_name(&self) -> &'static str {
        if self.is_group { "group" } else { "client" }
    }

    /// Returns whether it is a client of another identity. A group is shared by the channel's readers.
    fn belongs_to_another(&self, identity: &str) -> bool {
        !self.is_group && self.name != identity && !self.name.ends_with(&format!(" ({identity})"))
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
        Self { sequence, lag: channel.waiting_after(sequence), partitions: None }
    }
}

/// Where a subscriber's progress is saved.
enum Saved {
    InChannel(Offset),
    InPartitions(PartitionedGroup),
}

impl Saved {
    fn read(state: &State, channel: &Channel, key: &SubscriberKey) -> Option<Self> {
        match PartitionedGroup::read(state, channel, key) {
            Some(group) => Some(Self::InPartitions(group)),
            None => Some(Self::InChannel(Offset::new(channel, channel.cursor(key)?))),
        }
    }

    fn offset(&self) -> Offset {
        match self {
            Self::InChannel(offset) => *offset,
            Self::InPartitions(group) => group.offset(),
        }
    }
}

/// Returns up to `limit` subscribers of a channel that sort after `after`, and whose names contain `search` in any case.
/// One-time subscribers are left out. A group that reads a topic by partition is listed once.
///
/// # Errors
///
/// If the caller may not see the channel, or the channel does not exist.
pub async fn list(
    session: &Session,
    name: &str,
    search: &str,
    after: Option<&SubscriberName>,
    limit: usize,
) -> Result<SubscriberPage, ManagementError> {
    if !session.may_see(Kind::EventsStore, name) {
        return Err(Error::AccessDenied.into());
    }

    let gateway = session.gateway();
    let is_stale = !catch_up(session.gateway()).await;
    let id = channel_id(session, Kind::EventsStore, name)?;

    let counts = session.gateway().inspector().subscription_counts(name, COUNT_TIMEOUT).await;
    let mut members = BTreeMap::<SubscriberKey, u64>::new();
    for (subscriber, count) in counts.received.into_values().flatten() {
        *members.entry(subscriber).or_default() += count;
    }

    let search = search.to_lowercase();
    let after = after.map(|after| (after.is_group, after.name.as_str()));
    let (mut items, total): (Vec<_>, _) = gateway.state().read_local(|state| {
        let Some(channel) = state.channel_by_id(id) else { return (Vec::new(), 0) };

        let mut names = BTreeSet::<(bool, &str)>::new();
        names.extend(channel.cursor_infos().map(|cursor| (cursor.is_group, cursor.name)));
        names.extend(partitioned::group_names(state, channel).map(|group| (true, group)));
        names.retain(|(_, name)| !name.starts_with(ONE_OFF_CLIENT_PREFIX) && name.to_lowercase().contains(&search));

        let total = names.len();
        let items = names.into_iter().filter(|it| Some(*it) > after).take(limit + 1).filter_map(|(is_group, name)| {
            let subscriber = SubscriberName { is_group, name: name.to_owned() };
            let key = subscriber.key()?;
            let offset = Saved::read(state, channel, &key)?.offset();

            Some((subscriber, offset, members.get(&key).copied().unwrap_or(0)))
        });

        (items.collect(), total)
    });

    let has_more = items.len() > limit;
    items.truncate(limit);

    Ok(SubscriberPage { items, has_more, total, is_stale, missing: counts.missing.into_keys().collect() })
}

/// Returns a subscriber's offset as of the last applied entry, if it has one and the caller may see the channel.
#[must_use]
pub fn get(session: &Session, name: &str, subscriber: &SubscriberName) -> Option<Offset> {
    let key = subscriber.key().filter(|_| session.may_see(Kind::EventsStore, name))?;
    session.gateway().state().read_local(|state| {
        let channel = state.channel(Kind::EventsStore, name)?;
        Some(Offset::new(channel, channel.cursor(&key)?))
    })
}

/// Moves a subscriber's offset, unless this is a dry run. Returns the offsets before and after. The subscriber's
/// subscriptions end with `Unavailable::OffsetReset`.
///
/// # Errors
///
/// If the caller may not both read and write the channel, the offset is another identity's and the caller is no admin, the
/// subscriber has no offset, or the change fails.
pub async fn reset(
    session: &Session,
    name: &str,
    subscriber: &SubscriberName,
    to: ResetTo,
    is_dry_run: bool,
) -> Result<(Offset, Offset), ManagementError> {
    let (channel, key, saved) = find(session, name, subscriber).await?;
    let before = match saved {
        Saved::InChannel(offset) => offset,
        Saved::InPartitions(group) => return reset_partitions(session, name, subscriber, group, to, is_dry_run).await,
    };

    let gateway = session.gateway();
    let start = match to {
        ResetTo::First => Start::First,
        ResetTo::End => Start::New,
        ResetTo::Sequence(sequence) => Start::At(sequence),
        ResetTo::Time(time) => {
            let time = gateway.state().index().search_start(channel, time).await?;
            Start::At(gateway.state().index().first_event_from(channel, time).await?)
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
        let chain = gateway.state().read_local(|state| kafka_reset(state, name, &key, start));
        let chain = chain.unwrap_or_else(|| vec![Operation::ResetCursor { channel, subscriber: key, to: Some(start) }]);
        if let Outcome::Advanced { after } = commit_reset(session, name, subscriber, chain, event).await? {
            committed = Some(after);
        }
    }

    let offset = |channel: &Channel| Offset::new(channel, committed.unwrap_or_else(|| channel.initial_cursor(start)));
    let after = gateway.state().read_local(|state| state.channel_by_id(channel).map(offset));

    Ok((before, after.unwrap_or(Offset { sequence: committed.unwrap_or(0), lag: 0, partitions: None })))
}

/// Returns the reset of a Kafka group in a topic with one partition. A reset alone would remove its commit, after which it
/// would be listed as a native group.
fn kafka_reset(state: &State, name: &str, key: &SubscriberKey, start: Start) -> Option<Vec<Operation>> {
    let topic = state.kafka().topic(name).filter(|it| it.kafka().partition_count() == 1)?;
    let group = Name::new(key.name()).ok().filter(|_| key.is_group() && topic.kafka().has_commit(key.name()))?;
    let offset = topic.initial_cursor(start);

    let reset =
        Operation::ResetCursor { channel: topic.id(), subscriber: key.clone(), to: Some(Start::At(offset + 1)) };
    let epoch = state.kafka().groups().epoch();
    let commit =
        SetCursor { epoch, topic: topic.id(), partition: 0, group, offset, metadata: String::new(), sender: None };
    Some(vec![reset, KafkaOperation::SetCursor(commit).into()])
}

async fn reset_partitions(
    session: &Session,
    name: &str,
    subscriber: &SubscriberName,
    mut group: PartitionedGroup,
    to: ResetTo,
    is_dry_run: bool,
) -> Result<(Offset, Offset), ManagementError> {
    let before = group.offset();
    group.move_to(session, to).await?;
    let after = group.offset();

    if !is_dry_run {
        let event = subscriber.event("subscriber.reset", name).with("partitions", after.partitions);
        let event = event.with("lagBefore", before.lag).with("lagAfter", after.lag);

        for chain in group.saving_chains() {
            commit_reset(session, name, subscriber, chain, event.clone()).await?;
        }
    }

    Ok((before, after))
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
    let (channel, key, saved) = find(session, name, subscriber).await?;
    let before = saved.offset();
    if is_dry_run {
        return Ok(before);
    }

    let event = subscriber.event("subscriber.delete", name);
    match saved {
        Saved::InChannel(_) => {
            let removal = Operation::ResetCursor { channel, subscriber: key, to: None };
            commit_reset(session, name, subscriber, vec![removal], event.with("offsetBefore", before.sequence)).await?;
        }
        Saved::InPartitions(group) => {
            let event = event.with("partitions", before.partitions).with("lagBefore", before.lag);
            for chain in group.removing_chains() {
                commit_reset(session, name, subscriber, chain, event.clone()).await?;
            }
        }
    }

    Ok(before)
}

/// Checks that a channel is still the one that the caller saw, if it names one.
///
/// # Errors
///
/// If the caller may not read the channel, or the channel was deleted or created again.
pub async fn check_channel(session: &Session, name: &str, seen: Option<AsOf>) -> Result<(), ManagementError> {
    if seen.is_some() {
        session.check("", Kind::EventsStore, name, Action::Read)?;
        catch_up(session.gateway()).await;
        channel_as_of(session, Kind::EventsStore, name, seen)?;
    }
    Ok(())
}

/// Returns an offset that the caller may change.
async fn find(
    session: &Session,
    name: &str,
    subscriber: &SubscriberName,
) -> Result<(ChannelId, SubscriberKey, Saved), ManagementError> {
    session.check("", Kind::EventsStore, name, Action::Read)?;
    session.check("", Kind::EventsStore, name, Action::Write)?;
    if session.caller.identity.client().is_some_and(|identity| subscriber.belongs_to_another(identity)) {
        session.require_admin()?;
    }

    let gateway = session.gateway();
    gateway.leadership().barrier().await?;
    let id = channel_id(session, Kind::EventsStore, name)?;

    let found = gateway.state().read_local(|state| {
        let channel = state.channel_by_id(id)?;
        let key = subscriber.key()?;
        let saved = Saved::read(state, channel, &key)?;
        Some((state.kafka().check_no_client(name, &key), key, saved))
    });

    match found.ok_or_else(|| subscriber.not_found(name))? {
        // The state machine checks this too, but a dry run does not reach it.
        (Err(error), ..) => Err(CatalogError::Rejected(error).into()),
        (Ok(()), key, saved) => Ok((id, key, saved)),
    }
}

async fn commit_reset(
    session: &Session,
    name: &str,
    subscriber: &SubscriberName,
    chain: Vec<Operation>,
    event: AuditEvent,
) -> Result<Outcome, ManagementError> {
    let steps = chain.into_iter().map(Step::Run).collect();

    match audit::commit(session, steps, event).await {
        Err(CatalogError::Rejected(OperationError::Conflict)) => Err(subscriber.not_found(name)),
        outcome => Ok(outcome?),
    }
}

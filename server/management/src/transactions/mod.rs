//! Open Kafka transactions as operators see them, and an operator's abort.
//!
//! The policy has no rules for transactional ids, so an id goes with the topics of its last transaction. A caller sees it
//! if it sees them all, and may abort its transaction if it may write to them all.

mod blocking;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::limits::MAX_NAME_BYTES;
use kubemq_broker::{
    ChannelId, Kind, OpenTransaction, OperationError, State, Step, TransactionOperation, TransactionalId,
};
use kubemq_gateway::{Error, Session};
use kubemq_policy::access::Action;
use kubemq_replica::catalog::CatalogError;

pub use self::blocking::{
    Blocker, MIN_BLOCKING_AGE, blocker_of, blockers, offset_blockers, waiting_readers, withheld_events,
    withheld_from_group,
};
use crate::audit::{self, AuditEvent};
use crate::error::ManagementError;

/// The max number of groups in the description of a transaction.
const MAX_LISTED_GROUPS: usize = 100;
/// Stands for the topics of an id that has none. No topic has this name, so only a right to all topics covers it.
const ANY_TOPIC: &str = "*";

/// Identifies an open transaction. Older ones sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TransactionKey {
    /// The log entry at which it began.
    pub first_entry: u64,
    /// Its producer id.
    pub producer: u64,
}

/// An open transaction, without the topics that the caller may not see.
#[derive(Clone, Debug)]
pub struct Transaction {
    /// What identifies it.
    pub key: TransactionKey,
    /// Its transactional id.
    pub id: Arc<str>,
    /// When it began, in nanoseconds since the Unix epoch.
    pub began_at: u64,
    /// How long it has been open.
    pub age: Duration,
    /// The age at which it is aborted, in milliseconds.
    pub timeout_ms: u32,
    /// What it has written, by topic.
    pub topics: BTreeMap<Arc<str>, Written>,
    /// The first groups whose offsets it has sent, by name.
    pub groups: Vec<String>,
    /// Whether the caller may abort it.
    pub can_abort: bool,
}

/// The records of a transaction in one topic.
#[derive(Clone, Debug)]
pub struct Written {
    /// Their partitions, in ascending order.
    pub partitions: Vec<u16>,
    /// Their number.
    pub records: u64,
}

impl Transaction {
    /// Returns the number of its records in [`Transaction::topics`].
    #[must_use]
    pub fn records(&self) -> u64 {
        self.topics.values().map(|written| written.records).sum()
    }
}

impl TransactionKey {
    fn of(id: &TransactionalId) -> Option<Self> {
        Some(Self { first_entry: id.open.as_ref()?.first_entry, producer: id.producer.id })
    }

    /// Reads the transaction, unless it has ended. Each one is read under a lock of its own, so that a long list does not
    /// delay the entries that wait to be applied.
    fn read<T>(
        self,
        session: &Session,
        read: impl FnOnce(&State, &TransactionalId, &OpenTransaction) -> T,
    ) -> Option<T> {
        session.gateway().state().read_local(|state| {
            let id = state.kafka().transactions().of_producer(self.producer)?;
            let open = id.open.as_ref().filter(|open| open.first_entry == self.first_entry)?;
            Some(read(state, id, open))
        })
    }

    /// Returns the topics whose permissions apply to the transaction, unless it has ended or the caller may not see it.
    fn visible_topics(self, session: &Session) -> Option<Vec<Arc<str>>> {
        let mut topics: Vec<Arc<str>> =
            self.read(session, |state, id, _| id.topics.iter().filter_map(|topic| name_of(state, *topic)).collect())?;
        if topics.is_empty() {
            topics.push(ANY_TOPIC.into());
        }

        topics.iter().all(|topic| session.may_see(Kind::EventsStore, topic)).then_some(topics)
    }
}

/// Returns the open transactions that the caller may see, as of the last applied entry. With `topic`, returns those that
/// have records or offsets in it. A partition's name stands for its topic.
///
/// # Errors
///
/// If the caller may not see `topic`.
pub fn list(session: &Session, topic: Option<&str>) -> Result<Vec<TransactionKey>, ManagementError> {
    let mut keys = open_keys(session, Duration::ZERO);

    if let Some(name) = topic {
        if !session.may_see(Kind::EventsStore, name) {
            return Err(Error::AccessDenied.into());
        }
        keys.retain(|key| key.read(session, |state, _, open| uses_topic(state, open, name)) == Some(true));
    }

    keys.retain(|key| key.visible_topics(session).is_some());
    Ok(keys)
}

/// Describes a transaction, unless it has ended or the caller may not see it.
#[must_use]
pub fn describe(session: &Session, key: TransactionKey) -> Option<Transaction> {
    let protecting = key.visible_topics(session)?;
    let can_abort = protecting.iter().all(|topic| session.may(Kind::EventsStore, topic, Action::Write));

    let gateway = session.gateway();
    let clock = gateway.time().wall_clock();
    let now = gateway.time().now().0;
    let mut transaction = key.read(session, |state, id, open| Transaction {
        key,
        id: Arc::clone(&id.name),
        began_at: clock.past(open.began_at),
        age: age_of(open, now),
        timeout_ms: id.timeout_ms,
        topics: written_topics(state, open),
        groups: Vec::new(),
        can_abort,
    })?;

    transaction.topics.retain(|topic, _| session.may_see(Kind::EventsStore, topic));
    transaction.groups = visible_groups(session, key)?;
    Some(transaction)
}

/// Aborts the open transaction of a transactional id unless this is a dry run, and returns it as it was. Its producer
/// gets the same errors as after a timeout. With `first_entry`, only the transaction that began there is aborted.
///
/// # Errors
///
/// If the id has no such transaction, the caller may not write to its topics, or the change fails.
pub async fn abort(
    session: &Session,
    id: &str,
    first_entry: Option<u64>,
    is_dry_run: bool,
) -> Result<Transaction, ManagementError> {
    if !(1..=MAX_NAME_BYTES).contains(&id.len()) {
        return Err(ManagementError::invalid("/transactionalId", format!("must have 1 to {MAX_NAME_BYTES} bytes")));
    }

    // An id that the caller may not see gets the same response as an unknown one.
    let not_found = || ManagementError::NotFound(format!("the transactional id {id:?} has no open transaction"));
    let key = session.gateway().state().read(|state| TransactionKey::of(state.kafka().transactions().get(id)?)).await?;
    let key = key.ok_or_else(not_found)?;
    for topic in key.visible_topics(session).ok_or_else(not_found)? {
        session.check("", Kind::EventsStore, &topic, Action::Write)?;
    }

    let has_ended =
        || ManagementError::Conflict(format!("that transaction of {id:?} has already ended, so nothing was aborted"));
    let is_meant = first_entry.is_none_or(|entry| entry == key.first_entry);
    let transaction = describe(session, key).filter(|_| is_meant).ok_or_else(has_ended)?;
    if is_dry_run {
        return Ok(transaction);
    }

    let abort = TransactionOperation::Abort { producer: key.producer, first_entry: key.first_entry, is_timeout: false };
    let event = AuditEvent::new("transaction.abort", format!("transactions/{id}"))
        .with("records", transaction.records())
        .with("ageSeconds", transaction.age.as_secs());
    match audit::commit(session, vec![Step::Run(abort.into())], event).await {
        Ok(_) => Ok(transaction),
        Err(CatalogError::Rejected(OperationError::Conflict)) => Err(has_ended()),
        Err(error) => Err(error.into()),
    }
}

/// Returns the transactions that have been open for at least `min_age`, the oldest first.
fn open_keys(session: &Session, min_age: Duration) -> Vec<TransactionKey> {
    let gateway = session.gateway();
    let now = gateway.time().now().0;

    let mut keys: Vec<TransactionKey> = gateway.state().read_local(|state| {
        let old = state.kafka().transactions().open().filter(|(_, open)| age_of(open, now) >= min_age);
        old.filter_map(|(id, _)| TransactionKey::of(id)).collect()
    });
    keys.sort_unstable();
    keys
}

/// `now` is the cluster time.
fn age_of(open: &OpenTransaction, now: u64) -> Duration {
    Duration::from_nanos(now.saturating_sub(open.began_at))
}

fn name_of(state: &State, topic: ChannelId) -> Option<Arc<str>> {
    state.channel_by_id(topic).map(|channel| Arc::clone(channel.name()))
}

fn uses_topic(state: &State, open: &OpenTransaction, name: &str) -> bool {
    state.kafka().topic(state.documents().topic_of(name)).is_some_and(|topic| {
        open.partitions().any(|(id, _)| id == topic.id()) || open.offsets().any(|(id, ..)| id == topic.id())
    })
}

fn written_topics(state: &State, open: &OpenTransaction) -> BTreeMap<Arc<str>, Written> {
    let mut topics = BTreeMap::new();
    for (topic, partition) in open.partitions() {
        let Some(name) = name_of(state, topic) else { continue };
        let written = topics.entry(name).or_insert_with(|| Written {
            partitions: Vec::new(),
            records: open.sequences_in(topic).iter().map(|range| range.end - range.start).sum(),
        });
        written.partitions.push(partition);
    }
    topics
}

fn visible_groups(session: &Session, key: TransactionKey) -> Option<Vec<String>> {
    let offsets: BTreeSet<(String, Arc<str>)> = key.read(session, |state, _, open| {
        open.offsets().filter_map(|(topic, _, group)| Some((group.to_owned(), name_of(state, topic)?))).collect()
    })?;

    let visible = offsets.into_iter().filter(|(_, topic)| session.may_see(Kind::EventsStore, topic));
    let mut groups: Vec<String> = visible.map(|(group, _)| group).collect();
    groups.dedup();
    groups.truncate(MAX_LISTED_GROUPS);
    Some(groups)
}

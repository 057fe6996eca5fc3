//! The transactions of all streams of this node by id, and their deadlines under `processingTimeout`.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::Kind;
use kubemq_policy::access::{Access, Action};
use kubemq_policy::rules::Rules;
use kubemq_replica::connection::{Connection, TimedJob};
use kubemq_runtime::sync::Notify;
use kubemq_runtime::{FixedHashMap, Instant};
use parking_lot::Mutex;

use crate::Identity;
use crate::settle::Held;

pub(crate) type SharedTransaction = Arc<Mutex<Transaction>>;

/// The messages that one Get returned, until they are settled.
#[derive(Debug)]
pub(crate) struct Transaction {
    pub client_id: String,
    /// The authenticated identity of the caller that opened it.
    pub identity: Identity,
    pub(super) access: Access,
    pub address: Option<IpAddr>,
    pub(crate) delivered_at: Instant,
    /// `None` once all messages are settled, or the transaction is closed or has timed out. It is boxed, because a stream
    /// remembers thousands of closed transactions.
    pub held: Option<Box<Held>>,
    /// Shared with its stream's other transactions of the same queue. `None` if it never had messages.
    pub(crate) settlement_time: Option<Arc<SettlementTime>>,
    /// Its queue, once it has timed out. The loss of the right to read the queue has the same effect.
    pub(super) timed_out_in: Option<Arc<str>>,
}

impl Transaction {
    pub(crate) fn is_closed(&self) -> bool {
        self.held.as_deref().is_none_or(Held::is_settled)
    }
}

/// The longest time that one stream has recently taken to settle a message of one queue.
#[derive(Debug, Default)]
pub(crate) struct SettlementTime(Mutex<Option<Duration>>);

impl SettlementTime {
    /// Each settlement lowers the earlier maximum by a sixteenth, so that one long job is forgotten in the end.
    pub(crate) fn record(&self, held_for: Duration) {
        let mut longest = self.0.lock();
        let earlier = longest.unwrap_or_default();
        *longest = Some(held_for.max(earlier - earlier / 16));
    }

    /// Returns the time, unless nothing was settled yet.
    pub(crate) fn longest(&self) -> Option<Duration> {
        *self.0.lock()
    }
}

/// Releases a transaction's messages if its holder may no longer read them, and returns whether it did. The holder's other
/// transactions go on, so its settlement is then ignored like one that comes too late.
pub(super) fn release_if_denied(transaction: &SharedTransaction) -> bool {
    let mut transaction = transaction.lock();
    let Transaction { client_id, identity, access, held, timed_out_in, .. } = &mut *transaction;
    let client = identity.client().unwrap_or(client_id);
    let Some(denied) = held.take_if(|held| !access.allows(client, Kind::Queue, held.channel(), Action::Read)) else {
        return false;
    };

    *timed_out_in = Some(Arc::clone(denied.shared_channel()));
    // Release the messages outside the lock.
    drop(transaction);
    true
}

/// The open transactions, and those that have timed out while their streams remember them. Clones share the table.
#[derive(Clone, Debug, Default)]
pub(crate) struct Transactions(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    table: Mutex<Table>,
    earlier_deadline: Notify,
}

#[derive(Debug, Default)]
struct Table {
    by_id: FixedHashMap<Arc<str>, Entry>,
    deadlines: BTreeSet<(Instant, Arc<str>)>,
    /// When the deadlines are checked next, unless an earlier one is signaled.
    next_check: Option<Instant>,
}

#[derive(Debug)]
struct Entry {
    transaction: SharedTransaction,
    queue: Arc<str>,
    delivered_at: Instant,
    /// Whether the delivery is exempt from `processingTimeout`.
    is_uncounted: bool,
    deadline: Option<Instant>,
    connection: Connection,
    /// Set while there is a deadline.
    job: Option<TimedJob>,
}

impl Entry {
    fn set_deadline(&mut self, deadline: Option<Instant>) {
        self.deadline = deadline;
        if deadline.is_none() {
            self.job = None;
        } else if self.job.is_none() {
            self.job = Some(self.connection.begin_timed_job());
        }
    }

    fn deadline_under(&self, rules: &Rules) -> Option<Instant> {
        if self.is_uncounted {
            return None;
        }

        Some(self.delivered_at + rules.resolve(Kind::Queue, &self.queue)?.processing_timeout?)
    }
}

impl Transactions {
    /// Adds a transaction whose messages are those of `held`.
    pub(crate) fn insert(
        &self,
        id: Arc<str>,
        transaction: SharedTransaction,
        held: &Held,
        delivered_at: Instant,
        connection: &Connection,
    ) {
        let mut entry = Entry {
            transaction,
            queue: Arc::clone(held.shared_channel()),
            delivered_at,
            is_uncounted: held.is_uncounted(),
            deadline: None,
            connection: connection.clone(),
            job: None,
        };

        let mut table = self.0.table.lock();
        // The rules are read under the lock, so that `reschedule` cannot miss a deadline that older rules gave.
        entry.set_deadline(entry.deadline_under(&held.service.0.rules));
        if let Some(deadline) = entry.deadline {
            table.deadlines.insert((deadline, Arc::clone(&id)));
            if table.next_check.is_none_or(|check| deadline < check) {
                table.next_check = Some(deadline);
                self.0.earlier_deadline.notify_one();
            }
        }
        table.by_id.insert(id, entry);
        debug_assert!(table.deadlines.len() <= table.by_id.len(), "a deadline has outlived its transaction");
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.table.lock().by_id.is_empty()
    }

    pub(crate) fn get(&self, id: &str) -> Option<(Arc<str>, SharedTransaction)> {
        let table = self.0.table.lock();
        table.by_id.get_key_value(id).map(|(id, entry)| (Arc::clone(id), Arc::clone(&entry.transaction)))
    }

    pub(crate) fn remove<'a>(&self, ids: impl IntoIterator<Item = &'a Arc<str>>) {
        let mut table = self.0.table.lock();
        for id in ids {
            if let Some(deadline) = table.by_id.remove(id).and_then(|entry| entry.deadline) {
                let was_scheduled = table.deadlines.remove(&(deadline, Arc::clone(id)));
                debug_assert!(was_scheduled, "a transaction's deadline is missing from the schedule");
            }
        }
    }

    /// Returns the transactions of a queue.
    pub(crate) fn of_queue(&self, queue: &str) -> Vec<SharedTransaction> {
        let table = self.0.table.lock();
        let entries = table.by_id.values().filter(|entry| *entry.queue == *queue);
        entries.map(|entry| Arc::clone(&entry.transaction)).collect()
    }

    /// Closes the transactions of a queue whose leases have all ended, as they do when a worker settles by receipt. A
    /// settlement on their streams is then ignored like one that comes too late.
    pub(super) fn close_those_without_leases(&self, queue: &str) {
        for transaction in self.of_queue(queue) {
            let mut transaction = transaction.lock();
            let Some(mut ended) = transaction.held.take_if(|held| held.have_leases_ended()) else { continue };

            transaction.timed_out_in = Some(Arc::clone(ended.shared_channel()));
            drop(transaction);
            ended.keep_leases();
        }
    }

    /// Returns the transactions that were delivered more than `age` before `now`.
    pub(crate) fn older_than(&self, age: Duration, now: Instant) -> Vec<SharedTransaction> {
        let table = self.0.table.lock();
        let entries = table.by_id.values().filter(|entry| now.since(entry.delivered_at) > age);
        entries.map(|entry| Arc::clone(&entry.transaction)).collect()
    }

    /// Computes all deadlines again, after the rules have changed.
    pub(super) fn reschedule(&self, rules: &Rules) {
        let mut table = self.0.table.lock();
        let Table { by_id, deadlines, .. } = &mut *table;
        let has_timeouts = rules.current().uses("processingTimeout") || rules.declared().has_processing_timeout();
        if deadlines.is_empty() && !has_timeouts {
            return;
        }

        deadlines.clear();
        for (id, entry) in by_id {
            entry.set_deadline(entry.deadline_under(rules));
            if let Some(deadline) = entry.deadline {
                deadlines.insert((deadline, Arc::clone(id)));
            }
        }
    }

    /// Releases the messages whose holders may no longer read their queues. Returns the number of those transactions.
    pub(crate) fn release_denied(&self) -> usize {
        // A transaction is locked before the table, never after it.
        let all: Vec<SharedTransaction> =
            self.0.table.lock().by_id.values().map(|entry| Arc::clone(&entry.transaction)).collect();

        all.iter().filter(|transaction| release_if_denied(transaction)).count()
    }

    /// Takes a transaction whose deadline has passed at `now`. It stays in the table.
    ///
    /// # Errors
    ///
    /// If there is none: the next deadline, if any. An earlier one completes [`Self::earlier_deadline`].
    pub(super) fn take_due(&self, now: Instant) -> Result<SharedTransaction, Option<Instant>> {
        let mut table = self.0.table.lock();
        while table.deadlines.first().is_some_and(|(deadline, _)| *deadline <= now) {
            let due = table.deadlines.pop_first();
            if let Some(entry) = due.and_then(|(_, id)| table.by_id.get_mut(&id)) {
                debug_assert!(entry.deadline.is_some_and(|at| at <= now), "a transaction must not time out early");
                entry.set_deadline(None);
                return Ok(Arc::clone(&entry.transaction));
            }
        }

        table.next_check = table.deadlines.first().map(|(deadline, _)| *deadline);
        Err(table.next_check)
    }

    /// Waits for a deadline before the one that [`Self::take_due`] returned. Cancel safe.
    pub(super) async fn earlier_deadline(&self) {
        self.0.earlier_deadline.notified().await;
    }
}

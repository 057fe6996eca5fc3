//! The transactions of this node's streams: unacknowledged messages that a client settles by a transaction id.
//!
//! A transaction belongs to the stream that opened it and ends with it. The node-wide table exists for clients that
//! settle on a separate stream, over the same connection or another. Such a client must give the same client id and
//! have the same authenticated identity, if any, because anyone can claim a client id. If that stream is on another
//! node, see [`Settler::forward_settlement`].

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

use kubemq_broker::{ChannelId, Outcome};
use kubemq_policy::access::Access;
use kubemq_replica::connection::Connection;
use kubemq_replica::{Submitted, Unavailable};
use kubemq_runtime::{FixedHashMap, Instant};
use parking_lot::Mutex;

use super::Settler;
use super::transaction_table::{SettlementTime, SharedTransaction, Transaction, Transactions, release_if_denied};
use crate::settle::Held;
use crate::{Caller, Error, Identity, Session};

/// How many transactions of one stream are remembered, including closed ones. Beyond this the oldest closed ones are
/// evicted.
pub const MAX_REMEMBERED: usize = 4096;
/// How many transactions that timed out one stream remembers, however old they are. A hung worker may settle very late.
pub const MAX_REMEMBERED_TIMEOUTS: usize = 1024;

/// The transactions of one stream. Dropping it closes them all and releases their unsettled messages.
pub struct StreamTransactions {
    node: Transactions,
    /// The identity of the stream's caller.
    identity: Identity,
    access: Access,
    address: Option<IpAddr>,
    connection: Connection,
    known: FixedHashMap<Arc<str>, SharedTransaction>,
    /// In the order in which they were opened.
    order: VecDeque<Arc<str>>,
    /// The number of transactions at which closed ones are next evicted.
    evict_at: usize,
    /// For each queue of the remembered transactions.
    settlement_times: BTreeMap<Arc<str>, Arc<SettlementTime>>,
}

impl Settler<'_> {
    /// Returns an empty set of transactions for a new stream of this caller.
    #[must_use]
    pub fn transactions(self) -> StreamTransactions {
        StreamTransactions::new(self.session.gateway.settlements().transactions().clone(), &self.session.caller)
    }
}

impl StreamTransactions {
    fn new(node: Transactions, caller: &Caller) -> Self {
        Self {
            node,
            identity: caller.identity.clone(),
            access: caller.access.clone(),
            address: caller.address,
            connection: caller.connection.clone(),
            known: FixedHashMap::default(),
            order: VecDeque::new(),
            evict_at: MAX_REMEMBERED,
            settlement_times: BTreeMap::new(),
        }
    }

    /// Remembers a transaction whose response is being sent; one without messages is closed from the start.
    pub fn open(&mut self, id: &str, client_id: String, held: Option<Held>, delivered_at: Instant) {
        if self.known.len() >= self.evict_at {
            self.evict_closed();
        }

        let queue = held.as_ref().map(|held| Arc::clone(held.shared_channel()));
        let settlement_time = queue.map(|queue| Arc::clone(self.settlement_times.entry(queue).or_default()));
        let id: Arc<str> = id.into();
        let identity = self.identity.clone();
        let transaction = Transaction {
            client_id,
            identity,
            access: self.access.clone(),
            address: self.address,
            delivered_at,
            held: held.map(Box::new),
            settlement_time,
            timed_out_in: None,
        };
        let transaction = Arc::new(Mutex::new(transaction));

        if let Some(held) = &transaction.lock().held {
            self.node.insert(Arc::clone(&id), Arc::clone(&transaction), held, delivered_at, &self.connection);
        }
        // A revocation between the delivery and now has not found the transaction.
        release_if_denied(&transaction);

        self.known.insert(Arc::clone(&id), transaction);
        self.order.push_back(id);
        debug_assert_eq!(self.known.len(), self.order.len(), "each transaction must be listed once for eviction");
    }

    /// Returns how many are remembered: the open ones and some that are closed.
    #[cfg(test)]
    fn len(&self) -> usize {
        self.known.len()
    }

    /// Finds a transaction of this stream, or one that the same caller has on another stream of this node.
    #[must_use]
    pub fn find(&self, id: &str, client_id: &str) -> Option<NamedTransaction> {
        if let Some((id, transaction)) = self.known.get_key_value(id) {
            return Some(NamedTransaction {
                node: self.node.clone(),
                id: Arc::clone(id),
                transaction: Arc::clone(transaction),
            });
        }

        let (id, transaction) = self.node.get(id)?;
        let is_owned = {
            let found = transaction.lock();
            let is_known = found.held.is_some() || found.timed_out_in.is_some();
            is_known && !client_id.is_empty() && found.client_id == client_id && found.identity == self.identity
        };
        is_owned.then(|| NamedTransaction { node: self.node.clone(), id, transaction })
    }

    /// Returns whether a transaction belongs to this stream.
    #[must_use]
    pub fn contains(&self, id: &str) -> bool {
        self.known.contains_key(id)
    }

    /// Returns whether the client may still settle a transaction of this stream, even if too late.
    #[must_use]
    pub fn awaits_settlement(&self, id: &str) -> bool {
        let transaction = self.known.get(id).map(|transaction| transaction.lock());
        transaction.is_some_and(|transaction| !transaction.is_closed() || transaction.timed_out_in.is_some())
    }

    /// Returns whether the client holds no message any more.
    #[must_use]
    pub fn are_all_closed(&self) -> bool {
        self.known.values().all(|transaction| transaction.lock().is_closed())
    }

    /// Returns whether at least `max` transactions are open.
    pub fn is_full(&mut self, max: usize) -> bool {
        if self.known.len() >= max {
            self.evict_closed();
        }
        self.known.len() >= max
    }

    /// Closes all transactions and returns their unsettled messages.
    pub fn take_all(&mut self) -> Vec<Held> {
        self.known.values().filter_map(|transaction| transaction.lock().held.take()).map(|held| *held).collect()
    }

    /// Lets the leases of all transactions run on without this stream: see [`Held::keep_leases`].
    pub fn keep_leases(&mut self) {
        for transaction in self.known.values() {
            transaction.lock().held.iter_mut().for_each(|held| held.keep_leases());
        }
    }

    /// Evicts the oldest closed transactions, at most half of [`MAX_REMEMBERED`]. The last
    /// [`MAX_REMEMBERED_TIMEOUTS`] that timed out stay.
    fn evict_closed(&mut self) {
        let mut evictions_left = MAX_REMEMBERED / 2;
        let known = &mut self.known;
        let has_timed_out = |transaction: &SharedTransaction| transaction.lock().timed_out_in.is_some();
        let timeouts = known.values().filter(|transaction| has_timed_out(transaction)).count();
        let mut excess_timeouts = timeouts.saturating_sub(MAX_REMEMBERED_TIMEOUTS);

        self.order.retain(|id| {
            let closed = known.get(id).is_none_or(|transaction| transaction.lock().is_closed());
            if !closed || evictions_left == 0 {
                return true;
            }
            if known.get(id).is_some_and(has_timed_out) {
                if excess_timeouts == 0 {
                    return true;
                }
                excess_timeouts -= 1;
            }

            evictions_left -= 1;
            self.node.remove([id]);
            known.remove(id);
            false
        });
        // Keep only the times that a transaction still refers to.
        self.settlement_times.retain(|_, time| Arc::strong_count(time) > 1);

        // If nearly all are open, another scan pays off only after many more were added.
        self.evict_at = MAX_REMEMBERED.max(self.known.len() * 2);
    }
}

impl Drop for StreamTransactions {
    fn drop(&mut self) {
        self.node.remove(self.known.keys());
        for transaction in self.known.values() {
            // Another stream may be settling this transaction and hold a reference to it, so release the messages
            // explicitly.
            let held = transaction.lock().held.take();
            drop(held);
        }
    }
}

/// A transaction that a request names.
#[derive(Debug)]
pub struct NamedTransaction {
    node: Transactions,
    id: Arc<str>,
    transaction: SharedTransaction,
}

/// A settlement that waits for its commit.
#[derive(Debug)]
pub struct Settling {
    /// Completes with the outcomes to pass to [`Settling::finish`].
    pub submitted: Submitted,
    found: NamedTransaction,
    channel: Option<ChannelId>,
    sequences: Vec<u64>,
}

impl NamedTransaction {
    /// Closes the transaction and returns its unsettled messages to their queue. Returns a settlement if the close counts
    /// as a failed delivery of any.
    #[must_use]
    pub fn close(self) -> Option<Settling> {
        let held = self.transaction.lock().held.take();
        self.node.remove([&self.id]);

        let submitted = held?.close()?;
        Some(Settling { submitted, found: self, channel: None, sequences: Vec::new() })
    }

    /// Closes the transaction and releases its unsettled messages. This never counts against them.
    pub fn release(&self) {
        let held = self.transaction.lock().held.take();
        self.node.remove([&self.id]);
        // Release the unsettled messages outside the locks.
        drop(held);
    }

    /// Returns whether the transaction has timed out, so that the client has none of its messages any more.
    #[must_use]
    pub fn has_timed_out(&self) -> bool {
        self.transaction.lock().timed_out_in.is_some()
    }

    /// Returns the unsettled sequences in ascending order, or `None` if the transaction is closed.
    #[must_use]
    pub fn unsettled(&self) -> Option<Vec<u64>> {
        let transaction = self.transaction.lock();
        let held = transaction.held.as_ref().filter(|held| !held.is_settled())?;
        Some(held.unsettled().collect())
    }

    /// Calls `settle` with the messages of the transaction, or with `None` if it is closed. No other stream can settle
    /// them meanwhile. `settle` returns the sequences that it settled and their submission, if any.
    ///
    /// If the transaction has timed out, the settlement is only counted. It is not an error, because some SDKs close
    /// their stream on one, or take it for the response to their next poll.
    pub fn settle(
        self,
        session: &Session,
        settle: impl FnOnce(Option<&mut Held>) -> Option<(Vec<u64>, Submitted)>,
    ) -> Option<Settling> {
        let mut transaction = self.transaction.lock();
        if let Some(queue) = &transaction.timed_out_in {
            debug_assert!(transaction.held.is_none(), "a transaction that has timed out holds no messages");
            session.gateway.settlements().count_late_settlement(queue);
            return None;
        }

        let (sequences, submitted) = settle(transaction.held.as_deref_mut().filter(|held| !held.is_settled()))?;
        if let Some(time) = &transaction.settlement_time {
            time.record(session.runtime().clock.now().since(transaction.delivered_at));
        }

        let channel = transaction.held.as_deref().and_then(Held::channel_id);
        drop(transaction);
        Some(Settling { submitted, found: self, channel, sequences })
    }
}

impl Settling {
    /// Returns the sequences that are being settled.
    #[must_use]
    pub fn sequences(&self) -> &[u64] {
        &self.sequences
    }

    /// Applies the outcomes: closes the transaction if nothing is left in it, and holds the messages again if the state
    /// machine rejected their move.
    ///
    /// # Errors
    ///
    /// If the settlement was rejected or not confirmed.
    pub fn finish(self, session: &Session, outcomes: Result<Vec<Outcome>, Unavailable>) -> Result<(), Error> {
        let rejection = outcomes.map(|outcomes| Error::first_of(&outcomes));
        let mut transaction = self.found.transaction.lock();
        if matches!(rejection, Ok(Some(_)))
            && let Some(channel) = self.channel
        {
            match &mut transaction.held {
                Some(held) => held.restore(&self.sequences),
                // The transaction ended while the settlement was pending, so the client cannot settle them again.
                None => session.gateway.settlements().release(channel, self.sequences.iter().copied()),
            }
        }

        let spent = if transaction.is_closed() { transaction.held.take() } else { None };
        drop(transaction);
        if spent.is_some() {
            self.found.node.remove([&self.found.id]);
        }
        rejection?.map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_remembered_closed_transactions_is_bounded() {
        let mut transactions = StreamTransactions::new(Transactions::default(), &Caller::default());
        let opened = 3 * MAX_REMEMBERED;
        for number in 0..opened {
            transactions.open(&format!("t{number}"), "c".to_owned(), None, Instant::default());
            assert!(transactions.len() <= MAX_REMEMBERED);
        }
        assert!(transactions.find("t0", "c").is_none(), "the oldest is evicted");
        let last = transactions.find(&format!("t{}", opened - 1), "").expect("the newest is known");
        assert_eq!(last.unsettled(), None, "it is closed");
    }

    #[test]
    fn the_last_transactions_that_timed_out_outlive_later_closed_ones() {
        let mut transactions = StreamTransactions::new(Transactions::default(), &Caller::default());
        for number in 0..3 * MAX_REMEMBERED {
            let id = number.to_string();
            transactions.open(&id, "c".to_owned(), None, Instant::default());
            if number <= MAX_REMEMBERED_TIMEOUTS {
                transactions.known[id.as_str()].lock().timed_out_in = Some("q".into());
            }
            assert!(transactions.len() <= MAX_REMEMBERED);
        }
        let is_known = |number: usize| transactions.find(&number.to_string(), "c").is_some();
        assert_eq!(
            [0, 1, MAX_REMEMBERED_TIMEOUTS, MAX_REMEMBERED_TIMEOUTS + 1].map(is_known),
            [false, true, true, false]
        );
    }
}

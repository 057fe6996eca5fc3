//! The transactions of this node's streams: unacknowledged messages that a client settles by a transaction id.
//!
//! A transaction belongs to the stream that opened it and ends with it. The node-wide table exists for clients that
//! settle on a separate stream, over the same connection or another. Such a client must give the same client id and
//! have the same authenticated identity, if any, because anyone can claim a client id. If that stream is on another
//! node, see [`Session::forward_settlement`].

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use kubemq_broker::{ChannelId, Outcome};
use parking_lot::Mutex;

use super::{Error, Held, Identity, Session, Submitted, Unavailable};

/// How many transactions of one stream are remembered, including closed ones. Beyond this the oldest closed ones are
/// evicted.
pub const MAX_REMEMBERED: usize = 4096;

/// The open transactions of this node, by id. Clones share the table.
#[derive(Clone, Debug, Default)]
pub(super) struct Transactions(Arc<Mutex<BTreeMap<Arc<str>, SharedTransaction>>>);

type SharedTransaction = Arc<Mutex<Transaction>>;

/// The messages that one Get returned, until they are settled.
#[derive(Debug)]
pub(super) struct Transaction {
    client_id: String,
    /// `None` once all messages are settled or the transaction is closed.
    held: Option<Held>,
}

impl Transaction {
    fn belongs_to(&self, client_id: &str, identity: &Identity) -> bool {
        self.client_id == client_id && self.held.as_ref().is_some_and(|held| held.belongs_to_caller(identity))
    }

    fn is_closed(&self) -> bool {
        self.held.as_ref().is_none_or(Held::is_settled)
    }
}

/// The transactions of one stream. Dropping it closes them all and releases their unsettled messages.
pub struct StreamTransactions {
    node: Transactions,
    /// The identity of the stream's caller.
    identity: Identity,
    known: BTreeMap<Arc<str>, SharedTransaction>,
    /// In the order in which they were opened.
    order: VecDeque<Arc<str>>,
    /// The number of transactions at which closed ones are next evicted.
    evict_at: usize,
}

impl Session {
    /// Returns an empty set of transactions for a new stream of this caller.
    #[must_use]
    pub fn transactions(&self) -> StreamTransactions {
        StreamTransactions::new(self.gateway.0.transactions.clone(), self.caller.identity.clone())
    }
}

impl StreamTransactions {
    fn new(node: Transactions, identity: Identity) -> Self {
        Self { node, identity, known: BTreeMap::new(), order: VecDeque::new(), evict_at: MAX_REMEMBERED }
    }

    /// Remembers a transaction; one without messages is closed from the start.
    pub fn open(&mut self, id: &str, client_id: String, held: Option<Held>) {
        if self.known.len() >= self.evict_at {
            self.evict_closed();
        }
        let id: Arc<str> = id.into();
        let is_open = held.is_some();
        let transaction = Arc::new(Mutex::new(Transaction { client_id, held }));
        if is_open {
            self.node.0.lock().insert(Arc::clone(&id), Arc::clone(&transaction));
        }
        self.known.insert(Arc::clone(&id), transaction);
        self.order.push_back(id);
    }

    /// Returns how many are remembered: the open ones and some that are closed.
    #[cfg(test)]
    fn len(&self) -> usize {
        self.known.len()
    }

    /// Finds a transaction of this stream, or one that the same caller has on another stream of this node.
    pub fn find(&self, id: &str, client_id: &str) -> Option<NamedTransaction> {
        if let Some((id, transaction)) = self.known.get_key_value(id) {
            return Some(NamedTransaction {
                node: self.node.clone(),
                id: Arc::clone(id),
                transaction: Arc::clone(transaction),
            });
        }
        let table = self.node.0.lock();
        let (id, transaction) = table.get_key_value(id)?;
        let owned = !client_id.is_empty() && transaction.lock().belongs_to(client_id, &self.identity);
        owned.then(|| NamedTransaction {
            node: self.node.clone(),
            id: Arc::clone(id),
            transaction: Arc::clone(transaction),
        })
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
        self.known.values().filter_map(|transaction| transaction.lock().held.take()).collect()
    }

    /// Evicts the oldest closed transactions, at most half of [`MAX_REMEMBERED`].
    fn evict_closed(&mut self) {
        let mut evictions_left = MAX_REMEMBERED / 2;
        let known = &mut self.known;
        self.order.retain(|id| {
            let closed = known.get(id).is_none_or(|transaction| transaction.lock().is_closed());
            if !closed || evictions_left == 0 {
                return true;
            }
            evictions_left -= 1;
            known.remove(id);
            false
        });
        // If nearly all are open, another scan pays off only after many more were added.
        self.evict_at = MAX_REMEMBERED.max(self.known.len() * 2);
    }
}

impl Drop for StreamTransactions {
    fn drop(&mut self) {
        let mut table = self.node.0.lock();
        for id in self.known.keys() {
            table.remove(id);
        }
        drop(table);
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
    /// Closes the transaction and releases its unsettled messages.
    pub fn close(&self) {
        let held = self.transaction.lock().held.take();
        self.node.0.lock().remove(&self.id);
        // Release the unsettled messages outside the locks.
        drop(held);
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
    pub fn settle(self, settle: impl FnOnce(Option<&mut Held>) -> Option<(Vec<u64>, Submitted)>) -> Option<Settling> {
        let mut transaction = self.transaction.lock();
        let (sequences, submitted) = settle(transaction.held.as_mut().filter(|held| !held.is_settled()))?;
        let channel = transaction.held.as_ref().and_then(Held::channel_id);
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
        if let (Ok(Some(_)), Some(channel)) = (&rejection, self.channel) {
            match &mut transaction.held {
                Some(held) => held.restore(&self.sequences),
                None => session.gateway.release_remaining(channel, &self.sequences),
            }
        }
        let spent = if transaction.is_closed() { transaction.held.take() } else { None };
        drop(transaction);
        if spent.is_some() {
            self.found.node.0.lock().remove(&self.found.id);
        }
        rejection?.map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_remembered_closed_transactions_is_bounded() {
        let mut transactions = StreamTransactions::new(Transactions::default(), Identity::default());
        let opened = 3 * MAX_REMEMBERED;
        for number in 0..opened {
            transactions.open(&format!("t{number}"), "c".to_owned(), None);
            assert!(transactions.len() <= MAX_REMEMBERED);
        }
        assert!(transactions.find("t0", "c").is_none(), "the oldest is evicted");
        let last = transactions.find(&format!("t{}", opened - 1), "").expect("the newest is known");
        assert_eq!(last.unsettled(), None, "it is closed");
    }
}

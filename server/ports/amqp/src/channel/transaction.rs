//! Transactions. A commit stores the messages and then settles the deliveries. As in RabbitMQ, it is not atomic across a
//! failure, which can therefore repeat a message but not lose one.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use kubemq_gateway::send::PreparedRoute;

use super::deliveries::{Settlement, Unsettled};
use super::{Channel, Mode};
use crate::exception::{Code, Exception};
use crate::protocol::{TxCommitOk, TxRollbackOk, TxSelectOk};
use crate::shared::{Connection, MAX_BACKLOG_BYTES, Publish};

/// The requests since the last commit or rollback.
pub(super) struct Transaction {
    connection: Arc<Connection>,
    publishes: Vec<(PreparedRoute, Publish)>,
    bytes: usize,
    pub(super) settlements: Vec<(Vec<Unsettled>, Settlement)>,
}

impl Transaction {
    fn new(connection: &Arc<Connection>) -> Self {
        Self { connection: Arc::clone(connection), publishes: Vec::new(), bytes: 0, settlements: Vec::new() }
    }

    pub(super) fn add_publish(&mut self, route: PreparedRoute, mut publish: Publish) -> Result<(), Exception> {
        // It leaves the connection's backlog, which would otherwise keep the commit from being read.
        let bytes = publish.charge.take().map_or(0, |charge| charge.bytes());
        self.bytes += bytes;

        if self.connection.transaction_bytes.fetch_add(bytes, Ordering::Relaxed) >= MAX_BACKLOG_BYTES {
            let max = MAX_BACKLOG_BYTES >> 20;
            let reason = format!("the open transactions of this connection exceed {max} MiB; commit more often");
            return Err(Code::PreconditionFailed.because(reason));
        }
        self.publishes.push((route, publish));
        Ok(())
    }
}

impl Drop for Transaction {
    fn drop(&mut self) {
        self.connection.transaction_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Channel {
    pub(super) fn select_transactions(&mut self) -> Result<(), Exception> {
        match self.mode {
            Mode::Confirming(_) => {
                return Err(Code::PreconditionFailed.because("cannot switch from confirm to tx mode"));
            }
            Mode::Plain => self.mode = Mode::Transactional(Transaction::new(&self.connection)),
            Mode::Transactional(_) => {}
        }

        self.respond(TxSelectOk)
    }

    pub(super) async fn commit(&mut self) -> Result<(), Exception> {
        let mut transaction = self.take_transaction().ok_or_else(not_transactional)?;
        let rejected_before = self.progress.reached(self.published).await.rejected;

        for (route, publish) in transaction.publishes.drain(..) {
            self.submit(route, publish);
        }
        let is_partial = self.progress.reached(self.published).await.rejected > rejected_before;

        let partial = || Code::PreconditionFailed.because("partial tx completion: a queue is full");
        if let Some(error) = self.connection.failure().or_else(|| is_partial.then(partial)) {
            self.undo(transaction);
            return Err(error);
        }

        for (deliveries, settlement) in transaction.settlements.drain(..) {
            self.deliveries.settle(deliveries, settlement);
        }
        self.wait_for_commits().await?;
        self.respond(TxCommitOk)
    }

    pub(super) fn roll_back(&mut self) -> Result<(), Exception> {
        let transaction = self.take_transaction().ok_or_else(not_transactional)?;

        self.undo(transaction);
        self.respond(TxRollbackOk)
    }

    pub(super) fn discard_transaction(&mut self) {
        if let Some(transaction) = self.take_transaction() {
            self.undo(transaction);
        }
    }

    /// Ends the transaction and begins the next.
    fn take_transaction(&mut self) -> Option<Transaction> {
        let Mode::Transactional(transaction) = &mut self.mode else { return None };

        Some(std::mem::replace(transaction, Transaction::new(&self.connection)))
    }

    fn undo(&self, mut transaction: Transaction) {
        self.deliveries.put_back(transaction.settlements.drain(..).flat_map(|(deliveries, _)| deliveries));
    }
}

fn not_transactional() -> Exception {
    Code::PreconditionFailed.because("channel is not transactional")
}

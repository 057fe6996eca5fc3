//! Canceling a delayed message by its key.

use kubemq_broker::{Kind, Name, Operation, Outcome};

use super::send_rules::key_hash;
use super::{Error, Session, validate};
use crate::types::access::Action;

impl Session {
    /// Removes the delayed message of `queue` whose `delayKey` tag had this value. Returns true if it will never be
    /// delivered, and false if it was already released or is unknown.
    ///
    /// # Errors
    ///
    /// If `client` may not write to the queue, or [`Error::Unavailable`] if the message may or may not be canceled.
    pub async fn cancel_delayed(&self, client: &str, queue: &str, key: &str) -> Result<bool, Error> {
        self.check(client, Kind::Queue, queue, Action::Write)?;
        validate::queue_name(queue)?;
        let replica = self.gateway.replica();
        replica.leadership().available().await?;
        if !replica.rules().are_supported() {
            return Err(Error::RulesNotSupported);
        }
        let cancel = Operation::Cancel { channel: Name::new(queue).map_err(|_| Error::QueueName)?, key: key_hash(key) };
        let outcomes = replica.submit(vec![cancel.to_bytes()]).await?;
        Error::first_of(&outcomes).map_or(Ok(outcomes == [Outcome::Settled { count: 1 }]), Err)
    }
}

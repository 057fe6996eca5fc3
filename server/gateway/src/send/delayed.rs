//! Canceling a delayed message by its key.

use bytes::Bytes;
use kubemq_broker::{Kind, Name, Operation, OperationError, Outcome};
use kubemq_policy::access::Action;

use super::Sender;
use crate::audit::AuditEvent;
use crate::idempotency::key_hash;
use crate::{AsOf, Error, validate};

/// The length at which the audit trail cuts a key.
const MAX_RECORDED_KEY_BYTES: usize = 256;

impl Sender<'_> {
    /// Removes the delayed message of `queue` whose `delayKey` tag had this value. Returns true if it will never be
    /// delivered, and false if it was already released or is unknown.
    ///
    /// # Errors
    ///
    /// If `client` may not write to the queue, or [`Error::Unavailable`] if the message may or may not be canceled.
    pub async fn cancel_delayed(self, client: &str, queue: &str, key: &str) -> Result<bool, Error> {
        let cancel = self.cancellation(client, queue, key).await?;
        self.commit_cancellation(cancel.to_bytes()).await
    }

    /// Like [`Self::cancel_delayed`], with an audit record. This is for operators: applications cancel too often.
    ///
    /// # Errors
    ///
    /// As [`Self::cancel_delayed`], or [`Error::ChannelReplaced`] if the queue is not that of `as_of`.
    pub async fn cancel_delayed_audited(self, queue: &str, key: &str, as_of: Option<AsOf>) -> Result<bool, Error> {
        let cancel = self.cancellation("", queue, key).await?;
        self.session.channel_admin().require_same(Kind::Queue, queue, as_of).await?;

        let event = AuditEvent::on_channel("message.cancel", Kind::Queue, queue);
        let event = event.with("key", &key[..key.floor_char_boundary(MAX_RECORDED_KEY_BYTES)]);
        self.commit_cancellation(self.session.with_record("", cancel, as_of, event)).await
    }

    async fn cancellation(self, client: &str, queue: &str, key: &str) -> Result<Operation, Error> {
        self.session.check(client, Kind::Queue, queue, Action::Write)?;
        validate::queue_name(queue)?;
        self.sending.leadership.available().await?;
        Ok(Operation::Cancel { channel: Name::new(queue).map_err(|_| Error::QueueName)?, key: key_hash(key) })
    }

    async fn commit_cancellation(self, operation: Bytes) -> Result<bool, Error> {
        let outcomes = self.sending.proposer.submit(vec![operation]).await?;
        match outcomes[..] {
            [Outcome::Rejected(OperationError::Conflict)] => Err(Error::ChannelReplaced),
            _ => Error::first_of(&outcomes).map_or(Ok(outcomes == [Outcome::Settled { count: 1 }]), Err),
        }
    }
}

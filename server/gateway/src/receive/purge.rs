//! Removing all ready messages of a queue.

use kubemq_broker::{Kind, Operation, OperationError, Outcome};
use kubemq_policy::access::Action;
use kubemq_replica::{LEADER_RETRY_BACKOFF, LEADER_TIMEOUT, Unavailable};

use super::consumer::Receiver;
use crate::{AsOf, Error};

impl Receiver<'_> {
    /// Removes all messages of the queue `channel` that are not in flight, and returns their number. Messages known to
    /// be corrupt on this node stay, because another node may have an intact copy. The purge is audited.
    ///
    /// # Errors
    ///
    /// If `client` may not write to the queue, or [`Error::Unavailable`] if the purge may not have happened.
    pub async fn purge(self, client: &str, channel: &str) -> Result<u64, Error> {
        self.purge_as_of(client, channel, None).await
    }

    /// Like [`Self::purge`], but with `as_of` only the messages that the caller saw.
    ///
    /// # Errors
    ///
    /// Also [`Error::ChannelReplaced`].
    pub async fn purge_as_of(self, client: &str, channel: &str, as_of: Option<AsOf>) -> Result<u64, Error> {
        self.session.check(client, Kind::Queue, channel, Action::Write)?;
        let clock = &self.session.gateway.runtime().clock;
        let leader_deadline = clock.now() + LEADER_TIMEOUT;
        loop {
            match self.purge_once(client, channel, as_of).await {
                // The purge definitely did not happen, so retry with the next leader.
                Err(Error::Unavailable(Unavailable::NotLeader)) if clock.now() < leader_deadline => {
                    clock.sleep(LEADER_RETRY_BACKOFF).await;
                }
                purged => return purged,
            }
        }
    }

    async fn purge_once(self, client: &str, channel: &str, as_of: Option<AsOf>) -> Result<u64, Error> {
        let gateway = &self.session.gateway;
        let leadership = &self.reader().leadership;
        let channels = self.session.channel_admin();
        leadership.barrier().await?;
        channels.require_same(Kind::Queue, channel, as_of).await?;

        let Some(mut purge) = leadership.leader().purge(channel).await? else { return Ok(0) };
        gateway.bindings().include_prefetched(&mut purge).await;
        if let Some(as_of) = as_of
            && let Operation::Purge { upto, .. } = &mut purge
        {
            *upto = as_of.sequence.min(*upto);
        }

        let event = channels.removal_event("channel.purge", Kind::Queue, channel);
        match gateway.proposer().propose(vec![self.session.with_record(client, purge, as_of, event)]).await?.first() {
            Some(Outcome::Purged { count }) => Ok(*count),
            Some(Outcome::Rejected(OperationError::Conflict)) => Err(Error::ChannelReplaced),
            _ => Ok(0),
        }
    }
}

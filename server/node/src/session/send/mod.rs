//! Everything between a caller's message and the outbox: checks, rules, routes and encoding.
//!
//! Queue messages are validated, encoded once and submitted together, and each gets its own result.
//!
//! A rejected message does not affect the others. A send waits only for outbox capacity and for its commit.

pub(crate) mod arrival;
mod delayed;
pub(super) mod idempotency;
pub(super) mod prepare;
pub(crate) mod producer;
pub mod publishing;
pub(super) mod relay;

use kubemq_broker::Kind;

use super::{Enqueue, Error, Gateway, Producer, Published, Session, Unavailable};
use crate::policy::access::Action;

/// The caller's operations that send messages to queues and routes.
#[derive(Clone, Copy)]
pub struct Sender<'a> {
    session: &'a Session,
}

impl Session {
    /// Returns the caller's operations that send messages to queues and routes.
    #[must_use]
    pub fn sender(&self) -> Sender<'_> {
        Sender { session: self }
    }
}

impl Sender<'_> {
    /// Stores one message in its queue.
    pub async fn send(self, message: Enqueue) -> Published {
        Published::only(self.send_all([message]).await)
    }

    /// Stores messages in their queues and returns one result for each, in order. They succeed or fail independently.
    pub async fn send_all(self, messages: impl IntoIterator<Item = Enqueue>) -> Vec<Published> {
        self.session.gateway.arrivals().wait_for_rules().await;
        let mut producer = Producer::new(self.session);
        producer.enqueue(messages);
        producer.commit().await
    }

    /// Checks that the node can store messages now.
    ///
    /// # Errors
    ///
    /// If there is no leader or no space, the disk hangs, or the node is out of service.
    pub fn can_store(self) -> Result<(), Error> {
        if self.session.gateway.replica().is_disk_stalled() {
            return Err(Unavailable::DiskStalled.into());
        }
        self.session.gateway.check_serving()?;
        if !self.session.gateway.replica().is_ready() {
            return Err(Unavailable::NotLeader.into());
        }
        self.session.gateway.no_space_error().map_or(Ok(()), Err)
    }

    /// Checks that the caller may write to the message's queue and to its dead-letter queue.
    pub(super) fn may_send(self, Enqueue { message, policy, .. }: &Enqueue) -> Result<(), Error> {
        let dead_letter_queue = policy.as_ref().map_or("", |policy| policy.dead_letter_queue.as_str());
        self.may_send_to(&message.client, &message.channel, dead_letter_queue)
    }

    /// Checks that `client` may write to `queue`, and to `dead_letter_queue` unless that name is empty.
    pub(super) fn may_send_to(self, client: &str, queue: &str, dead_letter_queue: &str) -> Result<(), Error> {
        self.session.check(client, Kind::Queue, queue, Action::Send)?;
        self.session.check_connection(client)?;
        self.session.record_send(client, Kind::Queue, queue);
        match dead_letter_queue {
            "" => Ok(()),
            dead_letters => self.session.check(client, Kind::Queue, dead_letters, Action::Send),
        }
    }
}

impl Gateway {
    /// Returns an error if the disks are known to be nearly full, or the index memory is. The remaining space is reserved
    /// for settlements, which free space.
    #[must_use]
    pub fn no_space_error(&self) -> Option<Error> {
        if self.replica().rejects_sends() { Some(Error::NoSpace) } else { self.full_index_error() }
    }

    /// Returns an error if the index has no memory for anything new, such as a subscriber's first offset. A full disk
    /// still takes offsets, so that its events can be read before they are deleted.
    #[must_use]
    pub fn full_index_error(&self) -> Option<Error> {
        self.replica().index_memory().is_full().then_some(Error::IndexFull)
    }
}

//! A client's authorization to read one queue, for protocols that check a request first and take messages later.

use std::sync::Arc;

use kubemq_broker::Kind;
use kubemq_runtime::Instant;

use super::Receiver;
use super::direct::DELIVERY_MARGIN;
use super::entry_reader::Buffers;
use crate::policy::access::Action;
use crate::session::{Error, Held, Session, Take};
use crate::status::traffic::{Side, TrafficRow};

/// Reads one queue for one client. The permission is checked when the consumer is created, and during every take.
pub struct Consumer {
    pub(in crate::session) session: Session,
    client: String,
    channel: String,
}

/// How much a consumer takes at once, and how long it waits.
#[derive(Clone, Copy, Debug)]
pub struct Fetch {
    /// The maximum number of messages.
    pub max: usize,
    /// The total size at which to stop, after at least one message.
    pub max_bytes: u64,
    /// The size of the largest message to take. Larger ones are left to other consumers.
    pub max_message_bytes: u64,
    /// When to return with fewer than `max` messages.
    pub deadline: Instant,
}

impl Receiver<'_> {
    /// Authorizes `client` to read the queue `channel`.
    ///
    /// # Errors
    ///
    /// If it may not read the queue.
    pub fn consumer(self, client: String, channel: String) -> Result<Consumer, Error> {
        self.session.check(&client, Kind::Queue, &channel, Action::Read)?;
        Ok(Consumer { session: self.session.clone(), client, channel })
    }
}

impl Consumer {
    /// Returns the session that the consumer belongs to.
    #[must_use]
    pub fn session(&self) -> &Session {
        &self.session
    }

    /// Returns the caller's identity, or else its client id.
    #[must_use]
    pub fn client(&self) -> &str {
        self.session.effective_client_id(&self.client)
    }

    /// Returns the client id of the request.
    #[must_use]
    pub fn client_id(&self) -> &str {
        &self.client
    }

    /// Returns the client id without copying it.
    #[must_use]
    pub fn into_client_id(self) -> String {
        self.client
    }

    /// Returns the name of the queue.
    #[must_use]
    pub fn channel(&self) -> &str {
        &self.channel
    }

    /// Returns a fetch of up to `max` messages until `until`, within the caller's deadline and response size limit.
    #[must_use]
    pub fn fetch(&self, max: usize, until: Instant) -> Fetch {
        let caller = &self.session.caller;
        Fetch {
            max,
            max_bytes: self.session.gateway.max_response_bytes(&caller.response_limit),
            max_message_bytes: caller.response_limit.max_message_bytes(),
            deadline: caller.deadline.limit_wait(until, DELIVERY_MARGIN),
        }
    }

    /// Takes messages like [`Receiver::take`]. Cancel safe.
    ///
    /// # Errors
    ///
    /// If the client may no longer read the queue, or this node cannot deliver messages. Nothing is taken then.
    pub async fn take(&self, fetch: Fetch) -> Result<Held, Error> {
        self.session.receiver().take_as(&self.client, self.take_for(fetch), Buffers::Separate).await
    }

    /// Like [`Consumer::take`], for messages that go straight to
    /// [`DeliveryBatch::encode`](crate::session::DeliveryBatch::encode). Until then they may keep the log's entries in
    /// memory.
    ///
    /// # Errors
    ///
    /// As [`Consumer::take`].
    pub async fn take_for_response(&self, fetch: Fetch) -> Result<Held, Error> {
        self.session.receiver().take_as(&self.client, self.take_for(fetch), Buffers::Shared).await
    }

    /// Takes, without waiting, later messages of the ordering keys of `held`, which are sequences that this consumer
    /// holds and has not begun to settle. The caller must process each key's messages in order. Cancel safe.
    ///
    /// # Errors
    ///
    /// As [`Consumer::take`].
    pub async fn take_successors(&self, fetch: Fetch, held: &[u64]) -> Result<Held, Error> {
        self.session.receiver().take_successors(&self.client, self.take_for(fetch), held).await
    }

    pub(super) fn take_for(&self, fetch: Fetch) -> Take {
        Take { channel: self.channel.clone(), fetch }
    }

    /// Applies the response size limit that this client recently hit on another connection, if any.
    pub fn restore_response_limit(&self) {
        self.session.gateway.restore_rejection(&self.session.caller.response_limit, self.client());
    }

    /// Reports, at most once a minute, that the queue has a message that is too large for this client.
    ///
    /// # Errors
    ///
    /// [`Error::ExceedsResponseLimit`].
    pub fn check_response_limit(&self) -> Result<(), Error> {
        self.session
            .gateway
            .oversized_message_error(&self.session.caller.response_limit, &self.channel)
            .map_or(Ok(()), Err)
    }

    /// Checks that an empty result would be true, for a request that the leader has not served.
    ///
    /// # Errors
    ///
    /// If the queue may have ready messages, or this node is not serving.
    pub fn check_nothing_ready(&self) -> Result<(), Error> {
        Ok(self.session.gateway.queue_reader().check_nothing_ready(&self.channel)?)
    }

    /// Returns the traffic counters of this client and queue.
    #[must_use]
    pub fn traffic(&self) -> Arc<TrafficRow> {
        self.session.gateway.traffic().row(Kind::Queue, Side::Receive, &self.channel, self.client())
    }
}

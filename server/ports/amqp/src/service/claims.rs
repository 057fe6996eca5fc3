//! What a connection holds in the replicated state, and how that is released however the connection ends.

use bytes::Bytes;
use kubemq_broker::Channel;
use kubemq_replica::catalog::RETRY_BACKOFF;
use kubemq_runtime::sync::{mpsc, oneshot};

use super::{Amqp, Removal};
use crate::documents::{Address, CONSUMERS, EXCLUSIVE_HOLDER, Holder, QueueDeclaration, StoredQueue, Unreadable};

/// The max number of claims that one commit releases.
const MAX_RELEASES: usize = 256;

/// A consumer, or an exclusive queue.
#[derive(Clone, Debug)]
pub(crate) struct Claimed {
    pub queue: Address,
    pub document: Bytes,
    pub holder: Holder,
    /// Whether the queue ends with its last consumer.
    pub auto_delete: bool,
    pub durable: bool,
}

impl Claimed {
    /// Describes an exclusive queue.
    pub(crate) fn exclusive(queue: Address, holder: Holder) -> Self {
        Self { queue, document: EXCLUSIVE_HOLDER.into(), holder, auto_delete: false, durable: false }
    }

    /// Describes a document of a queue that names a holder, for its removal once that holder's node is gone.
    pub(crate) fn of(queue: &Channel, document: &[u8], holder: Holder) -> Result<Self, Unreadable> {
        let QueueDeclaration { auto_delete, durable, .. } =
            StoredQueue::of(queue)?.map(|stored| stored.declaration).unwrap_or_default();
        let document = Bytes::copy_from_slice(document);

        Ok(Self { queue: Address::of(queue)?, document, holder, auto_delete, durable }.ended_by_broker())
    }

    /// A durable queue ends only with a consumer that its client has ended. Otherwise a restart would lose its messages.
    fn ended_by_broker(self) -> Self {
        Self { auto_delete: self.auto_delete && !self.durable, ..self }
    }

    /// Returns its removal. That requires the document, so it cannot affect a newer queue of the same name.
    pub(crate) fn removal(&self) -> Removal {
        let Self { queue, document, holder, auto_delete, .. } = self;
        let mut steps = vec![queue.require_document(document.clone(), holder.encode())];

        if document == EXCLUSIVE_HOLDER {
            steps.push(queue.delete());
        } else {
            steps.push(queue.remove([document.clone()]));
            if *auto_delete {
                steps.extend([queue.require_none(CONSUMERS), queue.delete()]);
            }
        }
        Removal { channel: queue.clone(), steps }
    }
}

/// Releases what it has claimed when it is dropped. Create it before the commit, whose outcome may be unknown.
pub(crate) struct Claim {
    claimed: Option<Claimed>,
    releases: mpsc::UnboundedSender<Release>,
}

pub(super) struct Release {
    claimed: Claimed,
    /// Dropped after the commit.
    _done: Option<oneshot::Sender<()>>,
}

impl Claim {
    /// Releases claims, and waits for the commit however long that takes.
    pub(crate) async fn release_all(claims: impl IntoIterator<Item = Self>) {
        // Releases are committed in order, so it is enough to wait for the last.
        let mut last = None;
        for mut claim in claims {
            let (done, released) = oneshot::channel();
            claim.send(Some(done));
            last = Some(released);
        }

        if let Some(released) = last {
            released.await.ok();
        }
    }

    /// Records that the broker ends the claim, and not its client.
    pub(crate) fn mark_ended_by_broker(&mut self) {
        self.claimed = self.claimed.take().map(Claimed::ended_by_broker);
    }

    /// Drops a claim whose document is known not to exist.
    pub(crate) fn forget(mut self) {
        self.claimed = None;
    }

    fn send(&mut self, done: Option<oneshot::Sender<()>>) {
        if let Some(claimed) = self.claimed.take() {
            // If the node has stopped, its registration ends, and the claim with it.
            self.releases.send(Release { claimed, _done: done }).ok();
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.mark_ended_by_broker();
        self.send(None);
    }
}

impl Amqp {
    pub(crate) fn claim(&self, claimed: Claimed) -> Claim {
        Claim { claimed: Some(claimed), releases: self.0.releases.clone() }
    }

    /// Commits the releases of this node's claims, and retries them until the node stops.
    pub(super) async fn release_claims(self, mut released: mpsc::UnboundedReceiver<Release>) {
        let mut batch = Vec::new();
        while released.recv_many(&mut batch, MAX_RELEASES).await > 0 {
            while let Err(error) = self.remove(batch.iter().map(|it| it.claimed.removal()).collect()).await {
                tracing::debug!(%error, "could not remove AMQP consumers or exclusive queues; will retry");
                self.clock().sleep(RETRY_BACKOFF).await;
            }
            batch.clear();
        }
    }
}

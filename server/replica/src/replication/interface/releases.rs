//! When the messages that a node held are back in their channels, so that its successor cannot overtake them.

use std::time::Duration;

use kubemq_runtime::Clock;
use kubemq_runtime::sync::SyncArc;

use crate::dispatch::SharedState;
use crate::links::Links;
use crate::links::request::Transport as _;
use crate::links::requests::Flush;
use crate::replication::leadership::Leadership;

/// A node that has responded to no ping for this long may be frozen or cut off.
const SILENCE_THRESHOLD: Duration = Duration::from_secs(1);

/// Tells whether the leader has got back the messages that a node held.
#[derive(Clone)]
pub struct Releases {
    node: u64,
    links: Links,
    shared_state: SharedState,
    leadership: SyncArc<Leadership>,
    clock: Clock,
}

impl Releases {
    pub(in crate::replication) fn new(
        node: u64,
        links: Links,
        shared_state: SharedState,
        leadership: SyncArc<Leadership>,
        clock: Clock,
    ) -> Self {
        Self { node, links, shared_state, leadership, clock }
    }

    /// On the leader: returns whether `node` is silent, and still holds messages or can be assigned some. That ends soon
    /// after its link times out. A node that responds releases its messages itself.
    #[must_use]
    pub fn is_silent_holder(&self, node: u64) -> bool {
        if node == self.node {
            return false;
        }

        if self.links.is_served(node) {
            !self.links.received_within(node, self.links.stretch(SILENCE_THRESHOLD))
        } else {
            self.shared_state.failover().has_in_flight(node)
        }
    }

    /// Waits until the leader knows of the messages that this node has released. Returns false if that is not certain.
    pub async fn flush(&self) -> bool {
        let Some(link) = self.leadership.link_to_leader() else { return self.leadership.is_leader() };

        // Messages that were in transit to a closed poll arrive before the first response, and are only then released.
        let flushing = async { link.call(Flush).await.is_ok() && link.call(Flush).await.is_ok() };
        self.clock.timeout(self.links.stretch(2 * SILENCE_THRESHOLD), flushing).await.unwrap_or(false)
    }
}

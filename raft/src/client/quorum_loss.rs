//! Keeps a leader that has lost its quorum from blocking the election of another one.
//!
//! Every heartbeat and entry renews a follower's promise not to vote. With five voters, the only follower that a leader
//! still reaches may be the one that the others need for a majority. So such a leader sends only probes, which renew
//! nothing, until a quorum responds again.
//!
//! openraft's `quorum_loss_probe_interval` alternates silence and heartbeats on a timer instead. A returning follower
//! would wait for the silence to end, and a winner that takes long to save its vote would start with it.

use super::ClientContext;
use crate::error::PeerError;
use crate::network::{Call, Peer, frame};

impl ClientContext {
    /// Fails if this leader must send nothing that renews a promise.
    pub(super) fn check_quorum(&self) -> Result<(), PeerError> {
        let period = self.options.max_lease();
        if self.contact.reached_quorum_within(period, self.clock.now()) || self.elections.won_within(period) {
            return Ok(());
        }

        Err(PeerError::Unreachable("this leader does not reach a majority of the voters".to_owned()))
    }

    /// Like [`Self::check_quorum`], but first probes `peer`, whose response may complete the quorum.
    pub(super) async fn regain_quorum(&self, peer: &Peer) -> Result<(), PeerError> {
        if self.check_quorum().is_ok() {
            return Ok(());
        }

        // Every release responds to this call, and it changes nothing.
        self.peers.call(peer, Call::ReadIndex, frame::encode_read_index(), self.options.call_timeout()).await?;
        self.contact.record_reached(peer.id, self.clock.now());

        self.check_quorum()
    }
}

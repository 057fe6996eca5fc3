//! Carries openraft's heartbeats, as unary calls that never wait behind entries. Each one requests a lease that fits the
//! measured round trips to its member.

use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kubemq_runtime::OnFailure;
use kubemq_runtime::task::Task;
use openraft::AsyncRuntime;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};

use super::ClientContext;
use crate::core::Engine;
use crate::elections::contact::SentAt;
use crate::error::PeerError;
use crate::leader_check::Mismatch;
use crate::network::heartbeat::{self, HeartbeatResponse};
use crate::network::{Call, Peer};
use crate::types::{self, LogId, Types, Vote};

type Request<R> = AppendEntriesRequest<Types<R>>;

/// Returns a request without entries or a commit index.
pub(super) fn empty_request<R: AsyncRuntime>(vote: Vote, prev_log_id: Option<LogId>) -> Request<R> {
    Request::<R> { vote, prev_log_id, entries: Vec::new(), leader_commit: None }
}

impl ClientContext {
    /// Tells the members of each election that this node wins. openraft sends nothing until it has saved the result,
    /// and on a slow disk they would start the next election meanwhile. Never completes.
    pub(crate) async fn announce_wins<R: AsyncRuntime>(self: Arc<Self>, engine: Arc<dyn Engine>) {
        loop {
            let changed = self.elections.changed();
            let Some(vote) = self.elections.unsaved_win() else {
                changed.await;
                continue;
            };

            for (id, member) in engine.status().members().filter(|(id, _)| *id != self.options.node) {
                let peer = Peer { id, address: member.address.as_str().into() };
                drop(self.spawn_heartbeat::<R>(peer, empty_request(vote, None)));
            }
            self.clock.sleep(self.options.heartbeat_interval).await;
        }
    }

    /// Sends a heartbeat, and again at every interval until one of the calls ends. openraft sends no other heartbeat
    /// meanwhile, so a single stalled connection would cost the lease.
    pub(super) async fn repeat_heartbeat<R: AsyncRuntime>(
        self: &Arc<Self>,
        peer: &Peer,
        request: Request<R>,
    ) -> Result<AppendResult<Types<R>>, PeerError> {
        let mut calls = FuturesUnordered::new();
        while self.elections.vote() == request.vote {
            calls.push(self.spawn_heartbeat(peer.clone(), request.clone()));
            if let Ok(Some(Ok(result))) = self.clock.timeout(self.options.heartbeat_interval, calls.next()).await {
                return result;
            }
        }

        Err(PeerError::Rejected("this node is no longer the leader".to_owned()))
    }

    /// Sends a heartbeat in a task of its own, so that a late response still renews the lease.
    fn spawn_heartbeat<R: AsyncRuntime>(
        self: &Arc<Self>,
        peer: Peer,
        request: Request<R>,
    ) -> Task<Result<AppendResult<Types<R>>, PeerError>> {
        let term = request.vote.leader_id.term;
        self.round_trips.lock().decay(term, self.clock.now(), self.options.heartbeat_interval);

        let longest_lease = self.round_trips.lock().longest_lease(&self.options);
        self.elections.set_lease(longest_lease);

        let context = Arc::clone(self);
        self.tasks.spawn("raft-heartbeat", OnFailure::Log, async move { context.send_heartbeat(&peer, request).await })
    }

    /// Sends one heartbeat. The peer must have acknowledged the entry that it names.
    async fn send_heartbeat<R: AsyncRuntime>(
        &self,
        peer: &Peer,
        request: Request<R>,
    ) -> Result<AppendResult<Types<R>>, PeerError> {
        let matched = request.prev_log_id;
        match self.exchange_heartbeat(peer, request).await? {
            HeartbeatResponse::Leased(_) => Ok(Ok(matched)),
            HeartbeatResponse::Rejected(AppendError::HigherVote(vote)) => {
                Ok(Err(AppendError::HigherVote(types::vote_to_adopt(vote, self.options.node))))
            }
            // openraft assumes that this never happens.
            HeartbeatResponse::Rejected(AppendError::Conflict { .. }) => {
                Err(PeerError::Rejected(Mismatch::LostEntries.to_string()))
            }
        }
    }

    /// Makes the call, and records what its outcome means for the lease.
    pub(super) async fn exchange_heartbeat<R: AsyncRuntime>(
        &self,
        peer: &Peer,
        request: Request<R>,
    ) -> Result<HeartbeatResponse<R>, PeerError> {
        self.regain_quorum(peer).await?;

        let sent = SentAt { term: request.vote.leader_id.term, at: self.clock.now() };
        let lease = self.round_trips.lock().lease(peer.id, &self.options);
        let request = heartbeat::encode_request(request, lease);

        let reply = self.peers.call(peer, Call::Heartbeat, request, self.options.call_timeout()).await;
        let now = self.clock.now();
        if matches!(reply, Err(PeerError::Gone(_) | PeerError::Network(_) | PeerError::Rejected(_))) {
            self.contact.revoke_lease(peer.id, now);
        }

        let response = heartbeat::decode_response::<R>(reply?)?;
        let HeartbeatResponse::Leased(report) = &response else { return Ok(response) };

        self.contact.record_report(peer.id, report.log_ends(), report.is_receiving.then_some(now));
        self.admission.record(peer.id, report.disk);
        self.contact.record_response(peer.id, sent, lease);
        self.contact.record_reached(peer.id, now);
        self.round_trips.lock().record(peer.id, sent.at, now);
        Ok(response)
    }
}

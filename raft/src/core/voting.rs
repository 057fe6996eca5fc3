//! Responds to candidates and to leader transfers. The promises are checked in [`crate::election_state`].

use kubemq_storage as storage;
use openraft::AsyncRuntime;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, VoteRequest, VoteResponse};

use super::{Core, rejected, stopped};
use crate::error::{Error, PeerError};
use crate::network::{Frame, frame};
use crate::types::{self, LeaderId, LogId, Types, Vote};

impl<R: AsyncRuntime> Core<R> {
    /// Tells a node whether it would get this node's vote. This changes nothing, and never waits for the disk.
    pub(super) fn handle_pre_vote(&self, request: Frame) -> Result<Frame, PeerError> {
        let request = self.vote_request(request)?;
        let last = self.last_id();
        let is_ahead = request.last_log_id > last;
        let is_granted = request.last_log_id >= last
            && !self.is_confirmed(&self.metrics.borrow_watched())
            && self.elections.grants_pre_vote(request.vote, is_ahead, self.options.election_timeout_min);
        Ok(frame::encode_vote_response::<R>(&VoteResponse::new(self.elections.vote(), last, is_granted)))
    }

    pub(super) async fn handle_vote(&self, request: Frame) -> Result<Frame, PeerError> {
        let mut request = self.vote_request(request)?;
        let is_transfer = request.leadership_transfer_from.is_some();
        let keeps_leading = !is_transfer && self.is_confirmed(&self.metrics.borrow_watched());
        let deciding = if keeps_leading { None } else { self.elections.begin_vote(request.vote, is_transfer).await };
        let Some(_deciding) = deciding else {
            let rejection = VoteResponse::new(self.elections.vote(), self.last_id(), false);
            return Ok(frame::encode_vote_response::<R>(&rejection));
        };
        // This makes openraft ignore its own lease, which never expires.
        request.leadership_transfer_from = self.vote().await.ok();
        let response = self.raft.vote(request).await.map_err(|error| rejected(&error.unwrap_fatal()))?;
        Ok(frame::encode_vote_response(&response))
    }

    pub(super) async fn handle_transfer(&self, request: Frame) -> Result<Frame, PeerError> {
        self.check_eligible(self.machine.shared.log.state().last)?;
        let request = frame::decode_transfer::<R>(request)?;
        self.elections.on_transfer(*request.from_leader());
        // The successor first waits until it has flushed the leader's last entry.
        let response = self.clock.timeout(self.options.disk_call_timeout(), self.raft.handle_transfer_leader(request));
        Ok(frame::encode_transfer_response(&response.await?.map_err(|fatal| rejected(&fatal))?))
    }

    /// Makes openraft accept a higher vote that no candidate has requested. A leader steps down.
    pub(super) async fn adopt(&self, vote: Vote) -> Result<(), Error> {
        self.elections.observe(vote);
        let adopted = if vote.committed {
            let request = AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
            self.raft.append_entries(request).await.map(drop)
        } else {
            let longest = LogId { leader_id: LeaderId { term: u64::MAX, node_id: u64::MAX }, index: u64::MAX };
            let mut request = VoteRequest::new(vote, Some(longest));
            request.leadership_transfer_from = Some(self.vote().await?);
            self.raft.vote(request).await.map(drop)
        };
        adopted.map_err(|error| stopped(&error.unwrap_fatal()))
    }

    /// Returns the id of this node's last entry.
    pub(super) fn last_id(&self) -> Option<LogId> {
        self.machine.shared.log.state().last.map(types::raft_id)
    }

    /// Decodes a request for a vote, and rejects it if the candidate must not become the leader.
    fn vote_request(&self, request: Frame) -> Result<VoteRequest<Types<R>>, PeerError> {
        self.check_running()?;
        let request = frame::decode_vote::<R>(request)?;
        let last = request.last_log_id.as_ref().map(types::stored_id);
        self.check_eligible(last)?;
        self.machine.shared.leaders.check_candidate(request.vote.leader_id.node_id, last)?;
        Ok(request)
    }

    /// Rejects an election or leader transfer if a node whose log ends with `last` is not eligible to lead.
    fn check_eligible(&self, last: Option<storage::LogId>) -> Result<(), PeerError> {
        let rejected =
            || PeerError::Rejected("this node is abstaining, or the candidate's log is incomplete".to_owned());
        self.candidacy.is_eligible(last).then_some(()).ok_or_else(rejected)
    }
}

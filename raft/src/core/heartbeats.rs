//! Responds to heartbeats. openraft handles no request while it saves a vote, truncates the log or waits for the state
//! machine, so the response does not wait for it.

use std::sync::Arc;

use kubemq_runtime::OnFailure;
use openraft::AsyncRuntime;
use openraft::raft::{AppendEntriesRequest, AppendError};

use super::{Core, check_history, electing};
use crate::elections::election_state::NotAccepted;
use crate::error::PeerError;
use crate::leader_check::Mismatch;
use crate::network::heartbeat::{self, DiskReport, FollowerReport};
use crate::network::{PeerFrame, frame};
use crate::types::{self, Types};

impl<R: AsyncRuntime> Core<R> {
    /// Responds to a heartbeat at once, and passes it on to openraft afterwards.
    pub(super) fn handle_heartbeat(&self, request: PeerFrame) -> Result<PeerFrame, PeerError> {
        self.check_running()?;
        let (request, lease) = heartbeat::decode_request::<R>(request)?;
        check_history(&self.machine.shared, &request)?;
        match self.elections.accept_leader(request.vote, Some(lease)) {
            Ok(()) => {}
            Err(NotAccepted::Electing) => return Err(electing()),
            Err(NotAccepted::Deposed(vote)) => {
                return Ok(frame::encode_append_response::<R>(&Err(AppendError::HigherVote(vote))));
            }
        }
        self.forward_heartbeat(request);

        let shared = &self.machine.shared;
        let log = shared.log.state();
        let disk = DiskReport { capacity: shared.log.send_capacity(), is_full: shared.is_disk_full() };
        Ok(heartbeat::encode_report(&FollowerReport {
            is_receiving: self.append_streams.are_open(),
            last: log.last.map(types::raft_id),
            committed: log.committed.map(types::raft_id),
            disk,
        }))
    }

    /// Tells openraft of the leader and its commit index, unless the previous heartbeat still waits for the disk.
    fn forward_heartbeat(&self, request: AppendEntriesRequest<Types<R>>) {
        let Ok(permit) = Arc::clone(&self.heartbeat_permit).try_acquire_owned() else { return };
        let raft = self.raft.clone();
        let shared = Arc::clone(&self.machine.shared);
        let candidacy = self.candidacy.clone();
        self.machine.shared.runtime.tasks.spawn("raft-heartbeat", OnFailure::Log, async move {
            let leader = request.vote.leader_id.node_id;
            // A heartbeat names the last entry that this node has acknowledged to that leader.
            if matches!(raft.append_entries(request).await, Ok(Err(AppendError::Conflict { .. }))) {
                candidacy.withdraw();
                shared.leaders.reject(leader, Mismatch::LostEntries);
            }
            drop(permit);
        });
    }
}

/// Counts the replication streams that this node is receiving.
#[derive(Default)]
pub(super) struct AppendStreams(Arc<()>);

impl AppendStreams {
    /// Returns a token that the stream must hold until it ends.
    pub(super) fn register(&self) -> Arc<()> {
        Arc::clone(&self.0)
    }

    fn are_open(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}

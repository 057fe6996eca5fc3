//! The wire encoding of heartbeats.

use std::time::Duration;

use kubemq_storage::log::SendCapacity;
use openraft::AsyncRuntime;
use openraft::raft::{AppendEntriesRequest, AppendError};

use super::PeerFrame;
use super::frame::{self, Kind, Reader, Writer};
use crate::types::{self, LogId, Malformed, Types};

/// How much a member's disk can take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DiskReport {
    pub(crate) capacity: SendCapacity,
    /// Whether it rejects entries for lack of space.
    pub(crate) is_full: bool,
}

/// What a follower tells the leader when it grants a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FollowerReport {
    /// Whether it has an open replication stream.
    pub(crate) is_receiving: bool,
    /// Its last entry.
    pub(crate) last: Option<LogId>,
    /// The last entry that it knows to be committed.
    pub(crate) committed: Option<LogId>,
    pub(crate) disk: DiskReport,
}

impl FollowerReport {
    /// Returns the entries at which the follower's log may stop matching the leader's, the later one first.
    pub(crate) fn log_ends(&self) -> [Option<kubemq_storage::LogId>; 2] {
        [self.last, self.committed].map(|id| id.as_ref().map(types::stored_id))
    }
}

/// The response to a heartbeat.
pub(crate) enum HeartbeatResponse<R: AsyncRuntime> {
    /// The follower granted the lease that the heartbeat named.
    Leased(FollowerReport),
    /// The follower rejected the heartbeat.
    Rejected(AppendError<Types<R>>),
}

pub(crate) fn encode_request<R: AsyncRuntime>(request: AppendEntriesRequest<Types<R>>, lease: Duration) -> PeerFrame {
    let mut writer = Writer::new(Kind::Heartbeat);
    writer.vote(&request.vote).id(request.prev_log_id.as_ref()).id(request.leader_commit.as_ref());
    writer.u64(u64::try_from(lease.as_nanos()).unwrap_or(u64::MAX));
    // This flag asks for the disk report.
    writer.u8(1);
    writer.finish()
}

/// Returns the request, and the lease that it asks for.
pub(crate) fn decode_request<R: AsyncRuntime>(
    frame: PeerFrame,
) -> Result<(AppendEntriesRequest<Types<R>>, Duration), Malformed> {
    let mut reader = Reader::expect_kind(frame, Kind::Heartbeat)?;
    let vote = reader.vote()?;
    let prev_log_id = reader.id()?;
    let leader_commit = reader.id()?;
    let lease = Duration::from_nanos(reader.u64()?);
    reader.flag()?;
    reader.end()?;

    Ok((AppendEntriesRequest { vote, prev_log_id, entries: Vec::new(), leader_commit }, lease))
}

pub(crate) fn encode_report(report: &FollowerReport) -> PeerFrame {
    let DiskReport { capacity, is_full } = report.disk;

    let mut writer = Writer::new(Kind::FollowerReport);
    writer.u8(u8::from(report.is_receiving)).id(report.last.as_ref()).id(report.committed.as_ref());
    writer.u64(capacity.bytes).u64(capacity.next_index).u8(u8::from(is_full));
    writer.finish()
}

pub(crate) fn decode_report(frame: PeerFrame) -> Result<FollowerReport, Malformed> {
    let mut reader = Reader::expect_kind(frame, Kind::FollowerReport)?;
    let is_receiving = reader.flag()?;
    let last = reader.id()?;
    let committed = reader.id()?;
    let capacity = SendCapacity { bytes: reader.u64()?, next_index: reader.u64()? };
    let disk = DiskReport { capacity, is_full: reader.flag()? };
    reader.end()?;

    Ok(FollowerReport { is_receiving, last, committed, disk })
}

pub(crate) fn decode_response<R: AsyncRuntime>(frame: PeerFrame) -> Result<HeartbeatResponse<R>, Malformed> {
    match decode_report(frame.clone()) {
        Ok(report) => Ok(HeartbeatResponse::Leased(report)),
        Err(Malformed) => {
            frame::decode_append_response::<R>(frame)?.err().map(HeartbeatResponse::Rejected).ok_or(Malformed)
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft::impls::TokioRuntime as R;

    use super::*;
    use crate::types::{LeaderId, Vote};

    #[test]
    fn a_heartbeat_and_its_report_round_trip() {
        let id = Some(LogId { leader_id: LeaderId { term: 3, node_id: 2 }, index: 7 });
        let request = AppendEntriesRequest::<Types<R>> {
            vote: Vote::new_committed(3, 2),
            prev_log_id: id,
            entries: Vec::new(),
            leader_commit: None,
        };
        let lease = Duration::from_micros(1_200_300);
        let (read, read_lease) = decode_request::<R>(encode_request(request.clone(), lease)).unwrap();
        assert_eq!((read.vote, read.prev_log_id, read.leader_commit, read_lease), (request.vote, id, None, lease));

        let disk = DiskReport { capacity: SendCapacity { bytes: 9, next_index: 8 }, is_full: true };
        let report = FollowerReport { is_receiving: true, last: id, committed: None, disk };
        assert_eq!(decode_report(encode_report(&report)), Ok(report));
    }
}

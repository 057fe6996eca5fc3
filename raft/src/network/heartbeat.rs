//! The wire encoding of heartbeats. Before [`PROTOCOL`], a heartbeat is an append request without entries.

use std::time::Duration;

use kubemq_storage::log::SendCapacity;
use openraft::AsyncRuntime;
use openraft::raft::{AppendEntriesRequest, AppendResult};

use super::PeerFrame;
use super::frame::{self, Kind, Reader, Writer};
use crate::types::{self, LogId, Malformed, Types};

/// The protocol version from which a heartbeat names its lease, and its response is a [`FollowerReport`].
pub(crate) const PROTOCOL: u32 = 5;
/// The protocol version from which a heartbeat also asks for a [`DiskReport`].
pub(crate) const DISK_PROTOCOL: u32 = 8;

/// What a heartbeat asks of a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaseRequest {
    pub(crate) lease: Duration,
    pub(crate) wants_disk_report: bool,
}

/// How much a member's disk can take. The default stands for a member that does not say.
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
    pub(crate) disk: Option<DiskReport>,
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
    /// The heartbeat named no lease, or the follower rejected it.
    Plain(AppendResult<Types<R>>),
}

pub(crate) fn encode_request<R: AsyncRuntime>(
    request: AppendEntriesRequest<Types<R>>,
    lease: Option<LeaseRequest>,
) -> PeerFrame {
    let Some(LeaseRequest { lease, wants_disk_report }) = lease else { return frame::encode_append(request) };
    let mut writer = Writer::new(Kind::Heartbeat);
    writer.vote(&request.vote).id(request.prev_log_id.as_ref()).id(request.leader_commit.as_ref());
    writer.u64(u64::try_from(lease.as_nanos()).unwrap_or(u64::MAX));
    if wants_disk_report {
        writer.u8(1);
    }
    writer.finish()
}

pub(crate) fn decode_request<R: AsyncRuntime>(
    frame: PeerFrame,
) -> Result<(AppendEntriesRequest<Types<R>>, Option<LeaseRequest>), Malformed> {
    let Ok(mut reader) = Reader::expect_kind(frame.clone(), Kind::Heartbeat) else {
        let request = frame::decode_append::<R>(frame)?;
        return if request.entries.is_empty() { Ok((request, None)) } else { Err(Malformed) };
    };
    let vote = reader.vote()?;
    let prev_log_id = reader.id()?;
    let leader_commit = reader.id()?;
    let lease = Duration::from_nanos(reader.u64()?);
    let wants_disk_report = !reader.head.is_empty() && reader.flag()?;
    reader.end()?;

    let request = AppendEntriesRequest { vote, prev_log_id, entries: Vec::new(), leader_commit };
    Ok((request, Some(LeaseRequest { lease, wants_disk_report })))
}

pub(crate) fn encode_report(report: &FollowerReport) -> PeerFrame {
    let mut writer = Writer::new(Kind::FollowerReport);
    writer.u8(u8::from(report.is_receiving)).id(report.last.as_ref()).id(report.committed.as_ref());
    if let Some(DiskReport { capacity, is_full }) = report.disk {
        writer.u64(capacity.bytes).u64(capacity.next_index).u8(u8::from(is_full));
    }
    writer.finish()
}

pub(crate) fn decode_report(frame: PeerFrame) -> Result<FollowerReport, Malformed> {
    let mut reader = Reader::expect_kind(frame, Kind::FollowerReport)?;
    let mut report =
        FollowerReport { is_receiving: reader.flag()?, last: reader.id()?, committed: reader.id()?, disk: None };
    if !reader.head.is_empty() {
        let capacity = SendCapacity { bytes: reader.u64()?, next_index: reader.u64()? };
        report.disk = Some(DiskReport { capacity, is_full: reader.flag()? });
    }

    reader.end()?;
    Ok(report)
}

pub(crate) fn decode_response<R: AsyncRuntime>(frame: PeerFrame) -> Result<HeartbeatResponse<R>, Malformed> {
    match decode_report(frame.clone()) {
        Ok(report) => Ok(HeartbeatResponse::Leased(report)),
        Err(Malformed) => frame::decode_append_response::<R>(frame).map(HeartbeatResponse::Plain),
    }
}

#[cfg(test)]
mod tests {
    use openraft::impls::TokioRuntime as R;

    use super::*;
    use crate::types::{LeaderId, Vote};

    #[test]
    fn a_heartbeat_without_a_lease_has_the_form_that_older_nodes_read() {
        let id = Some(LogId { leader_id: LeaderId { term: 3, node_id: 2 }, index: 7 });
        let request = AppendEntriesRequest::<Types<R>> {
            vote: Vote::new_committed(3, 2),
            prev_log_id: id,
            entries: Vec::new(),
            leader_commit: None,
        };
        assert_eq!(encode_request(request.clone(), None), frame::encode_append(request.clone()));
        let asking = |wants_disk_report| LeaseRequest { lease: Duration::from_micros(1_200_300), wants_disk_report };
        for lease in [None, Some(asking(false)), Some(asking(true))] {
            let (read, read_lease) = decode_request::<R>(encode_request(request.clone(), lease)).unwrap();
            assert_eq!((read.vote, read.prev_log_id, read.leader_commit, read_lease), (request.vote, id, None, lease));
        }
        for disk in [None, Some(DiskReport { capacity: SendCapacity { bytes: 9, next_index: 8 }, is_full: true })] {
            let report = FollowerReport { is_receiving: true, last: id, committed: None, disk };
            assert_eq!(decode_report(encode_report(&report)), Ok(report));
        }
    }
}

//! The wire encoding of openraft's messages: a head of fixed-width fields, followed by the entries' parts unchanged.
//!
//! There is no serde step per hop: the receiver verifies each part once and keeps slices of the received buffer.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kubemq_storage::{self as storage, EntryKind, Parts};
use openraft::AsyncRuntime;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};

use super::PeerFrame;
use crate::entry_format;
use crate::types::{self, LogId, Malformed, Types, Vote};

const VERSION: u8 = 1;

/// The kind of a frame. The numbers are part of the wire format.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(crate) enum Kind {
    Append = 1,
    AppendResponse = 2,
    Vote = 3,
    VoteResponse = 4,
    Transfer = 5,
    TransferResponse = 6,
    ReadIndex = 7,
    ReadIndexResponse = 8,
    SnapshotBegin = 9,
    SnapshotState = 10,
    SnapshotMissing = 12,
    SnapshotBodies = 13,
    SnapshotEnd = 14,
    SnapshotKeepalive = 15,
    /// The ranges that a snapshot references, with their sizes, in log order throughout the transfer.
    SnapshotReferenced = 32,
    Heartbeat = 16,
    FollowerReport = 17,
}

pub(crate) struct Writer(BytesMut);

impl Writer {
    pub(crate) fn new(kind: Kind) -> Self {
        let mut bytes = BytesMut::with_capacity(128);
        bytes.put_u8(VERSION);
        bytes.put_u8(kind as u8);
        Self(bytes)
    }

    pub(crate) fn u8(&mut self, value: u8) -> &mut Self {
        self.0.put_u8(value);
        self
    }

    pub(crate) fn u16(&mut self, value: u16) -> &mut Self {
        self.0.put_u16_le(value);
        self
    }

    pub(crate) fn u32(&mut self, value: u32) -> &mut Self {
        self.0.put_u32_le(value);
        self
    }

    pub(crate) fn u64(&mut self, value: u64) -> &mut Self {
        self.0.put_u64_le(value);
        self
    }

    pub(crate) fn bytes(&mut self, value: &[u8]) -> &mut Self {
        types::put_bytes(&mut self.0, value);
        self
    }

    pub(crate) fn vote(&mut self, vote: &Vote) -> &mut Self {
        self.u64(vote.leader_id.term).u64(vote.leader_id.node_id).u8(u8::from(vote.committed))
    }

    pub(crate) fn id(&mut self, id: Option<&LogId>) -> &mut Self {
        match id {
            None => self.u8(0),
            Some(id) => self.u8(1).u64(id.leader_id.term).u64(id.leader_id.node_id).u64(id.index),
        }
    }

    pub(crate) fn finish(&mut self) -> PeerFrame {
        self.finish_with_bodies(Vec::new())
    }

    pub(crate) fn finish_with_bodies(&mut self, bodies: Vec<Bytes>) -> PeerFrame {
        PeerFrame { head: std::mem::take(&mut self.0).freeze(), bodies }
    }
}

pub(crate) struct Reader {
    pub(crate) head: Bytes,
    pub(crate) bodies: std::vec::IntoIter<Bytes>,
}

impl Reader {
    /// Decodes the version and kind of `frame` and checks that the kind is `kind`.
    pub(crate) fn expect_kind(frame: PeerFrame, kind: Kind) -> Result<Self, Malformed> {
        let (found, reader) = Self::any_kind(frame)?;
        if found == kind as u8 { Ok(reader) } else { Err(Malformed) }
    }

    /// Decodes the version and kind of `frame`.
    pub(crate) fn any_kind(frame: PeerFrame) -> Result<(u8, Self), Malformed> {
        let mut head = frame.head;
        if head.try_get_u8()? != VERSION {
            return Err(Malformed);
        }
        let kind = head.try_get_u8()?;
        Ok((kind, Self { head, bodies: frame.bodies.into_iter() }))
    }

    pub(crate) fn u8(&mut self) -> Result<u8, Malformed> {
        Ok(self.head.try_get_u8()?)
    }

    pub(crate) fn u16(&mut self) -> Result<u16, Malformed> {
        Ok(self.head.try_get_u16_le()?)
    }

    pub(crate) fn u32(&mut self) -> Result<u32, Malformed> {
        Ok(self.head.try_get_u32_le()?)
    }

    pub(crate) fn u64(&mut self) -> Result<u64, Malformed> {
        Ok(self.head.try_get_u64_le()?)
    }

    pub(crate) fn bytes(&mut self) -> Result<Bytes, Malformed> {
        types::get_bytes(&mut self.head)
    }

    pub(crate) fn flag(&mut self) -> Result<bool, Malformed> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(Malformed),
        }
    }

    pub(crate) fn vote(&mut self) -> Result<Vote, Malformed> {
        let vote = storage::Vote { term: self.u64()?, node: self.u64()?, committed: self.flag()? };
        Ok(types::raft_vote(vote))
    }

    pub(crate) fn id(&mut self) -> Result<Option<LogId>, Malformed> {
        if !self.flag()? {
            return Ok(None);
        }
        let id = storage::LogId { term: self.u64()?, node: self.u64()?, index: self.u64()? };
        Ok(Some(types::raft_id(id)))
    }

    pub(crate) fn body(&mut self) -> Result<Bytes, Malformed> {
        self.bodies.next().ok_or(Malformed)
    }

    /// Checks that the whole frame was consumed.
    pub(crate) fn end(mut self) -> Result<(), Malformed> {
        if self.head.is_empty() && self.bodies.next().is_none() { Ok(()) } else { Err(Malformed) }
    }
}

fn kind_number(kind: EntryKind) -> u8 {
    match kind {
        EntryKind::Blank => 0,
        EntryKind::Normal => 1,
        EntryKind::Membership => 2,
    }
}

pub(crate) fn encode_append<R: AsyncRuntime>(request: AppendEntriesRequest<Types<R>>) -> PeerFrame {
    let mut writer = Writer::new(Kind::Append);
    writer.vote(&request.vote).id(request.prev_log_id.as_ref()).id(request.leader_commit.as_ref());
    writer.u32(types::length(request.entries.len()));
    let mut bodies = Vec::with_capacity(request.entries.len());
    for entry in request.entries {
        let entry = entry_format::stored_entry(entry);
        writer.u64(entry.id.term).u64(entry.id.node).u64(entry.id.index).u64(entry.time).u8(kind_number(entry.kind));
        bodies.push(entry.parts.as_bytes().clone());
    }
    writer.finish_with_bodies(bodies)
}

pub(crate) fn decode_append<R: AsyncRuntime>(frame: PeerFrame) -> Result<AppendEntriesRequest<Types<R>>, Malformed> {
    let mut reader = Reader::expect_kind(frame, Kind::Append)?;
    let vote = reader.vote()?;
    let prev_log_id = reader.id()?;
    let leader_commit = reader.id()?;
    let count = reader.u32()?;
    if usize::try_from(count).map_err(|_| Malformed)? != reader.bodies.len() {
        return Err(Malformed);
    }
    let mut entries = Vec::with_capacity(reader.bodies.len());
    for _ in 0..count {
        let id = storage::LogId { term: reader.u64()?, node: reader.u64()?, index: reader.u64()? };
        let time = reader.u64()?;
        let kind = match reader.u8()? {
            0 => EntryKind::Blank,
            1 => EntryKind::Normal,
            2 => EntryKind::Membership,
            _ => return Err(Malformed),
        };
        let parts = Parts::decode(reader.body()?).map_err(|_| Malformed)?;
        entries.push(entry_format::raft_entry(storage::Entry { id, time, kind, parts })?);
    }
    reader.end()?;
    Ok(AppendEntriesRequest { vote, prev_log_id, entries, leader_commit })
}

pub(crate) fn encode_append_response<R: AsyncRuntime>(result: &AppendResult<Types<R>>) -> PeerFrame {
    let mut writer = Writer::new(Kind::AppendResponse);
    match result {
        Ok(upto) => writer.u8(0).id(upto.as_ref()),
        Err(AppendError::Conflict { log_id, .. }) => writer.u8(1).id(Some(log_id)),
        Err(AppendError::HigherVote(vote)) => writer.u8(2).vote(vote),
    };
    writer.finish()
}

pub(crate) fn decode_append_response<R: AsyncRuntime>(frame: PeerFrame) -> Result<AppendResult<Types<R>>, Malformed> {
    let mut reader = Reader::expect_kind(frame, Kind::AppendResponse)?;
    let result = match reader.u8()? {
        0 => Ok(reader.id()?),
        1 => Err(AppendError::Conflict { log_id: reader.id()?.ok_or(Malformed)?, hint: None }),
        2 => Err(AppendError::HigherVote(reader.vote()?)),
        _ => return Err(Malformed),
    };
    reader.end()?;
    Ok(result)
}

pub(crate) fn vote<R: AsyncRuntime>(request: &VoteRequest<Types<R>>) -> PeerFrame {
    let mut writer = Writer::new(Kind::Vote);
    let is_transfer = request.leadership_transfer_from.is_some();
    writer.vote(&request.vote).id(request.last_log_id.as_ref()).u8(u8::from(is_transfer)).finish()
}

pub(crate) fn decode_vote<R: AsyncRuntime>(frame: PeerFrame) -> Result<VoteRequest<Types<R>>, Malformed> {
    let mut reader = Reader::expect_kind(frame, Kind::Vote)?;
    let mut request = VoteRequest::new(reader.vote()?, reader.id()?);

    if reader.flag()? {
        // A successor has the whole log of the leader that chose it, so its last entry names that leader.
        let leader_id = request.last_log_id.ok_or(Malformed)?.leader_id;
        request.leadership_transfer_from = Some(Vote { leader_id, committed: true });
    }

    reader.end()?;
    Ok(request)
}

pub(crate) fn encode_vote_response<R: AsyncRuntime>(response: &VoteResponse<Types<R>>) -> PeerFrame {
    let mut writer = Writer::new(Kind::VoteResponse);
    writer.vote(&response.vote).id(response.last_log_id.as_ref()).u8(u8::from(response.vote_granted)).finish()
}

pub(crate) fn decode_vote_response<R: AsyncRuntime>(frame: PeerFrame) -> Result<VoteResponse<Types<R>>, Malformed> {
    let mut reader = Reader::expect_kind(frame, Kind::VoteResponse)?;
    let response = VoteResponse::new(reader.vote()?, reader.id()?, reader.flag()?);
    reader.end()?;
    Ok(response)
}

pub(crate) fn encode_transfer<R: AsyncRuntime>(request: &TransferLeaderRequest<Types<R>>) -> PeerFrame {
    let mut writer = Writer::new(Kind::Transfer);
    writer.vote(request.from_leader()).u64(*request.to_node_id()).id(request.last_log_id()).finish()
}

pub(crate) fn decode_transfer<R: AsyncRuntime>(frame: PeerFrame) -> Result<TransferLeaderRequest<Types<R>>, Malformed> {
    let mut reader = Reader::expect_kind(frame, Kind::Transfer)?;
    let request = TransferLeaderRequest::new(reader.vote()?, reader.u64()?, reader.id()?);
    reader.end()?;
    Ok(request)
}

pub(crate) fn encode_transfer_response<R: AsyncRuntime>(response: &TransferLeaderResponse<Types<R>>) -> PeerFrame {
    let mut writer = Writer::new(Kind::TransferResponse);
    match response {
        Ok(()) => writer.u8(0),
        Err(TransferLeaderError::VoteChanged { expected, actual }) => writer.u8(1).vote(expected).vote(actual),
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
            writer.u8(2).id(expected.as_ref()).id(actual.as_ref())
        }
    };
    writer.finish()
}

pub(crate) fn decode_transfer_response<R: AsyncRuntime>(
    frame: PeerFrame,
) -> Result<TransferLeaderResponse<Types<R>>, Malformed> {
    let mut reader = Reader::expect_kind(frame, Kind::TransferResponse)?;
    let response = match reader.u8()? {
        0 => Ok(()),
        1 => Err(TransferLeaderError::VoteChanged { expected: reader.vote()?, actual: reader.vote()? }),
        2 => Err(TransferLeaderError::LogNotFlushed { expected: reader.id()?, actual: reader.id()? }),
        _ => return Err(Malformed),
    };
    reader.end()?;
    Ok(response)
}

pub(crate) fn encode_read_index() -> PeerFrame {
    Writer::new(Kind::ReadIndex).finish()
}

/// Encodes a read index response: the index that must be applied or, if this node is not the confirmed leader, the
/// leader that it knows of.
pub(crate) fn encode_read_index_response(response: Result<u64, Option<u64>>) -> PeerFrame {
    let mut writer = Writer::new(Kind::ReadIndexResponse);
    match response {
        Ok(index) => writer.u8(0).u64(index),
        Err(leader) => writer.u8(1).u64(leader.unwrap_or(0)).u8(u8::from(leader.is_some())),
    };
    writer.finish()
}

pub(crate) fn decode_read_index_response(frame: PeerFrame) -> Result<Result<u64, Option<u64>>, Malformed> {
    let mut reader = Reader::expect_kind(frame, Kind::ReadIndexResponse)?;
    let response = match reader.u8()? {
        0 => Ok(reader.u64()?),
        1 => {
            let leader = reader.u64()?;
            Err(reader.flag()?.then_some(leader))
        }
        _ => return Err(Malformed),
    };
    reader.end()?;
    Ok(response)
}

#[cfg(test)]
mod tests {
    use openraft::impls::TokioRuntime as R;

    use super::*;
    use crate::types::{Entry, LeaderId, Proposal};

    fn id(index: u64) -> LogId {
        LogId { leader_id: LeaderId { term: 3, node_id: 2 }, index }
    }

    fn parts(operations: &[&[u8]]) -> Parts {
        let mut builder = Parts::builder();
        operations.iter().for_each(|operation| builder.push(operation));
        builder.finish()
    }

    fn request() -> AppendEntriesRequest<Types<R>> {
        let normal = Proposal { time: 99, parts: parts(&[b"", b"abc"]) };
        AppendEntriesRequest {
            vote: Vote::new_committed(3, 2),
            prev_log_id: Some(id(6)),
            entries: vec![
                Entry { log_id: id(7), payload: openraft::EntryPayload::Blank },
                Entry { log_id: id(8), payload: openraft::EntryPayload::Normal(normal) },
            ],
            leader_commit: None,
        }
    }

    #[test]
    fn an_append_shares_the_bytes_of_its_entries() {
        let request = request();
        let frame = encode_append(request.clone());
        let openraft::EntryPayload::Normal(proposal) = &request.entries[1].payload else { panic!() };
        assert_eq!(frame.bodies[1].as_ptr(), proposal.parts.as_bytes().as_ptr(), "the bytes are not copied");
        let read = decode_append::<R>(frame).unwrap();
        assert_eq!(format!("{read:?}"), format!("{request:?}"));
        assert_eq!(read.entries, request.entries);
    }

    #[test]
    fn a_corrupt_append_is_rejected() {
        let frame = encode_append(request());
        for cut in 0..frame.head.len() {
            let cut = PeerFrame { head: frame.head.slice(..cut), bodies: frame.bodies.clone() };
            assert!(decode_append::<R>(cut).is_err());
        }
        let mut corrupt = frame.clone();
        let mut body = corrupt.bodies[1].to_vec();
        *body.last_mut().unwrap() ^= 1;
        corrupt.bodies[1] = body.into();
        assert!(decode_append::<R>(corrupt).is_err(), "every part has its own checksum");
        let mut short = frame;
        short.bodies.pop();
        assert!(decode_append::<R>(short).is_err());
    }

    #[test]
    fn responses_round_trip() {
        let results: [AppendResult<Types<R>>; 4] = [
            Ok(Some(id(4))),
            Ok(None),
            Err(AppendError::Conflict { log_id: id(5), hint: None }),
            Err(AppendError::HigherVote(Vote::new(4, 1))),
        ];
        for result in results {
            assert_eq!(decode_append_response::<R>(encode_append_response::<R>(&result)), Ok(result));
        }
        let mut request = VoteRequest::<Types<R>>::new(Vote::new(4, 1), Some(id(9)));
        request.leadership_transfer_from = Some(Vote::new_committed(3, 2));
        assert_eq!(decode_vote::<R>(vote(&request)), Ok(request));
        let response = VoteResponse::<Types<R>>::new(Vote::new(4, 1), None, true);
        assert_eq!(decode_vote_response::<R>(encode_vote_response(&response)), Ok(response));
        assert_eq!(decode_read_index_response(encode_read_index_response(Ok(3))), Ok(Ok(3)));
        assert_eq!(decode_read_index_response(encode_read_index_response(Err(Some(0)))), Ok(Err(Some(0))));
        assert_eq!(decode_read_index_response(encode_read_index_response(Err(None))), Ok(Err(None)));
    }
}

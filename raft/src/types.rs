//! This crate's type configuration for openraft, and the stored forms of its ids, votes and memberships.
//!
//! The configuration is written by hand because it is generic over the runtime. `R` never leaves this crate.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::marker::PhantomData;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kubemq_storage::{self as storage, Parts};
use openraft::impls::leader_id_adv;
use openraft::raft::ClientWriteResult;
use openraft::raft::responder::Responder;
use openraft::{AsyncRuntime, EntryPayload, RaftTypeConfig};

use crate::status::Member;

pub(crate) type LeaderId = leader_id_adv::LeaderId<u64, u64>;
pub(crate) type LogId = openraft::LogId<LeaderId>;
pub(crate) type Vote = openraft::Vote<LeaderId>;
pub(crate) type Membership = openraft::Membership<u64, Member>;
pub(crate) type Payload = EntryPayload<Proposal, Membership>;
pub(crate) type Entry = openraft::Entry<LeaderId, Payload>;
pub(crate) type StoredMembership = openraft::StoredMembership<LeaderId, Membership>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<LeaderId, Membership>;

/// An id that no node has. A vote for it only raises the term.
pub(crate) const NO_NODE: u64 = 0;

/// Returns the vote that `node` adopts from a peer's rejection. It never names that node: openraft would then raise its
/// term but remain a leader or candidate of the old one. A peer can hold such a vote if the node was restored from a copy.
pub(crate) fn vote_to_adopt(vote: Vote, node: u64) -> Vote {
    if vote.leader_id.node_id == node { Vote::new(vote.leader_id.term, NO_NODE) } else { vote }
}

/// openraft's type configuration for the runtime `R`.
pub(crate) struct Types<R>(PhantomData<fn() -> R>);

impl<R> fmt::Debug for Types<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Types")
    }
}

impl<R> Clone for Types<R> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<R> Copy for Types<R> {}

impl<R> Default for Types<R> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<R> PartialEq for Types<R> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl<R> Eq for Types<R> {}

impl<R> PartialOrd for Types<R> {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl<R> Ord for Types<R> {
    fn cmp(&self, _: &Self) -> std::cmp::Ordering {
        std::cmp::Ordering::Equal
    }
}

impl<R: AsyncRuntime> RaftTypeConfig for Types<R> {
    type D = Proposal;
    type R = ();
    type NodeId = u64;
    type Node = Member;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = Vote;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<u64, Member>;
    type Payload = Payload;
    type Entry = Entry;
    type AsyncRuntime = R;
    type Responder<T>
        = Callback<T>
    where
        T: Send + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: Send + 'static;
    type ErrorSource = openraft::AnyError;
}

/// A proposal: already encoded operations and the time at which they were proposed.
#[derive(Clone, PartialEq)]
pub(crate) struct Proposal {
    pub(crate) time: u64,
    pub(crate) parts: Parts,
}

impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} parts at {}", self.parts.count(), self.time)
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// Calls a function with the result as soon as it is known, without an intermediate channel or task.
pub(crate) struct Callback<T>(Box<dyn FnOnce(T) + Send>);

impl<T> Callback<T> {
    pub(crate) fn new(function: impl FnOnce(T) + Send + 'static) -> Self {
        Self(Box::new(function))
    }
}

impl<R: AsyncRuntime, T: Send + 'static> Responder<Types<R>, T> for Callback<T> {
    fn on_complete(self, result: T) {
        (self.0)(result);
    }
}

pub(crate) type WriteResult<R> = ClientWriteResult<Types<R>>;

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address)
    }
}

pub(crate) fn stored_id(id: &LogId) -> storage::LogId {
    storage::LogId { term: id.leader_id.term, node: id.leader_id.node_id, index: id.index }
}

pub(crate) fn raft_id(id: storage::LogId) -> LogId {
    LogId { leader_id: LeaderId { term: id.term, node_id: id.node }, index: id.index }
}

pub(crate) fn stored_vote(vote: &Vote) -> storage::Vote {
    storage::Vote { term: vote.leader_id.term, node: vote.leader_id.node_id, committed: vote.committed }
}

pub(crate) fn raft_vote(vote: storage::Vote) -> Vote {
    Vote { leader_id: LeaderId { term: vote.term, node_id: vote.node }, committed: vote.committed }
}

/// The bytes are not a valid encoding.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("malformed bytes")]
pub(crate) struct Malformed;

impl From<bytes::TryGetError> for Malformed {
    fn from(_: bytes::TryGetError) -> Self {
        Self
    }
}

const MEMBERSHIP_VERSION: u8 = 1;

pub(crate) fn encode_membership(membership: &Membership) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_u8(MEMBERSHIP_VERSION);
    let configurations = membership.get_joint_config();
    bytes.put_u32_le(length(configurations.len()));
    for voters in configurations {
        bytes.put_u32_le(length(voters.len()));
        for voter in voters {
            bytes.put_u64_le(*voter);
        }
    }
    let nodes: Vec<_> = membership.nodes().collect();
    bytes.put_u32_le(length(nodes.len()));
    for (id, member) in nodes {
        bytes.put_u64_le(*id);
        put_bytes(&mut bytes, member.address.as_bytes());
    }
    bytes.freeze()
}

pub(crate) fn decode_membership(bytes: &mut Bytes) -> Result<Membership, Malformed> {
    if bytes.try_get_u8()? != MEMBERSHIP_VERSION {
        return Err(Malformed);
    }
    let mut configurations = Vec::new();
    for _ in 0..bytes.try_get_u32_le()? {
        let mut voters = BTreeSet::new();
        for _ in 0..bytes.try_get_u32_le()? {
            voters.insert(bytes.try_get_u64_le()?);
        }
        configurations.push(voters);
    }
    let mut nodes = BTreeMap::new();
    for _ in 0..bytes.try_get_u32_le()? {
        let id = bytes.try_get_u64_le()?;
        let address = String::from_utf8(get_bytes(bytes)?.to_vec()).map_err(|_| Malformed)?;
        nodes.insert(id, Member { address });
    }
    if configurations.is_empty() && nodes.is_empty() {
        return Ok(Membership::default());
    }
    Membership::new(configurations, nodes).map_err(|_| Malformed)
}

pub(crate) fn length(length: usize) -> u32 {
    u32::try_from(length).unwrap_or(u32::MAX)
}

pub(crate) fn put_bytes(to: &mut BytesMut, bytes: &[u8]) {
    to.put_u32_le(length(bytes.len()));
    to.put_slice(bytes);
}

pub(crate) fn get_bytes(from: &mut Bytes) -> Result<Bytes, Malformed> {
    let length = usize::try_from(from.try_get_u32_le()?).map_err(|_| Malformed)?;
    if from.len() < length { Err(Malformed) } else { Ok(from.split_to(length)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_membership_round_trips() {
        let nodes: BTreeMap<_, _> = (1..=4).map(|id| (id, Member { address: format!("node-{id}:1") })).collect();
        let joint = vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([2, 3])];
        for membership in [Membership::new(joint, nodes).unwrap(), Membership::default()] {
            let encoded = encode_membership(&membership);
            assert_eq!(decode_membership(&mut encoded.clone()), Ok(membership));
            for cut in 0..encoded.len() {
                assert_eq!(decode_membership(&mut encoded.slice(..cut)), Err(Malformed), "truncated at {cut}");
            }
        }
    }
}

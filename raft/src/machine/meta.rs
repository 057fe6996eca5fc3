//! What a snapshot stores beside the state, and its encoding.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::history::History;
use crate::time::{ClockOffset, Stamp};
use crate::types::{self, LogId, Malformed, SnapshotMeta, StoredMembership};

/// Metadata that is kept next to the state and stored in snapshots.
#[derive(Clone, Debug, Default)]
pub(crate) struct Meta {
    pub(crate) raft: SnapshotMeta,
    /// The timestamp of the last applied entry that has one.
    pub(crate) last: Stamp,
    pub(crate) history: History,
}

const META_VERSION: u8 = 2;
/// Like the current version, but without the clock offset.
const META_VERSION_WITHOUT_OFFSET: u8 = 1;

impl Meta {
    pub(crate) fn index(&self) -> u64 {
        self.raft.last_log_id.as_ref().map_or(0, |id| id.index)
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::new();
        bytes.put_u8(META_VERSION);
        bytes.put_u64_le(self.last.time);
        bytes.put_i64_le(self.last.offset.0);
        let membership = &self.raft.last_membership;
        for id in [&self.raft.last_log_id, membership.log_id()] {
            bytes.put_u8(u8::from(id.is_some()));
            let id = id.as_ref().map(types::stored_id).unwrap_or_default();
            bytes.put_u64_le(id.term);
            bytes.put_u64_le(id.node);
            bytes.put_u64_le(id.index);
        }
        bytes.put_slice(&types::encode_membership(membership.membership()));
        self.history.encode(&mut bytes);
        bytes.freeze()
    }

    pub(crate) fn decode(mut bytes: Bytes) -> Result<Self, Malformed> {
        let version = bytes.try_get_u8()?;
        let time = bytes.try_get_u64_le()?;
        let offset = match version {
            META_VERSION => ClockOffset(bytes.try_get_i64_le()?),
            META_VERSION_WITHOUT_OFFSET => ClockOffset::default(),
            _ => return Err(Malformed),
        };
        let last_log_id = decode_id(&mut bytes)?;
        let log_id = decode_id(&mut bytes)?;
        let membership = types::decode_membership(&mut bytes)?;
        let last_membership = StoredMembership::new(log_id, membership);
        let history = History::decode(&mut bytes, last_log_id.as_ref().map(types::stored_id))?;
        Ok(Self { raft: SnapshotMeta { last_log_id, last_membership }, last: Stamp { time, offset }, history })
    }
}

/// Decodes a snapshot file's metadata and returns the last entry that the snapshot covers and the clock offset at that
/// entry.
#[must_use]
pub fn snapshot_end(meta: &Bytes) -> Option<(u64, ClockOffset)> {
    Meta::decode(meta.clone()).ok().map(|meta| (meta.index(), meta.last.offset))
}

fn decode_id(bytes: &mut Bytes) -> Result<Option<LogId>, Malformed> {
    let is_present = bytes.try_get_u8()? == 1;
    let id = kubemq_storage::LogId {
        term: bytes.try_get_u64_le()?,
        node: bytes.try_get_u64_le()?,
        index: bytes.try_get_u64_le()?,
    };
    Ok(is_present.then(|| types::raft_id(id)))
}

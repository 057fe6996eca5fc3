//! Who consumes a queue, and when it was last used.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};

use super::{EXCLUSIVE_CONSUMERS, Owner, SHARED_CONSUMERS, Unreadable};

/// The name of a consumer's document. Consumers of one kind sort by their positions.
pub(crate) struct ConsumerName {
    pub is_exclusive: bool,
    pub position: u64,
    pub owner: Owner,
    /// A number that the owner uses only once.
    pub number: u64,
}

impl ConsumerName {
    pub(crate) fn encode(&self) -> Bytes {
        let mut name = BytesMut::from(if self.is_exclusive { EXCLUSIVE_CONSUMERS } else { SHARED_CONSUMERS });

        for number in [self.position, self.owner.revision, self.owner.node, self.number] {
            name.put_u64(number);
        }
        name.freeze()
    }

    /// Returns the position in an encoded name.
    pub(crate) fn position_in(name: &[u8]) -> Option<u64> {
        name.get(SHARED_CONSUMERS.len()..)?.first_chunk().copied().map(u64::from_be_bytes)
    }
}

/// When an expiring queue was last used, in nanoseconds of cluster time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LastUse(pub u64);

impl LastUse {
    pub(crate) fn encode(self) -> Bytes {
        Bytes::copy_from_slice(&self.0.to_be_bytes())
    }

    pub(crate) fn decode(mut from: &[u8]) -> Result<Self, Unreadable> {
        Ok(Self(from.try_get_u64()?))
    }
}

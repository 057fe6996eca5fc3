//! Who holds a consumer or an exclusive queue.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use kubemq_broker::Documents;
use kubemq_replica::catalog::member_document;

use super::Unreadable;

/// A node, for as long as its registration in the catalog has one revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Owner {
    pub node: u64,
    pub revision: u64,
}

impl Owner {
    /// The kind of the member's document that is its registration.
    pub(crate) const DOCUMENT_KIND: &str = "amqp";

    /// Returns the name of a node's registration.
    pub(crate) fn document(node: u64) -> String {
        member_document(node, Self::DOCUMENT_KIND)
    }

    /// Returns whether the node has restarted or was given up, so that what it held is free.
    pub(crate) fn is_void(self, catalog: &Documents) -> bool {
        catalog.revision(&Self::document(self.node)) != self.revision
    }
}

/// One connection. No other has the same value, ever.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Holder {
    pub owner: Owner,
    pub connection: u64,
}

impl Holder {
    pub(crate) fn encode(self) -> Bytes {
        let mut out = BytesMut::with_capacity(24);
        out.put_u64(self.owner.node);
        out.put_u64(self.owner.revision);
        out.put_u64(self.connection);
        out.freeze()
    }

    pub(crate) fn decode(mut from: &[u8]) -> Result<Self, Unreadable> {
        let owner = Owner { node: from.try_get_u64()?, revision: from.try_get_u64()? };

        Ok(Self { owner, connection: from.try_get_u64()? })
    }
}

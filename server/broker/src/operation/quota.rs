//! The operation that sets or removes a quota.

use bytes::{Bytes, BytesMut};

use crate::codec::{
    DecodeError, put_number, put_optional, put_slice, put_text, take_bytes, take_number, take_optional,
};
use crate::quota::{ChannelLimits, QuotaName};

/// Changes a quota and its document together, so that they cannot disagree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetQuota {
    /// The quota's name.
    pub name: QuotaName,
    /// The revision that its document must have, where 0 means that it must not exist. `None` accepts any.
    pub revision: Option<u64>,
    /// The new document. An empty one removes the quota.
    pub document: Bytes,
    /// What the document says about channels.
    pub limits: ChannelLimits,
}

impl SetQuota {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        put_text(out, self.name.as_str());
        put_optional(out, self.revision, put_number);
        put_slice(out, &self.document);
        self.limits.encode(out);
    }

    pub(super) fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        Ok(Self {
            name: QuotaName::decode(from)?,
            revision: take_optional(from, take_number)?,
            document: take_bytes(from)?,
            limits: ChannelLimits::decode(from)?,
        })
    }
}

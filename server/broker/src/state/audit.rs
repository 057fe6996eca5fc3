//! The channel that holds the audit trail.
//!
//! It is an events-store channel like any other, with three exceptions. Its id is fixed, so a chain may create it in
//! addition to another channel. It does not count against the limit on channels, so a deletion can always be recorded.
//! And lists of channels leave it out.

use super::State;
use crate::channel::Channel;
use crate::levels::Feature;
use crate::name::{AUDIT_CHANNEL, ChannelId, Kind, Name};

/// The id of the audit trail. It lies in entry 0, which holds no operations.
pub const AUDIT_ID: ChannelId = ChannelId(1);

impl State {
    /// Returns the audit trail, which exists from its first record on.
    #[must_use]
    pub fn audit_trail(&self) -> Option<&Channel> {
        self.channel_by_id(AUDIT_ID)
    }

    pub(crate) fn is_audit_trail(&self, kind: Kind, name: &Name) -> bool {
        kind == Kind::EventsStore && name.as_str() == AUDIT_CHANNEL && self.documents.supports(Feature::AuditTrail)
    }
}

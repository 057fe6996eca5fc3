//! Evidence that a client accepts responses of some size.
//!
//! A gRPC library reads a response from its connection before it checks the size, and may do that check much later,
//! when the application asks for the response. So the arrival of a large response proves nothing. The transport records
//! here what the client's flow control shows about that check.

use std::sync::atomic::{AtomicU64, Ordering};

/// When a client's library checks the size of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SizeCheck {
    /// When the application reads the length prefix.
    AtPrefix,
    /// When the application has read the whole response.
    AtEnd,
}

/// A response that its client may reject as too large.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LargeResponse {
    pub(crate) bytes: u64,
    pub(crate) check: SizeCheck,
}

/// The largest responses that the application behind one connection has read beyond each point of a check.
#[derive(Debug, Default)]
pub struct AcceptedSizes {
    beyond_prefix: AtomicU64,
    beyond_end: AtomicU64,
}

impl AcceptedSizes {
    /// Records that the application has read a response of this size beyond the point of `check`.
    pub fn record(&self, check: SizeCheck, bytes: u64) {
        self.beyond_prefix.fetch_max(bytes, Ordering::AcqRel);
        if check == SizeCheck::AtEnd {
            self.beyond_end.fetch_max(bytes, Ordering::AcqRel);
        }
    }

    /// Returns the largest response that has passed `check`.
    #[must_use]
    pub fn max(&self, check: SizeCheck) -> u64 {
        match check {
            SizeCheck::AtPrefix => self.beyond_prefix.load(Ordering::Acquire),
            SizeCheck::AtEnd => self.beyond_end.load(Ordering::Acquire),
        }
    }

    /// Returns whether the client has accepted this response, or another that is as large.
    pub(crate) fn includes(&self, response: LargeResponse) -> bool {
        response.bytes <= self.max(response.check)
    }
}

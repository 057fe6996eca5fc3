//! Evidence that a client accepts responses of some size.
//!
//! A gRPC library reads a response from its connection before it checks the size, and may do that check much later,
//! when the application asks for the response. So the arrival of a large response proves nothing. The transport records
//! here what the client's flow control shows about that check.

use kubemq_replica::connection::AcceptedSize;

/// When a client's library checks the size of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SizeCheck {
    /// When the application reads the length prefix.
    AtPrefix,
    /// When the application has read the whole response.
    AtEnd,
}

/// The largest responses that the application behind one connection has read beyond each point of a check. Clones share
/// the sizes.
#[derive(Clone, Debug, Default)]
pub struct AcceptedSizes {
    beyond_prefix: AcceptedSize,
    beyond_end: AcceptedSize,
}

impl AcceptedSizes {
    /// Records that the application has read a response of this size beyond the point of `check`.
    pub fn record(&self, check: SizeCheck, bytes: u64) {
        self.beyond_prefix.raise_to(bytes);
        if check == SizeCheck::AtEnd {
            self.beyond_end.raise_to(bytes);
        }
    }

    /// Returns the largest response that has passed `check`.
    #[must_use]
    pub fn max(&self, check: SizeCheck) -> u64 {
        self.beyond(check).get()
    }

    pub(super) fn beyond(&self, check: SizeCheck) -> &AcceptedSize {
        match check {
            SizeCheck::AtPrefix => &self.beyond_prefix,
            SizeCheck::AtEnd => &self.beyond_end,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_prefix_proves_nothing_for_a_library_that_checks_at_the_end() {
        let accepted = AcceptedSizes::default();

        accepted.record(SizeCheck::AtPrefix, 60);
        accepted.record(SizeCheck::AtEnd, 50);

        assert_eq!(accepted.max(SizeCheck::AtPrefix), 60);
        assert_eq!(accepted.max(SizeCheck::AtEnd), 50);
    }
}

//! The text by which a worker names its lease at any node.

use std::fmt;
use std::str::FromStr;

use kubemq_broker::{ChannelId, JobOperation, LeaseGuard, Operation, Sequences};

use crate::Error;

/// The tag of a leased delivery that holds its receipt.
pub const RECEIPT_TAG: &str = "x-kubemq-receipt";

/// Names the lease of one message. The token is random, so a receipt matches no other delivery, even if a restore or a
/// new queue uses the id and the sequence again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseReceipt {
    pub(crate) queue: ChannelId,
    pub(crate) sequence: u64,
    pub(crate) token: u64,
}

impl LeaseReceipt {
    /// Returns an operation that is a conflict unless the lease is held. It makes the lease overdue, so its end must follow.
    pub(crate) fn check(self) -> Operation {
        let sequences = Sequences::one(self.sequence);

        JobOperation::ExtendLeases { sequences, token: self.token, duration_ms: 0, max_ms: None }.on(self.queue)
    }

    /// Returns the operation that ends the lease.
    pub(crate) fn end(self, guard: LeaseGuard) -> Operation {
        JobOperation::EndLeases { sequences: Sequences::one(self.sequence), token: self.token, guard }.on(self.queue)
    }
}

impl fmt::Display for LeaseReceipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:x}-{:016x}", self.queue.0, self.sequence, self.token)
    }
}

impl FromStr for LeaseReceipt {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let text = text.trim();
        let mut numbers = text.splitn(3, '-').map(|number| u64::from_str_radix(number, 16).ok());
        let mut next = || numbers.next().flatten().ok_or(Error::MalformedReceipt);
        let receipt = Self { queue: ChannelId(next()?), sequence: next()?, token: next()? };

        // A receipt that was cut short must not pass for one that has expired.
        if receipt.to_string() == text { Ok(receipt) } else { Err(Error::MalformedReceipt) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_receipt_is_accepted() {
        let receipt = LeaseReceipt { queue: ChannelId(70_000), sequence: 12, token: 0xabc };
        let text = receipt.to_string();

        assert_eq!(format!(" {text}\r\n").parse(), Ok(receipt));
        for malformed in ["", "1-2", "x-y-z", &text[..text.len() - 1], &format!("{text}-1"), &format!("+{text}")] {
            assert_eq!(malformed.parse::<LeaseReceipt>(), Err(Error::MalformedReceipt), "{malformed}");
        }
    }
}

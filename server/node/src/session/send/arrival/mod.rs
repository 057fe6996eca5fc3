//! Every way in which a message enters a queue. The queue's rules are applied here and nowhere else.
//!
//! | | [`sent`] | [`returned`] to work | [`dead_letter`] |
//! |---|---|---|---|
//! | De-duplication | Applies, except against the message that it replaces | Never | Never |
//! | Bounds | Apply | Never rejected | Never rejected or dropped |
//! | Key, priority | From this queue's rule | From this queue's rule | None |
//! | Receive limit, `maxAge` | Apply | This queue's rule applies afresh | Exempt |

mod corrected;
mod dead_letter;
mod requeue;
mod returned;
mod sent;

use std::time::Duration;

use kubemq_broker::PublishOptions;

pub use self::corrected::Original;
pub use self::dead_letter::{DeadLetter, Origin};
pub(in crate::session) use self::dead_letter::{Verdict, judge_failure};
pub(in crate::session) use self::requeue::{RequeueTurns, Requeued};
pub use self::returned::WorkQueue;
pub(crate) use self::sent::key_hash;
pub(in crate::session) use self::sent::limits_under;
use crate::session::Gateway;

/// How a message is to be published.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::session) struct PublishPlan {
    pub(in crate::session) delay: Duration,
    /// Zero means that the message never expires.
    pub(in crate::session) expiration: Duration,
    pub(in crate::session) options: Option<PublishOptions>,
    /// The queue's `maxBytes`, whatever it does on overflow.
    pub(in crate::session) max_bytes: Option<u64>,
    /// Whether the caller has checked the queue's name, which may then be one that clients cannot send to.
    pub(super) is_queue_checked: bool,
}

/// Returns a duration in milliseconds, rounded up so that nothing happens early.
pub(in crate::session) fn millis(duration: Duration) -> u64 {
    duration.as_secs().saturating_mul(1000).saturating_add(duration.subsec_nanos().div_ceil(1_000_000).into())
}

/// The operations that apply a queue's rules to the messages that enter it.
#[derive(Clone, Copy)]
pub struct Arrivals<'a> {
    gateway: &'a Gateway,
}

impl Gateway {
    /// Returns the operations that apply a queue's rules to the messages that enter it.
    #[must_use]
    pub fn arrivals(&self) -> Arrivals<'_> {
        Arrivals { gateway: self }
    }
}

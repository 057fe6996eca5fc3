//! Background work on queue messages: it ends their delays and backoffs, and drops those that have expired or overflow
//! their queue.

pub(crate) mod drops;
pub(crate) mod expiry;
pub(crate) mod overflow;
pub(crate) mod removals;
pub(crate) mod remover;
pub(crate) mod timers;

//! Queue messages that a consumer holds, and every way in which that ends: an acknowledgement, a rejection, a requeue, a
//! timeout or a closed stream.

pub(crate) mod closes;
mod destination;
mod fenced;
mod forward;
pub(crate) mod held;
pub(crate) mod holders;
pub(crate) mod leases;
mod receipt;
mod redelivery;
mod remote_settlement;
mod replace;
pub(crate) mod timeouts;
pub(crate) mod transaction_table;
pub(crate) mod transactions;

use std::sync::Arc;

use kubemq_broker::ChannelId;
use kubemq_maintenance::shared_rules::MemberRules;
use kubemq_policy::rules::Rules;
use kubemq_replica::dispatch::SharedState;
use kubemq_replica::links::Links;
use kubemq_replica::{ClusterClock, Leadership, Proposer, Replica};
use kubemq_runtime::Runtime;
use kubemq_runtime::sync::SyncArc;
use kubemq_status::LogLimiter;
use parking_lot::Mutex;

use self::closes::CloseCounts;
pub use self::destination::Destination;
pub use self::held::Held;
use self::holders::Holders;
use self::leases::Renewals;
pub use self::receipt::{LeaseReceipt, RECEIPT_TAG};
pub use self::timeouts::TimeoutCounts;
use self::timeouts::TimeoutStats;
use self::transaction_table::Transactions;
pub use self::transactions::{NamedTransaction, Settling, StreamTransactions};
use super::Session;
use super::common::Common;
use super::send::arrival::Arrivals;

/// The caller's operations on the messages that it holds.
#[derive(Clone, Copy)]
pub struct Settler<'a> {
    session: &'a Session,
}

impl Session {
    /// Returns the caller's operations on the messages that it holds.
    #[must_use]
    #[inline]
    pub fn settler(&self) -> Settler<'_> {
        Settler { session: self }
    }
}

/// The service that knows which messages this node's consumers hold, and carries out their settlements, releases and
/// timeouts. Clones share it.
#[derive(Clone)]
pub struct Settlements(SyncArc<Inner>);

struct Inner {
    transactions: Transactions,
    holders: Holders,
    renewals: Renewals,
    closes: Mutex<CloseCounts>,
    timeouts: TimeoutStats,
    postponement_log: LogLimiter,
    node: u64,
    is_strict: bool,
    runtime: Runtime,
    time: ClusterClock,
    proposer: Proposer,
    leadership: SyncArc<Leadership>,
    links: Links,
    shared_state: SharedState,
    rules: Rules,
    member_rules: MemberRules,
    arrivals: Arrivals,
}

impl Settlements {
    pub(super) fn new(replica: &Replica, common: &Common, arrivals: Arrivals) -> Self {
        Self(SyncArc::new(Inner {
            transactions: Transactions::default(),
            holders: Holders::default(),
            renewals: Renewals::default(),
            closes: Mutex::default(),
            timeouts: TimeoutStats::default(),
            postponement_log: LogLimiter::default(),
            node: replica.node(),
            is_strict: common.is_strict,
            runtime: replica.runtime().clone(),
            time: replica.clock(),
            proposer: replica.proposer(),
            leadership: replica.leadership().clone(),
            links: replica.links().clone(),
            shared_state: replica.shared_state().clone(),
            rules: replica.rules().clone(),
            member_rules: MemberRules::new(replica),
            arrivals,
        }))
    }

    pub(super) fn transactions(&self) -> &Transactions {
        &self.0.transactions
    }

    /// Returns whether any stream of this node has a transaction that its client may still settle.
    #[must_use]
    pub fn has_transactions(&self) -> bool {
        !self.0.transactions.is_empty()
    }

    /// Returns whether any consumer of this node holds messages, in a transaction or outside one.
    #[must_use]
    pub fn has_holders(&self) -> bool {
        self.has_transactions() || !self.0.holders.is_empty()
    }

    /// Returns the queue that the expired messages of `queue` are moved to, or `None` if they are dropped.
    fn expiry_queue(&self, queue: &str) -> Option<Arc<str>> {
        self.0.member_rules.expiry_queue(queue)
    }

    /// Releases messages that no transaction holds any more, as far as their settlement left them in their queue.
    fn release(&self, channel: ChannelId, mut sequences: impl Iterator<Item = u64>) {
        self.0.leadership.leader().release(self.0.node, channel, &mut sequences);
    }

    /// Releases messages that no consumer has seen.
    fn release_undelivered(&self, channel: ChannelId, mut sequences: impl Iterator<Item = u64>) {
        self.0.leadership.leader().release_undelivered(self.0.node, channel, &mut sequences);
    }

    /// Tells the dispatcher that messages are being settled.
    fn mark_settling(&self, channel: ChannelId, mut sequences: impl Iterator<Item = u64>) {
        self.0.leadership.leader().mark_settling(self.0.node, channel, &mut sequences);
    }

    /// Tells the dispatcher that a consumer of this node holds messages again.
    fn claim(&self, channel: ChannelId, mut sequences: impl Iterator<Item = u64>) {
        self.0.leadership.leader().claim(self.0.node, channel, &mut sequences);
    }
}

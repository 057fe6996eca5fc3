//! Channel rules: settings for all channels of one kind whose names match a pattern.
//!
//! Rules come from this node's configuration file and from the catalog. Each node resolves them for the messages of its
//! own clients, and puts what the state machine needs into each operation.
//!
//! A queue may also have been declared with [`QueueArguments`], which are a document of that queue. They are merged into
//! its settings, and may lower the limits of its rules.
//!
//! The state machine never sees a rule. The sender's node puts bounds, key hashes and the priority into the operation
//! (the gateway's `send/arrival`, for every way into a queue), so replicas cannot diverge over a rule. Bounds and
//! de-duplication are decided when the entry is applied. The leader enforces order, turns and delivery limits under its
//! own rules (the replica's `dispatch/reserve.rs`). Its lists are not replicated, and a new leader rebuilds them.
//!
//! `processingTimeout` is enforced by the consumer's gateway (`settle/timeouts.rs`), so a leader change does not touch
//! it. While it runs, the connection may ignore pings (`server/ports/kubemq/src/grpc/keepalive.rs`). The gateway also
//! counts how often consumers close without settling a message (`settle/closes.rs`), applies `batchWait`, and releases a
//! batch that is too late for its client (`receive/batching.rs`). A queue's pause is a catalog document that every
//! dispatcher follows (the replica's `dispatch/pauses.rs`).

mod arguments;
mod declared;
mod delivery;
mod exemptions;
mod rule;
mod set;
mod settings;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kubemq_broker::{Documents, Kind};
use kubemq_formats::document::UnreadableDocument;
use kubemq_runtime::sync::Notify;
use parking_lot::RwLock;

pub use self::arguments::{Priorities, QueueArguments, ReadyBounds};
pub use self::declared::DeclaredQueues;
pub use self::delivery::{DeliveryLimits, MAX_RATE_COUNT, Rate};
pub use self::exemptions::Exemption;
pub use self::rule::{KINDS, MAX_PATTERN_BYTES, PatternError, Rule, RuleError, Spec, check_channel_pattern};
pub use self::set::{MAX_CACHED_CHANNELS, MAX_FILE_RULES_BYTES, RuleSet, check_file_rules, read_rule};
pub use self::settings::{
    Backoff, DedupSource, MAX_BACKOFF, MAX_BATCH_WAIT, MAX_DEDUP_WINDOW, MAX_DELAY, MAX_LEASE, MAX_PROCESSING_TIMEOUT,
    OrderSource, SETTINGS, Settings, StartPolicy, Tag, parse_wait,
};

/// The prefix of the catalog documents that hold rules. The name continues with `KIND/PATTERN`, and the content is the
/// rule's [`Spec`].
pub const DOCUMENT_PREFIX: &str = "rules/";

/// The rules that are in force on this node. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Rules(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// Lets a node without rules skip the lock.
    has_rules: AtomicBool,
    has_unreadable: AtomicBool,
    current: RwLock<Arc<RuleSet>>,
    changed: Notify,
    declared: Arc<DeclaredQueues>,
}

impl Default for Shared {
    fn default() -> Self {
        let declared = Arc::<DeclaredQueues>::default();

        Self {
            has_rules: AtomicBool::new(false),
            has_unreadable: AtomicBool::new(false),
            current: RwLock::new(Arc::new(RuleSet::of_declared(Arc::clone(&declared)))),
            changed: Notify::new(),
            declared,
        }
    }
}

impl Rules {
    /// Returns the merged settings of a channel, or `None` if it has no arguments and no rule matches it.
    #[inline]
    #[must_use]
    pub fn resolve(&self, kind: Kind, channel: &str) -> Option<Arc<Settings>> {
        if self.has_rules() {
            self.current().resolve(kind, channel)
        } else {
            self.0.declared.merge(kind, channel, None)
        }
    }

    /// Fails if a rule or the arguments of this channel are unreadable. Messages must then neither enter nor leave it.
    ///
    /// # Errors
    ///
    /// [`UnreadableDocument`] names the rule that is unreadable.
    #[inline]
    pub fn check(&self, kind: Kind, channel: &str) -> Result<(), UnreadableDocument> {
        if self.0.has_unreadable.load(Ordering::Relaxed) {
            self.current().check(kind, channel)
        } else {
            self.0.declared.check(kind, channel)
        }
    }

    /// Returns whether there are no rules and no arguments at all.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.has_rules() && self.0.declared.is_empty()
    }

    /// Returns whether there is any rule.
    #[inline]
    #[must_use]
    pub fn has_rules(&self) -> bool {
        self.0.has_rules.load(Ordering::Relaxed)
    }

    /// Returns the arguments of the declared queues. A change of them does not replace the set of rules.
    #[inline]
    #[must_use]
    pub fn declared(&self) -> &DeclaredQueues {
        &self.0.declared
    }

    /// Returns the rules as they are now. A change replaces the whole set.
    #[must_use]
    pub fn current(&self) -> Arc<RuleSet> {
        Arc::clone(&self.0.current.read())
    }

    /// Waits until `known` is no longer the current set. Cancel safe.
    pub async fn replaced(&self, known: &Arc<RuleSet>) {
        loop {
            let changed = self.0.changed.notified();
            if !Arc::ptr_eq(known, &self.current()) {
                return;
            }
            changed.await;
        }
    }

    /// Replaces the rules of the configuration file, which have passed [`check_file_rules`].
    pub fn set_file_rules(&self, rules: Vec<Rule>) {
        self.replace(|current| (current.file_rules() != rules).then(|| current.with_file_rules(rules)));
    }

    /// Takes the stored rules from the catalog.
    pub fn update(&self, documents: &Documents) {
        self.replace(|current| current.with_documents(documents));
    }

    fn replace(&self, change: impl FnOnce(&RuleSet) -> Option<RuleSet>) {
        let mut current = self.0.current.write();
        let Some(next) = change(&current) else { return };
        self.0.has_rules.store(!next.is_empty(), Ordering::Relaxed);
        self.0.has_unreadable.store(next.has_unreadable(), Ordering::Relaxed);
        *current = Arc::new(next);
        drop(current);
        self.0.changed.notify_waiters();
    }
}

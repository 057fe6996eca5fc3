//! Moves a binding between two live nodes without overlap.
//!
//! A node claims a binding before it asks the others, and starts it once no other node claims it. It gives up its claim
//! only after the binding has stopped and its messages are back. A node that is not live is fenced by its lease instead.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kubemq_runtime::Instant;

use super::Transport;

/// How long to wait before starting a binding that another member may still be running. By then, all members have the
/// new list.
pub const HANDOVER_DELAY: Duration = Duration::from_millis(1500);
/// How often a handover is checked while it is in progress.
pub const HANDOVER_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long the other nodes may take to report their claims.
const CLAIMS_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a binding waits for a live node that this one cannot reach. By then, that node has learned of the move from
/// the leader, and has aborted a binding that did not stop.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(30);

/// The bindings with one owner that are assigned to this node.
#[derive(Default)]
pub struct Handover {
    /// Those that may run.
    pub owned: BTreeSet<String>,
    /// The others, and since when they wait.
    pub waiting: BTreeMap<String, Instant>,
}

impl Handover {
    /// Replaces the assigned bindings. New ones wait.
    pub fn assign(&mut self, names: &BTreeSet<String>, now: Instant) {
        self.owned.retain(|name| names.contains(name));
        self.waiting.retain(|name, _| names.contains(name));

        for name in names.difference(&self.owned) {
            self.waiting.entry(name.clone()).or_insert(now);
        }
    }

    /// Takes over the waiting bindings that no other node claims. Returns whether there were any.
    pub async fn take_unclaimed(&mut self, members: &dyn Transport, live: &BTreeSet<u64>, now: Instant) -> bool {
        let responses = members.claims(CLAIMS_TIMEOUT).await;
        debug_assert!(!responses.contains_key(&members.own_id()), "a node's own claim must not keep it waiting");

        let is_complete = live.iter().all(|node| *node == members.own_id() || responses.contains_key(node));
        let claimed: BTreeSet<String> = responses.into_values().flatten().collect();

        let timeout = members.scale(HANDOVER_TIMEOUT);
        let before = self.owned.len();
        for (name, since) in &self.waiting {
            if !claimed.contains(name) && (is_complete || now.since(*since) >= timeout) {
                self.owned.insert(name.clone());
            }
        }

        self.waiting.retain(|name, _| !self.owned.contains(name));
        self.owned.len() > before
    }
}

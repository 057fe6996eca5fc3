//! Decides which of its bindings this node runs, and keeps the engine running exactly those.
//!
//! `assignment` computes where a binding belongs, [`ownership`] keeps two nodes from running it, `moves` passes a
//! subscription on without a gap, and `reconcile` is the loop that applies all three.

mod assignment;
mod holds;
mod moves;
pub mod ownership;
mod reconcile;
pub(crate) mod starts;
mod transport;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kubemq_connectors::{Binding, Engine, circles};
use kubemq_management::definitions::Definitions;
use kubemq_replica::Replica;
use kubemq_replica::catalog::Catalog;
use parking_lot::{Mutex, MutexGuard};

pub use self::moves::Departure;
use self::moves::Moves;
pub(super) use self::reconcile::Reconciler;
pub(super) use self::transport::MemberTransport;
use super::definitions::{BINDINGS, Changes, Loaded, PAUSED};

/// Which bindings this node runs or claims, and why it does not run the others.
pub(super) struct Placement {
    engine: Arc<Engine>,
    catalog: Catalog,
    definitions: Definitions,
    idle: Mutex<Vec<Idle>>,
    /// The names of the bindings that no other node may start; see [`ownership::Handover`].
    claims: Mutex<BTreeSet<String>>,
    moves: Moves,
    /// The bindings that do not run because they would close a circle, each with the reason.
    conflicts: Mutex<BTreeMap<String, String>>,
    /// Keeps an older list of pauses from overwriting a newer one in the engine.
    pause_lock: Mutex<()>,
}

/// A binding that this node has but does not run.
#[derive(PartialEq)]
pub(super) struct Idle {
    pub(super) binding: Binding,
    pub(super) reason: String,
    /// Whether the reason is probably a mistake in the configuration.
    is_warning: bool,
}

impl Placement {
    pub(super) fn new(replica: &Replica, engine: Arc<Engine>, definitions: Definitions) -> Self {
        Self {
            moves: Moves::new(replica, Arc::clone(&engine)),
            engine,
            catalog: Catalog::new(replica),
            definitions,
            idle: Mutex::default(),
            claims: Mutex::default(),
            conflicts: Mutex::default(),
            pause_lock: Mutex::default(),
        }
    }

    pub(super) fn engine(&self) -> &Arc<Engine> {
        &self.engine
    }

    pub(super) fn moves(&self) -> &Moves {
        &self.moves
    }

    /// Returns the bindings that no other node may start.
    pub(super) fn claimed(&self) -> BTreeSet<String> {
        // In this order, a binding is listed while it passes from the first set to the second.
        let mut claims = self.moves.inherited();
        claims.extend(self.claims.lock().iter().cloned());
        claims
    }

    pub(super) fn idle(&self) -> MutexGuard<'_, Vec<Idle>> {
        self.idle.lock()
    }

    /// Replaces the idle bindings, and logs each new warning.
    fn set_idle(&self, idle: Vec<Idle>) {
        let mut before = self.idle.lock();
        for Idle { binding, reason, .. } in idle.iter().filter(|new| new.is_warning && !before.contains(new)) {
            tracing::warn!(binding = &*binding.name, "the binding is idle on this node: {reason}");
        }
        *before = idle;
    }

    /// Returns the bindings that do not run because they would close a circle, each with the reason.
    pub(super) fn conflicts(&self) -> BTreeMap<String, String> {
        self.conflicts.lock().clone()
    }

    /// Returns those of these bindings that would close a circle, each with the reason.
    pub(super) fn find_conflicts<'a>(&self, bindings: impl Iterator<Item = &'a Binding>) -> BTreeMap<String, String> {
        let is_local = |address: &str| self.engine.is_local_address(address);

        // A paused binding passes no message on.
        circles::endless(bindings.filter(|binding| !self.is_paused(&binding.name)), &is_local)
    }

    /// Determines which bindings would close a circle.
    fn update_conflicts(&self, definitions: &Loaded) {
        let found = self.find_conflicts(definitions.runnable());
        let before = std::mem::replace(&mut *self.conflicts.lock(), found.clone());

        for (name, reason) in found.iter().filter(|(name, _)| !before.contains_key(*name)) {
            tracing::error!(binding = name, "the binding cannot run: {reason}");
        }
    }

    fn has_conflict(&self, binding: &Binding) -> bool {
        self.conflicts.lock().contains_key(&*binding.name)
    }

    pub(super) fn is_paused(&self, name: &str) -> bool {
        BINDINGS.is_paused(&self.catalog.documents(), name)
    }

    /// Tells the engine which bindings are paused.
    pub(super) fn apply_pauses(&self) {
        let _lock = self.pause_lock.lock();
        let view = self.definitions.view();
        let stored = view.documents.list(PAUSED).map(|(name, _)| name.to_owned());
        // A deleted binding loses its pause before this node has stopped it.
        let running = self.engine.status().into_iter().map(|status| status.name);
        let deleted = running.filter(|name| !view.exists(name));
        self.engine.set_paused(stored.chain(deleted).collect());
    }

    /// Applies each change of the pauses, until the node stops.
    pub(super) async fn follow_pauses(&self) {
        let mut changes = Changes::new(&self.catalog);
        while changes.next().await {
            self.apply_pauses();
        }
    }
}

//! One node's bindings as operators see them: which run, which are idle and why, and which are paused.
//!
//! A pause is a catalog document, so it survives restarts and moves. While a cluster still has nodes without a catalog,
//! each node keeps it in memory instead.

use std::collections::BTreeSet;
use std::sync::Arc;

use kubemq_connectors::{Binding, Engine};
use kubemq_node::catalog::{Catalog, CatalogError};
use kubemq_node::session::{AuditEvent, Session};
use kubemq_runtime::sync::watch;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::published_names;
use crate::peers::members::Members;

/// The prefix of the documents that exist while a binding is paused.
const PAUSED: &str = "paused/";

/// See the module documentation. Clones share state.
#[derive(Clone)]
pub struct LocalBindings(Arc<Inner>);

struct Inner {
    engine: Arc<Engine>,
    catalog: Catalog,
    configured: watch::Receiver<Arc<[Binding]>>,
    idle: Mutex<Vec<Idle>>,
    /// The pauses that are not in the catalog yet.
    paused_in_memory: Mutex<BTreeSet<String>>,
}

/// A binding that this node has but does not run.
#[derive(PartialEq)]
pub(super) struct Idle {
    pub(super) binding: Binding,
    pub(super) reason: String,
    /// Whether the reason is probably a mistake in the configuration.
    pub(super) is_warning: bool,
}

/// The rows of `GET /bindings` and `GET /bindings/stats`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeBindings {
    /// The state and configuration of each binding.
    pub list: Vec<Value>,
    /// The counters of each running binding.
    pub stats: Vec<Value>,
}

/// Why a binding was not paused or resumed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PauseError {
    /// No node has such a binding.
    #[error("no such binding, {0}")]
    NotFound(String),
    /// This node does not run it, and cannot ask the others.
    #[error("no such binding, {0}, on this node; {1}")]
    NotForwarded(String, &'static str),
    /// The change could not be stored.
    #[error(transparent)]
    Catalog(#[from] CatalogError),
}

impl LocalBindings {
    pub(super) fn new(engine: Arc<Engine>, catalog: Catalog, configured: watch::Receiver<Arc<[Binding]>>) -> Self {
        Self(Arc::new(Inner {
            engine,
            catalog,
            configured,
            idle: Mutex::default(),
            paused_in_memory: Mutex::default(),
        }))
    }

    /// Returns the engine that runs the bindings.
    #[must_use]
    pub fn engine(&self) -> &Arc<Engine> {
        &self.0.engine
    }

    /// Returns the dead-letter queues of this node's bindings, whether or not they run here.
    #[must_use]
    pub fn dead_letter_queues(&self) -> BTreeSet<String> {
        self.0.configured.borrow().iter().map(|binding| binding.dead_letter_queue.clone()).collect()
    }

    /// Reports on the running bindings.
    #[must_use]
    pub fn running(&self) -> NodeBindings {
        let rows = |report: Value| if let Value::Array(rows) = report { rows } else { Vec::new() };
        NodeBindings { list: rows(self.0.engine.list()), stats: rows(self.0.engine.stats()) }
    }

    /// Reports on the running and the idle bindings.
    #[must_use]
    pub fn report(&self) -> NodeBindings {
        let NodeBindings { mut list, stats } = self.running();
        let documents = self.0.catalog.documents();
        let is_paused = |binding: &Binding| documents.get(&format!("{PAUSED}{}", binding.name)).is_some();
        list.extend(self.0.idle.lock().iter().map(|Idle { binding, reason, .. }| {
            json!({
                "binding": &*binding.name,
                "ready": false,
                "state": if is_paused(binding) { "paused" } else { "idle" },
                "error": reason,
                "source_type": binding.sources.first().map(|end| end.kind.about().name),
                "target_type": binding.targets.first().map(|end| end.kind.about().name),
            })
        }));
        NodeBindings { list, stats }
    }

    /// Replaces the idle bindings, and logs each new warning.
    pub(super) fn set_idle(&self, idle: Vec<Idle>) {
        let mut before = self.0.idle.lock();
        for Idle { binding, reason, .. } in idle.iter().filter(|new| new.is_warning && !before.contains(new)) {
            tracing::warn!(binding = &*binding.name, "the binding is idle on this node: {reason}");
        }
        *before = idle;
    }

    /// Pauses or resumes a binding in the whole cluster, and records that in the audit trail.
    ///
    /// # Errors
    ///
    /// [`PauseError`] if there is no such binding, or no leader.
    pub async fn pause(
        &self,
        session: &Session,
        name: &str,
        is_paused: bool,
        members: Option<&Members>,
    ) -> Result<(), PauseError> {
        let catalog = &self.0.catalog;
        let not_found = || PauseError::NotFound(name.to_owned());
        let event =
            AuditEvent::new(if is_paused { "binding.pause" } else { "binding.resume" }, format!("bindings/{name}"));
        if let Some(members) = members.filter(|_| !catalog.is_enabled()) {
            return match (self.pause_in_memory(name, is_paused), members.pause_on_peers(name, is_paused).await) {
                (true, _) | (_, Ok(true)) => {
                    session.audit(event).await;
                    Ok(())
                }
                (false, Ok(false)) => Err(not_found()),
                (false, Err(reason)) => Err(PauseError::NotForwarded(name.to_owned(), reason)),
            };
        }
        let document = format!("{PAUSED}{name}");
        let exists = self.is_configured(name) || published_names(catalog).values().any(|names| names.contains(name));
        if !exists && catalog.documents().get(&document).is_none() {
            return Err(not_found());
        }
        session.put_document(&document, None, is_paused.then_some(&true), event).await?;
        self.apply_pauses();
        Ok(())
    }

    /// Pauses or resumes a binding on this node, in a cluster without a catalog. Returns whether it runs here.
    pub fn pause_in_memory(&self, name: &str, is_paused: bool) -> bool {
        let runs_here = self.0.engine.status().iter().any(|binding| binding.name == name);
        if is_paused && runs_here {
            self.0.paused_in_memory.lock().insert(name.to_owned());
        } else {
            self.0.paused_in_memory.lock().remove(name);
        }
        self.apply_pauses();
        runs_here
    }

    fn is_configured(&self, name: &str) -> bool {
        self.0.configured.borrow().iter().any(|binding| &*binding.name == name)
    }

    /// Tells the engine which bindings are paused.
    pub(super) fn apply_pauses(&self) {
        // The lock also keeps an older list from overwriting a newer one.
        let in_memory = self.0.paused_in_memory.lock();
        let documents = self.0.catalog.documents();
        let stored = documents.list(PAUSED).map(|(name, _)| name.to_owned());
        self.0.engine.set_paused(stored.chain(in_memory.iter().cloned()).collect());
    }

    /// Applies each change of the pauses, and moves those in memory to the catalog once there is one. Runs until the
    /// node stops.
    pub(super) async fn follow_pauses(self) {
        let (catalog, mut changes) = (&self.0.catalog, self.0.catalog.watch());
        while changes.changed().await.is_ok() {
            let unsaved = if catalog.is_enabled() { self.0.paused_in_memory.lock().clone() } else { BTreeSet::new() };
            for name in unsaved {
                if let Err(error) = catalog.put(&format!("{PAUSED}{name}"), None, Some(&true)).await {
                    tracing::warn!(binding = name, %error, "could not store a pause, so the binding resumes; pause it again");
                }
                self.0.paused_in_memory.lock().remove(&name);
            }
            self.apply_pauses();
        }
    }
}

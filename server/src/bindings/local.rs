//! One node's bindings as operators see them: which run, which are idle and why, and which are paused.
//!
//! A pause is a catalog document, so it survives restarts and moves.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kubemq_api::BindingRows;
use kubemq_connectors::broker::PortSettings;
use kubemq_connectors::config::api::{self, ApiBinding, InvalidField, Spec};
use kubemq_connectors::engine::Phase;
use kubemq_connectors::{Binding, Engine, circles};
use kubemq_management::audit;
use kubemq_management::definitions::Definitions;
use kubemq_node::catalog::{Catalog, CatalogError};
use kubemq_node::session::{Gateway, Session};
use kubemq_runtime::sync::{SyncArc, watch};
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};

use super::changes::Changes;
use super::cluster;
use super::definitions::{BINDINGS, Loaded, PAUSED};
use super::moves::Moves;
use crate::cluster::control::NodeBindings;
use crate::cluster::members::Members;
use crate::viewer::Viewer;

/// How long a change through the API waits for this node to act on it.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How often it checks meanwhile.
const EFFECT_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The status and the pause controls of this node's bindings. Clones share state.
#[derive(Clone)]
pub struct LocalBindings(SyncArc<Inner>);

struct Inner {
    engine: Arc<Engine>,
    catalog: Catalog,
    gateway: Gateway,
    file: watch::Receiver<Arc<[Binding]>>,
    definitions: Definitions,
    loaded: watch::Receiver<Arc<Loaded>>,
    secrets_directory: Option<PathBuf>,
    ports: PortSettings,
    idle: Mutex<Vec<Idle>>,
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
    pub(super) is_warning: bool,
}

/// Why a binding was not paused or resumed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PauseError {
    /// No node has such a binding.
    #[error("no such binding, {0}")]
    NotFound(String),
    /// The change could not be stored.
    #[error(transparent)]
    Catalog(#[from] CatalogError),
}

/// Why a test request was not executed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TryError {
    /// No node has such a binding.
    #[error("no such binding, {0}")]
    NotFound(String),
    /// No node runs it.
    #[error("binding {name} is {state}: {reason}")]
    NotRunning {
        /// The binding's name.
        name: String,
        /// Its state.
        state: String,
        /// The reason for that state.
        reason: String,
    },
    /// The request cannot be passed on to the node that runs it.
    #[error("the binding runs on the node {0}, and the request is too large to forward: send it to that node")]
    TooLarge(String),
    /// The node that runs it did not respond. The request may have been executed.
    #[error("the binding runs on the node {0}, which did not respond ({1}); the request may have been executed")]
    NoResponse(String, String),
}

impl LocalBindings {
    pub(super) fn new(
        engine: Arc<Engine>,
        gateway: Gateway,
        file: watch::Receiver<Arc<[Binding]>>,
        loaded: watch::Receiver<Arc<Loaded>>,
        secrets_directory: Option<PathBuf>,
        ports: PortSettings,
    ) -> Self {
        let current = file.clone();
        let names = move || current.borrow().iter().map(|binding| &*binding.name).collect();
        Self(SyncArc::new(Inner {
            moves: Moves::new(Arc::clone(&engine), gateway.clone()),
            engine,
            catalog: gateway.catalog(),
            definitions: Definitions::new(&BINDINGS, &gateway, names),
            gateway,
            file,
            loaded,
            secrets_directory,
            ports,
            idle: Mutex::default(),
            claims: Mutex::default(),
            conflicts: Mutex::default(),
            pause_lock: Mutex::default(),
        }))
    }

    /// Waits until this node has read the bindings from the API, and returns the valid ones. There are none if the node
    /// stops first.
    pub(crate) async fn wait_for_stored(&self) -> Vec<Binding> {
        let mut loaded = self.0.loaded.clone();
        if loaded.wait_for(|loaded| loaded.api.is_some()).await.is_err() {
            return Vec::new();
        }

        let loaded = Arc::clone(&loaded.borrow());
        loaded.documents().filter_map(|(_, definition)| definition.binding.clone()).collect()
    }

    /// Returns the engine that runs the bindings.
    #[must_use]
    pub fn engine(&self) -> &Arc<Engine> {
        &self.0.engine
    }

    /// Locks the names of the bindings that no other node may start; see [`handover`](super::handover).
    pub(super) fn claims(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.0.claims.lock()
    }

    pub(crate) fn moves(&self) -> &Moves {
        &self.0.moves
    }

    pub(super) fn catalog(&self) -> &Catalog {
        &self.0.catalog
    }

    pub(crate) fn definitions(&self) -> &Definitions {
        &self.0.definitions
    }

    fn loaded(&self) -> Arc<Loaded> {
        Arc::clone(&self.0.loaded.borrow())
    }

    /// Returns one of this node's bindings. A file that was just reloaded counts at once, as it does for the origin.
    pub(crate) fn find(&self, name: &str) -> Option<Binding> {
        let in_file = self.0.file.borrow().iter().find(|binding| &*binding.name == name).cloned();
        in_file.or_else(|| self.loaded().find(name).cloned())
    }

    /// Returns whether a viewer may see a binding.
    pub(crate) fn is_visible(&self, name: &str, viewer: &Viewer) -> bool {
        viewer.may_see_binding(name, self.find(name).as_ref())
    }

    /// Returns those rows of a report whose bindings a viewer may see.
    pub(crate) fn visible_rows(&self, report: NodeBindings, viewer: &Viewer) -> BindingRows {
        let is_visible = |row: &Value| self.is_visible(row["binding"].as_str().unwrap_or_default(), viewer);
        let visible = |rows: Vec<Value>| rows.into_iter().filter(is_visible).collect();

        let report = self.redact_report(report, viewer);
        BindingRows { list: visible(report.list), stats: visible(report.stats) }
    }

    fn is_paused(&self, name: &str) -> bool {
        BINDINGS.is_paused(&self.0.catalog.documents(), name)
    }

    /// Checks a definition from the API, without connecting to anything. This blocks.
    pub(crate) fn validate(&self, name: &str, spec: &Spec) -> Result<ApiBinding, Vec<InvalidField>> {
        let changes = [(name.to_owned(), Some(spec.clone()))];
        self.validate_all(&changes).remove(name).unwrap_or_else(|| Err(Vec::new()))
    }

    /// Checks the definitions of several changes against each other, and against the bindings that stay. A change without
    /// a definition is a deletion, and has no result. This blocks.
    pub(crate) fn validate_all(
        &self,
        changes: &[(String, Option<Spec>)],
    ) -> BTreeMap<String, Result<ApiBinding, Vec<InvalidField>>> {
        let loaded = self.loaded();
        let changed: BTreeSet<&str> = changes.iter().map(|(name, _)| name.as_str()).collect();
        let specs = changes.iter().filter_map(|(name, spec)| Some((name, spec.as_ref()?)));
        let read: Vec<_> = specs.map(|(name, spec)| (name, spec, self.read(name, spec))).collect();

        let broker = super::check::offline_broker(self.0.ports.clone());
        let mut others: Vec<&Binding> = loaded.all().filter(|other| !changed.contains(&*other.name)).collect();
        let mut all_problems = Vec::new();
        for (_, spec, read) in &read {
            all_problems.push(read.as_ref().map(|read| read.check(spec, &others, &broker)).unwrap_or_default());
            others.extend(read.as_ref().map(|read| &read.binding));
        }

        let mut conflicts = self.find_conflicts(others.into_iter());
        let mut results = BTreeMap::new();
        for ((name, _, read), mut problems) in read.into_iter().zip(all_problems) {
            problems.extend(conflicts.remove(name).map(|text| InvalidField { pointer: String::new(), text }));
            results.insert(name.clone(), if problems.is_empty() { read } else { Err(problems) });
        }
        results
    }

    /// Reads a definition and its secrets. This blocks.
    pub(crate) fn read(&self, name: &str, spec: &Spec) -> Result<ApiBinding, Vec<InvalidField>> {
        api::read(name, spec, &kubemq_drivers::REGISTRY, self.0.secrets_directory.as_deref())
    }

    /// Returns the channels of this broker that a binding uses.
    pub(crate) fn channels_of(&self, binding: &Binding) -> circles::LocalChannels {
        circles::local_channels(binding, &|address| self.0.engine.is_local_address(address))
    }

    fn find_conflicts<'a>(&self, bindings: impl Iterator<Item = &'a Binding>) -> BTreeMap<String, String> {
        let is_local = |address: &str| self.0.engine.is_local_address(address);

        // A paused binding passes no message on.
        circles::endless(bindings.filter(|binding| !self.is_paused(&binding.name)), &is_local)
    }

    /// Determines which bindings would close a circle.
    pub(super) fn update_conflicts(&self, definitions: &Loaded) {
        let found = self.find_conflicts(definitions.runnable());
        let before = std::mem::replace(&mut *self.0.conflicts.lock(), found.clone());

        for (name, reason) in found.iter().filter(|(name, _)| !before.contains_key(*name)) {
            tracing::error!(binding = name, "the binding cannot run: {reason}");
        }
    }

    pub(super) fn has_conflict(&self, binding: &Binding) -> bool {
        self.0.conflicts.lock().contains_key(&*binding.name)
    }

    /// Waits briefly until this node has acted on a binding's current document, or on its removal. So a caller can use
    /// a route as soon as it has created it. A binding that still needs a node assigned is not waited for, but its
    /// start in stored events is saved.
    pub(crate) async fn wait_for_effect(&self, name: &str, is_standalone: bool) {
        let revision = self.0.definitions.view().origin(name).stored_revision;
        let has_effect = || {
            let definitions = self.loaded();
            let running = self.0.engine.running(name);
            let Some(definition) = definitions.api.as_ref().and_then(|all| all.get(name)) else {
                return revision == 0 && (running.is_none() || definitions.find(name).is_some());
            };
            let runs_here = |binding: &&Binding| {
                let is_placed = is_standalone || binding.runs_on_every_node() || running.is_some();
                is_placed && definition.obstacle.is_none() && !self.0.catalog.is_on_hold()
            };
            let has_started = |binding: &Binding| {
                running.as_ref().is_some_and(|(it, phase)| **it == *binding && *phase != Phase::Starting)
            };
            revision != 0
                && definition.revision >= revision
                && definition.binding.as_ref().filter(runs_here).is_none_or(has_started)
        };
        let clock = &self.0.gateway.runtime().clock;
        let deadline = clock.now() + EFFECT_TIMEOUT;
        while !has_effect() && clock.now() < deadline {
            clock.sleep(EFFECT_POLL_INTERVAL).await;
        }

        let binding = self.find(name).filter(|_| revision != 0);
        super::starts::save(&self.0.engine, binding.as_slice(), None).await;
    }

    /// Executes a request on a binding's target, on this node or else on one that runs the binding.
    ///
    /// # Errors
    ///
    /// [`TryError`] if no node has executed it. An error of the target is part of the response.
    pub async fn try_request(
        &self,
        session: &Session,
        name: &str,
        payload: &str,
        members: Option<&Members>,
    ) -> Result<Value, TryError> {
        let event = BINDINGS.event("try", name);
        if self.0.engine.running(name).is_some() {
            audit::record(session, event).await;
            return Ok(self.0.engine.request(name, payload.as_bytes()).await);
        }
        let found = self.summarize(&self.report_of_all(members).await).into_iter().find(|binding| binding.name == name);
        let status = found.ok_or_else(|| TryError::NotFound(name.to_owned()))?.status;
        match members.zip(status.nodes.first()) {
            Some((members, node)) => {
                audit::record(session, event).await;
                cluster::try_binding(members, node, name, payload).await
            }
            None => {
                let reason = status.error.unwrap_or_else(|| "no node runs it yet".to_owned());
                Err(TryError::NotRunning { name: name.to_owned(), state: status.state, reason })
            }
        }
    }

    /// Reports on the running bindings.
    #[must_use]
    pub fn running(&self) -> NodeBindings {
        let rows = |report: Value| if let Value::Array(rows) = report { rows } else { Vec::new() };
        NodeBindings { list: rows(self.0.engine.list()), stats: rows(self.0.engine.stats()), ..NodeBindings::default() }
    }

    /// Returns the names of the bindings that this node does not even start, because they are invalid.
    pub(crate) fn rejected(&self) -> BTreeSet<String> {
        let loaded = self.loaded();
        let invalid = loaded.documents().filter(|(_, it)| matches!(it.obstacle, Some((Phase::Invalid, _))));

        let mut names: BTreeSet<String> = self.0.conflicts.lock().keys().cloned().collect();
        names.extend(invalid.map(|(name, _)| name.clone()));
        names.retain(|name| !self.is_paused(name));
        names
    }

    /// Reports on the running and the idle bindings, and on those from the API that this node cannot run.
    #[must_use]
    pub fn report(&self) -> NodeBindings {
        let mut report = self.running();
        report.stopping = self.0.engine.stopping();
        let row = |name: &str, binding: Option<&Binding>, state: &str, reason: &str| {
            json!({
                "binding": name,
                "ready": false,
                "state": if self.is_paused(name) { Phase::Paused.name() } else { state },
                "error": reason,
                "source_type": binding.and_then(|it| it.sources.first()).map(|end| end.kind.about().name),
                "target_type": binding.and_then(|it| it.targets.first()).map(|end| end.kind.about().name),
            })
        };
        for Idle { binding, reason, .. } in &*self.0.idle.lock() {
            report.list.push(row(&binding.name, Some(binding), "idle", reason));
        }

        let conflicts = self.0.conflicts.lock().clone();
        for (name, reason) in &conflicts {
            report.list.push(row(name, self.find(name).as_ref(), Phase::Invalid.name(), reason));
        }

        for (name, definition) in self.loaded().documents() {
            if let Some((phase, reason)) = &definition.obstacle {
                report.list.push(row(name, definition.binding.as_ref(), phase.name(), reason));
            }
        }
        report
    }

    /// Like [`Self::report`], for all nodes.
    pub async fn report_of_all(&self, members: Option<&Members>) -> NodeBindings {
        match members {
            Some(members) => cluster::all_bindings(members, self).await,
            None => self.report(),
        }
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
    pub async fn pause(&self, session: &Session, name: &str, is_paused: bool) -> Result<(), PauseError> {
        if !self.0.definitions.view().exists(name) && !self.is_paused(name) {
            return Err(PauseError::NotFound(name.to_owned()));
        }
        BINDINGS.set_paused(session, name, is_paused).await?;
        self.apply_pauses();
        Ok(())
    }

    /// Tells the engine which bindings are paused.
    pub(super) fn apply_pauses(&self) {
        let _lock = self.0.pause_lock.lock();
        let view = self.0.definitions.view();
        let stored = view.documents.list(PAUSED).map(|(name, _)| name.to_owned());
        // A deleted binding loses its pause before this node has stopped it.
        let running = self.0.engine.status().into_iter().map(|status| status.name);
        let deleted = running.filter(|name| !view.exists(name));
        self.0.engine.set_paused(stored.chain(deleted).collect());
    }

    /// Applies each change of the pauses, until the node stops.
    pub(super) async fn follow_pauses(self) {
        let mut changes = Changes::new(&self.0.catalog);
        while changes.next().await {
            self.apply_pauses();
        }
    }
}

//! One node's bindings as operators see them: which run, which are idle and why, and which are paused.
//!
//! A pause is a catalog document, so it survives restarts and moves.

mod cluster;
mod handler;
mod skip;
mod standby;
mod summary;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kubemq_connectors::broker::PortSettings;
use kubemq_connectors::config::api::{ApiBinding, InvalidField, Spec};
use kubemq_connectors::engine::Phase;
use kubemq_connectors::{Binding, Engine, circles};
use kubemq_gateway::Session;
use kubemq_management::audit;
use kubemq_management::definitions::Definitions;
use kubemq_peers::Members;
use kubemq_replica::catalog::{Catalog, CatalogError};
use kubemq_runtime::Clock;
use kubemq_runtime::sync::{SyncArc, watch};
use serde_json::{Value, json};

pub use self::handler::BindingRequests;
pub use self::skip::{OUTCOME_TIMEOUT, SkipError};
use super::adapter::offline_broker;
use super::definitions::{BINDINGS, Loaded, SpecReader};
use super::placement::{Departure, Idle, Placement, starts};
use super::requests::NodeBindings;

/// How long a change through the API waits for this node to act on it.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How often it checks meanwhile.
const EFFECT_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The status and the pause controls of this node's bindings. Clones share state.
#[derive(Clone)]
pub struct LocalBindings(SyncArc<Parts>);

/// What [`LocalBindings`] consists of.
pub(super) struct Parts {
    pub(super) placement: SyncArc<Placement>,
    /// `None` on a standalone node.
    pub(super) members: Option<Members>,
    pub(super) catalog: Catalog,
    pub(super) clock: Clock,
    pub(super) file: watch::Receiver<Arc<[Binding]>>,
    pub(super) definitions: Definitions,
    pub(super) loaded: watch::Receiver<Arc<Loaded>>,
    pub(super) reader: SpecReader,
    pub(super) ports: PortSettings,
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
    pub(super) fn new(parts: Parts) -> Self {
        Self(SyncArc::new(parts))
    }

    /// Waits until this node has read the bindings from the API, and returns the valid ones. There are none if the node
    /// stops first.
    pub async fn wait_for_stored(&self) -> Vec<Binding> {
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
        self.0.placement.engine()
    }

    /// Returns the definitions in files and from the API.
    pub fn definitions(&self) -> &Definitions {
        &self.0.definitions
    }

    fn loaded(&self) -> Arc<Loaded> {
        Arc::clone(&self.0.loaded.borrow())
    }

    /// Returns one of this node's bindings. A file that was just reloaded counts at once, as it does for the origin.
    pub fn find(&self, name: &str) -> Option<Binding> {
        let in_file = self.0.file.borrow().iter().find(|binding| &*binding.name == name).cloned();
        in_file.or_else(|| self.loaded().find(name).cloned())
    }

    /// Checks a definition from the API, without connecting to anything. This blocks.
    pub fn validate(&self, name: &str, spec: &Spec) -> Result<ApiBinding, Vec<InvalidField>> {
        let changes = [(name.to_owned(), Some(spec.clone()))];
        self.validate_all(&changes).remove(name).unwrap_or_else(|| Err(Vec::new()))
    }

    /// Checks the definitions of several changes against each other, and against the bindings that stay. A change without
    /// a definition is a deletion, and has no result. This blocks.
    pub fn validate_all(
        &self,
        changes: &[(String, Option<Spec>)],
    ) -> BTreeMap<String, Result<ApiBinding, Vec<InvalidField>>> {
        let loaded = self.loaded();
        let changed: BTreeSet<&str> = changes.iter().map(|(name, _)| name.as_str()).collect();
        let specs = changes.iter().filter_map(|(name, spec)| Some((name, spec.as_ref()?)));
        let read: Vec<_> = specs.map(|(name, spec)| (name, spec, self.read(name, spec))).collect();

        let broker = offline_broker(self.0.ports.clone());
        let mut others: Vec<&Binding> = loaded.all().filter(|other| !changed.contains(&*other.name)).collect();
        let mut all_problems = Vec::new();
        for (_, spec, read) in &read {
            all_problems.push(read.as_ref().map(|read| read.check(spec, &others, &broker)).unwrap_or_default());
            others.extend(read.as_ref().map(|read| &read.binding));
        }

        let mut conflicts = self.0.placement.find_conflicts(others.into_iter());
        let mut results = BTreeMap::new();
        for ((name, _, read), mut problems) in read.into_iter().zip(all_problems) {
            problems.extend(conflicts.remove(name).map(|text| InvalidField { pointer: String::new(), text }));
            results.insert(name.clone(), if problems.is_empty() { read } else { Err(problems) });
        }
        results
    }

    /// Reads a definition and its secrets. This blocks.
    pub fn read(&self, name: &str, spec: &Spec) -> Result<ApiBinding, Vec<InvalidField>> {
        self.0.reader.read(name, spec)
    }

    /// Returns the channels of this broker that a binding uses.
    pub fn channels_of(&self, binding: &Binding) -> circles::LocalChannels {
        circles::local_channels(binding, &|address| self.engine().is_local_address(address))
    }

    /// Waits briefly until this node has acted on a binding's current document, or on its removal. So a caller can use
    /// a route as soon as it has created it. A binding that still needs a node assigned is not waited for, but its
    /// start in stored events is saved.
    pub async fn wait_for_effect(&self, name: &str) {
        let revision = self.0.definitions.view().origin(name).stored_revision;
        let has_effect = || {
            let definitions = self.loaded();
            let running = self.engine().running(name);
            let Some(definition) = definitions.api.as_ref().and_then(|all| all.get(name)) else {
                return revision == 0 && (running.is_none() || definitions.find(name).is_some());
            };
            let runs_here = |binding: &&Binding| {
                let is_placed = self.0.members.is_none() || binding.runs_on_every_node() || running.is_some();
                is_placed && definition.obstacle.is_none() && !self.0.catalog.is_on_hold()
            };
            let has_started = |binding: &Binding| {
                running.as_ref().is_some_and(|(it, phase)| **it == *binding && *phase != Phase::Starting)
            };
            revision != 0
                && definition.revision >= revision
                && definition.binding.as_ref().filter(runs_here).is_none_or(has_started)
        };
        let clock = &self.0.clock;
        let deadline = clock.now() + EFFECT_TIMEOUT;
        while !has_effect() && clock.now() < deadline {
            clock.sleep(EFFECT_POLL_INTERVAL).await;
        }

        let binding = self.find(name).filter(|_| revision != 0);
        starts::save(self.engine(), binding.as_slice(), None).await;
    }

    /// Executes a request on a binding's target, on this node or else on one that runs the binding.
    ///
    /// # Errors
    ///
    /// [`TryError`] if no node has executed it. An error of the target is part of the response.
    pub async fn try_request(&self, session: &Session, name: &str, payload: &str) -> Result<Value, TryError> {
        let event = BINDINGS.event("try", name);
        if self.engine().running(name).is_some() {
            audit::record(session, event).await;
            return Ok(self.engine().request(name, payload.as_bytes()).await);
        }
        let found = self.summarize(&self.report_of_all().await).into_iter().find(|binding| binding.name == name);
        let status = found.ok_or_else(|| TryError::NotFound(name.to_owned()))?.status;
        match self.0.members.as_ref().zip(status.nodes.first()) {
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
        NodeBindings { list: rows(self.engine().list()), stats: rows(self.engine().stats()), ..NodeBindings::default() }
    }

    /// Returns the names of the bindings that this node does not even start, because they are invalid.
    pub fn rejected(&self) -> BTreeSet<String> {
        let loaded = self.loaded();
        let invalid = loaded.documents().filter(|(_, it)| matches!(it.obstacle, Some((Phase::Invalid, _))));

        let mut names: BTreeSet<String> = self.0.placement.conflicts().into_keys().collect();
        names.extend(invalid.map(|(name, _)| name.clone()));
        names.retain(|name| !self.0.placement.is_paused(name));
        names
    }

    /// Reports on the running and the idle bindings, and on those from the API that this node cannot run.
    #[must_use]
    pub fn report(&self) -> NodeBindings {
        let mut report = self.running();
        report.stopping = self.engine().stopping();
        let row = |name: &str, binding: Option<&Binding>, state: &str, reason: &str| {
            json!({
                "binding": name,
                "ready": false,
                "state": if self.0.placement.is_paused(name) { Phase::Paused.name() } else { state },
                "error": reason,
                "source_type": binding.and_then(|it| it.sources.first()).map(|end| end.kind.about().name),
                "target_type": binding.and_then(|it| it.targets.first()).map(|end| end.kind.about().name),
            })
        };
        for Idle { binding, reason, .. } in &*self.0.placement.idle() {
            report.list.push(row(&binding.name, Some(binding), "idle", reason));
        }

        let conflicts = self.0.placement.conflicts();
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
    pub async fn report_of_all(&self) -> NodeBindings {
        match &self.0.members {
            Some(members) => cluster::all_bindings(members, self).await,
            None => self.report(),
        }
    }

    /// Pauses or resumes a binding in the whole cluster, and records that in the audit trail.
    ///
    /// # Errors
    ///
    /// [`PauseError`] if there is no such binding, or no leader.
    pub async fn pause(&self, session: &Session, name: &str, is_paused: bool) -> Result<(), PauseError> {
        if !self.0.definitions.view().exists(name) && !self.0.placement.is_paused(name) {
            return Err(PauseError::NotFound(name.to_owned()));
        }
        BINDINGS.set_paused(session, name, is_paused).await?;
        self.0.placement.apply_pauses();
        Ok(())
    }

    /// Has other members subscribe for the bindings that must not miss a message, within `timeout`. Call this before the
    /// node stops serving. In a cluster, no binding starts or moves afterwards.
    pub async fn begin_departure(&self, timeout: Duration) -> Departure {
        let Some(members) = &self.0.members else { return Departure::default() };
        self.0.placement.moves().begin_departure(members, timeout).await
    }

    /// Stops all bindings within `timeout`, and passes those of the `departure` to their next owners.
    pub async fn stop(&self, departure: Departure, timeout: Duration) {
        self.engine().stop(timeout).await;

        if let Some(members) = &self.0.members {
            self.0.placement.moves().finish_departure(members, departure).await;
        }
    }
}

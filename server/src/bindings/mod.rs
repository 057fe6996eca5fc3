//! Runs bindings in this process. Each binding acts as a separate client of the broker, and is defined in a file or
//! through the API. Both may change while the server runs; see `definitions`.
//!
//! In a cluster most bindings run on one node and fail over to another when that node goes down. See `assignment`.
//!
//! The engine is in [`kubemq_connectors`], and reaches the broker through [`kubemq_wire::bindings`].

mod assignment;
mod changes;
mod check;
mod cluster;
pub(crate) mod definitions;
mod holds;
mod local;
mod moves;
mod reconcile;
mod redact;
pub(crate) mod sample;
pub(crate) mod skip;
mod standby;
mod starts;
mod summary;
pub(crate) mod text;
mod transport;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use kubemq_connectors::broker::LocalBroker as _;
use kubemq_connectors::{Binding, Engine};
use kubemq_node::catalog::Catalog;
use kubemq_node::session::Gateway;
use kubemq_node::session::bindings::{SOURCES_DOCUMENT, Sources};
use kubemq_node::status::protections::ProtectionStatus;
use kubemq_runtime::sync::watch;
use kubemq_runtime::{OnFailure, UnixNanos};
use kubemq_wire::bindings::NodeBroker;
use serde::Serialize;
use serde::de::IgnoredAny;

pub use self::check::check;
use self::definitions::Loaded;
pub use self::local::{LocalBindings, PauseError, TryError};
pub(crate) use self::skip::SkipError;
pub use crate::cluster::control::NodeBindings;
use crate::cluster::members::Members;
use crate::config::bindings::Bindings;

/// Starts the bindings and watches their files. In a cluster, only the bindings assigned to this node run. Those in
/// files count as defined at `started_at`.
#[must_use]
pub fn start(
    broker: NodeBroker,
    bindings: Bindings,
    gateway: &Gateway,
    members: Option<Members>,
    started_at: UnixNanos,
) -> LocalBindings {
    let tasks = &gateway.runtime().tasks;
    let (reloading, file) = watch::channel(Arc::<[Binding]>::from(bindings.all.clone()));
    let secrets = bindings.secrets_directory.clone();
    let (loading, loaded) = watch::channel(Arc::new(Loaded::new(&bindings.all, None, &[])));
    let ports = broker.port_settings();
    if ports.authenticates {
        let reporting = report_open(loaded.clone(), ports.interface, gateway.status().protections().clone());
        drop(tasks.spawn("open-bindings", OnFailure::Log, reporting));
    }
    let engine = Arc::new(Engine::new(Arc::new(broker)));
    let local = LocalBindings::new(engine, gateway.clone(), file.clone(), loaded.clone(), secrets.clone(), ports);
    if let Some(members) = &members {
        members.set_bindings(Arc::new(local.clone()));
        drop(tasks.spawn("binding-names", OnFailure::Log, local.definitions().clone().publish_file(file.clone())));
        let publishing = publish_api_names(gateway.catalog(), loaded.clone(), gateway.node_id());
        drop(tasks.spawn("api-binding-names", OnFailure::Log, publishing));
        let publishing = publish_readers(gateway.catalog(), loaded.clone(), gateway.node_id());
        drop(tasks.spawn("binding-readers", OnFailure::Log, publishing));
    }
    if !bindings.all.is_empty() {
        tracing::info!("{} bindings loaded", bindings.all.len());
    }
    let following = definitions::follow(local.definitions().clone(), file, secrets, gateway.clone(), loading);
    bindings.watch(gateway, move |reloaded| reloading.send(reloaded.into()));
    drop(tasks.spawn(
        "binding-sources",
        OnFailure::Log,
        publish_sources(gateway.catalog(), loaded.clone(), gateway.node_id()),
    ));
    drop(tasks.spawn("binding-state-migration", OnFailure::Log, gateway.clone().migrate_binding_state()));
    drop(tasks.spawn("binding-definitions", OnFailure::Log, following));
    drop(tasks.spawn("binding-pauses", OnFailure::Log, local.clone().follow_pauses()));
    let reconciling = reconcile::run(local.clone(), loaded, gateway.clone(), members, started_at);
    drop(tasks.spawn("bindings", OnFailure::Log, reconciling));
    local
}

/// Returns the names of the bindings that accept messages from other machines without authentication.
pub(crate) fn open_to_anyone<'a>(
    bindings: impl Iterator<Item = &'a Binding>,
    interface: Option<IpAddr>,
) -> BTreeSet<String> {
    let is_open =
        |binding: &&Binding| binding.sources.iter().any(|end| (end.kind.about().is_open)(&end.values, interface));
    bindings.filter(is_open).map(|binding| binding.name.to_string()).collect()
}

/// Keeps those names in the node's report, until the node stops.
async fn report_open(mut defined: watch::Receiver<Arc<Loaded>>, interface: Option<IpAddr>, status: ProtectionStatus) {
    loop {
        status.set_open_bindings(open_to_anyone(defined.borrow_and_update().all(), interface));
        if defined.changed().await.is_err() {
            return;
        }
    }
}

/// Tells the other members which bindings from the API this node can run.
async fn publish_api_names(catalog: Catalog, defined: watch::Receiver<Arc<Loaded>>, node: u64) {
    let names = |loaded: &Loaded| -> Vec<String> { loaded.runnable_from_api().map(|it| it.name.to_string()).collect() };
    publish(catalog, defined, node, assignment::API_NAMES_DOCUMENT, names).await;
}

/// Tells the other members whose offsets the bindings in this node's files use, since their files may differ.
async fn publish_readers(catalog: Catalog, defined: watch::Receiver<Arc<Loaded>>, node: u64) {
    let readers = |loaded: &Loaded| definitions::stored_readers(&loaded.files);
    publish(catalog, defined, node, definitions::READERS_DOCUMENT, readers).await;
}

/// Tells the cluster which bindings this node has, whether or not they run.
async fn publish_sources(catalog: Catalog, defined: watch::Receiver<Arc<Loaded>>, node: u64) {
    let sources =
        |loaded: &Loaded| -> Sources { loaded.all().map(|it| (it.name.to_string(), it.has_return_queue())).collect() };
    publish(catalog, defined, node, SOURCES_DOCUMENT, sources).await;
}

/// Keeps a summary of the definitions published as this node's document of this `kind`, until the node stops.
async fn publish<T: Default + PartialEq + Serialize + Sync>(
    catalog: Catalog,
    mut defined: watch::Receiver<Arc<Loaded>>,
    node: u64,
    kind: &str,
    summarize: impl Fn(&Loaded) -> T,
) {
    let mut has_published = false;
    loop {
        let definitions = Arc::clone(&defined.borrow_and_update());
        let summary = summarize(&definitions);
        // No document means no such bindings, so a cluster that has never had any writes nothing.
        has_published |= summary != T::default() || catalog.of_member::<IgnoredAny>(node, kind).is_some();
        let is_due = has_published && definitions.api.is_some();
        tokio::select! {
            biased;
            changed = defined.changed() => if changed.is_err() {
                return;
            },
            () = catalog.keep_published(kind, &summary), if is_due => return,
        }
    }
}

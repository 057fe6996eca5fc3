//! Assembles the parts of a node's bindings, and starts their tasks.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kubemq_connectors::broker::LocalBroker as _;
use kubemq_connectors::{Binding, Engine, Registry};
use kubemq_gateway::Gateway;
use kubemq_management::definitions::Definitions;
use kubemq_replica::Replica;
use kubemq_replica::catalog::Catalog;
use kubemq_runtime::sync::{SyncArc, watch};
use kubemq_runtime::{OnFailure, UnixNanos};

use super::adapter::NodeBroker;
use super::definitions::publish::{publish_api_names, publish_readers, publish_sources, report_open};
use super::definitions::{BINDINGS, Loaded, Loader, SpecReader};
use super::local::{BindingRequests, LocalBindings, Parts};
use super::placement::{Placement, Reconciler};
use super::state::BindingStore;

/// What the program provides to its bindings.
pub struct Options {
    /// The bindings in this node's files, which may be reloaded.
    pub files: watch::Receiver<Arc<[Binding]>>,
    /// The kinds of sources and targets that the program was built with.
    pub registry: &'static Registry,
    /// The directory with the secrets of the bindings from the API.
    pub secrets_directory: Option<PathBuf>,
    /// How often those secrets are read again.
    pub secrets_poll_interval: Duration,
    /// Since when the node has accepted events. The bindings in files count as defined then.
    pub started_at: UnixNanos,
}

/// Starts the bindings. A cluster node passes its handler of `requests`, and runs only the bindings assigned to it.
#[must_use]
pub fn start(
    replica: &Replica,
    gateway: &Gateway,
    broker: NodeBroker,
    requests: Option<&BindingRequests>,
    options: Options,
) -> LocalBindings {
    let Options { files, registry, secrets_directory, secrets_poll_interval, started_at } = options;
    let tasks = &replica.runtime().tasks;
    let initial = Arc::clone(&files.borrow());
    let (loading, loaded) = watch::channel(Arc::new(Loaded::new(&initial, None, &[])));

    let ports = broker.port_settings();
    if ports.authenticates {
        let reporting = report_open(loaded.clone(), ports.interface, replica.status().protections().clone());
        drop(tasks.spawn("open-bindings", OnFailure::Log, reporting));
    }

    let current = files.clone();
    let names = move || current.borrow().iter().map(|binding| &*binding.name).collect();
    let definitions = Definitions::new(&BINDINGS, gateway, names);
    let reader = SpecReader { registry, secrets_directory };
    let engine = Arc::new(Engine::new(Arc::new(broker)));
    let placement = SyncArc::new(Placement::new(replica, engine, definitions.clone()));
    let transport = requests.map(BindingRequests::transport);
    let local = LocalBindings::new(Parts {
        placement: placement.clone(),
        members: transport.map(|transport| transport.members().clone()),
        catalog: Catalog::new(replica),
        clock: replica.runtime().clock.clone(),
        file: files.clone(),
        definitions: definitions.clone(),
        loaded: loaded.clone(),
        reader: reader.clone(),
        ports,
    });

    if let Some(requests) = requests {
        requests.attach(local.clone());
        drop(tasks.spawn("binding-names", OnFailure::Log, definitions.clone().publish_file(files.clone())));
        publish_to_members(replica, &loaded);
    }
    if !initial.is_empty() {
        tracing::info!("{} bindings loaded", initial.len());
    }

    let publishing = publish_sources(Catalog::new(replica), loaded.clone(), replica.node());
    drop(tasks.spawn("binding-sources", OnFailure::Log, publishing));
    let migrating = BindingStore::new(replica, gateway).migrate_binding_state();
    drop(tasks.spawn("binding-state-migration", OnFailure::Log, migrating));
    let following = Loader::new(replica, definitions, reader, secrets_poll_interval).follow(files, loading);
    drop(tasks.spawn("binding-definitions", OnFailure::Log, following));

    let reconciler = Reconciler::new(replica, placement.clone(), transport.cloned());
    drop(tasks.spawn("binding-pauses", OnFailure::Log, async move { placement.follow_pauses().await }));
    drop(tasks.spawn("bindings", OnFailure::Log, reconciler.run(loaded, gateway.clone(), started_at)));
    local
}

/// Starts the tasks that tell the other members what this node can run, and whose offsets it uses.
fn publish_to_members(replica: &Replica, loaded: &watch::Receiver<Arc<Loaded>>) {
    let tasks = &replica.runtime().tasks;

    let publishing = publish_api_names(Catalog::new(replica), loaded.clone(), replica.node());
    drop(tasks.spawn("api-binding-names", OnFailure::Log, publishing));

    let publishing = publish_readers(Catalog::new(replica), loaded.clone(), replica.node());
    drop(tasks.spawn("binding-readers", OnFailure::Log, publishing));
}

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
mod local;
mod reconcile;
mod summary;

use std::sync::Arc;

use kubemq_connectors::{Binding, Engine};
use kubemq_node::catalog::Catalog;
use kubemq_node::replication::replica::Replica;
use kubemq_runtime::OnFailure;
use kubemq_runtime::sync::watch;
use kubemq_wire::bindings::NodeBroker;

pub use self::check::check;
use self::definitions::Loaded;
pub use self::local::{LocalBindings, PauseError, TryError};
use crate::config::bindings::Bindings;
pub use crate::peers::control::NodeBindings;
use crate::peers::members::Members;

/// Starts the bindings and watches their files. In a cluster, only the bindings assigned to this node run.
#[must_use]
pub fn start(broker: NodeBroker, bindings: Bindings, replica: &Replica, members: Option<Members>) -> LocalBindings {
    let tasks = &replica.runtime().tasks;
    let (reloading, file) = watch::channel(Arc::<[Binding]>::from(bindings.all.clone()));
    let secrets = bindings.secrets_directory.clone();
    let (loading, loaded) = watch::channel(Arc::new(Loaded { files: Arc::clone(&file.borrow()), api: None }));
    let engine = Arc::new(Engine::new(Arc::new(broker)));
    let local = LocalBindings::new(engine, replica.clone(), file.clone(), loaded.clone(), secrets.clone());
    if let Some(members) = &members {
        members.set_bindings(Arc::new(local.clone()));
        drop(tasks.spawn("binding-names", OnFailure::Log, local.definitions().clone().publish_file(file.clone())));
        let publishing = publish_api_names(Catalog::new(replica), loaded.clone(), replica.node());
        drop(tasks.spawn("api-binding-names", OnFailure::Log, publishing));
    }
    if !bindings.all.is_empty() {
        tracing::info!("{} bindings loaded", bindings.all.len());
    }
    let following = definitions::follow(local.definitions().clone(), file, secrets, replica.clone(), loading);
    bindings.watch(replica, move |reloaded| reloading.send(reloaded.into()));
    drop(tasks.spawn("binding-definitions", OnFailure::Log, following));
    drop(tasks.spawn("binding-pauses", OnFailure::Log, local.clone().follow_pauses()));
    drop(tasks.spawn("bindings", OnFailure::Log, reconcile::run(local.clone(), loaded, replica.clone(), members)));
    local
}

/// Tells the other members which bindings from the API this node can run.
async fn publish_api_names(catalog: Catalog, mut defined: watch::Receiver<Arc<Loaded>>, node: u64) {
    let mut has_published = false;
    loop {
        let definitions = Arc::clone(&defined.borrow_and_update());
        let names: Vec<&str> = definitions.runnable_from_api().map(|binding| &*binding.name).collect();
        // No document means no such bindings, so a cluster that has never had any writes nothing.
        has_published |=
            !names.is_empty() || catalog.of_member::<Vec<String>>(node, assignment::API_NAMES_DOCUMENT).is_some();
        let is_due = has_published && definitions.api.is_some();
        tokio::select! {
            biased;
            changed = defined.changed() => if changed.is_err() {
                return;
            },
            () = catalog.keep_published(assignment::API_NAMES_DOCUMENT, &names), if is_due => return,
        }
    }
}

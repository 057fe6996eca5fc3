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
use kubemq_runtime::sync::watch;
use kubemq_runtime::{Clock, OnFailure};
use kubemq_wire::bindings::NodeBroker;

pub use self::check::check;
use self::definitions::Definitions;
pub use self::local::{LocalBindings, PauseError, TryError};
use crate::config::bindings::Bindings;
pub use crate::peers::control::NodeBindings;
use crate::peers::members::Members;

/// Starts the bindings and watches their files. In a cluster, only the bindings assigned to this node run.
#[must_use]
pub fn start(broker: NodeBroker, bindings: Bindings, replica: &Replica, members: Option<Members>) -> LocalBindings {
    let (tasks, catalog) = (&replica.runtime().tasks, Catalog::new(replica));
    let (files, secrets) = (Arc::<[Binding]>::from(bindings.all.clone()), bindings.secrets_directory.clone());
    let (defining, defined) = watch::channel(Arc::new(Definitions { files: Arc::clone(&files), api: None }));
    let (reloaded, files) = watch::channel(files);
    let engine = Arc::new(Engine::new(Arc::new(broker)));
    let local = LocalBindings::new(engine, replica.clone(), defined.clone(), secrets.clone());
    if let Some(members) = &members {
        members.set_bindings(Arc::new(local.clone()));
        drop(tasks.spawn("binding-names", OnFailure::Log, publish_file_names(catalog.clone(), files.clone())));
        let publishing = publish_api_names(catalog, defined.clone(), replica.node());
        drop(tasks.spawn("api-binding-names", OnFailure::Log, publishing));
    }
    if !bindings.all.is_empty() {
        tracing::info!("{} bindings loaded", bindings.all.len());
    }
    if !bindings.watched.is_empty() {
        let watching = watch_files(bindings, reloaded, replica.runtime().clock.clone());
        drop(tasks.spawn("binding-files", OnFailure::Log, watching));
    }
    let following = definitions::follow(files, secrets, replica.clone(), defining);
    drop(tasks.spawn("binding-definitions", OnFailure::Log, following));
    drop(tasks.spawn("binding-pauses", OnFailure::Log, local.clone().follow_pauses()));
    drop(tasks.spawn("bindings", OnFailure::Log, reconcile::run(local.clone(), defined, replica.clone(), members)));
    local
}

/// Tells the other members which bindings this node has in its files.
async fn publish_file_names(catalog: Catalog, mut files: watch::Receiver<Arc<[Binding]>>) {
    loop {
        let names: Vec<String> = files.borrow_and_update().iter().map(|binding| binding.name.to_string()).collect();
        tokio::select! {
            biased;
            Ok(()) = files.changed() => {}
            () = catalog.keep_published(assignment::FILE_NAMES_DOCUMENT, &names) => return,
        }
    }
}

/// Tells the other members which bindings from the API this node can run.
async fn publish_api_names(catalog: Catalog, mut defined: watch::Receiver<Arc<Definitions>>, node: u64) {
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

async fn watch_files(mut bindings: Bindings, reloaded: watch::Sender<Arc<[Binding]>>, clock: Clock) {
    while !reloaded.is_closed() {
        bindings.watched.changed(&clock).await;
        reload(&mut bindings);
        reloaded.send(bindings.all.clone().into());
    }
}

fn reload(bindings: &mut Bindings) {
    match bindings.reload() {
        Ok(new) => {
            *bindings = new;
            tracing::info!("reloaded bindings: {} configured", bindings.all.len());
            bindings.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        }
        Err(invalid) => tracing::error!("cannot reload bindings; keeping the current ones: {invalid}"),
    }
}

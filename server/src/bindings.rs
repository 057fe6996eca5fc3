//! Runs bindings in this process. Each binding acts as a separate client of the broker, and binding files are reloaded
//! while the server runs.
//!
//! In a cluster most bindings run on one node and fail over to another when that node goes down. See `assignment`.
//!
//! The engine is in [`kubemq_connectors`]. This module gives it in-process access to the broker, without a socket and
//! without copying bodies, and watches the binding files.

mod assignment;
mod broker;
mod check;
mod failure;
mod local;
mod reconcile;
pub(crate) mod stored;
mod traces;

use std::sync::Arc;
use std::time::Duration;

use kubemq_connectors::{Binding, Engine};
use kubemq_node::catalog::Catalog;
use kubemq_node::replication::replica::Replica;
use kubemq_runtime::sync::watch;
use kubemq_runtime::{Clock, OnFailure};

pub(crate) use self::assignment::published_names;
pub use self::broker::NodeBroker;
pub use self::check::check;
pub use self::local::{LocalBindings, NodeBindings, PauseError};
use crate::config::bindings::Bindings;
use crate::peers::members::Members;

/// How often binding files are polled for changes.
const FILE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait after a file changes before reading it, because the writer may not have finished.
const RELOAD_DEBOUNCE: Duration = Duration::from_millis(200);

/// Starts the bindings and watches their files. In a cluster, only the bindings assigned to this node run.
#[must_use]
pub fn start(broker: NodeBroker, bindings: Bindings, replica: &Replica, members: Option<Members>) -> LocalBindings {
    let (tasks, catalog) = (&replica.runtime().tasks, Catalog::new(replica));
    let (reloaded, configured) = watch::channel(Arc::<[Binding]>::from(bindings.all.clone()));
    let local = LocalBindings::new(Arc::new(Engine::new(Arc::new(broker))), catalog.clone(), configured.clone());
    if let Some(members) = &members {
        members.set_bindings(local.clone());
        drop(tasks.spawn("binding-names", OnFailure::Log, publish_names(catalog, configured.clone())));
    }
    if bindings.all.is_empty() && !bindings.may_change() {
        return local;
    }
    if !bindings.all.is_empty() {
        tracing::info!("{} bindings loaded", bindings.all.len());
    }
    if bindings.may_change() {
        let watching = watch_files(bindings, reloaded, replica.runtime().clock.clone());
        drop(tasks.spawn("binding-files", OnFailure::Log, watching));
    }
    drop(tasks.spawn("binding-pauses", OnFailure::Log, local.clone().follow_pauses()));
    drop(tasks.spawn("bindings", OnFailure::Log, reconcile::run(local.clone(), configured, replica.clone(), members)));
    local
}

/// Tells the other members which bindings this node has.
async fn publish_names(catalog: Catalog, mut configured: watch::Receiver<Arc<[Binding]>>) {
    loop {
        let names: Vec<String> =
            configured.borrow_and_update().iter().map(|binding| binding.name.to_string()).collect();
        tokio::select! {
            biased;
            Ok(()) = configured.changed() => {}
            () = catalog.keep_published(assignment::NAMES_DOCUMENT, &names) => return,
        }
    }
}

async fn watch_files(mut bindings: Bindings, reloaded: watch::Sender<Arc<[Binding]>>, clock: Clock) {
    while !reloaded.is_closed() {
        clock.sleep(FILE_POLL_INTERVAL).await;
        if bindings.have_changed() {
            clock.sleep(RELOAD_DEBOUNCE).await;
            reload(&mut bindings);
            reloaded.send(bindings.all.clone().into());
        }
    }
}

fn reload(bindings: &mut Bindings) {
    match bindings.reload() {
        Ok(new) => {
            *bindings = new;
            tracing::info!("reloaded bindings: {} configured", bindings.all.len());
            bindings.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        }
        Err(invalid) => {
            tracing::error!("cannot reload bindings; keeping the current ones: {invalid}");
            bindings.skip_changes();
        }
    }
}

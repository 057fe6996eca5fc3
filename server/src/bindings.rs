//! Runs bindings in this process. Each binding acts as a separate client of the broker, and binding files are reloaded
//! while the server runs.
//!
//! In a cluster each binding runs on one node and fails over to another when that node goes down. See `assignment`.
//!
//! The engine is in [`kubemq_connectors`]. This module gives it in-process access to the broker, without a socket and
//! without copying bodies, and watches the binding files.

mod assignment;
mod broker;
mod failure;
pub(crate) mod stored;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kubemq_connectors::{Binding, Engine};
use kubemq_node::replication::replica::Replica;
use kubemq_runtime::{Clock, OnFailure};

use crate::config::bindings::Bindings;

use self::assignment::{Assignment, HANDOVER_DELAY};
pub use self::broker::NodeBroker;
use crate::peers::members::Members;

/// How often binding files are polled for changes.
const FILE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait after a file changes before reading it, because the writer may not have finished.
const RELOAD_DEBOUNCE: Duration = Duration::from_millis(200);

/// Starts the bindings and watches their files. In a cluster, only the bindings assigned to this node run.
#[must_use]
pub fn start(broker: NodeBroker, bindings: Bindings, replica: &Replica, members: Option<Members>) -> Arc<Engine> {
    let (engine, runtime) = (Arc::new(Engine::new(Arc::new(broker))), replica.runtime());
    if let Some(members) = &members {
        members.set_engine(&engine);
    }
    if bindings.all.is_empty() && !bindings.may_change() {
        return engine;
    }
    let assignment = match members {
        Some(members) => Assignment::for_member(replica.node(), members, runtime),
        None => Assignment::Standalone(replica.leadership().leading()),
    };
    let task = reconcile(Arc::clone(&engine), bindings, assignment, runtime.clock.clone());
    drop(runtime.tasks.spawn("bindings", OnFailure::Log, task));
    engine
}

async fn reconcile(engine: Arc<Engine>, mut bindings: Bindings, mut assignment: Assignment, clock: Clock) {
    if !bindings.all.is_empty() {
        tracing::info!("{} bindings loaded", bindings.all.len());
    }
    let mut previous_members = BTreeSet::new();
    loop {
        let live_members = assignment.live_members();
        if assignment.is_clustered() && !live_members.is_subset(&previous_members) {
            // Stop bindings that moved away immediately. Start those that moved here only once their previous owner has
            // had time to learn of the change.
            let stays = |binding: &&Binding| {
                assignment.includes(binding, &previous_members) && assignment.includes(binding, &live_members)
            };
            engine.apply(bindings.all.iter().filter(stays).cloned().collect()).await;
            clock.sleep(HANDOVER_DELAY).await;
            if assignment.live_members() != live_members {
                continue;
            }
        }
        engine
            .apply(bindings.all.iter().filter(|binding| assignment.includes(binding, &live_members)).cloned().collect())
            .await;
        previous_members = live_members;
        let moved = assignment.changed();
        if !bindings.may_change() {
            if moved.await.is_err() {
                return;
            }
            continue;
        }
        let changed = async {
            loop {
                clock.sleep(FILE_POLL_INTERVAL).await;
                if bindings.have_changed() {
                    return clock.sleep(RELOAD_DEBOUNCE).await;
                }
            }
        };
        let has_moved = tokio::select! {
            biased;
            moved = moved => if moved.is_err() { return } else { true },
            () = changed => false,
        };
        if !has_moved {
            reload(&mut bindings);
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

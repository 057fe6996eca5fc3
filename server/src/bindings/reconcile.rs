//! Keeps the engine running exactly the bindings that are assigned to this node.

use std::collections::BTreeSet;
use std::sync::Arc;

use kubemq_connectors::Binding;
use kubemq_management::hold::ON_HOLD;
use kubemq_node::catalog::Catalog;
use kubemq_node::replication::replica::Replica;
use kubemq_runtime::OnFailure;
use kubemq_runtime::sync::watch;

use super::LocalBindings;
use super::assignment::{Assignment, HANDOVER_DELAY, Place, poll_live_members, published_names};
use super::changes::Changes;
use super::definitions::Loaded;
use super::local::Idle;
use crate::peers::members::Members;

/// Applies each change of the configuration or the assignment, until the node stops.
pub(super) async fn run(
    local: LocalBindings,
    mut defined: watch::Receiver<Arc<Loaded>>,
    replica: Replica,
    members: Option<Members>,
) {
    let runtime = replica.runtime();
    let catalog = Catalog::new(&replica);
    // A node that has never had a binding sends no heartbeats.
    if defined.wait_for(|definitions| definitions.runnable().next().is_some()).await.is_err() {
        return;
    }
    // Until the node has caught up, it may not know of a pause or a hold.
    replica.leadership().wait_until_serving().await;
    catalog.wait_for_stored_hold().await;
    let (heartbeats, mut live) = watch::channel(BTreeSet::from_iter(members.is_none().then(|| replica.node())));
    if let Some(members) = members.clone().filter(|members| !members.membership().topology().is_replica) {
        let polling = poll_live_members(members, runtime.clone(), heartbeats);
        drop(runtime.tasks.spawn("binding-heartbeats", OnFailure::Log, polling));
    }
    let current = |live: &mut watch::Receiver<BTreeSet<u64>>| Assignment {
        node: replica.node(),
        voters: replica.raft().status().voters.into_keys().collect(),
        live: live.borrow_and_update().clone(),
        names: if members.is_some() { published_names(&catalog) } else { [].into() },
        is_on_hold: catalog.is_on_hold(),
    };
    let mut documents = Changes::new(&catalog);
    let mut previous = Assignment::default();
    let mut applied = Arc::default();
    loop {
        let definitions = Arc::clone(&defined.borrow_and_update());
        let assignment = current(&mut live);
        let have_circles_changed = local.update_circles(&definitions);

        if have_circles_changed || assignment != previous || !Arc::ptr_eq(&definitions, &applied) {
            let all = || definitions.runnable().filter(|binding| !local.closes_circle(binding));
            let is_here = |binding: &&Binding| assignment.place(binding) == Place::Here;
            let stays = |binding: &&Binding| binding.runs_on_every_node() || previous.place(binding) == Place::Here;
            local.apply_pauses();
            if assignment.needs_handover(&previous) && !all().filter(is_here).all(|binding| stays(&binding)) {
                // Stop bindings that moved away immediately. Start those that moved here only once their previous owner
                // has had time to learn of the change.
                let staying = all().filter(is_here).filter(stays).cloned().collect();
                local.engine().apply(staying).await;
                runtime
                    .clock
                    .sleep(members.as_ref().map_or(HANDOVER_DELAY, |members| members.stretch(HANDOVER_DELAY)))
                    .await;
                if current(&mut live) != assignment {
                    applied = Arc::default();
                    continue;
                }
            }
            let here = all().filter(is_here).cloned().collect();
            local.engine().apply(here).await;
            local.set_idle(all().filter_map(|binding| idle(binding, &assignment, members.as_ref())).collect());
            previous = assignment;
            applied = definitions;
        }
        tokio::select! {
            biased;
            Ok(()) = live.changed() => {}
            Ok(()) = defined.changed() => {}
            has_changed = documents.next() => if !has_changed {
                return;
            },
        }
    }
}

/// Returns why a binding does not run here, unless another node does its work.
fn idle(binding: &Binding, assignment: &Assignment, members: Option<&Members>) -> Option<Idle> {
    let (reason, is_warning) = match assignment.place(binding) {
        Place::OnHold => (ON_HOLD.to_owned(), false),
        Place::Unassigned => ("it is waiting for the leader to assign it to a node".to_owned(), false),
        Place::OnlyOnReplicas => ("only replicas have it, and they do not run it: add it to a voter".to_owned(), true),
        Place::Elsewhere(owner) if binding.has_local_source() && binding.placement.is_none() => {
            let name = members.zip(owner).and_then(|(members, owner)| members.membership().names().remove(&owner));
            let reason = format!(
                "it runs on {}, so this node's folders are not read: set `placement: every_node` if each node has its \
                 own folders, or `placement: one_node` if they are shared",
                name.map_or_else(|| "another node".to_owned(), |name| format!("the node {name}"))
            );
            (reason, true)
        }
        Place::Here | Place::Elsewhere(_) => return None,
    };
    Some(Idle { binding: binding.clone(), reason, is_warning })
}

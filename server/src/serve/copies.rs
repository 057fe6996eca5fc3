//! Puts a copy of a broker on hold, so that it does not repeat the work of its source.
//!
//! A node whose directory may be a copy starts on a hold of its own. If it joins a leader that is not on hold, it was only
//! moved, and goes on. If it leads, the whole cluster goes on hold.

use std::collections::BTreeSet;
use std::time::Duration;

use kubemq_gateway::Gateway;
use kubemq_management::hold;
use kubemq_peers::Members;
use kubemq_replica::catalog::HOLD;
use kubemq_runtime::OnFailure;

use super::ServerError;
use super::environment::NodeEnvironment;
use crate::data_dir::origin::Origin;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A data directory that may be a copy.
pub(super) struct Suspicion {
    sign: &'static str,
    /// It is recorded only once the matter is settled, so a restart in between changes nothing.
    origin: Origin,
}

/// Compares the data directory and the peers' addresses with those of the last start.
pub(super) async fn examine(
    environment: &NodeEnvironment,
    peers: BTreeSet<String>,
) -> Result<Option<Suspicion>, ServerError> {
    let NodeEnvironment { disk, data, .. } = environment.clone();
    let examining = async move {
        let origin = Origin::current(&data, peers);
        let Ok(earlier) = Origin::read(&*disk, &data).await else {
            return Some(Suspicion { sign: "the file ORIGIN in the data directory cannot be read", origin });
        };
        if let Some(sign) = earlier.as_ref().and_then(|earlier| origin.sign_of_copy(earlier)) {
            return Some(Suspicion { sign, origin });
        }

        if earlier.as_ref() != Some(&origin) {
            origin.write(&*disk, &data).await;
        }
        None
    };

    let examined = environment.runtime.tasks.spawn_thread("origin", OnFailure::Log, examining).await;
    examined.map_err(|_| ServerError::Task { task: "origin" })
}

impl Suspicion {
    /// Ends the hold that this node has started on, or extends it to the cluster.
    pub(super) async fn settle(self, gateway: Gateway, members: Option<Members>, environment: NodeEnvironment) {
        let catalog = gateway.catalog();

        loop {
            gateway.leadership().wait_until_serving().await;
            let Some(members) = members.as_ref().filter(|_| !gateway.leadership().is_leader()) else {
                tracing::warn!(
                    cause = self.sign,
                    "this broker may be a copy, so it starts on hold: its bindings and schedules would repeat the \
                     original's work. If it was only moved, run `kubemq cluster resume`"
                );
                hold::extend_to_cluster(&gateway).await;
                break;
            };

            let view = members.status().await;
            let is_leader_active = view.problem.is_none() && !view.on_hold;
            if is_leader_active || catalog.documents().get(HOLD).is_some() {
                catalog.set_local_hold(false);
                break;
            }
            gateway.runtime().clock.sleep(POLL_INTERVAL).await;
        }

        let NodeEnvironment { disk, data, runtime, .. } = environment;
        let origin = self.origin;
        let writing = async move { origin.write(&*disk, &data).await };
        runtime.tasks.spawn_thread("origin", OnFailure::Log, writing).await.ok();
    }
}

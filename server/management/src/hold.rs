//! The hold: while it lasts, nothing runs that would repeat the work of the cluster that the data came from, or remove
//! data. A restore starts it, and so does a node that is started with `cluster.hold` or on a copied directory.

use std::time::Duration;

use kubemq_broker::{Name, OperationError, Step};
use kubemq_gateway::{Caller, Gateway, Session};
use kubemq_replica::catalog::{CatalogError, HOLD, put_operation};

use crate::audit::{self, AuditEvent};

/// What a job, a schedule or a binding says while it waits for the hold to end.
pub const ON_HOLD: &str = "the broker is on hold until you run `kubemq cluster resume`";

/// The backoff after the hold could not be stored.
const RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// Puts this node on hold at once. The returned task does so for the whole cluster, and runs until the node stops.
pub(crate) fn start(gateway: &Gateway) -> impl Future<Output = ()> + Send + use<> {
    let gateway = gateway.clone();
    gateway.catalog().set_local_hold(true);

    async move {
        extend_to_cluster(&gateway).await;
        std::future::pending::<()>().await;
    }
}

/// Replaces this node's local hold by a hold of the whole cluster.
pub async fn extend_to_cluster(gateway: &Gateway) {
    let session = gateway.session(Caller::default());
    loop {
        gateway.leadership().wait_until_serving().await;
        match store(&session, true).await {
            Ok(_) => break,
            Err(error) => tracing::debug!(%error, "could not store the hold; will retry"),
        }
        gateway.runtime().clock.sleep(RETRY_BACKOFF).await;
    }

    // Make sure that this node has applied the change, before it relies on its own documents again.
    while gateway.state().read(|_| ()).await.is_err() {
        gateway.runtime().clock.sleep(RETRY_BACKOFF).await;
    }
    gateway.catalog().set_local_hold(false);
}

/// Ends the hold, and returns whether there was one. The caller checks the permission.
///
/// # Errors
///
/// [`CatalogError`] if nothing was written or the outcome is unknown.
pub async fn end(session: &Session) -> Result<bool, CatalogError> {
    let has_ended = store(session, false).await?;
    if has_ended {
        tracing::info!("the hold has ended: bindings, schedules, jobs, retention and expiry are active");
    }
    Ok(has_ended)
}

/// Returns the guard that fails on hold. A hold may start between the planning of a chain and its commit.
pub(crate) fn guard() -> Result<Step, OperationError> {
    let name = Name::new(HOLD).map_err(|_| OperationError::Name)?;
    Ok(Step::Revision { name, revision: 0 })
}

/// Returns whether that was a change.
async fn store(session: &Session, is_on_hold: bool) -> Result<bool, CatalogError> {
    let was_on_hold = session.gateway().state().read(|state| state.documents().get(HOLD).is_some()).await?;
    if was_on_hold == is_on_hold {
        return Ok(false);
    }

    let mut steps = vec![Step::Run(put_operation(HOLD, None, is_on_hold.then_some(&true))?)];
    if is_on_hold {
        steps.extend(session.gateway().bucket_owner().suspension().map(Step::Run));
    }

    let event = AuditEvent::new(if is_on_hold { "cluster.hold" } else { "cluster.resume" }, "cluster");
    audit::commit(session, steps, event).await?;
    Ok(true)
}

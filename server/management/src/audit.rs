//! Writes the audit trail: who changed what, and who read message bodies. [`AuditRecord`] describes its format.

use std::time::Duration;

use kubemq_broker::{Operation, Outcome, Step};
use kubemq_gateway::Session;
pub use kubemq_gateway::audit::{AuditEvent, AuditRecord};
use kubemq_replica::catalog::{CatalogError, put_operation};
use serde::Serialize;

/// How long a call waits for a record that stands alone to be committed.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Records something that is not a single change of the replicated state, such as a backup. It does not fail, because
/// an operator must be able to work on a cluster without a leader.
pub async fn record(session: &Session, event: AuditEvent) {
    store(session, session.audit_record("", event)).await;
}

/// Like `Catalog::put`, and records `event` if the document is written. The caller checks the permission.
///
/// # Errors
///
/// As `Catalog::put`.
pub async fn put_document<T: Serialize + Sync>(
    session: &Session,
    name: &str,
    revision: Option<u64>,
    value: Option<&T>,
    event: AuditEvent,
) -> Result<(), CatalogError> {
    commit(session, vec![Step::Run(put_operation(name, revision, value)?)], event).await.map(drop)
}

/// Commits a chain of `steps` and their record, and returns the outcome of its first operation.
pub(crate) async fn commit(session: &Session, steps: Vec<Step>, event: AuditEvent) -> Result<Outcome, CatalogError> {
    session.gateway().catalog().commit(&chain(session, steps, event)).await
}

/// Returns the chain of `steps` and their record.
pub(crate) fn chain(session: &Session, mut steps: Vec<Step>, event: AuditEvent) -> Operation {
    steps.extend(session.audit_record("", event).to_operation(&session.runtime().random).map(Step::Run));
    Operation::Chain { steps }
}

/// Stores a record on its own, or logs it if that fails.
pub(crate) async fn store(session: &Session, record: AuditRecord) {
    let gateway = session.gateway();
    let runtime = session.runtime();
    let can_store = gateway.arrivals().full_index_error().is_none();
    if can_store && let Some(publish) = record.to_operation(&runtime.random) {
        let outcomes = runtime.clock.timeout(COMMIT_TIMEOUT, gateway.proposer().submit(vec![publish.to_bytes()])).await;
        if matches!(&outcomes, Ok(Ok(outcomes)) if matches!(outcomes[..], [Outcome::Stored { .. }])) {
            return;
        }
    }
    record.log();
}

#[cfg(test)]
mod tests {
    use kubemq_broker::{AUDIT_CHANNEL, Kind};
    use kubemq_formats::Subscriber;
    use kubemq_gateway::{Caller, Error};
    use kubemq_proto::subscribe::Position;
    use kubemq_storage::fs::MemoryDisk;

    use super::*;
    use crate::start::tests::start;

    #[tokio::test(flavor = "multi_thread")]
    async fn only_admins_and_bindings_subscribe_to_the_trail() {
        let (node, management) = start(&MemoryDisk::default()).await;
        let event = AuditEvent::new("document.put", "a");
        put_document(&node.session(), "a", Some(0), Some(&1), event.clone()).await.unwrap();
        put_document(&node.session(), "a", Some(0), Some(&2), event.clone()).await.unwrap_err();
        let subscriber = Subscriber { client: "c".into(), channel: AUDIT_CHANNEL.into(), group: String::new() };
        let first = Position::First;
        let remote = node.gateway().session(Caller { address: Some([127, 0, 0, 1].into()), ..Caller::default() });
        assert_eq!(remote.stored_events().subscribe_stored(&subscriber, first).await.err(), Some(Error::StoredChannel));
        assert_eq!(
            management.browser.search(&remote, Kind::EventsStore, AUDIT_CHANNEL, &Default::default()).await.err(),
            Some(Error::NotAdmin.into())
        );

        let mut trail = node.session().stored_events().subscribe_stored(&subscriber, first).await.unwrap();
        let stored = std::future::poll_fn(|cx| trail.poll_next(cx)).await.unwrap().into_event().unwrap();
        assert_eq!(serde_json::from_slice::<AuditRecord>(&stored.message.body).unwrap().event, event);
        let records = node.gateway().state().read_local(|state| state.audit_trail().unwrap().waiting());
        assert_eq!(records, 1, "a rejected change has no record");
        drop(trail);
        node.stop().await;
    }
}

//! Pausing and resuming the deliveries of a queue. The node's dispatcher follows the documents that are written here.

use kubemq_broker::{ChannelId, Kind, OperationError, Sequences, Step};
use kubemq_gateway::Session;
use kubemq_policy::access::Action;
use kubemq_replica::catalog::{CatalogError, put_operation};
use kubemq_replica::dispatch::{PAUSE_PREFIX, paused_queues};

use crate::audit::{self, AuditEvent};
use crate::error::ManagementError;
use crate::state::channel_id;

/// The max number of queues that are paused at the same time.
pub const MAX_PAUSED_QUEUES: usize = 1000;
/// The max number of pauses of deleted queues that one change removes from the catalog.
const MAX_REMOVALS: usize = 16;

/// Pauses or resumes a queue, and returns once all reachable nodes know it. Repeating a call changes nothing.
///
/// # Errors
///
/// If the caller may not write to the queue, there is no such queue, too many are paused, or the change is rejected or
/// its outcome is unknown.
pub async fn set_paused(session: &Session, name: &str, is_paused: bool) -> Result<(), ManagementError> {
    session.check("", Kind::Queue, name, Action::Write)?;
    session.gateway().leadership().barrier().await?;
    let queue = channel_id(session, Kind::Queue, name)?;
    let (paused, deleted): (Vec<ChannelId>, Vec<ChannelId>) = session
        .gateway()
        .state()
        .read_local(|state| paused_queues(state.documents()).partition(|queue| state.channel_by_id(*queue).is_some()));
    if is_paused && paused.len() >= MAX_PAUSED_QUEUES && !paused.contains(&queue) {
        return Err(ManagementError::Conflict(format!("{MAX_PAUSED_QUEUES} queues are already paused; resume one")));
    }
    // Without sequences, this guard only checks that the queue still exists.
    let mut steps = vec![Step::Alive { channel: queue, sequences: Sequences::new() }];
    for deleted in deleted.into_iter().take(MAX_REMOVALS) {
        steps.push(write_pause(deleted, false)?);
    }
    steps.push(write_pause(queue, is_paused)?);
    let event = AuditEvent::on_channel(if is_paused { "channel.pause" } else { "channel.resume" }, Kind::Queue, name);
    match audit::commit(session, steps, event).await {
        Ok(_) => Ok(()),
        Err(CatalogError::Rejected(OperationError::Conflict)) => Err(ManagementError::no_channel(Kind::Queue, name)),
        Err(error) => Err(error.into()),
    }
}

fn write_pause(queue: ChannelId, is_paused: bool) -> Result<Step, CatalogError> {
    Ok(Step::Run(put_operation(&format!("{PAUSE_PREFIX}{}", queue.0), None, is_paused.then_some(&true))?))
}

#[cfg(test)]
mod tests {
    use futures_util::future::try_join_all;
    use kubemq_storage::fs::MemoryDisk;

    use super::*;
    use crate::start::tests::start;
    use crate::state::applied_documents;

    #[tokio::test(flavor = "multi_thread")]
    async fn the_number_of_paused_queues_is_limited_and_deleted_ones_do_not_count() {
        let (node, _) = start(&MemoryDisk::default()).await;
        let session = node.session();
        let names: Vec<String> = (0..=MAX_PAUSED_QUEUES).map(|number| number.to_string()).collect();
        try_join_all(names.iter().map(|name| session.channel_admin().create_channel("", Kind::Queue, name)))
            .await
            .unwrap();
        try_join_all(names[1..].iter().map(|name| set_paused(&session, name, true))).await.unwrap();
        assert!(matches!(set_paused(&session, "0", true).await, Err(ManagementError::Conflict(_))));
        set_paused(&session, "1", true).await.expect("a pause can be repeated");
        session.channel_admin().delete_channel("", Kind::Queue, "1").await.unwrap();
        set_paused(&session, "0", true).await.unwrap();
        assert_eq!(paused_queues(&applied_documents(node.gateway())).count(), MAX_PAUSED_QUEUES);
        node.stop().await;
    }
}

//! Pausing and resuming the deliveries of a queue, or of one of its keys. The node's dispatcher follows the documents
//! that are written here.

use kubemq_broker::{
    ChannelId, Documents, Feature, JobOperation, Kind, OperationError, QueueKey, Sequences, State, Step,
};
use kubemq_gateway::{Session, queue_key};
use kubemq_policy::access::Action;
use kubemq_replica::catalog::{CatalogError, put_operation};
use kubemq_replica::dispatch::{PAUSE_PREFIX, key_pause_name, paused_keys, paused_queues};
use serde_json::Value;

use crate::audit::{self, AuditEvent};
use crate::error::ManagementError;
use crate::state::{channel_id, require_feature};

/// The max number of queues that are paused at the same time.
pub const MAX_PAUSED_QUEUES: usize = 1000;
/// The max number of keys that are paused at the same time, in all queues.
pub const MAX_PAUSED_KEYS: usize = 1000;
/// The max size of a key whose text is listed, or kept with its pause.
pub const MAX_KEY_BYTES: usize = 1024;
/// The max number of pauses of deleted queues that one change removes from the catalog.
const MAX_REMOVALS: usize = 48;

/// A queue, or one of its keys.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Target {
    queue: ChannelId,
    key: Option<QueueKey>,
}

/// Pauses or resumes a queue, or only its `key`, and returns once all reachable nodes know it. Resuming also ends the
/// waits that consumers have asked for. Resuming a queue leaves its keys paused.
///
/// # Errors
///
/// If the caller may not write to the queue, there is no such queue, it cannot have that key, too many are paused, or
/// the change is rejected or its outcome is unknown.
pub async fn set_paused(
    session: &Session,
    name: &str,
    key: Option<&str>,
    is_paused: bool,
) -> Result<(), ManagementError> {
    session.check("", Kind::Queue, name, Action::Write)?;
    match key {
        Some(_) => require_feature(session, Feature::Jobs).await?,
        None => session.gateway().leadership().barrier().await?,
    }

    let queue = channel_id(session, Kind::Queue, name)?;
    if let Some(key) = key.filter(|_| is_paused) {
        check_key(session, name, key)?;
    }

    let target = Target { queue, key: key.map(queue_key) };
    let mut steps = session.gateway().state().read_local(|state| prepare(state, target, is_paused))?;
    let content = key.filter(|key| key.len() <= MAX_KEY_BYTES).map_or(Value::Bool(true), Value::from);
    steps.push(target.write(is_paused.then_some(&content))?);

    let mut event =
        AuditEvent::on_channel(if is_paused { "channel.pause" } else { "channel.resume" }, Kind::Queue, name);
    if let Some(key) = key {
        event = event.with("key", audited_key(key));
    }

    match audit::commit(session, steps, event).await {
        Ok(_) => Ok(()),
        Err(CatalogError::Rejected(OperationError::Conflict)) => Err(ManagementError::no_channel(Kind::Queue, name)),
        Err(error) => Err(error.into()),
    }
}

/// Returns as much of a key as an audit record keeps.
pub(crate) fn audited_key(key: &str) -> &str {
    key.get(..key.floor_char_boundary(MAX_KEY_BYTES)).unwrap_or(key)
}

/// Returns the text of a key if it is paused, unless it is too long.
pub(crate) fn paused_key_text(documents: &Documents, queue: ChannelId, key: QueueKey) -> Option<String> {
    serde_json::from_slice(&documents.get(&key_pause_name(queue, key))?.value).ok()
}

/// Rejects a key whose pause would hold back nothing.
fn check_key(session: &Session, queue: &str, key: &str) -> Result<(), ManagementError> {
    let settings = session.gateway().state().rules().resolve(Kind::Queue, queue);
    let Some(settings) = settings.filter(|settings| settings.key_by().is_some()) else {
        return Err(ManagementError::invalid(
            "key",
            format!("queue {queue} has no keys; set fairBy or orderBy in a rule"),
        ));
    };

    if key.is_empty() && settings.fair_by.is_none() {
        return Err(ManagementError::invalid("key", "is empty, and only fairBy gives a key to messages without one"));
    }
    Ok(())
}

/// Checks the limit on pauses, and returns the steps that come before the change of the pause itself.
fn prepare(state: &State, target: Target, is_paused: bool) -> Result<Vec<Step>, ManagementError> {
    let of_queues = paused_queues(state.documents()).map(|queue| Target { queue, key: None });
    let of_keys = paused_keys(state.documents()).map(|(queue, key)| Target { queue, key: Some(key) });
    let (paused, deleted): (Vec<Target>, Vec<Target>) =
        of_queues.chain(of_keys).partition(|pause| state.channel_by_id(pause.queue).is_some());

    let (max, noun) = if target.key.is_some() { (MAX_PAUSED_KEYS, "keys") } else { (MAX_PAUSED_QUEUES, "queues") };
    let others = paused.iter().filter(|pause| pause.key.is_some() == target.key.is_some());
    if is_paused && !paused.contains(&target) && others.count() >= max {
        return Err(ManagementError::Conflict(format!("{max} {noun} are already paused; resume one")));
    }

    // Without sequences, this guard only checks that the queue still exists.
    let mut steps = vec![Step::Alive { channel: target.queue, sequences: Sequences::new() }];
    for pause in deleted.into_iter().take(MAX_REMOVALS) {
        steps.push(pause.write(None)?);
    }

    // A queue has no waits until every member supports them.
    if !is_paused && state.channel_by_id(target.queue).is_some_and(|queue| !queue.jobs().is_empty()) {
        steps.push(Step::Run(JobOperation::EndWaits { key: target.key }.on(target.queue)));
    }
    Ok(steps)
}

impl Target {
    /// Returns the step that writes or deletes the document of its pause.
    fn write(self, content: Option<&Value>) -> Result<Step, CatalogError> {
        let name = match self.key {
            Some(key) => key_pause_name(self.queue, key),
            None => format!("{PAUSE_PREFIX}{}", self.queue.0),
        };

        Ok(Step::Run(put_operation(&name, None, content)?))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::try_join_all;
    use kubemq_gateway::{Caller, Role};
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
        try_join_all(names[1..].iter().map(|name| set_paused(&session, name, None, true))).await.unwrap();
        assert!(matches!(set_paused(&session, "0", None, true).await, Err(ManagementError::Conflict(_))));
        set_paused(&session, "1", None, true).await.expect("a pause can be repeated");
        session.channel_admin().delete_channel("", Kind::Queue, "1").await.unwrap();
        set_paused(&session, "0", None, true).await.unwrap();
        assert_eq!(paused_queues(&applied_documents(node.gateway())).count(), MAX_PAUSED_QUEUES);
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_number_of_paused_keys_is_limited_and_those_of_deleted_queues_are_removed() {
        let (node, management) = start(&MemoryDisk::default()).await;
        let session = node.gateway().session(Caller { role: Role::Admin, ..Caller::default() });
        let rule = serde_json::json!({"fairBy": "tags.tenant"});
        management.rules.put(&session, "queues/*", &rule, None).await.unwrap();
        for name in ["old", "new"] {
            session.channel_admin().create_channel("", Kind::Queue, name).await.unwrap();
        }

        let keys: Vec<String> = (0..MAX_PAUSED_KEYS).map(|number| number.to_string()).collect();
        try_join_all(keys.iter().map(|key| set_paused(&session, "old", Some(key), true))).await.unwrap();
        assert!(matches!(set_paused(&session, "new", Some("0"), true).await, Err(ManagementError::Conflict(_))));
        set_paused(&session, "old", Some("0"), true).await.expect("a pause can be repeated");
        set_paused(&session, "new", None, true).await.expect("queues have a limit of their own");

        session.channel_admin().delete_channel("", Kind::Queue, "old").await.unwrap();
        set_paused(&session, "new", Some("0"), true).await.unwrap();
        assert_eq!(paused_keys(&applied_documents(node.gateway())).count(), MAX_PAUSED_KEYS - MAX_REMOVALS + 1);
        node.stop().await;
    }
}

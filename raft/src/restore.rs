//! Restores the state at startup. The node loads the snapshot that its log points to, or an older one if that is
//! corrupt and the log still reaches back far enough. It never starts from a snapshot that ends before the purge point.
//! It then applies the committed entries that follow.

use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::future::join;
use kubemq_runtime::chain;
use kubemq_storage::Error as StorageError;
use kubemq_storage::log::Log;
use kubemq_storage::snapshot::SnapshotFile;
use openraft::storage::RaftStateMachine as _;
use openraft::{AsyncRuntime, RaftLogReader as _};

use crate::error::Error;
use crate::log_store::LogStore;
use crate::machine::reclaim::ReclaimPlan;
use crate::machine::{MachineAdapter, Meta};
use crate::state_machine::{PartRange, RestoreError};
use crate::types;
use crate::walk::Walk;

/// Restores the snapshot that the log points to, if any.
pub(crate) async fn restore<R: AsyncRuntime>(machine: &MachineAdapter<R>) -> Result<Option<Restored>, Error> {
    let Some((_, name)) = machine.shared.log.state().snapshot else { return Ok(None) };
    let meta = restore_newest(machine, &name).await?;
    purge_if_standalone(&machine.shared.log, &meta).await?;
    machine.state.lock().machine.on_snapshot_durable(meta.index());

    Ok(Some(Restored { index: meta.index(), referenced: machine.state_view().referenced_parts() }))
}

/// What the plan to reclaim space needs of a restored snapshot.
pub(crate) struct Restored {
    index: u64,
    referenced: Walk<Vec<PartRange>>,
}

/// Applies the committed entries after the snapshot. Another thread meanwhile plans what the snapshot frees.
pub(crate) async fn replay<R: AsyncRuntime>(
    machine: &mut MachineAdapter<R>,
    store: &mut LogStore<R>,
    restored: Option<Restored>,
) -> Result<ReclaimPlan, Error> {
    let shared = Arc::clone(&machine.shared);
    let planning = async {
        let Some(Restored { index, referenced }) = restored else { return Ok(ReclaimPlan::default()) };
        ReclaimPlan::build(&shared, index, referenced).await
    };

    let (plan, applied) = join(planning, apply_committed(machine, store)).await;
    applied.and(plan)
}

/// Applies the entries that the log records as committed. openraft would do this too, but with 64 entries in memory at
/// a time.
async fn apply_committed<R: AsyncRuntime>(
    machine: &mut MachineAdapter<R>,
    store: &mut LogStore<R>,
) -> Result<(), Error> {
    let next = machine.state.lock().meta.raft.last_log_id.map_or(0, |last| last.index + 1);
    let log = machine.shared.log.state();
    let Some(committed) = log.committed.filter(|committed| committed.index >= next) else { return Ok(()) };
    // If entries are missing, leave it to openraft to report the error.
    if log.purged.is_some_and(|purged| purged.index >= next) {
        return Ok(());
    }
    let entries = store.entries_stream(next..=committed.index).await;
    let applied = machine.apply(entries.map(|entry| Ok((entry?, None)))).await;
    applied.map_err(|error| Error::Stopped(chain(&error).to_string()))
}

/// Restores the named snapshot or, if it cannot be read, the newest readable and usable one.
async fn restore_newest<R: AsyncRuntime>(machine: &MachineAdapter<R>, name: &str) -> Result<Meta, Error> {
    let mut files = machine.shared.snapshots.files();
    files.sort_by_key(|file| (file.name != name, std::cmp::Reverse(file.number)));
    let mut failed = None;
    for file in files {
        match restore_file(machine, &file).await {
            Ok(Some(meta)) => return Ok(meta),
            Ok(None) => {}
            // A file from a newer version is not corrupt. Skipping it would lose what the newer version wrote.
            Err(Error::Storage(error)) if !matches!(error, StorageError::UnknownVersion { .. }) => {
                tracing::error!(snapshot = file.name, error = %chain(&error), "cannot read the snapshot; trying an older one, if any");
                failed.get_or_insert(error);
            }
            Err(error) => return Err(error),
        }
    }
    // Starting without a snapshot would lose the state that it holds.
    let missing = || Error::NoSnapshot { name: name.to_owned() };
    Err(failed.map_or_else(missing, Error::from))
}

/// Restores the snapshot in `file` if it reaches the purge point, so that the log continues from it.
async fn restore_file<R: AsyncRuntime>(
    machine: &MachineAdapter<R>,
    file: &SnapshotFile,
) -> Result<Option<Meta>, Error> {
    let handle = machine.shared.snapshots.open_snapshot(file).await?;
    let meta = handle.reader().await?.meta().clone();
    let meta = Meta::decode(meta).map_err(|error| RestoreError(error.to_string()))?;
    if machine.shared.log.state().purged.is_some_and(|purged| meta.index() < purged.index) {
        return Ok(None);
    }
    machine.restore(meta.clone(), handle).await?;
    Ok(Some(meta))
}

/// On a node without peers, purges the log up to the restored snapshot, as happens after every snapshot. Corruption in
/// those entries must not prevent the node from starting.
async fn purge_if_standalone(log: &Log, meta: &Meta) -> Result<(), Error> {
    let Some(id) = meta.raft.last_log_id.as_ref().map(types::stored_id) else { return Ok(()) };
    let is_standalone = meta.raft.last_membership.membership().nodes().count() == 1;
    if is_standalone && log.state().last.is_some_and(|last| last.index >= id.index) {
        log.purge(id).await?;
    }
    Ok(())
}

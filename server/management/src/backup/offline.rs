//! Turns a backup, or the data directory of a surviving node, into the only member of a new cluster.
//!
//! The new cluster has a new id, and so has the node, so members of the old cluster can never work with it.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use kubemq_broker::limits::MIN_RESTORE_GAP;
use kubemq_broker::{Feature, Operation, TransactionOperation};
use kubemq_formats::topics::EPOCH_PREFIX;
use kubemq_node::membership::{ClusterId, new_node_id};
use kubemq_raft::{Member, StoppedNode};
use kubemq_replica::catalog::{CLUSTER_ID, HOLD, put_operation};
use kubemq_runtime::Runtime;
use kubemq_storage::LogId;
use kubemq_storage::fs::Disk;
use kubemq_storage::log::{self, Log};
use kubemq_storage::snapshot::Snapshots;

use super::check::CheckingReader;
use super::format::{FormatError, Record};
use super::{BackupError, Input, Scratch, Summary, legacy};

/// A data directory on which no node runs.
pub struct Directory {
    /// Its file system.
    pub disk: Arc<dyn Disk>,
    /// Its path.
    pub data: PathBuf,
    /// The settings of its log.
    pub log: log::Options,
    /// Time, randomness and tasks.
    pub runtime: Runtime,
}

impl Directory {
    async fn open(&self) -> Result<StoppedNode, BackupError> {
        let Self { disk, data, log, runtime } = self;
        let log = Log::open(Arc::clone(disk), data.join("log"), *log, runtime).await?;
        let snapshots = Snapshots::open(Arc::clone(disk), data.join("snapshots"), runtime).await?;
        Ok(StoppedNode { log, snapshots })
    }

    async fn write_new_cluster_id(&self) -> Result<ClusterId, BackupError> {
        let id = ClusterId::random(&self.runtime);
        id.write(&*self.disk, &self.data).await?;
        Ok(id)
    }

    /// Makes the node the only member of the new cluster `id`, at `address`. The cluster begins with `more`.
    async fn found(
        &self,
        node: &StoppedNode,
        id: ClusterId,
        address: String,
        more: Vec<Operation>,
    ) -> Result<(), BackupError> {
        let put_id = put_operation(CLUSTER_ID, None, Some(&id));
        let now = self.runtime.clock.wall().0;
        let seconds = now / 1_000_000_000;
        let put_epoch = put_operation(&format!("{EPOCH_PREFIX}{id}"), None, Some(&seconds));

        // A producer that has outlived the old cluster must not commit a transaction whose later records were lost.
        let forget = Operation::from(TransactionOperation::ForgetAll);

        let lost_time = Duration::from_nanos(now.saturating_sub(node.last_wall_time().await?));
        let skip = Operation::SkipSequences { count: sequence_gap(lost_time) };

        let first = [Operation::Raise { level: Feature::KeptSequences.level() }, forget];
        let operations = first.into_iter().chain(put_id).chain(put_epoch).chain(more).chain([skip]);
        let operations: Vec<Bytes> = operations.map(|operation| operation.to_bytes()).collect();

        Ok(node.found_alone(new_node_id(&self.runtime), Member { address }, &operations).await?)
    }
}

/// Returns more sequences than a channel can have assigned in `lost_time`: one for each microsecond, and a reserve for a
/// wrong clock. Because the gap grows with time, a second restore of the same backup also passes those of the first.
fn sequence_gap(lost_time: Duration) -> u64 {
    MIN_RESTORE_GAP.saturating_add(u64::try_from(lost_time.as_micros()).unwrap_or(u64::MAX))
}

/// Restores a backup into an empty directory, as a standalone node that is on hold. Returns what the backup holds and
/// the new cluster id.
///
/// # Errors
///
/// [`BackupError`] if the backup fails [verification](super::verify) or cannot be written. The directory then holds
/// partial files, which the caller must remove.
pub fn restore<'a>(
    input: &'a mut dyn Input,
    directory: &'a Directory,
) -> BoxFuture<'a, Result<(Summary, ClusterId), BackupError>> {
    Box::pin(async move {
        let node = directory.open().await?;
        let restoring = async {
            let scratch = Scratch { disk: Arc::clone(&directory.disk), path: directory.data.join("restore.temporary") };
            let summary = Box::pin(copy(CheckingReader::new(input, scratch), &node)).await?;

            let id = directory.write_new_cluster_id().await?;
            let hold = put_operation(HOLD, None, Some(&true)).into_iter().collect();
            directory.found(&node, id, String::new(), hold).await?;
            Ok((summary, id))
        };
        let restored: Result<_, BackupError> = restoring.await;
        let closed = node.log.close().await;
        let restored = restored?;
        closed?;
        Ok(restored)
    })
}

/// Copies the state into a snapshot and the bodies into the log.
async fn copy(mut reader: CheckingReader<'_>, node: &StoppedNode) -> Result<Summary, BackupError> {
    let mut snapshot = None;
    while let Some(record) = reader.next_record().await? {
        match (record, &mut snapshot) {
            (Record::Meta(meta), _) => snapshot = Some(node.snapshots.begin(meta).await?),
            (Record::State(chunk), Some(snapshot)) => snapshot.push(chunk).await?,
            (Record::Bodies(mut bodies), _) => {
                legacy::drop_stored(&mut bodies, &node.log).await?;
                node.log.insert_bodies(bodies).await?;
            }
            (Record::Header(_) | Record::State(_), _) => {}
        }
    }

    let summary = reader.finish().await?;
    node.continue_from(&snapshot.ok_or(FormatError::NotABackup)?.finish().await?).await?;
    Ok(summary)
}

/// What a stopped node's log says about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Survivor {
    /// The node's id.
    pub node: u64,
    /// The last entry of its log.
    pub last: Option<LogId>,
    /// The members of its cluster.
    pub members: BTreeMap<u64, Member>,
    /// Whether an unfinished resync has removed bodies that its state still references.
    pub has_released_bodies: bool,
}

impl Survivor {
    /// Reads a directory's log.
    ///
    /// # Errors
    ///
    /// [`BackupError`] if the log or the snapshot cannot be read.
    pub fn read(directory: &Directory) -> BoxFuture<'_, Result<Self, BackupError>> {
        Box::pin(async move {
            let node = directory.open().await?;
            let state = node.log.state();
            let members = node.members().await;
            let has_released_bodies = node.log.release_mark() > state.last.map_or(0, |last| last.index);

            node.log.close().await?;
            Ok(Self {
                node: state.node_id.unwrap_or_default(),
                last: state.last,
                members: members?,
                has_released_bodies,
            })
        })
    }
}

/// Commits a surviving node's whole log and makes it the only member of a new cluster. Returns the cluster's id.
/// `removals` are for the messages whose bodies it has [released](Survivor::has_released_bodies).
///
/// # Errors
///
/// [`BackupError`] if the files cannot be read or written. It can then be called again.
pub fn recover<'a>(
    directory: &'a Directory,
    survivor: &'a Survivor,
    removals: Vec<Operation>,
) -> BoxFuture<'a, Result<ClusterId, BackupError>> {
    Box::pin(async move {
        // An open log takes the last free bytes for its next segment, so the id comes first.
        let id = directory.write_new_cluster_id().await?;
        let node = directory.open().await?;

        // The address is corrected at the next start if it is wrong. An empty one would mark a formerly standalone node,
        // which waits for its peers.
        let address = survivor.members.get(&survivor.node).map_or("unknown", |member| &member.address);
        let founded = directory.found(&node, id, address.to_owned(), removals).await;
        node.log.close().await?;
        founded.map(|()| id)
    })
}

//! Changes to the files of a stopped node, for restoring a backup and for recovering from a lost majority.

use std::collections::BTreeMap;

use bytes::Bytes;
use kubemq_runtime::sync::oneshot;
use kubemq_storage::log::Log;
use kubemq_storage::snapshot::{SnapshotFile, Snapshots};
use kubemq_storage::{self as storage, Parts};
use openraft::{EntryPayload, Membership};

use crate::batch::{MAX_OPERATIONS, Origin};
use crate::entry_format::{self, Envelope, Header};
use crate::error::Error;
use crate::machine::Meta;
use crate::machine::reclaim::discard::discard_bodies_after;
use crate::node::startup::last_stamp;
use crate::state_machine::RestoreError;
use crate::status::Member;
use crate::time::Stamp;
use crate::types::{self, Entry, Malformed, Proposal};

/// Max bytes per read when the log is searched for the membership.
const SEARCH_READ_BYTES: u64 = 4 << 20;

/// The log and the snapshots of a node that is not running.
pub struct StoppedNode {
    /// Its log.
    pub log: Log,
    /// Its snapshots.
    pub snapshots: Snapshots,
}

impl StoppedNode {
    /// Returns the members according to the end of the log, whether or not that is committed.
    ///
    /// # Errors
    ///
    /// Fails if the log or the snapshot cannot be read.
    pub async fn members(&self) -> Result<BTreeMap<u64, Member>, Error> {
        let meta = self.snapshot_meta().await?;
        let mut membership = meta.raft.last_membership.membership().clone();
        let mut next = meta.raft.last_log_id.map_or(0, |last| last.index + 1);
        let end = self.log.state().last.map_or(0, |last| last.index + 1);
        while next < end {
            for entry in self.log.entries(next, end, SEARCH_READ_BYTES).await? {
                next = entry.id.index + 1;
                if let EntryPayload::Membership(newer) = entry_format::raft_entry(entry).map_err(unreadable)?.payload {
                    membership = newer;
                }
            }
        }
        Ok(membership.nodes().map(|(id, member)| (*id, member.clone())).collect())
    }

    /// Makes an empty log continue from a snapshot that was written with the metadata of an [`Export`](crate::Export).
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, or if the metadata is malformed.
    pub async fn continue_from(&self, file: &SnapshotFile) -> Result<(), Error> {
        let last = self.read_meta(file).await?.raft.last_log_id.ok_or_else(|| unreadable(Malformed))?;
        self.log.allocate(0).await?;
        self.log.save_snapshot_pointer(types::stored_id(&last), &file.name).await?;
        Ok(self.log.purge(types::stored_id(&last)).await?)
    }

    /// Makes this node the only member of its group, under the new id `node`. Its whole log becomes committed, followed
    /// by `operations`, which must remove the messages whose bodies an unfinished resync has released.
    /// After an interruption it can be called again.
    ///
    /// # Errors
    ///
    /// Fails if the log or the snapshot cannot be read or written.
    pub async fn found_alone(&self, node: u64, member: Member, operations: &[Bytes]) -> Result<(), Error> {
        let state = self.log.state();
        let last = state.last.ok_or_else(|| Error::Membership("the log is empty".to_owned()))?;
        let stamp = self.last_stamp().await?;
        let term = state.vote.term.max(last.term) + 1;
        let id = |after: u64| storage::LogId { term, node, index: last.index + after };

        let membership = Membership::new(vec![[node].into()], BTreeMap::from([(node, member)]))
            .map_err(|error| Error::Membership(error.to_string()))?;
        let mut payloads = vec![EntryPayload::Membership(membership)];
        for (number, operations) in (1..).zip(operations.chunks(MAX_OPERATIONS)) {
            let count = u16::try_from(operations.len()).unwrap_or(u16::MAX);
            let batch = Header { origin: Origin { node, epoch: 1 }, number, operations: count };
            let mut parts = Parts::builder();
            parts.push(&Envelope { offset: stamp.offset, batches: vec![batch] }.encode());
            operations.iter().for_each(|operation| parts.push(operation));
            payloads.push(EntryPayload::Normal(Proposal { time: stamp.time + number, parts: parts.finish() }));
        }
        let end = id(payloads.len() as u64);
        let entries: Vec<storage::Entry> = (1..)
            .zip(payloads)
            .map(|(after, payload)| entry_format::stored_entry(Entry { log_id: types::raft_id(id(after)), payload }))
            .collect();

        self.log.allocate(Log::append_bytes(entries.iter().map(|entry| entry.parts.as_bytes().len()))).await?;

        let committed = [state.committed, state.purged, state.snapshot.map(|(id, _)| id)];
        let committed = committed.iter().flatten().map(|id| id.index).max().unwrap_or(0);
        discard_bodies_after(&self.log, committed.min(last.index)).await?;

        self.log.save_vote(storage::Vote { term, node, committed: true }).await?;
        let (sender, appended) = oneshot::channel();
        self.log.append(entries, Box::new(move |result| drop(sender.send(result))));
        appended.await.unwrap_or(Err(storage::Error::Closed))?;

        if self.log.release_mark() > last.index {
            self.log.set_release_mark(end.index).await?;
        }
        // The commit index is written together with the next frame.
        self.log.save_committed(end);
        Ok(self.log.save_node_id(node).await?)
    }

    /// Returns the wall-clock time of the last entry, in nanoseconds since the Unix epoch.
    ///
    /// # Errors
    ///
    /// Fails if the log or the snapshot cannot be read.
    pub async fn last_wall_time(&self) -> Result<u64, Error> {
        let stamp = self.last_stamp().await?;

        Ok(stamp.offset.to_wall_time(stamp.time))
    }

    async fn last_stamp(&self) -> Result<Stamp, Error> {
        let in_snapshot = self.snapshot_meta().await?.last;

        Ok(last_stamp(&self.log).await?.filter(|last| last.time > in_snapshot.time).unwrap_or(in_snapshot))
    }

    /// Returns the metadata of the snapshot that the log points to, or the default if there is none.
    async fn snapshot_meta(&self) -> Result<Meta, Error> {
        let Some((_, name)) = self.log.state().snapshot else { return Ok(Meta::default()) };
        self.read_meta(&self.snapshots.find(&name).ok_or(Error::NoSnapshot { name })?).await
    }

    async fn read_meta(&self, file: &SnapshotFile) -> Result<Meta, Error> {
        let meta: Bytes = self.snapshots.open_snapshot(file).await?.reader().await?.meta().clone();
        Meta::decode(meta).map_err(unreadable)
    }
}

fn unreadable(error: Malformed) -> Error {
    RestoreError(error.to_string()).into()
}

//! Reads a body that may not be where the state said: it has moved, is no longer referenced, or is corrupt on this node.

use std::sync::Arc;

use kubemq_broker::{ChannelId, Reference};
use kubemq_storage::Error as StorageError;
use kubemq_storage::log::PartRead;

use crate::replication::corruption::{MessageLocation, Unreadable};
use crate::replication::reads::store::MessageStore;
use crate::replication::unavailable::Unavailable;

/// The result of [`MessageStore::recover_body`].
pub enum Recovered {
    /// It was read, here or on another node.
    Read(PartRead),
    /// The state no longer references it.
    Unreferenced,
    /// No node can read it now.
    Failed(Unreadable),
}

/// A part of the log that holds an event, or a pack's events from this one on.
#[derive(Clone, Copy)]
pub(crate) struct Body {
    pub channel: ChannelId,
    pub sequence: u64,
    /// The number of its events.
    pub count: u64,
    pub part: Reference,
}

impl MessageStore {
    /// Reads a part, from another node if necessary. `is_referenced` tells whether the state still needs it.
    ///
    /// # Errors
    ///
    /// [`Unavailable`] if a later try may succeed, because the disk, a node or the leader did not respond.
    pub async fn recover_body(
        &self,
        part: Reference,
        is_referenced: impl Fn() -> bool,
    ) -> Result<Recovered, Unavailable> {
        let cause = match self.log().read_part(part.entry(), part.part()).await {
            Ok(read) => return Ok(Recovered::Read(read)),
            Err(_) if !is_referenced() => return Ok(Recovered::Unreferenced),
            Err(error) => Unreadable::from(error),
        };
        if !cause.is_permanent() {
            return Err(Unavailable::Unreadable(cause.to_string()));
        }

        if let Some(copy) = self.read_remote_copy(part.entry(), part.part()).await? {
            return Ok(Recovered::Read(copy));
        }

        // The other nodes may have packed or removed it before this node has learned of that.
        let is_missing = matches!(cause, Unreadable::Log(StorageError::NotFound { .. }));
        if is_missing || !self.leadership().is_leader() {
            self.leadership().barrier().await?;
        }
        if !is_referenced() {
            return Ok(Recovered::Unreferenced);
        }

        if is_missing {
            // It may have just moved to another file.
            match self.log().read_part(part.entry(), part.part()).await {
                Ok(read) => return Ok(Recovered::Read(read)),
                Err(StorageError::NotFound { .. }) => {}
                Err(error) => return Err(Unavailable::Unreadable(error.to_string())),
            }
        }
        Ok(if is_referenced() { Recovered::Failed(cause) } else { Recovered::Unreferenced })
    }

    /// Reports a body that no node can read. Fails instead while the disk may still recover.
    pub(crate) fn skip_lost(&self, body: Body, cause: &Unreadable) -> Result<(), Unavailable> {
        if !self.corruption().may_skip(cause, self.runtime().clock.now()) {
            return Err(Unavailable::Unreadable(cause.to_string()));
        }

        let Body { channel, sequence, count, part } = body;
        let name = self.shared_state().read(|state| state.channel_by_id(channel).map(|it| Arc::clone(it.name())));
        if let Some(name) = name {
            let location = MessageLocation { channel: &name, sequence, entry: part.entry(), part: part.part() };
            self.corruption().record_skipped_from(&location, count, cause);
        }
        Ok(())
    }
}

//! Reads an event that was not where its plan said: it has moved, was removed, or is corrupt on this node.

use std::sync::Arc;

use kubemq_broker::ChannelId;
use kubemq_storage::Error as StorageError;
use kubemq_storage::log::PartRead;

use super::EventReader;
use crate::dispatch::Reserved;
use crate::replication::corruption::{MessageLocation, Unreadable};
use crate::replication::replica::Unavailable;

impl EventReader<'_> {
    /// Looks up an event again and reads it, from another node if necessary. Returns `None` if it is to be skipped.
    pub(super) async fn recover(self, channel: ChannelId, sequence: u64) -> Result<Option<PartRead>, Unavailable> {
        let replica = self.0;
        let Some(event) = replica.index().message(channel, sequence).await? else { return Ok(None) };
        let cause = match replica.log().read_part(event.entry, event.part).await {
            Ok(read) => return Ok(Some(read)),
            Err(error) => Unreadable::from(error),
        };
        if !cause.is_permanent() {
            return Err(Unavailable::Unreadable(cause.to_string()));
        }

        if let Some(copy) = replica.read_remote_copy(event.entry, event.part).await? {
            return Ok(Some(copy));
        }

        if matches!(cause, Unreadable::Log(StorageError::NotFound { .. })) {
            // The cluster may have removed the event before this node has learned of it, or it has just moved.
            replica.leadership().barrier().await?;
            let Some(event) = replica.index().message(channel, sequence).await? else { return Ok(None) };
            match replica.log().read_part(event.entry, event.part).await {
                Ok(read) => return Ok(Some(read)),
                Err(StorageError::NotFound { .. }) => {}
                Err(error) => return Err(Unavailable::Unreadable(error.to_string())),
            }
        }

        self.skip_lost(&event, &cause).map(|()| None)
    }

    /// Reports an event that no node can read. Fails instead while the disk may still recover.
    fn skip_lost(self, event: &Reserved, cause: &Unreadable) -> Result<(), Unavailable> {
        let replica = self.0;
        if !replica.corruption().may_skip(cause, replica.runtime().clock.now()) {
            return Err(Unavailable::Unreadable(cause.to_string()));
        }

        let Reserved { channel, sequence, entry, part, .. } = *event;
        let name = replica.dispatcher().read(|state| state.channel_by_id(channel).map(|it| Arc::clone(it.name())));
        if let Some(name) = name {
            replica.corruption().record_skipped(&MessageLocation { channel: &name, sequence, entry, part }, cause);
        }

        Ok(())
    }
}

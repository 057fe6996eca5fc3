//! Finds the real sizes of unpacked messages. The index has only the size of a whole run.

use std::ops::Range;

use kubemq_broker::{ChannelId, LoggedMessage, MessageRange, Operation};
use kubemq_formats::batches::BatchEvents;

use super::bodies::{RangeRead, read_in_log_order};
use crate::replication::reads::store::MessageStore;
use crate::replication::unavailable::Unavailable;

impl MessageStore {
    /// Returns the size of the unpacked messages among `sequences`, which lie in one block of runs. It reads the runs that
    /// have lost some of their messages. What cannot be read does not count.
    ///
    /// # Errors
    ///
    /// [`Unavailable`] if the index of these messages cannot be loaded.
    pub async fn exact_size(&self, id: ChannelId, sequences: Range<u64>) -> Result<u64, Unavailable> {
        let mut bytes = 0;

        for range in self.index().unpacked_ranges(id, sequences, u64::MAX).await? {
            let is_exact =
                self.shared_state().read(|state| state.channel_by_id(id).is_some_and(|it| it.has_exact_size(&range)));
            bytes += if is_exact { range.bytes } else { self.read_sizes(&range).await.into_iter().flatten().sum() };
        }
        Ok(bytes)
    }

    /// Reads the size of each message of a range from the log. Returns `None` if one of them cannot be read.
    pub async fn read_sizes(&self, range: &MessageRange) -> Option<Vec<u64>> {
        let RangeRead::Read(read) = read_in_log_order(self.log(), &[range], u64::MAX).await.pop()? else { return None };

        if range.batch.is_some() {
            let events = BatchEvents::decode(read.bytes.first()?.clone()).ok()?.get(range.records()).ok()?;
            return Some(events.iter().map(|event| event.len() as u64).collect());
        }

        let sizes = read.bytes.iter().map(|part| match Operation::decode_message(part) {
            Ok(Some(LoggedMessage { message, .. })) => Some(message.len() as u64),
            _ => None,
        });
        sizes.collect()
    }
}

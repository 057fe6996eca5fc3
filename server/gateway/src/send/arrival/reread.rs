//! Reads a held message from the log again, for a rule that needs its id or its tags.

use bytes::Bytes;
use kubemq_broker::{LoggedMessage, Operation, Stored};
use kubemq_formats::Enqueue;
use kubemq_formats::codec::QueueRecord;
use prost::Message as _;

use super::Arrivals;

impl Arrivals {
    /// Reads a queue message as it was sent, with the name of the queue that it was sent to, unless it was routed.
    pub(super) async fn read_sent(&self, Stored { entry, part, .. }: Stored) -> Option<Enqueue> {
        let bytes = match self.0.messages.log().cached_part(entry, part) {
            Some(cached) => cached.bytes,
            None => match self.0.messages.log().read_part(entry, part).await {
                Ok(read) => read.bytes,
                Err(_) => self.read_part_again(entry, part).await?,
            },
        };
        let LoggedMessage { channel, message, .. } = Operation::decode_message(&bytes).ok()??;
        let channel = channel.map(|name| name.as_str().to_owned()).unwrap_or_default();
        let record = QueueRecord::decode(message).ok()?;
        Some(QueueRecord { channel, ..record }.into())
    }

    /// Reads a part that may have moved to another segment, or whose local copy may be corrupt.
    async fn read_part_again(&self, entry: u64, part: u16) -> Option<Bytes> {
        match self.0.messages.log().read_part(entry, part).await {
            Ok(read) => Some(read.bytes),
            Err(_) => Some(self.0.messages.read_remote_copy(entry, part).await.ok()??.bytes),
        }
    }
}

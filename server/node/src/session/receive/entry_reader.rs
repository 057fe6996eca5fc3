//! Reads consecutive messages of one log entry with a single lookup, as slices of the entry.
//!
//! A slice keeps its whole entry in memory, while the response budget counts only the messages. So messages that are a
//! small part of their entry are copied after all, and only a take whose messages are dropped together may use this.

use bytes::BytesMut;
use kubemq_storage::log::CachedEntry;

use crate::dispatch::Reserved;
use crate::session::{Delivery, Gateway};

/// Whose memory the messages of a take are in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::session) enum Buffers {
    /// Each message can be kept on its own.
    Separate,
    /// Messages may share the log's memory, because they go into one response.
    Shared,
}

/// A reader that keeps one cached log entry open, and returns its messages as slices of it.
#[derive(Default)]
pub(in crate::session) struct EntryReader(Option<OpenEntry>);

struct OpenEntry {
    index: u64,
    entry: CachedEntry,
    /// How many deliveries there were before those from this entry.
    first_delivery: usize,
}

impl EntryReader {
    /// Returns a message if it is in memory and intact. The caller appends it to `deliveries` or drops it.
    pub(in crate::session) fn read(
        &mut self,
        gateway: &Gateway,
        message: &Reserved,
        deliveries: &mut [Delivery],
    ) -> Option<Delivery> {
        if self.0.as_ref().is_none_or(|open| open.index != message.entry) {
            self.close(deliveries);
            let entry = gateway.replica().log().cached_entry(message.entry)?;
            self.0 = Some(OpenEntry { index: message.entry, entry, first_delivery: deliveries.len() });
        }

        let entry = &self.0.as_ref()?.entry;
        let delivery =
            entry.part(message.part).and_then(|part| gateway.queue_reader().deliver(message, entry.time, &part).ok());
        if delivery.is_none() {
            self.close(deliveries);
        }
        delivery
    }

    /// Ends the reading of an entry, and copies its messages if they are too few to keep it in memory.
    pub(in crate::session) fn close(&mut self, deliveries: &mut [Delivery]) {
        let Some(OpenEntry { entry, first_delivery, .. }) = self.0.take() else { return };
        debug_assert!(first_delivery <= deliveries.len(), "deliveries were removed while their entry was open");
        let Some(deliveries) = deliveries.get_mut(first_delivery..) else { return };

        let bytes = deliveries.iter().map(|delivery| delivery.message.len()).sum();
        if !entry.is_pinned_by_too_little(bytes) {
            return;
        }

        let mut copies = BytesMut::with_capacity(bytes);
        for delivery in deliveries {
            copies.extend_from_slice(&delivery.message);
            delivery.message = copies.split().freeze();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kubemq_storage::fs::MemoryDisk;

    use super::*;
    use crate::node::tests::start;
    use crate::session::{Held, Message};

    #[tokio::test(flavor = "multi_thread")]
    async fn only_a_response_with_much_of_an_entry_shares_its_memory() {
        let node = start(&MemoryDisk::default()).await;
        let session = node.session();
        let message = |number: u8| {
            let body = vec![number; 1000].into();
            Message { client: "c".to_owned(), channel: "q".to_owned(), body, ..Message::default() }.into()
        };
        for _ in 0..2 {
            assert!(session.sender().send_all((0..100).map(message)).await.iter().all(|sent| sent.result.is_ok()));
        }
        let consumer = session.receiver().consumer("c".to_owned(), "q".to_owned()).unwrap();
        let fetch = |max| consumer.fetch(max, session.after(Duration::from_secs(60)));
        let count_shared = |held: Held| {
            let is_shared = |delivery: &&Delivery| {
                let entry = node.replica().log().cached_entry(delivery.stored.entry).unwrap();
                let part = entry.part(delivery.stored.part).unwrap();
                assert!(part.ends_with(&delivery.message));
                part.as_ptr_range().contains(&delivery.message.as_ptr())
            };
            held.deliveries.iter().filter(is_shared).count()
        };
        for (max, expected) in [(10, 0), (40, 0), (60, 60), (110, 100), (200, 200)] {
            assert_eq!(count_shared(consumer.take_for_response(fetch(max)).await.unwrap()), expected, "of {max}");
        }
        assert_eq!(count_shared(consumer.take(fetch(200)).await.unwrap()), 0);
        node.stop().await;
    }
}

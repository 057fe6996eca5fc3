//! Finds messages that a stream has held much longer than its others of the same queue. The application may never have
//! seen them, for example because its SDK discarded the response.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kubemq_runtime::Instant;
use kubemq_status::report::OverdueMessage;

use super::Inspector;
use super::report::MAX_REPORTED_ROWS;
use crate::settle::transaction_table::SettlementTime;

/// A message that was delivered more recently is never overdue.
const MIN_OVERDUE_AGE: Duration = Duration::from_secs(60);
/// How many times longer than the others an overdue message is held.
const OVERDUE_FACTOR: u32 = 10;

fn is_overdue(time: &SettlementTime, held_for: Duration) -> bool {
    time.longest().is_some_and(|longest| held_for > longest.saturating_mul(OVERDUE_FACTOR))
}

impl Inspector {
    /// Returns the overdue message of each queue that has been held longest at this node.
    pub(super) fn overdue_messages(&self, now: Instant) -> Vec<OverdueMessage> {
        let mut by_queue = BTreeMap::<Arc<str>, OverdueMessage>::new();

        for transaction in self.observed.settlements.transactions().older_than(MIN_OVERDUE_AGE, now) {
            let transaction = transaction.lock();
            let Some(held) = &transaction.held else { continue };
            let Some(sequence) = held.unsettled().next() else { continue };

            let held_for = now.since(transaction.delivered_at);
            let is_overdue = transaction.settlement_time.as_ref().is_some_and(|time| is_overdue(time, held_for));
            if is_overdue && by_queue.get(held.channel()).is_none_or(|other| other.held_for < held_for) {
                let message = OverdueMessage { queue: held.channel().to_owned(), sequence, held_for };
                by_queue.insert(Arc::clone(held.shared_channel()), message);
            }
        }

        by_queue.into_values().take(MAX_REPORTED_ROWS).collect()
    }
}

#[cfg(test)]
mod tests {
    use kubemq_formats::Message;
    use kubemq_storage::fs::MemoryDisk;

    use super::*;
    use crate::receive::Take;
    use crate::testing::start;

    #[test]
    fn a_consumer_with_long_jobs_may_hold_messages_longer() {
        let time = SettlementTime::default();
        time.record(Duration::from_secs(100));
        time.record(Duration::from_secs(1));

        assert!(!is_overdue(&time, Duration::from_secs(900)));
        assert!(is_overdue(&time, Duration::from_secs(1000)));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_message_is_overdue_once_its_consumer_has_settled_another_much_sooner() {
        let node = start(&MemoryDisk::default()).await;
        let session = node.session();
        let now = session.runtime().clock.now();
        let hour = Duration::from_secs(3600);
        let mut transactions = session.settler().transactions();
        for id in ["stranded", "settled"] {
            let message = Message { client: "c".into(), channel: "q".into(), body: "x".into(), ..Message::default() };
            session.sender().send(message.into()).await.result.unwrap();
            let held = session.receiver().take(Take::new("q", 1, now + hour)).await.unwrap();
            transactions.open(id, "c".to_owned(), Some(held), now);
        }
        assert!(node.gateway().inspector().overdue_messages(now + hour).is_empty());

        let found = transactions.find("settled", "c").unwrap();
        let settling = found.settle(&session, |held| Some((vec![2], held?.ack_all()))).unwrap();
        settling.submitted.await.unwrap();

        let expected = OverdueMessage { queue: "q".to_owned(), sequence: 1, held_for: hour };
        assert_eq!(node.gateway().inspector().overdue_messages(now + hour), [expected]);
        assert!(node.gateway().inspector().overdue_messages(now + MIN_OVERDUE_AGE / 2).is_empty());

        drop(transactions);
        node.stop().await;
    }
}

mod shortcut;

use kubemq_broker::{Operation, OperationError};
use kubemq_formats::Policy;
use kubemq_replica::WallClock;
use kubemq_storage::fs::MemoryDisk;

use super::results::receipt;
use super::*;
use crate::testing::start;

fn message(body: usize) -> Enqueue {
    let body = Bytes::from(vec![7; body]);
    Message { client: "c".to_owned(), channel: "q".to_owned(), body, ..Message::default() }.into()
}

fn batch(session: &Session, messages: Vec<Enqueue>) -> (Vec<Bytes>, PendingResults) {
    let mut producer = Producer::new(session);
    producer.enqueue(messages);
    producer.take_batch()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operation_holds_the_message_without_channel_and_attributes() {
    let node = start(&MemoryDisk::default()).await;
    for body in [10, 100, DEDICATED_BUFFER_THRESHOLD, 5 * MAX_SHARED_BUFFER_BYTES] {
        let policy = Policy { delay_seconds: 2, expiration_seconds: 3, ..Default::default() };
        let (operations, _) = batch(&node.session(), vec![Enqueue { policy: Some(policy), ..message(body) }; 3]);
        assert_eq!(operations.len(), 3);
        for operation in &operations {
            let Ok(Operation::Publish { kind, channel, delay_ms, expiration_ms, options: None, message }) =
                Operation::decode(operation)
            else {
                panic!("not a publish");
            };
            assert_eq!((kind, channel.as_str(), delay_ms, expiration_ms), (Kind::Queue, "q", 2000, 3000));
            let message = QueueRecord::decode(message).unwrap();
            assert_eq!((message.channel.as_str(), message.attributes, message.body.len()), ("", None, body));
            assert_eq!(message.policy.unwrap().max_receive_count, 1024);
        }
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_message_has_its_own_result() {
    let node = start(&MemoryDisk::default()).await;
    let mut bad = message(1);
    bad.message.channel = "a b".to_owned();
    bad.message.id = "mine".to_owned();
    let (operations, batch) = batch(&node.session(), vec![message(1), bad, message(1), message(1)]);
    assert_eq!(operations.len(), 3);
    // The third operation has no outcome.
    let outcomes = vec![Outcome::Stored { sequence: 1, time: 100 }, Outcome::Rejected(OperationError::TooManyChannels)];
    let results = batch.finish(&node.gateway().0.sending, Ok(outcomes));
    assert_eq!((results[0].id.len(), results[1].id.as_str()), (22, "mine"));
    let errors: Vec<_> = results.into_iter().map(|published| published.result.err()).collect();
    assert_eq!(errors, [None, Some(Error::QueueName), Some(Error::TooManyChannels), Some(Error::Unconfirmed)]);
    node.stop().await;
}

#[test]
fn a_receipt_has_wall_clock_times() {
    let clock = WallClock::new(kubemq_broker::ClockHistory::default(), kubemq_raft::ClockOffset(-50));
    let stored = receipt(&Outcome::Stored { sequence: 1, time: 100 }, Duration::ZERO, &clock);
    assert_eq!(stored, Ok(Receipt { stored_at: 50, ..Receipt::default() }));
    let scheduled = Outcome::Scheduled { time: 100, due: 5_000_000_100 };
    let expected =
        Receipt { stored_at: 50, delayed_until: 5_000_000_050, expires_at: 15_000_000_050, is_duplicate: false };
    assert_eq!(receipt(&scheduled, Duration::from_secs(10), &clock), Ok(expected));
}

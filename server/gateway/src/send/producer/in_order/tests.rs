//! Every rejection, by this node or by the state machine, leaves a prefix stored.

use std::time::Duration;

use kubemq_broker::Channel;
use kubemq_formats::{Message, Policy};
use kubemq_policy::access;
use kubemq_policy::access::{Access, Matching};
use kubemq_policy::rules::Rule;
use kubemq_replica::Unavailable;
use kubemq_storage::fs::MemoryDisk;
use serde_json::{Value, json};

use super::*;
use crate::testing::{TestNode as Node, start};
use crate::{Caller, Error, Session};

fn message(channel: &str, bytes: usize) -> Enqueue {
    Message { client: "c".into(), channel: channel.into(), body: vec![7; bytes].into(), ..Message::default() }.into()
}

fn messages(sizes: &[usize]) -> Vec<Enqueue> {
    sizes.iter().map(|bytes| message("q", *bytes)).collect()
}

fn tagged(mut message: Enqueue, key: &str) -> Enqueue {
    message.message.tags.insert("key".to_owned(), key.to_owned());
    message
}

/// Starts a node whose queue `q` has this rule.
async fn start_with_rule(settings: Value) -> Node {
    let node = start(&MemoryDisk::default()).await;
    node.ready().await;
    let rule = Rule::new("queues", "q", settings.as_object().unwrap().clone()).unwrap();
    node.gateway().state().rules().set_file_rules(vec![rule]);

    node
}

/// Returns the error of each result.
async fn store(session: &Session, kind: Kind, messages: Vec<Enqueue>) -> Vec<Option<Error>> {
    session.sender().store_in_order(kind, messages).await.into_iter().map(|published| published.result.err()).collect()
}

fn waiting(node: &Node, kind: Kind, channel: &str) -> u64 {
    node.gateway().state().read_local(|state| state.channel(kind, channel).map_or(0, Channel::waiting))
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_stored_behind_an_invalid_message_or_in_another_channel() {
    let node = start(&MemoryDisk::default()).await;
    let session = node.session();

    for kind in [Kind::Queue, Kind::EventsStore] {
        assert_eq!(store(&session, kind, messages(&[1, 1, 0, 1])).await, [None, None, Some(Error::EmptyMessage)]);
        assert_eq!(store(&session, kind, messages(&[0, 1])).await, [Some(Error::EmptyMessage)]);
        assert_eq!(store(&session, kind, vec![message("q", 1), message("r", 1), message("q", 1)]).await, [None]);
        assert_eq!([waiting(&node, kind, "q"), waiting(&node, kind, "r")], [3, 0], "{kind:?}");
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_stored_behind_a_message_that_the_policy_or_a_rule_rejects() {
    let node = start_with_rule(json!({"priorityBy": "tags.key", "maxBytes": 1024})).await;
    let policy = r#"[{"ClientID": "c", "Channel": "q", "Queues": true, "Write": true}]"#;
    let access = Access::with_policy(access::Policy::parse(policy, Matching::Whole).unwrap());
    let session = node.gateway().session(Caller { access, ..Caller::default() });

    let denied = Policy { dead_letter_queue: "denied".to_owned(), ..Policy::default() };
    for bad in [Enqueue { policy: Some(denied), ..message("q", 1) }, tagged(message("q", 1), "x"), message("q", 2000)] {
        let errors = store(&session, Kind::Queue, vec![message("q", 1), bad, message("q", 1)]).await;
        assert!(matches!(errors[..], [None, Some(_)]), "{errors:?}");
    }
    assert_eq!(waiting(&node, Kind::Queue, "q"), 3);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_queue_is_reported_and_counted_for_the_first_message_only() {
    let node = start_with_rule(json!({"maxMessages": 3})).await;
    let session = node.session();

    assert_eq!(store(&session, Kind::Queue, messages(&[1; 9])).await, [None, None, None]);
    assert_eq!(store(&session, Kind::Queue, messages(&[1; 6])).await, [Some(Error::QueueFull)]);
    assert_eq!(node.gateway().counters().rejected().iter().map(|(_, _, count)| count).sum::<u64>(), 1);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_small_message_does_not_overtake_a_large_one_that_does_not_fit() {
    let node = start_with_rule(json!({"maxBytes": 10_000})).await;
    let session = node.session();

    assert_eq!(store(&session, Kind::Queue, messages(&[3000, 10, 8000, 10, 10])).await, [None, None]);
    assert_eq!(store(&session, Kind::Queue, messages(&[8000, 10, 10])).await, [Some(Error::QueueFull)]);
    assert_eq!(waiting(&node, Kind::Queue, "q"), 2);

    // These fit, but not by the size of the one before them.
    assert_eq!(store(&session, Kind::Queue, messages(&[6000, 10, 10])).await, [None]);
    assert_eq!(store(&session, Kind::Queue, messages(&[10, 10])).await, [None, None]);
    assert_eq!(waiting(&node, Kind::Queue, "q"), 5);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replacement_does_not_overtake_a_message_that_a_full_queue_rejects() {
    let node = start_with_rule(json!({"maxMessages": 1, "delayKey": "tags.key"})).await;
    let session = node.session();
    let policy = Some(Policy { delay_seconds: 3600, ..Policy::default() });
    let delayed = Enqueue { policy, ..tagged(message("q", 1), "a") };
    assert_eq!(store(&session, Kind::Queue, vec![delayed.clone()]).await, [None]);

    let mut producer = Producer::new(&session);
    producer.add_in_order(Kind::Queue, vec![message("q", 1), delayed.clone()]);
    assert_eq!(producer.operations(), 1);
    assert_eq!(store(&session, Kind::Queue, vec![delayed, message("q", 1)]).await, [None]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_duplicate_does_not_end_the_prefix() {
    let node = start_with_rule(json!({"dedupBy": "tags.key"})).await;
    let keyed = ["a", "a", "b"].map(|key| tagged(message("q", 1), key));

    assert_eq!(store(&node.session(), Kind::Queue, keyed.into()).await, [None, None, None]);
    assert_eq!(waiting(&node, Kind::Queue, "q"), 2);
    node.stop().await;
}

#[test]
fn a_message_under_changed_bounds_could_overtake() {
    let unbounded = PublishOptions::default();
    for bounded in
        [PublishOptions { max_messages: Some(5), ..unbounded }, PublishOptions { max_bytes: Some(5), ..unbounded }]
    {
        assert!(could_overtake(&bounded, &unbounded) && !could_overtake(&bounded, &bounded));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn large_messages_end_the_prefix_where_its_one_batch_is_full() {
    let node = start(&MemoryDisk::default()).await;
    node.ready().await;

    let results = node.session().sender().store_in_order(Kind::Queue, messages(&[100 << 10; 10])).await;
    let times: Vec<u64> = results.into_iter().map(|published| published.result.unwrap().stored_at).collect();
    assert_eq!(times, [times[0]; 3], "the messages of one entry have the same time");
    assert_eq!(waiting(&node, Kind::Queue, "q"), 3);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_waits_for_the_next_leader_or_stores_nothing() {
    let node = start(&MemoryDisk::default()).await;
    node.ready().await;
    let session = node.session();
    node.gateway().leadership().depose();
    assert_eq!(store(&session, Kind::Queue, messages(&[1; 3])).await, [Some(Unavailable::NotLeader.into())]);

    let resume = async {
        session.runtime().clock.sleep(Duration::from_millis(20)).await;
        node.gateway().leadership().resume();
    };
    let (errors, ()) = tokio::join!(store(&session, Kind::Queue, messages(&[1; 3])), resume);
    assert_eq!(errors, [None, None, None]);
    assert_eq!(waiting(&node, Kind::Queue, "q"), 3);
    node.stop().await;
}

//! Retention while subscribers are connected.

use std::time::Duration;

use kubemq_broker::{Kind, Name, SubscriberKey};
use kubemq_formats::{Message, Subscriber};
use kubemq_maintenance::retention::{Retention, RetentionLimits};
use kubemq_proto::subscribe::Position;
use kubemq_storage::fs::MemoryDisk;

use super::message;
use crate::Options;
use crate::testing::{options, start_with};

#[tokio::test(flavor = "multi_thread")]
async fn offsets_expire_only_for_disconnected_subscribers() {
    let all = RetentionLimits { events: Some(1), ..RetentionLimits::default() };
    let retention = Retention { defaults: all, offset_ttl: Some(Duration::from_secs(4)), ..Retention::default() };
    let node = start_with(Options { retention, ..options() }, &MemoryDisk::default()).await;
    let session = node.session();
    let subscribed = async |client: &str| {
        let subscriber = Subscriber { client: client.to_owned(), channel: "e".to_owned(), group: String::new() };
        session.stored_events().subscribe_stored(&subscriber, Position::First).await.unwrap()
    };
    // Neither subscriber consumes anything. One leaves and the other stays.
    drop(subscribed("gone").await);
    let stays = subscribed("stays").await;
    for _ in 0..3 {
        let event = Message { channel: "e".to_owned(), ..message("x") };
        session.events().store_event(event).await.unwrap().result.unwrap();
    }
    let clock = &node.gateway().runtime().clock;
    let offset = |client: &str| {
        let subscriber = SubscriberKey::client(&Name::new(client).unwrap());
        node.gateway().state().read_local(|state| state.channel(Kind::EventsStore, "e").unwrap().cursor(&subscriber))
    };
    assert_eq!((offset("gone"), offset("stays")), (Some(0), Some(0)));
    let removed = async {
        while offset("gone").is_some() {
            clock.sleep(Duration::from_millis(20)).await;
        }
    };
    clock.timeout(Duration::from_secs(60), removed).await.unwrap();
    assert_eq!(offset("stays"), Some(0), "the subscriber is still connected");
    drop(stays);
    node.stop().await;
}

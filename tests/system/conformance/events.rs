//! Pub/sub events: one test per API rule, over the wire against the real binary.

use std::collections::BTreeSet;
use std::time::Duration;

use kubemq_proto::kubemq::subscribe::SubscribeType;
use kubemq_proto::kubemq::{Event, EventReceive, Subscribe};
use kubemq_tests::client::{MANAGEMENT_CHANNEL, bodies, numbers};
use kubemq_tests::errors::error_message;
use kubemq_tests::pubsub::{PubSubSubscription, event, subscribe, texts};
use kubemq_tests::{Client, assert_soon, connected, timed};
use tonic::Code;

/// Long enough for any event, expected or not, to arrive even on a busy machine.
const QUIET_PERIOD: Duration = Duration::from_secs(2);

async fn assert_rejected(client: &Client, event: Event, text: &str) {
    let status = client.send_event(event.clone()).await.expect_err(text);
    assert_eq!((status.code(), status.message()), (Code::Internal, text), "{event:?}");
}

async fn assert_subscription_rejected(client: &Client, subscribe: Subscribe, text: &str) {
    let rejected = match client.try_events(subscribe.clone()).await {
        Ok(mut subscribed) => subscribed.try_next().await.map(drop),
        Err(status) => Err(status),
    };
    let status = rejected.expect_err(text);
    assert_eq!((status.code(), status.message()), (Code::Internal, text), "{subscribe:?}");
}

#[tokio::test]
async fn w_05_ten_mebibytes_arrive_intact() {
    let (_server, client) = connected().await;
    let body: Vec<u8> = (0..10 << 20_u32).map(|position| u8::try_from(position % 251).unwrap()).collect();
    let mut events = client.events("w-05", "").await;
    client.publish("w-05", [body.clone()]).await;
    assert!(events.next().await.body == body);
}

#[tokio::test]
async fn w_06_a_message_beyond_the_limit_is_resource_exhausted() {
    let (_server, client) = connected().await;
    let status = client.send_event(event("w-06", vec![0; 104_857_601])).await.unwrap_err();
    assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
    client.publish("w-06", ["goes on"]).await;
}

#[tokio::test]
async fn an_event_that_delivery_would_make_too_large_is_not_sent() {
    let (_server, client) = connected().await;
    let mut events = client.events("edge", "").await;
    let result = client.send_event(event("edge", vec![0; 104_857_600 - 100])).await.unwrap();
    assert_eq!((result.sent, result.error.as_str()), (false, "nats: maximum payload exceeded"));
    client.publish("edge", ["goes on"]).await;
    assert_eq!(texts(&events.take(1).await), ["goes on"]);
}

#[tokio::test]
async fn e_01_a_client_id_is_needed() {
    let (_server, client) = connected().await;
    assert_rejected(&client, Event { client_id: String::new(), ..event("e-01", "b") }, error_message(101)).await;
}

#[tokio::test]
async fn e_02_a_channel_is_needed() {
    let (_server, client) = connected().await;
    assert_rejected(&client, event("", "b"), error_message(102)).await;
}

#[tokio::test]
async fn e_03_a_channel_does_not_end_with_a_dot() {
    let (_server, client) = connected().await;
    assert_rejected(&client, event("a.", "b"), error_message(119)).await;
}

#[tokio::test]
async fn e_04_a_channel_has_no_white_space() {
    let (_server, client) = connected().await;
    for channel in ["a b", "a\tb", "a\rb", "a\nb", "a\0b", "a\u{2003}b"] {
        assert_rejected(&client, event(channel, "b"), error_message(108)).await;
    }
}

#[tokio::test]
async fn e_05_a_channel_to_send_to_has_no_wildcards() {
    let (_server, client) = connected().await;
    for channel in ["a.*", "a.>", "a*b"] {
        assert_rejected(&client, event(channel, "b"), error_message(107)).await;
    }
}

#[tokio::test]
async fn e_06_tags_do_not_count_as_payload() {
    let (_server, client) = connected().await;
    let tags = [("k".to_owned(), "v".to_owned())].into();
    assert_rejected(&client, Event { tags, ..event("e-06", "") }, error_message(110)).await;
}

#[tokio::test]
async fn e_07_trailing_dot_is_reported_before_spaces_and_wildcards() {
    let (_server, client) = connected().await;
    assert_rejected(&client, event("a *.", "b"), error_message(119)).await;
    assert_rejected(&client, event("a *", "b"), error_message(108)).await;
}

#[tokio::test]
async fn e_08_client_id_is_validated_before_the_channel() {
    let (_server, client) = connected().await;
    assert_rejected(&client, Event { client_id: String::new(), ..event("", "") }, error_message(101)).await;
}

#[tokio::test]
async fn e_09_metadata_alone_is_sent() {
    let (_server, client) = connected().await;
    let result = client.send_event(Event { metadata: "m".into(), ..event("e-09", "") }).await.unwrap();
    assert!(result.sent, "{result:?}");
}

#[tokio::test]
async fn e_10_a_missing_id_is_generated() {
    let (_server, client) = connected().await;
    let mut events = client.events("e-10", "").await;
    let result = client.send_event(Event { event_id: String::new(), ..event("e-10", "b") }).await.unwrap();
    assert!(result.sent && result.error.is_empty(), "{result:?}");
    assert_eq!(result.event_id.len(), 22, "{result:?}");
    assert!(result.event_id.bytes().all(|byte| byte.is_ascii_alphanumeric()), "{result:?}");
    assert_eq!(events.next().await.event_id, result.event_id);
}

#[tokio::test]
async fn e_11_an_id_is_kept() {
    let (_server, client) = connected().await;
    let mut events = client.events("e-11", "").await;
    let result = client.send_event(Event { event_id: "x1".into(), ..event("e-11", "b") }).await.unwrap();
    assert_eq!(result.event_id, "x1");
    assert_eq!(events.next().await.event_id, "x1");
}

#[tokio::test]
async fn e_12_send_succeeds_without_subscribers() {
    let (_server, client) = connected().await;
    let (result, took) = timed(Box::pin(client.send_event(event("e-12", "b")))).await;
    assert!(result.unwrap().sent);
    assert_soon(took);
}

#[tokio::test]
async fn e_13_an_event_arrives_as_it_was_sent() {
    let (_server, client) = connected().await;
    let mut events = client.events("e-13", "").await;
    let sent = Event {
        metadata: "meta".into(),
        tags: [("k".to_owned(), "v".to_owned()), ("empty".to_owned(), String::new())].into(),
        ..event("e-13", "body")
    };
    client.send_event(sent.clone()).await.unwrap();
    let Event { event_id, channel, metadata, body, tags, .. } = sent;
    let expected = EventReceive { event_id, channel, metadata, body, tags, timestamp: 0, sequence: 0 };
    assert_eq!(events.next().await, expected);
}

#[tokio::test]
async fn e_14_every_subscriber_gets_every_event_in_order() {
    let (_server, client) = connected().await;
    let mut subscribers = [client.events("e-14", "").await, client.events("e-14", "").await];
    client.publish("e-14", numbers(0..100)).await;
    for events in &mut subscribers {
        assert_eq!(texts(&events.take(100).await), numbers(0..100));
    }
}

async fn three_members(client: &Client, channel: &str, group: &str) -> [PubSubSubscription<EventReceive>; 3] {
    [client.events(channel, group).await, client.events(channel, group).await, client.events(channel, group).await]
}

/// Waits until all events have arrived and returns those that each group member received.
async fn collect_group_events(members: &mut [PubSubSubscription<EventReceive>], count: usize) -> Vec<Vec<String>> {
    let mut all = Vec::new();
    for events in members {
        all.push(texts(&events.drain_until_idle(QUIET_PERIOD).await));
    }
    let mut together: Vec<String> = all.concat();
    assert_eq!(together.len(), count, "each event once");
    together.sort();
    together.dedup();
    assert_eq!(together.len(), count, "no event twice");
    all
}

#[tokio::test]
async fn e_15_group_members_share_events() {
    let (_server, client) = connected().await;
    let mut members = three_members(&client, "e-15", "g").await;
    let stream = client.events_stream().await;
    for number in numbers(0..1000) {
        stream.send(event("e-15", number)).await;
    }
    let all = collect_group_events(&mut members, 1000).await;
    assert!(all.iter().all(|events| !events.is_empty()), "{:?}", all.iter().map(Vec::len).collect::<Vec<_>>());
}

#[tokio::test]
async fn e_16_each_group_and_each_ungrouped_subscriber_gets_a_copy() {
    let (_server, client) = connected().await;
    let mut first = three_members(&client, "e-16", "g1").await;
    let mut second = three_members(&client, "e-16", "g2").await;
    let mut single = client.events("e-16", "").await;
    client.publish("e-16", numbers(0..50)).await;
    assert_eq!(texts(&single.take(50).await), numbers(0..50));
    collect_group_events(&mut first, 50).await;
    collect_group_events(&mut second, 50).await;
}

#[tokio::test]
async fn a_group_on_overlapping_patterns_is_one_group() {
    let (_server, client) = connected().await;
    let mut members = [client.events("overlap.*", "g").await, client.events("overlap.>", "g").await];
    client.publish("overlap.x", numbers(0..100)).await;
    collect_group_events(&mut members, 100).await;
    client.publish("overlap.x.y", ["deep"]).await;
    assert_eq!(texts(&members[1].take(1).await), ["deep"]);
}

async fn matching_channels(client: &Client, pattern: &str, channels: &[&str]) -> Vec<String> {
    let mut events = client.events(pattern, "").await;
    for channel in channels {
        client.publish(channel, ["b"]).await;
    }
    events.drain_until_idle(QUIET_PERIOD).await.into_iter().map(|event| event.channel).collect()
}

#[tokio::test]
async fn e_17_star_matches_one_token() {
    let (_server, client) = connected().await;
    let got = matching_channels(&client, "e-17.*", &["e-17.b", "e-17", "e-17.b.c"]).await;
    assert_eq!(got, ["e-17.b"]);
}

#[tokio::test]
async fn e_18_tail_wildcard_matches_one_or_more_tokens() {
    let (_server, client) = connected().await;
    let got = matching_channels(&client, "e-18.>", &["e-18", "e-18.b", "e-18.b.c"]).await;
    assert_eq!(got, ["e-18.b", "e-18.b.c"]);
}

#[tokio::test]
async fn e_19_a_star_in_the_middle() {
    let (_server, client) = connected().await;
    let got = matching_channels(&client, "e-19.*.c", &["e-19.x.c", "e-19.x.y"]).await;
    assert_eq!(got, ["e-19.x.c"]);
}

#[tokio::test]
async fn wildcards_match_only_as_whole_tokens_in_valid_positions() {
    let (_server, client) = connected().await;
    for pattern in ["glued*", "glued*.>", "glued.>.x"] {
        assert_eq!(
            matching_channels(&client, pattern, &["glued", "gluedx", "glued.x", "glued.y.x"]).await,
            [""; 0],
            "{pattern}"
        );
    }
}

#[tokio::test]
async fn e_20_a_client_id_may_subscribe_twice() {
    let (_server, client) = connected().await;
    let mut subscribers = [client.events("e-20", "").await, client.events("e-20", "").await];
    client.publish("e-20", ["b"]).await;
    for events in &mut subscribers {
        assert_eq!(events.next().await.channel, "e-20");
    }
}

#[tokio::test]
async fn e_21_other_subscribe_types_are_rejected() {
    let (_server, client) = connected().await;
    for kind in [SubscribeType::Undefined, SubscribeType::Commands, SubscribeType::Queries] {
        assert_subscription_rejected(&client, subscribe(kind, "e-21", ""), error_message(207)).await;
        let without_client_id = Subscribe { client_id: String::new(), ..subscribe(kind, "", "") };
        assert_subscription_rejected(&client, without_client_id, error_message(207)).await;
    }
}

#[tokio::test]
async fn e_22_a_subscriber_has_a_client_id() {
    let (_server, client) = connected().await;
    let without_client_id = Subscribe { client_id: String::new(), ..subscribe(SubscribeType::Events, "e-22", "") };
    assert_subscription_rejected(&client, without_client_id, error_message(101)).await;
}

#[tokio::test]
async fn e_23_a_subscriber_has_a_channel() {
    let (_server, client) = connected().await;
    let long = "x".repeat(40_000);
    let too_long = format!("{}; this name is too long: the limit is 32768 bytes", error_message(108));
    assert_subscription_rejected(&client, subscribe(SubscribeType::Events, &long, ""), &too_long).await;

    let rows = [("", 102), (MANAGEMENT_CHANNEL, 102), ("a.", 119), ("a b", 108), ("a\tb", 108)];
    for (channel, number) in rows {
        assert_subscription_rejected(&client, subscribe(SubscribeType::Events, channel, ""), error_message(number))
            .await;
    }
    assert_rejected(&client, event(MANAGEMENT_CHANNEL, "b"), error_message(102)).await;
}

#[tokio::test]
async fn e_24_pubsub_subscription_rejects_a_start_position() {
    let (_server, client) = connected().await;
    let start = Subscribe { events_store_type_data: 1, ..subscribe(SubscribeType::Events, "e-24", "") };
    assert_subscription_rejected(&client, start, error_message(118)).await;
}

#[tokio::test]
async fn e_25_events_sent_before_subscribing_are_not_delivered() {
    let (_server, client) = connected().await;
    client.publish("e-25", ["before"]).await;
    let mut events = client.events("e-25", "").await;
    client.publish("e-25", ["after"]).await;
    assert_eq!(texts(&events.drain_until_idle(QUIET_PERIOD).await), ["after"]);
}

#[tokio::test]
async fn e_26_a_subject_has_no_empty_token() {
    let (_server, client) = connected().await;
    for channel in ["a..b", ".a"] {
        let subscribe = subscribe(SubscribeType::Events, channel, "");
        assert_subscription_rejected(&client, subscribe, "nats: invalid subject").await;
        // Sending to this channel succeeds, but no subscriber receives the event.
        let mut all = client.events(">", "").await;
        client.publish(channel, ["nobody"]).await;
        assert!(!texts(&all.drain_until_idle(QUIET_PERIOD).await).contains(&"nobody".to_owned()));
    }
}

#[tokio::test]
async fn e_27_a_group_has_no_white_space() {
    let (_server, client) = connected().await;
    let subscribe = subscribe(SubscribeType::Events, "e-27", "g 1");
    assert_subscription_rejected(&client, subscribe, "nats: invalid queue name").await;
}

#[tokio::test]
async fn e_28_accepted_events_on_a_stream_get_no_response() {
    let (_server, client) = connected().await;
    let mut events = client.events("e-28", "").await;
    let mut stream = client.events_stream().await;
    for number in numbers(0..10) {
        stream.send(event("e-28", number)).await;
    }
    assert_eq!(texts(&events.take(10).await), numbers(0..10));
    stream.assert_silent(Duration::from_secs(1)).await;
}

#[tokio::test]
async fn e_29_rejected_event_gets_a_response_and_the_stream_continues() {
    let (_server, client) = connected().await;
    let mut events = client.events("e-29", "").await;
    let mut stream = client.events_stream().await;
    let result = stream.round_trip(Event { event_id: String::new(), ..event("", "b") }).await;
    assert_eq!((result.event_id.as_str(), result.sent, result.error.as_str()), ("", false, error_message(102)));
    let result = stream.round_trip(Event { event_id: "mine".into(), ..event("e-29", "") }).await;
    assert_eq!((result.event_id.as_str(), result.sent, result.error.as_str()), ("mine", false, error_message(110)));
    stream.send(event("e-29", "good")).await;
    assert_eq!(texts(&events.take(1).await), ["good"]);
}

#[tokio::test]
async fn e_30_stored_events_get_responses_in_order() {
    let (_server, client) = connected().await;
    let mut stream = client.events_stream().await;
    let mut ids = BTreeSet::new();
    for number in numbers(0..10) {
        stream.send(Event { event_id: String::new(), store: true, ..event("e-30", number) }).await;
    }
    for _ in 0..10 {
        let result = stream.next().await;
        assert_eq!((result.sent, result.error.as_str(), result.event_id.len()), (true, "", 22), "{result:?}");
        ids.insert(result.event_id);
    }
    assert_eq!(ids.len(), 10);
    let named: Vec<Event> = (0..10).map(|number| Event { store: true, ..event("e-30", number.to_string()) }).collect();
    for event in &named {
        stream.send(event.clone()).await;
    }
    for event in named {
        assert_eq!(stream.next().await.event_id, event.event_id);
    }
}

#[tokio::test]
async fn e_31_rejected_stored_event_gets_a_response() {
    let (_server, client) = connected().await;
    let mut stream = client.events_stream().await;
    let result = stream.round_trip(Event { store: true, client_id: String::new(), ..event("e-31", "b") }).await;
    assert_eq!((result.sent, result.error.as_str()), (false, error_message(101)));
}

#[tokio::test]
async fn e_32_events_sent_before_a_half_close_arrive() {
    let (_server, client) = connected().await;
    let mut events = client.events("e-32", "").await;
    let mut stream = client.events_stream().await;
    for number in numbers(0..5) {
        stream.send(event("e-32", number)).await;
    }
    stream.half_close();
    stream.assert_ends().await;
    assert_eq!(texts(&events.take(5).await), numbers(0..5));
}

#[tokio::test]
async fn e_33_a_stream_mixes_stored_and_pubsub_events() {
    let (_server, client) = connected().await;
    let mut subscribers = [client.events("e-33-a", "").await, client.events("e-33-b", "").await];
    let new_only = Subscribe { events_store_type_data: 1, ..subscribe(SubscribeType::EventsStore, "e-33-a", "") };
    let reader = Subscribe { client_id: "e-33".into(), ..new_only };
    let mut stored = client.try_events(reader).await.unwrap();
    let mut stream = client.events_stream().await;
    for number in numbers(0..20) {
        stream.send(event("e-33-a", format!("live {number}"))).await;
        stream
            .send(Event { store: true, event_id: number.clone(), ..event("e-33-a", format!("stored {number}")) })
            .await;
        stream.send(Event { event_id: format!("bad {number}"), ..event("e 33", "refused") }).await;
        stream.send(event("e-33-b", format!("live {number}"))).await;
    }
    for number in numbers(0..20) {
        let (kept, rejected) = (stream.next().await, stream.next().await);
        assert_eq!((kept.event_id, kept.sent), (number.clone(), true), "results must be in the order of the events");
        assert_eq!((rejected.event_id, rejected.error.as_str()), (format!("bad {number}"), error_message(108)));
    }
    let expected = |prefix: &str| numbers(0..20).iter().map(|number| format!("{prefix} {number}")).collect::<Vec<_>>();
    assert_eq!(texts(&stored.take(20).await), expected("stored"));
    for events in &mut subscribers {
        assert_eq!(texts(&events.take(20).await), expected("live"));
        events.assert_silent(QUIET_PERIOD).await;
    }
}

#[tokio::test]
async fn a_stream_mixes_channels_and_keeps_the_order_of_each() {
    let (_server, client) = connected().await;
    let names: BTreeSet<String> = (0..5).map(|number| format!("mixed-{number}")).collect();
    let mut subscribers = Vec::new();
    for name in &names {
        subscribers.push(client.events(name, "").await);
    }
    let stream = client.events_stream().await;
    for number in numbers(0..100) {
        for name in &names {
            stream.send(event(name, number.clone())).await;
        }
    }
    for events in &mut subscribers {
        assert_eq!(texts(&events.take(100).await), numbers(0..100));
    }
}

#[tokio::test]
async fn e_34_stalled_subscriber_does_not_delay_others() {
    let (server, client) = connected().await;
    // Use separate connections, so that one subscriber's unread data does not block the other.
    let stalled = Client::connect(&server.grpc()).await.events("e-34", "").await;
    let mut reader = Client::connect(&server.grpc()).await.events("e-34", "").await;
    let stream = client.events_stream().await;
    let body = vec![7_u8; 10_000];
    for _ in 0..20 {
        for _ in 0..100 {
            stream.send(event("e-34", body.clone())).await;
        }
        // Twenty megabytes pass while the stalled subscriber reads nothing.
        let (taken, took) = timed(Box::pin(reader.take(100))).await;
        assert!(taken.iter().all(|event| event.body == body));
        assert_soon(took);
    }
    drop(stalled);
}

#[tokio::test]
async fn e_35_patterns_do_not_mix() {
    let (_server, client) = connected().await;
    let mut commands = client.requests(SubscribeType::Commands, "e-35", "").await;
    let mut queries = client.requests(SubscribeType::Queries, "e-35", "").await;
    let new_only = Subscribe { events_store_type_data: 1, ..subscribe(SubscribeType::EventsStore, "e-35", "") };
    let mut stored = client.try_events(Subscribe { client_id: "e-35".into(), ..new_only }).await.unwrap();
    let mut events = client.events("e-35", "").await;
    client.fill("e-35", ["queue"]).await;
    client.publish("e-35", ["event"]).await;
    assert_eq!(texts(&events.take(1).await), ["event"]);
    events.assert_silent(QUIET_PERIOD).await;
    assert_eq!(bodies(&client.take("e-35", 1).await), ["queue"]);
    commands.assert_silent(QUIET_PERIOD).await;
    queries.assert_silent(QUIET_PERIOD).await;
    stored.assert_silent(QUIET_PERIOD).await;
}

#[tokio::test]
async fn r_01_a_semicolon_is_an_ordinary_character() {
    let (_server, client) = connected().await;
    let mut literal = client.events("r-01;other", "").await;
    let mut parts = [client.events("r-01", "").await, client.events("other", "").await];
    client.publish("r-01;other", ["b"]).await;
    assert_eq!(texts(&literal.take(1).await), ["b"]);
    for part in &mut parts {
        part.assert_silent(QUIET_PERIOD).await;
    }
}

#[tokio::test]
async fn dropped_subscription_leaves_its_group() {
    let (_server, client) = connected().await;
    let other = client.events("dropped", "g").await;
    let mut remaining = client.events("dropped", "g").await;
    drop(other);
    // The server learns of the drop through a stream reset. Until then the group has two members.
    kubemq_tests::wait_until("the group to have one member", Duration::from_secs(20), async || {
        client.publish("dropped", numbers(0..20)).await;
        (remaining.drain_until_idle(QUIET_PERIOD).await.len() == 20).then_some(())
    })
    .await;
}

#[tokio::test]
async fn long_and_unusual_names_are_valid() {
    let (_server, client) = connected().await;
    let longest = format!("{}{}", "n".repeat(255), "ö");
    for name in ["a/b:c", "größe.ü", longest.as_str()] {
        let mut events = client.events(name, "").await;
        client.publish(name, ["b"]).await;
        assert_eq!(events.next().await.channel, name);
    }
}

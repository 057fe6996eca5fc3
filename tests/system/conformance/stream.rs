//! The legacy transactional stream, which handles one message per stream: one test per API rule, over the wire against
//! the real binary.

use std::time::Duration;

use kubemq_proto::kubemq::{QueueMessage, QueueMessagePolicy, StreamQueueMessagesRequest, StreamRequestType as Kind};
use kubemq_tests::client::{
    LegacyStream, attributes, bodies, legacy_receive, legacy_request, message, message_with, receive_counts, sequences,
};
use kubemq_tests::errors::error_message;
use kubemq_tests::{Client, assert_soon, assert_takes, connected, now, sleep, timed};

/// Opens a stream and receives the next message of `queue`.
async fn receive_one(client: &Client, queue: &str, visibility: i32) -> (LegacyStream, QueueMessage) {
    let mut stream = client.stream().await;
    let response = stream.round_trip(legacy_receive(queue, visibility, 5)).await;
    assert!(!response.is_error, "{}", response.error);
    (stream, response.message.expect("a message"))
}

async fn assert_rejected(stream: &mut LegacyStream, request: StreamQueueMessagesRequest, expected: &str) {
    let response = stream.round_trip(request.clone()).await;
    assert!(response.is_error, "{request:?} was accepted");
    assert_eq!(response.error, expected, "for {request:?}");
    assert_eq!(response.stream_request_type_data, request.stream_request_type_data);
    assert_eq!(response.request_id, request.request_id);
    assert_eq!(response.message, None);
}

async fn assert_accepted(stream: &mut LegacyStream, request: StreamQueueMessagesRequest) {
    let response = stream.round_trip(request.clone()).await;
    assert!(!response.is_error, "{request:?}: {}", response.error);
    assert_eq!(response.stream_request_type_data, request.stream_request_type_data);
    assert_eq!(response.request_id, request.request_id);
    assert_eq!(response.message, None);
}

fn request_for(kind: Kind, message: &QueueMessage) -> StreamQueueMessagesRequest {
    StreamQueueMessagesRequest { ref_sequence: attributes(message).sequence, ..legacy_request(kind, &message.channel) }
}

#[tokio::test]
async fn t_01_a_client_id_is_mandatory() {
    let (_server, client) = connected().await;
    client.fill("t-01", ["1"]).await;
    let mut stream = client.stream().await;
    let request = StreamQueueMessagesRequest { client_id: String::new(), ..legacy_receive("t-01", 0, 1) };
    assert_rejected(&mut stream, request, error_message(101)).await;
    let response = stream.round_trip(legacy_receive("t-01", 0, 5)).await;
    assert!(response.message.is_some(), "the stream stays open: {response:?}");
}

#[tokio::test]
async fn t_02_an_unknown_type_is_rejected() {
    let (_server, client) = connected().await;
    let mut stream = client.stream().await;
    assert_rejected(&mut stream, legacy_request(Kind::Unknown, "t-02"), error_message(132)).await;
    let request = StreamQueueMessagesRequest { stream_request_type_data: 9, ..legacy_request(Kind::Unknown, "t-02") };
    assert_rejected(&mut stream, request, error_message(132)).await;
}

#[tokio::test]
async fn t_03_receive_needs_a_valid_channel() {
    let (_server, client) = connected().await;
    let mut stream = client.stream().await;
    for name in ["", "a.", "a b", "*"] {
        assert_rejected(&mut stream, legacy_receive(name, 0, 1), error_message(120)).await;
    }
}

#[tokio::test]
async fn t_04_visibility_has_bounds() {
    let (_server, client) = connected().await;
    let mut stream = client.stream().await;
    for visibility in [-1, 43201] {
        assert_rejected(&mut stream, legacy_receive("t-04", visibility, 1), error_message(127)).await;
    }
}

#[tokio::test]
async fn t_05_the_wait_time_has_bounds() {
    let (_server, client) = connected().await;
    let mut stream = client.stream().await;
    for wait in [-1, 3601] {
        assert_rejected(&mut stream, legacy_receive("t-05", 0, wait), error_message(136)).await;
    }
}

#[tokio::test]
async fn t_06_wait_timeout_ends_the_stream() {
    assert_takes(1.0, 0.8, async || {
        let (_server, client) = connected().await;
        let mut stream = client.stream().await;
        let ((), took) = timed(assert_rejected(&mut stream, legacy_receive("t-06", 0, 1), error_message(138))).await;
        stream.assert_ends().await;
        took
    })
    .await;
}

#[tokio::test]
async fn t_07_receive_returns_the_message() {
    let (_server, client) = connected().await;
    client.fill("t-07", ["1"]).await;
    let mut stream = client.stream().await;
    let request = legacy_receive("t-07", 0, 5);
    let response = stream.round_trip(request.clone()).await;
    assert_eq!((response.is_error, response.error.as_str()), (false, ""));
    assert_eq!(response.stream_request_type_data, Kind::ReceiveMessage as i32);
    assert_eq!(response.request_id, request.request_id);
    let message = response.message.expect("a message");
    assert_eq!((message.channel.as_str(), &message.body[..]), ("t-07", &b"1"[..]));
    assert_eq!((attributes(&message).receive_count, attributes(&message).sequence), (1, 1));
}

#[tokio::test]
async fn t_08_a_stream_holds_one_message() {
    let (_server, client) = connected().await;
    client.fill("t-08", ["1", "2"]).await;
    let (mut stream, message) = receive_one(&client, "t-08", 60).await;
    assert_rejected(&mut stream, legacy_receive("t-08", 0, 1), error_message(128)).await;
    assert_eq!(bodies(&client.take("t-08", 1).await), ["2"], "the first message stays in flight");
    assert_accepted(&mut stream, request_for(Kind::AckMessage, &message)).await;
    stream.assert_ends().await;
    client.assert_empty("t-08").await;
}

#[tokio::test]
async fn t_09_there_is_nothing_to_ack_before_a_receive() {
    let (_server, client) = connected().await;
    let mut stream = client.stream().await;
    let request = StreamQueueMessagesRequest { ref_sequence: 1, ..legacy_request(Kind::AckMessage, "t-09") };
    assert_rejected(&mut stream, request, error_message(124)).await;
}

#[tokio::test]
async fn t_10_an_ack_names_a_sequence() {
    let (_server, client) = connected().await;
    client.fill("t-10", ["1"]).await;
    let (mut stream, _) = receive_one(&client, "t-10", 60).await;
    assert_rejected(&mut stream, legacy_request(Kind::AckMessage, "t-10"), error_message(125)).await;
    assert_rejected(&mut stream, legacy_request(Kind::RejectMessage, "t-10"), error_message(125)).await;
}

#[tokio::test]
async fn t_11_an_ack_of_another_sequence_changes_nothing() {
    let (_server, client) = connected().await;
    client.fill("t-11", ["1"]).await;
    let (mut stream, message) = receive_one(&client, "t-11", 60).await;
    for kind in [Kind::AckMessage, Kind::RejectMessage] {
        let request = StreamQueueMessagesRequest { ref_sequence: 99, ..legacy_request(kind, "t-11") };
        assert_rejected(&mut stream, request, error_message(125)).await;
    }
    assert_accepted(&mut stream, request_for(Kind::AckMessage, &message)).await;
}

#[tokio::test]
async fn t_12_an_ack_removes_the_message_and_ends_the_stream() {
    let (_server, client) = connected().await;
    client.fill("t-12", ["1"]).await;
    let (mut stream, message) = receive_one(&client, "t-12", 60).await;
    assert_accepted(&mut stream, request_for(Kind::AckMessage, &message)).await;
    stream.assert_ends().await;
    client.assert_empty("t-12").await;
}

#[tokio::test]
async fn t_13_there_is_nothing_to_reject_before_a_receive() {
    let (_server, client) = connected().await;
    let mut stream = client.stream().await;
    let request = StreamQueueMessagesRequest { ref_sequence: 1, ..legacy_request(Kind::RejectMessage, "t-13") };
    assert_rejected(&mut stream, request, error_message(137)).await;
}

#[tokio::test]
async fn t_14_a_rejected_message_is_redelivered() {
    let (_server, client) = connected().await;
    client.fill("t-14", ["1"]).await;
    let (mut stream, message) = receive_one(&client, "t-14", 60).await;
    assert_accepted(&mut stream, request_for(Kind::RejectMessage, &message)).await;
    stream.assert_ends().await;
    let again = client.take("t-14", 1).await;
    assert_eq!((receive_counts(&again), bodies(&again)), (vec![2], vec!["1".to_owned()]));
    assert_eq!(again[0].message_id, message.message_id);
    assert!(sequences(&again)[0] > attributes(&message).sequence);
    client.assert_empty("t-14").await;
}

#[tokio::test]
async fn t_15_there_is_nothing_to_resend_before_a_receive() {
    let (_server, client) = connected().await;
    let mut stream = client.stream().await;
    assert_rejected(&mut stream, legacy_request(Kind::ResendMessage, "t-15-2"), error_message(126)).await;
}

#[tokio::test]
async fn t_16_a_resent_message_is_new_in_the_target_queue() {
    let (_server, client) = connected().await;
    let policy = QueueMessagePolicy { max_receive_count: 7, ..QueueMessagePolicy::default() };
    client.fill_with([message_with("t-16", "1", policy)]).await;
    let (mut stream, message) = receive_one(&client, "t-16", 60).await;
    assert_accepted(&mut stream, legacy_request(Kind::ResendMessage, "t-16-2")).await;
    stream.assert_ends().await;
    let resent = client.take("t-16-2", 1).await;
    assert_eq!((receive_counts(&resent), sequences(&resent)), (vec![1], vec![1]));
    assert_eq!((resent[0].message_id.as_str(), &resent[0].body[..]), (message.message_id.as_str(), &b"1"[..]));
    assert_eq!(resent[0].policy, message.policy);
    assert!(!attributes(&resent[0]).re_routed);
    client.assert_empty("t-16").await;
}

#[tokio::test]
async fn t_17_a_resend_needs_a_valid_channel() {
    let (_server, client) = connected().await;
    client.fill("t-17", ["1"]).await;
    let (mut stream, message) = receive_one(&client, "t-17", 60).await;
    for name in ["", "a b", "a."] {
        assert_rejected(&mut stream, legacy_request(Kind::ResendMessage, name), error_message(120)).await;
    }
    assert_accepted(&mut stream, request_for(Kind::AckMessage, &message)).await;
}

#[tokio::test]
async fn t_18_a_modified_message_is_needed() {
    let (_server, client) = connected().await;
    let mut stream = client.stream().await;
    assert_rejected(&mut stream, legacy_request(Kind::SendModifiedMessage, ""), error_message(131)).await;
    let rows = [
        (QueueMessage { client_id: String::new(), ..message("t-18", "2") }, 101),
        (message("a b", "2"), 120),
        (message("t-18", ""), 110),
        (message_with("t-18", "2", QueueMessagePolicy { delay_seconds: -1, ..Default::default() }), 135),
    ];
    for (modified, number) in rows {
        let request = StreamQueueMessagesRequest {
            modified_message: Some(modified),
            ..legacy_request(Kind::SendModifiedMessage, "")
        };
        assert_rejected(&mut stream, request, error_message(number)).await;
    }
}

#[tokio::test]
async fn t_19_there_is_nothing_to_replace_before_a_receive() {
    let (_server, client) = connected().await;
    let mut stream = client.stream().await;
    let modified_message = Some(message("t-19", "2"));
    let request = StreamQueueMessagesRequest { modified_message, ..legacy_request(Kind::SendModifiedMessage, "") };
    assert_rejected(&mut stream, request, error_message(124)).await;
    client.assert_empty("t-19").await;
}

#[tokio::test]
async fn t_20_a_modified_message_replaces_the_held_one() {
    let (_server, client) = connected().await;
    client.fill("t-20", ["1"]).await;
    let (mut stream, _) = receive_one(&client, "t-20", 60).await;
    let modified = message("t-20-2", "2");
    let request = StreamQueueMessagesRequest {
        modified_message: Some(modified.clone()),
        ..legacy_request(Kind::SendModifiedMessage, "")
    };
    assert_accepted(&mut stream, request).await;
    stream.assert_ends().await;
    let received = client.take("t-20-2", 1).await;
    assert_eq!((bodies(&received), receive_counts(&received)), (vec!["2".to_owned()], vec![1]));
    assert_eq!(received[0].message_id, modified.message_id);
    client.assert_empty("t-20").await;
}

#[tokio::test]
async fn t_21_message_is_redelivered_after_the_visibility_timeout() {
    assert_takes(1.8, 0.8, async || {
        let (_server, client) = connected().await;
        client.fill("t-21", ["1"]).await;
        let (mut stream, message) = receive_one(&client, "t-21", 2).await;
        let (response, took) = timed(stream.next()).await;
        assert!(response.is_error);
        assert_eq!(response.error, error_message(129));
        // The visibility timeout starts when the server delivers the message, before the client sees it.
        stream.assert_ends().await;
        let again = client.take("t-21", 1).await;
        assert_eq!(receive_counts(&again), [2]);
        assert_eq!(again[0].message_id, message.message_id);
        client.assert_empty("t-21").await;
        took
    })
    .await;
}

#[tokio::test]
async fn t_22_visibility_can_be_extended() {
    // The rule's times are lengthened, so that a stalling machine does not fail the test.
    let (_server, client) = connected().await;
    client.fill("t-22", ["1"]).await;
    let (mut stream, message) = receive_one(&client, "t-22", 4).await;
    sleep(Duration::from_secs(1)).await;
    let longer =
        StreamQueueMessagesRequest { visibility_seconds: 30, ..legacy_request(Kind::ModifyVisibility, "t-22") };
    assert_accepted(&mut stream, longer).await;
    sleep(Duration::from_secs(5)).await;
    assert_accepted(&mut stream, request_for(Kind::AckMessage, &message)).await;
    stream.assert_ends().await;
    client.assert_empty("t-22").await;
}

#[tokio::test]
async fn t_23_an_invalid_extension_does_not_change_the_timer() {
    assert_takes(2.8, 0.8, async || {
        let (_server, client) = connected().await;
        client.fill("t-23", ["1"]).await;
        let (mut stream, _) = receive_one(&client, "t-23", 3).await;
        let started = now();
        let wrong =
            StreamQueueMessagesRequest { visibility_seconds: -1, ..legacy_request(Kind::ModifyVisibility, "t-23") };
        assert_rejected(&mut stream, wrong, error_message(127)).await;
        let response = stream.next().await;
        assert_eq!(response.error, error_message(129));
        now().since(started)
    })
    .await;
}

#[tokio::test]
async fn t_24_disconnect_releases_the_message() {
    let (_server, client) = connected().await;
    client.fill("t-24", ["1"]).await;
    let (stream, message) = receive_one(&client, "t-24", 60).await;
    drop(stream);
    let again = client.take("t-24", 1).await;
    assert_eq!(receive_counts(&again), [2]);
    assert_eq!(again[0].message_id, message.message_id);
}

#[tokio::test]
async fn t_25_the_last_reject_leads_to_the_dead_letter_queue() {
    let (_server, client) = connected().await;
    let dead = "t-25-dead";
    let policy =
        QueueMessagePolicy { max_receive_count: 2, max_receive_queue: dead.into(), ..QueueMessagePolicy::default() };
    client.fill_with([message_with("t-25", "1", policy)]).await;
    let mut id = String::new();
    for count in [1, 2] {
        let (mut stream, message) = receive_one(&client, "t-25", 60).await;
        assert_eq!(attributes(&message).receive_count, count);
        assert_accepted(&mut stream, request_for(Kind::RejectMessage, &message)).await;
        stream.assert_ends().await;
        id = message.message_id;
    }
    let letters = client.take(dead, 1).await;
    assert_eq!((receive_counts(&letters), bodies(&letters)), (vec![1], vec!["1".to_owned()]));
    assert_eq!(letters[0].message_id, id);
    assert!(attributes(&letters[0]).re_routed);
    assert_eq!(attributes(&letters[0]).re_routed_from_queue, "t-25");
    assert_eq!(letters[0].policy.clone().unwrap_or_default(), QueueMessagePolicy::default());
    client.assert_empty("t-25").await;
}

#[tokio::test]
async fn t_26_without_a_dead_letter_queue_the_last_reject_discards() {
    let (_server, client) = connected().await;
    let policy = QueueMessagePolicy { max_receive_count: 1, ..QueueMessagePolicy::default() };
    client.fill_with([message_with("t-26", "1", policy)]).await;
    let (mut stream, message) = receive_one(&client, "t-26", 60).await;
    assert_accepted(&mut stream, request_for(Kind::RejectMessage, &message)).await;
    stream.assert_ends().await;
    client.assert_empty("t-26").await;
}

#[tokio::test]
async fn t_27_an_expired_message_does_not_change_the_wait() {
    assert_takes(2.0, 0.8, async || {
        let (_server, client) = connected().await;
        let policy = QueueMessagePolicy { expiration_seconds: 1, ..QueueMessagePolicy::default() };
        client.fill_with([message_with("t-27", "1", policy)]).await;
        sleep(Duration::from_secs(2)).await;
        let mut stream = client.stream().await;
        let ((), took) = timed(assert_rejected(&mut stream, legacy_receive("t-27", 60, 2), error_message(138))).await;
        stream.assert_ends().await;
        took
    })
    .await;
}

#[tokio::test]
async fn half_close_releases_the_in_flight_message() {
    let (_server, client) = connected().await;
    client.fill("t-half", ["1"]).await;
    let (mut stream, _) = receive_one(&client, "t-half", 60).await;
    stream.half_close();
    stream.assert_ends().await;
    assert_eq!(receive_counts(&client.take("t-half", 1).await), [2]);
}

#[tokio::test]
async fn settlements_end_the_stream_at_once() {
    // Clients open the next stream only after this one has ended.
    let (_server, client) = connected().await;
    client.fill("t-quick", (0..20).map(|number| number.to_string())).await;
    let round_trips = async {
        for _ in 0..20 {
            let (mut stream, message) = receive_one(&client, "t-quick", 60).await;
            assert_accepted(&mut stream, request_for(Kind::AckMessage, &message)).await;
            stream.assert_ends().await;
        }
    };
    let ((), took) = timed(Box::pin(round_trips)).await;
    assert_soon(took);
}

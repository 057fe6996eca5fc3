//! Receiving over a downstream stream with transactions: one test per API rule, over the wire against the real binary.

use std::collections::BTreeSet;
use std::time::Duration;

use kubemq_proto::kubemq::{
    QueueMessagePolicy, QueuesDownstreamRequest, QueuesDownstreamRequestType as Kind, QueuesDownstreamResponse,
};
use kubemq_tests::client::{
    Downstream, attributes, bodies, get, message, message_with, numbers, receive_counts, sequences, settle,
};
use kubemq_tests::errors::{ACK_CLOSED, NO_TRANSACTION, OFFSETS_CLOSED, REQUEUE_NO_DESTINATION, error_message};
use kubemq_tests::{Client, assert_soon, assert_takes, connected, sleep, timed};

fn limited(max_receive_count: i32, dead: &str) -> QueueMessagePolicy {
    QueueMessagePolicy { max_receive_count, max_receive_queue: dead.into(), ..QueueMessagePolicy::default() }
}

fn range(kind: Kind, transaction: &str, sequences: impl IntoIterator<Item = i64>) -> QueuesDownstreamRequest {
    QueuesDownstreamRequest { sequence_range: sequences.into_iter().collect(), ..settle(kind, transaction) }
}

fn requeue(kind: Kind, transaction: &str, to: &str) -> QueuesDownstreamRequest {
    QueuesDownstreamRequest { re_queue_channel: to.into(), ..settle(kind, transaction) }
}

fn auto(request: QueuesDownstreamRequest) -> QueuesDownstreamRequest {
    QueuesDownstreamRequest { auto_ack: true, ..request }
}

async fn assert_rejected(stream: &mut Downstream, request: QueuesDownstreamRequest, expected: &str) {
    let response = stream.round_trip(request.clone()).await;
    assert!(response.is_error, "{request:?} was accepted: {response:?}");
    assert_eq!(response.error, expected, "for {request:?}");
    assert_eq!(response.request_type_data, request.request_type_data);
    assert_eq!(response.ref_request_id, request.request_id);
    if request.request_type_data != Kind::Get as i32 {
        assert_eq!(response.transaction_id, request.ref_transaction_id);
    }
}

/// Fills a queue with ten messages and receives all of them, unsettled, on the returned stream.
async fn ten_in_flight(client: &Client, queue: &str) -> (Downstream, String) {
    client.fill(queue, numbers(1..=10)).await;
    let mut stream = client.downstream().await;
    let (transaction, messages) = stream.hold(queue, 10).await;
    assert_eq!(bodies(&messages), numbers(1..=10));
    assert_eq!(sequences(&messages), (1..=10).collect::<Vec<u64>>());
    assert_eq!(receive_counts(&messages), [1; 10]);
    (stream, transaction)
}

#[tokio::test]
async fn d_01_get_needs_a_client_id() {
    let (_server, client) = connected().await;
    let mut stream = client.downstream().await;
    let request = QueuesDownstreamRequest { client_id: String::new(), ..get("d-01", 1, 1000) };
    let response = stream.get(request).await;
    assert_eq!((response.is_error, response.error.as_str()), (true, error_message(101)));
    assert_eq!(response.transaction_id.len(), 36, "{}", response.transaction_id);
}

#[tokio::test]
async fn d_02_get_needs_a_valid_channel() {
    let (_server, client) = connected().await;
    let mut stream = client.downstream().await;
    for name in ["", ">", "a b", "a."] {
        assert_rejected(&mut stream, get(name, 1, 1000), error_message(120)).await;
    }
}

#[tokio::test]
async fn d_03_auto_ack_removes_delivered_messages() {
    let (_server, client) = connected().await;
    client.fill("d-03", numbers(1..=10)).await;
    let mut stream = client.downstream().await;
    let (response, took) = timed(Box::pin(stream.get(auto(get("d-03", 10, 60_000))))).await;
    assert_eq!(bodies(&response.messages), numbers(1..=10));
    assert_ne!(response.transaction_id, "");
    assert_soon(took);
    let empty = stream.get(auto(get("d-03", 10, 1000))).await;
    assert_eq!((empty.messages.len(), empty.is_error), (0, false));
    drop(stream);
    client.assert_empty("d-03").await;
}

#[tokio::test]
async fn d_04_a_partial_get_waits_for_the_whole_time() {
    assert_takes(2.0, 0.8, async || {
        let (_server, client) = connected().await;
        client.fill("d-04", numbers(1..=5)).await;
        let mut stream = client.downstream().await;
        let (response, took) = timed(Box::pin(stream.get(get("d-04", 10, 2000)))).await;
        assert_eq!(bodies(&response.messages), numbers(1..=5));
        took
    })
    .await;
}

#[tokio::test]
async fn d_05_get_without_a_wait_returns_immediately() {
    let (_server, client) = connected().await;
    let mut stream = client.downstream().await;
    for wait in [0, -1, 1] {
        let mut fastest = Duration::MAX;
        // KubeMQ 2.4 rounds the wait up to one second. The fastest of several attempts shows that this server does not.
        for _ in 0..5 {
            let (response, took) = timed(Box::pin(stream.get(get("d-05", 10, wait)))).await;
            assert_eq!((response.messages.len(), response.is_error), (0, false));
            fastest = fastest.min(took);
        }
        assert!(fastest < Duration::from_millis(900), "took {fastest:?}");
    }
}

#[tokio::test]
async fn d_06_ack_all_has_no_response() {
    let (_server, client) = connected().await;
    let (mut stream, transaction) = ten_in_flight(&client, "d-06").await;
    stream.send(settle(Kind::AckAll, &transaction)).await;
    stream.assert_silent(Duration::from_secs(1)).await;
    drop(stream);
    client.assert_empty("d-06").await;
}

#[tokio::test]
async fn d_07_a_closed_transaction_cannot_be_acked() {
    let (_server, client) = connected().await;
    let (mut stream, transaction) = ten_in_flight(&client, "d-07").await;
    stream.send(settle(Kind::AckAll, &transaction)).await;
    assert_rejected(&mut stream, settle(Kind::AckAll, &transaction), ACK_CLOSED).await;
    assert_rejected(&mut stream, range(Kind::AckRange, &transaction, [1]), ACK_CLOSED).await;
    let nack = "cannot nack messages with closed response ";
    assert_rejected(&mut stream, settle(Kind::NAckAll, &transaction), nack).await;
    assert_rejected(&mut stream, range(Kind::NAckRange, &transaction, [1]), nack).await;
}

#[tokio::test]
async fn d_08_an_unknown_transaction_is_rejected() {
    let (_server, client) = connected().await;
    let mut stream = client.downstream().await;
    for kind in [Kind::AckAll, Kind::AckRange, Kind::NAckAll, Kind::ReQueueAll, Kind::ActiveOffsets] {
        assert_rejected(&mut stream, settle(kind, "no such thing"), NO_TRANSACTION).await;
    }
}

#[tokio::test]
async fn d_09_transactions_of_other_clients_are_unknown() {
    let (_server, client) = connected().await;
    let (mut stream, transaction) = ten_in_flight(&client, "d-09").await;
    let mut other = client.downstream().await;
    for client_id in ["", "another client"] {
        let request = QueuesDownstreamRequest { client_id: client_id.into(), ..settle(Kind::AckAll, &transaction) };
        assert_rejected(&mut other, request, NO_TRANSACTION).await;
    }
    assert_eq!(stream.active_offsets(&transaction).await.len(), 10);
}

#[tokio::test]
async fn d_09b_the_same_client_settles_on_another_stream() {
    let (_server, client) = connected().await;
    let (mut stream, transaction) = ten_in_flight(&client, "d-09b").await;
    let mut other = client.downstream().await;
    other.send(settle(Kind::AckAll, &transaction)).await;
    other.half_close();
    other.assert_ends().await;
    assert_rejected(&mut stream, settle(Kind::ActiveOffsets, &transaction), OFFSETS_CLOSED).await;
    drop(stream);
    client.assert_empty("d-09b").await;
}

#[tokio::test]
async fn d_10_closing_releases_unsettled_messages_unchanged() {
    let (_server, client) = connected().await;
    let (mut stream, transaction) = ten_in_flight(&client, "d-10").await;
    stream.send(range(Kind::AckRange, &transaction, [1, 3, 5])).await;
    stream.send(settle(Kind::CloseByClient, &transaction)).await;
    let (_, messages) = stream.hold("d-10", 7).await;
    assert_eq!(sequences(&messages), [2, 4, 6, 7, 8, 9, 10]);
    assert_eq!(receive_counts(&messages), [1; 7]);
}

#[tokio::test]
async fn d_11_an_empty_ack_is_rejected() {
    let (_server, client) = connected().await;
    let (mut stream, transaction) = ten_in_flight(&client, "d-11").await;
    let request = range(Kind::AckRange, &transaction, []);
    assert_rejected(&mut stream, request, "cannot ack empty list of of offsets").await;
}

#[tokio::test]
async fn d_12_ack_of_an_unknown_sequence_is_rejected() {
    let (_server, client) = connected().await;
    let (mut stream, transaction) = ten_in_flight(&client, "d-12").await;
    assert_rejected(&mut stream, range(Kind::AckRange, &transaction, [-1]), "invalid ack sequence id -1").await;
}

#[tokio::test]
async fn d_13_a_range_stops_at_the_first_invalid_sequence() {
    let (_server, client) = connected().await;
    client.fill("d-13", numbers(1..=3)).await;
    let mut stream = client.downstream().await;
    let (transaction, _) = stream.hold("d-13", 3).await;
    let request = range(Kind::AckRange, &transaction, [1, 99, 2]);
    assert_rejected(&mut stream, request, "invalid ack sequence id 99").await;
    assert_eq!(stream.active_offsets(&transaction).await, [2, 3]);
}

#[tokio::test]
async fn d_14_the_last_ack_closes_the_transaction() {
    let (_server, client) = connected().await;
    let (mut stream, transaction) = ten_in_flight(&client, "d-14").await;
    for sequence in 1..=10 {
        stream.send(range(Kind::AckRange, &transaction, [sequence])).await;
    }
    assert_rejected(&mut stream, settle(Kind::ActiveOffsets, &transaction), OFFSETS_CLOSED).await;
}

#[tokio::test]
async fn d_15_active_offsets_are_the_unsettled_sequences() {
    let (_server, client) = connected().await;
    let (mut stream, transaction) = ten_in_flight(&client, "d-15").await;
    assert_eq!(stream.active_offsets(&transaction).await, (1..=10).collect::<Vec<i64>>());
    stream.send(range(Kind::AckRange, &transaction, [2, 4, 6])).await;
    assert_eq!(stream.active_offsets(&transaction).await, [1, 3, 5, 7, 8, 9, 10]);
}

#[tokio::test]
async fn d_16_a_nack_counts_until_the_limit() {
    let (_server, client) = connected().await;
    client.fill_with((1..=10).map(|number| message_with("d-16", number.to_string(), limited(2, "")))).await;
    let mut stream = client.downstream().await;
    let (transaction, messages) = stream.hold("d-16", 10).await;
    assert_eq!(receive_counts(&messages), [1; 10]);
    stream.send(settle(Kind::NAckAll, &transaction)).await;
    let (transaction, messages) = stream.hold("d-16", 10).await;
    assert_eq!(receive_counts(&messages), [2; 10]);
    assert!(sequences(&messages).iter().all(|sequence| *sequence > 10), "{:?}", sequences(&messages));
    assert_eq!(BTreeSet::from_iter(bodies(&messages)), BTreeSet::from_iter(numbers(1..=10)));
    stream.send(settle(Kind::NAckAll, &transaction)).await;
    let response = stream.get(get("d-16", 10, 1000)).await;
    assert_eq!(bodies(&response.messages), [""; 0]);
}

#[tokio::test]
async fn d_17_message_is_dead_lettered_at_the_receive_limit() {
    let (_server, client) = connected().await;
    let policy = limited(2, "d-17-dead");
    client.fill_with((1..=10).map(|number| message_with("d-17", number.to_string(), policy.clone()))).await;
    let mut stream = client.downstream().await;
    for count in [1, 2] {
        let (transaction, messages) = stream.hold("d-17", 10).await;
        assert_eq!(receive_counts(&messages), [count; 10]);
        stream.send(settle(Kind::NAckAll, &transaction)).await;
    }
    let (_, letters) = stream.hold("d-17-dead", 10).await;
    assert_eq!(bodies(&letters), numbers(1..=10));
    assert_eq!(receive_counts(&letters), [1; 10]);
    for letter in &letters {
        assert_eq!((attributes(letter).re_routed, attributes(letter).re_routed_from_queue.as_str()), (true, "d-17"));
        assert_eq!(letter.policy.clone().unwrap_or_default(), QueueMessagePolicy::default());
    }
    client.assert_empty("d-17").await;
}

#[tokio::test]
async fn d_18_a_limit_of_one_means_one_delivery() {
    let (_server, client) = connected().await;
    client.fill_with([message_with("d-18", "1", limited(1, ""))]).await;
    let mut stream = client.downstream().await;
    let (transaction, _) = stream.hold("d-18", 1).await;
    stream.send(settle(Kind::NAckAll, &transaction)).await;
    let response = stream.get(get("d-18", 10, 1000)).await;
    assert_eq!(bodies(&response.messages), [""; 0]);
}

#[tokio::test]
async fn d_19_a_nack_checks_its_list() {
    let (_server, client) = connected().await;
    let (mut stream, transaction) = ten_in_flight(&client, "d-19").await;
    let request = range(Kind::NAckRange, &transaction, []);
    assert_rejected(&mut stream, request, "cannot nack empty list of of offsets").await;
    assert_rejected(&mut stream, range(Kind::NAckRange, &transaction, [-1]), "invalid nack sequence id -1").await;
}

#[tokio::test]
async fn d_19b_nacked_message_is_available_while_the_transaction_is_open() {
    let (_server, client) = connected().await;
    client.fill("d-19b", numbers(1..=3)).await;
    let mut stream = client.downstream().await;
    let (transaction, _) = stream.hold("d-19b", 3).await;
    stream.send(range(Kind::NAckRange, &transaction, [2])).await;
    let (_, messages) = stream.hold("d-19b", 1).await;
    assert_eq!((bodies(&messages), receive_counts(&messages)), (numbers([2]), vec![2]));
    assert_eq!(stream.active_offsets(&transaction).await, [1, 3]);
}

#[tokio::test]
async fn d_20_requeue_all_moves_to_another_queue() {
    let (_server, client) = connected().await;
    let (mut stream, transaction) = ten_in_flight(&client, "d-20").await;
    stream.send(requeue(Kind::ReQueueAll, &transaction, "d-20-2")).await;
    let (_, messages) = stream.hold("d-20-2", 10).await;
    assert_eq!((bodies(&messages), receive_counts(&messages)), (numbers(1..=10), vec![1; 10]));
    assert!(messages.iter().all(|message| !attributes(message).re_routed));
    drop(stream);
    client.assert_empty("d-20").await;
}

#[tokio::test]
async fn d_21_requeue_needs_a_destination() {
    let (_server, client) = connected().await;
    let (mut stream, transaction) = ten_in_flight(&client, "d-21").await;
    assert_rejected(&mut stream, requeue(Kind::ReQueueAll, &transaction, ""), REQUEUE_NO_DESTINATION).await;
    assert_rejected(&mut stream, range(Kind::ReQueueRange, &transaction, [1]), REQUEUE_NO_DESTINATION).await;
    assert_eq!(stream.active_offsets(&transaction).await.len(), 10);
}

#[tokio::test]
async fn d_22_requeue_checks_its_list() {
    let (_server, client) = connected().await;
    let (mut stream, transaction) = ten_in_flight(&client, "d-22").await;
    let empty_range = requeue(Kind::ReQueueRange, &transaction, "d-22-2");
    assert_rejected(&mut stream, empty_range.clone(), "cannot requeue empty list of of offsets").await;
    let unknown = QueuesDownstreamRequest { sequence_range: vec![-1], ..empty_range };
    assert_rejected(&mut stream, unknown, "invalid ack sequence id -1").await;
}

#[tokio::test]
async fn d_23_ranges_can_be_requeued_to_different_queues() {
    let (_server, client) = connected().await;
    let (mut stream, transaction) = ten_in_flight(&client, "d-23").await;
    for (to, from) in [("d-23-a", 1), ("d-23-b", 6)] {
        let request = requeue(Kind::ReQueueRange, &transaction, to);
        stream.send(QueuesDownstreamRequest { sequence_range: (from..from + 5).collect(), ..request }).await;
    }
    assert_rejected(&mut stream, settle(Kind::ActiveOffsets, &transaction), OFFSETS_CLOSED).await;
    assert_eq!(bodies(&stream.hold("d-23-a", 5).await.1), numbers(1..=5));
    assert_eq!(bodies(&stream.hold("d-23-b", 5).await.1), numbers(6..=10));
}

#[tokio::test]
async fn d_24_requeue_to_a_malformed_name_changes_nothing() {
    let (_server, client) = connected().await;
    let (mut stream, transaction) = ten_in_flight(&client, "d-24").await;
    let expected = format!("re-queue message with seq 1 failed, {}", error_message(120));
    assert_rejected(&mut stream, requeue(Kind::ReQueueAll, &transaction, "a b"), &expected).await;
    assert_eq!(stream.active_offsets(&transaction).await.len(), 10);
}

#[tokio::test]
async fn d_25_a_closed_transaction_cannot_be_requeued() {
    let (_server, client) = connected().await;
    let (mut stream, transaction) = ten_in_flight(&client, "d-25").await;
    stream.send(settle(Kind::AckAll, &transaction)).await;
    assert_rejected(&mut stream, requeue(Kind::ReQueueAll, &transaction, "d-25-2"), ACK_CLOSED).await;
    let request = requeue(Kind::ReQueueRange, &transaction, "d-25-2");
    assert_rejected(&mut stream, request, "cannot requeue messages with closed response ").await;
}

#[tokio::test]
async fn d_26_a_lost_stream_releases_its_messages_unchanged() {
    let (_server, client) = connected().await;
    let (stream, _) = ten_in_flight(&client, "d-26").await;
    drop(stream);
    let mut stream = client.downstream().await;
    let (_, messages) = stream.hold("d-26", 10).await;
    assert_eq!(sequences(&messages), (1..=10).collect::<Vec<u64>>());
    assert_eq!(receive_counts(&messages), [1; 10]);
}

#[tokio::test]
async fn d_27_transaction_status_is_reported() {
    let (_server, client) = connected().await;
    let (mut stream, transaction) = ten_in_flight(&client, "d-27").await;
    stream.send(range(Kind::AckRange, &transaction, [1])).await;
    for (complete, offsets) in [(false, 9), (true, 0)] {
        let response = stream.round_trip(settle(Kind::TransactionStatus, &transaction)).await;
        assert_eq!(response.request_type_data, Kind::TransactionStatus as i32, "{response:?}");
        assert_eq!((response.is_error, response.transaction_complete), (false, complete));
        assert_eq!(response.active_offsets.len(), offsets);
        stream.send(settle(Kind::AckAll, &transaction)).await;
    }
}

#[tokio::test]
async fn d_28_no_type_and_no_transaction_is_an_unknown_transaction() {
    let (_server, client) = connected().await;
    let mut stream = client.downstream().await;
    assert_rejected(&mut stream, settle(Kind::PollRequestTypeUnknown, "unknown"), NO_TRANSACTION).await;
    let (mut stream, transaction) = ten_in_flight(&client, "d-28").await;
    assert_rejected(&mut stream, settle(Kind::PollRequestTypeUnknown, &transaction), "request unknown").await;
}

#[tokio::test]
async fn d_29_auto_ack_leaves_nothing_to_ack() {
    let (_server, client) = connected().await;
    client.fill("d-29", numbers(1..=2)).await;
    let mut stream = client.downstream().await;
    let response = stream.get(auto(get("d-29", 2, 5000))).await;
    assert_eq!(response.messages.len(), 2);
    assert_rejected(&mut stream, settle(Kind::AckAll, &response.transaction_id), ACK_CLOSED).await;
}

#[tokio::test]
async fn d_30_expired_messages_are_not_delivered() {
    let (_server, client) = connected().await;
    let policy = QueueMessagePolicy { expiration_seconds: 1, ..QueueMessagePolicy::default() };
    client.fill_with((1..=3).map(|number| message_with("d-30", number.to_string(), policy.clone()))).await;
    sleep(Duration::from_secs(2)).await;
    let mut stream = client.downstream().await;
    let response = stream.get(get("d-30", 3, 1000)).await;
    assert_eq!((response.messages.len(), response.is_error), (0, false));
}

#[tokio::test]
async fn d_31_responses_have_no_metadata_and_are_not_complete() {
    let (_server, client) = connected().await;
    client.fill("d-31", numbers(1..=3)).await;
    let mut stream = client.downstream().await;
    let held = stream.get(get("d-31", 2, 5000)).await;
    let transaction = held.transaction_id.clone();
    let responses: Vec<QueuesDownstreamResponse> = vec![
        held,
        stream.round_trip(settle(Kind::ActiveOffsets, &transaction)).await,
        stream.round_trip(range(Kind::AckRange, &transaction, [99])).await,
        stream.round_trip(settle(Kind::AckAll, "unknown")).await,
        stream.round_trip(auto(get("d-31", 1, 5000))).await,
        stream.round_trip(get("d-31", 1, 0)).await,
        stream.round_trip(get("", 1, 0)).await,
    ];
    for response in responses {
        assert!(!response.transaction_complete, "{response:?}");
        assert!(response.metadata.is_empty(), "{response:?}");
    }
}

#[tokio::test]
async fn d_32_an_open_transaction_claims_no_new_messages() {
    let (_server, client) = connected().await;
    client.fill("d-32", numbers(1..=5)).await;
    let mut first = client.downstream().await;
    let held = first.get(get("d-32", 10, 1000)).await;
    assert_eq!(held.messages.len(), 5);
    client.fill("d-32", numbers(6..=10)).await;
    let mut second = client.downstream().await;
    let (held, took) = timed(Box::pin(second.hold("d-32", 5))).await;
    assert_eq!(bodies(&held.1), numbers(6..=10));
    assert_soon(took);
}

#[tokio::test]
async fn d_33_a_waiting_get_does_not_block_the_stream() {
    let (_server, client) = connected().await;
    let (mut stream, transaction) = ten_in_flight(&client, "d-33").await;
    let waiting = get("d-33-empty", 1, 60_000);
    stream.send(waiting).await;
    stream.send(settle(Kind::AckAll, &transaction)).await;
    let (response, took) = timed(Box::pin(stream.round_trip(settle(Kind::ActiveOffsets, &transaction)))).await;
    assert_eq!(response.error, OFFSETS_CLOSED);
    assert_soon(took);
    client.fill("d-33-empty", ["late"]).await;
    assert_eq!(bodies(&stream.next().await.messages), ["late"]);
}

#[tokio::test]
async fn d_34_poll_of_a_disconnected_client_consumes_nothing() {
    let (_server, client) = connected().await;
    let mut stream = client.downstream().await;
    stream.send(auto(get("d-34", 1, 60_000))).await;
    stream.assert_silent(Duration::from_millis(500)).await;
    drop(stream);
    sleep(Duration::from_millis(500)).await;
    client.fill("d-34", ["1"]).await;
    assert_eq!(bodies(&client.take("d-34", 1).await), ["1"]);
}

#[tokio::test]
async fn d_35_nacked_messages_keep_their_order() {
    let (_server, client) = connected().await;
    let (mut stream, transaction) = ten_in_flight(&client, "d-35").await;
    stream.send(settle(Kind::NAckAll, &transaction)).await;
    let (_, messages) = stream.hold("d-35", 10).await;
    assert_eq!((bodies(&messages), receive_counts(&messages)), (numbers(1..=10), vec![2; 10]));
}

#[tokio::test]
async fn d_36_two_streams_share_without_duplicates() {
    let (server, client) = connected().await;
    let other = Client::connect(&server.grpc()).await;
    let (mut first, mut second) = (client.downstream().await, other.downstream().await);
    client.fill("d-36", numbers(1..=100)).await;
    let (ones, others) = tokio::join!(Box::pin(first.hold("d-36", 50)), Box::pin(second.hold("d-36", 50)));
    let all: BTreeSet<String> = bodies(&ones.1).into_iter().chain(bodies(&others.1)).collect();
    assert_eq!(all, numbers(1..=100).into_iter().collect());
}

#[tokio::test]
async fn d_37_closing_has_no_response() {
    let (_server, client) = connected().await;
    let (mut stream, transaction) = ten_in_flight(&client, "d-37").await;
    for transaction in [transaction.as_str(), &transaction, "unknown", ""] {
        stream.send(settle(Kind::CloseByClient, transaction)).await;
    }
    let without_client_id = QueuesDownstreamRequest { client_id: String::new(), ..settle(Kind::CloseByClient, "") };
    stream.send(without_client_id).await;
    stream.assert_silent(Duration::from_secs(1)).await;
    assert_eq!(stream.hold("d-37", 10).await.1.len(), 10);
}

#[tokio::test]
async fn half_close_completes_pending_gets_and_releases_messages() {
    let (_server, client) = connected().await;
    client.fill("d-half", numbers(1..=5)).await;
    let mut stream = client.downstream().await;
    stream.send(get("d-half", 3, 5000)).await;
    stream.half_close();
    assert_eq!(bodies(&stream.next().await.messages), numbers(1..=3));
    stream.assert_ends().await;
    let received = client.take("d-half", 5).await;
    assert_eq!((bodies(&received), receive_counts(&received)), (numbers(1..=5), vec![1; 5]));
}

#[tokio::test]
async fn get_sees_earlier_settlements() {
    // Fire-and-forget settlements are only guaranteed to apply in order.
    let (_server, client) = connected().await;
    client.fill("d-order", numbers(1..=3)).await;
    let mut stream = client.downstream().await;
    for round in 1..=20 {
        let (transaction, messages) = stream.hold("d-order", 3).await;
        assert_eq!(receive_counts(&messages), [round; 3]);
        stream.send(settle(Kind::NAckAll, &transaction)).await;
    }
}

#[tokio::test]
async fn a_message_of_a_megabyte_passes_a_transaction_intact() {
    let (_server, client) = connected().await;
    let body: Vec<u8> = (0..1_000_000_u32).map(|at| at.to_le_bytes()[at as usize % 3]).collect();
    client.fill_with([message("d-megabyte", body.clone())]).await;
    let mut stream = client.downstream().await;
    let (transaction, messages) = stream.hold("d-megabyte", 1).await;
    assert!(messages[0].body == body, "the body changed");
    stream.send(settle(Kind::NAckAll, &transaction)).await;
    let (_, messages) = stream.hold("d-megabyte", 1).await;
    assert!(messages[0].body == body, "the body of the copy changed");
}

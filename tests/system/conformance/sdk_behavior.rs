//! Replays behavior of the official SDKs that no API rule describes. This covers SDKs that cannot run here, and catches
//! regressions without needing their toolchains.

use std::time::Duration;

use kubemq_proto::kubemq::{QueuesDownstreamRequest, QueuesDownstreamRequestType as Kind, QueuesUpstreamRequest};
use kubemq_tests::client::{attributes, bodies, message, numbers, receive_request, sequences, unique};
use kubemq_tests::{Client, assert_punctual, connected, get, settle};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::delivery::lost_responses::tonic_client;

/// A settlement as the Go v2, C# and Rust SDKs send it: without a channel, and possibly without a client id.
fn bare(kind: Kind, transaction: &str, sequences: &[u64]) -> QueuesDownstreamRequest {
    QueuesDownstreamRequest {
        client_id: String::new(),
        sequence_range: sequences.iter().map(|sequence| i64::try_from(*sequence).unwrap_or(-1)).collect(),
        ..settle(kind, transaction)
    }
}

#[tokio::test]
async fn go2_closes_transactions_that_are_settled() {
    let (_server, client) = connected().await;
    client.fill("go2-close", numbers(1..=20)).await;
    let mut stream = client.downstream().await;
    for batch in 0..4 {
        let (transaction, messages) = stream.hold("go2-close", 5).await;
        assert_eq!(bodies(&messages), numbers(batch * 5 + 1..=batch * 5 + 5));
        for sequence in sequences(&messages) {
            stream.send(bare(Kind::AckRange, &transaction, &[sequence])).await;
        }
        stream.send(bare(Kind::CloseByClient, &transaction, &[])).await;
    }
    stream.assert_silent(Duration::from_millis(500)).await;
    stream.half_close();
    stream.assert_ends().await;
    client.assert_empty("go2-close").await;
}

#[tokio::test]
async fn go2_opens_a_stream_per_poll() {
    let (_server, client) = connected().await;
    client.fill("go2-poll", numbers(1..=3)).await;
    for expected in 1..=3 {
        let mut stream = client.downstream().await;
        let response = stream.get(QueuesDownstreamRequest { auto_ack: true, ..get("go2-poll", 1, 5000) }).await;
        assert_eq!(bodies(&response.messages), numbers([expected]));
        stream.send(bare(Kind::CloseByClient, &response.transaction_id, &[])).await;
        stream.half_close();
        stream.assert_ends().await;
    }
    client.assert_empty("go2-poll").await;
}

#[tokio::test]
async fn one_batch_is_settled_in_three_ways() {
    let (_server, client) = connected().await;
    client.fill("mixed", numbers(1..=6)).await;
    let mut stream = client.downstream().await;
    let (transaction, _) = stream.hold("mixed", 6).await;
    stream.send(bare(Kind::AckRange, &transaction, &[1])).await;
    stream.send(bare(Kind::NAckRange, &transaction, &[2, 3])).await;
    let requeue = bare(Kind::ReQueueRange, &transaction, &[4]);
    stream.send(QueuesDownstreamRequest { re_queue_channel: "mixed-other".into(), ..requeue }).await;
    // Acknowledge the rest. The messages that are already settled cause no error.
    stream.send(bare(Kind::AckAll, &transaction, &[])).await;
    let (_, again) = stream.hold("mixed", 2).await;
    assert_eq!(bodies(&again), numbers([2, 3]));
    assert_eq!(bodies(&stream.hold("mixed-other", 1).await.1), numbers([4]));
}

#[tokio::test]
async fn poll_responds_promptly_after_its_wait() {
    let (_server, client) = connected().await;
    let mut stream = client.downstream().await;
    // The Python SDK gives up half a second after its wait time, whether the queue has too few messages or none.
    for available in [Vec::new(), numbers([1])] {
        let poll = async || {
            if !available.is_empty() {
                client.fill("punctual", available.clone()).await;
            }
            let response = stream.get(QueuesDownstreamRequest { auto_ack: true, ..get("punctual", 10, 1000) }).await;
            assert_eq!((bodies(&response.messages), response.is_error), (available.clone(), false));
        };
        assert_punctual(1.0, 0.5, poll).await;
    }
}

#[tokio::test]
async fn a_receiver_is_used_for_many_polls() {
    let (_server, client) = connected().await;
    client.fill("reuse", numbers(1..=100)).await;
    let mut stream = client.downstream().await;
    let mut received = Vec::new();
    while received.len() < 100 {
        let (transaction, messages) = stream.hold("reuse", 1).await;
        received.extend(bodies(&messages));
        stream.send(bare(Kind::AckAll, &transaction, &[])).await;
    }
    assert_eq!(received, numbers(1..=100));
}

#[tokio::test]
async fn java_sends_concurrent_gets_on_one_stream() {
    let (_server, client) = connected().await;
    let mut stream = client.downstream().await;
    let waiting: Vec<QueuesDownstreamRequest> =
        (0..5).map(|number| get(&format!("concurrent-{number}"), 1, 20_000)).collect();
    for request in &waiting {
        stream.send(request.clone()).await;
    }
    for number in [3, 0, 4, 1, 2] {
        client.fill(&format!("concurrent-{number}"), [number.to_string()]).await;
        let response = stream.next().await;
        assert_eq!(response.ref_request_id, waiting[number].request_id);
        assert_eq!(bodies(&response.messages), [number.to_string()]);
    }
}

#[tokio::test]
async fn csharp_sends_one_request_per_stream_and_closes_before_it_reads() {
    let (_server, client) = connected().await;
    for number in 1..=10 {
        let mut stream = client.upstream().await;
        let messages = vec![message("csharp", number.to_string())];
        stream.send(QueuesUpstreamRequest { request_id: unique("csharp"), messages }).await;
        stream.half_close();
        assert!(!stream.next().await.results[0].is_error);
        stream.assert_ends().await;
    }
    assert_eq!(bodies(&client.take("csharp", 10).await), numbers(1..=10));
}

#[tokio::test]
async fn js_polls_again_and_closes_without_losing_messages() {
    let (_server, client) = connected().await;
    client.fill("js", numbers(1..=2)).await;
    let mut stream = client.downstream().await;
    let (transaction, messages) = stream.hold("js", 1).await;
    stream.send(bare(Kind::AckRange, &transaction, &sequences(&messages))).await;
    // A stream reset can overtake earlier requests, but not once a later request has had its response.
    stream.get(get("js-nothing", 1, 0)).await;
    stream.send(get("js", 1, 5000)).await;
    stream.half_close();
    drop(stream);
    let received = client.take("js", 1).await;
    assert_eq!(bodies(&received), numbers([2]));
    assert_eq!(attributes(&received[0]).receive_count, 1);
}

#[tokio::test]
async fn clients_that_share_an_id_do_not_disturb_each_other() {
    let (server, client) = connected().await;
    client.fill("shared-id", numbers(1..=5)).await;
    let mut streams = Vec::new();
    for expected in 1..=5 {
        let other = Client::connect(&server.grpc()).await;
        let mut stream = other.downstream().await;
        assert_eq!(bodies(&stream.hold("shared-id", 1).await.1), numbers([expected]));
        streams.push(stream);
    }
}

#[tokio::test]
async fn client_with_a_4_mb_limit_loses_no_messages() {
    let (server, client) = connected().await;
    let body = vec![7_u8; 100_000];
    client.fill("small-reader", (0..100).map(|_| body.clone())).await;
    let mut small = tonic_client(&server).await;
    let mut received = 0;
    while received < 100 {
        let response = small.receive_queue_messages(receive_request("small-reader", 100, 2)).await;
        let count = response.unwrap().into_inner().messages.len();
        assert!(count > 0, "{received} of 100 were received");
        received += count;
    }
    assert_eq!(received, 100);
}

#[tokio::test]
async fn client_with_a_4_mb_limit_does_not_get_stuck() {
    let (server, client) = connected().await;
    // For small messages, the channel name makes up most of the size.
    let long = "n".repeat(250);
    client.fill("small-getter", (0..100).map(|_| vec![7_u8; 100_000])).await;
    client.fill(&long, (0..20_000).map(|_| "x")).await;
    for (channel, sent, auto_ack) in [("small-getter", 100, false), (&long, 20_000, false), (&long, 20_000, true)] {
        let (requests, receiver) = mpsc::channel(4);
        let mut small = tonic_client(&server).await;
        let mut responses = small.queues_downstream(ReceiverStream::new(receiver)).await.unwrap().into_inner();
        let mut received = 0;
        while received < sent {
            requests.send(QueuesDownstreamRequest { auto_ack, ..get(channel, 0, 2000) }).await.unwrap();
            let response = responses.message().await.unwrap().unwrap();
            assert!(!response.messages.is_empty(), "{received} of {sent} were received");
            received += response.messages.len();
            if !auto_ack {
                // Release the small messages, so that the next round receives them again.
                let kind = if channel == long { Kind::CloseByClient } else { Kind::AckAll };
                requests.send(settle(kind, &response.transaction_id)).await.unwrap();
            }
        }
    }
}

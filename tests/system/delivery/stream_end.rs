//! Guarantee: no reset directly follows the status of a single-message stream, because the Java SDK could then hang.

use std::time::Duration;

use kubemq_proto::kubemq::{StreamQueueMessagesRequest, StreamQueueMessagesResponse, StreamRequestType};
use kubemq_tests::client::{legacy_receive, legacy_request};
use kubemq_tests::raw::PythonStream;
use kubemq_tests::{connected, now};
use prost::Message as _;

#[tokio::test]
async fn a_finished_stream_is_reset_only_after_the_client_had_time_to_close_it() {
    let (server, client) = connected().await;
    client.fill("work", ["job"]).await;

    let receive = legacy_receive("work", 600, 10).encode_to_vec();
    let mut stream = PythonStream::open(&server.grpc(), "/kubemq.kubemq/StreamQueueMessage", &receive).await;
    assert!(StreamQueueMessagesResponse::decode(stream.next().await).unwrap().message.is_some());

    let ack = StreamQueueMessagesRequest { ref_sequence: 1, ..legacy_request(StreamRequestType::AckMessage, "work") };
    let acked_at = now();
    stream.send(&ack.encode_to_vec());
    assert_eq!(StreamQueueMessagesResponse::decode(stream.next().await).unwrap().error, "");

    assert_eq!(stream.wait_for_reset().await, h2::Reason::NO_ERROR);
    assert!(now().since(acked_at) >= Duration::from_secs(1));
}
